/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FP_CONTEXT_H
#define RGUARD_FP_CONTEXT_H

/* The two features that depend on a thread's context: [filters] and @per(key). */
#include "failpoints/sites/program.h"

/* This is the node's name from RGUARD_FAILPOINTS_NODE, or "". It is set before threads are
 * started. */
extern char rguard__fp_node[FP_MAX_NODE + 1];

/* Returns true if the calling thread passes all filters, such as [role=leader], of @t, one
 * alternative of @program. */
bool rguard__fp_passes_filters(const struct fp_program *program, const struct fp_term *t);
/* Uses up one of the firings that the term @a has for the current value of its @per key. @ordinal
 * is the number of this hit. Returns false if none is left. */
bool rguard__fp_claim_per(struct fp_armed_term *a, uint64_t ordinal);

#endif
