/* SPDX-License-Identifier: Apache-2.0 */
/* The clients: one writer for each node, and the probes that read the register.
 *
 * Invariant: an operation is PENDING exactly while it stands in the queue of one connection; the
 * server answers in order, so the head of the queue owns the next reply. When a connection ends,
 * everything in its queue becomes LOST: whether those writes took effect is not known.
 *
 *     clock of node k --due--> [out buffer] --send--> node k --recv--> [in buffer] --> queue head
 *                                  queue: op, op, op ...
 */
#include "load.h"

#include <err.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "converge.h"
#include "etcd.h"
#include "guard/support/testing.h"
#include "reply.h"
#include "stats.h"
#include "text.h"

#define RECONNECT_NS 1000000u
/* At most this many bytes wait for a node that does not read. Further operations count as
 * CV_DOWN. */
#define MAX_OUT     (1u << 20)
#define VALUE_BYTES 64
/* A load that hurries keeps at most this many writes in flight. */
#define HURRY_WRITES 32u

enum state { CLOSED, CONNECTING, OPEN };

struct conn
{
    unsigned node, port;
    int fd, state;
    /* A closed connection is opened again at this time. */
    uint64_t retry_ns;
    /* The next operation is due at this time, or never if it is UINT64_MAX. */
    uint64_t next_ns;
    /* Operations are @period_ns apart on average, and @rng decides the jitter. */
    uint64_t period_ns, rng;
    bool probe;
    /* True if the last answer was no error. */
    bool accepts;
    uint64_t count;
    /* The last write to the register key has been answered once @head has reached this position in
     * the queue. */
    size_t after_register;
    struct resp_out out;
    char *in;
    size_t in_len, in_cap;
    /* This ring holds the seq of each operation in flight, with the oldest at @head. */
    uint32_t *queue;
    size_t head, tail, queue_cap;
};

struct cv_load
{
    unsigned nodes, clients, run, hurry_writes;
    bool etcd, stopped, spares_register, hurries;
    uint64_t acked;
    struct cv_history *history;
    /* There is a writer for each node, and then a probe for each. etcd has only writers. */
    struct conn conns[CV_MAX_CLIENTS];
};

int cv_load_key(char *buf, size_t cap, unsigned run, uint32_t seq)
{
    return snprintf(buf, cap, "op:%u:%u", run, seq);
}

int cv_load_register(char *buf, size_t cap, unsigned run)
{
    return snprintf(buf, cap, "reg:%u", run);
}

int cv_load_value(char *buf, size_t cap, unsigned run, uint32_t seq)
{
    int n = snprintf(buf, cap, "=%u.%u=", run, seq);
    return n + snprintf(buf + n, cap - (size_t)n, "%.*s", VALUE_BYTES - n,
                        "................................................................");
}

int64_t cv_load_find(const char *data, size_t len, unsigned run, size_t *at)
{
    char prefix[24];
    size_t m = (size_t)snprintf(prefix, sizeof prefix, "=%u.", run);
    while (*at < len) {
        const char *p = memmem(data + *at, len - *at, prefix, m);
        if (p == NULL) {
            break;
        }
        const char *end = data + len;
        const char *q = p + m;
        int64_t seq = 0;
        while (q < end && *q >= '0' && *q <= '9' && seq < UINT32_MAX) {
            seq = seq * 10 + (*q++ - '0');
        }
        *at = (size_t)(p - data) + 1;
        if (q < end && q > p + m && *q == '=' && seq <= UINT32_MAX) {
            *at = (size_t)(q - data) + 1;
            return seq;
        }
    }
    return -1;
}

int64_t cv_load_read(const char *data, size_t len, unsigned run)
{
    char sent[VALUE_BYTES + 1];
    size_t at = 0;
    const int64_t seq = cv_load_find(data, len, run, &at);
    const bool same = seq >= 0 &&
                      (size_t)cv_load_value(sent, sizeof sent, run, (uint32_t)seq) == len &&
                      memcmp(sent, data, len) == 0;
    return same ? seq : CV_GARBAGE;
}

