/* SPDX-License-Identifier: Apache-2.0 */
/* A connection's life: the lookup of its host name, dialling, its deadline and its end.
 *
 *     dialled:   RESOLVING -> CONNECTING -> HANDSHAKING -> READY      and from each -> ENDED
 *     accepted:                             HANDSHAKING -> READY
 *
 * Invariant: a connection's role is told of the end exactly once, and at once. The memory is freed
 * later, when libuv has closed the socket. */
#include "raftlog/net/channel_uv.h"

#include <raftguard/failpoint.h>
#include <raftguard/testing.h>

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

static void abandon_lookup(struct link *l);

/* Returns the pointer in the transport's list that points to @l, or the list's end if @l
 * is NULL. */
static struct link **place_of(struct uvc *c, const struct link *l)
{
    struct link **at = &c->links;
    while (*at != l) {
        at = &(*at)->next;
    }
    return at;
}

struct link *rguard__link_new(struct uvc *c, const struct link_role *role)
{
    struct link *l = malloc(sizeof *l);
    if (l == NULL) {
        return NULL;
    }
    *l = (struct link){.c = c, .role = role, .began_ms = uv_now(c->loop), .session.tls = c->tls};
    l->waiting_end = &l->waiting;
    uv_tcp_init(c->loop, &l->tcp);
    l->tcp.data = l;
    *place_of(c, NULL) = l;
    c->refs++;
    return l;
}

/* ---- the end --------------------------------------------------------------------------------- */

void rguard__parcel_done(struct parcel *p, int status)
{
    struct uvc *c = p->link->c;
    RGUARD_ASSERT(p->link->queued >= p->counts && !p->writing);
    p->link->queued -= p->counts;
    if (p->cap > KEEP_BUFFER) {
        free(p->bytes);
        p->bytes = NULL;
        p->cap = 0;
    }
    p->next = c->free_parcels;
    c->free_parcels = p;
    if (p->sent != NULL) {
        p->sent(p->user, status);
    }
}

static void on_socket_closed(uv_handle_t *h)
{
    struct link *l = h->data;
    struct uvc *c = l->c;
    if (l->state != LINK_ENDED) {
        uv_tcp_init(c->loop, &l->tcp);
        l->redial(l);
        return;
    }
    while (l->waiting != NULL) {
        struct parcel *p = l->waiting;
        l->waiting = p->next;
        rguard__parcel_done(p, UV_ECANCELED);
    }
    RGUARD_TEST_ASSERT(l->lookup == NULL && l->queued == 0);
    *place_of(c, l) = l->next;
    rguard__session_free(&l->session);
    free(l->buf);
    free(l);
    rguard__uvc_unref(c);
}

/* Closes the socket of @l. A connection that has not ended then goes on with its
 * redial callback. */
static void close_socket(struct link *l)
{
    l->deadline_ms = 0;
    if (!uv_is_closing((uv_handle_t *)&l->tcp)) {
        uv_close((uv_handle_t *)&l->tcp, on_socket_closed);
    }
}

void rguard__link_end(struct link *l)
{
    if (l == NULL || l->state == LINK_ENDED) {
        return;
    }
    l->state = LINK_ENDED;
    abandon_lookup(l);
    close_socket(l);
    if (l->role->ended != NULL) {
        l->role->ended(l);
    }
}

/* For the rate limit all strangers count as one, so that they can neither fill the log nor crowd
 * the warnings about peers out of it. */
void rguard__link_fail(struct link *l, const char *why)
{
    const char *who = l->session.calls || l->peer != NULL ? l->address : "";
    char peer[32] = "";
    if (l->peer != NULL) {
        snprintf(peer, sizeof peer, "peer %llu at ", (unsigned long long)l->peer->id);
    }
    if (l->state != LINK_ENDED && rguard__uvc_is_news(l->c, who, why)) {
        rguard__uvc_say(l->c, RGUARD_LOG_WARN, "connection %s %s%s dropped: %s",
                        l->session.calls ? "to" : "from", peer, l->address, why);
    }
    rguard__link_end(l);
}

void rguard__link_reject(struct link *l, const char *why)
{
    l->c->bad_frames++;
    rguard__link_fail(l, why);
}

/* ---- deadlines ------------------------------------------------------------------------------- */

static void on_deadlines(uv_timer_t *t);

static void watch_deadlines(struct uvc *c)
{
    if (!c->closing && !uv_is_active((uv_handle_t *)&c->deadlines)) {
        uv_timer_start(&c->deadlines, on_deadlines, DEADLINES_EVERY_MS, 0);
    }
}

static void on_deadlines(uv_timer_t *t)
{
    struct uvc *c = t->data;
    for (struct link *l = c->links; l != NULL; l = l->next) {
        if (l->deadline_ms == 0) {
            continue;
        }
        if (l->deadline_ms > uv_now(c->loop)) {
            watch_deadlines(c);
        } else if (l->state == LINK_CONNECTING) {
            close_socket(l);
        } else {
            rguard__link_fail(l, "timed out");
        }
    }
}

void rguard__link_deadline(struct link *l, unsigned ms)
{
    uv_update_time(l->c->loop);
    l->deadline_ms = uv_now(l->c->loop) + ms;
    watch_deadlines(l->c);
}

/* ==== looking up a host name ================================================================== */

/* Each host name is looked up on a thread of its own. In libuv's pool, a resolver that does not
 * answer would hold up snapshots and the closing of the replica. The thread shares no memory with
 * the loop. Request and result go through a socket pair, so either side can leave at any time. */

