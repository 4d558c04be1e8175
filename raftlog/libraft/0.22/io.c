/* SPDX-License-Identifier: Apache-2.0 */
/* The raft_io that the legacy layer of libraft 0.22 is given, in front of that of replica/. The
 * core has moved on by the time it is called, so no error may be returned: an error is either
 * undone here, or ends the process. */
#include "raftlog/libraft/0.22/adapter.h"

#include <sys/param.h>

/* ---- messages -------------------------------------------------------------------------------- */

/* Sets the index in the answer to a message of an older term, which libraft leaves uninitialised
 * (D35). */
static void define_index(const struct rguard_libraft *lr, struct raft_append_entries_result *a)
{
    if (lr->adapter.stale) {
        a->last_log_index = a->rejected != 0 ? rguard__log_last(lr->raft) : 0;
    }
}

/* Messages are dropped during raft_start(), where the only voter would send in a term that it
 * has not won (D16). */
static int io_send(struct raft_io *io, struct raft_io_send *req, const struct raft_message *message,
                   raft_io_send_cb cb)
{
    struct rguard_libraft *lr = rguard__adapted(io);
    struct raft_message m = *message;
    if (m.type == RAFT_APPEND_ENTRIES_RESULT) {
        define_index(lr, &m.append_entries_result);
    }
    if (lr->recv_cb == NULL || lr->io.send(&lr->io, req, &m, cb) != 0) {
        cb(req, RAFT_NOCONNECTION);
    }
    return 0;
}

/* ---- entries --------------------------------------------------------------------------------- */

/* This wraps one append request of the legacy layer. */
struct append
{
    struct raft_io_append own, *req;
    raft_io_append_cb cb;
    raft_term term; /* The append began in this term. */
    raft_index last;
};

/* libraft calls this before every append, even if there is nothing to truncate. */
static int io_truncate(struct raft_io *io, raft_index index)
{
    struct rguard_libraft *lr = rguard__adapted(io);
    if (index <= lr->adapter.last) {
        /* After a failure, this loop step ends the process. */
        (void)lr->io.truncate(&lr->io, index);
    }
    return 0;
}

/* Tells whether entry @index has a majority once the leader's own copy is counted. */
static bool own_copy_decides(const struct raft *r, raft_index index)
{
    unsigned holders = 0;
    for (unsigned i = 0; i < r->configuration.n; i++) {
        const struct raft_server *s = &r->configuration.servers[i];
        holders += s->role == RAFT_VOTER &&
                   (s->id == r->id || r->leader_state.progress[i].match_index >= index);
    }
    return rguard__is_majority(&r->configuration, holders);
}

/* D42: for each entry that it has stored, a leader counts the copies of all uncommitted ones, so
 * a batch takes quadratic time. Where that count cannot commit anything, this function skips the
 * core: the legacy layer only releases the entries, as it does during a snapshot from the
 * leader. */
static void note_quietly(struct raft *r, const struct append *a)
{
    struct raft_progress *self = rguard__peer(r, r->id);
    r->last_stored = a->last;
    if (self != NULL) {
        self->match_index = a->last;
    }
    r->legacy.snapshot_install = true;
    a->cb(a->req, 0);
    r->legacy.snapshot_install = false;
}

static void appended(struct raft_io_append *own, int status)
{
    const struct append a = *(struct append *)own;
    struct rguard_libraft *lr = own->data;
    struct raft *r = lr->raft;
    raft_free(own);
    rguard__legacy_enter(lr);
    if (status == 0 && r->state == RAFT_LEADER && r->current_term == a.term &&
        !own_copy_decides(r, r->last_stored + 1)) {
        note_quietly(r, &a);
    } else {
        a.cb(a.req, status);
    }
    (void)rguard__legacy_leave(lr);
}

/* Corrects the index of a configuration among the last @n entries (D32). A follower files it
 * under the first index of the message that brought it. It would then keep the configuration
 * when the entry is truncated, and never see it committed. */
static void place_configuration(struct raft *r, unsigned n)
{
    const raft_index last = rguard__log_last(r);
    const raft_index index = rguard__log_configuration(r, last - n + 1, last);
    if (index != 0) {
        r->configuration_uncommitted_index = index;
    }
}

