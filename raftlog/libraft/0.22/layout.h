/* SPDX-License-Identifier: Apache-2.0 */
/* The layout of cowsql's libraft 0.22. 0.15/layout.h and canonical.h say what the names mean.
 *
 * It has the log twice: the terms in the trail of its core, the entries in its legacy layer.
 *
 * @source cowsql/raft 0.22.1 log.h and progress.h, for the order of fields. */
#ifndef RGUARD_RAFTLOG_LAYOUT_H
#define RGUARD_RAFTLOG_LAYOUT_H

#include "raftlog/libraft/opaque.h"

#define RGUARD_LIBRAFT 22

#if RAFT_VERSION_RELEASE == 0
#define RGUARD_LIBRAFT_NAME      "0.22.0"
#define RGUARD_RAFT_THRESHOLD(r) ((r)->snapshot.threshold)
#define RGUARD_RAFT_TRAILING(r)  ((r)->snapshot.trailing)
/* In this release _pending shares its bytes with the flag snapshot.installing. */
#define RGUARD_RAFT_PENDING(r) (*rguard__pending(r))
static inline struct raft_snapshot *rguard__pending(const struct raft *r)
{
    static_assert(sizeof(struct raft_snapshot) <= sizeof r->snapshot.reserved, "it fits");
    return (struct raft_snapshot *)(uintptr_t)r->snapshot.reserved;
}
#else
#define RGUARD_RAFT_PENDING(r)   ((r)->snapshot._pending)
#define RGUARD_LIBRAFT_NAME      "0.22.1"
#define RGUARD_RAFT_THRESHOLD(r) ((r)->legacy.snapshot_threshold)
#define RGUARD_RAFT_TRAILING(r)  ((r)->legacy.snapshot_trailing)
#endif

#define RAFT_IO_APPEND_ENTRIES        RAFT_APPEND_ENTRIES
#define RAFT_IO_APPEND_ENTRIES_RESULT RAFT_APPEND_ENTRIES_RESULT
#define RAFT_IO_REQUEST_VOTE          RAFT_REQUEST_VOTE
#define RAFT_IO_REQUEST_VOTE_RESULT   RAFT_REQUEST_VOTE_RESULT
#define RAFT_IO_INSTALL_SNAPSHOT      RAFT_INSTALL_SNAPSHOT
#define RAFT_IO_TIMEOUT_NOW           RAFT_TIMEOUT_NOW

#define RGUARD_RAFT_LOG(r)     ((r)->legacy.log)
#define RGUARD_RAFT_CHANGE(r)  ((r)->legacy.change)
#define RGUARD_RAFT_VOTE(r, i) ((r)->candidate_state.votes[i].grant)
/* libraft keeps _put, _pending and reserved only for the struct's size, so they are free to use. */
#define RGUARD_RAFT_PUT(r) ((r)->snapshot._put)

#define RGUARD_RAFT_NEVER (~(raft_time)0)

struct raft_entry_ref
{
    raft_term term;
    raft_index index;
    unsigned short count;
    struct raft_entry_ref *next;
};

struct raft_progress
{
    unsigned short state, catch_up, features, capacity;
    raft_index next_index, match_index;
    raft_time last_send, last_recv;
    raft_index snapshot_index;
    raft_time snapshot_last_send;
};

/* This is the state of the adapter in 0.22/. */
struct rguard_adapter
{
    struct raft_io io;    /* libraft is given this raft_io. */
    raft_io_tick_cb tick; /* These two are libraft's own callbacks. */
    raft_io_recv_cb recv;
    /* This is libraft's true commit index. The entries up to it may not be stored here yet. */
    raft_index committed;
    /* This saves raft.commit_index during a call into libraft, which is shown the applied index
     * instead. */
    raft_index shown;
    raft_index last; /* This was the log's last index before the present step. */
    /* These commands are being appended, and are not in the log yet; NULL if there are none. */
    struct raft_entry *commands;
    unsigned n_commands;
    /* These say that a call into libraft is running, that it has reached raft_step(), and that
     * entries are being applied. */
    bool inside, stepped, applying;
    bool stale; /* True if the message being answered is of an older term. */
};

static inline bool rguard__peer_answers(const struct raft *r, const struct raft_progress *p)
{
    return p->last_recv != 0 && p->last_recv != RGUARD_RAFT_NEVER &&
           p->last_recv >= r->election_timer_start;
}

static inline void rguard__peer_reset(const struct raft *r, struct raft_progress *p)
{
    *p = (struct raft_progress){.catch_up = p->catch_up, .last_recv = r->now};
}

static inline void rguard__peer_has(struct raft_progress *p, raft_index index)
{
    p->match_index = index;
    p->next_index = index + 1;
}

static inline raft_index rguard__peer_lacks(const struct raft_progress *p, bool gets_snapshot)
{
    return gets_snapshot ? p->match_index + 1 : p->next_index;
}

/* Drops the oldest entry from the core's trail too, which is a ring with the last index of each
 * term. */
static inline void rguard__note_dropped(struct raft *r)
{
    struct raft_trail *t = &r->trail;
    if (t->records[t->front].index == ++t->offset) {
        t->front = (t->front + 1) % t->size;
    }
}

static inline void rguard__note_snapshot(struct raft *r, const struct raft_snapshot *s)
{
    r->trail.snapshot.index = s->index;
    r->trail.snapshot.term = s->term;
    r->configuration_last_snapshot_index = s->configuration_index;
}

void rguard__answer_requests(struct raft *r);

#endif