/* ---- connection ------------------------------------------------------------------------------ */

static void conn_down(struct cv_load *l, struct conn *c, uint64_t now)
{
    if (c->fd >= 0) {
        close(c->fd);
    }
    for (; c->head != c->tail; c->head++) {
        struct cv_op *op = &l->history->v[c->queue[c->head % c->queue_cap]];
        RGUARD_ASSERT(op->outcome == CV_PENDING);
        op->outcome = CV_LOST;
        op->reply = now;
    }
    c->fd = -1;
    c->state = CLOSED;
    c->accepts = false;
    c->retry_ns = l->etcd ? UINT64_MAX : now + RECONNECT_NS;
    c->out.len = c->in_len = 0;
}

static void conn_up(struct cv_load *l, struct conn *c, uint64_t now)
{
    if (c->state == CLOSED && now >= c->retry_ns) {
        c->fd = cv_connect_start(c->port);
        c->state = CONNECTING;
        if (c->fd < 0) {
            conn_down(l, c, now);
        }
    }
    if (c->state != CONNECTING) {
        return;
    }
    struct pollfd p = {.fd = c->fd, .events = POLLOUT};
    int error = 0;
    socklen_t n = sizeof error;
    if (poll(&p, 1, 0) == 1) {
        if (getsockopt(c->fd, SOL_SOCKET, SO_ERROR, &error, &n) != 0 || error != 0) {
            conn_down(l, c, now);
        } else {
            c->state = OPEN;
        }
    }
}

static void conn_flush(struct cv_load *l, struct conn *c, uint64_t now)
{
    if (c->state != OPEN || c->out.len == 0) {
        return;
    }
    ssize_t n = send(c->fd, c->out.data, c->out.len, MSG_NOSIGNAL);
    if (n < 0) {
        if (errno != EAGAIN) {
            conn_down(l, c, now);
        }
        return;
    }
    memmove(c->out.data, c->out.data + n, c->out.len - (size_t)n);
    c->out.len -= (size_t)n;
}

static void answered(struct cv_load *l, struct cv_op *op, const struct resp_reply *r, uint64_t now)
{
    RGUARD_ASSERT(op->outcome == CV_PENDING);
    op->reply = now;
    if (r->type == '-') {
        op->outcome = resp_reply_starts(r, "MOVED") ? CV_MOVED : CV_ERROR;
        return;
    }
    op->outcome = CV_OK;
    if (op->kind == CV_GET_REGISTER) {
        op->value = r->nil ? -1 : cv_load_read(r->text, r->len, l->run);
    } else {
        l->acked++;
    }
}

static void answered_by_etcd(struct cv_load *l, struct conn *c, uint64_t now)
{
    struct cv_op *op = &l->history->v[c->queue[c->head++ % c->queue_cap]];
    c->in[c->in_len] = '\0';
    op->reply = now;
    op->term = cv_etcd_acked(c->in);
    op->outcome = op->term != 0 ? CV_OK : CV_ERROR;
    l->acked += op->term != 0;
}

static void conn_read(struct cv_load *l, struct conn *c)
{
    while (c->state == OPEN) {
        if (c->in_cap - c->in_len < 4096) {
            c->in_cap = c->in_cap * 2 + 16384;
            c->in = cv_grow(c->in, c->in_cap);
        }
        ssize_t n = recv(c->fd, c->in + c->in_len, c->in_cap - c->in_len, 0);
        uint64_t now = cv_now();
        if (n == 0 && l->etcd && c->head != c->tail) {
            answered_by_etcd(l, c, now);
        }
        if (n <= 0) {
            if (n == 0 || errno != EAGAIN) {
                conn_down(l, c, now);
            }
            return;
        }
        c->in_len += (size_t)n;
        size_t used = 0;
        struct resp_reply r;
        long took = 0;
        while (!l->etcd && c->head != c->tail &&
               (took = resp_parse_reply(c->in + used, c->in_len - used, &r)) > 0) {
            answered(l, &l->history->v[c->queue[c->head++ % c->queue_cap]], &r, now);
            c->accepts = r.type != '-';
            used += (size_t)took;
        }
        memmove(c->in, c->in + used, c->in_len - used);
        c->in_len -= used;
        if (took < 0 || (c->head == c->tail && c->in_len != 0)) {
            /* The node sent something that is not RESP, or an answer to no request. */
            conn_down(l, c, now);
        }
    }
}

