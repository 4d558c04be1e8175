/* SPDX-License-Identifier: Apache-2.0 */
/* The connections of clients. Each has a queue of requests, which are started and answered in order.
 * There are no passwords, so only loopback addresses are served. */
#define _GNU_SOURCE 1
#include "server.h"

#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <netdb.h>
#include <poll.h>
#include <raftguard/raftguard.h>
#include <stdlib.h>
#include <string.h>
#include <sys/queue.h>
#include <uv.h>

/* A client's socket is not read while this many of its requests wait for their replies. */
#define MAX_WAITING 1024u

struct client
{
    uv_tcp_t tcp;
    LIST_ENTRY(client) link;
    struct resp_parser parser;
    /* The queue has @waiting requests. Those from @unstarted on wait for those that are running. */
    struct request *first, *unstarted, *last;
    unsigned waiting;
    bool ending;     /* True once no further request will be read. */
    bool is_stalled; /* True while the client waits for its turn in a full service. */
    TAILQ_ENTRY(client) turn;
    uv_write_t write;
    struct buffer sending; /* This is empty unless a write is under way. */
};

static uv_tcp_t listener;
static LIST_HEAD(client_list, client) clients;
static TAILQ_HEAD(client_queue, client) stalled = TAILQ_HEAD_INITIALIZER(stalled);

static void advance(struct client *c);

static void forget(struct request *r)
{
    clear(&r->command);
    clear(&r->reply);
    free(r);
}

void server_stall(struct client *c)
{
    if (!c->is_stalled) {
        c->is_stalled = true;
        TAILQ_INSERT_TAIL(&stalled, c, turn);
    }
}

static void end_stall(struct client *c)
{
    if (c->is_stalled) {
        c->is_stalled = false;
        TAILQ_REMOVE(&stalled, c, turn);
    }
}

/* The room that @r leaves in the service goes to the clients that have waited longest. */
void server_finish(struct request *r)
{
    struct client *own = r->client;
    r->is_done = true;
    if (own == NULL) {
        forget(r);
    }
    for (bool has_room = true; has_room && !TAILQ_EMPTY(&stalled);) {
        struct client *c = TAILQ_FIRST(&stalled);
        end_stall(c);
        advance(c);
        has_room = !c->is_stalled;
    }
    if (own != NULL) {
        advance(own);
    }
}

bool server_has_left(struct client *c)
{
    struct pollfd p = {.events = POLLRDHUP};
    const bool has_left = uv_fileno((uv_handle_t *)&c->tcp, &p.fd) != 0 || poll(&p, 1, 0) > 0;
    for (struct request *r = c->first; has_left && r != NULL; r = r->next) {
        r->is_unwanted = true;
    }
    return has_left;
}

static void on_closed(uv_handle_t *tcp)
{
    struct client *c = tcp->data;
    bool started = true;
    for (struct request *r; (r = c->first) != NULL;) {
        c->first = r->next;
        r->client = NULL;
        started = started && r != c->unstarted;
        if (r->is_done || !started) {
            forget(r);
        }
    }
    end_stall(c);
    LIST_REMOVE(c, link);
    clear(&c->parser.words);
    clear(&c->parser.line);
    clear(&c->sending);
    free(c);
}

static void disconnect(struct client *c)
{
    if (!uv_is_closing((uv_handle_t *)&c->tcp)) {
        uv_close((uv_handle_t *)&c->tcp, on_closed);
    }
}

static struct request *enqueue(struct client *c)
{
    struct request *r = zeroed(sizeof *r);
    r->client = c;
    *(c->first == NULL ? &c->first : &c->last->next) = r;
    c->unstarted = c->unstarted != NULL ? c->unstarted : r;
    c->waiting++;
    return c->last = r;
}

static void on_room(uv_handle_t *tcp, size_t wanted, uv_buf_t *room)
{
    static char bytes[64 << 10];
    (void)tcp, (void)wanted;
    *room = (uv_buf_t){bytes, sizeof bytes};
}

static void on_bytes(uv_stream_t *tcp, ssize_t n, const uv_buf_t *room)
{
    struct client *c = tcp->data;
    for (const char *at = room->base; n > 0 && at < room->base + n && !c->ending;) {
        const enum resp_status found = resp_next(&c->parser, &at, room->base + n);
        if (found == RESP_REQUEST) {
            request_parse(enqueue(c), &c->parser);
        } else if (found == RESP_TOO_BIG) {
            request_fail(enqueue(c), RGUARD_ETOOBIG);
        } else if (found == RESP_ERROR) {
            resp_error(&enqueue(c)->reply, "ERR", c->parser.error);
            c->ending = c->last->is_done = true;
        }
    }
    c->ending |= n < 0;
    if (c->ending || c->waiting >= MAX_WAITING) {
        uv_read_stop(tcp);
    }
    advance(c);
}

static void on_written(uv_write_t *write, int status)
{
    struct client *c = write->handle->data;
    reset(&c->sending);
    if (status != 0) {
        disconnect(c);
    } else {
        advance(c);
    }
}

