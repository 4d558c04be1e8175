/* SPDX-License-Identifier: Apache-2.0 */
/* Evidence is collected from outside the nodes: with INFO and GET as any client would send them,
 * and by reading the log as any tool would. None of it enters a measured duration. */
#include "evidence.h"

#include <errno.h>
#include <raftguard/wal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "converge.h"
#include "etcd.h"
#include "load.h"
#include "reply.h"

/* The writes are read back in batches of at most this many. */
#define BATCH 128u

/* ---- final status ---------------------------------------------------------------------------- */

/* Asks every node for its status. Returns true if one leads and all serve at the same applied
 * index. */
static bool ask_all(const struct cv_cluster *c, struct cv_trial *t, unsigned *leader)
{
    bool done = true;
    *leader = 0;
    for (unsigned i = 0; i < c->n; i++) {
        struct cv_status s;
        bool answered = cv_cluster_status(c, i + 1, &s) == 0;
        t->final[i] = (struct cv_final){answered, s.applied,   s.digest,  !s.serving,
                                        s.counts, s.tolerated, s.rejected};
        *leader = s.leads ? i + 1 : *leader;
        done = done && answered && s.serving && s.applied == t->final[0].applied;
    }
    return done && *leader != 0;
}

unsigned cv_evidence_final(const struct cv_cluster *c, unsigned timeout_ms, struct cv_trial *t)
{
    uint64_t deadline = cv_now() + timeout_ms * 1000000ull;
    unsigned leader = 0, agreed = 0;
    while (agreed < 2 && cv_now() < deadline && !cv_interrupted) {
        /* The nodes are asked one after another, so they must agree twice in a row. */
        agreed = ask_all(c, t, &leader) ? agreed + 1 : 0;
        nanosleep(&(struct timespec){.tv_nsec = agreed == 0 ? 3000000 : 0}, NULL);
    }
    return leader;
}

/* ---- state ----------------------------------------------------------------------------------- */

static int take_value(struct cv_conn *conn, unsigned run, int64_t *seq)
{
    struct resp_reply r;
    int rv = cv_conn_reply(conn, cv_now() + 2000000000u, &r);
    if (rv != 0) {
        return rv;
    }
    if (r.type != '$') {
        return -EPROTO;
    }
    *seq = r.nil ? -1 : cv_load_read(r.text, r.len, run);
    return 0;
}

static int read_batch(struct cv_conn *conn, unsigned batch, unsigned run, struct cv_trial *t,
                      size_t *next)
{
    uint32_t asked[BATCH];
    unsigned n = 0;
    for (; *next < t->ops.n && n < batch; (*next)++) {
        const struct cv_op *op = &t->ops.v[*next];
        char key[40];
        if (op->kind == CV_SET && op->outcome != CV_MOVED && op->outcome != CV_DOWN) {
            cv_load_key(key, sizeof key, run, op->seq);
            int rv = cv_conn_ask(conn, (const char *[]){"GET", key, NULL});
            if (rv != 0) {
                return rv;
            }
            asked[n++] = op->seq;
        }
    }
    for (unsigned i = 0; i < n; i++) {
        int64_t seq;
        int rv = take_value(conn, run, &seq);
        if (rv != 0) {
            return rv;
        }
        if (seq == (int64_t)asked[i]) {
            cv_bits_set(&t->in_state, asked[i]);
        }
    }
    return 0;
}

static int read_all(unsigned port, unsigned batch, unsigned run, struct cv_trial *t)
{
    struct cv_conn conn;
    int rv = cv_conn_open(&conn, port);
    for (size_t next = 0; rv == 0 && next < t->ops.n;) {
        rv = read_batch(&conn, batch, run, t, &next);
    }
    char key[40];
    cv_load_register(key, sizeof key, run);
    if (rv == 0) {
        rv = cv_conn_ask(&conn, (const char *[]){"GET", key, NULL});
    }
    if (rv == 0) {
        rv = take_value(&conn, run, &t->final_register);
    }
    cv_conn_close(&conn);
    return rv;
}

