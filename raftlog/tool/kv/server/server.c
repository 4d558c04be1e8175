/* SPDX-License-Identifier: Apache-2.0 */

/* The client port: its listener, its opening and closing, and which connections it accepts.
 *
 * Invariant: no client on another machine is served without TLS and a password.
 *
 * Callbacks only schedule clients. on_turn() serves them once in each loop iteration, so that a
 * client's replies share one write. */

#include "server.h"
#include "raftlog/main/parts.h"

#include "client.h"
#include "raftlog/tool/kv/support/log.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define MAX_CLIENTS 1024u
#define LINGER_MS   500 /* At the end, the last replies have this long to leave. */
#define BACKLOG     511
#define KEPT_FREE   16u /* This many descriptors stay free for the log and the other nodes. */
#define RELISTEN_MS 500 /* After accept has failed, the port stays closed for this long. */

#define FULL   "-ERR max number of clients reached\r\n"
#define DENIED "-DENIED without TLS and users, only this node's own machine is served\r\n"
#define NEEDED "off loopback, clients need --client-cert, --client-key and --users"

static void on_connection(uv_stream_t *stream, int status);
static void end_if_empty(struct kv_server *s);
static void on_turn(uv_prepare_t *turn);
static void on_handle_closed(uv_handle_t *handle);

/* ---- the listener ---------------------------------------------------------------------------- */

static int start_listening(struct kv_server *s)
{
    int rc = uv_tcp_bind(&s->listener, (const struct sockaddr *)&s->address, 0);
    return rc != 0 ? rc : uv_listen((uv_stream_t *)&s->listener, BACKLOG, on_connection);
}

static void on_listener_closed(uv_handle_t *listener);

static void on_listen_again(uv_timer_t *timer)
{
    struct kv_server *s = timer->data;
    int rc = s->stopped ? 0 : start_listening(s);
    if (rc != 0) {
        kv_log(RGUARD_LOG_WARN, "still no connections: %s", uv_strerror(rc));
        uv_close((uv_handle_t *)&s->listener, on_listener_closed);
    }
}

static void on_listener_closed(uv_handle_t *listener)
{
    struct kv_server *s = listener->data;
    if (s->stopped) {
        on_handle_closed(listener);
        return;
    }
    uv_tcp_init(s->loop, &s->listener);
    uv_timer_start(&s->linger, on_listen_again, RELISTEN_MS, 0);
}

/* Closes the listener. Otherwise libuv would offer a connection for which there is no descriptor
 * again and again. A client that is refused tries another node. */
static void stop_listening(struct kv_server *s)
{
    if (!uv_is_closing((uv_handle_t *)&s->listener)) {
        uv_close((uv_handle_t *)&s->listener, on_listener_closed);
    }
}

/* ---- opening and closing --------------------------------------------------------------------- */

static int choose_address(struct kv_server *s, const struct kv_server_options *o, char *errmsg,
                          size_t cap)
{
    struct addrinfo *found = NULL;
    const char *wrong = address_resolve(o->listen, &found);
    if (wrong != NULL) {
        snprintf(errmsg, cap, "%s: %s", o->listen, wrong);
        return -EINVAL;
    }
    memcpy(&s->address, found->ai_addr, found->ai_addrlen);
    freeaddrinfo(found);
    if (address_is_loopback(&s->address) || (o->files.cert != NULL && o->files.users != NULL)) {
        return 0;
    }
    if (!o->one_machine || o->files.cert != NULL || o->files.users != NULL) {
        snprintf(errmsg, cap, "%s: " NEEDED, o->listen);
        return RGUARD_EREFUSED;
    }
    kv_log(RGUARD_LOG_WARN, "%s: " NEEDED "; only this machine is served", o->listen);
    s->local_only = true;
    return 0;
}

