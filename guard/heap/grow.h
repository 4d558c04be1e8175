/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_HEAP_GROW_H
#define RGUARD_GUARD_HEAP_GROW_H

/* The blocks that lack their site's padding, and grow into their gaps instead (grow.c). All of these
 * functions are signal-safe, and take any address. */
#include "guard/heap/base.h"

#pragma GCC visibility push(hidden)

/* While this is false, malloc() and free() need not look for a mitigation. */
extern bool rguard__heap_mitigates;
/* These are the mitigations in force, and the scope of each. Only mitigate.c changes them. */
extern struct rguard__rules rguard__heap_rules;
extern struct rguard__scope rguard__heap_scopes[RGUARD__RULES];
/* This lock guards their changes, and all that hold.c, trap.c and deep.c know of blocks. */
extern pthread_mutex_t rguard__mitigations_lock;
/* This many blocks have grown under the rule at each position. */
extern uint64_t rguard__n_grown[RGUARD__RULES];

/* Returns true if @len bytes may be written from @p on although they leave their block, because the
 * block has grown over them, now or before. The caller opens a guard page that is in the way. */
bool rguard__block_grows(const void *p, size_t len);
/* Lets the live block in the slot or span of @p grow over the damage behind it, if it may. Returns how
 * many bytes from @p on lie in that block if it has ever grown, and otherwise 0. */
size_t rguard__grown_room(const void *p);
/* Works as rguard__pattern_damage() in one slot or span, but skips what a block has grown over. */
const uint8_t *rguard__gap_damage(const uint8_t *from, const uint8_t *to);
/* Puts the pattern back behind the block at @start, which its owner is about to free or resize. */
void rguard__block_shrink(uint8_t *start);

/* Returns true if the blocks of the allocation @site get padding behind them by a rule of their own. */
bool rguard__site_is_padded(uintptr_t site);
/* Implements rguard__heap.grown(). */
uint64_t rguard__heap_grown(uintptr_t site);

#pragma GCC visibility pop

#endif
