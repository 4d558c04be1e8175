/* SPDX-License-Identifier: Apache-2.0 */
/* The front end: it turns requests in RESP, the protocol of Redis, into commands for the engine.
 *
 *     a write   rguard_propose() -> the log -> apply() on every replica -> on_applied()
 *     a read    rguard_read_barrier() -> on_readable() -> the verb's read()
 *
 * With a service they go to rguard_submit_async() and rguard_query_async(), whose callbacks run on the
 * service's thread. They leave the answer in the request, and on_done() passes that back to this loop. If the
 * engine has RGUARD_ENGINE_CONCURRENT_QUERIES, each read gets a thread that calls rguard_query().
 *
 * A client's requests take effect and are answered in order: consecutive writes run together, and so
 * do consecutive reads. There are no passwords, so only loopback addresses are served. The process
 * exits when memory runs out. */
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <poll.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/queue.h>
#include <sysexits.h>
#include <uv.h>

#include "parts.h"
#include "raftlog/main/address.h"
#include "raftlog/resp/resp.h"

/* A client's socket is not read while this many of its requests wait for their replies. */
#define MAX_WAITING 1024u

struct rguard_test_reply
{
    struct resp_out resp;
};

struct request
{
    struct request *next;
    struct client *client;               /* This is NULL once the client has disconnected. */
    const struct rguard_test_verb *verb; /* This is NULL for INFO. */
    struct resp_out command;
    struct resp_out reply; /* This is empty until the request has finished. */
    void *result;
    rguard_service *service; /* The thread of a concurrent read asks this service. */
    /* The service's thread sets these, while the request is with the service. */
    rguard_test_reply answer;
    int status;
    struct request *next_done;
};

struct client
{
    uv_tcp_t tcp;
    LIST_ENTRY(client) link;
    struct resp_parser parser;
    /* The queue has @waiting requests. Those from @unstarted on wait for the @running ones, which
     * @kind has started. */
    struct request *first, *unstarted, *last;
    unsigned waiting, running;
    int (*kind)(struct request *r);
    bool ending; /* True once no further request will be read. */
    bool gone;   /* True once a read() has been told that the client has gone. */
    uv_write_t write;
    struct resp_out sending; /* This is empty unless a write is under way. */
};

static struct rguard__test_front front;
static uv_tcp_t server;
LIST_HEAD(client_list, client);
static struct client_list clients;
/* The service has finished these requests, the newest first, and has signalled @wake. */
static struct request *_Atomic done;
static uv_async_t wake;
/* A verb's read() is running for this client, or it is NULL. */
static struct client *reader;

static void advance(struct client *c);

static void need_memory(bool got_it)
{
    if (!got_it) {
        errx(1, "out of memory");
    }
}

static void *zeroed(size_t bytes)
{
    void *p = calloc(1, bytes);
    need_memory(p != NULL);
    return p;
}

/* ---- replies --------------------------------------------------------------------------------- */

void rguard_test_reply_status(rguard_test_reply *out, const char *error)
{
    if (error != NULL) {
        resp_error(&out->resp, "ERR %s", error);
    } else {
        resp_simple(&out->resp, "OK");
    }
}

void rguard_test_reply_integer(rguard_test_reply *out, int64_t value)
{
    resp_integer(&out->resp, value);
}

void rguard_test_reply_bytes(rguard_test_reply *out, const void *data, size_t len)
{
    if (data != NULL) {
        resp_bulk(&out->resp, data, len);
    } else {
        resp_null(&out->resp);
    }
}

void rguard_test_reply_array(rguard_test_reply *out, size_t n)
{
    resp_array(&out->resp, n);
}

/* Replies with an error of raftguard. `redis-cli -c` follows a redirection to the leader. Only
 * after UNKNOWN may a write still be applied. */
static void reply_status(struct resp_out *out, int status)
{
    struct rguard_replica_info i = {.size = sizeof i};
    char host[HOST_CAP];
    uint16_t port;
    if (status == RGUARD_ENOTLEADER && front.replica != NULL &&
        rguard_replica_info(front.replica, &i) == 0 && i.leader_announce != NULL &&
        address_split(i.leader_announce, host, &port)) {
        resp_error(out, "MOVED 0 %s:%u", host, port); /* An IPv6 host has no brackets here. */
    } else {
        const bool lost = status == RGUARD_ELOST || status == RGUARD_ECANCELED;
        const bool is_elsewhere = status == RGUARD_ENOTLEADER || status == RGUARD_EDRAINING;
        const char *kind = is_elsewhere ? "CLUSTERDOWN" : lost ? "UNKNOWN" : "ERR";
        resp_error(out, "%s %s", kind, rguard_strerror(status));
    }
}

/* ---- requests -------------------------------------------------------------------------------- */