static void free_server(struct kv_server *s)
{
    kv_credentials_close(s);
    SSL_CTX_free(s->tls);
    free(s->auth.users);
    resp_out_free(&s->scratch);
    kv_queue_free_spares(s);
    kv_workspace_free(s->ctx.workspace);
    kv_workspace_free(s->listings.workspace);
    free(s);
}

int kv_server_open(const struct kv_server_options *options, struct kv_server **out, char *errmsg,
                   size_t cap)
{
    struct kv_server *s = calloc(1, sizeof *s);
    if (s == NULL) {
        snprintf(errmsg, cap, "out of memory");
        return -ENOMEM;
    }
    s->files = options->files;
    if (choose_address(s, options, errmsg, cap) != 0 || kv_server_reload(s, errmsg, cap) != 0) {
        free_server(s);
        return -EINVAL;
    }
    s->ctx = (struct kv_context){.store = options->store,
                                 .workspace = kv_workspace_new(),
                                 .id = options->id,
                                 .shutdown = options->shutdown,
                                 .user = options->user};
    s->loop = options->loop;
    s->close_socket = kv_socket_close;
    s->end_if_empty = end_if_empty;
    s->max_clients = options->max_clients != 0 ? options->max_clients : MAX_CLIENTS;
    uv_tcp_init(s->loop, &s->listener);
    uv_prepare_init(s->loop, &s->turn);
    uv_timer_init(s->loop, &s->linger);
    uv_timer_init(s->loop, &s->tick);
    uv_timer_init(s->loop, &s->preauth.tick);
    TAILQ_INIT(&s->preauth.clients);
    s->listener.data = s->preauth.tick.data = s->turn.data = s->linger.data = s->tick.data = s;
    kv_active_expiry_start(s);
    kv_listings_init(s);
    s->handles = 7;
    int rc = s->ctx.workspace == NULL    ? UV_ENOMEM
             : rguard__process_replays() ? 0
                                         : start_listening(s);
    if (rc == 0) {
        rc = uv_prepare_start(&s->turn, on_turn);
    }
    if (rc != 0) {
        snprintf(errmsg, cap, "%s: %s", options->listen, uv_strerror(rc));
        kv_server_stop(s);
        kv_server_close(s, NULL, NULL);
        uv_run(options->loop, UV_RUN_NOWAIT);
        return rc;
    }
    *out = s;
    return 0;
}

void kv_server_attach(struct kv_server *s, const struct kv_backend_ops *ops,
                      struct kv_backend *backend)
{
    s->ctx.ops = ops;
    s->ctx.backend = backend;
    kv_credentials_start(s);
}

void kv_server_hold(struct kv_server *s, bool held)
{
    s->held = held;
    if (!held && s->caller_waits && !uv_is_closing((uv_handle_t *)&s->listener)) {
        s->caller_waits = false;
        on_connection((uv_stream_t *)&s->listener, 0);
    }
}

void kv_server_stop(struct kv_server *s)
{
    if (!s->stopped) {
        s->stopped = true;
        kv_credentials_close(s);
        stop_listening(s);
        for (struct client *c = s->clients; c != NULL; c = c->next) {
            kv_client_dismiss(c);
        }
    }
}

static void end_if_empty(struct kv_server *s)
{
    if (s->ctx.backend == NULL && s->stopped && s->clients == NULL && s->auth.hashing == NULL &&
        !uv_is_closing((uv_handle_t *)&s->turn)) {
        uv_close((uv_handle_t *)&s->turn, on_handle_closed);
        uv_close((uv_handle_t *)&s->linger, on_handle_closed);
        uv_close((uv_handle_t *)&s->tick, on_handle_closed);
        uv_close((uv_handle_t *)&s->listings.idle, on_handle_closed);
        uv_close((uv_handle_t *)&s->preauth.tick, on_handle_closed);
        uv_close((uv_handle_t *)&s->expiry.timer, on_handle_closed);
    }
}

static void on_linger(uv_timer_t *timer)
{
    struct kv_server *s = timer->data;
    for (struct client *c = s->clients, *next; c != NULL; c = next) {
        next = c->next;
        kv_client_close(c);
    }
}

