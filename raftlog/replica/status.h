/* SPDX-License-Identifier: Apache-2.0 */
/* What a replica tells rguard-status, and what it measures for that alone. No decision depends on
 * it, so it reads the system's clock and leaves the channel's to the simulator. */
#ifndef RGUARD_RAFTLOG_REPLICA_STATUS_H
#define RGUARD_RAFTLOG_REPLICA_STATUS_H

#include "raftlog/util/util.h"

/* A leader counts its AppendEntries to one follower, and the follower's results. */
struct rguard_exchange
{
    uint64_t peer;
    uint32_t sent, answered;
    /* The last complete sample had this many results for 100 messages; 0 if there is none. */
    uint32_t percent;
};

struct rguard_symptoms
{
    /* The log has had a write in flight since this time, and had finished this many batches then.
     * The time is 0 while the log is idle. */
    uint64_t writing_ms, batches;
    /* This many writes of the log in a row were slow, and the last one took this long. */
    uint64_t slow_writes, write_ms;
    /* The channel had refused this many frames when that count was last seen to rise. */
    uint64_t bad_frames, bad_frame_ms;
    struct rguard_exchange exchanges[RGUARD_CHANNEL_MAX_PEERS];
};

/* ---- symptoms.c ------------------------------------------------------------------------------ */

/* Times the log's writes, and notes refused frames. Call it at the end of each loop step. */
void rguard__symptoms_watch(rguard_replica *rep);
/* Counts the message @m, which libraft sends or is about to receive. */
void rguard__symptoms_count(rguard_replica *rep, const struct raft_message *m, bool sent);
/* Returns for how many ms a write of the log has been stalled, or 0 if none is. */
uint64_t rguard__disk_stalled_ms(const rguard_replica *rep);
/* Appends the notes about a slow disk and an unreliable network. */
struct rguard_status_reply;
void rguard__symptoms_report(const rguard_replica *rep, struct rguard_status_reply *out);

/* ---- status.c -------------------------------------------------------------------------------- */

/* If the query @body from node @from is a status request, writes the reply into @answer, sets *@n
 * to its length, and returns true. It answers in every state of the replica. */
bool rguard__status_answer(rguard_replica *rep, uint64_t from, const uint8_t *body, size_t len,
                           uint8_t *answer, size_t *n);

/* ---- snapshot_receive.c ---------------------------------------------------------------------- */

/* Returns how many bytes of the leader's snapshot have arrived, and sets *@total to its size. A
 * snapshot must be arriving. */
uint64_t rguard__receiver_progress(const rguard_replica *rep, uint64_t *total);

#endif
