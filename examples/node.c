/* SPDX-License-Identifier: Apache-2.0 */
/* The least that `rguard-converge --node` asks of a program (docs/testing/measuring-recovery.md):
 * its flags, and SET, GET and INFO on an engine with one fixed table. It borrows the RESP parser of
 * rguard-kv.
 *
 * It is meant for measurements only: it listens on loopback, and exits when memory runs out. */
#include <err.h>
#include <raftguard/crc32c.h>
#include <raftguard/failpoint.h>
#include <raftguard/plant.h>
#include <raftguard/raftlog.h>
#include <raftguard/trace.h>
#include <stdlib.h>
#include <string.h>
#include <uv.h>

#include "kv/support/resp.h"

#define PAIRS 32768u

struct pair
{
    char key[24], value[72];
};

static struct table
{
    uint64_t digest;
    struct pair pairs[PAIRS];
} * table;

static rguard_arena *arena;
static rguard_replica *replica;

static void must(int rc, const char *what)
{
    if (rc != 0) {
        errx(1, "%s: %s", what, rguard_strerror(rc));
    }
}

static void *zeroed(size_t bytes)
{
    void *p = calloc(1, bytes);
    if (p == NULL) {
        errx(1, "out of memory");
    }
    return p;
}

/* ---- the engine ------------------------------------------------------------------------------ */

/* Returns the pair that has @key, or else the free one where it belongs. Returns NULL if the table
 * is full. */
static struct pair *place_of(const char *key)
{
    uint32_t hash = rguard_crc32c(0, key, strlen(key));
    for (unsigned i = 0; i < PAIRS; i++) {
        struct pair *p = &table->pairs[(hash + i) % PAIRS];
        if (p->key[0] == '\0' || strcmp(p->key, key) == 0) {
            return p;
        }
    }
    return NULL;
}

/* Applies a SET. The command is first copied into a guarded slot, so that the failpoints have a
 * target. */
static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)user, (void)index;
    struct pair *copy = NULL;
    int rc = len == sizeof *copy ? rguard_alloc(arena, len, (void **)&copy) : RGUARD_EPROTO;
    if (rc != 0) {
        return rc;
    }
    memcpy(copy, cmd, len);
    (void)RGUARD_FP_MUTATE("kv/apply", "a pair has been copied", 0, copy, len);
    RGUARD_FP_PLANT();
    struct pair *p = *result = place_of(copy->key);
    if (p != NULL) {
        rguard_touch(p, sizeof *p);
        rguard_touch(&table->digest, sizeof table->digest);
        table->digest += (uint64_t)rguard_crc32c(0, copy, len) - rguard_crc32c(0, p, len);
        *p = *copy;
    }
    return rguard_free(arena, copy);
}

static uint64_t digest(void *user)
{
    (void)user;
    return table->digest;
}

static int snapshot(void *user, void **data, size_t *len)
{
    (void)user;
    *len = sizeof *table;
    *data = memcpy(zeroed(*len), table, *len);
    return 0;
}

/* Replaces the state by a snapshot, or by the empty state if @len is 0. */
static int restore(void *user, const void *data, size_t len)
{
    (void)user;
    int rc = len == 0 || len == sizeof *table ? rguard_arena_reset(arena) : RGUARD_EPROTO;
    if (rc != 0 || (rc = rguard_alloc(arena, sizeof *table, (void **)&table)) != 0) {
        return rc;
    }
    table = len != 0 ? memcpy(table, data, len) : memset(table, 0, sizeof *table);
    return 0;
}

/* ---- commands: a client's commands run concurrently, and are answered in order --------------- */

struct request
{
    struct request *next;
    struct client *client; /* This is NULL once the client has disconnected. */
    struct pair pair;
    struct resp_out reply; /* This is empty until the command has finished. */
    uv_write_t write;
};

struct client
{
    uv_tcp_t tcp;
    struct resp_parser parser;
    struct request *first, *last;
};

static void forget(struct request *r)
{
    resp_out_free(&r->reply);
    free(r);
}

static void on_written(uv_write_t *write, int status)
{
    (void)status;
    forget(write->data);
}

