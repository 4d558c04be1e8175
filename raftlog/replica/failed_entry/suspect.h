/* SPDX-License-Identifier: Apache-2.0 */
/* A member is suspect if it has applied an entry that blocks two other members, and no peer has shown its digest
 * since. The bug that has crashed them may have spoilt it. So it checks itself before its state leaves it unconfirmed:
 *
 *     1. It saves that state as a withheld snapshot.
 *     2. It loads a snapshot from before the entry, and replays its log up to the saved state.
 *
 *     the replay                     what follows
 *     gives the same digest          The suspicion is over, and any later snapshot will do.
 *     gives another                  It replays once more. If no two of the three digests agree, it halts.
 *     cannot reach the saved state   Unless an earlier replay has contradicted that state, it is loaded, and counts as
 *                                    confirmed.
 *
 * For example, entry 17 blocks nodes 2 and 3, and node 1 has applied 40 entries. Node 1 saves its state at 40, loads
 * its snapshot at 10, and applies the entries up to 40 again. The digest is the same, so the others get its state.
 *
 * Without digests it replays once. A suspect whose saves crash replays without a saved state, and one that has no
 * room for that does not replay.
 *
 * Invariant: the saved state stays until the replay has reached it. */
#ifndef RGUARD_RAFTLOG_REPLICA_SUSPECT_H
#define RGUARD_RAFTLOG_REPLICA_SUSPECT_H

#include "raftlog/protocol/protocol.h"
#include "raftlog/storage/storage.h"

struct rguard_suspect
{
    /* The state of this process was computed twice up to this entry, or cannot be; 0 if neither is known. */
    uint64_t checked;
    /* The snapshot at this index is to hold the state during the replay; 0 if there is none yet. */
    uint64_t saved;
    /* The digest after this entry is compared with the earlier results; 0 unless a replay is to reach it. */
    uint64_t compares_at;
    enum { RGUARD_REPLAY_IS_OPEN, RGUARD_REPLAY_DIFFERS, RGUARD_REPLAYS_DIFFER } outcome;
    /* While this runs, a replay waits for the end of a snapshot, and no other snapshot begins. */
    struct rguard_timeout wants_replay;
    /* The pause before a further replay began at this time (ms). */
    uint64_t since_ms;
};

/* Notes whether the entry of the @report blocks its sender @peer. */
void rguard__suspect_hear(rguard_replica *rep, uint64_t peer,
                          const struct rguard_entry_report *report);
/* Returns the entry for which this replica is suspect, or 0. */
uint64_t rguard__suspect_entry(const rguard_replica *rep);
/* Tells whether no stored snapshot may go to a member that the entry @blocked_at blocks. */
bool rguard__suspects_snapshots(const rguard_replica *rep, uint64_t blocked_at);
/* Notes that the snapshot at @index, which is about to be stored, is the saved state. */
static inline void rguard__suspect_saves(struct rguard_suspect *s, uint64_t index)
{
    s->saved = index;
}
/* If @put is the saved state, has it keep the snapshot and the log for the replay, even on a short disk. */
void rguard__suspect_retain(const rguard_replica *rep, struct rguard_put *put);
/* Tells whether this replica is suspect, and could replay now for a member that the entry @blocked_at blocks. */
bool rguard__suspect_is_ready(const rguard_replica *rep, uint64_t blocked_at);
/* Begins that replay, unless it has to pause. Call it inside a loop step, outside libraft. */
void rguard__suspect_replay(rguard_replica *rep);
/* Tells whether a replay has begun, and has yet to be judged. No snapshot is taken or sent meanwhile. */
bool rguard__suspect_replays(const rguard_replica *rep);
/* Gives up any replay, so that the next start loads the newest snapshot again. */
void rguard__suspect_replay_drop(rguard_replica *rep);
/* Takes over the replay that the last process has begun. Call it once libraft has started. */
void rguard__suspect_resume(rguard_replica *rep);
/* Compares the digests if the replay ends before the command @index. It may be called inside libraft. */
void rguard__suspect_before_command(rguard_replica *rep, uint64_t index);
/* Begins or ends the suspicion, and acts on the outcome of a replay. Call it at every tick. */
void rguard__suspect_tick(rguard_replica *rep);
/* Ends the suspicion, because a member's snapshot has replaced the state. */
void rguard__suspect_end(rguard_replica *rep);

/* ---- for suspect_replay.c -------------------------------------------------------------------- */

/* Brings the marker of the suspicion up to date. */
void rguard__suspect_review(rguard_replica *rep);
/* Returns the index of the saved state that a replay is to reach, or 0. */
uint64_t rguard__suspect_saved_at(const rguard_replica *rep);
/* Returns the number that stands for the @digest at @index. It is never 0. */
uint32_t rguard__suspect_result(uint64_t index, uint64_t digest);
/* Tells whether a replay has reached the saved state with another digest, and none with the same. */
bool rguard__suspect_is_contradicted(const rguard_replica *rep);
/* Compares the present digest with the earlier results, and sets the outcome. */
void rguard__suspect_compare(rguard_replica *rep);
/* Ends the replay, whose state now replaces the saved one. */
void rguard__suspect_accept_replay(rguard_replica *rep);

#endif
