/* SPDX-License-Identifier: Apache-2.0 */
/* The calls into libraft 0.22: start, close, a tick and a message. adapter.h has the picture. */
#include "raftlog/libraft/0.22/adapter.h"

#include "guard/support/environment.h"

#include <limits.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

static void tick(struct raft_io *io);
static void receive(struct raft_io *io, struct raft_message *m);

int rguard__adapter_init(struct rguard_libraft *lr, struct raft_fsm *fsm)
{
    struct raft *r = lr->raft;
    memset(r, 0, sizeof *r);
    rguard__adapt_io(lr);
    int rv = raft_init(r, &lr->adapter.io, fsm, lr->node->opt.id, lr->node->opt.address);
    if (rv != 0) {
        return rv;
    }
    r->state = RAFT_UNAVAILABLE;
    r->legacy.step_cb = rguard__legacy_stepped;
    raft_set_capacity_threshold(r, 0);         /* replica/disk_full.c handles full disks. */
    raft_set_max_inflight_entries(r, INT_MAX); /* replication.c has its own window. */
    if (rguard__getenv("LIBRAFT_TRACE") == NULL) {
        r->tracer = NULL; /* It would format every line, into a buffer shared by all threads. */
    }
    return 0;
}

int rguard__libraft_start(struct rguard_libraft *lr)
{
    struct raft *r = lr->raft;
    struct rguard_adapter *a = &lr->adapter;
    r->state = RAFT_FOLLOWER;
    rguard__legacy_enter(lr);
    int rv = raft_start(r);
    rv = rv == 0 && !a->stepped ? RAFT_MALFORMED : rv; /* raft_start() hides that step's error. */
    if (r->state == RAFT_LEADER && (rv != 0 || lr->lone_recovering)) {
        rguard__resign(r);
        a->committed = MAX(r->last_applied, 1);
    }
    if (rv != 0) {
        r->state = RAFT_UNAVAILABLE;
        a->inside = false;
        return rv;
    }
    a->tick = lr->tick_cb;
    a->recv = lr->recv_cb;
    lr->tick_cb = tick;
    lr->recv_cb = receive;
    return rguard__legacy_leave(lr);
}

void rguard__libraft_close(struct rguard_libraft *lr, raft_close_cb cb)
{
    if (lr->raft->state == RAFT_UNAVAILABLE) {
        lr->raft->state = RAFT_FOLLOWER;
    }
    raft_close(lr->raft, cb);
}

/* ---- a tick ---------------------------------------------------------------------------------- */

/* D33: at every tick a leader gives up on each peer that it has not heard since the last tick.
 * It sends a snapshot that is on its way again, and steps down without a majority. So this
 * tick makes all peers count as heard; it is used until an election timeout has passed. */
static void tick_without_giving_up(struct rguard_libraft *lr)
{
    struct raft *r = lr->raft;
    const raft_time since = r->election_timer_start;
    for (unsigned i = 0; i < r->configuration.n; i++) {
        struct raft_progress *p = &r->leader_state.progress[i];
        p->last_recv = p->last_recv == RGUARD_RAFT_NEVER ? 0 : p->last_recv;
    }
    r->election_timer_start = 0;
    lr->adapter.tick(r->io);
    r->election_timer_start = since;
}

static void tick(struct raft_io *io)
{
    struct rguard_libraft *lr = RGUARD_OWNER(io, struct rguard_libraft, io);
    struct raft *r = lr->raft;
    if (r->state == RAFT_UNAVAILABLE ||
        (r->state == RAFT_FOLLOWER && !rguard__conf_votes(&r->configuration, r->id))) {
        /* The tick would only restart the election timer, which rguard__left_out_tick() reads. */
        return;
    }
    rguard__legacy_enter(lr);
    if (r->state == RAFT_LEADER &&
        rguard__now(lr->node) - r->election_timer_start < r->election_timeout) {
        tick_without_giving_up(lr);
    } else {
        lr->adapter.tick(r->io);
    }
    (void)rguard__legacy_leave(lr);
}

/* ---- a message ------------------------------------------------------------------------------- */

static bool overrules(const struct raft *r, raft_index index, raft_term term)
{
    const raft_term own = rguard__log_term(r, index);
    return index <= r->commit_index && own != 0 && own != term;
}

/* Tells whether @a contradicts a committed entry. libraft would free such a message twice, and
 * go on (D39). */
static bool overrules_committed(const struct raft *r, const struct raft_append_entries *a)
{
    bool does = overrules(r, a->prev_log_index, a->prev_log_term);
    for (unsigned i = 0; !does && i < a->n_entries && a->prev_log_index + i < r->commit_index;
         i++) {
        does = overrules(r, a->prev_log_index + 1 + i, a->entries[i].term);
    }
    return does;
}

/* Works around the defects that message @m would hit. Returns false if @m is to be dropped. */
static bool prepare(struct rguard_libraft *lr, struct raft_message *m)
{
    const struct raft *r = lr->raft;
    switch (m->type) {
        case RAFT_APPEND_ENTRIES:
            lr->adapter.stale = m->append_entries.term < r->current_term;
            if (!lr->adapter.stale && overrules_committed(r, &m->append_entries)) {
                rguard__node_end(lr->node, RGUARD_END_COMMIT_CONTRADICTED);
            }
            return true;
        case RAFT_INSTALL_SNAPSHOT:
            /* D34: libraft would crash when the other snapshot is stored. */
            if (rguard__has_snapshot_to_store(r)) {
                raft_configuration_close(&m->install_snapshot.conf);
                raft_free(m->install_snapshot.data.base);
                return false;
            }
            lr->adapter.stale = m->install_snapshot.term < r->current_term;
            return true;
        case RAFT_REQUEST_VOTE_RESULT: /* D36: libraft would read candidate state in any role. */
            return r->state == RAFT_CANDIDATE;
        default:
            return true;
    }
}

static void receive(struct raft_io *io, struct raft_message *m)
{
    struct rguard_libraft *lr = RGUARD_OWNER(io, struct rguard_libraft, io);
    if (!prepare(lr, m)) {
        return;
    }
    rguard__legacy_enter(lr);
    lr->adapter.recv(lr->raft->io, m);
    lr->adapter.stale = false;
    if (!lr->raft->legacy.closing &&
        (!lr->adapter.stepped || raft_last_index(lr->raft) != rguard__log_last(lr->raft))) {
        rguard__node_end(lr->node, RGUARD_END_LIBRAFT); /* It has swallowed an error. */
    }
    (void)rguard__legacy_leave(lr);
}
