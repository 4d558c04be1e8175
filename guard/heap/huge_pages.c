/* SPDX-License-Identifier: Apache-2.0 */
/* Turns the dense parts of the heap into huge pages, which spares the program most misses of the TLB.
 *
 * MADV_HUGEPAGE would do harm. It fills the pages that the program has never touched, and those that the heap has
 * given back, and a page fault may then wait for the kernel to compact memory. So the sweep's thread looks at one range
 * after another, and asks for MADV_COLLAPSE (Linux 6.1) where that takes little more memory.
 *
 * Invariant: only pages that are resident, and that no other process maps, count as dense. So a small heap stays
 * as it is, and so does one that shares its pages with the child that writes a snapshot. Only a malloc_trim() or a
 * fork() in the moment between the look and the request can make one request take more memory. */
#include "guard/heap/heap.h"
#include "guard/support/linux.h"

#include <fcntl.h>
#include <sys/mman.h>
#include <unistd.h>

/* These are the sizes with pages of 4 KiB. With larger pages, a huge one is too large to be of use. */
#define PAGE  4096u
#define PAGES (RGUARD__HUGE_PAGE / PAGE)
/* A range is dense if a huge page adds at most one part in so many to its memory. */
#define ADDED_PART 10u
/* One call looks at so many ranges of each region, so that the next sweep is not late. */
#define RANGES 16u
/* These bits of an entry in /proc/self/pagemap say that its page is resident, and that only this process maps it. */
#define IS_OWN (UINT64_C(1) << 63 | UINT64_C(1) << 56)
/* This one marks a guard page, or one that is swapped out. */
#define IS_ELSEWHERE (UINT64_C(1) << 62)

/* MADV_COLLAPSE ignores the machine's setting, by which an operator may have forbidden huge pages. */
static bool is_allowed(void)
{
    char setting[64] = "";
    rguard__read_text("/sys/kernel/mm/transparent_hugepage/enabled", setting, sizeof setting);
    return strstr(setting, "[always]") != NULL || strstr(setting, "[madvise]") != NULL;
}

static bool is_dense(int pagemap, const uint8_t *range)
{
    uint64_t entries[PAGES];
    const off_t at = (off_t)((uintptr_t)range / PAGE * sizeof *entries);
    if (pread(pagemap, entries, sizeof entries, at) != (ssize_t)sizeof entries) {
        return false;
    }
    size_t own = 0;
    for (size_t i = 0; i < PAGES; i++) {
        if ((entries[i] & IS_ELSEWHERE) != 0) {
            return false;
        }
        own += (entries[i] & IS_OWN) == IS_OWN;
    }
    return own + own / ADDED_PART >= PAGES;
}

/* Looks at the ranges of @r from the offset *@next on. Nothing tells which are huge pages already, and each request
 * disturbs all processors. So dense ranges that lie side by side share one. */
static void collapse_in(const struct rguard__region *r, size_t *next, int pagemap)
{
    const size_t all = RGUARD__LOAD(r->used) / RGUARD__HUGE_PAGE * RGUARD__HUGE_PAGE;
    const size_t end = rguard__min(*next + RANGES * RGUARD__HUGE_PAGE, all);
    for (size_t from = *next, to; from < end; from = to + RGUARD__HUGE_PAGE) {
        for (to = from; to < end && is_dense(pagemap, r->base + to);) {
            to += RGUARD__HUGE_PAGE;
        }
        if (to > from) {
            (void)madvise(r->base + from, to - from, RGUARD__MADV_COLLAPSE);
        }
    }
    *next = end < all ? end : 0;
}

void rguard__huge_pages_collapse(void)
{
    static size_t next_of_slabs, next_of_spans;
    if (!rguard__heap_settings.has_huge_pages || rguard__page != PAGE || !is_allowed()) {
        return;
    }
    const int pagemap = open("/proc/self/pagemap", O_RDONLY | O_CLOEXEC);
    if (pagemap >= 0) {
        collapse_in(&rguard__slab_region, &next_of_slabs, pagemap);
        collapse_in(&rguard__guarded_region, &next_of_spans, pagemap);
        close(pagemap);
    }
}
