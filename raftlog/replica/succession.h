/* SPDX-License-Identifier: Apache-2.0 */
/* A replica judges whether it is ready to lead, and a leader gives way to a better successor. */
#ifndef RGUARD_RAFTLOG_REPLICA_SUCCESSION_H
#define RGUARD_RAFTLOG_REPLICA_SUCCESSION_H

#include "raftlog/protocol/rank.h"

struct rguard_succession
{
    /* These bits of fitness.unheard have been set ever since before this node began to lead, or since the
     * number of members became @n_members, which gives the bits another meaning. */
    uint32_t never_heard, n_members;
    uint64_t term;          /* The waits have begun in this term. */
    uint64_t first_tick_ms; /* The first tick of this process came at this time. */
    /* The entry at the index @due has been known to be committed for this many ticks. */
    uint64_t due, due_ticks;
    /* For this many ticks this node has led without having applied the first entry of its term. */
    uint64_t replay_ticks;
    /* At the last tick the time was @ticked_ms, and the engine had spent @engine_ms on commands up to the
     * entry @applied. */
    uint64_t ticked_ms, engine_ms, applied;
    /* This sum (ms) grows while the leader's state machine cannot keep up with the writes, and shrinks
     * otherwise. Above an election timeout, the leader looks for a faster follower. */
    uint64_t overload_ms;
    /* For this many ms this leader has had a follower that would be a better leader. */
    uint64_t better_ms;
    /* The last tick could not hand over to this member, since the leader had yet to read its peers' answers; or 0. */
    uint64_t overdue_successor;
    /* For this many ms a voter that hears more members than this leader has been ready to lead. The count
     * only pauses while that voter is busy, because the dead link is still there. */
    uint64_t cut_off_ms;
    /* This leader has handed over by choice so often in its term, and still leads. */
    unsigned failed_handovers;
};

/* Brings this node's fitness up to date, and advances an early election. Call it in each pass of a
 * loop step. */
void rguard__succession_process(rguard_replica *rep);
/* Times the engine's backlog, and lets a leader give way. Call it at every tick. */
void rguard__succession_tick(rguard_replica *rep);

/* Notes in this member's fitness @f that its engine lags, without waiting for the next tick. */
static inline void rguard__engine_falls_behind(struct rguard_fitness *f)
{
    f->keeps_up = false;
}

#endif
