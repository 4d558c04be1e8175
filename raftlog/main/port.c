/* SPDX-License-Identifier: Apache-2.0 */

/* The HTTP port, with /metrics, /health, /ready and /stoppable. libmicrohttpd runs on a libuv loop.
 * That is the replica's, or waits for the replica's, so an answer proves that the replica's loop runs.
 *
 * The cost of clients is bounded. One is accepted every ACCEPT_MS, for one request. At most SLOTS
 * are connected, with CLIENT_BYTES and one response each. A new client evicts the one that came
 * SLOTS connections earlier, so slow clients cannot keep a supervisor out. */

#include "parts.h"
#include "raftlog/main/address.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <microhttpd.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define SLOTS        32u
#define BACKLOG      128
#define ACCEPT_MS    4u
#define IDLE_SECONDS 5u
#define CLIENT_BYTES ((size_t)16 << 10)
/* The library's metrics need 32 KiB, and the program's may have 16. */
#define OWN_BYTES  (16u << 10)
#define PAGE_BYTES (OWN_BYTES + (32u << 10))
/* The other voters have this long to say that they are ready, which is checked every POLL_MS. */
#define ANSWER_MS 500u
#define POLL_MS   10u

/* A client of /stoppable is suspended while the node waits for the other voters. */
struct waiter
{
    struct MHD_Connection *connection; /* The connection is NULL while the place is free. */
    uint64_t round, until_ms;
};

static struct
{
    struct MHD_Daemon *daemon;
    /* The pages report on one of these two, or on none. */
    rguard_service *service;
    rguard_replica *replica;
    rguard_metrics_cb metrics;
    void *user;
    uv_tcp_t listener;
    uv_timer_t accept, due, answers;
    uv_poll_t poll;
    struct MHD_Connection *slots[SLOTS];
    unsigned next_slot;
    struct waiter waiters[SLOTS];
} http;

static void serve(uv_timer_t *due);
static void on_poll(uv_timer_t *timer);

/* ---- questions to the replica ---------------------------------------------------------------- */

static const char not_running[] = "not running";

/* A question runs on the replica's thread, and returns NULL or a static text that says what is wrong. */
typedef const char *question_fn(rguard_replica *rep, void *argument);

struct question
{
    question_fn *put;
    void *argument;
    const char *objection;
};

static int put_question(void *question, rguard_replica *rep)
{
    struct question *q = question;
    q->objection = q->put(rep, q->argument);
    return 0;
}

static const char *ask(question_fn *put, void *argument)
{
    struct question q = {put, argument, not_running};
    if (http.service != NULL) {
        (void)rguard_service_call(http.service, put_question, &q);
    } else if (http.replica != NULL) {
        (void)put_question(&q, http.replica);
    }
    return q.objection;
}

static const char *is_healthy(rguard_replica *rep, void *unused)
{
    struct rguard_replica_info info = {.size = sizeof info};
    (void)unused;
    (void)rguard_replica_info(rep, &info);
    return info.ladder == RGUARD_LADDER_POISONED ? "poisoned" : NULL;
}

static const char *is_ready(rguard_replica *rep, void *unused)
{
    (void)unused;
    return rguard_replica_not_ready(rep);
}

static const char *is_stoppable(rguard_replica *rep, void *round)
{
    return rguard_replica_needed(rep, round);
}

/* Writes all metrics into the PAGE_BYTES at @buf. */
static const char *write_metrics(rguard_replica *rep, void *buf)
{
    char *page = buf;
    size_t at = http.metrics != NULL ? http.metrics(http.user, page, OWN_BYTES) : 0;
    if (at >= OWN_BYTES) {
        return "too long";
    }
    at +=
        (size_t)snprintf(page + at, PAGE_BYTES - at,
                         "# HELP raftguard_dropped_events_total Events that could not be written.\n"
                         "# TYPE raftguard_dropped_events_total counter\n"
                         "raftguard_dropped_events_total %" PRIu64 "\n",
                         rguard__events_dropped());
    const int n = rguard_replica_metrics(rep, page + at, PAGE_BYTES - at);
    return n >= 0 && at + (size_t)n < PAGE_BYTES ? NULL : "too long";
}

/* ---- pages ----------------------------------------------------------------------------------- */

static enum MHD_Result reply(struct MHD_Connection *c, unsigned status, const char *text)
{
    struct MHD_Response *r =
        MHD_create_response_from_buffer(strlen(text), (void *)text, MHD_RESPMEM_MUST_COPY);
    if (r == NULL) {
        return MHD_NO;
    }
    MHD_add_response_header(r, "Content-Type", "text/plain; version=0.0.4; charset=utf-8");
    MHD_add_response_header(r, "Allow", "GET, HEAD");
    MHD_add_response_header(r, "Connection", "close");
    enum MHD_Result queued = MHD_queue_response(c, status, r);
    MHD_destroy_response(r);
    return queued;
}

