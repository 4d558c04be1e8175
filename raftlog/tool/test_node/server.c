/* SPDX-License-Identifier: Apache-2.0 */
/* The front end: it turns requests in RESP, the protocol of Redis, into commands for the engine.
 *
 *     a write   rguard_propose() -> the log -> apply() on every replica -> on_applied()
 *     a read    rguard_read_barrier() -> on_readable() -> the verb's read()
 *
 * A client's requests take effect and are answered in order: consecutive writes run together, and so
 * do consecutive reads. There are no passwords, so only loopback addresses are served. The process
 * exits when memory runs out. */
#include <err.h>
#include <inttypes.h>
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <sysexits.h>
#include <uv.h>

#include "parts.h"
#include "raftlog/tool/common/address.h"
#include "raftlog/tool/common/resp.h"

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
};

struct client
{
    uv_tcp_t tcp;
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

static rguard_replica *replica;
static const struct rguard_test_node *served;
static const char *guard_word;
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
    char host[KV_HOST_CAP];
    uint16_t port;
    if (status == RGUARD_ENOTLEADER && rguard_replica_info(replica, &i) == 0 &&
        i.leader_announce != NULL && kv_address_split(i.leader_announce, host, &port)) {
        resp_error(out, "MOVED 0 %s:%u", host, port); /* An IPv6 host has no brackets here. */
    } else {
        const bool lost = status == RGUARD_ELOST || status == RGUARD_ECANCELED;
        const char *kind = status == RGUARD_ENOTLEADER ? "CLUSTERDOWN" : lost ? "UNKNOWN" : "ERR";
        resp_error(out, "%s %s", kind, rguard_strerror(status));
    }
}

/* ---- requests -------------------------------------------------------------------------------- */

static void forget(struct request *r)
{
    resp_out_free(&r->command);
    resp_out_free(&r->reply);
    free(r);
}

/* Finishes @r with an error of raftguard, or else with the engine's answer. */
static void finish(struct request *r, int status, const void *result)
{
    if (status != 0) {
        reply_status(&r->reply, status);
    } else {
        rguard_test_reply out = {{0}};
        r->verb->answer(result, &out);
        r->reply = out.resp;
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
    finish(request, status, result);
}

static int start_write(struct request *r)
{
    const size_t len = r->command.len;
    if (served->version_suffix != NULL) {
        const struct rguard_once once = {.size = sizeof once, .version = served->engine->version};
        resp_raw(&r->command, served->version_suffix, strlen(served->version_suffix));
        need_memory(!r->command.failed);
        const int rc =
            rguard_propose_once(replica, &once, r->command.data, r->command.len, on_applied, r);
        if (rc != RGUARD_EOLDMEMBER) {
            return rc;
        }
    }
    return rguard_propose(replica, r->command.data, len, on_applied, r);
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
    return r->verb->read(served->engine->user, r->command.data, r->command.len, &r->result);
}

static void on_readable(void *request, int status)
{
    struct request *r = request;
    if (r->client == NULL || r->client->gone) {
        status = RGUARD_ECANCELED;
    } else if (status == 0) {
        reader = r->client;
        status = rguard_replica_query(replica, r->command.data, r->command.len, query, r);
        reader = NULL;
    }
    finish(r, status, r->result);
}

static int start_read(struct request *r)
{
    return rguard_read_barrier(replica, on_readable, r);
}

static int info(struct request *r)
{
    struct resp_out text = {0};
    struct rguard_replica_info i = {.size = sizeof i};
    (void)rguard_replica_info(replica, &i);
    resp_print(&text, "# Replica\r\nrole:%s\r\nstanding:%s\r\nladder:%s\r\nguard:%s\r\n",
               rguard_role_name(i.role), rguard_standing_name(i.standing),
               rguard_ladder_state_name(i.ladder), guard_word);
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
    for (size_t i = 0; i < served->n_verbs; i++) {
        resp_print(&names, "%s, ", served->verbs[i].name);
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
    const struct rguard_test_verb *v = served->verbs, *end = v + served->n_verbs;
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

static void on_client(uv_stream_t *server, int status)
{
    if (status != 0) {
        char line[128];
        snprintf(line, sizeof line, "a client cannot be accepted: %s", uv_strerror(status));
        rguard_log_stderr(NULL, RGUARD_LOG_WARN, line);
        return;
    }
    struct client *c = zeroed(sizeof *c);
    resp_init(&c->parser);
    uv_tcp_init(server->loop, &c->tcp);
    c->tcp.data = c;
    if (uv_accept(server, (uv_stream_t *)&c->tcp) != 0 || uv_tcp_nodelay(&c->tcp, 1) != 0 ||
        uv_read_start((uv_stream_t *)&c->tcp, on_room, on_bytes) != 0) {
        disconnect(c);
    }
}

const char *rguard__test_listen(const char *address, rguard_replica *rep,
                                const struct rguard_test_node *node, const char *guard)
{
    static uv_tcp_t server;
    struct sockaddr_storage at = {0};
    struct addrinfo *found;
    const char *wrong = kv_address_resolve(address, &found);
    if (wrong != NULL) {
        return wrong;
    }
    memcpy(&at, found->ai_addr, found->ai_addrlen);
    freeaddrinfo(found);
    if (!kv_address_is_loopback(&at)) {
        return "not a loopback address, and a test node has no passwords";
    }
    replica = rep;
    served = node;
    guard_word = guard;
    uv_tcp_init(uv_default_loop(), &server);
    int rc = uv_tcp_bind(&server, (struct sockaddr *)&at, 0);
    rc = rc == 0 ? uv_listen((uv_stream_t *)&server, SOMAXCONN, on_client) : rc;
    return rc == 0 ? NULL : uv_strerror(rc);
}
