/* SPDX-License-Identifier: Apache-2.0 */
/* Votes and entries, and the handles by which the program's loop drives the log.
 *
 * Invariant: an append that was taken succeeds, or the process ends; only a close cancels one.
 * libraft would go on with another log in memory than on disk (D1, D2). On a full disk it waits. */
#include "raftlog/uv_storage/overlay.h"

#include <raftguard/testing.h>

#include <errno.h>
#include <stdlib.h>
#include <sys/param.h>

/* An append; without a request, a truncation. */
struct rguard_log_change
{
    struct rguard_overlay *overlay;
    struct rguard_log_change *next;
    struct raft_io_append *req;
    uint64_t from;
    unsigned n;
    struct rguard_wal_record records[];
};

/* ---- the loop -------------------------------------------------------------------------------- */

static void process(struct rguard_overlay *o)
{
    (void)rguard_wal_process(o->node.wal);
    rguard__overlay_insist(o, rguard_wal_poisoned(o->node.wal), "write the log");
    const bool full = rguard_wal_is_full(o->node.wal);
    if (full && !o->was_full) {
        rguard__say(&o->node, RGUARD_LOG_WARN, "%s: the disk is full, the log waits", o->dir);
    }
    o->was_full |= full;
    rguard__overlay_wake(o);
}

static void on_readable(uv_poll_t *handle, int status, int events)
{
    (void)status, (void)events;
    process(handle->data);
}

static void on_timer(uv_timer_t *handle)
{
    process(handle->data);
}

static void on_idle(uv_idle_t *handle)
{
    process(handle->data);
}

/* A timer that keeps setting itself to 0 would starve the loop. */
void rguard__overlay_wake(struct rguard_overlay *o)
{
    if (o->node.closing) {
        return;
    }
    const int ms = rguard_wal_timeout_ms(o->node.wal);
    (void)(ms == 0 ? uv_idle_start(&o->at_once, on_idle) : uv_idle_stop(&o->at_once));
    (void)(ms > 0 ? uv_timer_start(&o->later, on_timer, (uint64_t)ms, 0)
                  : uv_timer_stop(&o->later));
}

int rguard__overlay_attach(struct rguard_overlay *o)
{
    int rv = o->node.closing ? RGUARD_ECANCELED : rguard__overlay_open(o);
    if (rv != 0 || o->on_loop) {
        return rv;
    }
    const int fd = rguard_wal_fd(o->node.wal);
    if (fd >= 0) {
        rv = uv_poll_init(o->loop, &o->readable, fd);
        if (rv != 0) {
            return rv;
        }
        (void)uv_poll_start(&o->readable, UV_READABLE, on_readable);
        o->readable.data = o;
    }
    (void)uv_timer_init(o->loop, &o->later);
    (void)uv_idle_init(o->loop, &o->at_once);
    o->later.data = o->at_once.data = o;
    o->on_loop = true;
    rguard_wal_wait_for_room(o->node.wal, true);
    rguard__overlay_wake(o);
    return 0;
}

static void on_closed(uv_handle_t *handle)
{
    rguard__overlay_release(handle->data);
}

void rguard__overlay_detach(struct rguard_overlay *o)
{
    uv_handle_t *handles[] = {(void *)&o->readable, (void *)&o->later, (void *)&o->at_once};
    o->node.closing = true;
    for (size_t i = 0; i < sizeof handles / sizeof handles[0]; i++) {
        if (handles[i]->data != NULL) {
            o->users++;
            uv_close(handles[i], on_closed);
        }
    }
}

void rguard__overlay_release(struct rguard_overlay *o)
{
    struct raft_io *io = o->io;
    const raft_io_close_cb closed = o->closed;
    if (--o->users > 0) {
        return;
    }
    rguard__overlay_close(o);
    rguard__overlay_free(o);
    if (closed != NULL) {
        closed(io);
    }
}

/* ---- entries --------------------------------------------------------------------------------- */

static void appended(void *change, int status)
{
    struct rguard_log_change *c = change;
    struct rguard_overlay *o = c->overlay;
    struct raft_io_append *req = c->req;
    if (!o->node.closing) {
        rguard__overlay_insist(o, status, "write the log");
        rguard__overlay_stored(o, c->records[c->n - 1].index);
    }
    o->was_full = false;
    free(c);
    req->cb(req, status == 0 ? 0 : RAFT_CANCELED);
}

