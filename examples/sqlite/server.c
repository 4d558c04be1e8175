/* SPDX-License-Identifier: Apache-2.0 */
/* The front end: it turns requests in RESP, the protocol of Redis, into commands for the engine.
 *
 *     EXECUTE, SET   rguard_propose() -> the log -> apply() on every replica -> on_applied()
 *     QUERY, GET     rguard_read_barrier() -> on_readable() -> sql_query() on the leader
 *
 * A client's requests take effect and are answered in order: consecutive writes run together, and so
 * do consecutive reads. There are no passwords, so only loopback addresses are served. The process
 * exits when memory runs out. */
#include "server.h"

#include <err.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <uv.h>

#include "engine.h"
#include "examples/kv/support/address.h"
#include "examples/kv/support/resp.h"

/* A client's socket is not read while this many of its requests wait for their replies. */
#define MAX_WAITING 1024u

struct request
{
    struct request *next;
    struct client *client; /* This is NULL once the client has disconnected. */
    const struct verb *verb;
    struct resp_out command;
    struct resp_out reply; /* This is empty until the request has finished. */
    const struct sql_answer *answer;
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
    uv_write_t write;
    struct resp_out sending; /* This is empty unless a write is under way. */
};

/* A verb is one of the commands that clients may send. */
struct verb
{
    const char *name, *usage;
    unsigned min_arguments, max_arguments;
    /* The arguments are the parameters of this script. If it is NULL, the first one is the
     * script. */
    const char *sql;
    /* This starts the request, and returns 0 if it has been or will be finished. */
    int (*start)(struct request *r);
    void (*reply)(struct resp_out *out, const struct sql_answer *a);
};

static rguard_replica *replica;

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

static void reply_value(struct resp_out *out, sqlite3_value *v)
{
    if (sqlite3_value_type(v) == SQLITE_NULL) {
        resp_null(out);
    } else if (sqlite3_value_type(v) == SQLITE_INTEGER) {
        resp_integer(out, sqlite3_value_int64(v));
    } else {
        const void *bytes = sqlite3_value_blob(v);
        resp_bulk(out, bytes != NULL ? bytes : "", (size_t)sqlite3_value_bytes(v));
    }
}

/* Replies with an array of rows, or with the number of changes if the statement has no columns. */
static void reply_rows(struct resp_out *out, const struct sql_answer *a)
{
    if (a->columns == 0) {
        resp_integer(out, a->changes);
        return;
    }
    resp_array(out, a->n_values / a->columns);
    for (size_t i = 0; i < a->n_values; i++) {
        if (i % a->columns == 0) {
            resp_array(out, a->columns);
        }
        reply_value(out, a->values[i]);
    }
}

static void reply_first_value(struct resp_out *out, const struct sql_answer *a)
{
    if (a->n_values == 0) {
        resp_null(out);
    } else {
        reply_value(out, a->values[0]);
    }
}

static void reply_ok(struct resp_out *out, const struct sql_answer *a)
{
    (void)a;
    resp_simple(out, "OK");
}

