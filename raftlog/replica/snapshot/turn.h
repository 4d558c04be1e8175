/* SPDX-License-Identifier: Apache-2.0 */
/* Members whose snapshot() blocks the loop for long call it in turn, and not while they lead. */
#ifndef RGUARD_RAFTLOG_REPLICA_SNAPSHOT_TURN_H
#define RGUARD_RAFTLOG_REPLICA_SNAPSHOT_TURN_H

#include "raftlog/node/node.h"

struct rguard_turn
{
    /* The last snapshot() on the loop has taken this many ms, rounded up; 0 before the first. */
    uint64_t blocked_ms;
    /* A member that WAITS for its turn takes its snapshot anyway at @until_ms. */
    enum { RGUARD_TURN_NONE, RGUARD_TURN_WAITS, RGUARD_TURN_TAKES } step;
    uint64_t until_ms;
    /* True if this member has handed over once for the snapshot that waits. */
    bool has_handed_over;

    /* This leader has given the turn to the member with this id, until @held_until_ms at most; 0 means
     * none. The turn is over when that member has stored the entry @needs, which is UINT64_MAX until
     * its snapshot() has returned. */
    uint64_t holder, held_until_ms, needs;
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
/* Notes that snapshot() has blocked the loop for @ms, and returned @status. */
void rguard__turn_measure(rguard_replica *rep, uint64_t ms, int status);
/* Asks for the turn, hands over, or begins the snapshot that waits. Call it at every tick. */
void rguard__turn_tick(rguard_replica *rep);
/* Handles the @body of a frame of the type RGUARD_FRAME_TURN. Call it inside a loop step. */
void rguard__turn_frame(rguard_replica *rep, uint64_t peer, const uint8_t *body);
/* Returns for how many ms snapshot() is expected to block the loop. */
uint64_t rguard__turn_expected_ms(const rguard_replica *rep);

#endif
