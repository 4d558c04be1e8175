/* SPDX-License-Identifier: Apache-2.0 */
/* This file simulates the clients. Each has one operation at a time, and sends it to the node that
 * it takes for the leader. It gives up after a timeout and never repeats the id, so the outcome is
 * then unknown. An answer that comes after that still counts. One more client runs only in the
 * liveness phase, until one write has succeeded. The READER sends follower reads to random nodes.
 *
 * If the schedule asks for sessions, the ordinary clients register first. They repeat a write whose
 * outcome is unknown, and now and then one that was rejected, with the same request id. */
#include "sim.h"

#include <stdlib.h>
#include <string.h>

#include "guard/support/testing.h"
#include "raftlog/libraft/libraft.h"

#define CLIENT_TIMEOUT (400 * MS)

static void schedule_client(struct world *w, unsigned client, vtime at, uint64_t op)
{
    struct event *e = world_at(w, at, EV_CLIENT, NULL);
    e->a = client;
    e->b = op;
}

void clients_start(struct world *w)
{
    for (unsigned i = 0; i <= READER; i++) {
        struct client *c = &w->clients[i];
        c->random = sim_fork(w->schedule->seed, 700 + i);
        c->target = 1 + sim_below(&c->random, w->n);
        if (i < CLIENTS || i == READER) {
            schedule_client(w, i, (200 + i) * MS, 0);
        }
    }
}

void clients_start_liveness(struct world *w)
{
    schedule_client(w, CLIENTS, w->now + 100 * MS, 0);
}

/* ---- asking ---------------------------------------------------------------------------------- */

/* Half of the requests go to one node, so that it has several at a time. The last write must succeed
 * on a follower, if the leader needs any. */
static uint64_t submit_target(struct world *w, unsigned client)
{
    const struct node *leader = world_leader(w);
    const uint64_t id = 1 + (client % 2 == 1 ? w->schedule->seed % w->n
                                             : sim_below(&w->clients[client].random, w->n));
    return client == CLIENTS && leader != NULL && leader->id == id &&
                   !rguard__conf_lone(&leader->raft->configuration, id)
               ? id % w->n + 1
               : id;
}

static struct op *new_op(struct world *w, unsigned client)
{
    struct client *c = &w->clients[client];
    struct op *op = world_calloc(1, sizeof *op);
    if (w->n_history == w->history_capacity) {
        w->history_capacity = w->history_capacity == 0 ? 512 : 2 * w->history_capacity;
        w->history = realloc(w->history, w->history_capacity * sizeof(struct op *));
        if (w->history == NULL) {
            abort();
        }
    }
    w->history[w->n_history++] = op;
    op->id = op->write = w->n_history;
    op->client = client;
    op->key = (unsigned)sim_below(&c->random, KEYS);
    op->kind = client == CLIENTS || sim_below(&c->random, 4) != 0 ? OP_SET : OP_GET;
    if (client == READER) {
        op->kind = OP_GET;
        c->target = 1 + sim_below(&c->random, w->n);
    }
    if (w->submits && client != READER) {
        c->target = submit_target(w, client);
    }
    op->node = world_node(w, c->target);
    op->invoked = w->now;
    op->floor = w->model.acked;
    if (c->doubt != NULL) {
        c->doubt->retried = true;
        op->kind = OP_SET;
        op->write = c->doubt->write;
        op->key = c->doubt->key;
        op->floor = c->doubt->floor;
    } else if (w->bugs.sessions && !w->submits && c->session == 0 && client < CLIENTS) {
        op->kind = OP_REGISTER;
    }
    return op;
}

static void ask(struct world *w, unsigned client)
{
    struct client *c = &w->clients[client];
    struct op *op = new_op(w, client);
    vtime way = 50 * US + sim_below(&c->random, 200 * US);
    c->waits = op;
    world_at(w, w->now + way, EV_CALL, op->node)->p = op;
    schedule_client(w, client, w->now + CLIENT_TIMEOUT, op->id);
}

/* Decides whether the client, which waits for @op no longer, tries that write again. */
static void stop_waiting(struct client *c, struct op *op)
{
    c->waits = NULL;
    if (c->session == 0 || op->kind != OP_SET) {
        return;
    }
    if (op->settled) {
        c->doubt = op->state == OP_FAILED && sim_below(&c->random, 2) == 0 ? op : NULL;
    } else if (op->state == OP_PENDING) {
        c->doubt = op;
    }
}

void on_client(struct world *w, struct event *e)
{
    struct client *c = &w->clients[e->a];
    if (c->waits != NULL && c->waits->id != e->b) {
        e->seq = 0;
        return; /* The operation of this timeout was answered in time. */
    }
    if (c->waits == NULL && e->b != 0) {
        e->seq = 0;
        return;
    }
    if (c->waits != NULL) { /* The client gives up. */
        w->count.unknown++;
        stop_waiting(c, c->waits);
        c->target = c->target % w->n + 1;
    }
    if ((e->a == CLIENTS) == w->liveness_phase && w->last_ok == NULL) {
        ask(w, (unsigned)e->a);
    }
}