/* Finishes @r, and sends the replies that are ready at the head of its client's queue. */
static void answer(struct request *r, int status)
{
    struct client *c = r->client;
    if (status != 0) {
        resp_error(&r->reply, "ERR %s", rguard_strerror(status));
    }
    if (c == NULL) {
        forget(r);
        return;
    }
    while ((r = c->first) != NULL && r->reply.len != 0) {
        uv_buf_t bytes = {r->reply.data, r->reply.len};
        c->first = r->next;
        r->write.data = r;
        if (uv_write(&r->write, (uv_stream_t *)&c->tcp, &bytes, 1, on_written) != 0) {
            forget(r);
        }
    }
}

static void on_applied(void *user, int status, void *place, uint64_t index)
{
    (void)index;
    struct request *r = user;
    status = status == 0 && place == NULL ? -ENOSPC : status;
    if (status == 0) {
        resp_simple(&r->reply, "OK");
    }
    answer(r, status);
}

static void on_readable(void *user, int status)
{
    struct request *r = user;
    const struct pair *p = status == 0 ? place_of(r->pair.key) : NULL;
    if (p != NULL && p->key[0] != '\0') {
        resp_bulk(&r->reply, p->value, strlen(p->value));
    } else if (status == 0) {
        resp_null(&r->reply);
    }
    answer(r, status);
}

static int info(struct request *r)
{
    char text[160];
    struct rguard_replica_info i = {.size = sizeof i};
    (void)rguard_replica_info(replica, &i);
    snprintf(text, sizeof text, "role:%s\nterm:%lu\napplied_index:%lu\ndigest:%lx\nstanding:%s\n",
             rguard_role_name(i.role), i.term, i.applied_index, i.digest,
             rguard_standing_name(i.standing));
    resp_bulk(&r->reply, text, strlen(text));
    answer(r, 0);
    return 0;
}

static bool take(struct resp_arg arg, char *to, size_t cap)
{
    return arg.len != 0 && (size_t)snprintf(to, cap, "%.*s", (int)arg.len, arg.data) < cap;
}

/* Starts a command. Returns 0 if it has been or will be answered, and otherwise an error for the
 * reply. */
static int begin(struct request *r, struct resp_request q)
{
    char name[8];
    struct pair *p = &r->pair;
    if (!take(q.argv[0], name, sizeof name) ||
        (q.argc > 1 && !take(q.argv[1], p->key, sizeof p->key)) ||
        (q.argc > 2 && !take(q.argv[2], p->value, sizeof p->value))) {
        return -EINVAL;
    }
    if (q.argc == 3 && strcmp(name, "SET") == 0) {
        return rguard_propose(replica, p, sizeof *p, on_applied, r);
    }
    if (q.argc == 2 && strcmp(name, "GET") == 0) {
        return rguard_read_barrier(replica, on_readable, r);
    }
    return strcmp(name, "INFO") == 0 ? info(r) : -EINVAL;
}

/* ---- connections ----------------------------------------------------------------------------- */

static void on_gone(uv_handle_t *tcp)
{
    struct client *c = (struct client *)tcp;
    for (struct request *r; (r = c->first) != NULL;) {
        c->first = r->next;
        r->client = NULL;
        if (r->reply.len != 0) {
            forget(r);
        }
    }
    resp_free(&c->parser);
    free(c);
}

static void on_room(uv_handle_t *tcp, size_t wanted, uv_buf_t *room)
{
    (void)wanted;
    must(resp_reserve(&((struct client *)tcp)->parser, &room->base, &room->len), "request");
}

static void on_bytes(uv_stream_t *tcp, ssize_t n, const uv_buf_t *room)
{
    (void)room;
    struct client *c = (struct client *)tcp;
    struct resp_request q;
    int found;
    resp_received(&c->parser, n > 0 ? (size_t)n : 0);
    while ((found = resp_next(&c->parser, &q)) == RESP_REQUEST) {
        struct request *r = zeroed(sizeof *r);
        r->client = c;
        *(c->first == NULL ? &c->first : &c->last->next) = r;
        c->last = r;
        int rc = begin(r, q);
        if (rc != 0) {
            answer(r, rc);
        }
    }
    if (n < 0 || found != RESP_MORE) {
        uv_close((uv_handle_t *)tcp, on_gone);
    }
}

static void on_client(uv_stream_t *server, int status)
{
    must(status, "listen");
    struct client *c = zeroed(sizeof *c);
    resp_init(&c->parser);
    uv_tcp_init(server->loop, &c->tcp);
    must(uv_accept(server, (uv_stream_t *)&c->tcp), "accept");
    uv_tcp_nodelay(&c->tcp, 1);
    uv_read_start((uv_stream_t *)&c->tcp, on_room, on_bytes);
}