static void forget(struct request *r)
{
    resp_out_free(&r->command);
    resp_out_free(&r->reply);
    resp_out_free(&r->answer.resp);
    free(r);
}

/* Writes the answer of @request for the engine's @result, in place of any earlier one. */
static void write_answer(void *request, void *result)
{
    struct request *r = request;
    r->answer.resp.len = 0;
    r->verb->answer(result, &r->answer);
}

/* Finishes @r with an error of raftguard, or else with the answer that it has. */
static void finish(struct request *r, int status)
{
    if (status != 0) {
        reply_status(&r->reply, status);
    } else {
        r->reply = r->answer.resp;
        r->answer.resp = (struct resp_out){0};
    }
    if (r->reply.len == 0 && !r->reply.failed) {
        errx(EX_SOFTWARE, "the answer() of %s has written nothing", r->verb->name);
    }
    need_memory(!r->reply.failed);
    if (r->client != NULL) {
        r->client->running--;
        advance(r->client);
    } else {
        forget(r);
    }
}

static void on_applied(void *request, int status, void *result, uint64_t index)
{
    (void)index;
    if (status == 0) {
        write_answer(request, result);
    }
    finish(request, status);
}

static void on_done(void *request, int status)
{
    struct request *r = request;
    r->status = status;
    r->next_done = done;
    while (!atomic_compare_exchange_weak(&done, &r->next_done, r)) {
    }
    (void)uv_async_send(&wake);
}

/* The order does not matter here, because a client's queue keeps that of its replies. */
static void on_wake(uv_async_t *handle)
{
    (void)handle;
    for (struct request *r = atomic_exchange(&done, NULL), *next; r != NULL; r = next) {
        next = r->next_done;
        finish(r, r->status);
    }
}

static int start_write(struct request *r)
{
    const size_t len = r->command.len;
    if (front.replica == NULL) {
        return rguard_submit_async(front.service, r->command.data, len, front.deadline_ms,
                                   write_answer, on_done, r);
    }
    if (front.node->version_suffix != NULL) {
        const struct rguard_once once = {.size = sizeof once,
                                         .version = front.node->engine->version};
        resp_raw(&r->command, front.node->version_suffix, strlen(front.node->version_suffix));
        need_memory(!r->command.failed);
        const int rc = rguard_propose_once(front.replica, &once, r->command.data, r->command.len,
                                           on_applied, r);
        if (rc != RGUARD_EOLDMEMBER) {
            return rc;
        }
    }
    return rguard_propose(front.replica, r->command.data, len, on_applied, r);
}

bool rguard_test_client_gone(void)
{
    struct pollfd p = {.events = POLLRDHUP};
    if (reader == NULL) {
        return false;
    }
    reader->gone = uv_fileno((uv_handle_t *)&reader->tcp, &p.fd) != 0 || poll(&p, 1, 0) > 0;
    return reader->gone;
}

static int query(void *request)
{
    struct request *r = request;
    return rguard__test_failing_query(r->verb, front.node->engine->user, r->command.data,
                                      r->command.len, &r->result);
}

static void on_readable(void *request, int status)
{
    struct request *r = request;
    if (r->client == NULL || r->client->gone) {
        status = RGUARD_ECANCELED;
    } else if (status == 0) {
        reader = r->client;
        status = rguard_replica_query(front.replica, r->command.data, r->command.len, query, r);
        reader = NULL;
    }
    on_applied(r, status, r->result, 0);
}

static int query_and_answer(void *request, const void *command, size_t len)
{
    struct request *r = request;
    (void)command, (void)len;
    const int rc = query(r);
    if (rc == 0) {
        write_answer(r, r->result);
    }
    return rc;
}

static void *read_concurrently(void *request)
{
    struct request *r = request;
    pthread_detach(pthread_self());
    on_done(r, rguard_query(r->service, r->command.data, r->command.len, front.deadline_ms,
                            query_and_answer, r));
    return NULL;
}

static int start_read(struct request *r)
{
    if (front.service != NULL && !front.shares_loop &&
        (front.node->engine->flags & RGUARD_ENGINE_CONCURRENT_QUERIES) != 0) {
        r->service = front.service;
        return -pthread_create(&(pthread_t){0}, NULL, read_concurrently, r);
    }
    if (front.replica == NULL) {
        return rguard_query_async(front.service, r->command.data, r->command.len, front.deadline_ms,
                                  query_and_answer, on_done, r);
    }
    return rguard_read_barrier(front.replica, on_readable, r);
}

static int describe(void *info, rguard_replica *rep)
{
    return rguard_replica_info(rep, info);
}

