/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_HEAP_ALLOCX_H
#define RGUARD_GUARD_HEAP_ALLOCX_H

/* The heap exports this function for librguard-jemalloc (allocx.c), since the C library has none like it. */
#include "guard/mitigation/heap.h"

/* Moves the block at @p, which may be NULL, into a new one of @len bytes whose rest is zero. @align is a
 * power of two, and at least the alignment of malloc(). Without memory it returns NULL, and keeps the block. */
RGUARD_API void *rguard_heap_realign(void *p, size_t len, size_t align);

#endif
