/* SPDX-License-Identifier: Apache-2.0 */
/* The snapshot that a follower is sent: the newest file, read on a worker, one at a time.
 *
 * A leader that finds its newest one damaged when a follower needs it sends the state that it has in
 * memory, and has another file made. The older one mostly would not do: libraft has dropped the
 * entries that follow it from its log in memory, and would offer the follower the same snapshot for
 * ever. To wait for the other file would not do, either: libraft makes one when an entry is committed,
 * and that follower may be needed for the majority.
 *
 * Why that is safe: it is what a snapshot taken at this moment would hold. The state is that of
 * last_applied, so all of it is committed; the leader's log has every entry that follows; the
 * configuration is the last one up to last_applied, not the one in force, which may never be committed
 * (D24). It is newer than the one that libraft has asked for, which is all that libraft's bookkeeping
 * wants to know, and nothing on this node changes by it. */
#include <stdlib.h>
#include <string.h>

#include <raftguard/failpoint.h>
#include <raftguard/testing.h>

#include "raftlog/raftlog_internal.h"

/* ---- a damaged one is needed ------------------------------------------------------------------ */

static int copy_configuration(const struct raft_configuration *from, struct raft_configuration *to)
{
    int rv = 0;
    raft_configuration_init(to);
    for (unsigned i = 0; i < from->n && rv == 0; i++) {
        const struct raft_server *s = &from->servers[i];
        rv = raft_configuration_add(to, s->id, s->address, s->role);
    }
    if (rv != 0) {
        raft_configuration_close(to);
        raft_configuration_init(to);
    }
    return rv;
}

void rguard__snapshot_base(rguard_replica *rep, const struct raft_snapshot *s)
{
    raft_configuration_close(&rep->base_conf);
    (void)copy_configuration(&s->configuration, &rep->base_conf); /* empty when it fails */
    rep->base_conf_index = s->configuration_index;
}

/* That of last_applied: in the log, or in the snapshot that the log stands on. */
static int applied_configuration(const rguard_replica *rep, struct raft_snapshot *s)
{
    const struct raft *r = rep->raft;
    raft_index index = rguard__log_configuration(r, 1, r->last_applied);
    s->configuration_index = index != 0 ? index : rep->base_conf_index;
    int rv = index != 0
                 ? rguard__conf_of_entry(&rguard__log_entry(r, index)->buf, &s->configuration)
                 : copy_configuration(&rep->base_conf, &s->configuration);
    return rv == 0 && s->configuration.n == 0 ? RGUARD_ESTATE : rv;
}

/* The state of last_applied as a snapshot that is in no file, or NULL. */
static struct raft_snapshot *present_state(rguard_replica *rep)
{
    const struct raft *r = rep->raft;
    struct raft_buffer state = {.base = NULL};
    if (r->state != RAFT_LEADER || rep->dead || rep->close_cb != NULL ||
        r->last_applied < r->log.snapshot.last_index || rguard__log_term(r, r->last_applied) == 0 ||
        RGUARD_TEST_OFF("snapshot_renew") || RGUARD_TEST_OFF("snapshot_present")) {
        return NULL;
    }
    struct raft_snapshot *s = raft_calloc(1, sizeof *s);
    if (s == NULL) {
        return NULL;
    }
    s->index = r->last_applied;
    s->term = rguard__log_term(r, r->last_applied);
    s->n_bufs = 1;
    s->bufs = raft_calloc(1, sizeof *s->bufs);
    if (s->bufs == NULL || applied_configuration(rep, s) != 0 ||
        rguard__serialise(rep, &state) != 0) {
        goto err;
    }
    s->bufs[0].base = raft_malloc(state.len > 0 ? state.len : 1); /* libraft gives it back */
    if (s->bufs[0].base == NULL) {
        goto err;
    }
    s->bufs[0].len = state.len;
    memcpy(s->bufs[0].base, state.base, state.len);
    free(state.base);
    return s;
err:
    free(state.base);
    raft_configuration_close(&s->configuration);
    raft_free(s->bufs);
    raft_free(s);
    return NULL;
}

static void on_renewed(struct raft_barrier *req, int status)
{
    rguard_replica *rep = req->data;
    (void)status;
    rep->snapshot_barrier_busy = false;
}

