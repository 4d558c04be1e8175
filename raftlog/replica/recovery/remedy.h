/* SPDX-License-Identifier: Apache-2.0 */
/* A remedy gives something up in order to cure a fault. All members run the same program, so a fault may
 * strike all of them, and all would then apply the remedy at once. Three rules keep that from doing harm.
 *
 * Only evidence condemns. Evidence is a failed checksum, an unreadable sector, a bad write that was
 * detected, a digest that a majority has overruled, or the engine's report of damage. A member acts on it at
 * once. An error, a crash or a wrong digest from loading intact bytes is only a suspicion, and so is
 * slowness.
 *
 * No file is given up for something unproven. A member keeps its log and its snapshots until another state
 * has loaded, and tries again what was refused (stateless.h). A peer's snapshot gets its name only when it
 * has loaded (snapshot/loader.c).
 *
 * On a suspicion, a member gives something up only if the cluster can spare it: a majority of the voters
 * is ready without it (quorum_check.c). The table in remedy.c has what each remedy needs. */
#ifndef RGUARD_RAFTLOG_REPLICA_REMEDY_H
#define RGUARD_RAFTLOG_REPLICA_REMEDY_H

#include "raftlog/libraft/libraft.h"

enum rguard_remedy {
    /* A follower that is far behind gives up its right state for a member's snapshot (snapshot/fetch_state.c). */
    RGUARD_REMEDY_SKIP_BACKLOG,
    /* A member gives up a database that it has kept over two faults (database.c). One that is in doubt serves
     * nobody, so it goes in its member's turn without this permission too (doubt.c). */
    RGUARD_REMEDY_REBUILD_DATABASE,
    /* A member gives up its log and its snapshots, and the leader sends all anew (repair.c). */
    RGUARD_REMEDY_RESYNC,
    /* A leader that has stalled gives up the lead (stall.c). */
    RGUARD_REMEDY_HAND_OVER,
    /* A member risks its process for a query, after several have ended others (failed_entry/deadly_query.c),
     * or for a snapshot that keeps crashing (snapshot/failure.c). */
    RGUARD_REMEDY_RISK_CRASH,
    /* A member that fails on one entry after another stays blocked for a while (failed_entry/retry.c). */
    RGUARD_REMEDY_STAY_BLOCKED,
    RGUARD_REMEDIES
};

/* A member is one of these. The first that fits counts. */
enum rguard_place {
    /* It is one of at most two voters, so that the cluster can never spare it. */
    RGUARD_AMONG_FEW_VOTERS,
    /* It is a group on a multi-Raft host. */
    RGUARD_ON_HOST,
    RGUARD_IN_CLUSTER,
    RGUARD_PLACES
};

/* Each of these bits is a ground that may permit a remedy. */
enum rguard_ground {
    /* There is evidence against the log, or against files without which the member cannot start. */
    RGUARD_HAS_EVIDENCE = 1 << 0,
    /* The state has not served since the process began. */
    RGUARD_SERVES_NOBODY = 1 << 1,
    /* An earlier process has waited in vain for a peer's state. */
    RGUARD_CANNOT_FETCH = 1 << 2,
    /* The other voters that are connected are a majority. */
    RGUARD_OTHERS_ARE_CONNECTED = 1 << 3,
    /* Those of them that were heard lately are a majority too. */
    RGUARD_OTHERS_ARE_HEARD = 1 << 4,
    /* A majority of the voters has just said that it is ready without this member. */
    RGUARD_IS_SPARED = 1 << 5
};

enum rguard_permission { RGUARD_REMEDY_WAITS, RGUARD_REMEDY_ASKS_PEERS, RGUARD_REMEDY_GOES_AHEAD };

/* Returns whether a member in @place may apply @remedy, if these @grounds hold. It does no I/O. */
enum rguard_permission rguard__remedy_permission(enum rguard_remedy remedy, enum rguard_place place,
                                                 unsigned grounds);

#endif
