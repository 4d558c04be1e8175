/* SPDX-License-Identifier: Apache-2.0 */
/* Scrub: memory that nobody writes must not change.
 *
 *     page     written since its digest was made?   yes: new digest      (nothing can be said)
 *                                                   no:  compare         (PAGE_DIGEST if it differs)
 *
 * The stamp of the page record says when it was written by declaration; a digest is good as long as
 * the stamp is the one it was made at. One step is a few pages, in turn, so that all are looked at in
 * the coverage age that the statistics tell.
 *
 * Invariant: a step ends by moving the epoch on, so that the next write changes the stamp. Digests
 * live in a control mapping of their own, read-only between steps. */
#include "guard/guard_internal.h"

#include <errno.h>
#include <sys/mman.h>
#include <time.h>

#include <raftguard/crc32c.h>

#define DEFAULT_RATE ((uint64_t)64 << 20)
#define SECOND       1000000000u

struct rguard__digest
{
    uint64_t stamp; /* 0: none */
    uint32_t crc;
    uint32_t reserved;
};

static uint64_t now_ns(void)
{
    struct timespec ts;
    clock_gettime(CLOCK_MONOTONIC, &ts);
    return (uint64_t)ts.tv_sec * SECOND + (uint64_t)ts.tv_nsec;
}

static size_t table_bytes(const rguard_arena *a)
{
    return ((size_t)a->n_pages * sizeof(struct rguard__digest) + rguard__page - 1) &
           ~(rguard__page - 1);
}

void rguard__scrub_free(rguard_arena *a)
{
    if (a->digests != NULL) {
        rguard__tracking(a, -1);
        rguard__control_unmap(a->digests, table_bytes(a));
    }
}

/* What the rate still allows, at most one second's worth; 64-bit arithmetic holds 2^34 bytes/s. */
static uint64_t allowance(rguard_arena *a, uint64_t now)
{
    uint64_t rate = a->scrub_rate != 0 ? a->scrub_rate : DEFAULT_RATE;
    uint64_t passed = a->scrub_last == 0 ? SECOND : now - a->scrub_last;
    if (rate > (uint64_t)1 << 34) {
        return UINT64_MAX;
    }
    passed = passed > SECOND ? SECOND : passed;
    a->scrub_credit += rate * passed / SECOND;
    a->scrub_credit = a->scrub_credit > rate ? rate : a->scrub_credit;
    return a->scrub_credit;
}

RGUARD__RAW static uint32_t crc_of(const uint8_t *page)
{
#if RGUARD__ASAN
    static __thread uint8_t copy[65536];
    rguard__raw_copy(copy, page, rguard__page);
    page = copy;
#endif
    return rguard_crc32c(0, page, rguard__page);
}

/* False: it changed although nobody declared that. */
static bool look_at(rguard_arena *a, uint32_t page)
{
    struct rguard__digest *d = &a->digests[page];
    if (!rguard__page_readable(a, a->pages, page)) {
        d->stamp = 0;
        return true;
    }
    uint32_t crc = crc_of(a->body + ((size_t)page << rguard__page_shift));
    bool good =
        d->stamp != a->stamps[page] || d->crc == crc || RGUARD__IS_OFF(a->off, RGUARD__OFF_SCRUB);
    d->stamp = a->stamps[page];
    d->crc = crc; /* said once */
    return good;
}

static void end_of_pass(rguard_arena *a, uint64_t now)
{
    a->scrub_next = 0;
    a->scrub_passes++;
    a->scrub_covered = a->scrub_pass_began;
    a->scrub_pass_began = now;
}

/* Address of the first page that changed, or 0. */
static uintptr_t scrub(rguard_arena *a, uint64_t pages, uint64_t now)
{
    uintptr_t bad = 0;
    uint32_t left = a->used_pages; /* no page twice in one step */
    if (a->scrub_pass_began == 0) {
        a->scrub_pass_began = now;
    }
    for (; pages > 0 && left > 0 && bad == 0; pages--, left--) {
        if (a->scrub_next >= a->used_pages) {
            end_of_pass(a, now);
        }
        if (!look_at(a, a->scrub_next)) {
            bad = (uintptr_t)a->body + ((size_t)a->scrub_next << rguard__page_shift);
            a->scrub_mismatches++;
        }
        a->scrub_next++;
        a->scrubbed += rguard__page;
        a->scrub_credit -= a->scrub_credit < rguard__page ? a->scrub_credit : rguard__page;
    }
    if (a->scrub_next >= a->used_pages) {
        end_of_pass(a, now);
    }
    a->epoch++;
    return bad;
}

/* The digests of @pages from @first on; all of them where a pass ends among these. */
static int protect(const rguard_arena *a, uint64_t first, uint64_t pages, int prot)
{
    bool wraps = first + pages > a->used_pages;
    uintptr_t from = (uintptr_t)&a->digests[wraps ? 0 : first] & ~(rguard__page - 1);
    uintptr_t to = (uintptr_t)&a->digests[wraps ? a->used_pages : first + pages];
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
    if (a->digests == NULL) {
        a->digests = rguard__control_map(table_bytes(a));
        if (a->digests == NULL) {
            return -ENOMEM;
        }
        rguard__tracking(a, 1);
        (void)mprotect(a->digests, table_bytes(a), PROT_READ);
    }
    uint64_t now = now_ns();
    uint64_t allowed = allowance(a, now);
    allowed = max_bytes != 0 && max_bytes < allowed ? max_bytes : allowed;
    a->scrub_last = now;
    const uint64_t first = a->scrub_next, pages = allowed >> rguard__page_shift;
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
    rguard__detected(&v);
    rguard__record(&v);
    if (out != NULL) {
        *out = v;
    }
    return RGUARD_ECHECKSUM;
}

uint64_t rguard__scrub_age(const rguard_arena *a)
{
    return a->scrub_covered == 0 ? UINT64_MAX : now_ns() - a->scrub_covered;
}
