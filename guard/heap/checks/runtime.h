/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_HEAP_CHECKS_RUNTIME_H
#define RGUARD_GUARD_HEAP_CHECKS_RUNTIME_H

/* Code that is compiled with checks reads a byte of the shadow before each load and store. That byte
 * stands for eight of memory:
 *
 *     0         all eight may be used, as everywhere outside the heap
 *     1 to 7    only so many may, from the first on
 *     0xff      none may
 *
 * This header is all that librguard-checks (runtime.c) and the heap know of each other. The two may
 * be of different releases, so the struct only ever grows at its end. */
#include <raftguard/guard.h>

/* The offset is compiled into programs, from the two files of flags beside this one. */
#define RGUARD__SHADOW(p) ((uint8_t *)(((uintptr_t)(p) >> 3) + 0x7fff8000))

struct rguard__heap_checks
{
    /* Has the heap keep the shadow, which is mapped for reading, from now on. It may be called before
     * any constructor has run. Returns false if there is no memory for that. */
    bool (*begin)(void);
    /* The code at @caller is about to load or store @len bytes at @p, which the shadow forbids. The
     * access happens if this returns. */
    void (*access)(const void *p, size_t len, bool stores, uintptr_t caller);
};

/* The guarded heap exports this function. */
RGUARD_API const struct rguard__heap_checks *rguard_heap_checks(void);

#endif
