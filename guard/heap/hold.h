/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_HEAP_HOLD_H
#define RGUARD_GUARD_HEAP_HOLD_H

/* The blocks that are held, and the errors that mitigations have met (hold.c). */
#include "guard/heap/mitigated.h"

#pragma GCC visibility push(hidden)

/* These implement the functions of rguard__heap with those names. */
void rguard__heap_hits(uint64_t out[RGUARD__ERRORS]);
uint64_t rguard__heap_lost_writes(void);
bool rguard__heap_has_lost_write(void);
uint32_t rguard__heap_last_hit(uint64_t frames[RGUARD_SLOT_FRAMES]);
/* Looks for writes to some held blocks when an apply begins, so that its review can tell which ones it has lost. */
void rguard__hold_preview(void);
/* Looks for writes to the padding of the @n blocks that an apply has @noted, and to some held blocks. */
void rguard__hold_review(const struct rguard__heap_slot *noted, size_t n);
/* Looks for writes to each held block that realloc() has moved, and calls @between after it. */
void rguard__hold_sweep(void (*between)(void));

/* The caller of the remaining functions holds rguard__mitigations_lock. */

/* Counts a write to the padding of @b, unless one has been counted. */
void rguard__count_padding(struct rguard__heap_block *b);
/* Returns false if @bytes more can be held. Otherwise it takes the oldest block out of the queue, into *@b. The
 * caller is to free that as one of the *@family. */
bool rguard__hold_evict(size_t bytes, struct rguard__heap_block *b, uintptr_t *family);
/* Holds @b, or counts a double free if it is held already. @moved_len is as for rguard__mitigated_free(). */
void rguard__hold(struct rguard__heap_block *b, size_t moved_len);

#pragma GCC visibility pop

#endif
