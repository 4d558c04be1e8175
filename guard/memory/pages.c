/* SPDX-License-Identifier: Apache-2.0 */
/* Hands out the pages of an arena in spans, from the start of the body upwards. Only a reset or the
 * restore of an image takes spans away.
 *
 * Invariant: every page below used_pages names the first page of its span; no other page does. */
#include "guard/memory/pages.h"

#include <raftguard/crc32c.h>

uint32_t rguard__tracked;

int64_t rguard__span_take(rguard_arena *a, size_t n, unsigned class_)
{
    RGUARD_ASSERT(n > 0 && a->used_pages <= a->n_pages);
    if (n > a->n_pages - a->used_pages) {
        return -1;
    }
    uint32_t first = a->used_pages;
    for (size_t i = 0; i < n; i++) {
        a->pages[first + i].first = first + 1;
        rguard__stamp_page(a, first + i);
    }
    a->pages[first].pages = (uint32_t)n;
    a->pages[first].class_ = (uint8_t)class_;
    a->used_pages += (uint32_t)n;
    return first;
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
