/* SPDX-License-Identifier: Apache-2.0 */
/* libraft stores a snapshot, or wants one for a follower. Files are written and read on a worker,
 * so that heartbeats go on. */
#include "raftlog/replica/replica.h"

#include <raftguard/failpoint.h>
#include <raftguard/testing.h>

#include <errno.h>
#include <stdlib.h>
#include <string.h>

/* ---- storing one ----------------------------------------------------------------------------- */

struct put
{
    rguard_replica *rep;
    struct raft_io_snapshot_put *req;
    raft_io_snapshot_put_cb cb;
    struct rguard_put file;
};

static struct rguard_followers followers(rguard_replica *rep)
{
    struct rguard_followers all = {.n = 0};
    for (unsigned i = 0; i < rep->peers.n_contacts; i++) {
        const struct rguard_contact *c = rguard__contact(&rep->peers, rep->peers.contacts[i].peer);
        if (c != NULL) {
            all.each[all.n++] = (struct rguard_follower){c->peer, c->heard_ms, c->given};
        }
    }
    return all;
}

static void put_over(struct put *p)
{
    rguard_replica *rep = p->rep;
    const struct rguard_followers all = followers(rep);
    rguard__put_end(&rep->storage, &p->file, &all);
    rguard__monitor_snapshot(rep, &p->file);
    if (p->file.log_reset) {
        rguard__says_cut(&rep->peers, 0);
    }
    if (p->file.status != 0 && p->file.installs && !rep->node.ended) {
        /* libraft 0.15 has emptied its log in memory already, and takes the leader's next attempt
         * for done: it would go on behind a snapshot that is nowhere. */
        rguard__node_die(&rep->node, "a snapshot that replaces the log could not be stored");
    }
    p->cb(p->req, p->file.status == 0 ? 0 : RAFT_IOERR);
    free(p);
}

static void put_work(void *user)
{
    struct put *p = user;
    rguard__put_write(&p->file);
}

static void put_done(void *user);

/* Loop and worker take turns, so that whatever else the loop has to do comes between two slices. */
static int put_next(struct put *p)
{
    rguard_replica *rep = p->rep;
    struct rguard_violation v;
    if (!p->file.last) {
        p->file.status = rguard__frozen_next(&rep->apply, &p->file.last, &v);
    }
    if (p->file.status == RGUARD_EVIOLATION) {
        rguard__suspect(rep, &v);
        p->file.status = RGUARD_ECANCELED;
    }
    return rep->node.net->work(rep->node.channel, put_work, put_done, p);
}

static void put_done(void *user)
{
    struct put *p = user;
    rguard_replica *rep = p->rep;
    rguard__turn_begin(rep);
    if (p->file.status != 0 || p->file.last) {
        put_over(p);
    } else if (put_next(p) != 0) {
        p->file.status = -ENOMEM;
        rguard__put_write(&p->file);
        put_over(p);
    }
    rguard__turn_end(rep);
}

void rguard__snapshot_refused(rguard_replica *rep)
{
    struct raft_io_snapshot_put *req = rep->pending.put_refused;
    rep->pending.put_refused = NULL;
    if (req != NULL) {
        rep->pending.put_refused_cb(req, RAFT_IOERR);
    }
}

/* An own snapshot can wait, but a follower that is told so at once becomes unavailable: it hears of
 * it from the loop. One from the leader has emptied libraft's log already. */
static int refuse_put(rguard_replica *rep, unsigned trailing, struct raft_io_snapshot_put *req,
                      raft_io_snapshot_put_cb cb)
{
    if (trailing == 0 || RGUARD_TEST_OFF("put_refused")) {
        return RAFT_NOMEM;
    }
    rguard__compaction_failed(&rep->storage);
    rep->pending.put_refused = req;
    rep->pending.put_refused_cb = cb;
    rguard__arm(&rep->node, RGUARD_TIMER_SOON, 0);
    return 0;
}

int rguard__snapshot_put(struct raft_io *io, unsigned trailing, struct raft_io_snapshot_put *req,
                         const struct raft_snapshot *snapshot, raft_io_snapshot_put_cb cb)
{
    rguard_replica *rep = io->impl;
    struct put *p = malloc(sizeof *p);
    if (p == NULL) {
        return refuse_put(rep, trailing, req, cb);
    }
    *p = (struct put){rep, req, cb, rguard__put_begin(&rep->storage, snapshot, trailing == 0)};
    if (rep->apply.frozen.slice.base != NULL) {
        p->file.bufs = &rep->apply.frozen.slice;
        p->file.last = false;
    }
    if (put_next(p) != 0) {
        free(p);
        return refuse_put(rep, trailing, req, cb);
    }
    /* cppcheck-suppress memleak ; put_done() frees it */
    return 0;
}

