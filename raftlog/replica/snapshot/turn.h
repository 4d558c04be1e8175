/* SPDX-License-Identifier: Apache-2.0 */
/* Voters whose snapshot() blocks the loop call it in turn. If it is slow, they do not lead meanwhile. */
#ifndef RGUARD_RAFTLOG_REPLICA_SNAPSHOT_TURN_H
#define RGUARD_RAFTLOG_REPLICA_SNAPSHOT_TURN_H

#include "raftlog/node/node.h"

struct rguard_turn
{
    /* The last snapshot() on the loop has taken this many ms, rounded up; 0 before the first. */
    uint64_t blocked_ms;
    /* A member WAITS for its turn from @asked_ms on, and takes its snapshot anyway at @until_ms. */
    enum { RGUARD_TURN_NONE, RGUARD_TURN_WAITS, RGUARD_TURN_TAKES } step;
    uint64_t asked_ms, until_ms;
    /* True if this member has handed over once for the snapshot that waits. */
    bool has_handed_over;
    /* True if another voter's snapshot() has been late during this wait. */
    bool has_met_late_call;

    /* This is the other voter that may block its loop with a snapshot() now. Only the leader grants that, but
     * every member keeps track, because it may be the next leader. */
    struct rguard_holder
    {
        uint64_t id; /* This is 0 if nobody has the turn. */
        enum { RGUARD_HOLDER_IS_GRANTED, RGUARD_HOLDER_CALLS, RGUARD_HOLDER_CATCHES_UP } step;
        /* That step has begun at this time, and the turn ends so many ms later at the latest. */
        uint64_t since_ms, ms;
        uint64_t needs; /* It has caught up when it has stored the entry at this index. */
    } holder;
    /* This leader has waited for so many ticks in which no follower had the turn. It had committed this
     * index at the first of them. */
    unsigned free_ticks;
    uint64_t committed;
};

/* Tells whether a snapshot needs this member's turn, and that has not come. */
bool rguard__lacks_turn(const rguard_replica *rep);
/* Begins to wait for the turn, unless this member does so already. A tick or a frame then has the
 * schedule go on. This may be called from inside libraft. */
void rguard__turn_ask(rguard_replica *rep);
/* Ends the wait for the turn, because the snapshot begins or is no longer wanted. */
void rguard__turn_forgo(rguard_replica *rep);
/* Returns true while a snapshot waits for its turn. */
bool rguard__turn_is_awaited(const rguard_replica *rep);
/* Tells whether some voter's snapshot() may hang, so that even a log that is overdue waits for the turn. */
bool rguard__turn_fears_hang(const rguard_replica *rep);
/* Tells the other voters that snapshot() is about to block the loop, with or without a turn. */
void rguard__turn_begin(rguard_replica *rep);
/* Notes that snapshot() has blocked the loop for @ms and returned @status, and tells the other voters. */
void rguard__turn_end(rguard_replica *rep, uint64_t ms, int status);
/* Asks for the turn, hands over, or begins the snapshot that waits. Call it at every tick. */
void rguard__turn_tick(rguard_replica *rep);
/* Handles the @body of a frame of the type RGUARD_FRAME_TURN. Call it inside a loop step. */
void rguard__turn_frame(rguard_replica *rep, uint64_t peer, const uint8_t *body);

/* ---- turn_length.c --------------------------------------------------------------------------- */

/* Updates the expected length of snapshot() after a call that has taken @ms and returned @status. */
void rguard__turn_measure(rguard_replica *rep, uint64_t ms, int status);
/* Returns for how many ms snapshot() is expected to block the loop. */
uint64_t rguard__turn_expected_ms(const rguard_replica *rep);
/* Returns true if that is longer than a handover takes. */
bool rguard__turn_is_slow(const rguard_replica *rep);
/* Returns true if a slow snapshot() is about to block the loop, so that this member should not get the lead. */
bool rguard__turn_is_near(const rguard_replica *rep);

#endif
