/* SPDX-License-Identifier: Apache-2.0 */
/* rguard_storage_init(), the raft_io methods for votes and entries, and the methods that stay
 * raft_uv's but pass through here.
 *
 * raft_uv needs a directory: it probes and tidies it when it is initialised, and newer versions
 * create segments there at the start. It gets a scratch folder that exists only during these two
 * calls. */
#include "guard/support/output.h"
#include "guard/support/testing.h"
#include "guard/violation/crash.h"
#include "raftlog/net/pool.h"
#include "raftlog/storage/bundle.h"
#include "raftlog/uv_storage/uv_storage.h"

#include <raftguard/storage.h>

#include <errno.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

static void detach(struct rguard_uv_storage *o);
static void storage_free(struct rguard_uv_storage *o);
static void set_log_methods(struct raft_io *io);
static struct rguard_uv_storage *storage_new(struct raft_io *io, uv_loop_t *loop, const char *dir);

/* ---- elections ------------------------------------------------------------------------------- */

/* Tells whether vote request @v may reach libraft: it asks for no second vote in this term, and the
 * candidate's log reaches as far as this node's did before it lost any entries (the vote floor). */
static bool may_vote(const struct rguard_uv_storage *o, const struct raft_request_vote *v)
{
    const struct rguard_log_end theirs = {v->last_log_term, v->last_log_index};
    uint64_t term, vote;
    rguard_wal_meta_get(o->node.wal, &term, &vote);
    /* The log would refuse a second vote (libraft defect D14), and libraft would then stop for
     * good. */
    const bool second = !v->pre_vote && v->term == term && vote != 0 && vote != v->candidate_id;
    return !second && rguard__may_vote_for(&o->node, theirs);
}

/* Withholds ticks from libraft while this node has lost entries and may not stand for election. A
 * follower uses ticks for nothing else. */
static void on_tick(struct raft_io *io)
{
    struct rguard_uv_storage *o = rguard__uv_storage_of(io);
    (void)rguard__pool_start(o->loop); /* raft_uv would have started it for its log. */
    if (o->tick != NULL && rguard__floor_allows_campaign(&o->node)) {
        o->tick(io);
    }
}

static void on_message(struct raft_io *io, struct raft_message *m)
{
    struct rguard_uv_storage *o = rguard__uv_storage_of(io);
    if (m->type == RAFT_IO_TIMEOUT_NOW && !rguard__floor_allows_campaign(&o->node)) {
        return;
    }
    if (m->type == RAFT_IO_REQUEST_VOTE) {
        if (!may_vote(o, &m->request_vote)) {
            return;
        }
        /* libraft forgets a dead leader only by standing for election, which this node may not. */
        m->request_vote.disrupt_leader |= !rguard__floor_allows_campaign(&o->node);
    }
    o->recv(io, m);
}

/* Puts this node's term into a refused vote while it may not stand, because the candidate would
 * learn a newer term in no other way (libraft defect D18). */
static int io_send(struct raft_io *io, struct raft_io_send *req, const struct raft_message *message,
                   raft_io_send_cb cb)
{
    struct rguard_uv_storage *o = rguard__uv_storage_of(io);
    struct raft_message m = *message;
    if (m.type == RAFT_IO_REQUEST_VOTE_RESULT && !m.request_vote_result.vote_granted &&
        !rguard__floor_allows_campaign(&o->node)) {
        uint64_t term, vote;
        rguard_wal_meta_get(o->node.wal, &term, &vote);
        m.request_vote_result.term = MAX(m.request_vote_result.term, term);
    }
    return o->stock.send(io, req, &m, cb);
}

/* ---- start and close ------------------------------------------------------------------------- */

static int make_scratch(struct rguard_uv_storage *o)
{
    char path[PATH_MAX];
    return rguard__uv_storage_result(o, rguard__files_folder(o->dir, path), "use the directory");
}

static int io_init(struct raft_io *io, raft_id id, const char *address)
{
    struct rguard_uv_storage *o = rguard__uv_storage_of(io);
    o->id = id;
    int rv = make_scratch(o);
    rv = rv != 0 ? rv : o->stock.init(io, id, address);
    rguard__files_remove(o->dir);
    return rv;
}

static int io_start(struct raft_io *io, unsigned ms, raft_io_tick_cb tick, raft_io_recv_cb recv)
{
    struct rguard_uv_storage *o = rguard__uv_storage_of(io);
    o->tick = tick;
    o->recv = recv;
    int rv = rguard__uv_storage_result(o, rguard__uv_storage_attach(o), "start");
    rv = rv != 0 ? rv : make_scratch(o);
    rv = rv != 0 ? rv : o->stock.start(io, ms, on_tick, on_message);
    rguard__files_remove(o->dir);
    if (rv != 0) {
        rguard__uv_storage_unguard(o, true);
    }
    return rv;
}