static void start_requests(struct client *c)
{
    const struct request *running = c->unstarted != NULL ? c->first : NULL;
    while (running != c->unstarted && running->is_done) {
        running = running->next;
    }
    running = running != c->unstarted ? running : NULL;
    for (struct request *r; (r = c->unstarted) != NULL; c->unstarted = r->next) {
        if (!r->is_done && !request_start(r, running)) {
            return;
        }
        running = r->is_done ? running : r;
    }
}

/* Starts what can be started, and sends the replies at the head of the queue in one write. */
static void advance(struct client *c)
{
    uv_stream_t *tcp = (uv_stream_t *)&c->tcp;
    if (uv_is_closing((uv_handle_t *)tcp)) {
        return;
    }
    start_requests(c);
    if (c->sending.len != 0) {
        return;
    }
    for (struct request *r; (r = c->first) != c->unstarted && r->is_done; c->waiting--) {
        append(&c->sending, r->reply.data, r->reply.len);
        c->first = r->next;
        forget(r);
    }
    uv_buf_t bytes = {c->sending.data, c->sending.len};
    /* A queued write costs more system calls, but the replies of a pipeline gather behind it. */
    const int sent = bytes.len > 0 && c->first == NULL ? uv_try_write(tcp, &bytes, 1) : 0;
    if (sent > 0) {
        bytes = (uv_buf_t){bytes.base + sent, bytes.len - (size_t)sent};
    }
    if (bytes.len == 0) {
        reset(&c->sending);
    }
    if (bytes.len == 0 ? c->ending && c->first == NULL
                       : uv_write(&c->write, tcp, &bytes, 1, on_written) != 0) {
        disconnect(c);
    } else if (!c->ending && c->waiting < MAX_WAITING) {
        (void)uv_read_start(tcp, on_room, on_bytes);
    }
}

static void on_client(uv_stream_t *server, int status)
{
    if (status != 0) {
        char line[128];
        snprintf(line, sizeof line, "a client cannot be accepted: %s", uv_strerror(status));
        rguard_log_stderr(NULL, RGUARD_LOG_WARN, line);
        return;
    }
    struct client *c = zeroed(sizeof *c);
    LIST_INSERT_HEAD(&clients, c, link);
    uv_tcp_init(server->loop, &c->tcp);
    c->tcp.data = c;
    uv_os_fd_t fd;
    if (uv_accept(server, (uv_stream_t *)&c->tcp) != 0 ||
        uv_fileno((uv_handle_t *)&c->tcp, &fd) != 0 || !rguard_client_fits(fd) ||
        uv_tcp_nodelay(&c->tcp, 1) != 0 ||
        uv_read_start((uv_stream_t *)&c->tcp, on_room, on_bytes) != 0) {
        disconnect(c);
    }
}

/* ---- listening ------------------------------------------------------------------------------- */

static bool is_loopback(const struct sockaddr_storage *at)
{
    const struct in6_addr *six = &((const struct sockaddr_in6 *)at)->sin6_addr;
    return at->ss_family == AF_INET
               ? ntohl(((const struct sockaddr_in *)at)->sin_addr.s_addr) >> 24 == 127
               : IN6_IS_ADDR_LOOPBACK(six) ||
                     (IN6_IS_ADDR_V4MAPPED(six) && six->s6_addr[12] == 127);
}

#define NOT_LOOPBACK "--listen: not a loopback address, and this program has no passwords"

void server_check_address(const char *address)
{
    char host[256];
    struct addrinfo *found;
    const int brackets = address[0] == '[';
    snprintf(host, sizeof host, "%.*s", (int)(strrchr(address, ':') - address) - 2 * brackets,
             address + brackets);
    if (getaddrinfo(host, NULL, NULL, &found) == 0) {
        struct sockaddr_storage at = {0};
        memcpy(&at, found->ai_addr, found->ai_addrlen);
        freeaddrinfo(found);
        if (!is_loopback(&at)) {
            errx(1, NOT_LOOPBACK);
        }
    }
}

/* The socket is checked too, because a name may have been resolved to another address for it. */
int server_start(void *user, rguard_service *svc, int socket)
{
    struct sockaddr_storage at = {0};
    (void)user;
    service = svc;
    uv_tcp_init(uv_default_loop(), &listener);
    if (getsockname(socket, (struct sockaddr *)&at, &(socklen_t){sizeof at}) != 0 ||
        !is_loopback(&at)) {
        warnx(NOT_LOOPBACK);
        return -EACCES;
    }
    /* The socket belongs to the library, and libuv closes the descriptor that it is given. */
    const int copy = fcntl(socket, F_DUPFD_CLOEXEC, 0);
    const int rc = copy >= 0 ? uv_tcp_open(&listener, copy) : -errno;
    return rc == 0 ? uv_listen((uv_stream_t *)&listener, SOMAXCONN, on_client) : rc;
}

void server_stop(void *user)
{
    (void)user;
    uv_close((uv_handle_t *)&listener, NULL);
    for (struct client *c = LIST_FIRST(&clients); c != NULL; c = LIST_NEXT(c, link)) {
        disconnect(c);
    }
}
