/* SPDX-License-Identifier: Apache-2.0 */
/* This header declares the linearizable reads of a replica (read.c). */
#ifndef RGUARD_RAFTLOG_REPLICA_READ_H
#define RGUARD_RAFTLOG_REPLICA_READ_H

#include "raftlog/protocol/protocol.h"

/* This struct tracks the program's reads that are not answered yet. */
struct rguard_reads
{
    /* These reads wait for the next read index, in the order of their arrival. */
    struct rguard_read_req *waiting, *waiting_last;
    /* True if one of the waiting reads may be served by a leader only. */
    bool need_leader;
    /* These reads share the read index that has been requested, at the time @since_ms. */
    struct rguard_read_req *running;
    uint64_t since_ms;
    /* @since_ms was last renewed for a service's read when this entry had been applied. */
    uint64_t applied;
    /* This is the read index of the running reads, or 0 until it is known. */
    uint64_t index;
    /* The running reads also wait for the program's own proposals up to this index, unless 0. */
    uint64_t proposed;
    /* True if the running reads were begun on a follower. */
    bool on_follower;
    /* True until this follower's libraft has been told that @index is committed. */
    bool owes_commit;
    /* The structs of finished reads are kept in this list for reuse. */
    struct rguard_read_req *free;
    /* This request appends an empty entry, for voters whose release has no ReadIndex. */
    struct raft_barrier barrier;
};

/* Answers the reads that can be answered, and requests a read index for those that wait. Call it in
 * each pass of a loop step, outside libraft. */
void rguard__reads_process(rguard_replica *rep);
/* Repeats unanswered messages, and fails a follower's reads after an election timeout. Call it at
 * every tick. */
void rguard__reads_tick(rguard_replica *rep);
/* Lets a follower commit up to @index, which @leader has named as committed in @term, without
 * waiting for the next heartbeat. Returns false if it has not stored that entry yet, or need not. */
bool rguard__commit_up_to(rguard_replica *rep, uint64_t term, uint64_t leader, uint64_t index);
/* Answers all reads with the error @status. */
void rguard__reads_fail(rguard_replica *rep, int status);
/* Frees the request structs that were kept for reuse. */
void rguard__reads_free(rguard_replica *rep);

#endif
