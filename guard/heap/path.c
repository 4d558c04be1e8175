/* SPDX-License-Identifier: Apache-2.0 */
/* Most programs allocate and free through wrappers, so the caller of the heap says little. A tag has
 * no room for a stack, though. So each stack is stored once, and has a site of its own:
 *
 *     stack --> hash --> rguard__paths --> site, in the tag --> stacks --> stack, in a report
 *
 * A path is new for its first few uses, each of which renews the sample (sample.c).
 *
 * Invariant: the hash of a site covers all frames of its stack, which never changes. So a stack may
 * be cut short, but it is never that of another call. */
#include "guard/heap/path.h"

#include <errno.h>

/* So many sites have a stack. Call paths leave the last of them to the mitigations. */
#define STACKS     ((1u << RGUARD__SITE_BITS) - RGUARD__PLAIN_SITES)
#define MOST_PATHS (STACKS - 1024u)
/* A path is new for this many uses after its first. */
#define NEW_USES 7u
#define ONE_USE  (UINT64_C(1) << RGUARD__SITE_BITS)
#define PLACES   (1u << RGUARD__PATH_BITS)
static_assert(STACKS < PLACES, "a search ends at an empty place");

uint64_t rguard__paths[PLACES];
static uint64_t stacks[STACKS][RGUARD_SLOT_FRAMES];
static uint32_t n_stacks;

/* Returns the place that has the @hash, or else the empty one for it. Its entry goes to *@entry. */
static uint64_t *find(uint64_t hash, uint64_t *entry)
{
    for (uint64_t i = hash >> (64 - RGUARD__PATH_BITS);; i++) {
        uint64_t *const place = &rguard__paths[i % PLACES];
        *entry = RGUARD__LOAD(*place);
        if (*entry == 0 || ((*entry ^ hash) & RGUARD__PATH_KEY) == 0) {
            return place;
        }
    }
}

/* Returns the site of the stack @frames, which has the @hash. If it has none, it gets one that is new
 * for so many @uses, unless there are @most already; then the result is 0. */
static uint32_t store(uint64_t hash, const uint64_t *frames, uint64_t uses, uint32_t most)
{
    uint64_t entry, *place = find(hash, &entry);
    if (entry != 0 || RGUARD__LOAD(n_stacks) >= most) {
        return (uint32_t)(entry % ONE_USE);
    }
    const uint32_t i = __atomic_fetch_add(&n_stacks, 1, __ATOMIC_RELAXED);
    if (i >= STACKS) {
        return 0;
    }
    const uint32_t site = RGUARD__PLAIN_SITES + i;
    rguard__libc_move(stacks[i], frames, sizeof stacks[i], SIZE_MAX);
    RGUARD__STORE(rguard__sites[site], frames[0]);
    while (entry == 0 && !__atomic_compare_exchange_n(
                             place, &entry, (hash & RGUARD__PATH_KEY) | uses * ONE_USE | site,
                             false, __ATOMIC_RELEASE, __ATOMIC_RELAXED)) {
        place = find(hash, &entry);
    }
    return site;
}

/* Stores the call path of @caller, as far as the layouts from its frame @f on are known. Returns its
 * site or 0, and in *@is_whole whether all of them are known. */
static uint32_t store_path(struct rguard__frame f, uintptr_t caller, bool *is_whole)
{
    const uintptr_t limit = rguard__stack_limit(f.sp, &rguard__cache->stack);
    uint64_t frames[RGUARD_SLOT_FRAMES] = {caller}, hash = rguard__path_fold(0, caller);
    for (unsigned i = 1; i <= RGUARD__PATH_CALLS && rguard__frame_up(&f, limit); i++) {
        frames[i] = f.pc;
        hash = rguard__path_fold(hash, f.pc);
    }
    *is_whole = frames[RGUARD__PATH_CALLS] != 0;
    return store(hash, frames, NEW_USES, MOST_PATHS);
}

/* The part of a path that is known is stored too, so that the unwinder runs once for it, even if it
 * learns nothing. */
static uint32_t learn_path(struct rguard__frame f, uintptr_t caller)
{
    bool is_whole;
    const uint32_t site = store_path(f, caller, &is_whole);
    if (is_whole) {
        return site;
    }
    const int saved_errno = errno;
    uint64_t frames[RGUARD__PATH_CALLS + 1];
    (void)rguard__heap_learn(frames, RGUARD__PATH_CALLS + 1, caller);
    errno = saved_errno;
    return store_path(f, caller, &is_whole);
}

/* Before the heap has its signal handler, the unwinder does not run. */
uint32_t rguard__path_add(uint64_t hash, struct rguard__frame f, uintptr_t caller)
{
    uint64_t entry, *const place = find(hash, &entry);
    uint32_t site = (uint32_t)(entry % ONE_USE);
    if ((entry & ~RGUARD__PATH_KEY) >= ONE_USE) {
        RGUARD__STORE(*place, entry - ONE_USE);
        rguard__sample_renew();
    } else if (entry == 0 && rguard__cache != NULL && rguard__heap_settings.most_sampled != 0 &&
               RGUARD__LOAD(n_stacks) < MOST_PATHS) {
        site = learn_path(f, caller);
        rguard__sample_renew();
    }
    return site != 0 ? site : rguard__site_of(caller);
}

void rguard__path_predict(struct rguard__cache *c, struct rguard__heap_call call,
                          struct rguard__path path, uint8_t rarity)
{
    uint64_t entry;
    (void)find(path.hash, &entry);
    /* Each use of a new path has to reach rguard__path_add(). */
    if (entry == 0 || (entry & ~RGUARD__PATH_KEY) >= ONE_USE) {
        return;
    }
    /* A caller alone has no return address to verify, and no walk to save. */
    if (path.ends[0] == 0) {
        return;
    }
    struct rguard__prediction *const set = rguard__predictions(c, call);
    struct rguard__prediction p = {
        .sp = call.frame.sp, .site = (uint32_t)(entry % ONE_USE), .rarity = rarity};
    __builtin_memcpy(p.ends, path.ends, sizeof p.ends);
    p.check = rguard__prediction_check(&p, call);
    set[1] = set[0].site != p.site ? set[0] : set[1];
    set[0] = p;
}

uint32_t rguard__site_with_stack(const uint64_t frames[RGUARD_SLOT_FRAMES])
{
    uint64_t hash = 0;
    for (uint32_t i = 0; i < RGUARD_SLOT_FRAMES; i++) {
        hash = rguard__path_fold(hash, frames[i]);
    }
    return store(hash, frames, 0, STACKS);
}

void rguard__site_stack(uint64_t site, uint64_t frames[RGUARD_SLOT_FRAMES])
{
    site %= 1u << RGUARD__SITE_BITS;
    for (uint32_t i = 1; i < RGUARD_SLOT_FRAMES; i++) {
        frames[i] = site >= RGUARD__PLAIN_SITES ? stacks[site - RGUARD__PLAIN_SITES][i] : 0;
    }
    frames[0] = RGUARD__LOAD(rguard__sites[site]);
}