void cv_evidence_state(const struct cv_cluster *c, unsigned leader, unsigned run,
                       struct cv_trial *t)
{
    unsigned port = c->nodes[leader - 1].port;
    const unsigned batch = cv_pace_at_once(c->options->read_us, BATCH);
    struct cv_trial now = *t;
    now.in_state = (struct cv_bits){0};
    now.final_register = -1; /* It stays so for etcd, whose load does not write the register. */
    now.final_read_ns = cv_now();
    now.read_at = t->state_read ? t->read_at : leader;
    now.state_read = (t->untraced ? cv_etcd_read(port, run, &t->ops, &now.in_state)
                                  : read_all(port, batch, run, &now)) == 0;
    free(now.state_read ? t->in_state.words : now.in_state.words);
    if (now.state_read) {
        *t = now;
    }
}

/* ---- logs ------------------------------------------------------------------------------------ */

static int scan(rguard_wal *w, unsigned id, struct cv_strike *k, struct cv_strike *newest)
{
    size_t cap = 1u << 20;
    char *buf = cv_grow(NULL, cap);
    int rv = 0;
    uint64_t last = rguard_wal_last_index(w), first = rguard_wal_first_index(w);
    for (uint64_t i = first; first != 0 && i <= last && rv == 0; i++) {
        struct rguard_wal_record r;
        rv = rguard_wal_read(w, i, &r, buf, cap);
        if (rv == -ENOSPC && r.len <= (16u << 20)) {
            cap = r.len;
            buf = cv_grow(buf, cap);
            rv = rguard_wal_read(w, i, &r, buf, cap);
        }
        if (rv != 0) {
            snprintf(newest->trial.log_error[id - 1], sizeof *newest->trial.log_error,
                     "record %llu: %s", (unsigned long long)i, rguard_strerror(rv));
            break;
        }
        while (k < newest && i > k[1].trial.index0) {
            k++;
        }
        size_t at = 0;
        for (int64_t seq; (seq = cv_load_find(r.data, r.len, k->run.number, &at)) >= 0;) {
            cv_bits_set(&k->trial.in_log[id - 1], (size_t)seq);
            if (i >= k->trial.guilty_index && !k->trial.guilty_found) {
                k->trial.guilty_found = true;
                k->trial.guilty = (uint32_t)seq;
            }
        }
    }
    free(buf);
    return rv;
}

void cv_evidence_log(const struct cv_cluster *c, unsigned id, struct cv_strike *strikes, size_t n)
{
    struct cv_strike *newest = &strikes[n - 1];
    char dir[600];
    cv_cluster_data(c, id, dir, sizeof dir);
    struct rguard_wal_options o = {.size = sizeof o, .read_only = true, .backend = "sync"};
    struct rguard_wal_report report = {.size = sizeof report};
    rguard_wal *w;
    int rv = rguard_wal_open(dir, &o, &w, &report);
    if (rv != 0) {
        snprintf(newest->trial.log_error[id - 1], sizeof *newest->trial.log_error, "%.159s",
                 report.message[0] != '\0' ? report.message : rguard_strerror(rv));
        return;
    }
    rv = scan(w, id, strikes, newest);
    rguard_wal_close(w);
    for (size_t i = 0; i < n; i++) {
        strikes[i].trial.log_read[id - 1] = rv == 0 && report.base_index <= strikes[i].trial.index0;
    }
}

/* ---- files that a failed run keeps ----------------------------------------------------------- */

int cv_evidence_history(const struct cv_trial *t, const char *path)
{
    static const char *const outcomes[] = {"pending", "ok", "moved", "error", "lost", "down"};
    static const char *const kinds[] = {"set", "set_register", "get_register"};
    struct cv_text out = {0};
    for (size_t i = 0; i < t->ops.n; i++) {
        const struct cv_op *op = &t->ops.v[i];
        json_object *line = JSON_OBJECT(
            {"client", json_uint(op->node)}, {"op", json_text(kinds[op->kind])},
            {"seq", json_uint(op->seq)}, {"call_ns", json_uint(op->invoke)},
            {"return_ns", json_uint(op->reply)}, {"status", json_text(outcomes[op->outcome])},
            {"value", json_int(op->value)});
        cv_text_json(&out, line, JSON_COMPACT);
    }
    int rv = cv_text_save(&out, path);
    cv_text_free(&out);
    return rv;
}

