/* SPDX-License-Identifier: Apache-2.0 */
/* Decides which blocks get a guard page, and become inaccessible when they are freed. Many bugs lie
 * on paths that seldom run, so the sample is drawn for each calling context by itself:
 *
 *     the first 4 blocks of a context    all, as far as the budgets allow
 *     later ones                         ever more rarely, down to 1 in 252
 *
 * Time is budgeted by two token buckets, one for first blocks and one for later ones, so that busy
 * contexts take nothing from new ones. Memory is budgeted by a limit on the live blocks, of each
 * context and in all, so that blocks which are never freed leave room for others.
 *
 * Invariant: the counters are updated without a lock. A lost update costs or saves one sample. */
#include "guard/heap/sample.h"

/* The bucket for first blocks gains a token in this many ns, and the other in four times as many. */
#define INTERVAL_NS UINT64_C(1000000)
/* The bucket for first blocks holds this many tokens, in a process without a replica and in one with.
 * The first is less, so that a program that runs briefly is not slowed down. The other bucket holds
 * twice as many. */
#define SHORT_BURST 256u
#define LONG_BURST  1024u
/* A suspension of the sample lasts this many ns. */
#define SUSPENDED_NS 300000000u
/* A context may have this many sampled blocks live, or one if those of all contexts fill three
 * quarters of their budget. */
#define LIVE_PER_CONTEXT 32u
/* A new context tries this many places in the table. */
#define PROBES 8u

struct rguard__context rguard__contexts[1u << RGUARD__CONTEXT_BITS];
static uint64_t burst = SHORT_BURST;
/* The buckets are full again at these times. */
static uint64_t full_at_ns[2];
/* A suspension ends at this time. It is 0 if there has been none. */
static uint64_t resumes_at_ns;
/* No token is given out before this time. */
static uint64_t paused_until_ns;
static size_t n_live;

/* The contexts that find no place all share place 1. */
uint32_t rguard__context_add(uint64_t hash)
{
    const uint16_t check = rguard__context_check(hash);
    for (uint32_t i = 0; i < PROBES; i++) {
        const uint32_t place = (rguard__context_place(hash) + i) % (1u << RGUARD__CONTEXT_BITS);
        uint16_t there = RGUARD__LOAD(rguard__contexts[place].check);
        if (there == check ||
            (there == 0 && place > 1 &&
             __atomic_compare_exchange_n(&rguard__contexts[place].check, &there, check, false,
                                         __ATOMIC_RELAXED, __ATOMIC_RELAXED))) {
            return place;
        }
    }
    return 1;
}

/* Takes a token for a block of a context with this @rarity. The last quarter of the first bucket is
 * kept for contexts that have had no sample at all. */
static bool take_token(uint32_t rarity)
{
    const bool is_later = rarity >= RGUARD__FIRST_BLOCKS;
    const uint64_t now = rguard__clock_ns(CLOCK_MONOTONIC),
                   full_at = RGUARD__LOAD(full_at_ns[is_later]);
    const uint64_t owed_ns = full_at > now ? full_at - now : 0;
    const uint64_t interval_ns = is_later ? 4 * INTERVAL_NS : INTERVAL_NS;
    const uint64_t quarters = is_later ? 8 : rarity == 0 ? 4 : 3;
    if (now < RGUARD__LOAD(paused_until_ns) ||
        owed_ns >= RGUARD__LOAD(burst) / 4 * quarters * interval_ns) {
        return false;
    }
    RGUARD__STORE(full_at_ns[is_later], now + owed_ns + interval_ns);
    return true;
}

/* A context grows rarer also while it is refused, so that its blocks return to the fast path. But it
 * loses one of its first blocks only to the highest draw. Large first blocks are few, and need no token. */
static bool is_affordable(struct rguard__context *c, uint32_t drawn, bool is_large, size_t live,
                          size_t most)
{
    const uint32_t rarity = RGUARD__LOAD(c->rarity);
    const bool taken = live < most &&
                       RGUARD__LOAD(c->live) < (live < most / 4 * 3 ? LIVE_PER_CONTEXT : 1) &&
                       ((is_large && rarity < RGUARD__FIRST_BLOCKS) || take_token(rarity));
    const uint32_t next = rarity >= RGUARD__FIRST_BLOCKS ? rarity + (UINT8_MAX - rarity + 3) / 4
                                                         : rarity + (taken || drawn == UINT8_MAX);
    if (next != rarity) {
        RGUARD__STORE(c->rarity, (uint8_t)next);
    }
    return taken;
}

/* In a thorough heap no context ever grows rare. */
bool rguard__sample_begin(uint32_t context, uint32_t drawn, bool is_large)
{
    struct rguard__context *c = &rguard__contexts[context];
    const size_t live = RGUARD__LOAD(n_live), most = rguard__heap_settings.most_sampled;
    if (most == 0 || RGUARD__HEAP_OFF(sample) ||
        !(rguard__heap_settings.thorough ? live < most
                                         : is_affordable(c, drawn, is_large, live, most))) {
        return false;
    }
    __atomic_add_fetch(&c->live, 1, __ATOMIC_RELAXED);
    __atomic_add_fetch(&n_live, 1, __ATOMIC_RELAXED);
    return true;
}

void rguard__sample_end(uint32_t context)
{
    __atomic_sub_fetch(&rguard__contexts[context].live, 1, __ATOMIC_RELAXED);
    __atomic_sub_fetch(&n_live, 1, __ATOMIC_RELAXED);
}

void rguard__sample_suspend(void)
{
    const uint64_t end = rguard__clock_ns(CLOCK_MONOTONIC) + SUSPENDED_NS;
    RGUARD__STORE(resumes_at_ns, end);
    RGUARD__STORE(full_at_ns[0], end + burst * INTERVAL_NS);
    RGUARD__STORE(full_at_ns[1], end + 2 * burst * 4 * INTERVAL_NS);
}

void rguard__sample_pause(unsigned ms)
{
    RGUARD__STORE(paused_until_ns, rguard__clock_ns(CLOCK_MONOTONIC) + ms * UINT64_C(1000000));
}

bool rguard__sample_is_suspended(void)
{
    const uint64_t at = RGUARD__LOAD(resumes_at_ns);
    return at != 0 && !rguard__heap_settings.thorough && rguard__clock_ns(CLOCK_MONOTONIC) < at;
}

void rguard__sample_widen(void)
{
    if (__atomic_exchange_n(&burst, LONG_BURST, __ATOMIC_RELAXED) != LONG_BURST) {
        RGUARD__STORE(full_at_ns[0], 0);
        RGUARD__STORE(full_at_ns[1], 0);
        RGUARD__STORE(resumes_at_ns, 0);
    }
}
