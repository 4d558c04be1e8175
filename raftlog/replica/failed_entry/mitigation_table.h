/* SPDX-License-Identifier: Apache-2.0 */
/* The three files that implement tolerate.h share these functions. */
#ifndef RGUARD_RAFTLOG_REPLICA_MITIGATION_TABLE_H
#define RGUARD_RAFTLOG_REPLICA_MITIGATION_TABLE_H

#include "raftlog/replica/replica.h"

#define RGUARD_OVER_BUDGET "the budget for padding has run out"

/* Returns true if the replica runs in the simulator. */
static inline bool rguard__is_simulated(const rguard_replica *rep)
{
    return rep->node.env.die != NULL;
}

/* Returns the guarded heap, or NULL. A simulated replica has none of its own. */
static inline const struct rguard__heap *rguard__heap_of(const rguard_replica *rep)
{
    return rguard__is_simulated(rep) ? rep->node.env.heap : rguard__heap(NULL);
}

/* ---- mitigation_table.c ---------------------------------------------------------------------- */

/* Returns the table of mitigations, which it creates if need be, or NULL without memory. */
struct rguard__mitigations *rguard__tolerance_table(rguard_replica *rep);
/* Puts the changed table of mitigations into force, stores it, and notes that the peers lack it. */
void rguard__tolerance_changed(rguard_replica *rep);
/* Sends the table to the peers that lack it, unless the replica is muted. */
void rguard__tolerance_spread(rguard_replica *rep);
/* Logs the mitigation number @i, which the entry @index has needed here. The @index is 0 if the bug has
 * struck outside an entry, as in a query. */
void rguard__tolerance_announce(const rguard_replica *rep, unsigned i, uint64_t index);
/* Logs once that the budget for padding has run out. */
void rguard__say_over_budget(rguard_replica *rep);

/* ---- bug_place.c ----------------------------------------------------------------------------- */

/* Returns which blocks a mitigation must cover for the memory error @v with the diagnosis @d. */
struct rguard__mitigation rguard__blocks_of_bug(const struct rguard_violation *v,
                                                const struct rguard__diagnosis *d);

#endif
