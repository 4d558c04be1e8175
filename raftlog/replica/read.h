/* SPDX-License-Identifier: Apache-2.0 */
/* This header declares the linearizable reads of a replica (read.c). */
#ifndef RGUARD_RAFTLOG_REPLICA_READ_H
#define RGUARD_RAFTLOG_REPLICA_READ_H

#include "raftlog/protocol/protocol.h"

/* This struct tracks the program's reads that are not answered yet. */
struct rguard_reads
{
    /* True if the running reads have had their check of leadership, and wait for the engine. */
    bool held;
    /* These reads wait for the next check of leadership, in the order of their arrival. */
    struct rguard_read_req *waiting, **waiting_tail;
    /* These reads share the check of leadership that is under way. */
    struct rguard_read_req *running;
    /* The structs of finished reads are kept in this list for reuse. */
    struct rguard_read_req *free;
    /* This request appends an empty entry, whose commit proves to the running reads that this node
     * still leads. It is busy until libraft calls back. */
    struct raft_barrier barrier;
    bool barrier_busy;
    /* If this is not 0, the running reads wait for a ReadIndex round (protocol/disk_full.c) that
     * began in this term, instead of a barrier entry. */
    uint64_t read_index_term;
};

/* Lets the reads go on that have waited for a blocked engine, once it has caught up or is stuck. */
void rguard__reads_resume(rguard_replica *rep);
/* Starts one check that this node still leads, for all waiting linearizable reads: a barrier entry
 * or a ReadIndex round. It does nothing while another check, or a transfer of leadership, is under
 * way. */
void rguard__reads_issue(rguard_replica *rep);
/* Answers the reads that wait for a ReadIndex round, if it has succeeded or leadership is lost. */
void rguard__reads_process(rguard_replica *rep);
/* Keeps linearizable reads going; call it at every tick. It repeats an unanswered ReadIndex round,
 * or starts one if a full disk holds up the reads' barrier entry. Once there is space again, reads
 * whose round is still unanswered fail, to be tried again. */
void rguard__reads_tick(rguard_replica *rep);
/* Answers all reads with RGUARD_ECANCELED, when the replica closes. */
void rguard__reads_cancel(rguard_replica *rep);
/* Frees the request structs that were kept for reuse. */
void rguard__reads_free(rguard_replica *rep);

#endif
