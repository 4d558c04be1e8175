/* SPDX-License-Identifier: Apache-2.0 */
/* A replica whose digest differs from a majority's rebuilds its state, or gets the leader's. */
#ifndef RGUARD_RAFTLOG_REPLICA_DIGEST_H
#define RGUARD_RAFTLOG_REPLICA_DIGEST_H

#include "raftlog/protocol/protocol.h"
#include "raftlog/replica/snapshot/unconfirmed.h"

/* Reads the marker files in which earlier processes have recorded a digest that differed from a
 * majority's, an unconfirmed snapshot, or a bad snapshot from a leader. */
void rguard__divergence_load(rguard_replica *rep);
/* If an earlier process had another digest than a majority, keeps this one from campaigning until a
 * quorum confirms its digest (probation). Call it once libraft has started. */
void rguard__divergence_resume(rguard_replica *rep);
/* Records on disk, and reports, that a majority has another digest than this replica. */
void rguard__divergence_found(rguard_replica *rep);
/* Asks to discard log and snapshots and get the leader's (a re-sync), because the digest still
 * differs from a majority's after a reload. It stops the replica instead if a re-sync has not cured
 * it either. */
void rguard__divergence_persists(rguard_replica *rep);
/* Forgets the divergence, because a quorum has confirmed this replica's digest. */
void rguard__divergence_cleared(rguard_replica *rep);
/* When it is due, reloads a diverged state once more, or takes a snapshot to replace an unconfirmed
 * or bad one. Call it at every tick. */
void rguard__divergence_tick(rguard_replica *rep);

/* These words follow "not deterministic" if a peer tolerates a bug in another build. */
#define RGUARD_BUILDS_DIFFER \
    ", or this build gives other results than the build whose bug the peers tolerate"

/* The state is computed anew for the @count-th time for the sake of the entry @index. */
struct rguard_recomputation
{
    uint64_t index;
    unsigned count;
};

/* Returns the latest recomputation, also of an earlier process. Its count is 0 if there was none. */
struct rguard_recomputation rguard__last_recomputation(const rguard_replica *rep);
/* Returns the next recomputation for the sake of the entry @index, with the count 0 if it is not due.
 * It is due once @waited_ms reaches @delay, which each recomputation doubles, also across restarts. */
struct rguard_recomputation rguard__recomputation_due(const rguard_replica *rep, uint64_t index,
                                                      enum rguard_delay delay, uint64_t waited_ms);
/* Stores @r in a marker. Returns false if it is not due or was not stored; the state must then stay. */
bool rguard__recomputation_record(rguard_replica *rep, struct rguard_recomputation r);

#endif