static void on_closed(struct raft_io *io)
{
    rguard__uv_storage_release(rguard__uv_storage_of(io));
}

static void io_close(struct raft_io *io, raft_io_close_cb cb)
{
    struct rguard_uv_storage *o = rguard__uv_storage_of(io);
    o->closed = cb;
    rguard__apply_guard_stop_restarts(&o->guard);
    detach(o);
    o->stock.close(io, on_closed);
}

static int check_heap(struct raft_io *io)
{
    bool misfits;
    (void)rguard__heap(&misfits);
    return misfits ? rguard__fail(io->errmsg, sizeof io->errmsg, -EINVAL, RGUARD__HEAP_MISFITS) : 0;
}

int rguard__uv_storage_init(rguard_uv_init *stock_init, struct raft_io *io, uv_loop_t *loop,
                            const char *dir, struct raft_uv_transport *transport)
{
    char scratch[PATH_MAX];
    if (rguard__libraft_check(io->errmsg, sizeof io->errmsg) != 0 || check_heap(io) != 0) {
        fprintf(stderr, "raftguard: %s\n", io->errmsg);
        return RAFT_INVALID;
    }
    if (rguard__replay_file() != NULL) {
        rguard__replay_end(NULL, RGUARD_REPLAY_IMPOSSIBLE,
                           "RGUARD_REPLAY is set, but a program for raft_uv has no bundles");
    }
    if (dir[0] == '\0') {
        return rguard__fail(io->errmsg, sizeof io->errmsg, RAFT_NOTFOUND, "no directory is named");
    }
    /* A path that is cut here is too long for raft_uv too. */
    (void)rguard__files_path(dir, scratch);
    int rv = stock_init(io, loop, scratch, transport);
    if (rv != 0) {
        return rv;
    }
    if (storage_new(io, loop, dir) == NULL) {
        raft_uv_close(io);
        return rguard__fail(io->errmsg, sizeof io->errmsg, RAFT_NOMEM, "out of memory");
    }
    io->init = io_init;
    io->start = io_start;
    io->send = io_send;
    io->close = io_close;
    rguard__uv_storage_load_methods(io);
    set_log_methods(io);
    rguard__uv_storage_snapshot_methods(io);
    return 0;
}

int rguard_storage_init(struct raft_io *io, struct uv_loop_s *loop, const char *dir,
                        struct raft_uv_transport *transport)
{
    return rguard__uv_storage_init(raft_uv_init, io, loop, dir, transport);
}

/* ---- the log --------------------------------------------------------------------------------- */

/* Invariant: an append that was accepted succeeds, or the process ends; only a close cancels
 * one. Otherwise libraft would go on with another log in memory than on disk (D1, D2). On a full
 * disk an append waits. */

/* A change is an append or, if @req is NULL, a truncation from index @from. */
struct rguard_log_change
{
    struct rguard_uv_storage *adapter;
    struct rguard_log_change *next;
    struct raft_io_append *req;
    uint64_t from;
    unsigned n;
    struct rguard_wal_record records[];
};

/* ---- the log on the event loop --------------------------------------------------------------- */

static void process(struct rguard_uv_storage *o)
{
    (void)rguard_wal_process(o->node.wal);
    rguard__uv_storage_abort_on(o, rguard_wal_poisoned(o->node.wal), "write the log");
    const bool full = rguard_wal_is_full(o->node.wal);
    if (full && !o->was_full) {
        rguard__say(&o->node, RGUARD_LOG_WARN, "%s: the disk is full, the log waits", o->dir);
    }
    o->was_full |= full;
    rguard__uv_storage_wake(o);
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

/* Work that is due at once uses an idle handle, because a timer that keeps setting itself to 0
 * would starve the loop. */
void rguard__uv_storage_wake(struct rguard_uv_storage *o)
{
    if (rguard__is_closing(&o->node)) {
        return;
    }
    const int ms = rguard_wal_timeout_ms(o->node.wal);
    (void)(ms == 0 ? uv_idle_start(&o->at_once, on_idle) : uv_idle_stop(&o->at_once));
    (void)(ms > 0 ? uv_timer_start(&o->later, on_timer, (uint64_t)ms, 0)
                  : uv_timer_stop(&o->later));
}

int rguard__uv_storage_attach(struct rguard_uv_storage *o)
{
    int rv = rguard__is_closing(&o->node) ? RGUARD_ECANCELED : rguard__uv_storage_open(o);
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
    rguard__uv_storage_wake(o);
    return 0;
}

static void on_handle_closed(uv_handle_t *handle)
{
    rguard__uv_storage_release(handle->data);
}

/* Closes the log's handles. Each holds a reference until libuv has closed it. */
static void detach(struct rguard_uv_storage *o)
{
    uv_handle_t *handles[] = {(void *)&o->readable, (void *)&o->later, (void *)&o->at_once};
    rguard__set_phase(&o->node, RGUARD_PHASE_CLOSING);
    for (size_t i = 0; i < sizeof handles / sizeof handles[0]; i++) {
        if (handles[i]->data != NULL) {
            o->users++;
            uv_close(handles[i], on_handle_closed);
        }
    }
}

void rguard__uv_storage_release(struct rguard_uv_storage *o)
{
    RGUARD_ASSERT(o->users > 0);
    struct raft_io *io = o->io;
    const raft_io_close_cb closed = o->closed;
    if (--o->users > 0) {
        return;
    }
    rguard__uv_storage_unguard(o, true);
    rguard__uv_storage_close(o);
    storage_free(o);
    if (closed != NULL) {
        closed(io);
    }
}

/* ---- entries --------------------------------------------------------------------------------- */

static void appended(void *change, int status)
{
    struct rguard_log_change *c = change;
    struct rguard_uv_storage *o = c->adapter;
    struct raft_io_append *req = c->req;
    if (!rguard__is_closing(&o->node)) {
        rguard__uv_storage_abort_on(o, status, "write the log");
        rguard__uv_storage_stored(o, c->records[c->n - 1].index);
    }
    o->was_full = false;
    free(c);
    req->cb(req, status == 0 ? 0 : RAFT_CANCELED);
}

/* Passes change @c to the log, and takes over its memory. */
static int carry_out(struct rguard_uv_storage *o, struct rguard_log_change *c)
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
    rguard__uv_storage_wake(o);
    return rv;
}

