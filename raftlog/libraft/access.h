/* SPDX-License-Identifier: Apache-2.0 */
/* Access to a struct raft. The other modules use these functions, and never look into the
 * struct themselves. */
#ifndef RGUARD_RAFTLOG_ACCESS_H
#define RGUARD_RAFTLOG_ACCESS_H

#include "raftlog/libraft/version.h"
#include "raftlog/node/node.h"

/* Returns RAFT_FOLLOWER, RAFT_CANDIDATE, RAFT_LEADER or RAFT_UNAVAILABLE. */
static inline int rguard__role(const struct raft *r)
{
    return r->state;
}

/* Tells whether this node is the leader. */
static inline bool rguard__leads(const struct raft *r)
{
    return r->state == RAFT_LEADER;
}

/* Tells whether this node leads and is not stepping down. While libraft steps down and fails its
 * requests, it still calls itself the leader, but has freed what a leader needs. */
static inline bool rguard__takes_proposals(const struct raft *r)
{
    return r->state == RAFT_LEADER && r->leader_state.progress != NULL;
}

/* Returns the id of this follower's leader, or 0 if none is known or this is no follower. */
static inline raft_id rguard__followed(const struct raft *r)
{
    return r->state == RAFT_FOLLOWER ? r->follower_state.current_leader.id : 0;
}

/* Returns the current term. */
static inline raft_term rguard__term(const struct raft *r)
{
    return r->current_term;
}

/* Returns the term for which this candidate asks for votes: the next one during a pre-vote. */
static inline raft_term rguard__term_sought(const struct raft *r)
{
    return r->current_term + r->candidate_state.in_pre_vote;
}

/* Returns the id that this node has voted for in the current term, or 0. */
static inline raft_id rguard__voted_for(const struct raft *r)
{
    return r->voted_for;
}

/* Returns the index of the last entry that is durable here. */
static inline raft_index rguard__stored(const struct raft *r)
{
    return r->last_stored;
}

/* Returns the commit index. */
static inline raft_index rguard__committed(const struct raft *r)
{
    return r->commit_index;
}

/* Returns the index of the last applied entry. */
static inline raft_index rguard__applied(const struct raft *r)
{
    return r->last_applied;
}

/* Returns the index of the last entry that the engine has been given. That is the last applied one,
 * unless the replica is blocked. */
static inline raft_index rguard__engine_index(const struct rguard_node *node, const struct raft *r)
{
    return node->engine_waits_at != 0 ? node->engine_waits_at - 1 : r->last_applied;
}

/* Returns the configuration in force, which need not be committed. */
static inline const struct raft_configuration *rguard__members(const struct raft *r)
{
    return &r->configuration;
}

/* Returns the index just before the first entry that libraft has in memory. */
static inline raft_index rguard__log_offset(const struct raft *r)
{
    return RGUARD_RAFT_LOG(r)->offset;
}

/* Returns the last index that the newest snapshot covers, or 0. */
static inline raft_index rguard__snapshot_index(const struct raft *r)
{
    return RGUARD_RAFT_LOG(r)->snapshot.last_index;
}

/* Tells whether a snapshot, this node's own or the leader's, is being stored. */
static inline bool rguard__stores_snapshot(const struct raft *r)
{
    return RGUARD_RAFT_PUT(r).data != NULL;
}

/* Tells whether a snapshot from the leader is being stored. libraft's log already reflects it
 * then, but neither the log on disk nor the state does. */
static inline bool rguard__installing(const struct raft *r)
{
    return rguard__stores_snapshot(r) && r->last_stored == 0;
}

/* ---- the struct raft of a program that was written for raft_uv ------------------------------- */

/* Returns the struct raft that uses @io, or NULL if the program uses @io by itself. */
static inline struct raft *rguard__raft_of(const struct raft_io *io)
{
    struct raft *r = io->data;
    return r != NULL && r->io == io ? r : NULL;
}

/* Returns the state machine that libraft calls. */
static inline struct raft_fsm *rguard__fsm(const struct raft *r)
{
    return r->fsm;
}

/* Makes libraft call @fsm from now on. */
static inline void rguard__set_fsm(struct raft *r, struct raft_fsm *fsm)
{
    r->fsm = fsm;
}

/* ---- access.c: the log in memory ------------------------------------------------------------- */

/* Returns the index of the last entry, stored or not. */
static inline raft_index rguard__log_last(const struct raft *r)
{
    const struct raft_log *l = RGUARD_RAFT_LOG(r);
    size_t n = l->front <= l->back ? l->back - l->front : l->size - l->front + l->back;
    return l->offset + n;
}
/* Tells whether the data of @e is only on disk. Its term, type and length are still in memory. This
 * happens only to commands (log_memory.c). */
static inline bool rguard__is_evicted(const struct raft_entry *e)
{
    return e->buf.base == NULL && e->buf.len > 0 && e->type == RAFT_COMMAND;
}
/* Returns the entry at @index, which may be evicted, or NULL if it is not in memory. */
static inline const struct raft_entry *rguard__log_entry(const struct raft *r, raft_index index)
{
    const struct raft_log *l = RGUARD_RAFT_LOG(r);
    if (index <= l->offset || index > rguard__log_last(r)) {
        return NULL;
    }
    size_t at = l->front + (size_t)(index - l->offset - 1);
    return &l->entries[at < l->size ? at : at - l->size];
}
/* Returns the term at @index, or 0 if that is neither in memory nor the snapshot's last index. */
raft_term rguard__log_term(const struct raft *r, raft_index index);
/* Returns the index of the last configuration entry in memory in [@from, @to], or 0. */
raft_index rguard__log_configuration(const struct raft *r, raft_index from, raft_index to);

/* ---- access.c: what a leader knows of a peer ------------------------------------------------- */

/* This is a leader's view of one follower, the same for every version of libraft. */
struct rguard_progress
{
    raft_index has;      /* This is Raft's matchIndex. */
    raft_index snapshot; /* The snapshot being sent ends at this index; 0 if none. */
    bool answers;        /* True if the peer has answered within about the last election timeout. */
    raft_index next;     /* This is Raft's nextIndex. */
};

/* Returns the progress of @peer. It is all zero if that is no member or this is no leader. */
struct rguard_progress rguard__progress(const struct raft *r, raft_id peer);

#endif
