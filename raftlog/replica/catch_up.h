/* SPDX-License-Identifier: Apache-2.0 */
/* A follower that learns of many committed entries at once applies them in slices, so that its loop
 * goes on answering. */
#ifndef RGUARD_RAFTLOG_REPLICA_CATCH_UP_H
#define RGUARD_RAFTLOG_REPLICA_CATCH_UP_H

#include "raftlog/libraft/libraft.h"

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
};

/* Lowers the commit index in message @m, so that libraft applies at most one slice for it. Call it
 * just before libraft receives @m. */
void rguard__catch_up_incoming(rguard_replica *rep, struct raft_message *m);
/* Applies the next slice of what was withheld. Call it inside a loop step, outside libraft. */
void rguard__catch_up_process(rguard_replica *rep);

#endif
