/* SPDX-License-Identifier: Apache-2.0 */
/* The audit asks the kernel which pages were really written, and compares that with what was
 * declared.
 *
 *     userfaultfd, WP_ASYNC     each page of the arena is write-protected; on the first store
 *                               the kernel itself lifts that and remembers it. Nobody is woken.
 *     PAGEMAP_SCAN              reports the pages that were written and protects them again
 *     page's stamp              the epoch of the last declared write, allocation or free
 *
 *     written, stamp older than the window  =  UNDECLARED_WRITE, named by its page
 *
 * An audit period is the series of windows that one audit covers. A declaration from before it (by
 * the last period's frees or rollback, or between the two) justifies no write in it. Such pages are
 * therefore write-protected again when the period's first window opens. Pages that were written but
 * not declared wait for the next scan. Nothing is done between the windows of a period, which is
 * what makes long periods cheap.
 *
 * Writes by the program between rguard_unseal() and rguard_seal() count as declared. To tell them
 * from a window's writes, the arena is scanned at those two calls, and when a window opens between
 * them.
 *
 * Stores by the kernel (read(2) into the page) are seen too. Both facilities work for an ordinary
 * user (UFFD_USER_MODE_ONLY). A scan walks the page tables of all that the arena uses, however
 * little was written.
 *
 * Invariant: every page below a->audit.armed_pages is protected or was written since the last scan.
 * Guards and pages that lose their contents look written to the kernel; their page records identify
 * them. A forked child does not inherit the tracking: it is attached anew at its next window, and
 * until then the descriptors, which act on the parent's memory, are not used. */
#include "guard/arena/memory/memory.h"
#include "guard/support/linux.h"

#include <errno.h>
#include <pthread.h>
#include <unistd.h>

#define RANGES 64u

/* The process has one userfaultfd and one pagemap descriptor, which this lock protects. opened_by
 * is the fork generation that opened them. */
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static int uffd = -1;
static int pagemap = -1;
static uint32_t opened_by;

/* Opens the two descriptors, unless this process has them already. The caller holds the lock. */
static int open_both(void)
{
    if (opened_by != rguard__generation && uffd >= 0) { /* inherited ones act on the parent */
        close(uffd);
        close(pagemap);
        uffd = -1;
    }
    if (uffd >= 0) {
        return 0;
    }
    int fd = rguard__uffd_open();
    if (fd < 0) {
        return fd;
    }
    int map = rguard__pagemap_open();
    if (map < 0) {
        close(fd);
        return map;
    }
    pagemap = map;
    uffd = fd;
    opened_by = rguard__generation;
    return 0;
}

/* Write-protects the pages [first, end), so that the kernel notes the next write to each. */
static int protect(const rguard_arena *a, size_t first, size_t end)
{
    RGUARD_TEST_ASSERT(end <= a->n_pages);
    struct rguard__uffd_protect wp = {.start = (uintptr_t)a->body + (first << rguard__page_shift),
                                      .len = (end - first) << rguard__page_shift,
                                      .mode = RGUARD__UFFD_SET_WP};
    return first >= end || ioctl(uffd, RGUARD__UFFD_PROTECT, &wp) == 0 ? 0 : -errno;
}

/* Registers a range with the userfaultfd. It is no error if the range is registered already. */
static int register_range(const uint8_t *p, size_t len)
{
    struct rguard__uffd_register r = {
        .start = (uintptr_t)p, .len = len, .mode = RGUARD__UFFD_MODE_WP};
    return ioctl(uffd, RGUARD__UFFD_REGISTER, &r) == 0 ? 0 : -errno;
}

int rguard__audit_attach(rguard_arena *a)
{
    pthread_mutex_lock(&lock);
    int rv = open_both();
    pthread_mutex_unlock(&lock);
    if (rv != 0) {
        return rv;
    }
    rv = register_range(a->body, rguard__body_bytes(a));
    if (rv != 0) {
        return rv;
    }
    a->audit.generation = rguard__generation;
    a->audit.armed_pages = 0;
    return 0;
}

int rguard__audit_open(rguard_arena *a)
{
    int rv = a->audit.generation == rguard__generation ? 0 : rguard__audit_attach(a);
    if (rv != 0 || a->audit.armed_pages >= a->used_pages) {
        return rv;
    }
    rv = protect(a, a->audit.armed_pages, a->used_pages);
    if (rv == 0) {
        a->audit.armed_pages = a->used_pages;
    }
    return rv;
}

