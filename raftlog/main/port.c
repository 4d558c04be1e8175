/* SPDX-License-Identifier: Apache-2.0 */

/* The HTTP port, whose pages are in pages.c. libmicrohttpd runs on a libuv loop, and a client is suspended
 * until its page is there.
 *
 * The cost of clients is bounded. One is accepted every ACCEPT_MS, for one request. At most SLOTS
 * are connected, with CLIENT_BYTES and one response each. A new client evicts the one that came
 * SLOTS connections earlier, so slow clients cannot keep a supervisor out. */

#include "pages.h"
#include "raftlog/main/address.h"

#include <errno.h>
#include <fcntl.h>
#include <microhttpd.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define SLOTS        RGUARD__WAITERS
#define BACKLOG      128
#define ACCEPT_MS    4u
#define IDLE_SECONDS 5u
#define CLIENT_BYTES ((size_t)16 << 10)

static struct
{
    struct MHD_Daemon *daemon;
    uv_tcp_t listener;
    uv_timer_t accept, due, answers;
    uv_poll_t poll;
    struct MHD_Connection *slots[SLOTS];
    unsigned next_slot;
} http;

static void serve(uv_timer_t *due);

/* ---- requests -------------------------------------------------------------------------------- */

static enum MHD_Result reply(struct MHD_Connection *c, unsigned status, const char *text)
{
    struct MHD_Response *r =
        MHD_create_response_from_buffer(strlen(text), (void *)text, MHD_RESPMEM_MUST_COPY);
    if (r == NULL) {
        return MHD_NO;
    }
    MHD_add_response_header(r, "Content-Type", "text/plain; version=0.0.4; charset=utf-8");
    MHD_add_response_header(r, "Allow", "GET, HEAD, OPTIONS");
    MHD_add_response_header(r, "Connection", "close");
    enum MHD_Result queued = MHD_queue_response(c, status, r);
    MHD_destroy_response(r);
    return queued;
}

static void reply_and_resume(void *connection, unsigned status, const char *text)
{
    (void)reply(connection, status, text);
    MHD_resume_connection(connection);
}

static void on_answers(uv_timer_t *timer)
{
    const unsigned ms = rguard__pages_step();
    if (ms != 0) {
        uv_timer_start(timer, on_answers, ms, 0);
    }
    serve(&http.due);
}

/* HAProxy's checks send OPTIONS. */
static enum MHD_Result on_request(void *user, struct MHD_Connection *c, const char *path,
                                  const char *method, const char *version, const char *body,
                                  size_t *body_len, void **state)
{
    (void)user, (void)version, (void)body, (void)body_len, (void)state;
    if (strcmp(method, "GET") != 0 && strcmp(method, "HEAD") != 0 &&
        strcmp(method, "OPTIONS") != 0) {
        return reply(c, MHD_HTTP_METHOD_NOT_ALLOWED, "GET, HEAD or OPTIONS\n");
    }
    MHD_suspend_connection(c);
    rguard__pages_request(c, path);
    uv_timer_start(&http.answers, on_answers, 1, 0);
    return MHD_YES;
}

/* ---- clients --------------------------------------------------------------------------------- */

static void serve(uv_timer_t *due)
{
    MHD_UNSIGNED_LONG_LONG ms;
    MHD_run(http.daemon);
    if (MHD_get_timeout(http.daemon, &ms) == MHD_YES) {
        uv_timer_start(due, serve, ms + 1, 0); /* With 0, libuv would run nothing else. */
    }
}

static void on_readable(uv_poll_t *poll, int status, int events)
{
    (void)poll, (void)status, (void)events;
    serve(&http.due);
}

static void on_client(void *user, struct MHD_Connection *c, void **state,
                      enum MHD_ConnectionNotificationCode what)
{
    struct MHD_Connection **slot = *state;
    (void)user;
    if (what == MHD_CONNECTION_NOTIFY_CLOSED) {
        *slot = *slot == c ? NULL : *slot;
        return;
    }
    *state = slot = &http.slots[http.next_slot++ % SLOTS];
    if (*slot != NULL) {
        shutdown(MHD_get_connection_info(*slot, MHD_CONNECTION_INFO_CONNECTION_FD)->connect_fd,
                 SHUT_RDWR);
    }
    *slot = c;
}

static void free_handle(uv_handle_t *handle)
{
    free(handle);
}

