/* SPDX-License-Identifier: Apache-2.0 */
/* rguard_storage_init(), and the methods that stay raft_uv's but pass through here.
 *
 * raft_uv wants a directory: it probes and tidies it when it is initialised, and newer versions
 * make segments there at the start. It gets a scratch folder that exists during these two calls. */
#include "raftlog/uv_storage/overlay.h"

#include <raftguard/storage.h>

#include <stdio.h>
#include <sys/param.h>

/* ---- elections ------------------------------------------------------------------------------- */

static bool may_vote(const struct rguard_overlay *o, const struct raft_request_vote *v)
{
    const struct rguard_log_end theirs = {v->last_log_term, v->last_log_index};
    uint64_t term, vote;
    rguard_wal_meta_get(o->node.wal, &term, &vote);
    /* D14. The log would refuse it, and libraft stop for good. */
    const bool second = !v->pre_vote && v->term == term && vote != 0 && vote != v->candidate_id;
    return !second && rguard__may_vote_for(&o->node, theirs);
}

/* All that a follower does at a tick is to stand. */
static void on_tick(struct raft_io *io)
{
    struct rguard_overlay *o = rguard__overlay_of(io);
    if (o->tick != NULL && rguard__may_stand(&o->node)) {
        o->tick(io);
    }
}

static void on_message(struct raft_io *io, struct raft_message *m)
{
    struct rguard_overlay *o = rguard__overlay_of(io);
    if (m->type == RAFT_IO_TIMEOUT_NOW && !rguard__may_stand(&o->node)) {
        return;
    }
    if (m->type == RAFT_IO_REQUEST_VOTE) {
        if (!may_vote(o, &m->request_vote)) {
            return;
        }
        m->request_vote.disrupt_leader |=
            !rguard__may_stand(&o->node); /* only standing forgets a dead leader */
    }
    o->recv(io, m);
}

/* D18: from a node that does not stand, a candidate learns a newer term in no other way. */
static int io_send(struct raft_io *io, struct raft_io_send *req, const struct raft_message *message,
                   raft_io_send_cb cb)
{
    struct rguard_overlay *o = rguard__overlay_of(io);
    struct raft_message m = *message;
    if (m.type == RAFT_IO_REQUEST_VOTE_RESULT && !m.request_vote_result.vote_granted &&
        !rguard__may_stand(&o->node)) {
        uint64_t term, vote;
        rguard_wal_meta_get(o->node.wal, &term, &vote);
        m.request_vote_result.term = MAX(m.request_vote_result.term, term);
    }
    return o->stock.send(io, req, &m, cb);
}

/* ---- its life -------------------------------------------------------------------------------- */

static int make_scratch(struct rguard_overlay *o)
{
    char path[PATH_MAX];
    return rguard__overlay_result(o, rguard__bundle_folder(o->dir, path), "use the directory");
}

static int io_init(struct raft_io *io, raft_id id, const char *address)
{
    struct rguard_overlay *o = rguard__overlay_of(io);
    o->id = id;
    int rv = make_scratch(o);
    rv = rv != 0 ? rv : o->stock.init(io, id, address);
    rguard__bundle_remove(o->dir);
    return rv;
}

static int io_start(struct raft_io *io, unsigned ms, raft_io_tick_cb tick, raft_io_recv_cb recv)
{
    struct rguard_overlay *o = rguard__overlay_of(io);
    o->tick = tick;
    o->recv = recv;
    int rv = rguard__overlay_result(o, rguard__overlay_attach(o), "start");
    rv = rv != 0 ? rv : make_scratch(o);
    rv = rv != 0 ? rv : o->stock.start(io, ms, on_tick, on_message);
    rguard__bundle_remove(o->dir);
    return rv;
}

static void on_closed(struct raft_io *io)
{
    rguard__overlay_release(rguard__overlay_of(io));
}

static void io_close(struct raft_io *io, raft_io_close_cb cb)
{
    struct rguard_overlay *o = rguard__overlay_of(io);
    o->closed = cb;
    rguard__overlay_detach(o);
    o->stock.close(io, on_closed);
}

int rguard__overlay_init(rguard_uv_init *stock_init, struct raft_io *io, uv_loop_t *loop,
                         const char *dir, struct raft_uv_transport *transport)
{
    char scratch[PATH_MAX];
    if (rguard__libraft_check(io->errmsg, sizeof io->errmsg) != 0) {
        fprintf(stderr, "raftguard: %s\n", io->errmsg);
        return RAFT_INVALID;
    }
    if (dir[0] == '\0') {
        return rguard__fail(io->errmsg, sizeof io->errmsg, RAFT_NOTFOUND, "no directory is named");
    }
    (void)rguard__bundle_path(dir, scratch); /* what is cut here is too long for raft_uv, too */
    int rv = stock_init(io, loop, scratch, transport);
    if (rv != 0) {
        return rv;
    }
    if (rguard__overlay_new(io, loop, dir) == NULL) {
        raft_uv_close(io);
        return rguard__fail(io->errmsg, sizeof io->errmsg, RAFT_NOMEM, "out of memory");
    }
    io->init = io_init;
    io->start = io_start;
    io->send = io_send;
    io->close = io_close;
    rguard__overlay_load_methods(io);
    rguard__overlay_log_methods(io);
    rguard__overlay_snapshot_methods(io);
    return 0;
}

int rguard_storage_init(struct raft_io *io, struct uv_loop_s *loop, const char *dir,
                        struct raft_uv_transport *transport)
{
    return rguard__overlay_init(raft_uv_init, io, loop, dir, transport);
}
