/* SPDX-License-Identifier: Apache-2.0 */
/* Canonical's libraft 0.15, whose raft.h shows all of its structs. */
#ifndef RGUARD_RAFTLOG_LAYOUT_H
#define RGUARD_RAFTLOG_LAYOUT_H

#include "raftlog/libraft/canonical.h"

#define RGUARD_LIBRAFT      15
#define RGUARD_LIBRAFT_NAME "0.15"

#define RGUARD_RAFT_LOG(r) (&(r)->log)
/* Of the last configuration that libraft takes for committed. */
#define RGUARD_RAFT_CONF_INDEX(r) ((r)->configuration_index)

struct rguard_adapter
{
    char nothing;
};

/* What was answered, as on the wire. 0: not said, 1: a pre-vote, 2: a vote. */
static inline uint32_t rguard__vote_kind(const struct raft_request_vote_result *v)
{
    return (uint32_t)v->pre_vote;
}

static inline void rguard__set_vote_kind(struct raft_request_vote_result *v, uint32_t kind)
{
    v->pre_vote = (raft_tribool)kind;
}

/* The log stands on @s, which libraft has not taken itself. Its members may be taken from it. */
static inline void rguard__note_snapshot(const struct raft *r, const struct raft_snapshot *s)
{
    (void)r;
    (void)s;
}

/* It has failed after raft_close(). This version would not survive to hear of two. */
static inline void rguard__append_lost(const struct raft_io_append *req, raft_io_append_cb cb)
{
    (void)req;
    (void)cb;
}

/* Those of a snapshot from the leader that is stored after raft_close(). */
static inline void rguard__free_forgotten(struct raft_buffer *bufs)
{
    raft_free(bufs);
}

#endif