static void hand_to_daemon(const uv_tcp_t *tcp)
{
    struct sockaddr_storage from;
    int fd, len = sizeof from;
    if (uv_tcp_getpeername(tcp, (struct sockaddr *)&from, &len) != 0 ||
        uv_fileno((const uv_handle_t *)tcp, &fd) != 0) {
        return;
    }
    int copy = fcntl(fd, F_DUPFD_CLOEXEC, 0);
    if (copy >= 0) {
        MHD_add_connection(http.daemon, copy, (struct sockaddr *)&from, (socklen_t)len);
    }
}

static void accept_one(uv_timer_t *timer)
{
    uv_tcp_t *tcp = malloc(sizeof *tcp);
    if (tcp == NULL) {
        return; /* The timer will try again. */
    }
    uv_timer_stop(timer);
    uv_tcp_init(timer->loop, tcp);
    if (uv_accept((uv_stream_t *)&http.listener, (uv_stream_t *)tcp) == 0) {
        hand_to_daemon(tcp);
    }
    uv_close((uv_handle_t *)tcp, free_handle);
    serve(&http.due);
}

/* libuv offers no other connection until this one is accepted. */
static void on_connection(uv_stream_t *listener, int status)
{
    (void)listener;
    if (status == 0) {
        uv_timer_start(&http.accept, accept_one, ACCEPT_MS, ACCEPT_MS);
    }
}

/* ---- opening and closing --------------------------------------------------------------------- */

static int listen_at(uv_loop_t *loop, const struct sockaddr *address)
{
    struct MHD_Daemon *daemon = MHD_start_daemon(
        MHD_USE_EPOLL | MHD_USE_NO_LISTEN_SOCKET | MHD_ALLOW_SUSPEND_RESUME, 0, NULL, NULL,
        on_request, NULL, MHD_OPTION_CONNECTION_LIMIT,
        2 * SLOTS, /* Evicted clients count until they have gone. */
        MHD_OPTION_CONNECTION_MEMORY_LIMIT, CLIENT_BYTES, MHD_OPTION_CONNECTION_TIMEOUT,
        IDLE_SECONDS, MHD_OPTION_NOTIFY_CONNECTION, on_client, NULL, MHD_OPTION_END);
    if (daemon == NULL) {
        return -ENOMEM;
    }
    int fd = MHD_get_daemon_info(daemon, MHD_DAEMON_INFO_EPOLL_FD)->epoll_fd;
    int rc = uv_poll_init(loop, &http.poll, fd);
    if (rc != 0) {
        MHD_stop_daemon(daemon);
        return rc;
    }
    http.daemon = daemon;
    uv_poll_start(&http.poll, UV_READABLE, on_readable);
    uv_timer_init(loop, &http.accept);
    uv_timer_init(loop, &http.due);
    uv_timer_init(loop, &http.answers);
    uv_tcp_init(loop, &http.listener);
    rc = uv_tcp_bind(&http.listener, address, 0);
    if (rc == 0) {
        rc = uv_listen((uv_stream_t *)&http.listener, BACKLOG, on_connection);
    }
    if (rc != 0) {
        rguard_port_close();
    }
    return rc;
}

int rguard_port_open(uv_loop_t *loop, const char *address, rguard_metrics_cb own_metrics,
                     void *user, char *errmsg, size_t errmsg_cap)
{
    struct addrinfo *found;
    const char *wrong = address != NULL ? address_resolve(address, &found) : MALFORMED_ADDRESS;
    int rc = -EINVAL;
    if (wrong == NULL) {
        rc = http.daemon == NULL ? listen_at(loop, found->ai_addr) : -EBUSY;
        freeaddrinfo(found);
    }
    if (rc == 0) {
        rguard__pages_open(reply_and_resume, own_metrics, user);
    } else if (errmsg != NULL) {
        snprintf(errmsg, errmsg_cap, "%s", wrong != NULL ? wrong : uv_strerror(rc));
    }
    return rc;
}

void rguard_port_close(void)
{
    if (http.daemon == NULL) {
        return;
    }
    rguard__pages_close(); /* The daemon cannot be stopped while a client is suspended. */
    uv_close((uv_handle_t *)&http.answers, NULL);
    uv_close((uv_handle_t *)&http.listener, NULL);
    uv_close((uv_handle_t *)&http.accept, NULL);
    uv_close((uv_handle_t *)&http.due, NULL);
    uv_close((uv_handle_t *)&http.poll, NULL);
    MHD_stop_daemon(http.daemon);
    http.daemon = NULL;
}
