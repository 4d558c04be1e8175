/* SPDX-License-Identifier: Apache-2.0 */
/* Detects which optional facilities the kernel has. Each is probed, and never inferred from the
 * kernel's version, which backports and seccomp filters make misleading.
 *
 * Invariant: a probe leaves nothing behind, and a facility that RGUARD_FORCE disables looks
 * absent. */
#include "guard/support/linux.h"
#include "guard/support/support.h"

#include <errno.h>
#include <fcntl.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

#ifndef RGUARD__PAGE_IS_4096
size_t rguard__page;
unsigned rguard__page_shift;
#endif
bool rguard__madv_guard, rguard__madv_dontneed;
bool rguard__vm_readv;

static void *scratch_page(void)
{
    return mmap(NULL, rguard__page, PROT_READ | PROT_WRITE,
                MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
}

/* Returns true if the @advice wipes @page out. An emulator may accept advice and do nothing. */
static bool wipes(volatile char *page, int advice)
{
    void *const p = (void *)(uintptr_t)page;
    *page = 1;
    return madvise(p, rguard__page, advice) == 0 &&
           (advice != RGUARD__MADV_GUARD_INSTALL ||
            madvise(p, rguard__page, RGUARD__MADV_GUARD_REMOVE) == 0) &&
           *page == 0;
}

int rguard__kernel_init(void)
{
#ifndef RGUARD__PAGE_IS_4096
    rguard__page = (size_t)sysconf(_SC_PAGESIZE);
    rguard__page_shift = (unsigned)__builtin_ctzl(rguard__page);
#endif
    rguard__vm_readv = !rguard__forced("no-vm-readv");
    void *page = scratch_page();
    if (page == MAP_FAILED) {
        return -ENOMEM;
    }
    (void)munlock(page, rguard__page); /* The kernel refuses both for locked memory. */
    rguard__madv_dontneed = wipes(page, MADV_DONTNEED);
    rguard__madv_guard =
        !rguard__forced("no-madv-guard") && wipes(page, RGUARD__MADV_GUARD_INSTALL);
    munmap(page, rguard__page);
    return 0;
}

/* ---- using a facility ------------------------------------------------------------------------ */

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

int rguard__memfd_open(void)
{
    return rguard__forced("no-memfd") ? -1 : memfd_create("rguard", MFD_CLOEXEC);
}

static bool may_have_pkeys(void)
{
    return !rguard__forced("no-pkeys") && rguard__pkru_available();
}

int rguard__pkey_alloc(unsigned rights)
{
    return may_have_pkeys() ? pkey_alloc(0, rights) : -1;
}

/* ---- probing a facility ---------------------------------------------------------------------- */

static bool try_descriptor(int fd)
{
    if (fd >= 0) {
        close(fd);
    }
    return fd >= 0;
}

static bool try_huge_pages(void *page)
{
    return !rguard__forced("no-huge-pages") && madvise(page, rguard__page, MADV_HUGEPAGE) == 0;
}

static bool try_pagemap_scan(void *page)
{
    int fd = rguard__pagemap_open();
    if (fd < 0) {
        return false;
    }
    struct rguard__pm_range range = {0, 0, 0};
    struct rguard__pm_scan scan = {.size = sizeof scan,
                                   .start = (uintptr_t)page,
                                   .end = (uintptr_t)page + rguard__page,
                                   .vec = (uintptr_t)&range,
                                   .vec_len = 1,
                                   .category_mask = RGUARD__PAGE_PRESENT,
                                   .return_mask = RGUARD__PAGE_PRESENT};
    *(volatile char *)page = 1;
    bool works = ioctl(fd, RGUARD__PAGEMAP_SCAN, &scan) == 1 && range.start == (uintptr_t)page;
    close(fd);
    return works;
}

/* systemd's usual seccomp filter ends a process that asks for a key. So under any filter the processor's
 * word has to do. */
static bool try_pkeys(void)
{
    if (prctl(PR_GET_SECCOMP) > 0) {
        return may_have_pkeys();
    }
    /* The probe's key grants no access, because rights outlive a key and new threads inherit
     * them. */
    int key = rguard__pkey_alloc(PKEY_DISABLE_ACCESS);
    if (key >= 0) {
        pkey_free(key);
    }
    return key >= 0;
}

int rguard__kernel_caps(struct rguard_guard_caps *caps)
{
    void *page = scratch_page();
    if (page == MAP_FAILED) {
        return -ENOMEM;
    }
    caps->madv_guard = rguard__madv_guard;
    caps->huge_pages = try_huge_pages(page);
    caps->userfaultfd_wp = try_descriptor(rguard__uffd_open());
    caps->pagemap_scan = try_pagemap_scan(page);
    caps->pkeys = try_pkeys();
    caps->memfd = try_descriptor(rguard__memfd_open());
    munmap(page, rguard__page);
    return 0;
}
