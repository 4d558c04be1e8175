/* SPDX-License-Identifier: Apache-2.0 */
/* Audit: which pages were really written, and was that declared?
 *
 *     userfaultfd, WP_ASYNC     each page of an audited arena is write-protected; on the first store
 *                               the kernel itself lifts that and remembers it. Nobody is woken.
 *     PAGEMAP_SCAN              reports the pages that were written and protects them again
 *     page's stamp              the epoch of the last declared write, allocation or free
 *
 *     written, stamp older than the window  =  UNDECLARED_WRITE, named by its page
 *
 * What was declared before a batch began (by the last one's frees or undo, or between the two) explains
 * nothing that is written in it: those pages are protected again when its first window opens. Written
 * ones that nobody declared wait for the next scan. Within a batch nothing is done: that is what makes
 * it cheap.
 *
 * What the program writes in a bracket of its own (rguard_unseal()) was meant. Which writes are whose, says
 * the time: the kernel is asked whenever one begins, ends, or is left for a window.
 *
 * Stores by the kernel (read(2) into the page) are seen too. Both facilities work for an ordinary
 * user (UFFD_USER_MODE_ONLY).
 *
 * Invariant: every page below a->armed_pages is protected or was written since the last scan.
 * Guards and pages that lose their contents look written to the kernel; they are told by their page
 * records. A forked child does not inherit the tracking: it is attached anew at its next window, and until
 * then the descriptors, which act on the parent's memory, are not used. */
#include "guard/guard_internal.h"
#include "guard/support/linux.h"

#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

#define RANGES 64u

/* One of each for the process; of which process, says the generation. */
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static int uffd = -1;
static int pagemap = -1;
static uint32_t opened_by;

int rguard__uffd_open(void)
{
    if (rguard__forced("no-uffd")) {
        return -ENOSYS;
    }
    int fd = (int)syscall(SYS_userfaultfd, O_CLOEXEC | RGUARD__UFFD_USER_MODE_ONLY);
    if (fd < 0) {
        return -errno;
    }
    struct rguard__uffd_api api = {.api = 0xaa,
                                   .features = RGUARD__UFFD_WP_UNPOPULATED | RGUARD__UFFD_WP_ASYNC};
    if (ioctl(fd, RGUARD__UFFD_API, &api) != 0) {
        int rv = -errno;
        close(fd);
        return rv;
    }
    return fd;
}

int rguard__pagemap_open(void)
{
    if (rguard__forced("no-pagemap-scan")) {
        return -ENOSYS;
    }
    int fd = open("/proc/self/pagemap", O_RDONLY | O_CLOEXEC);
    return fd < 0 ? -errno : fd;
}

static int open_both(void)
{
    int rv = 0;
    pthread_mutex_lock(&lock);
    if (opened_by != rguard__generation && uffd >= 0) { /* the parent's, of no use here */
        close(uffd);
        close(pagemap);
        uffd = -1;
    }
    if (uffd < 0) {
        int fd = rguard__uffd_open();
        int map = fd < 0 ? fd : rguard__pagemap_open();
        if (map < 0) {
            rv = map;
            if (fd >= 0) {
                close(fd);
            }
        } else {
            pagemap = map;
            uffd = fd;
            opened_by = rguard__generation;
        }
    }
    pthread_mutex_unlock(&lock);
    return rv;
}

static int protect(const rguard_arena *a, size_t first, size_t end)
{
    struct rguard__uffd_protect wp = {.start = (uintptr_t)a->body + (first << rguard__page_shift),
                                      .len = (end - first) << rguard__page_shift,
                                      .mode = RGUARD__UFFD_SET_WP};
    return first >= end || ioctl(uffd, RGUARD__UFFD_PROTECT, &wp) == 0 ? 0 : -errno;
}

/* No error where it is registered already. */
static int enlist(const uint8_t *p, size_t len)
{
    struct rguard__uffd_register r = {
        .start = (uintptr_t)p, .len = len, .mode = RGUARD__UFFD_MODE_WP};
    return ioctl(uffd, RGUARD__UFFD_REGISTER, &r) == 0 ? 0 : -errno;
}

