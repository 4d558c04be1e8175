/* SPDX-License-Identifier: Apache-2.0 */
/* Decides when free slots give up their pages, so that other size classes and the system can have
 * them.
 *
 *              free               drain                  all its slots are free
 *     LIVE ----------> free list -------> partial span --------------------------> released pages
 *            <--------           <-------                                          for any new span
 *             allocate            refill
 *
 * The fast paths know only the free lists, and count nothing for a span. So the lists are drained
 * from time to time, which visits each freed slot once. A guarded slot is a span of its own, and is
 * released at once. A drain is due when a few MiB more lie idle than before, and when the arena is
 * full. No slot is ever moved, so one live slot keeps its whole span.
 *
 * Invariant: the calls of rguard_alloc() and rguard_free() alone decide when a drain happens, never
 * the clock, the scrub or an image. It is considered only for a free that is final, and for an
 * allocation that needs a new span. A rewind puts what the window has allocated at the head of the
 * free lists, so the retry needs no new span, and gets the same addresses. */
#include "guard/arena/memory/slots.h"

void *rguard__reclaim(rguard_arena *a)
{
    void *damaged = NULL;
    for (unsigned c = 0; c < RGUARD__PACKED_CLASSES + RGUARD__GUARDED_CLASSES; c++) {
        void *obj = c < RGUARD__PACKED_CLASSES
                        ? rguard__packed_drain(a, c)
                        : rguard__guarded_drain(a, c - RGUARD__PACKED_CLASSES);
        damaged = damaged != NULL ? damaged : obj;
    }
    a->reclaim.least_idle = rguard__idle_bytes(a);
    return damaged;
}

static bool is_held(const rguard_arena *a, size_t page)
{
    const struct rguard__page *span = rguard__guarded_span(a->pages, page);
    return span != NULL && span->state == RGUARD__HELD;
}

/* Returns the first of @n consecutive pages that are unused, released or, with @or_held, in
 * quarantine. Returns n_pages if there are none. */
static size_t find_room(const rguard_arena *a, size_t n, bool or_held)
{
    size_t first = 0;
    for (size_t page = 0; page < a->used_pages && page - first < n; page++) {
        if (!a->pages[page].released && !(or_held && is_held(a, page))) {
            first = page + 1;
        }
    }
    return n <= a->n_pages - first ? first : a->n_pages;
}

/* Slots leave the quarantine only if nothing else makes room, and if that does. */
void *rguard__make_room(rguard_arena *a, size_t len)
{
    const size_t n = a->slots == RGUARD_SLOTS_QUARANTINED ? rguard__guarded_pages(len)
                                                          : rguard__packed_pages(len);
    void *damaged = rguard__reclaim(a);
    if (damaged != NULL || a->held.slots == 0 || find_room(a, n, false) < a->n_pages) {
        return damaged;
    }
    const size_t first = find_room(a, n, true);
    for (size_t page = first; page < first + n && page < a->used_pages; page++) {
        while (is_held(a, page) && rguard__guarded_evict(a)) {
        }
    }
    return rguard__reclaim(a);
}
