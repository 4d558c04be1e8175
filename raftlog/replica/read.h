/* SPDX-License-Identifier: Apache-2.0 */
/* This header declares the linearizable reads of a replica (read.c). */
#ifndef RGUARD_RAFTLOG_REPLICA_READ_H
#define RGUARD_RAFTLOG_REPLICA_READ_H

#include "raftlog/protocol/protocol.h"

/* The reads of a batch share one request for a read index. */
struct rguard_read_batch
{
    struct rguard_read_req *reads;
    struct rguard_read_request request;
    /* On a follower, the batch fails an election timeout after this time. */
    uint64_t since_ms;
    /* This is the read index, or 0 until it is known. */
    uint64_t index;
    /* The reads also wait for the program's own proposals up to this index, unless 0. */
    uint64_t proposed;
    /* On a leader, the batch waits for a time that will do for this arrival. It is 0 once it has one. */
    int64_t arrival;
    /* True if the batch was begun on a follower. */
    bool on_follower;
    /* True until this follower's libraft has been told that @index is committed. */
    bool owes_commit;
};

/* This struct tracks the program's reads that are not answered yet. */
struct rguard_reads
{
    /* These reads wait for the next read index, in the order of their arrival. */
    struct rguard_read_req *waiting, *waiting_last;
    /* True if one of the waiting reads may be served by a leader only. */
    bool need_leader;
    /* These batches have requested a read index, and are answered in this order. */
    struct rguard_read_batch running[RGUARD_READS_UNDER_WAY];
    unsigned n_running;
    /* This many reads wait or run. */
    size_t n;
    /* The batches' times were last renewed for a service's reads when this entry had been applied. */
    uint64_t applied;
    /* While the callbacks of a batch run with status 0, this is its read index. */
    uint64_t index;
    /* The structs of finished reads are kept in this list for reuse. */
    struct rguard_read_req *free;
};

/* Answers the reads that can be answered, and requests a read index for those that wait. Call it in
 * each pass of a loop step, outside libraft. */
void rguard__reads_process(rguard_replica *rep);
/* Tells whether the waiting reads may request a read index now. */
bool rguard__reads_may_begin(rguard_replica *rep);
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