/* ---- arrivals -------------------------------------------------------------------------------- */

static void queue_push(struct conn *c, uint32_t seq)
{
    if (c->tail - c->head == c->queue_cap) {
        size_t cap = c->queue_cap == 0 ? 256 : c->queue_cap * 2;
        uint32_t *q = cv_grow(NULL, cap * sizeof *q);
        size_t n = 0;
        for (size_t i = c->head; i != c->tail; i++) {
            q[n++] = c->queue[i % c->queue_cap];
        }
        free(c->queue);
        c->queue = q;
        c->queue_cap = cap;
        c->after_register -= c->after_register > c->head ? c->head : c->after_register;
        c->head = 0;
        c->tail = n;
    }
    c->queue[c->tail++ % c->queue_cap] = seq;
}

/* Chooses the kind of the next operation, or returns -1 to skip it. A linearizability checker tries
 * every order of overlapping operations. So a connection has at most one register write in flight,
 * and a probe halves its rate for each unanswered read. */
static int next_kind(const struct cv_load *l, struct conn *c)
{
    c->count++;
    if (c->probe) {
        size_t unanswered = c->tail - c->head;
        return unanswered < 32 && c->count % (1u << unanswered) == 0 ? CV_GET_REGISTER : -1;
    }
    const bool may = !l->etcd && !l->spares_register && c->head >= c->after_register;
    return may && c->count % 4 == 0 ? CV_SET_REGISTER : CV_SET;
}

static void arrive(struct cv_load *l, struct conn *c, uint64_t now)
{
    int kind = next_kind(l, c);
    if (kind < 0) {
        return;
    }
    if (l->etcd) {
        conn_down(l, c, now);
        c->retry_ns = now;
        conn_up(l, c, now);
    }
    struct cv_history *h = l->history;
    h->v = cv_reserve(h->v, h->n, &h->cap, sizeof *h->v);
    uint32_t seq = (uint32_t)h->n;
    struct cv_op *op = &h->v[h->n++];
    *op = (struct cv_op){.invoke = now, .seq = seq, .node = (uint8_t)c->node, .value = -1};
    op->kind = (uint8_t)kind;
    if (c->state != OPEN || c->out.len > MAX_OUT) {
        op->outcome = CV_DOWN;
        op->reply = now;
        return;
    }
    char key[40], value[VALUE_BYTES + 1], put[256];
    const bool reads = op->kind == CV_GET_REGISTER;
    if (op->kind == CV_SET) {
        cv_load_key(key, sizeof key, l->run, seq);
    } else {
        cv_load_register(key, sizeof key, l->run);
    }
    cv_load_value(value, sizeof value, l->run, seq);
    if (l->etcd) {
        resp_raw(&c->out, put, (size_t)cv_etcd_put(put, sizeof put, key, value));
    } else {
        resp_command(&c->out,
                     (const char *[]){reads ? "GET" : "SET", key, reads ? NULL : value, NULL});
    }
    if (c->out.failed) {
        errx(1, "memory: none left");
    }
    queue_push(c, seq);
    c->after_register = kind == CV_SET_REGISTER ? c->tail : c->after_register;
}

/* Returns the time until the next operation: 0.5 to 1.5 periods, so that no two clients stay in
 * step. */
static uint64_t gap(struct conn *c)
{
    return c->period_ns / 2 + cv_random(&c->rng) % c->period_ns;
}

