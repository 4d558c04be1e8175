/* SPDX-License-Identifier: Apache-2.0 */
/* librguard-jemalloc has jemalloc's mallocx() and its six relatives, on top of the process's malloc().
 * They are not in the heap itself, because a program may use jemalloc beside it, or probe for these
 * names. If the heap has stepped aside, they work on the allocator that has taken its place.
 *
 * Invariant: each call that hands a block to the heap or takes one from it is a tail call, so reports
 * and mitigations name the program's call. heap.mk has the compiler's flags for that.
 *
 * Invariant: on the heap, a block's size is the one that was asked for. No result depends on a block's
 * slot, on the sample or on a mitigation, which differ between members.
 *
 * Tests: tests/integration/test_jemalloc.py, and Redis in test_heap_programs.py. */
#include "guard/heap/jemalloc/allocx.h"

#include <malloc.h>
#include <string.h>
#include <sys/param.h>

/* The heap may be preloaded, linked statically or absent, so this library does not load it. */
#pragma weak rguard_heap_interface
#pragma weak rguard_heap_realign

/* These bits of the flags are MALLOCX_LG_ALIGN() and MALLOCX_ZERO. The others choose one of jemalloc's
 * arenas and thread caches, and are ignored. */
enum { LG_ALIGN = 0x3f, ZERO = 0x40 };

static bool has_heap(void)
{
    return rguard_heap_realign != NULL && rguard_heap_interface != NULL &&
           rguard_heap_interface() != NULL;
}

static size_t alignment(int flags)
{
    return (size_t)1 << (flags & LG_ALIGN);
}

/* Works as rallocx() on any allocator, whose blocks may be longer than was asked for, and not zero. */
static void *move(void *p, size_t len, int flags)
{
    char *moved = memalign(MAX(alignment(flags), sizeof(void *)), len);
    if (moved != NULL && (flags & ZERO) != 0) {
        memset(moved, 0, malloc_usable_size(moved));
    }
    if (moved != NULL && p != NULL) {
        memcpy(moved, p, MIN(len, malloc_usable_size(p)));
        free(p);
    }
    return moved;
}

/* Allocates a block if @p is NULL. A length of 0 counts as 1, because realloc() would free the block. */
static void *resize(void *p, size_t len, int flags)
{
    len = MAX(len, 1);
    if ((flags & (LG_ALIGN | ZERO)) != 0 && !has_heap()) {
        return move(p, len, flags);
    }
    if (alignment(flags) > alignof(max_align_t)) {
        return rguard_heap_realign(p, len, alignment(flags));
    }
    return p != NULL ? realloc(p, len) : malloc(len);
}

RGUARD_API void *mallocx(size_t len, int flags)
{
    return resize(NULL, len, flags);
}

RGUARD_API void *rallocx(void *p, size_t len, int flags)
{
    return resize(p, len, flags);
}

/* This resizes no block, which jemalloc's interface allows. The caller learns that from the size. */
RGUARD_API size_t xallocx(void *p, size_t len, size_t extra, int flags)
{
    (void)len, (void)extra, (void)flags;
    return malloc_usable_size(p);
}

RGUARD_API size_t sallocx(const void *p, int flags)
{
    (void)flags;
    return malloc_usable_size((void *)p);
}

RGUARD_API void dallocx(void *p, int flags)
{
    (void)flags;
    free(p);
}

RGUARD_API void sdallocx(void *p, size_t len, int flags)
{
    (void)len, (void)flags;
    free(p);
}

RGUARD_API size_t nallocx(size_t len, int flags)
{
    return MAX(len, alignment(flags)) > PTRDIFF_MAX ? 0 : MAX(len, 1);
}
