/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_LINUX_H
#define RGUARD_GUARD_LINUX_H

/* Kernel definitions that Debian 12's headers lack: guard regions, asynchronous userfaultfd write
 * protection and PAGEMAP_SCAN.
 * @source linux/userfaultfd.h, linux/fs.h and asm-generic/mman-common.h of Linux 6.13. */
#include <stdint.h>
#include <sys/ioctl.h>

#define RGUARD__MADV_DONTNEED_LOCKED 24
#define RGUARD__MADV_COLLAPSE        25
#define RGUARD__MADV_GUARD_INSTALL   102
#define RGUARD__MADV_GUARD_REMOVE    103

#define RGUARD__UFFD_USER_MODE_ONLY 1
#define RGUARD__UFFD_WP_UNPOPULATED ((uint64_t)1 << 13)
#define RGUARD__UFFD_WP_ASYNC       ((uint64_t)1 << 15)

struct rguard__uffd_api
{
    uint64_t api, features, ioctls;
};
struct rguard__uffd_register
{
    uint64_t start, len, mode, ioctls;
};
struct rguard__uffd_protect
{
    uint64_t start, len, mode;
};
#define RGUARD__UFFD_API      _IOWR(0xaa, 0x3f, struct rguard__uffd_api)
#define RGUARD__UFFD_REGISTER _IOWR(0xaa, 0x00, struct rguard__uffd_register)
#define RGUARD__UFFD_PROTECT  _IOWR(0xaa, 0x06, struct rguard__uffd_protect)
#define RGUARD__UFFD_MODE_WP  2u /* UFFDIO_REGISTER_MODE_WP */
#define RGUARD__UFFD_SET_WP   1u /* UFFDIO_WRITEPROTECT_MODE_WP */

struct rguard__pm_range
{
    uint64_t start, end, categories;
};
struct rguard__pm_scan
{
    uint64_t size, flags, start, end, walk_end, vec, vec_len, max_pages;
    uint64_t category_inverted, category_mask, category_anyof_mask, return_mask;
};
#define RGUARD__PAGEMAP_SCAN   _IOWR('f', 16, struct rguard__pm_scan)
#define RGUARD__PM_WP_MATCHING 1u
#define RGUARD__PM_CHECK_ASYNC 2u
#define RGUARD__PAGE_WRITTEN   ((uint64_t)1 << 1)
#define RGUARD__PAGE_PRESENT   ((uint64_t)1 << 3)

#endif
