/* SPDX-License-Identifier: Apache-2.0 */
/* This file checks a history for linearizability. Every value is written once, which splits the
 * history of a register into clusters: a write, and the reads that returned its value. In a
 * linearization the operations of a cluster are adjacent. Two clusters therefore conflict if each
 * has an operation that ended before one of the other began:
 *
 *     write 1 |--|          read 1 |--|
 *                  write 2 |-----------|  read 2 |--|      1 before 2 only: no conflict
 *
 *     write 1 |--|                          read 1 |--|
 *                  write 2 |--|                            1 before 2, and 2 before 1
 *
 * A linearization exists exactly if no two clusters conflict, and no read ends before its write
 * begins.
 *
 * @source P. Gibbons, E. Korach: Testing Shared Memories. SIAM Journal on Computing 26(4), 1997 */
#include "history.h"

#include <ctype.h>
#include <pthread.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#define NEVER SIZE_MAX /* This is the end of an operation that is still open. */

enum outcome { OPEN, DONE, REFUSED };

struct op
{
    unsigned process, key;
    bool write;
    enum outcome outcome;
    char value[HISTORY_VALUE];
    size_t began, ended; /* These are positions in the sequence of events. */
};

struct history
{
    pthread_mutex_t mutex;
    size_t n, cap, n_events;
    struct op *ops;
};

struct cluster
{
    const char *value;
    size_t first_end, last_begin;
};

/* ---- recording ------------------------------------------------------------------------------- */

struct history *history_new(size_t cap)
{
    struct history *h = calloc(1, sizeof *h);
    struct op *ops = calloc(cap, sizeof *ops);
    if (h == NULL || ops == NULL) {
        abort();
    }
    *h = (struct history){.mutex = PTHREAD_MUTEX_INITIALIZER, .cap = cap, .ops = ops};
    return h;
}

void history_free(struct history *h)
{
    if (h != NULL) {
        free(h->ops);
        free(h);
    }
}

static void set_value(struct op *op, const char *value)
{
    (void)snprintf(op->value, sizeof op->value, "%s", value);
}

size_t history_invoke(struct history *h, unsigned process, unsigned key, const char *value)
{
    pthread_mutex_lock(&h->mutex);
    size_t i = h->n++;
    if (i == h->cap) {
        abort();
    }
    struct op *op = &h->ops[i];
    *op = (struct op){.process = process,
                      .key = key,
                      .write = value != NULL,
                      .began = ++h->n_events,
                      .ended = NEVER};
    set_value(op, value != NULL ? value : "");
    pthread_mutex_unlock(&h->mutex);
    return i;
}

static void end(struct history *h, size_t i, enum outcome outcome, const char *value)
{
    pthread_mutex_lock(&h->mutex);
    h->ops[i].outcome = outcome;
    h->ops[i].ended = ++h->n_events;
    if (value != NULL) {
        set_value(&h->ops[i], value);
    }
    pthread_mutex_unlock(&h->mutex);
}

void history_complete(struct history *h, size_t op, const char *value)
{
    end(h, op, DONE, value);
}

void history_refuse(struct history *h, size_t op)
{
    end(h, op, REFUSED, NULL);
}

size_t history_reads(const struct history *h)
{
    size_t reads = 0;
    for (size_t i = 0; i < h->n; i++) {
        reads += !h->ops[i].write && h->ops[i].outcome == DONE;
    }
    return reads;
}

/* ---- checking -------------------------------------------------------------------------------- */

/* Orders operations by register and value, with a write before its reads. */
static int by_cluster(const void *x, const void *y)
{
    const struct op *a = *(const struct op *const *)x, *b = *(const struct op *const *)y;
    int order =
        a->key != b->key ? (a->key > b->key) - (a->key < b->key) : strcmp(a->value, b->value);
    return order != 0 ? order : (int)b->write - (int)a->write;
}