static void on_closed(void *user)
{
    (void)user;
    exit(0);
}

static void on_term(uv_signal_t *term, int signo)
{
    (void)signo;
    uv_signal_stop(term);
    rguard_replica_close(replica, on_closed, NULL);
}

static void serve(const char *port)
{
    static uv_tcp_t server;
    static uv_signal_t term;
    struct sockaddr_in at;
    uv_ip4_addr("127.0.0.1", atoi(port), &at);
    uv_tcp_init(uv_default_loop(), &server);
    must(uv_tcp_bind(&server, (struct sockaddr *)&at, 0), "--listen");
    must(uv_listen((uv_stream_t *)&server, 64, on_client), "--listen");
    uv_signal_init(server.loop, &term);
    uv_signal_start(&term, on_term, SIGTERM);
    uv_run(server.loop, UV_RUN_DEFAULT);
}

/* ---- flags ----------------------------------------------------------------------------------- */

static const char usage[] =
    "usage: example-node --id N --dir D --listen HOST:PORT --peers 1=HOST:PORT,...\n"
    "                    --election MS --heartbeat MS --trace FILE [--bind HOST:PORT]\n"
    "                    [--snapshot-threshold N] [--key-file F] [--handover timeout]\n"
    "A node to copy from. rguard-converge --node and asan-ci/run --node start it with these flags.";

static char *flag(char **argv, const char *name, bool needed)
{
    for (argv++; argv[0] != NULL && argv[1] != NULL; argv += 2) {
        if (strcmp(argv[0], name) == 0) {
            return argv[1];
        }
    }
    if (needed) {
        errx(64, "%s is missing (see --help)", name);
    }
    return NULL;
}

static unsigned number(const char *text)
{
    return text != NULL ? (unsigned)strtoul(text, NULL, 10) : 0;
}

static const char *behind(const char *text, char mark)
{
    const char *at = strchr(text, mark);
    if (at == NULL) {
        errx(64, "'%s' has no '%c'", text, mark);
    }
    return at + 1;
}

int main(int argc, char **argv)
{
    if (argc == 2 && (strcmp(argv[1], "--help") == 0 || strcmp(argv[1], "-h") == 0)) {
        return puts(usage) < 0;
    }
    static struct raft raft;
    struct rguard_peer peers[RGUARD_MAX_MEMBERS];
    const struct rguard_arena_options memory = {
        .size = sizeof memory, .name = "table", .bytes = 16 << 20, .slots = RGUARD_SLOTS_GUARDED};
    const struct rguard_engine engine = {.size = sizeof engine,
                                         .apply = apply,
                                         .snapshot = snapshot,
                                         .restore = restore,
                                         .digest = digest,
                                         .arenas = &arena,
                                         .n_arenas = 1};
    struct rguard_replica_options o = {
        .size = sizeof o,
        .raft = &raft,
        .loop = uv_default_loop(),
        .id = number(flag(argv, "--id", true)),
        .dir = flag(argv, "--dir", true),
        .bind = flag(argv, "--bind", false),
        .peers = peers,
        .engine = &engine,
        .election_ms = number(flag(argv, "--election", true)),
        .heartbeat_ms = number(flag(argv, "--heartbeat", true)),
        .snapshot_threshold = number(flag(argv, "--snapshot-threshold", false)),
        .key_file = flag(argv, "--key-file", false),
        .no_notice = flag(argv, "--handover", false) != NULL,
        .policy = RGUARD_POLICY_REWIND,
        .watch = true,
        .log = rguard_log_stderr};
    for (char *list = flag(argv, "--peers", true);
         list != NULL && o.n_peers < RGUARD_MAX_MEMBERS;) {
        const char *peer = strsep(&list, ",");
        peers[o.n_peers++] = (struct rguard_peer){number(peer), behind(peer, '=')};
        o.address = number(peer) == o.id ? behind(peer, '=') : o.address;
    }
    char why[512] = "";
    struct rguard_fp_error error;
    must(rguard_fp_init_from_env(&error), "failpoints");
    must(rguard_trace_open(flag(argv, "--trace", true), 1 << 16), "--trace");
    must(rguard_arena_create(&memory, &arena), "arena");
    must(restore(NULL, NULL, 0), "table");
    must(rguard_replica_open(&o, &replica, why, sizeof why), why);
    must(rguard_replica_start(replica, why, sizeof why), why);
    serve(behind(flag(argv, "--listen", true), ':'));
}