/* Returns the size of a value. Most are small, and some fill a good part of a segment. */
static size_t value_bytes(uint64_t id, unsigned key)
{
    uint64_t chance = sim_fork(id, key);
    size_t base = 20 + (size_t)(chance >> 8) % 100;
    return chance % 20 == 0   ? base + (size_t)(chance >> 16) % 3000
           : chance % 97 == 0 ? base + (size_t)(chance >> 16) % 16000
                              : base;
}

size_t client_value(uint64_t op, unsigned key, char *value)
{
    char id[21];
    size_t len = value_bytes(op, key);
    RGUARD_ASSERT(len <= VALUE_BYTES);
    memset(value, 'a' + (int)(op % 26), len);
    snprintf(id, sizeof id, "%020llu", (unsigned long long)op);
    memcpy(value, id, 20);
    return len;
}

void *client_command(const struct op *op, size_t *size)
{
    static char value[VALUE_BYTES];
    char key[8];
    size_t len = client_value(op->write, op->key, value);
    int key_len = snprintf(key, sizeof key, "k%u", op->key);
    const struct kv_slice args[2] = {{key, (size_t)key_len}, {value, len}};
    *size = kv_command_size(args, 2);
    void *cmd = world_calloc(1, *size);
    kv_command_encode(cmd, KV_OP_SET, args, 2);
    return cmd;
}

static int propose(struct node *n, struct op *op)
{
    size_t size;
    void *cmd = client_command(op, &size);
    int rv = (n->w->submits ? submit_op : guarded_propose)(n, op, cmd, size);
    free(cmd);
    return rv;
}

static void reply(struct op *op, struct node *n)
{
    struct world *w = n->w;
    struct event *e = world_at(w, w->now + n->busy + 100 * US, EV_REPLY, NULL);
    e->a = op->client;
    e->b = op->id;
    e->c = op->state;
    e->p = op;
}

static void call_in_node(struct node *n, void *arg)
{
    struct op *op = arg;
    op->hint = guarded_leader(n);
    op->tried = true;
    op->owed_in = n->boot;
    int rv = op->kind != OP_GET                      ? propose(n, op)
             : n->w->submits && op->client != READER ? submit_op(n, op, "", 0)
                                                     : guarded_read(n, op);
    if (rv != 0) {
        op->owed_in = 0;
        op->state = OP_FAILED;
        if (rv == RGUARD_ELOST || rv == RGUARD_ECANCELED) {
            op->state = OP_PENDING;
        }
        reply(op, n);
    }
}

void on_call(struct world *w, struct event *e)
{
    static const char *const names[] = {"SET", "GET", "REGISTER"};
    struct op *op = e->p;
    struct node *n = e->node;
    e->a = op->id;
    e->b = op->kind;
    if (!node_up(n) || n->raft == NULL) {
        op->state = OP_FAILED; /* The connection is refused. */
        reply(op, n);
        return;
    }
    trace_note(w, "%s k%u op %llu", names[op->kind], op->key, (unsigned long long)op->write);
    node_enter(n, call_in_node, op);
}

/* ---- answers --------------------------------------------------------------------------------- */

void op_done(struct op *op, int status, uint64_t index)
{
    struct world *w = op->node->w;
    if (op->owed_in == 0) {
        world_fail(w, RUN_SAFETY, "op %llu is answered twice", (unsigned long long)op->id);
    }
    op->owed_in = 0;
    op->ended = w->now;
    op->settled = status == 0 || status == RGUARD_EREJECTED;
    if (status == RGUARD_EREJECTED) {
        oracle_op_rejected(op, index);
    }
    if (status == 0) {
        op->state = OP_OK;
        op->index = index;
        oracle_op(op);
        w->count.acked += op->kind == OP_SET;
        w->count.reads += op->kind == OP_GET;
    } else if (op->kind == OP_GET || (status != RGUARD_ELOST && status != RGUARD_ECANCELED)) {
        op->state = OP_FAILED;
    }
    reply(op, op->node);
}

const struct op *op_unanswered(const struct world *w, const struct node *n)
{
    for (size_t i = 0; i < w->n_history; i++) {
        const struct op *op = w->history[i];
        if (op->owed_in != 0 && op->owed_in == op->node->boot && node_up(op->node) &&
            (n == NULL || n == op->node)) {
            return op;
        }
    }
    return NULL;
}

void on_reply(struct world *w, struct event *e)
{
    struct op *op = e->p;
    struct client *c = &w->clients[e->a];
    if (c->waits != op) {
        return; /* The client has given up already. */
    }
    stop_waiting(c, op);
    vtime think = sim_below(&c->random, 2 * (w->schedule->think_us * US) + 1);
    if (op->state == OP_OK) {
        if (e->a == CLIENTS) {
            w->last_ok = op;
            return;
        }
    } else {
        vtime soon = 2 * MS + sim_below(&c->random, 10 * MS);
        /* A slow client is slow to retry, too. */
        think = w->schedule->think_us * US > 10 * MS ? think : soon;
        c->target = op->hint != 0 && op->hint <= w->n && op->hint != op->node->id
                        ? op->hint
                        : c->target % w->n + 1;
    }
    schedule_client(w, (unsigned)e->a, w->now + think, 0);
}
