/* SPDX-License-Identifier: Apache-2.0 */
/* A connection's life: the lookup of its host name, dialling, its deadline and its end.
 *
 *     dialled:   RESOLVING -> CONNECTING -> HANDSHAKING -> READY      and from each -> ENDED
 *     accepted:                             HANDSHAKING -> READY
 *
 * Invariant: a connection's role is told of the end exactly once, and at once. The memory is freed
 * later, when libuv has closed the socket. */
#include "raftlog/net/transport.h"

#include "guard/support/support.h"
#include "guard/support/testing.h"

#include <raftguard/failpoint.h>

#include <errno.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* While any connection has a deadline, the deadlines are checked at this interval. */
#define DEADLINES_EVERY_MS 100u
/* A write buffer of up to this size is kept for the next frame. */
#define KEEP_BUFFER (256u * 1024u)

static void abandon_lookup(struct connection *conn);

/* Returns the pointer in the transport's list that points to @conn, or the list's end if @conn
 * is NULL. */
static struct connection **place_of(struct transport *c, const struct connection *conn)
{
    struct connection **at = &c->connections;
    while (*at != conn) {
        at = &(*at)->next;
    }
    return at;
}

struct connection *rguard__connection_new(struct transport *c, const struct connection_role *role)
{
    struct connection *conn = malloc(sizeof *conn);
    if (conn == NULL) {
        return NULL;
    }
    *conn = (struct connection){
        .c = c, .role = role, .began_ms = uv_now(c->loop), .session.tls = c->tls};
    conn->waiting_end = &conn->waiting;
    uv_tcp_init(c->loop, &conn->tcp);
    conn->tcp.data = conn;
    *place_of(c, NULL) = conn;
    c->refs++;
    return conn;
}

/* ---- the end --------------------------------------------------------------------------------- */

void rguard__write_buffer_done(struct write_buffer *p, int status)
{
    struct transport *c = p->connection->c;
    RGUARD_ASSERT(p->connection->queued >= p->counts && !p->writing);
    p->connection->queued -= p->counts;
    if (p->cap > KEEP_BUFFER) {
        free(p->bytes);
        p->bytes = NULL;
        p->cap = 0;
    }
    p->next = c->free_buffers;
    c->free_buffers = p;
    if (p->sent != NULL) {
        p->sent(p->user, status);
    }
}

void rguard__tell_senders(struct transport *c)
{
    struct write_buffer *next = c->written;
    c->written = NULL;
    c->written_end = &c->written;
    for (struct write_buffer *p = next; p != NULL; p = next) {
        next = p->next;
        rguard__write_buffer_done(p, 0);
    }
}

static void on_socket_closed(uv_handle_t *h)
{
    struct connection *conn = h->data;
    struct transport *c = conn->c;
    if (conn->state != CONN_ENDED) {
        uv_tcp_init(c->loop, &conn->tcp);
        conn->redial(conn);
        return;
    }
    rguard__tell_senders(c);
    while (conn->waiting != NULL) {
        struct write_buffer *p = conn->waiting;
        conn->waiting = p->next;
        rguard__write_buffer_done(p, UV_ECANCELED);
    }
    RGUARD_TEST_ASSERT(conn->lookup == NULL && conn->queued == 0);
    *place_of(c, conn) = conn->next;
    rguard__session_free(&conn->session);
    free(conn->buf);
    free(conn);
    rguard__transport_unref(c);
}

/* Closes the socket of @conn. A connection that has not ended then goes on with its
 * redial callback. */
static void close_socket(struct connection *conn)
{
    conn->deadline_ms = 0;
    if (!uv_is_closing((uv_handle_t *)&conn->tcp)) {
        uv_close((uv_handle_t *)&conn->tcp, on_socket_closed);
    }
}

void rguard__connection_end(struct connection *conn)
{
    if (conn == NULL || conn->state == CONN_ENDED) {
        return;
    }
    conn->state = CONN_ENDED;
    abandon_lookup(conn);
    close_socket(conn);
    if (conn->role->ended != NULL) {
        conn->role->ended(conn);
    }
}

/* For the rate limit of warnings, all unidentified incoming connections count as one, so that they
 * can neither flood the log messages nor crowd out the warnings about peers. */
void rguard__connection_fail(struct connection *conn, const char *why)
{
    const char *who = conn->session.is_client || conn->peer != NULL ? conn->address : "";
    char peer[32] = "";
    if (conn->peer != NULL) {
        snprintf(peer, sizeof peer, "peer %llu at ", (unsigned long long)conn->peer->id);
    }
    if (conn->state != CONN_ENDED && rguard__transport_should_warn(conn->c, who, why)) {
        rguard__transport_say(conn->c, RGUARD_LOG_WARN, "connection %s %s%s dropped: %s",
                              conn->session.is_client ? "to" : "from", peer, conn->address, why);
    }
    conn->failure = why;
    rguard__connection_end(conn);
}

