/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the guarded heap, which the program may have linked or preloaded, and which may be of an
 * earlier release than this library. */
#include "guard/mitigation/heap.h"

#include "guard/mitigation/padding.h"

#include <string.h>

#pragma weak rguard_heap_interface

static void ignore_user(const struct rguard__heap_user *user)
{
    (void)user;
}

static void ignore_site(uintptr_t site)
{
    (void)site;
}

static uint64_t no_bug(unsigned i, struct rguard_violation *out)
{
    (void)i, (void)out;
    return 0;
}

static uint64_t no_findings(uint32_t access)
{
    (void)access;
    return 0;
}

static uint64_t zero(void)
{
    return 0;
}

static void mitigate_whole_site(uintptr_t site, uint8_t flags, const struct rguard__scope *scope)
{
    (void)scope;
    rguard_heap_interface()->mitigate(site, flags);
}

static void record_nothing(uintptr_t site, uint64_t len)
{
    (void)site, (void)len;
}

static uint64_t none_grown(uintptr_t site)
{
    (void)site;
    return 0;
}

static void mitigate_coarsely(uintptr_t site, uint16_t flags, const struct rguard__scope *scope)
{
    rguard__heap(NULL)->mitigate_in(site, flags & RGUARD__COARSE_FLAGS, scope);
}

static void set_no_traps(uint64_t len, unsigned n)
{
    (void)len, (void)n;
}

static bool none_trapped(struct rguard_violation *v, struct rguard__diagnosis *d)
{
    (void)v, (void)d;
    return false;
}

static void do_nothing(void)
{
}

/* The heap of release 0.7 uses room only on the threads that ask for it. It then also moves blocks that have none,
 * so a thread asks only once there is room. */
static bool has_room;

static void mitigate_in_0_7(uintptr_t site, uint16_t flags, const struct rguard__scope *scope)
{
    if ((flags & RGUARD__ROOM) != 0) {
        __atomic_store_n(&has_room, true, __ATOMIC_RELAXED);
    }
    rguard_heap_interface()->mitigate_finely(site, flags, scope);
}

static void begin_in_0_7(void)
{
    const struct rguard__heap *heap = rguard_heap_interface();
    heap->use_room(__atomic_load_n(&has_room, __ATOMIC_RELAXED));
    heap->begin();
}

/* These functions stand for those that the heap of an earlier release lacks. */
static const struct rguard__heap fallbacks = {.configure = ignore_user,
                                              .excuse = ignore_site,
                                              .survived = no_bug,
                                              .n_survived = no_findings,
                                              .unguarded = zero,
                                              .mitigate_in = mitigate_whole_site,
                                              .record_callers = record_nothing,
                                              .over_budget = zero,
                                              .grown = none_grown,
                                              .mitigate_finely = mitigate_coarsely,
                                              .record_stacks = record_nothing,
                                              .set_traps = set_no_traps,
                                              .trapped = none_trapped,
                                              .lost_writes = zero,
                                              .lengthen_quarantine = do_nothing,
                                              .raise_budget = do_nothing};

const struct rguard__heap *rguard__heap(const char **other)
{
    const struct rguard__heap *heap =
        rguard_heap_interface != NULL ? rguard_heap_interface() : NULL;
    const bool fits = heap != NULL && strcmp(heap->version, RGUARD__HEAP_INTERFACE) == 0;
    if (other != NULL) {
        *other = heap != NULL && !fits ? heap->version : NULL;
    }
    if (fits && heap->size < sizeof fallbacks) {
        static struct rguard__heap completed;
        struct rguard__heap all = fallbacks;
        memcpy(&all, heap, heap->size != 0 ? heap->size : offsetof(struct rguard__heap, configure));
        if (all.use_room != NULL) {
            all.mitigate_finely = mitigate_in_0_7;
            all.begin = begin_in_0_7;
        }
        completed = all; /* Threads that come here together all write the same bytes. */
        return &completed;
    }
    return fits ? heap : NULL;
}