static int change(struct rguard_uv_storage *o, struct raft_io_append *req,
                  const struct raft_entry *entries, unsigned n, uint64_t from)
{
    int rv = rguard__uv_storage_attach(o);
    if (rv != 0) {
        return rv;
    }
    struct rguard_log_change *c = malloc(sizeof *c + n * sizeof c->records[0]);
    if (c == NULL) {
        return -ENOMEM;
    }
    *c = (struct rguard_log_change){.adapter = o, .req = req, .from = from, .n = n};
    for (unsigned i = 0; i < n; i++) {
        const struct raft_entry *e = &entries[i];
        c->records[i] = (struct rguard_wal_record){.term = e->term,
                                                   .type = e->type,
                                                   .len = (uint32_t)MIN(e->buf.len, UINT32_MAX),
                                                   .data = e->buf.base};
    }
    if (o->held_end == NULL) {
        return carry_out(o, c);
    }
    *o->held_end = c;
    o->held_end = &c->next;
    return 0;
}

void rguard__uv_storage_hold(struct rguard_uv_storage *o)
{
    o->held_end = &o->held;
}

void rguard__uv_storage_resume(struct rguard_uv_storage *o)
{
    o->held_end = NULL;
    for (struct rguard_log_change *c; (c = o->held) != NULL;) {
        o->held = c->next;
        rguard__uv_storage_abort_on(o, carry_out(o, c), "write the log");
    }
}

static int io_append(struct raft_io *io, struct raft_io_append *req,
                     const struct raft_entry entries[], unsigned n, raft_io_append_cb cb)
{
    struct rguard_uv_storage *o = rguard__uv_storage_of(io);
    req->cb = cb;
    return rguard__uv_storage_result(o, change(o, req, entries, n, 0), "append");
}

static int io_truncate(struct raft_io *io, raft_index from)
{
    struct rguard_uv_storage *o = rguard__uv_storage_of(io);
    return rguard__uv_storage_result(o, change(o, NULL, NULL, 0, from), "truncate the log");
}

/* ---- term and vote --------------------------------------------------------------------------- */

static int io_set_term(struct raft_io *io, raft_term next)
{
    struct rguard_uv_storage *o = rguard__uv_storage_of(io);
    int rv = rguard__uv_storage_attach(o);
    if (rv == 0) {
        uint64_t term, vote;
        rguard_wal_meta_get(o->node.wal, &term, &vote);
        rv = rguard_wal_meta_set(o->node.wal, next, next == term ? vote : 0);
        rguard__uv_storage_abort_on(o, rguard_wal_poisoned(o->node.wal), "store the term");
    }
    return rguard__uv_storage_result(o, rv, "store the term");
}

static int io_set_vote(struct raft_io *io, raft_id candidate)
{
    struct rguard_uv_storage *o = rguard__uv_storage_of(io);
    int rv = rguard__uv_storage_attach(o);
    if (rv == 0) {
        uint64_t term, vote;
        rguard_wal_meta_get(o->node.wal, &term, &vote);
        rv = rguard_wal_meta_set(o->node.wal, term, candidate);
        rguard__uv_storage_abort_on(o, rguard_wal_poisoned(o->node.wal), "store the vote");
    }
    return rguard__uv_storage_result(o, rv, "store the vote");
}

