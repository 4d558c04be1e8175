/* SPDX-License-Identifier: Apache-2.0 */
/* What clients may ask, and how the service answers it.
 *
 *     a write   rguard_submit_versioned_async() -> apply() on every replica -> copy_result() -> on_done()
 *     a read    rguard_query_async() -> run_query() -> on_done()
 *
 * A service takes requests on any member. This program still redirects its clients to the leader,
 * which saves each write a round trip. */
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <strings.h>

#include "engine.h"
#include "server.h"

rguard_service *service;
uint32_t deadline_ms;
/* The cluster has applied a write of this version, so it refuses none for an older member. */
static unsigned version_in_use;

/* ---- replies --------------------------------------------------------------------------------- */

static void reply_value(struct buffer *out, sqlite3_value *v)
{
    if (v == NULL || sqlite3_value_type(v) == SQLITE_NULL) {
        append_text(out, "$-1\r\n");
    } else if (sqlite3_value_type(v) == SQLITE_INTEGER) {
        append_text(out, ":%lld\r\n", sqlite3_value_int64(v));
    } else {
        const void *bytes = sqlite3_value_blob(v);
        resp_bulk(out, bytes != NULL ? bytes : "", (size_t)sqlite3_value_bytes(v));
    }
}

static void reply_ok(struct buffer *out, const struct sql_answer *a)
{
    (void)a;
    append(out, "+OK\r\n", 5);
}

static void reply_first_value(struct buffer *out, const struct sql_answer *a)
{
    reply_value(out, a->n_values > 0 ? a->values[0] : NULL);
}

/* Replies with an array of rows, or with the number of changes if the statement has no columns. */
static void reply_rows(struct buffer *out, const struct sql_answer *a)
{
    if (a->columns == 0) {
        append_text(out, ":%" PRId64 "\r\n", a->changes);
        return;
    }
    append_text(out, "*%zu\r\n", a->n_values / a->columns);
    for (size_t i = 0; i < a->n_values; i++) {
        if (i % a->columns == 0) {
            append_text(out, "*%zu\r\n", a->columns);
        }
        reply_value(out, a->values[i]);
    }
}

static const char *guard_of(rguard_replica *rep)
{
    static const char *word;
    static char metrics[32 << 10];
    if (word == NULL && rguard_replica_metrics(rep, metrics, sizeof metrics) > 0) {
        word = strstr(metrics, "raftguard_heap_bytes") != NULL ? "heap" : "none";
    }
    return word != NULL ? word : "none";
}

static int reply_info(void *out, rguard_replica *rep)
{
    struct buffer text = {0};
    struct rguard_replica_info i = {.size = sizeof i};
    (void)rguard_replica_info(rep, &i);
    append_text(&text, "# Replica\r\nrole:%s\r\nstanding:%s\r\nladder:%s\r\nguard:%s\r\n",
                rguard_role_name(i.role), rguard_standing_name(i.standing),
                rguard_ladder_state_name(i.ladder), guard_of(rep));
    append_text(&text, "digest:%016" PRIx64 "\r\n", i.digest);
#define SHOW(field) append_text(&text, #field ":%" PRIu64 "\r\n", (uint64_t)i.field)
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
    resp_bulk(out, text.data, text.len);
    clear(&text);
    return 0;
}

/* Replies with the redirection that `redis-cli -c` follows, if the leader is known. */
static int reply_moved(void *out, rguard_replica *rep)
{
    struct rguard_replica_info i = {.size = sizeof i};
    if (rguard_replica_info(rep, &i) != 0 || i.leader_announce == NULL ||
        i.role == RGUARD_ROLE_LEADER) {
        return RGUARD_ENOTLEADER;
    }
    append_text(out, "-MOVED 0 ");
    for (const char *c = i.leader_announce; *c != '\0'; c++) {
        append(out, c, *c > ' ' && *c != '[' && *c != ']'); /* An IPv6 host has no brackets here. */
    }
    append(out, "\r\n", 2);
    return 0;
}

/* Only after UNKNOWN may a write still be applied. */
void request_fail(struct request *r, int status)
{
    r->reply.len = 0;
    r->is_done = true;
    if (status != RGUARD_ENOTLEADER && status != RGUARD_EDRAINING) {
        resp_error(&r->reply, status == RGUARD_ELOST ? "UNKNOWN" : "ERR", rguard_strerror(status));
    } else if (rguard_service_call(service, reply_moved, &r->reply) != 0) {
        resp_error(&r->reply, "CLUSTERDOWN", rguard_strerror(status));
    }
}

/* ---- verbs ----------------------------------------------------------------------------------- */

/* The engine's command for a verb is its @script, if it has one, and then the request's arguments. */
static const struct verb
{
    const char *name, *usage;
    unsigned min_arguments, max_arguments;
    enum { WRITES, READS, DESCRIBES } kind;
    const char *script;
    void (*reply)(struct buffer *out, const struct sql_answer *a);
} verbs[] = {
    {"EXECUTE", "EXECUTE script [parameter ...]", 1, UINT_MAX, WRITES, NULL, reply_rows},
    {"QUERY", "QUERY script [parameter ...]", 1, UINT_MAX, READS, NULL, reply_rows},
    {"SET", "SET key value", 2, 2, WRITES, "REPLACE INTO kv VALUES(?, ?)", reply_ok},
    {"GET", "GET key", 1, 1, READS, "SELECT value FROM kv WHERE key = ?", reply_first_value},
    {"INFO", "INFO", 0, UINT_MAX, DESCRIBES, NULL, NULL}};

