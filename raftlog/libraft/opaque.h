/* SPDX-License-Identifier: Apache-2.0 */
/* What the layouts of libraft 0.18 and 0.22 have in common: a log that raft.h no longer shows,
 * and messages with a version. 0.15/layout.h explains the functions and macros. */
#ifndef RGUARD_RAFTLOG_OPAQUE_H
#define RGUARD_RAFTLOG_OPAQUE_H

#include <raft.h>
#include <stdint.h>

/* This repeats libraft's private definition, field by field. */
struct raft_log
{
    struct raft_entry *entries;
    size_t size, front, back;
    raft_index offset;
    struct raft_entry_ref *refs;
    size_t refs_size;
    struct
    {
        raft_index last_index;
        raft_term last_term;
    } snapshot;
};

#define RGUARD_RAFT_CONF_INDEX(r) ((r)->configuration_committed_index)

static inline uint32_t rguard__vote_kind(const struct raft_request_vote_result *v)
{
    return v->version < 2 ? 0 : v->pre_vote ? 1 : 2;
}

static inline void rguard__set_vote_kind(struct raft_request_vote_result *v, uint32_t kind)
{
    v->version = kind == 0 ? 1 : 2;
    v->pre_vote = kind == 1;
}

static inline void rguard__append_lost(struct raft_io_append *req, raft_io_append_cb cb)
{
    cb(req, RAFT_CANCELED);
}

/* Does nothing: these versions free what raft_io.snapshot_put was given, even after
 * raft_close(). */
static inline void rguard__free_forgotten(const struct raft_buffer *bufs)
{
    (void)bufs;
}

#endif