/* ---- one for a follower ---------------------------------------------------------------------- */

/* It is the newest file; one is read at a time.
 *
 * A leader that finds its newest one damaged when a follower needs it sends the state that it has
 * in memory, and has another file made. The older one mostly would not do: libraft has dropped the
 * entries that follow it from its log in memory, and would offer the follower the same snapshot for
 * ever. To wait for the other file would not do, either: libraft makes one when an entry is
 * committed, and that follower may be needed for the majority.
 *
 * Why that is safe: it is what a snapshot taken at this moment would hold. The state is that of
 * last_applied, so all of it is committed; the leader's log has every entry that follows; the
 * configuration is the last one up to last_applied, not the one in force, which may never be
 * committed (D24). It is newer than the one that libraft has asked for, which is all that libraft's
 * bookkeeping wants to know, and nothing on this node changes by it. */

/* The state of last_applied as a snapshot that is in no file, or NULL. */
static struct raft_snapshot *present_state(rguard_replica *rep)
{
    const struct raft *r = rep->raft;
    struct raft_buffer state = {.base = NULL};
    if (!rguard__leads(r) || rep->node.dead || rep->node.ended ||
        rguard__applied(r) < rguard__snapshot_index(r) ||
        rguard__log_term(r, rguard__applied(r)) == 0 || RGUARD_TEST_OFF("snapshot_renew") ||
        RGUARD_TEST_OFF("snapshot_present")) {
        return NULL;
    }
    struct raft_snapshot *s = raft_calloc(1, sizeof *s);
    if (s == NULL) {
        return NULL;
    }
    s->n_bufs = 1;
    s->bufs = raft_calloc(1, sizeof *s->bufs);
    if (s->bufs == NULL || rguard__snapshot_describe(&rep->libraft, s) != 0 ||
        rguard__take_state(rep, false, &state) != 0) {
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
                    ? rguard__snapshot_newest(g->rep->node.disk, &g->own, &g->snapshot, &g->note)
                    : g->status;
}

/* Damaged, or dropped because the replica had diverged: what follows an older one need not be in
 * libraft's log. */
static void replace_damaged(struct rguard_get *g)
{
    rguard_replica *rep = g->rep;
    struct raft_snapshot *present = present_state(rep);
    if (present != NULL ||
        (g->snapshot != NULL && g->snapshot->index < rguard__log_offset(rep->raft))) {
        rguard__snapshot_free(g->snapshot);
        g->snapshot = present;
    }
}

static int get_begin(struct rguard_get *g);

/* libraft asks again at each heartbeat to a peer that is down, and would have all workers read. The
 * last who asked meanwhile may be another peer's; the others are sent nothing, and libraft asks
 * again. */
static void get_next(rguard_replica *rep)
{
    struct rguard_get *g = rep->pending.gets_waiting;
    rep->pending.gets_waiting = NULL;
    rep->pending.get_running = false;
    if (g != NULL && !rep->node.ended && get_begin(g) == 0) {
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
        rguard__say(&rep->node, RGUARD_LOG_ERROR, "%s is damaged: another one is made",
                    g->note.bad);
    }
    if (damaged || dropped) {
        replace_damaged(g);
    }
    g->cb(g->req, g->snapshot, g->snapshot != NULL ? 0 : RAFT_IOERR);
    if (damaged || dropped) {
        rguard__snapshot_renew(&rep->libraft);
    }
    free(g);
    get_next(rep);
    rguard__turn_end(rep);
}

static int get_begin(struct rguard_get *g)
{
    rguard_replica *rep = g->rep;
    int rv = rep->node.net->work(rep->node.channel, get_work, get_done, g);
    rep->pending.get_running = rv == 0;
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
                             .wanted = rguard__snapshot_index(rep->raft),
                             .own = rep->node.member};
    if (rep->pending.get_running && !RGUARD_TEST_OFF("one_get")) {
        g->next = rep->pending.gets_waiting;
        rep->pending.gets_waiting = g;
        return 0;
    }
    if (get_begin(g) != 0) {
        free(g);
        return RAFT_IOERR;
    }
    /* cppcheck-suppress memleak ; get_done() frees it */
    return 0;
}