struct cv_load *cv_load_open(const struct cv_options *o, const unsigned *ports, bool etcd,
                             unsigned run, uint64_t seed, struct cv_history *history)
{
    const unsigned nodes = o->nodes;
    struct cv_load *l = cv_grow(NULL, sizeof *l);
    *l = (struct cv_load){.nodes = nodes, .etcd = etcd, .run = run, .history = history};
    l->clients = nodes * (etcd ? CV_ETCD_CLIENTS : 2);
    RGUARD_ASSERT(l->clients <= CV_MAX_CLIENTS);
    unsigned rate = etcd ? CV_ETCD_RATE / CV_ETCD_CLIENTS : o->rate;
    l->hurry_writes = cv_pace_at_once(o->write_us, HURRY_WRITES);
    uint64_t now = cv_now();
    for (unsigned n = 0; n < l->clients; n++) {
        struct conn *c = &l->conns[n];
        *c = (struct conn){
            .node = n % nodes + 1, .port = ports[n % nodes], .fd = -1, .rng = seed + n};
        c->probe = !etcd && n >= nodes;
        c->period_ns = 1000000000u / (c->probe ? cv_pace_probe_rate(o) : rate);
        c->next_ns = c->probe ? UINT64_MAX : now + gap(c) - c->period_ns / 2;
        c->retry_ns = c->probe || etcd ? UINT64_MAX : now;
    }
    return l;
}

void cv_load_probe(struct cv_load *l, unsigned node)
{
    struct conn *c = &l->conns[l->nodes + node - 1];
    if (c->probe) {
        c->retry_ns = cv_now();
        c->next_ns = c->retry_ns + gap(c);
    }
}

void cv_load_use_register(struct cv_load *l, bool on)
{
    l->spares_register = !on;
}

void cv_load_hurry(struct cv_load *l, bool on)
{
    l->hurries = on;
}

void cv_load_stop(struct cv_load *l)
{
    l->stopped = true;
}

size_t cv_load_pending(const struct cv_load *l)
{
    size_t n = 0;
    for (unsigned i = 0; i < l->clients; i++) {
        n += l->conns[i].tail - l->conns[i].head;
    }
    return n;
}

size_t cv_load_step(struct cv_load *l, struct pollfd *p)
{
    size_t used = 0;
    for (unsigned i = 0; i < l->clients; i++) {
        struct conn *c = &l->conns[i];
        conn_read(l, c);
        uint64_t now = cv_now();
        conn_up(l, c, now);
        while (!l->stopped && now >= c->next_ns) {
            arrive(l, c, now);
            c->next_ns += gap(c);
        }
        for (size_t n = c->tail - c->head;
             l->hurries && c->accepts && !c->probe && n < l->hurry_writes; n++) {
            arrive(l, c, now);
        }
        conn_flush(l, c, now);
        if (c->fd >= 0) {
            short want = c->state == CONNECTING || c->out.len != 0 ? POLLOUT : 0;
            p[used++] = (struct pollfd){.fd = c->fd, .events = (short)(POLLIN | want)};
        }
    }
    return used;
}

uint64_t cv_load_due(const struct cv_load *l)
{
    uint64_t due = UINT64_MAX;
    for (unsigned i = 0; i < l->clients; i++) {
        const struct conn *c = &l->conns[i];
        uint64_t t = c->state == CLOSED ? c->retry_ns : UINT64_MAX;
        t = !l->stopped && c->next_ns < t ? c->next_ns : t;
        due = t < due ? t : due;
    }
    return due;
}

uint64_t cv_load_acked(const struct cv_load *l)
{
    return l->acked;
}

void cv_load_close(struct cv_load *l)
{
    if (l == NULL) {
        return;
    }
    for (unsigned i = 0; i < l->clients; i++) {
        struct conn *c = &l->conns[i];
        if (c->fd >= 0) {
            close(c->fd);
        }
        resp_out_free(&c->out);
        free(c->in);
        free(c->queue);
    }
    free(l);
}