void rguard__connection_reject(struct connection *conn, const char *why)
{
    conn->c->bad_frames++;
    rguard__connection_fail(conn, why);
}

/* ---- deadlines ------------------------------------------------------------------------------- */

static void on_deadlines(uv_timer_t *t);

static void watch_deadlines(struct transport *c)
{
    if (!c->closing && !uv_is_active((uv_handle_t *)&c->deadlines)) {
        uv_timer_start(&c->deadlines, on_deadlines, DEADLINES_EVERY_MS, 0);
    }
}

static void on_deadlines(uv_timer_t *t)
{
    struct transport *c = t->data;
    for (struct connection *conn = c->connections; conn != NULL; conn = conn->next) {
        if (conn->deadline_ms == 0) {
            continue;
        }
        if (conn->deadline_ms > uv_now(c->loop)) {
            watch_deadlines(c);
        } else if (conn->state == CONN_CONNECTING) {
            close_socket(conn);
        } else {
            rguard__connection_fail(conn, "timed out");
        }
    }
}

void rguard__connection_deadline(struct connection *conn, unsigned ms)
{
    uv_update_time(conn->c->loop);
    conn->deadline_ms = uv_now(conn->c->loop) + ms;
    watch_deadlines(conn->c);
}

/* ==== looking up a host name ================================================================== */

/* Each host name is looked up on a thread of its own. In libuv's pool, a resolver that does not
 * answer would hold up snapshots and the closing of the replica. The thread shares no memory with
 * the loop. Request and result go through a socket pair, so either side can leave at any time.
 * If no thread can be made, the pool takes one lookup at a time, so that peers stay reachable. */

/* The process runs at most this many host name lookups at a time, abandoned ones included. */
#define MAX_THREADS 128u

/* The loop's side of a lookup that is under way. */
struct lookup
{
    uv_poll_t poll;
    int fd;
    struct transport *c;
    struct connection *connection;
    void (*done)(struct connection *conn);
};

static atomic_uint threads;
static atomic_bool pool_resolves;

/* ---- the thread ------------------------------------------------------------------------------ */

static void resolve(void *descriptor)
{
    int fd = (int)(intptr_t)descriptor;
    char address[RGUARD_MAX_ADDRESS];
    struct rguard_endpoints found;
    if (recv(fd, address, sizeof address, 0) == (ssize_t)sizeof address) {
        rguard__address_resolve(address, &found);
        (void)send(fd, &found, sizeof found, MSG_NOSIGNAL);
    }
    close(fd);
}

static void *run_thread(void *descriptor)
{
    rguard__unblock_faults();
    resolve(descriptor);
    threads--;
    return NULL;
}

/* Starts a lookup thread on the socket @fd. The thread blocks all signals, which are
 * the program's. */
static int start_thread(int fd)
{
    sigset_t all, before;
    pthread_t thread;
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    int error = threads++ < MAX_THREADS
                    ? pthread_create(&thread, NULL, run_thread, (void *)(intptr_t)fd)
                    : EAGAIN;
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    if (error != 0) {
        threads--;
        return -error;
    }
    pthread_detach(thread);
    return 0;
}

static void leave_pool(void *descriptor)
{
    (void)descriptor;
    pool_resolves = false;
}

/* Has a new thread answer on the socket @fd, or else the pool. That is spared if the resolver hangs already. */
static int start_resolver(struct transport *c, int fd)
{
    int rv = start_thread(fd);
    if (rv != 0 && threads == 0 && !atomic_exchange(&pool_resolves, true)) {
        rv = c->base.ops->work(&c->base, resolve, leave_pool, (void *)(intptr_t)fd);
        pool_resolves = rv == 0;
    }
    return rv;
}

/* Starts the lookup of the address of @conn. Returns the descriptor on which the result will
 * arrive, or a negative error. */
static int ask(const struct connection *conn)
{
    int pair[2];
    if (socketpair(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0, pair) != 0) {
        return -errno;
    }
    int rv = send(pair[0], conn->address, sizeof conn->address, 0) < 0
                 ? -errno
                 : start_resolver(conn->c, pair[1]);
    if (rv != 0) {
        close(pair[0]);
        close(pair[1]);
        return rv;
    }
    return pair[0];
}

/* ---- the loop -------------------------------------------------------------------------------- */

static void on_closed(uv_handle_t *h)
{
    struct lookup *k = h->data;
    struct transport *c = k->c;
    close(k->fd);
    free(k);
    rguard__transport_unref(c);
}

static void abandon_lookup(struct connection *conn)
{
    if (conn->lookup != NULL) {
        uv_close((uv_handle_t *)&conn->lookup->poll, on_closed);
        conn->lookup = NULL;
    }
}