static enum MHD_Result metrics(struct MHD_Connection *c)
{
    static char page[PAGE_BYTES];
    if (ask(write_metrics, page) != NULL) {
        return reply(c, MHD_HTTP_INTERNAL_SERVER_ERROR, "no metrics\n");
    }
    return reply(c, MHD_HTTP_OK, page);
}

/* Replies 200 "ok" if @objection is NULL, and otherwise 503 with that text. */
static enum MHD_Result verdict(struct MHD_Connection *c, const char *objection)
{
    char line[64];
    snprintf(line, sizeof line, "%s\n", objection != NULL ? objection : "ok");
    return reply(c, objection != NULL ? MHD_HTTP_SERVICE_UNAVAILABLE : MHD_HTTP_OK, line);
}

/* Replies to the waiters whose answer is known or overdue. Without a replica, that is all. */
static void answer_waiters(void)
{
    uv_timer_stop(&http.answers);
    for (struct waiter *w = http.waiters; w < http.waiters + SLOTS; w++) {
        if (w->connection == NULL) {
            continue;
        }
        const char *objection = ask(is_stoppable, &w->round);
        if (objection != NULL && objection != not_running &&
            uv_now(http.answers.loop) < w->until_ms) {
            uv_timer_start(&http.answers, on_poll, POLL_MS, 0);
            continue;
        }
        (void)verdict(w->connection, objection);
        MHD_resume_connection(w->connection);
        w->connection = NULL;
    }
}

static void on_poll(uv_timer_t *timer)
{
    (void)timer;
    answer_waiters();
    serve(&http.due);
}

static enum MHD_Result stoppable(struct MHD_Connection *c)
{
    struct waiter *w = http.waiters;
    while (w->connection != NULL) {
        if (++w == http.waiters + SLOTS) {
            return verdict(c, "too many clients");
        }
    }
    *w = (struct waiter){.connection = c, .until_ms = uv_now(http.answers.loop) + ANSWER_MS};
    MHD_suspend_connection(c);
    if (!uv_is_active((uv_handle_t *)&http.answers)) {
        uv_timer_start(&http.answers, on_poll, 1, 0);
    }
    return MHD_YES;
}

static enum MHD_Result on_request(void *user, struct MHD_Connection *c, const char *path,
                                  const char *method, const char *version, const char *body,
                                  size_t *body_len, void **state)
{
    (void)user, (void)version, (void)body, (void)body_len, (void)state;
    if (strcmp(method, "GET") != 0 && strcmp(method, "HEAD") != 0) {
        return reply(c, MHD_HTTP_METHOD_NOT_ALLOWED, "GET or HEAD\n");
    }
    if (http.service == NULL && http.replica == NULL) {
        return verdict(c, not_running);
    }
    if (strcmp(path, "/metrics") == 0) {
        return metrics(c);
    }
    if (strcmp(path, "/health") == 0) {
        return verdict(c, ask(is_healthy, NULL));
    }
    if (strcmp(path, "/ready") == 0) {
        return verdict(c, ask(is_ready, NULL));
    }
    if (strcmp(path, "/stoppable") == 0) {
        return stoppable(c);
    }
    return reply(c, MHD_HTTP_NOT_FOUND, "/metrics, /health, /ready or /stoppable\n");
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
        http.metrics = own_metrics;
        http.user = user;
    } else if (errmsg != NULL) {
        snprintf(errmsg, errmsg_cap, "%s", wrong != NULL ? wrong : uv_strerror(rc));
    }
    return rc;
}

void rguard_port_show(rguard_service *svc, rguard_replica *rep)
{
    http.service = svc;
    http.replica = rep;
}

void rguard_port_close(void)
{
    if (http.daemon == NULL) {
        return;
    }
    rguard_port_show(NULL, NULL);
    answer_waiters(); /* The daemon cannot be stopped while a client is suspended. */
    uv_close((uv_handle_t *)&http.answers, NULL);
    uv_close((uv_handle_t *)&http.listener, NULL);
    uv_close((uv_handle_t *)&http.accept, NULL);
    uv_close((uv_handle_t *)&http.due, NULL);
    uv_close((uv_handle_t *)&http.poll, NULL);
    MHD_stop_daemon(http.daemon);
    http.daemon = NULL;
}
