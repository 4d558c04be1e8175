/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_HEAP_SHADOW_H
#define RGUARD_GUARD_HEAP_SHADOW_H

/* The heap's side of the compiled-in checks: the shadow that they read (shadow.c), and what follows
 * when one fails (checked.c, loads.c). checks/runtime.h describes the shadow. */
#include "guard/heap/checks/runtime.h"
#include "guard/heap/guarded.h"

#pragma GCC visibility push(hidden)

/* ---- shadow.c -------------------------------------------------------------------------------- */

/* True from the moment at which the process loads checked code. Until then it has no shadow. */
extern bool rguard__has_shadow;

/* These make the shadow of @len bytes of a region writable, the second only if the process has one.
 * They return false without memory. The caller holds the lock of the region's user. */
bool rguard__shadow_make_writable(const uint8_t *p, size_t len);
bool rguard__shadow_open(const uint8_t *p, size_t len);

/* Works as rguard__shadow_slot(), in a process that has a shadow. */
void rguard__shadow_write(const uint8_t *start, size_t len, size_t size);

/* Allows the first @len of the @size bytes at @start, and forbids the others. The address and the size
 * are multiples of 8. */
RGUARD__HOT void rguard__shadow_slot(const uint8_t *start, size_t len, size_t size)
{
    if (RGUARD__UNLIKELY(RGUARD__LOAD(rguard__has_shadow))) {
        rguard__shadow_write(start, len, size);
    }
}

/* Forbids the bytes beside the live block of @s. After a resize, rguard__shadow_clear() must have
 * taken back those beside its old end. */
void rguard__shadow_span(const struct rguard__span *s);
/* Allows the bytes from @from up to @to again, and with @release gives their shadow's memory back to
 * the system. */
void rguard__shadow_clear(const uint8_t *from, const uint8_t *to, bool release);

/* The shadow forbids this many bytes before a guarded block, at most, and of its guard page. */
#define RGUARD__SHADOW_EDGE 256u

/* ---- checked.c ------------------------------------------------------------------------------- */

/* Verifies the blocks that the last bad loads have touched. */
void rguard__checked_verify(void);

/* ---- loads.c --------------------------------------------------------------------------------- */

/* So many bad loads are remembered. */
#define RGUARD__LOADS 16u
/* A vector register has at most this many bytes. */
#define RGUARD__VECTOR_BYTES 64u

/* Remembers that the code at @caller reads @len bytes at @p, and has a running apply verify that block. */
void rguard__loads_add(const uint8_t *p, size_t len, uintptr_t caller);
/* Returns the address of the remembered load number @i if it lies in a slot or a span, or else NULL. */
const uint8_t *rguard__loads_address(unsigned i);
/* Call this at each bad load. Returns a byte that may have changed since this thread's last one read it, or
 * NULL. */
const uint8_t *rguard__loads_last_suspect(void);
/* The damage @v was found by a check of the heap. If it lies where a bad load has just read, this makes
 * @v name that code, and returns true. */
bool rguard__loads_blame(struct rguard_violation *v);
/* Returns true if the check before a call has reported this thread's read of @len bytes at @p. */
bool rguard__loads_has_reported(const void *p, size_t len);

#pragma GCC visibility pop

#endif
