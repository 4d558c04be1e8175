/* SPDX-License-Identifier: Apache-2.0 */
/* What the layouts of libraft 0.15 and 0.18 have in common. 0.22/layout.h defines the same
 * names. */
#ifndef RGUARD_RAFTLOG_CANONICAL_H
#define RGUARD_RAFTLOG_CANONICAL_H

#include <raft.h>

/* These locate fields of a struct raft: the pending membership change, a candidate's vote from
 * voter @i, the request that stores a snapshot, the snapshot being taken, and the settings for the
 * snapshot threshold and the trailing entries. */
#define RGUARD_RAFT_CHANGE(r)    ((r)->leader_state.change)
#define RGUARD_RAFT_VOTE(r, i)   ((r)->candidate_state.votes[i])
#define RGUARD_RAFT_PUT(r)       ((r)->snapshot.put)
#define RGUARD_RAFT_PENDING(r)   ((r)->snapshot.pending)
#define RGUARD_RAFT_THRESHOLD(r) ((r)->snapshot.threshold)
#define RGUARD_RAFT_TRAILING(r)  ((r)->snapshot.trailing)

/* Tells whether the peer has answered since the leader last checked its quorum. */
static inline bool rguard__peer_answers(const struct raft *r, const struct raft_progress *p)
{
    (void)r;
    return p->recent_recv;
}

/* Resets @p to a peer of which nothing is known, except that it has just answered. */
static inline void rguard__peer_reset(const struct raft *r, struct raft_progress *p)
{
    (void)r;
    *p = (struct raft_progress){.recent_recv = true};
}

/* Sets the peer's matchIndex to @index. */
static inline void rguard__peer_has(struct raft_progress *p, raft_index index)
{
    p->match_index = index;
}

/* Returns the first index that the peer lacks, even while it is being sent a snapshot. */
static inline raft_index rguard__peer_lacks(const struct raft_progress *p, bool gets_snapshot)
{
    (void)gets_snapshot;
    return p->next_index;
}

/* Tells libraft that the oldest entry was dropped from its log. Only 0.22 needs that. */
static inline void rguard__note_dropped(struct raft *r)
{
    (void)r;
}

/* Runs the callbacks of finished requests. Only 0.22 leaves that to its raft_io. */
static inline void rguard__answer_requests(struct raft *r)
{
    (void)r;
}

#endif