void request_parse(struct request *r, const struct resp_parser *p)
{
    const struct verb *v = verbs, *end = verbs + sizeof verbs / sizeof *verbs;
    while (v < end && strcasecmp(p->words.data, v->name) != 0) {
        v++;
    }
    if (v == end) {
        resp_error(&r->reply, "ERR", "unknown command: there are EXECUTE, QUERY, SET, GET, INFO");
    } else if (p->n_words - 1 < v->min_arguments || p->n_words - 1 > v->max_arguments) {
        resp_error(&r->reply, "ERR usage:", v->usage);
    } else if (p->has_nul) {
        resp_error(&r->reply, "ERR", "an argument has a NUL");
    } else {
        const size_t name_len = strlen(v->name) + 1;
        r->verb = v;
        if (v->script != NULL) {
            append(&r->command, v->script, strlen(v->script) + 1);
        }
        append(&r->command, p->words.data + name_len, p->words.len - name_len);
    }
    r->is_done = r->verb == NULL;
}

/* ---- the service ----------------------------------------------------------------------------- */

static int send_request(void *request, rguard_replica *rep);

/* The reply is made at once, because the answer is valid only until the next command. */
static void copy_result(void *request, void *result)
{
    struct request *r = request;
    const struct sql_answer *a = result;
    r->reply.len = 0;
    if (a->error[0] != '\0') {
        resp_error(&r->reply, "ERR", a->error);
    } else {
        r->verb->reply(&r->reply, a);
    }
}

static bool client_gone(void *request)
{
    const struct request *r = request;
    return r->client == NULL || server_has_left(r->client);
}

static int run_query(void *request, const void *query, size_t len)
{
    const struct request *r = request;
    void *result;
    const int err = r->client == NULL || r->is_unwanted
                        ? RGUARD_ECANCELED
                        : sql_query(query, len, client_gone, request, &result);
    if (err == 0) {
        copy_result(request, result);
    }
    return err;
}

static int read_version(void *request)
{
    const struct request *r = request;
    return (int)sql_version_for(r->command.data, r->command.len);
}

/* Raises the version of a write if the schema calls for that. Returns whether it has. */
static int choose_version(void *request, rguard_replica *rep)
{
    struct request *r = request;
    const int found = rguard_replica_read(rep, read_version, r);
    const unsigned version = found > 0 ? (unsigned)found : 1;
    if (version <= r->wanted) {
        return false;
    }
    r->wanted = r->version = version;
    return true;
}

/* Returns whether the write @r, which has ended with @status, is to be sent in another version. */
static bool changes_version(struct request *r, int status)
{
    /* A member has an older engine, or has not yet said which one it has. */
    if (status == RGUARD_EOLDMEMBER && r->version > version_in_use) {
        r->version--;
        return true;
    }
    /* A leader that had just started may have chosen before its log was replayed. */
    return status == 0 && r->reply.data[0] == '-' &&
           rguard_service_call(service, choose_version, r) == true;
}

static void on_done(void *request, int status)
{
    struct request *r = request;
    if (status == 0 && r->version > version_in_use) {
        version_in_use = r->version;
    }
    if (r->runs_alone && changes_version(r, status) &&
        (status = rguard_service_call(service, send_request, r)) == 0) {
        return;
    }
    if (status != 0) {
        request_fail(r, status);
    }
    server_finish(r);
}

/* Gives a read or a write to the service, if this member leads. */
static int send_request(void *request, rguard_replica *rep)
{
    struct request *r = request;
    struct buffer *c = &r->command;
    struct rguard_replica_info i = {.size = sizeof i};
    if (rguard_replica_info(rep, &i) != 0 || i.role != RGUARD_ROLE_LEADER) {
        return RGUARD_ENOTLEADER;
    }
    if (r->verb->kind == READS) {
        return rguard_query_async(service, c->data, c->len, deadline_ms, run_query, on_done, r);
    }
    append(c, (char[]){(char)('0' + r->version)}, 1);
    c->len--;
    return rguard_submit_versioned_async(service, r->version, c->data, c->len + (r->version > 0),
                                         deadline_ms, copy_result, on_done, r);
}

/* A client's requests take effect in order. Writes can run together, since the service keeps their
 * order, and so can reads. But a write that may have to be sent again runs alone. */
bool request_start(struct request *r, const struct request *running)
{
    if (running != NULL && (running->runs_alone || running->verb->kind != r->verb->kind)) {
        return false;
    }
    if (r->verb->kind == DESCRIBES) {
        r->is_done = true;
    } else if (r->verb->kind == WRITES) {
        (void)rguard_service_call(service, choose_version, r);
        r->runs_alone = r->version > version_in_use;
    }
    if (running != NULL && r->runs_alone) {
        return false;
    }
    const int status = r->is_done ? rguard_service_call(service, reply_info, &r->reply)
                                  : rguard_service_call(service, send_request, r);
    if (status == RGUARD_EBUSY) {
        server_stall(r->client);
        return false;
    }
    if (status != 0) {
        request_fail(r, status);
    }
    return true;
}
