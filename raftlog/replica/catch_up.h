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
    /* The number of entries that wait to be applied may grow until this time; 0 if none waits. */
    uint64_t grows_until_ms;
    /* During a pause, at most this many stored and committed entries may wait. */
    uint64_t allowed;
    /* Since the last pause this many slices were applied, in this many milliseconds. */
    uint64_t slices, spent_ms;
    /* True until the loop has polled for its other work. */
    bool pauses;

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
/* Applies the next slice of what was withheld. Call it inside a loop step, outside libraft. */
void rguard__catch_up_process(rguard_replica *rep);
/* Has a leader apply all that it has committed if the message @m will depose it, so that those proposers
 * get their results. */
void rguard__catch_up_if_deposed(rguard_replica *rep, const struct raft_message *m);
/* Has a follower apply the entries up to @index, which its leader has committed, and which it has. */
void rguard__catch_up_to(rguard_replica *rep, uint64_t index);
/* Counts the time of the entry @index, and ends the slice if the engine has used up its time.
 * Call it after rguard__apply_next(). */
void rguard__catch_up_applied(rguard_replica *rep, uint64_t index);
/* Tells whether the engine has used up its time, so that the loop has to do its other work first. */
bool rguard__must_yield(const rguard_replica *rep);
/* Gives the engine new time. Call it at every tick. */
void rguard__catch_up_tick(rguard_replica *rep);

#endif