int rguard__audit_attach(rguard_arena *a)
{
    int rv = open_both();
    rv = rv == 0 ? enlist(a->body, (size_t)(a->body_end - a->body)) : rv;
    if (rv != 0) {
        return rv;
    }
    a->audit_generation = rguard__generation;
    a->armed_pages = 0;
    return 0;
}

int rguard__audit_open(rguard_arena *a)
{
    int rv = a->audit_generation == rguard__generation ? 0 : rguard__audit_attach(a);
    if (rv == 0 && a->armed_pages < a->used_pages) {
        rv = protect(a, a->armed_pages, a->used_pages);
        a->armed_pages = rv == 0 ? a->used_pages : a->armed_pages;
    }
    return rv;
}

int rguard__audit_begin(rguard_arena *a)
{
    bool set_up = a->unsealed > 1; /* the program has a bracket open, and may have written */
    int rv = set_up ? rguard__audit_forgive(a) : rguard__audit_open(a);
    for (uint32_t page = 0; page < a->armed_pages && rv == 0;) {
        uint32_t first = page = rguard__next_stamped(a, page, a->armed_pages, a->audit_from);
        while (page < a->armed_pages && a->stamps[page] >= a->audit_from) {
            page++;
        }
        rv = protect(a, first, page);
    }
    a->audit_from = ++a->epoch;
    a->unaudited = true;
    return rv;
}

void rguard__audit_cleared(rguard_arena *a, const uint8_t *p, size_t len)
{
    if (a->seal != RGUARD_SEAL_AUDIT || a->audit_generation != rguard__generation) {
        return; /* the descriptors may be the parent's, and so would be the pages */
    }
    size_t first = (size_t)(p - a->body) >> rguard__page_shift;
    size_t end = first + (len >> rguard__page_shift);
    (void)enlist(p, len); /* it may have been mapped anew. What fails here fails the next scan */
    if (first < a->armed_pages) {
        (void)protect(a, first, end < a->armed_pages ? end : a->armed_pages);
    }
}

/* Was the writing of @page declared, or is it none: a guard, a slot in quarantine? */
static bool explained(const rguard_arena *a, size_t page)
{
    const struct rguard__page *p = &a->pages[page];
    if (a->stamps[page] >= a->audit_from) {
        return true;
    }
    if (p->first == 0 || !a->pages[p->first - 1].guarded) {
        return false;
    }
    const struct rguard__page *span = &a->pages[p->first - 1];
    return page == (size_t)p->first - 1 + span->pages - 1 || span->state == RGUARD__HELD;
}

/* Adds to @found. */
static int scan_arena(rguard_arena *a, struct rguard__audit *found)
{
    struct rguard__pm_range ranges[RANGES];
    int rv = rguard__audit_open(a); /* what was handed out since: protected from now on */
    uint64_t at = (uintptr_t)a->body;
    const uint64_t end = at + ((uint64_t)a->armed_pages << rguard__page_shift);
    a->audits++;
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
                size_t page = (size_t)(p - (uintptr_t)a->body) >> rguard__page_shift;
                bool declared = explained(a, page);
                rguard__stamp_page(a, page); /* images and scrub go by what really happened */
                found->written++;
                if (!declared) {
                    found->first = found->undeclared++ == 0 ? p : found->first;
                    a->undeclared_pages++;
                }
            }
        }
        at = scan.walk_end > at ? scan.walk_end : end;
    }
    a->unaudited = false;
    a->audit_from = ++a->epoch; /* what commit or undo still writes belongs to the next one */
    return rv;
}

int rguard__audit_scan(rguard_arena *a, struct rguard__audit *found)
{
    *found = a->kept;
    a->kept = (struct rguard__audit){0, 0, 0};
    return scan_arena(a, found);
}

int rguard__audit_forgive(rguard_arena *a)
{
    bool by_windows = a->unaudited;
    struct rguard__audit found = a->kept;
    int rv = scan_arena(a, &found);
    if (by_windows) {
        a->kept = found;
    } else {
        a->undeclared_pages -= found.undeclared - a->kept.undeclared;
    }
    return rv;
}
