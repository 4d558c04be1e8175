/* SPDX-License-Identifier: Apache-2.0 */
/* A member with an intact log stores entries, votes, answers the status and can pass its log on,
 * whatever the state of its engine. This file is about one whose engine has no state at all:
 * it is starting, or a load has failed or has mismatched.
 *
 *     LOADS   a worker loads its own snapshots, the newest first, and at last the empty state if the
 *             log begins at entry 1
 *     ASKS    it asks the other members for a snapshot (snapshot/fetch_state.h)
 *
 * While nobody helps it returns to LOADS, after pauses that double, since a load may fail only for a while.
 * After the engine's second report of damage (apply/damage.h) it begins with ASKS. A second crash in a load
 * counts as a refusal of that snapshot, and the next process goes on from there.
 *
 * The engine waits at node.engine_waits_at meanwhile, as that of a blocked replica does, and catches up
 * from there afterwards (catch_up.c).
 *
 * Such a member campaigns only after the others have failed to elect a leader. It then takes no request,
 * passes its log on, and gives way to the first voter that has that log and a state.
 * tests/model/stateless.pml checks that.
 *
 * Invariant: it removes neither a snapshot of its own nor an entry before a load has matched, since its
 * load() may be what is wrong. Only a disk that is short of space gives up the older snapshots. */
#ifndef RGUARD_RAFTLOG_REPLICA_STATELESS_H
#define RGUARD_RAFTLOG_REPLICA_STATELESS_H

#include "raftlog/libraft/libraft.h"

struct rguard_stateless
{
    enum { RGUARD_STATE_IS_THERE, RGUARD_STATE_LOADS, RGUARD_STATE_ASKS } step;
    /* The search began at this time (ms), or its first round came to ASKS. */
    uint64_t since_ms;
    /* No member has offered a snapshot for this many ms since the last own load, and for this many in all
     * while this replica followed a leader. */
    uint64_t paused_ms, unhelped_ms;
    /* No peer has sent a state, so this replica has begun to load its own snapshots a second time. */
    bool is_repeated;
    /* After the engine's second report of damage, the state has served without a break since this time (ms). */
    uint64_t served_ms;
    /* This node last led at this time (ms), and last refused a candidate for its shorter log. */
    uint64_t led_ms, refused_ms;
    /* True while rguard_service_open() waits for the step LOADS of the start. A load that fails through
     * no fault of its snapshot then leaves its error here, instead of ending the process. */
    bool is_awaited;
    int error;
};

/* Returns true if the replica has no state, and none of its own snapshots is left to try. */
bool rguard__awaits_state(const rguard_replica *rep);
/* Returns true while the replica tries its own snapshots. */
bool rguard__loads_own_state(const rguard_replica *rep);
/* Returns true if the replica needs a snapshot whose format its engine does not know. */
bool rguard__engine_is_too_old(const rguard_replica *rep);
/* Returns true if a start may go on without a state, because there is another voter. */
bool rguard__may_start_without_state(const rguard_replica *rep);
/* Begins to get a state for an engine that has none. It tries the own snapshots whose verdicts allow a
 * load. Call it inside a loop step, outside libraft. */
void rguard__state_seek(rguard_replica *rep);
/* Does the same for a running replica whose state a failed load has just destroyed. */
void rguard__state_lost(rguard_replica *rep);
/* Ends the search, because the snapshot at @index, or the empty state for 0, has been loaded. It removes
 * the snapshots that have failed. It does nothing if there was no search. */
void rguard__state_found(rguard_replica *rep, uint64_t index);
/* Notes whether rguard_service_open() @waits for the loads of the start, and takes their error. */
static inline void rguard__opener_waits(struct rguard_stateless *s, bool waits)
{
    s->is_awaited = waits;
}

/* Returns true if the connected voters are a majority without this node. */
bool rguard__others_are_a_majority(const rguard_replica *rep);
/* Returns true if a replica that has no right state is to campaign, because nobody else can win. It
 * has lacked one since the time @since_ms. */
bool rguard__is_last_resort(const rguard_replica *rep, uint64_t since_ms);
/* Returns true if a replica whose state serves, but has been unverified since the time @since_ms, may
 * lead: it has refused a candidate, or the others have had their try. */
bool rguard__is_needed_to_lead(const rguard_replica *rep, uint64_t since_ms);
/* Notes whether the candidate of @v has a shorter log than this node. */
void rguard__last_resort_observe(rguard_replica *rep, const struct raft_request_vote *v);
/* Has a leader without a state hand over, if it can. Call it in each pass of a loop step. */
void rguard__stateless_process(rguard_replica *rep);
/* Tries the own snapshots again, or asks for a re-sync, if no member sends one. Call it at every tick.
 * A snapshot of @sender is arriving, unless that is 0. */
void rguard__stateless_tick(rguard_replica *rep, uint64_t sender);

#endif
