/* SPDX-License-Identifier: Apache-2.0 */
/* A peer confirms the digest of a snapshot before that may be sent. unconfirmed.c has the rules. */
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
    /* At this time (ms) a member has last asked for a new snapshot that nobody has to confirm; 0 if none has. */
    uint64_t asked_ms;

    /* A snapshot is begun before the first command after this entry is applied; 0 means never. */
    uint64_t planned;
    /* True if that snapshot repeats only attempts at an interim one, and so is one too. */
    bool plans_interim;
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
/* Notes that a member has asked at the time @ms for a snapshot that nobody has to confirm. With 0 that is forgotten. */
static inline void rguard__unconfirmed_is_asked_for(struct rguard_unconfirmed *u, uint64_t ms)
{
    u->asked_ms = ms;
}
/* Decides what becomes of the snapshot whose digest the peers were asked to confirm. If that
 * @is_interim, a planned repeat may be an interim one too. */
enum rguard_snapshot_decision rguard__snapshot_decide(rguard_replica *rep, bool is_interim);
/* Snapshots pause after one was dropped because a peer had another digest. This shortens that pause once the digests
 * agree again, or the log is so long that the next snapshot is kept anyway. Call it at every tick. */
void rguard__dispute_pause_review(rguard_replica *rep);
/* Forgets that the state has left unconfirmed, once every voter has shown its digest. Call it at every tick. */
void rguard__copies_review(rguard_replica *rep);
/* Asks for a snapshot to replace a withheld one, if a majority has agreed with this replica since. */
void rguard__withheld_renew(rguard_replica *rep);

/* Tells whether a snapshot is planned before the command @index. If so, the caller tries to begin it, and
 * then calls rguard__planned_drop(). */
bool rguard__planned_is_due(const rguard_replica *rep, uint64_t index);
void rguard__planned_drop(rguard_replica *rep);

#endif
