/* SPDX-License-Identifier: Apache-2.0 */
/* This header declares the state behind rguard_replica_not_ready() and rguard_replica_needed(). No
 * decision of the replica depends on it. */
#ifndef RGUARD_RAFTLOG_READINESS_H
#define RGUARD_RAFTLOG_READINESS_H

#include <raftguard/raftlog.h>

struct rguard_readiness
{
    /* A ready follower has applied the entry at `due`. The leader's commit index was `noted` when
     * the leader was heard at noted_ms, and becomes due an election timeout later. */
    uint64_t due, noted, noted_ms;
    /* This node has asked its peers this many times whether they are ready. */
    uint64_t round;
    /* These are the last rounds in which members have said yes, in the order of the members. */
    struct
    {
        uint64_t id, round;
    } ready[RGUARD_MAX_MEMBERS];
};

/* Follows the leader's commit index. Call it in each loop step. */
void rguard__readiness_process(rguard_replica *rep);
/* Handles a frame of the type RGUARD_FRAME_READY. */
void rguard__readiness_frame(rguard_replica *rep, uint64_t peer, const uint8_t *body, size_t len);

#endif