/* Replies with an error of raftguard. `redis-cli -c` follows a redirection to the leader. */
static void reply_status(struct resp_out *out, int status)
{
    struct rguard_replica_info i = {.size = sizeof i};
    char host[KV_HOST_CAP];
    uint16_t port;
    if (status == RGUARD_ENOTLEADER && rguard_replica_info(replica, &i) == 0 &&
        i.leader_announce != NULL && kv_address_split(i.leader_announce, host, &port)) {
        resp_error(out, "MOVED 0 %s:%u", host, port); /* An IPv6 host has no brackets here. */
    } else {
        resp_error(out, "ERR %s", rguard_strerror(status));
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
static void finish(struct request *r, int status, const struct sql_answer *a)
{
    if (status != 0) {
        reply_status(&r->reply, status);
    } else if (a->error[0] != '\0') {
        resp_error(&r->reply, "ERR %s", a->error);
    } else {
        r->verb->reply(&r->reply, a);
    }
    need_memory(!r->reply.failed);
    if (r->client != NULL) {
        r->client->running--;
        advance(r->client);
    } else {
        forget(r);
    }
}

static void on_applied(void *request, int status, void *answer, uint64_t index)
{
    (void)index;
    finish(request, status, answer);
}

static int start_write(struct request *r)
{
    return rguard_propose(replica, r->command.data, r->command.len, on_applied, r);
}

static int query(void *request)
{
    struct request *r = request;
    return sql_query(r->command.data, r->command.len, &r->answer);
}

static void on_readable(void *request, int status)
{
    struct request *r = request;
    status = status == 0 ? rguard_replica_read(replica, query, r) : status;
    finish(r, status, r->answer);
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
    resp_print(&text,
               "# Replica\r\nrole:%s\r\nterm:%" PRIu64 "\r\napplied_index:%" PRIu64
               "\r\ndigest:%016" PRIx64
               "\r\nstanding:%s\r\nladder:%s\r\npeers_connected:%u\r\n"
               "blocked_index:%" PRIu64 "\r\ntolerated:%" PRIu64 "\r\nrejected:%" PRIu64 "\r\n",
               rguard_role_name(i.role), i.term, i.applied_index, i.digest,
               rguard_standing_name(i.standing), rguard_ladder_state_name(i.ladder),
               i.peers_connected, i.blocked_index, i.tolerated, i.rejected);
    resp_text(&r->reply, false, &text);
    return 0;
}

static const struct verb verbs[] = {
    {"EXECUTE", "script [parameter ...]", 1, RESP_MAX_ARGS, NULL, start_write, reply_rows},
    {"QUERY", "script [parameter ...]", 1, RESP_MAX_ARGS, NULL, start_read, reply_rows},
    {"SET", "key value", 2, 2, "REPLACE INTO kv VALUES(?, ?)", start_write, reply_ok},
    {"GET", "key", 1, 1, "SELECT value FROM kv WHERE key = ?", start_read, reply_first_value},
    {"INFO", "", 0, 0, NULL, info, NULL}};

static const struct verb *find_verb(struct resp_arg name)
{
    for (const struct verb *v = verbs; v < verbs + sizeof verbs / sizeof *verbs; v++) {
        if (name.len == strlen(v->name) && strncasecmp(name.data, v->name, name.len) == 0) {
            return v;
        }
    }
    return NULL;
}

/* Makes the engine's command for the words of @q, or else the reply that says what is wrong. */
static void translate(struct request *r, struct resp_request q)
{
    const struct verb *v = r->verb = find_verb(q.argv[0]);
    if (v == NULL) {
        resp_error(&r->reply, "ERR unknown command: there are EXECUTE, QUERY, SET, GET and INFO");
        return;
    }
    if (q.argc - 1 < v->min_arguments || q.argc - 1 > v->max_arguments) {
        resp_error(&r->reply, "ERR usage: %s %s", v->name, v->usage);
        return;
    }
    if (v->sql != NULL) {
        resp_raw(&r->command, v->sql, strlen(v->sql) + 1);
    }
    for (const struct resp_arg *word = q.argv + 1; word < q.argv + q.argc; word++) {
        if (memchr(word->data, '\0', word->len) != NULL) {
            resp_error(&r->reply, "ERR an argument has a NUL: write a blob as x'00'");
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
        if (c->running > 0 && r->verb->start != c->kind) {
            return;
        }
        c->kind = r->verb->start;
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
    const uv_buf_t bytes = {c->sending.data, c->sending.len};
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

const char *server_listen(const char *address, rguard_replica *served)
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
        return "not a loopback address, and this example has no passwords";
    }
    replica = served;
    uv_tcp_init(uv_default_loop(), &server);
    int rc = uv_tcp_bind(&server, (struct sockaddr *)&at, 0);
    rc = rc == 0 ? uv_listen((uv_stream_t *)&server, SOMAXCONN, on_client) : rc;
    return rc == 0 ? NULL : uv_strerror(rc);
}
