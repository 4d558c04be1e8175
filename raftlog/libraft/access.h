/* SPDX-License-Identifier: Apache-2.0 */
/* What the other rooms may know of a struct raft. They never look into it themselves. */
#ifndef RGUARD_RAFTLOG_ACCESS_H
#define RGUARD_RAFTLOG_ACCESS_H

#include "raftlog/libraft/version.h"
#include "raftlog/util/util.h"

/* RAFT_FOLLOWER, RAFT_CANDIDATE, RAFT_LEADER or RAFT_UNAVAILABLE. */
static inline int rguard__role(const struct raft *r)
{
    return r->state;
}

static inline bool rguard__leads(const struct raft *r)
{
    return r->state == RAFT_LEADER;
}

/* While libraft steps down it fails its requests and still calls itself the leader, but has freed
 * what a leader needs. */
static inline bool rguard__takes_proposals(const struct raft *r)
{
    return r->state == RAFT_LEADER && r->leader_state.progress != NULL;
}

/* The leader of a follower; 0: none is known, or this is no follower. */
static inline raft_id rguard__followed(const struct raft *r)
{
    return r->state == RAFT_FOLLOWER ? r->follower_state.current_leader.id : 0;
}

static inline raft_term rguard__term(const struct raft *r)
{
    return r->current_term;
}

/* For which a candidate asks for votes. */
static inline raft_term rguard__term_sought(const struct raft *r)
{
    return r->current_term + r->candidate_state.in_pre_vote;
}

static inline raft_id rguard__voted_for(const struct raft *r)
{
    return r->voted_for;
}

static inline raft_index rguard__stored(const struct raft *r)
{
    return r->last_stored;
}

static inline raft_index rguard__committed(const struct raft *r)
{
    return r->commit_index;
}

static inline raft_index rguard__applied(const struct raft *r)
{
    return r->last_applied;
}

/* The configuration in force; it need not be committed. */
static inline const struct raft_configuration *rguard__members(const struct raft *r)
{
    return &r->configuration;
}

/* The last entry that has left memory. */
static inline raft_index rguard__log_offset(const struct raft *r)
{
    return RGUARD_RAFT_LOG(r)->offset;
}

static inline raft_index rguard__snapshot_index(const struct raft *r)
{
    return RGUARD_RAFT_LOG(r)->snapshot.last_index;
}

static inline bool rguard__snapshot_is_due(const struct raft *r)
{
    return RGUARD_RAFT_THRESHOLD(r) == 1;
}

static inline bool rguard__stores_snapshot(const struct raft *r)
{
    return RGUARD_RAFT_PUT(r).data != NULL;
}

/* While a snapshot from the leader is being stored, libraft's log is a promise: neither the log on
 * disk nor the state is there yet. */
static inline bool rguard__installing(const struct raft *r)
{
    return rguard__stores_snapshot(r) && r->last_stored == 0;
}

/* ---- log.c: the log in memory; 0 or NULL for what is not in it ------------------------------- */

raft_index rguard__log_last(const struct raft *r);
const struct raft_entry *rguard__log_entry(const struct raft *r, raft_index index);
raft_term rguard__log_term(const struct raft *r, raft_index index);
/* The last configuration in [@from, @to]. */
raft_index rguard__log_configuration(const struct raft *r, raft_index from, raft_index to);

/* ---- progress.c: what a leader knows of a peer ----------------------------------------------- */

struct rguard_progress
{
    raft_index has;      /* acknowledged */
    raft_index snapshot; /* that it is being sent */
    bool answers;        /* since the last election timeout */
    raft_index next;     /* to be sent */
};

/* All zero for one that is no member. */
struct rguard_progress rguard__progress(const struct raft *r, raft_id peer);

#endif
