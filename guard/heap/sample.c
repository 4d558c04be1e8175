/* SPDX-License-Identifier: Apache-2.0 */
/* Decides which blocks get a guard page, and become inaccessible when they are freed. Many bugs lie
 * on paths that seldom run, so the sample is drawn for each calling context by itself:
 *
 *     the first 4 blocks of a context    all, as far as the budgets allow
 *     later ones                         ever more rarely, down to 1 in 252
 *     after a new call path has run      the next one, and then ever more rarely again
 *
 * The last rule is for a rare path that misuses the blocks of a busy one. Its first run is seen when
 * it allocates or frees, so its next is likely to get a sampled block.
 *
 * Time is budgeted by two token buckets, one for first blocks and one for later ones, so that busy
 * contexts take nothing from new ones. Memory is budgeted by a share of the heap. Beyond that, a
 * context whose latest sampled blocks are all still live is sampled more rarely, until one of them is
 * freed. So lasting blocks cost little memory, and no number of them ends the sample.
 *
 * Invariant: the counters are updated without a lock. A lost update costs or saves one sample. */
#include "guard/heap/sample.h"

/* The bucket for first blocks gains a token in this many ns, and the other in half as many. */
#define INTERVAL_NS UINT64_C(1000000)
/* The bucket for first blocks holds this many tokens, in a process without a replica and in one with.
 * The first is less, so that a program that runs briefly is not slowed down. The other bucket holds
 * as many, and a reserve for the contexts that are not yet as rare as they get. */
#define SHORT_BURST 256u
#define LONG_BURST  1024u
#define RESERVE     768u
/* A program that allocates far faster than the bucket for later blocks allows has no time to spare.
 * So a token takes a quarter longer for each block that was refused before it, up to this many. */
#define MOST_REFUSED 12u
/* A suspension of the sample lasts this many ns. */
#define SUSPENDED_NS 300000000u
/* The sample's share is so many live blocks, and a page for every so many pages of slabs. */
#define SHARE_BLOCKS 128u
#define SHARE_PART   32u
/* Beyond that, a context is full if so many of its latest sampled blocks are live. One is enough
 * once the sample is crowded, which is when it exceeds its share by three quarters of most_sampled. */
#define RECENT 32u
/* A full context gets one in so many of the blocks that are picked, and fewer in a crowded sample. */
#define WHILE_FULL    8u
#define WHILE_CROWDED 32u
/* A new context tries this many places in the table. */
#define PROBES 8u

struct rguard__context rguard__contexts[1u << RGUARD__CONTEXT_BITS];
static uint64_t burst = SHORT_BURST;
/* The buckets are full again at these times. */
static uint64_t full_at_ns[2];
/* This many blocks have been refused since the last token for a later block. */
static uint64_t n_refused;
/* A suspension ends at this time. It is 0 if there has been none. */
static uint64_t resumes_at_ns;
/* No token is given out before this time. */
static uint64_t paused_until_ns;
static size_t n_live;
alignas(64) uint16_t rguard__renewals;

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
    const uint64_t interval_ns = is_later ? INTERVAL_NS / 2 : INTERVAL_NS;
    const uint64_t all = RGUARD__LOAD(burst);
    const uint64_t tokens =
        is_later ? all + (rarity < UINT8_MAX ? RESERVE : 0) : all / 4 * (rarity == 0 ? 4 : 3);
    if (now < RGUARD__LOAD(paused_until_ns)) {
        return false;
    }
    const uint64_t refused = is_later ? RGUARD__LOAD(n_refused) : 0;
    const bool taken = owed_ns < tokens * interval_ns;
    if (is_later && (taken || refused < MOST_REFUSED)) {
        RGUARD__STORE(n_refused, taken ? 0 : refused + 1);
    }
    if (taken) {
        RGUARD__STORE(full_at_ns[is_later], now + owed_ns + interval_ns * (4 + refused) / 4);
    }
    return taken;
}

/* Returns true if the budget of memory allows a block of @c. A context that @is_renewed is not full. */
static bool has_room(struct rguard__context *c, bool is_renewed)
{
    static RGUARD__PER_THREAD uint64_t tries;
    const size_t share =
        SHARE_BLOCKS + RGUARD__LOAD(rguard__slab_region.used) / SHARE_PART / rguard__page;
    const size_t live = RGUARD__LOAD(n_live);
    /* Checked code needs no guard pages, and its shadow takes memory too. */
    const size_t excess = RGUARD__LOAD(rguard__has_shadow) ? 0 : rguard__heap_settings.most_sampled;
    const bool is_crowded = live >= share + excess / 4 * 3;
    const uint8_t full = is_crowded ? 1 : RECENT;
    if (RGUARD__LOAD(c->recent) > full) {
        RGUARD__STORE(c->recent, full);
    }
    return live < share || RGUARD__LOAD(c->recent) < full || (is_renewed && !is_crowded) ||
           rguard__mix64(++tries) % (is_crowded ? WHILE_CROWDED : WHILE_FULL) == 0;
}