/* The process runs at most so many lookups, abandoned ones included. */
#define MAX_THREADS 128u

/* The loop's side of a lookup that is under way. */
struct lookup
{
    uv_poll_t poll;
    int fd;
    struct uvc *c;
    struct link *link;
    void (*done)(struct link *l);
};

static atomic_uint threads;

/* ---- the thread ------------------------------------------------------------------------------ */

static void *resolve(void *descriptor)
{
    int fd = (int)(intptr_t)descriptor;
    char address[RGUARD_MAX_ADDRESS];
    struct rguard_endpoints found;
    if (recv(fd, address, sizeof address, 0) == (ssize_t)sizeof address) {
        rguard__address_resolve(address, &found);
        (void)send(fd, &found, sizeof found, MSG_NOSIGNAL);
    }
    close(fd);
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
                    ? pthread_create(&thread, NULL, resolve, (void *)(intptr_t)fd)
                    : EAGAIN;
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    if (error != 0) {
        threads--;
        return -error;
    }
    pthread_detach(thread);
    return 0;
}

/* Starts the lookup of the address of @l. Returns the descriptor on which the result will arrive,
 * or a negative error. */
static int ask(const struct link *l)
{
    int pair[2];
    if (socketpair(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0, pair) != 0) {
        return -errno;
    }
    int rv = send(pair[0], l->address, sizeof l->address, 0) < 0 ? -errno : start_thread(pair[1]);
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
    struct uvc *c = k->c;
    close(k->fd);
    free(k);
    rguard__uvc_unref(c);
}

static void abandon_lookup(struct link *l)
{
    if (l->lookup != NULL) {
        uv_close((uv_handle_t *)&l->lookup->poll, on_closed);
        l->lookup = NULL;
    }
}

static void on_answer(uv_poll_t *poll, int status, int events)
{
    struct lookup *k = poll->data;
    struct link *l = k->link;
    (void)status;
    (void)events;
    if (recv(k->fd, &l->endpoints, sizeof l->endpoints, 0) != (ssize_t)sizeof l->endpoints) {
        l->endpoints = (struct rguard_endpoints){.error = EAI_AGAIN};
    }
    abandon_lookup(l);
    k->done(l);
}

/* Looks up the address of @l. @done runs once its endpoints are filled in, unless the lookup has
 * been abandoned. */
static int begin_lookup(struct link *l, void (*done)(struct link *l))
{
    RGUARD_ASSERT(l->lookup == NULL);
    int fd = ask(l);
    if (fd < 0) {
        return fd;
    }
    struct lookup *k = malloc(sizeof *k);
    if (k == NULL || uv_poll_init(l->c->loop, &k->poll, fd) != 0) {
        free(k);
        close(fd);
        return -ENOMEM;
    }
    k->poll.data = l->lookup = k;
    k->fd = fd;
    k->c = l->c;
    k->link = l;
    k->done = done;
    l->c->refs++;
    return uv_poll_start(&k->poll, UV_READABLE, on_answer);
}

/* ==== dialling ================================================================================ */

/* A host name is looked up anew for every connection, and its endpoints are tried in turn. */

/* An attempt to connect gets the time for two SYNs. The kernel sends further ones ever more rarely,
 * so a path that has come back would lie unused. */
#define CONNECT_MS 2000u

static void on_connected(uv_connect_t *req, int status)
{
    struct link *l = req->handle->data;
    if (uv_is_closing((uv_handle_t *)&l->tcp)) {
        return;
    }
    if (RGUARD_FP_IF("raftlog/connect", "a connection to a peer fails")) {
        status = UV_ECONNREFUSED;
    }
    if (status == 0) {
        l->accepted = true;
        rguard__link_connected(l);
        return;
    }
    l->dial_error = status;
    close_socket(l);
}

static void give_up(struct link *l)
{
    if (rguard__uvc_is_news(l->c, l->address, "unreachable")) {
        rguard__uvc_say(l->c, RGUARD_LOG_INFO, "cannot reach %s: %s", l->address,
                        uv_strerror(l->dial_error));
    }
    rguard__link_end(l);
}

static void try_next(struct link *l)
{
    if (l->tried == l->endpoints.n) {
        give_up(l);
        return;
    }
    RGUARD_ASSERT(l->tried < l->endpoints.n && l->state != LINK_ENDED);
    l->state = LINK_CONNECTING;
    l->dial_error = UV_ETIMEDOUT;
    rguard__link_deadline(l, CONNECT_MS);
    int rv = uv_tcp_connect(&l->connect, &l->tcp, &l->endpoints.at[l->tried++].any, on_connected);
    if (rv != 0) {
        l->dial_error = rv;
        close_socket(l);
    }
}

static void on_resolved(struct link *l)
{
    if (l->endpoints.n == 0) {
        rguard__link_fail(l, gai_strerror(l->endpoints.error));
    } else if (!rguard__uvc_serves(l->c, &l->endpoints)) {
        rguard__link_fail(l, "its address " NOT_LOOPBACK);
    } else {
        try_next(l);
    }
}

struct link *rguard__link_dial(struct uvc *c, const struct link_role *role, const char *address)
{
    struct link *l = rguard__link_new(c, role);
    if (l == NULL) {
        return NULL;
    }
    strcpy(l->address, address);
    l->session.calls = true;
    l->redial = try_next;
    if (rguard__address_parse(address, &l->endpoints) == 0 && l->endpoints.n > 0) {
        try_next(l);
        return l;
    }
    l->dial_error = begin_lookup(l, on_resolved);
    if (l->dial_error != 0) {
        close_socket(l);
    }
    return l;
}
