/* SPDX-License-Identifier: Apache-2.0 */
/* This file simulates the clients. Each has one operation at a time, and sends it to the node that
 * it takes for the leader. It gives up after a timeout and never repeats the id, so the outcome is
 * then unknown. An answer that comes after that still counts. One more client runs only in the
 * liveness phase, until one write has succeeded. The READER sends follower reads to random nodes.
 *
 * In the progress phase each node has a caller instead. A caller stays with its node, except to follow
 * a redirection if there is no service, and makes the same kind of call until one succeeds.
 *
 * If the schedule asks for sessions, the ordinary clients register first. They repeat a write whose
 * outcome is unknown, and now and then one that was rejected, with the same request id. */
#include "sim.h"

#include <stdlib.h>
#include <string.h>

#include "guard/support/testing.h"
#include "raftlog/libraft/libraft.h"

#define CLIENT_TIMEOUT_MS 400u /* This is in proportion to ELECTION_MS. */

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
    for (unsigned i = 0; i < w->n && w->schedule->setup.is_drawn; i++) {
        clients_start_caller(&w->nodes[i]);
    }
    if (!w->schedule->setup.is_drawn) {
        schedule_client(w, CLIENTS, w->now + 100 * MS, 0);
    }
}

void clients_start_caller(struct node *n)
{
    const unsigned client = FIRST_CALLER + (unsigned)n->id - 1;
    n->w->clients[client] =
        (struct client){.target = n->id, .random = sim_fork(n->w->schedule->seed, 700 + client)};
    schedule_client(n->w, client, n->w->now + n->id * MS, 0);
}

