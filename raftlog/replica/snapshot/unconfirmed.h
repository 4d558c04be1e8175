/* SPDX-License-Identifier: Apache-2.0 */
/* A state leaves a replica only if it was computed twice. unconfirmed.c has the rules. */
#ifndef RGUARD_RAFTLOG_REPLICA_UNCONFIRMED_H
#define RGUARD_RAFTLOG_REPLICA_UNCONFIRMED_H

#include "raftlog/protocol/protocol.h"

/* This struct tracks the snapshots whose digest nobody has confirmed. */
struct rguard_unconfirmed
{
    /* peers.agreement.agreed, which counts the digest comparisons in which a majority agreed with
     * this replica, had this value when an unconfirmed snapshot was last stored, or its replacement
     * tried. When the count rises, a new snapshot is taken. */
    uint64_t agreed;
    /* This snapshot waits for a peer to confirm its digest before it is written (snapshot/store.c). */
    struct put *waiting;
    /* True if the state was rolled back, or its digest disputed, after the snapshot in @waiting was
     * taken. That snapshot is then discarded. */
    bool discard_waiting;
    /* True if a replay has given the snapshot in @waiting its digest for the second time. */
    bool is_replayed;

    /* A snapshot is begun before the first command after this entry is applied; 0 means never. */
    uint64_t planned;
    /* True if that snapshot repeats only attempts at an interim one, and so is one too. */
    bool plans_interim;
    /* This is the result of the computation before the present one. */
    struct rguard_first_result
    {
        /* This is the checksum of @index and of the digest there, or 0 if there is no such result. */
        uint64_t checksum;
        /* The state is the same from the entry @index to the entry @last, since no command lies
         * between them. @last is UINT64_MAX until the next command is known. */
        uint64_t index, last;
    } first;
    /* Nobody has confirmed the snapshot at this index, for which a blocked member waits, nor any
     * since this time (ms). The index is 0 if there is no such snapshot. */
    uint64_t refused, refused_ms;
    /* This runs while a member that could confirm that snapshot is down, or has only just returned. */
    struct rguard_timeout absence;
    /* True if nobody has confirmed the snapshot that was to replace a bad one for a follower. The
     * follower is then sent an older snapshot, and the log from the disk. */
    bool sends_older;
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

/* Asks the peers to confirm the digest of the snapshot at @index, which has just been begun. */
void rguard__snapshot_confirm(rguard_replica *rep, uint64_t index);
/* Has the snapshot that waits for a confirmation discarded, because its state is rolled back or in doubt. */
static inline void rguard__unconfirmed_state_is_void(struct rguard_unconfirmed *u)
{
    u->discard_waiting = true;
}
/* Forgets that nobody has confirmed a snapshot, because the state is about to be computed again. */
static inline void rguard__unconfirmed_is_recomputed(struct rguard_unconfirmed *u)
{
    u->refused = 0;
}
/* Decides what becomes of the snapshot whose digest the peers were asked to confirm. If that
 * @is_interim, a planned repeat may be an interim one too. */
enum rguard_snapshot_decision rguard__snapshot_decide(rguard_replica *rep, bool is_interim);
/* Snapshots pause after one was dropped because a peer had another digest. This shortens that pause once the digests
 * agree again, or the log is so long that the next snapshot is kept anyway. Call it at every tick. */
void rguard__dispute_pause_review(rguard_replica *rep);
/* Asks for a snapshot to replace a withheld one, if a majority has agreed with this replica since. */
void rguard__withheld_renew(rguard_replica *rep);

/* Returns true if a replay from the snapshot at @index, or from the empty state for 0, would confirm
 * a digest. */
bool rguard__is_confirmed_base(const rguard_replica *rep, uint64_t index);
/* Keeps the present digest, also across a restart, to compare it with the one that a replay gives.
 * Call it just before the state is rebuilt from a confirmed snapshot. */
void rguard__first_result_keep(rguard_replica *rep);
/* Takes over the digest that the last process has kept. Call it once libraft has started. */
void rguard__first_result_resume(rguard_replica *rep);
/* Forgets the digest that was kept for a replay, and removes its marker files. */
void rguard__first_result_drop(rguard_replica *rep);
/* Returns true while a replay has yet to reach the entry at which its digest is compared. */
bool rguard__replays_for_snapshot(const rguard_replica *rep);
/* Tells whether a snapshot is planned before the command @index. If so, the caller tries to begin it, and
 * then calls rguard__planned_drop(). */
bool rguard__planned_is_due(rguard_replica *rep, uint64_t index);
void rguard__planned_drop(rguard_replica *rep);

#endif