static void set_log_methods(struct raft_io *io)
{
    io->append = io_append;
    io->truncate = io_truncate;
    io->set_term = io_set_term;
    io->set_vote = io_set_vote;
}

/* ---- the adapters of this process, and how they report --------------------------------------- */

/* The adapters are kept in a list, because a struct raft_io has no field for another pointer:
 * `impl` is raft_uv's, and `data` is libraft's. */

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static struct rguard_uv_storage *all;

static void print(void *user, int level, const char *line)
{
    (void)user, (void)level;
    rguard__output((const char *[]){"raftguard: ", line, "\n"}, 3, false);
}

static struct rguard_uv_storage **link_to(const struct raft_io *io)
{
    struct rguard_uv_storage **at = &all;
    while (*at != NULL && (*at)->io != io) {
        at = &(*at)->next;
    }
    return at;
}

static struct rguard_uv_storage *storage_new(struct raft_io *io, uv_loop_t *loop, const char *dir)
{
    /* A program need not close a raft_io that it has never started, so an old adapter may be
     * left. */
    struct rguard_uv_storage *o = rguard__uv_storage_of(io);
    if (o != NULL && !o->on_loop) {
        rguard__uv_storage_unguard(o, false);
        storage_free(o);
    }
    o = malloc(sizeof *o);
    if (o == NULL) {
        return NULL;
    }
    *o = (struct rguard_uv_storage){.io = io,
                                    .stock = *io,
                                    .loop = loop,
                                    .node.opt = {.dir = o->dir, .log = print},
                                    .storage.node = &o->node,
                                    .users = 1};
    rguard__set_phase(&o->node, RGUARD_PHASE_RUNNING);
    snprintf(o->dir, sizeof o->dir, "%s", dir);
    for (size_t n = strlen(o->dir); n > 1 && o->dir[n - 1] == '/'; n--) {
        o->dir[n - 1] = '\0';
    }
    pthread_mutex_lock(&lock);
    o->next = all;
    all = o;
    pthread_mutex_unlock(&lock);
    return o;
}

struct rguard_uv_storage *rguard__uv_storage_of(const struct raft_io *io)
{
    pthread_mutex_lock(&lock);
    struct rguard_uv_storage *o = *link_to(io);
    pthread_mutex_unlock(&lock);
    return o;
}

static void storage_free(struct rguard_uv_storage *o)
{
    pthread_mutex_lock(&lock);
    RGUARD_ASSERT(*link_to(o->io) != NULL);
    *link_to(o->io) = o->next;
    pthread_mutex_unlock(&lock);
    free(o);
}

static int in_librafts_terms(int rv)
{
    switch (rv) {
        case -ENOMEM:
            return RAFT_NOMEM;
        case -ENOSPC:
            return RAFT_NOSPACE;
        case -ENOENT:
            return RAFT_NOTFOUND;
        case -EACCES:
            return RAFT_UNAUTHORIZED;
        case -EINVAL:
        case -ENOTDIR:
            return RAFT_INVALID;
        case RGUARD_ETOOBIG:
            return RAFT_TOOBIG;
        case RGUARD_ECANCELED:
            return RAFT_CANCELED;
        case RGUARD_ECORRUPT:
        case RGUARD_ECHECKSUM:
        case RGUARD_ESUSPECT:
            return RAFT_CORRUPT;
        default:
            return RAFT_IOERR;
    }
}

int rguard__uv_storage_result(struct rguard_uv_storage *o, int rv, const char *doing)
{
    if (rv == 0) {
        return 0;
    }
    if (o->why[0] == '\0') {
        rguard__fail(o->why, sizeof o->why, rv, "%s: cannot %s: %s", o->dir, doing,
                     rguard_strerror(rv));
    }
    print(NULL, RGUARD_LOG_ERROR, o->why);
    rguard__fail(o->io->errmsg, sizeof o->io->errmsg, rv, "%s", o->why);
    o->why[0] = '\0';
    return in_librafts_terms(rv);
}

void rguard__uv_storage_abort_on(struct rguard_uv_storage *o, int rv, const char *doing)
{
    if (rv != 0) {
        rguard__output_ending();
        (void)rguard__uv_storage_result(o, rv, doing);
        rguard__abort_on_purpose();
    }
}

void rguard__uv_storage_stored(struct rguard_uv_storage *o, uint64_t index)
{
    const struct rguard_log_end end = {rguard__wal_term(o->node.wal, index), index};
    if (rguard__has_floor(&o->node) && rguard__floor_is_reached(&o->node, end)) {
        rguard__uv_storage_abort_on(o, rguard__floor_lift(&o->node), "note that the log is intact");
        rguard__say(&o->node, RGUARD_LOG_WARN, "log: intact again at entry %llu",
                    (unsigned long long)index);
    }
}