/* libraft takes a snapshot when it applies an entry and enough have been applied: one is, now. */
void rguard__snapshot_renew(rguard_replica *rep)
{
    struct raft *r = rep->raft;
    if (r->state != RAFT_LEADER || rep->muted || rep->dead || rep->snapshot_barrier_busy ||
        rep->close_cb != NULL || RGUARD_TEST_OFF("snapshot_renew")) {
        return;
    }
    raft_set_snapshot_threshold(r, 1);
    rep->snapshot_barrier.data = rep;
    rep->snapshot_barrier_busy = raft_barrier(r, &rep->snapshot_barrier, on_renewed) == 0;
}

/* ---- get -------------------------------------------------------------------------------------- */

struct rguard_get
{
    rguard_replica *rep;
    struct raft_io_snapshot_get *req;
    raft_io_snapshot_get_cb cb;
    struct raft_snapshot *snapshot;
    raft_index wanted; /* libraft waits for an answer that covers the newest one it knew of */
    struct rguard_wal_member own;
    struct rguard_snapshot_note note;
    int status;
    struct rguard_get *next;
};

static void get_work(void *user)
{
    struct rguard_get *g = user;
    g->status = RGUARD_FP_NEGERR("raftlog/snapshot.get", "before a snapshot is read to be sent");
    g->status = g->status == 0
                    ? rguard__snapshot_newest(g->rep->disk, &g->own, &g->snapshot, &g->note)
                    : g->status;
}

/* Damaged, or dropped because the replica had diverged: what follows an older one need not be in
 * libraft's log. */
static void replace_damaged(struct rguard_get *g)
{
    rguard_replica *rep = g->rep;
    struct raft_snapshot *present = present_state(rep);
    if (present != NULL || (g->snapshot != NULL && g->snapshot->index < rep->raft->log.offset)) {
        rguard__snapshot_free(g->snapshot);
        g->snapshot = present;
    }
}

static int get_begin(struct rguard_get *g);

/* libraft asks again at each heartbeat to a peer that is down, and would have all workers read. The last who
 * asked meanwhile may be another peer's; the others are sent nothing, and libraft asks again. */
static void get_next(rguard_replica *rep)
{
    struct rguard_get *g = rep->gets_waiting;
    rep->gets_waiting = NULL;
    rep->get_running = false;
    if (g != NULL && rep->close_cb == NULL && get_begin(g) == 0) {
        g = g->next;
    }
    while (g != NULL) {
        struct rguard_get *next = g->next;
        g->cb(g->req, NULL, RAFT_BUSY);
        free(g);
        g = next;
    }
}

static void get_done(void *user)
{
    struct rguard_get *g = user;
    rguard_replica *rep = g->rep;
    rguard__turn_begin(rep);
    bool damaged = g->note.why != 0;
    bool dropped =
        g->status == 0 && !damaged && (g->snapshot == NULL || g->snapshot->index < g->wanted);
    if (damaged) {
        rguard__replica_log(rep, RGUARD_LOG_ERROR, "%s is damaged: another one is made",
                            g->note.bad);
    }
    if (damaged || dropped) {
        replace_damaged(g);
    }
    g->cb(g->req, g->snapshot, g->snapshot != NULL ? 0 : RAFT_IOERR);
    if (damaged || dropped) {
        rguard__snapshot_renew(rep);
    }
    free(g);
    get_next(rep);
    rguard__turn_end(rep);
}

static int get_begin(struct rguard_get *g)
{
    rguard_replica *rep = g->rep;
    int rv = rep->net->work(rep->channel, get_work, get_done, g);
    rep->get_running = rv == 0;
    return rv;
}

int rguard__snapshot_get(struct raft_io *io, struct raft_io_snapshot_get *req,
                         raft_io_snapshot_get_cb cb)
{
    rguard_replica *rep = io->impl;
    struct rguard_get *g = calloc(1, sizeof *g);
    if (g == NULL) {
        return RAFT_NOMEM;
    }
    *g = (struct rguard_get){.rep = rep,
                             .req = req,
                             .cb = cb,
                             .wanted = rep->raft->log.snapshot.last_index,
                             .own = rep->identity.member};
    if (rep->get_running && !RGUARD_TEST_OFF("one_get")) {
        g->next = rep->gets_waiting;
        rep->gets_waiting = g;
        return 0;
    }
    if (get_begin(g) != 0) {
        free(g);
        return RAFT_IOERR;
    }
    /* cppcheck-suppress memleak ; get_done() frees it */
    return 0;
}