/* Returns the node whose caller @client is, or NULL. */
static struct node *home_of(struct world *w, uint64_t client)
{
    return client >= FIRST_CALLER ? &w->nodes[client - FIRST_CALLER] : NULL;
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

/* Returns the size of a value. Most of a hot key are small, and some fill a good part of a segment. */
static size_t value_bytes(const struct world *w, uint64_t id, unsigned key)
{
    uint64_t chance = sim_fork(id, key);
    size_t base = 20 + (size_t)(chance >> 8) % 100;
    return key >= KEYS        ? LEAST_COLD_BYTES + w->cold_bytes
           : chance % 20 == 0 ? base + (size_t)(chance >> 16) % 3000
           : chance % 97 == 0 ? base + (size_t)(chance >> 16) % 16000
                              : base;
}

static struct op *add_op(struct world *w)
{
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
    return op;
}

const struct op *client_first_value(struct world *w, unsigned key)
{
    while (w->n_history <= key - KEYS) {
        struct op *op = add_op(w);
        op->key = KEYS + (unsigned)op->id - 1;
        op->len = value_bytes(w, op->id, op->key);
    }
    return w->history[key - KEYS];
}

/* Returns a cold key that is yet to be filled or resized, from the key @from on, or else @otherwise. */
static unsigned unfilled_key(struct world *w, unsigned from, unsigned otherwise)
{
    for (unsigned i = 0; i < MOST_KEYS - KEYS; i++) {
        const unsigned key = KEYS + (from + i) % (MOST_KEYS - KEYS);
        const uint64_t op = model_version_at(&w->model, key, w->model.n);
        if (op == 0 || w->history[op - 1]->len != LEAST_COLD_BYTES + w->cold_bytes) {
            w->fills_at = w->now;
            return key;
        }
    }
    return otherwise;
}

/* Lets @op concern a cold key if one is due, and a caller's @op be the call that it has to make. A caller
 * writes after each read, since the bounds count on that. */
static void choose_for_setup(struct world *w, struct client *c, struct op *op)
{
    struct node *home = home_of(w, op->client);
    const unsigned any = (unsigned)sim_below(&c->random, MOST_KEYS);
    const bool is_cold = sim_below(&c->random, COLD_ONE_IN) == 0;
    if (home != NULL) {
        op->kind = home->caller.waits_since != 0 ? c->last_kind
                   : home->caller.unread != 0    ? OP_GET
                   : c->last_kind == OP_GET      ? OP_SET
                                                 : op->kind;
        home->caller.waits_since =
            home->caller.waits_since != 0 ? home->caller.waits_since : w->now;
        c->last_kind = op->kind;
    }
    op->key = op->kind == OP_SET ? unfilled_key(w, any, is_cold ? any : op->key)
              : home != NULL && home->caller.unread != 0
                  ? (unsigned)__builtin_ctz(home->caller.unread)
                  : any;
}

static struct op *new_op(struct world *w, unsigned client)
{
    struct client *c = &w->clients[client];
    struct op *op = add_op(w);
    op->client = client;
    op->key = (unsigned)sim_below(&c->random, KEYS);
    op->kind = client == CLIENTS || sim_below(&c->random, 4) != 0 ? OP_SET : OP_GET;
    if (client == READER) {
        op->kind = OP_GET;
        c->target = 1 + sim_below(&c->random, w->n);
    }
    if (w->submits && client < READER) {
        c->target = submit_target(w, client);
    }
    if (w->schedule->setup.is_drawn) {
        choose_for_setup(w, c, op);
    }
    if (client >= FIRST_CALLER && (w->submits || op->kind == OP_GET)) {
        c->target = home_of(w, client)->id;
    }
    op->len = value_bytes(w, op->id, op->key);
    op->node = world_node(w, c->target);
    op->invoked = w->now;
    op->floor = w->model.acked;
    if (c->doubt != NULL) {
        c->doubt->retried = true;
        op->kind = OP_SET;
        op->write = c->doubt->write;
        op->key = c->doubt->key;
        op->len = c->doubt->len;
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
    if (client >= FIRST_CALLER && op->node != home_of(w, client) && node_up(op->node) &&
        op->node->start_ends > w->now) {
        home_of(w, client)->caller.start_ends = op->node->start_ends;
    }
    world_at(w, w->now + way, EV_CALL, op->node)->p = op;
    const vtime timeout = client >= FIRST_CALLER ? (CALLER_TIMEOUTS + 1) * w->election
                                                 : CLIENT_TIMEOUT_MS * w->election / ELECTION_MS;
    schedule_client(w, client, w->now + timeout, op->id);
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
    if (e->a >= FIRST_CALLER ? !w->is_ending && !home_of(w, e->a)->is_retired
                             : (e->a == CLIENTS) == w->liveness_phase && w->last_ok == NULL) {
        ask(w, (unsigned)e->a);
    }
}

size_t client_value(const struct op *op, char *value)
{
    char id[21];
    RGUARD_ASSERT(op->len <= VALUE_BYTES);
    memset(value, 'a' + (int)(op->write % 26), op->len);
    snprintf(id, sizeof id, "%020llu", (unsigned long long)op->write);
    memcpy(value, id, 20);
    return op->len;
}

void *client_command(const struct op *op, size_t *size)
{
    static char value[VALUE_BYTES];
    char key[8];
    size_t len = client_value(op, value);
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
    int rv = op->kind != OP_GET ? propose(n, op)
             : n->w->submits && (op->client != READER || engine_is_concurrent(n->engine))
                 ? submit_op(n, op, "", 0)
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

/* Notes the outcome of a call of the caller of @home. Returns when it makes the next. */
static vtime follow_call(struct node *home, struct client *c, const struct op *op)
{
    struct world *w = home->w;
    const vtime mean = w->schedule->nodes * cost_gap(w->schedule);
    if (op->state != OP_OK) {
        c->target = op->hint != 0 && op->hint != op->node->id ? op->hint : c->target % w->n + 1;
        return w->election / (lasting_must_serve(home) ? 10 : 1);
    }
    home->caller.waits_since = 0;
    home->caller.wrote = op->kind == OP_SET ? op->invoked : home->caller.wrote;
    home->caller.unread &= ~((uint32_t)(op->kind == OP_GET) << op->key);
    return home->caller.unread != 0 ? 0 : sim_below(&c->random, 2 * mean);
}

/* The outcome of the call stays unknown. */
void clients_node_gone(struct node *n)
{
    for (const struct client *c = n->w->clients + FIRST_CALLER;
         c < n->w->clients + FIRST_CALLER + MAX_NODES; c++) {
        if (c->waits != NULL && c->waits->node == n && c->waits->owed_in != 0) {
            reply(c->waits, n);
        }
    }
}

void on_reply(struct world *w, struct event *e)
{
    struct op *op = e->p;
    struct client *c = &w->clients[e->a];
    if (c->waits != op) {
        return; /* The client has given up already. */
    }
    stop_waiting(c, op);
    if (e->a >= FIRST_CALLER) {
        schedule_client(w, (unsigned)e->a, w->now + follow_call(home_of(w, e->a), c, op), 0);
        return;
    }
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
