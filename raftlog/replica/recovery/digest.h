/* SPDX-License-Identifier: Apache-2.0 */
/* A replica whose digest differs from a majority's rebuilds its state, or gets the leader's. */
#ifndef RGUARD_RAFTLOG_REPLICA_DIGEST_H
#define RGUARD_RAFTLOG_REPLICA_DIGEST_H

#include "raftlog/protocol/protocol.h"

/* This struct tracks the snapshots whose digest no peer has confirmed. */
struct rguard_unconfirmed
{
    /* This is the index of the first stored snapshot whose digest no peer has confirmed, or 0.
     * Neither it nor a later one is sent to a follower. */
    uint64_t withheld;
    /* peers.agreement.agreed, which counts the digest comparisons in which a majority agreed with
     * this replica, had this value when an unconfirmed snapshot was last stored, or its replacement
     * tried. When the count rises, a new snapshot is taken. */
    uint64_t agreed;
    /* This snapshot waits for a peer to confirm its digest before it is written (snapshot/store.c). */
    struct put *waiting;
    /* True if the state was rolled back, or its digest disputed, after the snapshot in @waiting was
     * taken. That snapshot is then discarded. */
    bool discard_waiting;
};

/* This decision says what becomes of a new snapshot after the peers were asked to confirm its
 * digest. */
enum rguard_snapshot_decision {
    /* The new snapshot is not stored, so the log is not compacted. */
    RGUARD_SNAPSHOT_DISCARD,
    /* The snapshot is stored so that the log can shrink, but it is sent to nobody. */
    RGUARD_SNAPSHOT_WITHHOLD,
    /* The snapshot is stored, and may be sent to followers. */
    RGUARD_SNAPSHOT_TRUST
};

/* Reads the marker files in which earlier processes have recorded a digest that differed from a
 * majority's, an unconfirmed snapshot, or a bad snapshot from a leader. */
int rguard__divergence_load(rguard_replica *rep);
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
/* Decides what becomes of the snapshot whose digest the peers were asked to confirm. */
enum rguard_snapshot_decision rguard__snapshot_decide(rguard_replica *rep);
/* Records that the data directory no longer has a snapshot that is withheld from followers because
 * no peer has confirmed its digest. */
void rguard__withheld_clear(rguard_replica *rep);

/* These words follow "not deterministic" if a peer tolerates a bug in another build. */
#define RGUARD_BUILDS_DIFFER \
    ", or this build gives other results than the build whose bug the peers tolerate"

/* Returns the number of the next marker if it is time to recompute the state for the sake of the
 * entry @index, and otherwise 0. The first pause has passed @pauses times, and each marker doubles it. */
uint64_t rguard__recomputation_due(const rguard_replica *rep, uint64_t index, uint64_t pauses);
/* Stores @marker. Returns false if it is 0 or was not stored; the state must then stay. */
bool rguard__recomputation_record(const rguard_replica *rep, uint64_t marker);

#endif