static int info(struct request *r)
{
    struct resp_out text = {0};
    struct rguard_replica_info i = {.size = sizeof i};
    const int rc = front.replica != NULL ? describe(&i, front.replica)
                                         : rguard_service_call(front.service, describe, &i);
    if (rc != 0) {
        return rc;
    }
    resp_print(&text, "# Replica\r\nrole:%s\r\nstanding:%s\r\nladder:%s\r\nguard:%s\r\n",
               rguard_role_name(i.role), rguard_standing_name(i.standing),
               rguard_ladder_state_name(i.ladder), front.guard);
    resp_print(&text, "digest:%016" PRIx64 "\r\n", i.digest);
#define SHOW(field) resp_print(&text, #field ":%" PRIu64 "\r\n", (uint64_t)i.field)
    SHOW(term);
    SHOW(leader_id);
    SHOW(last_index);
    SHOW(commit_index);
    SHOW(applied_index);
    SHOW(peers_connected);
    SHOW(blocked_index);
    SHOW(violations);
    SHOW(rewinds);
    SHOW(reloads);
    SHOW(restarts);
    SHOW(tolerated);
    SHOW(rejected);
#undef SHOW
    if (front.node->check != NULL) {
        resp_print(&text, "table_bytes:%" PRIu64 "\r\n", rguard__test_table_bytes());
    }
    resp_text(&r->reply, false, &text);
    return 0;
}

static bool is_word(struct resp_arg word, const char *text)
{
    return word.len == strlen(text) && strncasecmp(word.data, text, word.len) == 0;
}

static void refuse_verb(struct resp_out *out)
{
    struct resp_out names = {0};
    for (size_t i = 0; i < front.node->n_verbs; i++) {
        resp_print(&names, "%s, ", front.node->verbs[i].name);
    }
    need_memory(!names.failed);
    resp_error(out, "ERR unknown command: there are %.*sINFO", (int)names.len, names.data);
    resp_out_free(&names);
}

/* Makes the engine's command for the words of @q, or else the reply that says what is wrong. */
static void translate(struct request *r, struct resp_request q)
{
    if (is_word(q.argv[0], "INFO")) {
        return;
    }
    const struct rguard_test_verb *v = front.node->verbs, *end = v + front.node->n_verbs;
    while (v < end && !is_word(q.argv[0], v->name)) {
        v++;
    }
    if (v == end) {
        refuse_verb(&r->reply);
        return;
    }
    r->verb = v;
    if (q.argc - 1 < v->min_arguments || q.argc - 1 > v->max_arguments) {
        resp_error(&r->reply, "ERR usage: %s %s", v->name, v->usage);
        return;
    }
    if (v->prefix != NULL) {
        resp_raw(&r->command, v->prefix, strlen(v->prefix) + 1);
    }
    for (const struct resp_arg *word = q.argv + 1; word < q.argv + q.argc; word++) {
        if (memchr(word->data, '\0', word->len) != NULL) {
            resp_error(&r->reply, "ERR an argument has a NUL");
            return;
        }
        resp_raw(&r->command, word->data, word->len);
        resp_raw(&r->command, "", 1);
    }
    need_memory(!r->command.failed);
}

/* Starts the requests that need not wait for an earlier one of another kind. */
static void start_requests(struct client *c)
{
    for (struct request *r; (r = c->unstarted) != NULL; c->unstarted = r->next) {
        if (r->reply.len != 0) {
            continue;
        }
        int (*const kind)(struct request *) = r->verb == NULL         ? info
                                              : r->verb->read != NULL ? start_read
                                                                      : start_write;
        if (c->running > 0 && kind != c->kind) {
            return;
        }
        c->kind = kind;
        int status = c->kind(r);
        if (status != 0) {
            reply_status(&r->reply, status);
        }
        need_memory(!r->reply.failed);
        c->running += r->reply.len == 0;
    }
}

/* ---- connections ----------------------------------------------------------------------------- */

static void on_gone(uv_handle_t *tcp)
{
    struct client *c = tcp->data;
    bool started = true;
    for (struct request *r; (r = c->first) != NULL;) {
        c->first = r->next;
        r->client = NULL;
        started = started && r != c->unstarted;
        if (r->reply.len != 0 || !started) {
            forget(r);
        }
    }
    LIST_REMOVE(c, link);
    resp_free(&c->parser);
    resp_out_free(&c->sending);
    free(c);
}