int cv_evidence_events(const struct cv_trial *t, const char *path)
{
    struct cv_text out = {0};
    for (unsigned n = 0; n < t->nodes; n++) {
        for (size_t i = 0; i < t->ev[n].n; i++) {
            const struct rguard_trace_record *r = &t->ev[n].v[i];
            json_object *line = JSON_OBJECT(
                {"node", json_uint(n + 1)}, {"ns", json_uint(r->ns)},
                {"event", json_text(rguard_trace_event_name(r->event))}, {"pid", json_uint(r->pid)},
                {"term", json_uint(r->term)}, {"index", json_uint(r->index)},
                {"a", json_hex(r->a, 1)}, {"b", json_hex(r->b, 1)});
            cv_text_json(&out, line, JSON_COMPACT);
        }
    }
    int rv = cv_text_save(&out, path);
    cv_text_free(&out);
    return rv;
}

/* ---- history.edn ----------------------------------------------------------------------------- */

/* history.edn has the register of each run, for an independent linearizability checker. It uses
 * Jepsen's notation, as porcupine's key-value test reads it. Lines are ordered by time.
 *
 *     {:process 7, :type :invoke, :f :put, :key "reg:1", :value "7"}
 *     {:process 7, :type :ok, :f :put, :key "reg:1", :value "7"}
 *
 * Each operation is a process of its own, and each value is written once. A write of unknown
 * outcome returns after everything else. If no read has seen it, it can always be taken to happen
 * there, and is left out: each of them would double the checker's work. Refused writes are left out
 * even if they were seen, so that the checker objects. */

struct line
{
    uint64_t ns;
    bool returns;
    const struct cv_op *op;
};

static int by_time(const void *a, const void *b)
{
    const struct line *x = a, *y = b;
    if (x->ns != y->ns) {
        return x->ns > y->ns ? 1 : -1;
    }
    return x->returns != y->returns ? x->returns - y->returns
                                    : (x->op->seq > y->op->seq) - (x->op->seq < y->op->seq);
}

static void print(const struct line *l, unsigned run, struct cv_text *out)
{
    bool get = l->op->kind == CV_GET_REGISTER;
    long long value = get ? l->op->value : l->op->seq;
    cv_text_add(out, "{:process %u, :type :%s, :f :%s, :key \"reg:%u\", :value ", l->op->seq,
                l->returns ? "ok" : "invoke", get ? "get" : "put", run);
    cv_text_add(out,
                get && !l->returns ? "nil}\n"
                : value == -1      ? "\"\"}\n"
                                   : "\"%lld\"}\n",
                value);
}

void cv_history_text(const struct cv_trial *t, unsigned run, struct cv_text *out)
{
    const struct cv_op final = {.invoke = t->final_read_ns,
                                .reply = t->final_read_ns + 1,
                                .seq = (uint32_t)t->ops.n,
                                .kind = CV_GET_REGISTER,
                                .outcome = t->state_read ? CV_OK : CV_DOWN,
                                .value = t->final_register};
    struct line *lines = cv_grow(NULL, 2 * (t->ops.n + 1) * sizeof *lines);
    struct cv_bits seen = {0};
    size_t n = 0;
    for (size_t i = 0; i <= t->ops.n; i++) {
        const struct cv_op *op = i < t->ops.n ? &t->ops.v[i] : &final;
        if (op->kind == CV_GET_REGISTER && op->outcome == CV_OK && (size_t)op->value < t->ops.n) {
            cv_bits_set(&seen, (size_t)op->value);
        }
    }
    for (size_t i = 0; i <= t->ops.n; i++) {
        const struct cv_op *op = i < t->ops.n ? &t->ops.v[i] : &final;
        bool ok = op->outcome == CV_OK, refused = op->outcome == CV_MOVED || op->outcome == CV_DOWN;
        if (op->kind != CV_SET && (ok || (!refused && cv_bits_get(&seen, i)))) {
            lines[n++] = (struct line){op->invoke, false, op};
            lines[n++] = (struct line){ok ? op->reply : UINT64_MAX, true, op};
        }
    }
    qsort(lines, n, sizeof *lines, by_time);
    for (size_t i = 0; i < n; i++) {
        print(&lines[i], run, out);
    }
    free(seen.words);
    free(lines);
}
