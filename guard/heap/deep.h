/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_HEAP_DEEP_H
#define RGUARD_GUARD_HEAP_DEEP_H

/* The deep stacks of the blocks of a site that is blamed for a bug (deep.c). */
#include "guard/heap/base.h"

#pragma GCC visibility push(hidden)

/* Implements rguard__heap.record_stacks(). */
void rguard__heap_record_stacks(uintptr_t site, uint64_t len);
/* These two record the calling stack, if the block at @start is one of that site's. It has a mitigation, and
 * @len bytes without its padding. The caller holds no lock. */
void rguard__deep_allocated(const uint8_t *start, size_t len, uintptr_t caller);
void rguard__deep_freed(const uint8_t *start, uintptr_t caller);
/* Has the stacks of the block at @start printed, if it has any, because it has suffered the @error (enum
 * rguard__error). The caller holds rguard__mitigations_lock. */
void rguard__deep_hit(const uint8_t *start, unsigned error);
/* Prints that report if it is due. */
void rguard__deep_print(void);
/* Leaves the recording and the report to the parent, in the child of a fork. */
void rguard__deep_forked(void);

#pragma GCC visibility pop

#endif
