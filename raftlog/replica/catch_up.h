/* SPDX-License-Identifier: Apache-2.0 */
/* A replica applies a backlog of committed entries in slices, so that its loop
 * goes on answering. */
#ifndef RGUARD_RAFTLOG_REPLICA_CATCH_UP_H
#define RGUARD_RAFTLOG_REPLICA_CATCH_UP_H

#include "raftlog/libraft/libraft.h"
#include "raftlog/replica/cost.h"

struct rguard_catch_up
{
    /* A leader has named this commit index, and libraft was shown a lower one. Its message ended
     * with the entry @reaches. */
    uint64_t withheld, reaches;
    /* Since the last pause this many slices were applied, in this many milliseconds. */
    uint64_t slices, spent_ms;
    /* True until the loop has polled for its other work. */
    bool pauses;
    uint64_t paused_ms; /* The last pause began at this time (ms). */
    /* This follower's backlog is expected to take less than a quarter of an election timeout, less than
     * a whole one, or more. */
    enum { RGUARD_PACE_KEEPS_UP, RGUARD_PACE_LAGS, RGUARD_PACE_FAR_BEHIND } pace;
    /* While this runs, a follower that is far behind applies nothing if it has entries to store. */
    struct rguard_timeout stores_first;
    /* While this runs, a follower that lags applies no slow entry if its leader is being replaced. */
    struct rguard_timeout elects_first;
    /* True once the engine has had to pause on its way through entries that libraft has passed. A leader
     * then takes no commands until it is through, or it might never be. */
    bool is_long;
    /* While the backlog is at or beyond its limit, the log may be this many entries ahead of the engine.
     * Below the limit it is 0. */
    uint64_t full_at;
    /* A full backlog was last logged when the index of the snapshot was one less than this. */
    uint64_t said_full;
    /* The last command that was read from the disk is in this buffer, since its result may point into
     * it; otherwise it is NULL. */
    void *command;

    /* Since the last tick or pause entries were applied for this many milliseconds. */
    uint64_t applying_ms;
    /* Applies are timed up to this time (ms), in the present call into libraft; otherwise it is 0. */
    uint64_t applied_ms;
    /* The engine's time was last found to be used up at this time (ms). */
    uint64_t yielded_ms;

    struct rguard_cost cost;
};

/* Lowers the commit index in message @m, so that libraft applies at most one slice for it. Call it
 * just before libraft receives @m. */
void rguard__catch_up_incoming(rguard_replica *rep, struct raft_message *m);
/* Takes the entries out of the message @m if this follower may store no more. */
void rguard__catch_up_limit(rguard_replica *rep, struct raft_message *m);
/* Has libraft pass the entries up to @index without the engine, if it may commit them. Call it inside a
 * loop step, outside libraft. */
void rguard__catch_up_pass(rguard_replica *rep, uint64_t index);
/* Gives the engine a slice of the commands that libraft has passed, unless it is blocked. Call it inside
 * a loop step, outside libraft. */
void rguard__catch_up_passed(rguard_replica *rep);
/* Goes on with an unfinished reload (rewind/reload.c) after each pause. Call it inside a loop step,
 * outside libraft. */
void rguard__catch_up_reload(rguard_replica *rep);
/* Begins a pause, which ends when the loop has polled. */
void rguard__catch_up_pause(rguard_replica *rep);
/* Returns the entry @index with its data, which stays valid until the next call. */
struct raft_entry rguard__catch_up_read(rguard_replica *rep, uint64_t index);
/* Applies the next slice of what was withheld. Call it inside a loop step, outside libraft. */
void rguard__catch_up_process(rguard_replica *rep);
/* Has libraft pass all that a leader has committed if the message @m will depose it, so that those
 * proposers get their results once the engine has caught up. */
void rguard__catch_up_if_deposed(rguard_replica *rep, const struct raft_message *m);
/* Has a follower apply the entries up to @index, which its leader has committed, and which it has. */
void rguard__catch_up_to(rguard_replica *rep, uint64_t index);
/* Counts the time of the entry @index, and ends the slice if the engine has used up its time.
 * Call it after rguard__apply_next(). */
void rguard__catch_up_applied(rguard_replica *rep, uint64_t index);
/* Tells whether this follower has slow entries to apply, and leaves them while its leader is being replaced. */
bool rguard__awaits_election(const rguard_replica *rep);
/* Tells whether the engine has used up its time, so that the loop has to do its other work first. */
bool rguard__must_yield(const rguard_replica *rep);
/* Gives the engine new time. Call it at every tick. */
void rguard__catch_up_tick(rguard_replica *rep);

/* Takes the engine off libraft, to be given the entries from @next on in slices. With 0 it follows libraft. */
static inline void rguard__engine_goes_on_at(struct rguard_node *node, uint64_t next)
{
    node->engine_waits_at = next;
}

/* Drops the backlog of a state that has been replaced. The engine goes on with @next, or with libraft's next for 0. */
static inline void rguard__backlog_replaced(struct rguard_catch_up *c, struct rguard_node *node,
                                            uint64_t next)
{
    node->engine_waits_at = next;
    c->is_long = false;
}

/* Begins to time applies, unless that has begun in the present call into libraft. */
static inline void rguard__apply_clock_start(struct rguard_catch_up *c,
                                             const struct rguard_node *node)
{
    if (c->applied_ms == 0) {
        c->applied_ms = rguard__now(node);
    }
}

/* Returns how many ms the applies have taken that end @now, and times the next ones from there. */
static inline uint64_t rguard__apply_clock_lap(struct rguard_catch_up *c, uint64_t now)
{
    const uint64_t ms = now - c->applied_ms;
    c->applied_ms = now;
    return ms;
}

/* Keeps the last @ms, in which the engine did something else, from being charged to an entry. */
static inline void rguard__apply_clock_skip(struct rguard_catch_up *c, uint64_t ms)
{
    c->applied_ms += c->applied_ms != 0 ? ms : 0;
}

#endif
