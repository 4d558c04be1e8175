/* SPDX-License-Identifier: Apache-2.0 */
/* What the layouts of 0.15 and 0.18 have in common. */
#ifndef RGUARD_RAFTLOG_CANONICAL_H
#define RGUARD_RAFTLOG_CANONICAL_H

#include <raft.h>

#define RGUARD_RAFT_CHANGE(r)    ((r)->leader_state.change)
#define RGUARD_RAFT_VOTE(r, i)   ((r)->candidate_state.votes[i])
#define RGUARD_RAFT_PUT(r)       ((r)->snapshot.put)
#define RGUARD_RAFT_PENDING(r)   ((r)->snapshot.pending)
#define RGUARD_RAFT_THRESHOLD(r) ((r)->snapshot.threshold)
#define RGUARD_RAFT_TRAILING(r)  ((r)->snapshot.trailing)

/* Since the leader last counted who does. */
static inline bool rguard__peer_answers(const struct raft *r, const struct raft_progress *p)
{
    (void)r;
    return p->recent_recv;
}

/* Nothing is known of it, but that it has just answered. */
static inline void rguard__peer_reset(const struct raft *r, struct raft_progress *p)
{
    (void)r;
    *p = (struct raft_progress){.recent_recv = true};
}

static inline void rguard__peer_has(struct raft_progress *p, raft_index index)
{
    p->match_index = index;
}

/* The first entry that it lacks, also while it is sent a snapshot. */
static inline raft_index rguard__peer_lacks(const struct raft_progress *p, bool gets_snapshot)
{
    (void)gets_snapshot;
    return p->next_index;
}

/* The oldest entry has left the log. */
static inline void rguard__note_dropped(struct raft *r)
{
    (void)r;
}

/* Calls back the owners of requests that are over, where libraft leaves that to its raft_io. */
static inline void rguard__answer_requests(struct raft *r)
{
    (void)r;
}

#endif