int rguard__audit_begin(rguard_arena *a)
{
    RGUARD_ASSERT(a->seal == RGUARD_SEAL_AUDIT);
    bool set_up = a->unsealed > 1; /* the program has unsealed it, and may have written */
    int rv = set_up ? rguard__audit_boundary(a) : rguard__audit_open(a);
    for (uint32_t page = 0; page < a->audit.armed_pages && rv == 0;) {
        uint32_t first = page = rguard__next_stamped(a, page, a->audit.armed_pages, a->audit.from);
        while (page < a->audit.armed_pages && a->stamps[page] >= a->audit.from) {
            page++;
        }
        rv = protect(a, first, page);
    }
    a->audit.from = ++a->epoch;
    a->audit.pending = true;
    return rv;
}

void rguard__audit_cleared(rguard_arena *a, const uint8_t *p, size_t len)
{
    if (a->seal != RGUARD_SEAL_AUDIT || a->audit.generation != rguard__generation) {
        return; /* inherited descriptors would act on the parent's pages */
    }
    size_t first = (size_t)(p - a->body) >> rguard__page_shift;
    size_t end = first + (len >> rguard__page_shift);
    (void)register_range(
        /* The range may have been mapped anew. If this fails, the next scan reports an error. */
        p, len);
    if (first < a->audit.armed_pages) {
        (void)protect(a, first, end < a->audit.armed_pages ? end : a->audit.armed_pages);
    }
}

/* Handles a page that the kernel reports as written: adds it to @found unless it was declared. */
static void judge_page(rguard_arena *a, uintptr_t address, struct rguard__undeclared *found)
{
    size_t page = rguard__page_of(a, address);
    if (a->stamps[page] < a->audit.from && !rguard__page_empty(a, page) &&
        (a->excuses == NULL || !a->excuses(a, rguard__page_at(a, page), rguard__page, NULL))) {
        if (found->pages++ == 0) {
            found->first = address;
        }
        a->audit.undeclared_pages++;
    }
    rguard__stamp_page(a, page); /* images and the scrub must see undeclared writes too */
}

/* Scans all tracked pages, adds the undeclared ones to @found, and starts a new audit period. */
static int scan_arena(rguard_arena *a, struct rguard__undeclared *found)
{
    struct rguard__pm_range ranges[RANGES];
    int rv = rguard__audit_open(a); /* also tracks the pages taken since the last scan */
    uint64_t at = (uintptr_t)a->body;
    const uint64_t end = at + ((uint64_t)a->audit.armed_pages << rguard__page_shift);
    a->audit.scans++;
    while (at < end && rv == 0) {
        struct rguard__pm_scan scan = {.size = sizeof scan,
                                       .flags = RGUARD__PM_WP_MATCHING | RGUARD__PM_CHECK_ASYNC,
                                       .start = at,
                                       .end = end,
                                       .vec = (uintptr_t)ranges,
                                       .vec_len = RANGES,
                                       .category_mask = RGUARD__PAGE_WRITTEN,
                                       .return_mask = RGUARD__PAGE_WRITTEN};
        int n = ioctl(pagemap, RGUARD__PAGEMAP_SCAN, &scan);
        if (n < 0) {
            return -errno;
        }
        for (int i = 0; i < n; i++) {
            for (uint64_t p = ranges[i].start; p < ranges[i].end; p += rguard__page) {
                judge_page(a, p, found);
            }
        }
        at = scan.walk_end > at ? scan.walk_end : end;
    }
    a->audit.pending = false;
    a->audit.from = ++a->epoch; /* later writes by commit or rewind fall in the next period */
    return rv;
}

int rguard__audit_scan(rguard_arena *a, struct rguard__undeclared *found)
{
    *found = a->audit.unreported;
    a->audit.unreported = (struct rguard__undeclared){0};
    return scan_arena(a, found);
}

int rguard__audit_boundary(rguard_arena *a)
{
    bool by_windows = a->audit.pending;
    struct rguard__undeclared found = a->audit.unreported;
    int rv = scan_arena(a, &found);
    if (by_windows) {
        a->audit.unreported = found;
    } else {
        a->audit.undeclared_pages -= found.pages - a->audit.unreported.pages;
    }
    return rv;
}
