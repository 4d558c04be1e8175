/* SPDX-License-Identifier: Apache-2.0 */
/* Guard pages, and control mappings: the memory in which the library keeps its own metadata.
 *
 *     control mapping   [guard][pages ...][guard]
 *
 * A guard is lightweight where the kernel has that (Linux 6.13): it costs a page table entry and no
 * mapping. Otherwise it is hard: PROT_NONE.
 *
 * Invariant: nothing that this library needs to judge a fault shares a mapping with an engine's
 * bytes. */
#include "guard/support/linux.h"
#include "guard/support/support.h"

#include <errno.h>
#include <sys/mman.h>

/* True once any guard has fallen back to PROT_NONE. */
static bool mprotect_used;

void *rguard__reserve(size_t bytes, size_t align, size_t lead)
{
    size_t total = bytes + (align > rguard__page ? align : 0);
    uint8_t *p = mmap(NULL, total, PROT_READ | PROT_WRITE,
                      MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    if (p == MAP_FAILED) {
        return NULL;
    }
    size_t skip = (align - ((uintptr_t)p + lead) % align) % align;
    if (skip > 0) {
        munmap(p, skip);
    }
    if (total > skip + bytes) {
        munmap(p + skip + bytes, total - skip - bytes);
    }
    return p + skip;
}

bool rguard__guard_light(void *p, size_t len)
{
    /* madvise() fails with EINVAL on mlocked ranges, even though the probe succeeded. */
    return rguard__madv_guard && madvise(p, len, RGUARD__MADV_GUARD_INSTALL) == 0;
}

int rguard__guard_hard(void *p, size_t len)
{
    __atomic_store_n(&mprotect_used, true, __ATOMIC_RELAXED);
    return rguard__hide(p, len);
}

int rguard__guard_set(void *p, size_t len)
{
    return rguard__guard_light(p, len) ? 0 : rguard__guard_hard(p, len);
}

bool rguard__discard(void *p, size_t len)
{
    return rguard__madv_dontneed && (madvise(p, len, MADV_DONTNEED) == 0 ||
                                     madvise(p, len, RGUARD__MADV_DONTNEED_LOCKED) == 0);
}

void rguard__spare_core(void *p, size_t len)
{
    if (len >= RGUARD__DUMP_STEP) {
        (void)madvise(p, len, MADV_DONTDUMP);
    }
}

bool rguard__hard_guards(void)
{
    return __atomic_load_n(&mprotect_used, __ATOMIC_RELAXED);
}

int rguard__hide(void *p, size_t len)
{
    return mprotect(p, len, PROT_NONE) == 0 ? 0 : -errno;
}

int rguard__show(void *p, size_t len)
{
    return mprotect(p, len, PROT_READ | PROT_WRITE) == 0 ? 0 : -errno;
}

int rguard__guard_hidden(void *p, size_t len, bool is_hidden)
{
    if (rguard__guard_light(p, len)) {
        return is_hidden ? rguard__show(p, len) : 0; /* merges the mappings */
    }
    return rguard__guard_hard(p, len);
}

int rguard__guard_clear(void *p, size_t len)
{
    if (!rguard__hard_guards() && rguard__madv_guard &&
        madvise(p, len, RGUARD__MADV_GUARD_REMOVE) == 0 && madvise(p, len, MADV_DONTNEED) == 0) {
        return 0;
    }
    /* madvise() cannot clear PROT_NONE guards or locked memory, so map the range anew. */
    void *q = mmap(p, len, PROT_READ | PROT_WRITE,
                   MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE | MAP_FIXED, -1, 0);
    return q == p ? 0 : -errno;
}

void *rguard__control_map(size_t bytes)
{
    size_t total = rguard__page_align(bytes) + 2 * rguard__page;
    uint8_t *p = rguard__reserve(total, rguard__page, 0);
    if (p == NULL) {
        return NULL;
    }
    if (rguard__guard_set(p, rguard__page) != 0 ||
        rguard__guard_set(p + total - rguard__page, rguard__page) != 0) {
        munmap(p, total);
        return NULL;
    }
    return p + rguard__page;
}

void rguard__control_unmap(void *p, size_t bytes)
{
    if (p != NULL) {
        munmap((uint8_t *)p - rguard__page, rguard__page_align(bytes) + 2 * rguard__page);
    }
}