static void on_answer(uv_poll_t *poll, int status, int events)
{
    struct lookup *k = poll->data;
    struct connection *conn = k->connection;
    (void)status;
    (void)events;
    if (recv(k->fd, &conn->endpoints, sizeof conn->endpoints, 0) !=
        (ssize_t)sizeof conn->endpoints) {
        conn->endpoints = (struct rguard_endpoints){.error = EAI_AGAIN};
    }
    abandon_lookup(conn);
    k->done(conn);
}

/* Looks up the address of @conn. @done runs once its endpoints are filled in, unless the lookup has
 * been abandoned. */
static int begin_lookup(struct connection *conn, void (*done)(struct connection *conn))
{
    RGUARD_ASSERT(conn->lookup == NULL);
    int fd = ask(conn);
    if (fd < 0) {
        return fd;
    }
    struct lookup *k = malloc(sizeof *k);
    if (k == NULL || uv_poll_init(conn->c->loop, &k->poll, fd) != 0) {
        free(k);
        close(fd);
        return -ENOMEM;
    }
    k->poll.data = conn->lookup = k;
    k->fd = fd;
    k->c = conn->c;
    k->connection = conn;
    k->done = done;
    conn->c->refs++;
    return uv_poll_start(&k->poll, UV_READABLE, on_answer);
}

/* ==== dialling ================================================================================ */

/* A host name is looked up anew for every connection, and its endpoints are tried in turn. */

/* An attempt to connect gets this many ms, the time for two SYNs. The kernel sends further ones
 * ever more rarely, so a path that has come back would lie unused. */
#define CONNECT_MS 2000u

static void on_connected(uv_connect_t *req, int status)
{
    struct connection *conn = req->handle->data;
    if (uv_is_closing((uv_handle_t *)&conn->tcp)) {
        return;
    }
    if (RGUARD_FP_IF("raftlog/connect", "a connection to a peer fails")) {
        status = UV_ECONNREFUSED;
    }
    if (status == 0) {
        conn->accepted = true;
        rguard__connection_established(conn);
        return;
    }
    conn->dial_error = status;
    conn->met_refusal = conn->met_refusal || status == UV_ECONNREFUSED;
    close_socket(conn);
}

static void give_up(struct connection *conn)
{
    if (rguard__transport_should_warn(conn->c, conn->address, "unreachable")) {
        rguard__transport_say(conn->c, RGUARD_LOG_INFO, "cannot reach %s: %s", conn->address,
                              uv_strerror(conn->dial_error));
    }
    conn->refused = conn->met_refusal;
    rguard__connection_end(conn);
}

/* Some distributions map a machine's own name to a loopback address. */
static void say_if_hidden(const struct connection *conn)
{
    struct transport *c = conn->c;
    if (c->loopback[0] != '\0' && !c->hides && !rguard__all_loopback(&conn->endpoints)) {
        c->hides = true;
        rguard__transport_say(
            c, RGUARD_LOG_ERROR,
            "this node listens on the loopback address %s, where %s, on another machine, "
            "cannot reach it: correct what %s resolves to, or set bind",
            c->loopback, conn->address, c->cfg.address);
    }
}

static void try_next(struct connection *conn)
{
    if (conn->tried == conn->endpoints.n) {
        give_up(conn);
        return;
    }
    RGUARD_ASSERT(conn->tried < conn->endpoints.n && conn->state != CONN_ENDED);
    say_if_hidden(conn);
    conn->state = CONN_CONNECTING;
    conn->dial_error = UV_ETIMEDOUT;
    rguard__connection_deadline(conn, CONNECT_MS);
    int rv = uv_tcp_connect(&conn->connect, &conn->tcp, &conn->endpoints.at[conn->tried++].any,
                            on_connected);
    if (rv != 0) {
        conn->dial_error = rv;
        close_socket(conn);
    }
}

static void on_resolved(struct connection *conn)
{
    if (conn->endpoints.n == 0) {
        rguard__connection_fail(conn, gai_strerror(conn->endpoints.error));
    } else if (!rguard__transport_allows(conn->c, &conn->endpoints)) {
        rguard__connection_fail(conn, "its address " NOT_LOOPBACK);
    } else {
        try_next(conn);
    }
}

struct connection *rguard__connection_dial(struct transport *c, const struct connection_role *role,
                                           const char *address)
{
    struct connection *conn = rguard__connection_new(c, role);
    if (conn == NULL) {
        return NULL;
    }
    strcpy(conn->address, address);
    conn->session.is_client = true;
    conn->redial = try_next;
    if (rguard__address_parse(address, &conn->endpoints) == 0 && conn->endpoints.n > 0) {
        try_next(conn);
        return conn;
    }
    conn->dial_error = begin_lookup(conn, on_resolved);
    if (conn->dial_error != 0) {
        close_socket(conn);
    }
    return conn;
}
