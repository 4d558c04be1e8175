/* SPDX-License-Identifier: Apache-2.0 */
/* The layout of Canonical's libraft 0.15, whose raft.h shows all of its structs. */
#ifndef RGUARD_RAFTLOG_LAYOUT_H
#define RGUARD_RAFTLOG_LAYOUT_H

#include "raftlog/libraft/canonical.h"

#define RGUARD_LIBRAFT      15
#define RGUARD_LIBRAFT_NAME "0.15"

#define RGUARD_RAFT_LOG(r) (&(r)->log)
/* This is the index of the last configuration that libraft takes for committed. */
#define RGUARD_RAFT_CONF_INDEX(r) ((r)->configuration_index)

/* The adapter for this version needs no state. */
struct rguard_adapter
{
    char nothing;
};

/* Returns what result @v answers, as on the wire: 0 if unknown, 1 for a pre-vote, 2 for a vote. */
static inline uint32_t rguard__vote_kind(const struct raft_request_vote_result *v)
{
    return (uint32_t)v->pre_vote;
}

/* Sets what result @v answers; see rguard__vote_kind(). */
static inline void rguard__set_vote_kind(struct raft_request_vote_result *v, uint32_t kind)
{
    v->pre_vote = (raft_tribool)kind;
}

/* Tells libraft that its log now follows @s, which it has not taken itself. Some versions take
 * over the configuration of @s. */
static inline void rguard__note_snapshot(const struct raft *r, const struct raft_snapshot *s)
{
    (void)r;
    (void)s;
}

/* Reports an append that has failed after raft_close(). This version is not told, because it
 * would crash on the second such report. */
static inline void rguard__append_lost(const struct raft_io_append *req, raft_io_append_cb cb)
{
    (void)req;
    (void)cb;
}

/* Frees the buffer array of a leader's snapshot that was stored after raft_close(), which this
 * version leaks. */
static inline void rguard__free_forgotten(struct raft_buffer *bufs)
{
    raft_free(bufs);
}

#endif
