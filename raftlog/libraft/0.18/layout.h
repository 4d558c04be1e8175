/* SPDX-License-Identifier: Apache-2.0 */
/* The layout of Canonical's libraft 0.18.1. 0.15/layout.h says what the names mean.
 *
 * @source canonical/raft 0.18.1 log.h and progress.h, for the order of fields. */
#ifndef RGUARD_RAFTLOG_LAYOUT_H
#define RGUARD_RAFTLOG_LAYOUT_H

#include "raftlog/libraft/opaque.h"

struct raft_entry_ref
{
    raft_term term;
    raft_index index;
    unsigned short count;
    struct raft_buffer buf;
    void *batch;
    struct raft_entry_ref *next;
};

struct raft_progress
{
    unsigned short state;
    raft_index next_index, match_index, snapshot_index;
    raft_time last_send, snapshot_last_send;
    bool recent_recv;
    raft_flags features;
};

#include "raftlog/libraft/canonical.h"

#define RGUARD_LIBRAFT      18
#define RGUARD_LIBRAFT_NAME "0.18.1"

#define RGUARD_RAFT_LOG(r) ((r)->log)

/* This is the state of 0.18/adapter.c. */
struct rguard_adapter
{
    raft_io_recv_cb recv; /* This is libraft's own callback. */
    /* This request for libraft's own barrier is still to be freed. */
    struct raft_barrier *declined;
};

static inline void rguard__note_snapshot(struct raft *r, struct raft_snapshot *s)
{
    raft_configuration_close(&r->configuration_last_snapshot);
    r->configuration_last_snapshot = s->configuration;
    raft_configuration_init(&s->configuration);
}

#endif