/* Undoes a refused role change in the core. raft_assign() restores the role itself, and the
 * legacy layer drops the entry but leaks its data. */
static void take_back_role(struct raft *r, const struct raft_entry *e)
{
    struct raft_trail *t = &r->trail;
    const unsigned newest = (t->back + t->size - 1) % t->size;
    const raft_index last = --t->records[newest].index;
    if (last == t->offset || rguard__log_term(r, last) != e->term) {
        t->back = newest;
    }
    for (unsigned i = 0; i < r->configuration.n; i++) {
        struct raft_progress *p = &r->leader_state.progress[i];
        p->next_index = MIN(p->next_index, last + 1);
    }
    r->configuration_uncommitted_index = 0;
    raft_free(e->buf.base);
}

static int io_append(struct raft_io *io, struct raft_io_append *req,
                     const struct raft_entry entries[], unsigned n, raft_io_append_cb cb)
{
    struct rguard_libraft *lr = rguard__adapted(io);
    struct append *a = raft_malloc(sizeof *a);
    if (a == NULL) {
        rguard__node_end(lr->node, RGUARD_END_NO_MEMORY);
    }
    rguard__substitute_commands(lr, req, &entries, &n);
    *a = (struct append){{.data = lr}, req, cb, lr->raft->current_term, rguard__log_last(lr->raft)};
    place_configuration(lr->raft, n);
    int rv = lr->io.append(&lr->io, &a->own, entries, n, appended);
    if (rv == 0) {
        return 0;
    }
    raft_free(a);
    if (rv == RAFT_BADROLE) {
        take_back_role(lr->raft, entries);
        return rv;
    }
    if (rguard__may(lr->node, RGUARD_MAY_STORE)) {
        rguard__node_end(lr->node, RGUARD_END_LIBRAFT_KEEPS_ENTRY);
    }
    return 0; /* This loop step ends the process. */
}

/* ---- a snapshot from the leader -------------------------------------------------------------- */

static void installed(struct raft_io_snapshot_put *own, int status)
{
    struct raft *r = RGUARD_OWNER(own, struct raft, snapshot._put);
    struct raft_io_snapshot_put *req = own->data;
    own->data = NULL;
    rguard__legacy_enter(rguard__adapted(r->io));
    req->cb(req, r->legacy.closing ? RAFT_CANCELED : status);
    (void)rguard__legacy_leave(rguard__adapted(r->io));
}

static int io_install(struct raft_io *io, unsigned trailing, struct raft_io_snapshot_put *req,
                      const struct raft_snapshot *s, raft_io_snapshot_put_cb cb)
{
    struct rguard_libraft *lr = rguard__adapted(io);
    req->cb = cb;
    RGUARD_RAFT_PUT(lr->raft).data = req;
    if (lr->io.snapshot_put(&lr->io, trailing, &RGUARD_RAFT_PUT(lr->raft), s, installed) != 0) {
        rguard__node_end(lr->node, RGUARD_END_INSTALL_NOT_STORED);
    }
    return 0;
}

/* ---- the clock, and the end ------------------------------------------------------------------ */

/* Returns a time that never steps back. libraft asserts that, and the simulator's clock may. */
static raft_time io_time(struct raft_io *io)
{
    struct rguard_libraft *lr = rguard__adapted(io);
    const raft_time now = lr->io.time(&lr->io);
    return MAX(now, lr->raft->now);
}

static void io_close(struct raft_io *io, raft_io_close_cb cb)
{
    struct rguard_libraft *lr = rguard__adapted(io);
    lr->raft->state = RAFT_UNAVAILABLE;
    lr->io.close(&lr->io, cb);
}

void rguard__adapt_io(struct rguard_libraft *lr)
{
    struct raft_io *io = &lr->adapter.io;
    lr->io.data = lr->raft;
    *io = lr->io;
    io->send = io_send;
    io->truncate = io_truncate;
    io->append = io_append;
    io->snapshot_put = io_install;
    io->time = io_time;
    io->close = io_close;
}
