/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FP_CONTEXT_H
#define RGUARD_FP_CONTEXT_H

/* Whom a thread works for, and the two things that ask: [filters] and @per(key). */
#include "failpoints/sites/program.h"

/* The name of this node; set before threads are started. */
extern char rguard__fp_node[FP_MAX_NODE + 1];

bool rguard__fp_passes_filters(const struct fp_program *program, const struct fp_term *t);
/* Takes one of the firings that the term has for the present value of its key. */
bool rguard__fp_claim_per(struct fp_armed_term *a, uint64_t ordinal);

#endif
