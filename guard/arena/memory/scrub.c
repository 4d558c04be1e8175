/* SPDX-License-Identifier: Apache-2.0 */
/* The scrub finds silent memory corruption: a page without a declared write must not change.
 *
 *     page     written since its CRC was made?      yes: new CRC      (nothing can be said)
 *                                                   no:  compare      (PAGE_DIGEST if it differs)
 *
 * A page's stamp says when it last had a declared write. Its page checksum (CRC) is valid as long
 * as the stamp is the one recorded with the checksum. Each step covers the next few pages,
 * round-robin; the statistics report how long a full pass takes to cover them all.
 *
 * Invariant: a step ends by moving the epoch on, so that the next write changes the stamp. Page
 * checksums live in a control mapping of their own, read-only between steps. */
#include "guard/arena/memory/memory.h"

#include <errno.h>
#include <sys/mman.h>

#define DEFAULT_RATE ((uint64_t)64 << 20)
/* This is the polynomial of CRC32C, bit-reflected. */
#define POLYNOMIAL 0x82f63b78u
#define CACHE_LINE 64u
#define SECOND     1000000000u

struct rguard__page_checksum
{
    /* This is the page's stamp, the logical time of its last declared write, as it was when `crc`
     * was computed, or 0 if there is no CRC. */
    uint64_t stamp;
    uint32_t crc;
    uint32_t reserved;
};

static size_t table_bytes(const rguard_arena *a)
{
    return rguard__page_align(a->n_pages * sizeof(struct rguard__page_checksum));
}

void rguard__scrub_free(rguard_arena *a)
{
    if (a->scrub.checksums != NULL) {
        rguard__tracking(a, -1);
        rguard__control_unmap(a->scrub.checksums, table_bytes(a));
    }
}

/* Returns how many bytes the rate limit allows now, at most one second's worth. Rates above 2^34
 * bytes a second would overflow the arithmetic, and count as unlimited. */
static uint64_t allowance(rguard_arena *a, uint64_t now)
{
    uint64_t rate = a->scrub.rate != 0 ? a->scrub.rate : DEFAULT_RATE;
    uint64_t passed = a->scrub.last == 0 ? SECOND : now - a->scrub.last;
    if (rate > (uint64_t)1 << 34) {
        return UINT64_MAX;
    }
    passed = passed > SECOND ? SECOND : passed;
    a->scrub.credit += rate * passed / SECOND;
    a->scrub.credit = a->scrub.credit > rate ? rate : a->scrub.credit;
    return a->scrub.credit;
}

/* Returns true if @change, the xor of two page CRCs, is that of a single flipped bit. A CRC is
 * linear, so such a change depends only on the bit's position. */
static bool is_one_bit(uint32_t change)
{
    uint32_t of_bit = 1;
    for (size_t i = 0; i < 8 * rguard__page; i++) {
        of_bit = of_bit >> 1 ^ (of_bit % 2 != 0 ? POLYNOMIAL : 0);
        if (of_bit == change) {
            return true;
        }
    }
    return false;
}

/* Prefetches the page that is checked after @page. An idle page is in no cache, and the processor does
 * not fetch ahead across pages by itself. */
static inline __attribute__((always_inline)) void prefetch_after(const rguard_arena *a,
                                                                 uint32_t page)
{
    page += page + 1 < a->used_pages && rguard__page_readable(a, a->pages, page + 1) ? 1 : 2;
    for (size_t at = 0; page < a->used_pages && at < rguard__page; at += CACHE_LINE) {
        __builtin_prefetch(rguard__page_at(a, page) + at, 0, 0);
    }
}

/* Compares @page with its checksum, and renews the checksum. Returns false if the page changed
 * without a declared write. */
static bool check_page(rguard_arena *a, uint32_t page)
{
    RGUARD_TEST_ASSERT(page < a->used_pages);
    struct rguard__page_checksum *d = &a->scrub.checksums[page];
    if (!rguard__page_readable(a, a->pages, page)) {
        d->stamp = 0;
        return true;
    }
    prefetch_after(a, page);
    uint32_t crc = rguard__page_crc_of_state(a, page);
    bool good =
        d->stamp != a->stamps[page] || d->crc == crc || RGUARD__IS_OFF(a->off, RGUARD__OFF_SCRUB);
    d->stamp = a->stamps[page];
    a->scrub.crc_change = d->crc ^ crc;
    d->crc = crc; /* so that a change is reported only once */
    return good;
}

