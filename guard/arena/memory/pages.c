/* SPDX-License-Identifier: Apache-2.0 */
/* Hands out the pages of an arena in spans, always the lowest that will do, and takes back
 * those of a span that is no longer needed (reclaim.c). Only a reset or the restore of an image
 * lowers used_pages.
 *
 * Invariant: every page below used_pages names the first page of its span; no other page does. */
#include "guard/arena/memory/pages.h"

#include <raftguard/crc32c.h>

#include <sys/mman.h>

uint32_t rguard__tracked;

/* Returns the first page of the lowest run of @n released pages. Failing that, it returns the start
 * of the run that ends at used_pages, which may be empty. */
static uint32_t find_run(rguard_arena *a, uint32_t n)
{
    if (a->hints_stale) {
        memset(a->hints, 0, sizeof a->hints);
        a->hints_stale = false;
    }
    struct rguard__search_hint *hint = &a->hints[n % RGUARD__SEARCH_HINTS];
    uint32_t first = hint->pages == n ? hint->from : 0;
    for (uint32_t page = first; page < a->used_pages && page - first < n;) {
        const uint32_t bits = a->released_bits[page / RGUARD__GROUP] >> page % RGUARD__GROUP;
        if (bits % 2 != 0) {
            page++;
        } else {
            page =
                bits != 0 ? page + (uint32_t)__builtin_ctz(bits) : (page | (RGUARD__GROUP - 1)) + 1;
            first = (uint32_t)rguard__min(page, a->used_pages);
        }
    }
    *hint = (struct rguard__search_hint){n, first};
    return first;
}

/* The first record is written first, here and in rguard__span_release(), so that the child of a
 * fork in between can still walk from span to span. */
int64_t rguard__span_take(rguard_arena *a, size_t n, unsigned class_)
{
    RGUARD_ASSERT(n > 0 && a->used_pages <= a->n_pages);
    const uint32_t first = a->reclaim.released_pages > 0 ? find_run(a, (uint32_t)n) : a->used_pages;
    if (n > a->n_pages - first) {
        return -1;
    }
    const uint32_t end = first + (uint32_t)n;
    struct rguard__page record = {
        .first = first + 1, .pages = (uint32_t)n, .class_ = (uint8_t)class_};
    for (uint32_t page = first; page < end; page++) {
        RGUARD_ASSERT(a->pages[page].released == (page < a->used_pages));
        a->reclaim.released_pages -= page < a->used_pages;
        rguard__page_set(a, page, record);
        record = (struct rguard__page){.first = first + 1};
    }
    a->used_pages = end > a->used_pages ? end : a->used_pages;
    const size_t used = (size_t)end << rguard__page_shift;
    if (used > a->dumped_bytes) {
        const size_t to = rguard__min(used + RGUARD__DUMP_STEP, rguard__body_bytes(a));
        (void)madvise(a->body + a->dumped_bytes, to - a->dumped_bytes, MADV_DODUMP);
        a->dumped_bytes = to;
    }
    return first;
}

void rguard__span_release(rguard_arena *a, uint32_t first)
{
    RGUARD_ASSERT(a->pages[first].first == first + 1 && !a->pages[first].released);
    const uint32_t n = a->pages[first].pages;
    for (uint32_t page = first; page < first + n; page++) {
        rguard__page_set(a, page,
                         (struct rguard__page){.first = page + 1, .pages = 1, .released = true});
    }
    a->reclaim.released_pages += n;
    a->has_released = true;
}

void rguard__page_set(rguard_arena *a, uint32_t page, struct rguard__page record)
{
    uint32_t *bits = &a->released_bits[page / RGUARD__GROUP];
    const uint32_t bit = 1u << page % RGUARD__GROUP;
    rguard__stamp_page(a, page);
    a->pages[page] = record;
    *bits = record.released ? *bits | bit : *bits & ~bit;
    a->hints_stale |= record.released;
}

void rguard__tracking(rguard_arena *a, int change)
{
    RGUARD_ASSERT(change == 1 || change == -1);
    a->tracked += (uint32_t)change;
    __atomic_add_fetch(&rguard__tracked, (uint32_t)change, __ATOMIC_RELAXED);
}

RGUARD__RAW uint32_t rguard__page_crc(const uint8_t *page)
{
#if RGUARD__ASAN
    static __thread uint8_t copy[65536]; /* ASan would report a direct read */
    rguard__raw_copy(copy, page, rguard__page);
    page = copy;
#endif
    return rguard_crc32c(0, page, rguard__page);
}