/* A context grows rarer also while it is refused, so that its blocks return to the fast path. But it
 * loses one of its first blocks only to the highest draw. Large first blocks are few, and need no token. */
static bool is_affordable(struct rguard__context *c, uint32_t drawn, bool is_large)
{
    const uint32_t was = RGUARD__LOAD(c->rarity);
    const uint16_t renewals = RGUARD__LOAD(rguard__renewals);
    const bool is_renewed = RGUARD__LOAD(c->renewals) != renewals;
    const uint32_t rarity = is_renewed && was > RGUARD__FIRST_BLOCKS ? RGUARD__FIRST_BLOCKS : was;
    const bool taken = has_room(c, is_renewed) &&
                       ((is_large && rarity < RGUARD__FIRST_BLOCKS) || take_token(rarity));
    const uint32_t next = rarity >= RGUARD__FIRST_BLOCKS ? rarity + (UINT8_MAX - rarity + 3) / 4
                                                         : rarity + (taken || drawn == UINT8_MAX);
    if (next != was || is_renewed) {
        RGUARD__STORE(c->rarity, (uint8_t)next);
        RGUARD__STORE(c->renewals, renewals);
    }
    return taken;
}

/* An engine takes many new call paths while it loads its state, and would leave no token for its first
 * entries. So the first apply or read finds the buckets full, unless the sample has been suspended. */
static void refill_after_start(void)
{
    static bool has_started;
    const struct rguard__cache *c = rguard__cache;
    if (!RGUARD__LOAD(has_started) && c != NULL && c->applying) {
        RGUARD__STORE(has_started, true);
        if (RGUARD__LOAD(resumes_at_ns) == 0) {
            RGUARD__STORE(full_at_ns[0], 0);
            RGUARD__STORE(full_at_ns[1], 0);
        }
    }
}

/* In a thorough heap no context ever grows rare. */
bool rguard__sample_begin(uint32_t context, uint32_t drawn, bool is_large, uint8_t *serial)
{
    struct rguard__context *c = &rguard__contexts[context];
    const size_t most = rguard__heap_settings.most_sampled;
    refill_after_start();
    if (most == 0 || RGUARD__HEAP_OFF(sample) ||
        !(rguard__heap_settings.thorough ? RGUARD__LOAD(n_live) < most
                                         : is_affordable(c, drawn, is_large))) {
        return false;
    }
    const uint8_t recent = RGUARD__LOAD(c->recent);
    RGUARD__STORE(c->recent, (uint8_t)(recent + (recent < RECENT)));
    *serial = __atomic_add_fetch(&c->serial, 1, __ATOMIC_RELAXED);
    __atomic_add_fetch(&n_live, 1, __ATOMIC_RELAXED);
    return true;
}

/* A block that has lasted makes no room in its context. Otherwise the sample would fill a store whose
 * records are overwritten. */
void rguard__sample_end(uint32_t context, uint8_t serial)
{
    struct rguard__context *c = &rguard__contexts[context];
    const uint8_t recent = RGUARD__LOAD(c->recent);
    if (recent > 0 && (uint8_t)(RGUARD__LOAD(c->serial) - serial) < RECENT) {
        RGUARD__STORE(c->recent, (uint8_t)(recent - 1));
    }
    __atomic_sub_fetch(&n_live, 1, __ATOMIC_RELAXED);
}

/* A replica takes many new paths of its own during a handover, which must not wait for guard pages.
 * So there only the paths of an apply or a read count. */
void rguard__sample_renew(void)
{
    const struct rguard__cache *c = rguard__cache;
    if (RGUARD__LOAD(rguard__heap_on_fatal) == NULL || (c != NULL && c->applying)) {
        __atomic_add_fetch(&rguard__renewals, 1, __ATOMIC_RELAXED);
    }
}

void rguard__sample_suspend(void)
{
    const uint64_t end = rguard__clock_ns(CLOCK_MONOTONIC) + SUSPENDED_NS;
    RGUARD__STORE(resumes_at_ns, end);
    RGUARD__STORE(full_at_ns[0], end + burst * INTERVAL_NS);
    RGUARD__STORE(full_at_ns[1], end + (burst + RESERVE) * INTERVAL_NS / 2);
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