void kv_server_close(struct kv_server *s, void (*cb)(void *user), void *user)
{
    s->closed = cb;
    s->user = user;
    s->ctx.backend = NULL;
    uv_timer_start(&s->linger, on_linger, LINGER_MS, 0);
    end_if_empty(s);
}

static void on_handle_closed(uv_handle_t *handle)
{
    struct kv_server *s = handle->data;
    if (--s->handles == 0) {
        void (*closed)(void *) = s->closed;
        void *user = s->user;
        free_server(s);
        if (closed != NULL) {
            closed(user);
        }
    }
}

/* ---- the turn -------------------------------------------------------------------------------- */

static void on_turn(uv_prepare_t *turn)
{
    struct kv_server *s = turn->data;
    if (s->scheduled == NULL) {
        kv_queue_barrier(s); /* The clients of the last barrier may all have gone. */
    }
    while (s->scheduled != NULL) {
        struct client *c = s->scheduled;
        s->scheduled = c->next_scheduled;
        c->scheduled = false;
        if (c->unauthenticated) {
            kv_preauth_serve(c, kv_client_serve);
        } else {
            kv_client_serve(c);
        }
        if (s->scheduled == NULL) {
            kv_queue_barrier(s); /* If this fails at once, it schedules its clients again. */
        }
    }
}

/* ---- new connections ------------------------------------------------------------------------- */

static bool leaves_descriptors(const uv_tcp_t *tcp)
{
    uv_os_fd_t fd;
    return uv_fileno((const uv_handle_t *)tcp, &fd) != 0 ||
           rguard__descriptors_leave(fd, KEPT_FREE);
}

static bool is_local(const struct client *c)
{
    struct sockaddr_storage to;
    int len = sizeof to;
    return address_is_loopback(&c->from) ||
           (uv_tcp_getsockname(&c->tcp, (struct sockaddr *)&to, &len) == 0 &&
            address_same_host(&c->from, &to));
}

/* Returns the error with which the new connection @c is refused, or NULL if it may stay. */
static const char *refusal(struct client *c)
{
    struct kv_server *s = c->server;
    int len = sizeof c->from;
    (void)uv_tcp_getpeername(&c->tcp, (struct sockaddr *)&c->from, &len);
    if (s->local_only && !is_local(c)) {
        return DENIED;
    }
    if (!leaves_descriptors(&c->tcp)) {
        (void)kv_preauth_evict(s); /* This frees a descriptor for the next connection. */
        return FULL;
    }
    return s->ctx.clients <= s->max_clients || kv_preauth_evict(s) ? NULL : FULL;
}

static void on_connection(uv_stream_t *stream, int status)
{
    struct kv_server *s = stream->data;
    if (s->held && status == 0) {
        s->caller_waits = true; /* Libuv offers no other connection until this one is accepted. */
        return;
    }
    struct client *c = status == 0 ? kv_client_new(s) : NULL;
    if (c == NULL) {
        kv_log(RGUARD_LOG_WARN, "no connections for %d ms: %s", RELISTEN_MS,
               status != 0 ? uv_strerror(status) : "out of memory");
        stop_listening(s);
        return;
    }
    const char *why = uv_accept(stream, (uv_stream_t *)&c->tcp) == 0 ? refusal(c) : FULL;
    if (why != NULL) {
        uv_buf_t text = uv_buf_init((char *)why, (unsigned)strlen(why));
        if (s->tls == NULL) {
            (void)uv_try_write((uv_stream_t *)&c->tcp, &text, 1);
        }
        s->ctx.refused++;
        kv_client_close(c);
        return;
    }
    if (s->tls != NULL || s->auth.users != NULL) {
        kv_preauth_enter(c);
    }
    (void)uv_tcp_nodelay(&c->tcp, 1);
    kv_client_schedule(c);
}
