/* SPDX-License-Identifier: Apache-2.0 */
/* A leader writes and sends its proposals in batches. batch.c has the rules. */
#ifndef RGUARD_RAFTLOG_REPLICA_BATCH_H
#define RGUARD_RAFTLOG_REPLICA_BATCH_H

#include <stdint.h>

/* Proposals go to the disk and the peers in batches (group commit, batch.c). */
struct rguard_proposal_batch
{
    /* The pending proposal batch, which has gone to neither disk nor peers yet, begins at this
     * index; 0 if there is none. */
    uint64_t first;
    /* The previous proposal batch ended at this index, and was sent at this time (ms). Setting
     * @sent to 0 keeps the pending batch from waiting for it. */
    uint64_t sent, sent_ms;
    /* This is the index in the latest acknowledgement from a follower that was beyond the commit
     * index when it arrived. */
    uint64_t acked;
    /* True if the pending proposal batch is held back until the previous one is about to commit. */
    bool waits;
};

/* Keeps the pending proposal batch from waiting for the previous one. */
static inline void rguard__batch_hurry(struct rguard_proposal_batch *batch)
{
    batch->sent = 0;
}

#endif
