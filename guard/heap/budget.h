/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_HEAP_BUDGET_H
#define RGUARD_GUARD_HEAP_BUDGET_H

/* The budget for padding and room (budget.c). */
#include "guard/heap/mitigated.h"

#pragma GCC visibility push(hidden)

/* These flags cost memory, so scopes and budgets limit them. */
#define RGUARD__COSTLY ((unsigned)RGUARD__PADDED | RGUARD__ROOM)

/* Returns true if the padding of all heap blocks stays within @bound bytes, after one more has got the padding
 * that @flags describe. */
bool rguard__is_affordable(unsigned flags, size_t bound);
/* Returns those of the @flags that the budget allows a new block of @len bytes, and counts a refusal. */
unsigned rguard__within_budget(unsigned flags, size_t len);
/* Adds the cost of @b to that of all blocks, or with a @sign of -1 takes it out. */
void rguard__charge(const struct rguard__heap_block *b, ptrdiff_t sign);
/* Lets blocks have padding and room of at least so many @bytes. A diagnosis still goes by the settings. */
void rguard__budget_raise(size_t bytes);
/* Returns true if the budget has run out, and has not been raised. */
bool rguard__budget_can_rise(void);
/* Implements rguard__heap.over_budget(). */
uint64_t rguard__heap_over_budget(void);
/* Adds to the diagnosis @d what the padding or room against the error @v would cost. Its block has the
 * @flags. This is signal-safe. */
void rguard__budget_diagnose(const struct rguard_violation *v, unsigned flags,
                             struct rguard__diagnosis *d);

#pragma GCC visibility pop

#endif