static void disconnect(struct client *c)
{
    if (!uv_is_closing((uv_handle_t *)&c->tcp)) {
        uv_close((uv_handle_t *)&c->tcp, on_gone);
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
    (void)wanted;
    struct client *c = tcp->data;
    need_memory(resp_reserve(&c->parser, &room->base, &room->len) == 0);
}

static void on_bytes(uv_stream_t *tcp, ssize_t n, const uv_buf_t *room)
{
    (void)room;
    struct client *c = tcp->data;
    struct resp_request q;
    resp_received(&c->parser, n > 0 ? (size_t)n : 0);
    for (int found; !c->ending && (found = resp_next(&c->parser, &q)) != RESP_MORE;) {
        if (found == RESP_REQUEST) {
            translate(enqueue(c), q);
        } else if (found == RESP_TOO_BIG) {
            reply_status(&enqueue(c)->reply, RGUARD_ETOOBIG);
        } else {
            resp_error(&enqueue(c)->reply, "ERR %s",
                       found == RESP_ERROR ? c->parser.error : "out of memory");
            c->ending = true;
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
    resp_out_free(&c->sending);
    if (status != 0) {
        disconnect(c);
    } else {
        advance(c);
    }
}

/* Starts what can be started, and sends the replies at the head of the queue in one write. */
static void advance(struct client *c)
{
    uv_stream_t *tcp = (uv_stream_t *)&c->tcp;
    start_requests(c);
    if (c->sending.len != 0 || uv_is_closing((uv_handle_t *)tcp)) {
        return;
    }
    for (struct request *r; (r = c->first) != NULL && r->reply.len != 0; c->waiting--) {
        resp_raw(&c->sending, r->reply.data, r->reply.len);
        c->first = r->next;
        forget(r);
    }
    uv_buf_t bytes = {c->sending.data, c->sending.len};
    /* A queued write costs more system calls, but the replies of a pipeline gather behind it. */
    const int sent =
        bytes.len > 0 && c->first == NULL && !c->sending.failed ? uv_try_write(tcp, &bytes, 1) : 0;
    if (sent > 0) {
        bytes = (uv_buf_t){bytes.base + sent, bytes.len - (size_t)sent};
        if (bytes.len == 0) {
            resp_out_free(&c->sending);
        }
    }
    const bool over = bytes.len == 0 ? c->ending && c->first == NULL
                                     : uv_write(&c->write, tcp, &bytes, 1, on_written) != 0;
    if (over || c->sending.failed) {
        disconnect(c);
    } else if (!c->ending && c->waiting < MAX_WAITING) {
        (void)uv_read_start(tcp, on_room, on_bytes);
    }
}

static void on_client(uv_stream_t *listener, int status)
{
    if (status == UV_EINVAL) { /* The node ends, and has shut the socket down. */
        uv_close((uv_handle_t *)listener, NULL);
        return;
    }
    if (status != 0) {
        char line[128];
        snprintf(line, sizeof line, "a client cannot be accepted: %s", uv_strerror(status));
        rguard_log_stderr(NULL, RGUARD_LOG_WARN, line);
        return;
    }
    struct client *c = zeroed(sizeof *c);
    resp_init(&c->parser);
    uv_tcp_init(listener->loop, &c->tcp);
    c->tcp.data = c;
    LIST_INSERT_HEAD(&clients, c, link);
    if (uv_accept(listener, (uv_stream_t *)&c->tcp) != 0 || uv_tcp_nodelay(&c->tcp, 1) != 0 ||
        uv_read_start((uv_stream_t *)&c->tcp, on_room, on_bytes) != 0) {
        disconnect(c);
    }
}

static const char *resolve(const char *address, struct sockaddr_storage *at)
{
    struct addrinfo *found;
    const char *wrong = address != NULL ? address_resolve(address, &found) : MALFORMED_ADDRESS;
    if (wrong == NULL) {
        memcpy(at, found->ai_addr, found->ai_addrlen);
        freeaddrinfo(found);
    }
    return wrong;
}

const char *rguard__test_check_address(const char *address)
{
    struct sockaddr_storage at = {0};
    const char *wrong = resolve(address, &at);
    return wrong != NULL || address_is_loopback(&at)
               ? wrong
               : "not a loopback address, and a test node has no passwords";
}

int rguard__test_listen(const struct rguard__test_front *given)
{
    struct sockaddr_storage at = {0};
    front = *given;
    uv_tcp_init(front.loop, &server);
    int rc = front.service != NULL ? uv_async_init(front.loop, &wake, on_wake) : 0;
    if (rc == 0 && front.listener >= 0) {
        const int copy = fcntl(front.listener, F_DUPFD_CLOEXEC, 0);
        rc = copy >= 0 ? uv_tcp_open(&server, copy) : -errno;
    } else if (rc == 0) {
        rc = resolve(front.address, &at) == NULL ? uv_tcp_bind(&server, (struct sockaddr *)&at, 0)
                                                 : -EINVAL;
    }
    return rc == 0 ? uv_listen((uv_stream_t *)&server, SOMAXCONN, on_client) : rc;
}

void rguard__test_leave_loop(void)
{
    front.service = NULL;
    uv_unref((uv_handle_t *)&wake); /* The service still finishes the requests that it has. */
    uv_close((uv_handle_t *)&server, NULL);
    for (struct client *c = LIST_FIRST(&clients); c != NULL; c = LIST_NEXT(c, link)) {
        disconnect(c);
    }
}
