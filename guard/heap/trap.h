/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_HEAP_TRAP_H
#define RGUARD_GUARD_HEAP_TRAP_H

/* The blocks whose padding traps the first access, so that an overrun names its own block (trap.c). */
#include "guard/heap/guarded.h"

#pragma GCC visibility push(hidden)

/* This says what the first page of a block's padding does. */
enum rguard__span_trap { RGUARD__TRAP_NONE, RGUARD__TRAP_SET, RGUARD__TRAP_LIFTED };

/* Has the next @n blocks of applies and reads get a trap, if they are of the size class of @len. A @len of
 * 0 stands for all small blocks. */
void rguard__traps_arm(uint64_t len, unsigned n);
/* Returns true if this thread's next block of @len bytes may get a trap. */
bool rguard__trap_is_due(size_t len);
/* Returns @flags with the padding that a trap needs, or 0 if a block with them can have none. */
uint16_t rguard__trap_flags(unsigned flags);
/* Sets the trap in the new block of @s, which has such flags. */
void rguard__trap_set(struct rguard__span *s);
/* Makes all padding of the block of @s accessible. */
void rguard__trap_lift(struct rguard__span *s);
/* Makes the protected page in a heap block's padding accessible, if the @len bytes at @p reach it. */
void rguard__trap_lift_within(uint8_t *p, size_t len);
/* Returns true if the fault @v has hit the trap of @s, and may be tried again. The handler of SIGSEGV
 * calls it. */
bool rguard__trap_springs(struct rguard__span *s, struct rguard_violation *v);
/* Records that the padding of the block of @s has been written to. The caller holds rguard__mitigations_lock. */
void rguard__trap_written(const struct rguard__span *s);
/* Implements rguard__heap.trapped(). */
bool rguard__heap_trapped(struct rguard_violation *v, struct rguard__diagnosis *d);

#pragma GCC visibility pop

#endif
