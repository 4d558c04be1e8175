/* SPDX-License-Identifier: Apache-2.0 */
/* The engine of the census executes one shape of bug amid ordinary traffic (shapes.c). One thread at a time
 * may run its rounds. */
#ifndef RGUARD_TESTS_SHAPES_H
#define RGUARD_TESTS_SHAPES_H

#include <stdint.h>

/* The first so many rounds fill the store, and never execute the shape. */
#define SHAPES_WARM_UP 150u

/* Chooses the shape with this @name, at the "rare" or the "busy" @site, and a store of @n_records. Returns
 * false if there is no such shape. */
bool shapes_open(const char *name, const char *site, unsigned n_records);
/* Sets the number from which the lengths of blocks and the amount of traffic are drawn. */
void shapes_seed(unsigned number);
/* Runs the next round, which ends with the shape if it @is_guilty. @index is that of its entry, or 0.
 * Returns the number of wrong values that it has met. */
unsigned shapes_run_round(uint64_t index, bool is_guilty);
/* Any thread may call this. */
unsigned shapes_rounds_done(void);
/* Returns true if an execution of the shape takes two guilty rounds. */
bool shapes_has_two_parts(void);

#endif