/* Sorts the operations that count into @out. Unanswered reads and refused writes do not count. */
static size_t sorted(const struct history *h, const struct op **out)
{
    size_t n = 0;
    for (size_t i = 0; i < h->n; i++) {
        const struct op *op = &h->ops[i];
        if (op->outcome == DONE || (op->outcome == OPEN && op->write)) {
            out[n++] = op;
        }
    }
    qsort(out, n, sizeof *out, by_cluster);
    return n;
}

/* Collects the cluster that begins at ops[0]. *@n is the number of operations left on entry, and
 * the size of the cluster on return. The initial value counts as written before everything. Returns
 * false if a value was read before it was written. */
static bool gather(const struct op *const *ops, size_t *n, struct cluster *c, char *why, size_t cap)
{
    const struct op *first = ops[0];
    size_t i = 0, written = first->write ? first->began : 0;
    *c = (struct cluster){first->value, first->write ? NEVER : 0, 0};
    for (; i < *n && ops[i]->key == first->key && strcmp(ops[i]->value, first->value) == 0; i++) {
        c->first_end = ops[i]->ended < c->first_end ? ops[i]->ended : c->first_end;
        c->last_begin = ops[i]->began > c->last_begin ? ops[i]->began : c->last_begin;
    }
    *n = i;
    if ((!first->write && first->value[0] != '\0') || c->first_end < written) {
        (void)snprintf(why, cap, "key %u: '%s' was read, and not written before", first->key,
                       first->value);
        return false;
    }
    return true;
}

static bool fit(const struct cluster *c, size_t n, unsigned key, char *why, size_t cap)
{
    for (size_t i = 0; i < n; i++) {
        for (size_t k = 0; k < i; k++) {
            if (c[i].first_end < c[k].last_begin && c[k].first_end < c[i].last_begin) {
                (void)snprintf(why, cap, "key %u: '%s' was there before '%s', and after it", key,
                               c[i].value, c[k].value);
                return false;
            }
        }
    }
    return true;
}

bool history_is_linear(const struct history *h, char *why, size_t cap)
{
    const struct op **ops = calloc(h->n + 1, sizeof *ops);
    struct cluster *clusters = calloc(h->n + 1, sizeof *clusters);
    if (ops == NULL || clusters == NULL) {
        abort();
    }
    size_t n = sorted(h, ops), n_clusters = 0;
    bool linear = true;
    for (size_t at = 0; at < n && linear;) {
        size_t len = n - at;
        unsigned key = ops[at]->key;
        linear = gather(&ops[at], &len, &clusters[n_clusters++], why, cap);
        at += len;
        if (linear && (at == n || ops[at]->key != key)) {
            linear = fit(clusters, n_clusters, key, why, cap);
            n_clusters = 0;
        }
    }
    free(clusters);
    free(ops);
    return linear;
}

/* ---- export ---------------------------------------------------------------------------------- */

static void print_event(const struct op *op, bool ends, FILE *out)
{
    char value[HISTORY_VALUE];
    size_t i = 0;
    for (; op->value[i] != '\0'; i++) {
        char c = op->value[i];
        value[i] = isalnum((unsigned char)c) || c == '.' ? c : '?';
    }
    value[i] = '\0';
    fprintf(out, "{:process %u, :type :%s, :f :%s, :key \"%u\", :value ", op->process,
            ends ? "ok" : "invoke", op->write ? "put" : "get", op->key);
    fprintf(out, op->write || ends ? "\"%s\"}\n" : "nil}\n", value);
}

void history_print(const struct history *h, FILE *out)
{
    const struct op **events = calloc(h->n_events + 1, sizeof *events);
    if (events == NULL) {
        abort();
    }
    for (size_t i = 0; i < h->n; i++) {
        const struct op *op = &h->ops[i];
        if (op->outcome == DONE) {
            events[op->began] = events[op->ended] = op;
        } else if (op->outcome == OPEN && op->write) {
            events[op->began] = op;
        }
    }
    for (size_t e = 1; e <= h->n_events; e++) {
        if (events[e] != NULL) {
            print_event(events[e], events[e]->ended == e, out);
        }
    }
    free(events);
}