/* Takes @c over. */
static int carry_out(struct rguard_overlay *o, struct rguard_log_change *c)
{
    const uint64_t next = rguard_wal_last_index(o->node.wal) + 1;
    for (unsigned i = 0; i < c->n; i++) {
        c->records[i].index = next + i;
    }
    int rv = c->req != NULL ? rguard_wal_append(o->node.wal, c->records, c->n, appended, c)
                            : rguard_wal_truncate_suffix(o->node.wal, c->from);
    if (rv == -EINVAL && c->n > 0) {
        rguard__fail(
            o->why, sizeof o->why, rv,
            "an entry has a lower term than the one before it, as raft_uv's raft_recover() "
            "writes it: this node must stay on raft_uv until a snapshot has replaced that");
    }
    if (rv != 0 || c->req == NULL) {
        free(c);
    }
    rguard__overlay_wake(o);
    return rv;
}

static int change(struct rguard_overlay *o, struct raft_io_append *req,
                  const struct raft_entry *entries, unsigned n, uint64_t from)
{
    int rv = rguard__overlay_attach(o);
    if (rv != 0) {
        return rv;
    }
    struct rguard_log_change *c = malloc(sizeof *c + n * sizeof c->records[0]);
    if (c == NULL) {
        return -ENOMEM;
    }
    *c = (struct rguard_log_change){.overlay = o, .req = req, .from = from, .n = n};
    for (unsigned i = 0; i < n; i++) {
        const struct raft_entry *e = &entries[i];
        c->records[i] = (struct rguard_wal_record){.term = e->term,
                                                   .type = e->type,
                                                   .len = (uint32_t)MIN(e->buf.len, UINT32_MAX),
                                                   .data = e->buf.base};
    }
    if (o->held_end == NULL || RGUARD_TEST_OFF("uv_hold")) {
        return carry_out(o, c);
    }
    *o->held_end = c;
    o->held_end = &c->next;
    return 0;
}

void rguard__overlay_hold(struct rguard_overlay *o)
{
    o->held_end = &o->held;
}

void rguard__overlay_resume(struct rguard_overlay *o)
{
    o->held_end = NULL;
    for (struct rguard_log_change *c; (c = o->held) != NULL;) {
        o->held = c->next;
        rguard__overlay_insist(o, carry_out(o, c), "write the log");
    }
}

static int io_append(struct raft_io *io, struct raft_io_append *req,
                     const struct raft_entry entries[], unsigned n, raft_io_append_cb cb)
{
    struct rguard_overlay *o = rguard__overlay_of(io);
    req->cb = cb;
    return rguard__overlay_result(o, change(o, req, entries, n, 0), "append");
}

static int io_truncate(struct raft_io *io, raft_index from)
{
    struct rguard_overlay *o = rguard__overlay_of(io);
    return rguard__overlay_result(o, change(o, NULL, NULL, 0, from), "truncate the log");
}

/* ---- term and vote --------------------------------------------------------------------------- */

static int io_set_term(struct raft_io *io, raft_term next)
{
    struct rguard_overlay *o = rguard__overlay_of(io);
    int rv = rguard__overlay_attach(o);
    if (rv == 0) {
        uint64_t term, vote;
        rguard_wal_meta_get(o->node.wal, &term, &vote);
        rv = rguard_wal_meta_set(o->node.wal, next, next == term ? vote : 0);
        rguard__overlay_insist(o, rguard_wal_poisoned(o->node.wal), "store the term");
    }
    return rguard__overlay_result(o, rv, "store the term");
}

static int io_set_vote(struct raft_io *io, raft_id candidate)
{
    struct rguard_overlay *o = rguard__overlay_of(io);
    int rv = rguard__overlay_attach(o);
    if (rv == 0) {
        uint64_t term, vote;
        rguard_wal_meta_get(o->node.wal, &term, &vote);
        rv = rguard_wal_meta_set(o->node.wal, term, candidate);
        rguard__overlay_insist(o, rguard_wal_poisoned(o->node.wal), "store the vote");
    }
    return rguard__overlay_result(o, rv, "store the vote");
}

void rguard__overlay_log_methods(struct raft_io *io)
{
    io->append = io_append;
    io->truncate = io_truncate;
    io->set_term = io_set_term;
    io->set_vote = io_set_vote;
}
