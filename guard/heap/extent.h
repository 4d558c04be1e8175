/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_HEAP_EXTENT_H
#define RGUARD_GUARD_HEAP_EXTENT_H

/* How far an overrun or an underrun has gone (extent.c). All of these functions are signal-safe. */
#include "guard/heap/guarded.h"

#pragma GCC visibility push(hidden)

/* Returns over how many bytes the damage at @p runs through the slabs, in the @direction 1 or -1. That
 * counts from @p up to the last byte that is known to be damaged, and is at least 1. */
size_t rguard__damaged_run(const uint8_t *p, ptrdiff_t direction);
/* Returns over how many bytes the damage behind the live block of @s runs, within its span. */
size_t rguard__span_run(const struct rguard__span *s);
/* Returns true if the run of damage at @p in a slab, in the @direction 1 or -1, passes or touches a
 * live block. */
bool rguard__run_meets_block(const uint8_t *p, ptrdiff_t direction);
/* Returns the first byte behind the live block in the slot or span of @p, if both that byte and the
 * last one there are damaged, so that an overrun may have left it. Otherwise it returns NULL. */
const uint8_t *rguard__escaped_at(const uint8_t *p);
/* Returns what rguard__escaped_at() does for the first such block of the heap, or NULL. It reads a
 * byte behind each small block. */
const uint8_t *rguard__escaped_anywhere(void);

#pragma GCC visibility pop

#endif