static void end_of_pass(rguard_arena *a, uint64_t now)
{
    a->scrub.next = 0;
    a->scrub.passes++;
    a->scrub.complete_since = a->scrub.pass_began;
    a->scrub.pass_began = now;
}

/* Scrubs up to @pages pages. Returns the address of the first that changed undeclared, or 0. */
static uintptr_t scrub(rguard_arena *a, uint64_t pages, uint64_t now)
{
    uintptr_t bad = 0;
    uint32_t left = a->used_pages; /* no page twice in one step */
    if (a->scrub.pass_began == 0) {
        a->scrub.pass_began = now;
    }
    for (; pages > 0 && left > 0 && bad == 0; pages--, left--) {
        if (a->scrub.next >= a->used_pages) {
            end_of_pass(a, now);
        }
        if (!check_page(a, a->scrub.next)) {
            bad = (uintptr_t)rguard__page_at(a, a->scrub.next);
            a->scrub.mismatches++;
        }
        a->scrub.next++;
        a->scrub.bytes += rguard__page;
        a->scrub.credit -= a->scrub.credit < rguard__page ? a->scrub.credit : rguard__page;
    }
    if (a->scrub.next >= a->used_pages) {
        end_of_pass(a, now);
    }
    a->epoch++;
    return bad;
}

/* Sets the protection of the checksums of @pages pages from @first on, or of all checksums if that
 * range wraps around. */
static int protect(const rguard_arena *a, uint64_t first, uint64_t pages, int prot)
{
    bool wraps = first + pages > a->used_pages;
    uintptr_t from = (uintptr_t)&a->scrub.checksums[wraps ? 0 : first] & ~(rguard__page - 1);
    uintptr_t to = (uintptr_t)&a->scrub.checksums[wraps ? a->used_pages : first + pages];
    return mprotect((void *)from, to - from, prot);
}

int rguard_scrub_step(rguard_arena *a, size_t max_bytes, struct rguard_violation *out)
{
    if (a == NULL) {
        return -EINVAL;
    }
    if (rguard__in_window(a)) {
        return RGUARD_ESTATE;
    }
    if (a->scrub.checksums == NULL) {
        a->scrub.checksums = rguard__control_map(table_bytes(a));
        if (a->scrub.checksums == NULL) {
            return -ENOMEM;
        }
        rguard__spare_core(a->scrub.checksums, table_bytes(a));
        rguard__tracking(a, 1);
        (void)mprotect(a->scrub.checksums, table_bytes(a), PROT_READ);
    }
    uint64_t now = rguard__clock_ns(CLOCK_MONOTONIC);
    uint64_t allowed = allowance(a, now);
    allowed = max_bytes != 0 && max_bytes < allowed ? max_bytes : allowed;
    a->scrub.last = now;
    const uint64_t first = a->scrub.next, pages = allowed >> rguard__page_shift;
    if (protect(a, first, pages, PROT_READ | PROT_WRITE) != 0) {
        return -errno;
    }
    rguard__enter();
    uintptr_t bad = scrub(a, pages, now);
    rguard__leave();
    (void)protect(a, first, pages, PROT_READ);
    if (bad == 0) {
        return 0;
    }
    struct rguard_violation v;
    rguard__violation_init(&v, RGUARD_V_PAGE_DIGEST, RGUARD_CLASS_IMPRECISE, a, bad,
                           (uintptr_t)__builtin_return_address(0));
    v.pages = 1;
    v.access = is_one_bit(a->scrub.crc_change) ? RGUARD_ACCESS_UNKNOWN : RGUARD_ACCESS_WRITE;
    rguard__report(&v, out);
    return RGUARD_ECHECKSUM;
}

uint64_t rguard__scrub_age(const rguard_arena *a)
{
    return a->scrub.complete_since == 0
               ? UINT64_MAX
               : rguard__clock_ns(CLOCK_MONOTONIC) - a->scrub.complete_since;
}
