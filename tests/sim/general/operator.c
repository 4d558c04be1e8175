/* SPDX-License-Identifier: Apache-2.0 */
/* This file is the operator of a cluster, who follows the manual but may mistype. The operator sees
 * what the tools and the public calls show, and restarts a node by closing it. */
#include "tests/sim/sim.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "raftlog/libraft/libraft.h"
#include "raftlog/net/status.h"

/* The operator waits so many election timeouts for leave to stop a member, or for a new one to be
 * added. */
#define PATIENCE 6u

static bool runs(const struct node *n)
{
    return node_up(n) && n->raft != NULL && n->channel != NULL;
}

static bool listens(const struct node *n)
{
    return n != NULL && runs(n) && node_free(n) <= n->w->now;
}

/* ---- the list of peers ----------------------------------------------------------------------- */

static bool is_sent_entries(const struct raft_configuration *members, uint64_t id)
{
    const struct raft_server *s = rguard__conf_find(members, id);
    return s != NULL && s->role != RAFT_SPARE;
}

/* Returns the address of a running member that @n can reach, and another in each start. */
static const char *address_to_join(const struct node *n)
{
    const struct world *w = n->w;
    const struct raft_configuration *members = world_members(w);
    const struct node *x = NULL;
    for (unsigned i = 0;
         i < w->n && (x == NULL || x == n || !runs(x) || lasting_are_severed(x, n) ||
                      (members != NULL && !is_sent_entries(members, x->id)));
         i++) {
        x = &w->nodes[(n->boot + i) % w->n];
    }
    return x != n ? x->address : w->nodes[0].address;
}

/* The list of founders is outdated once one of them is gone, so an empty node is then told to join. */
static bool has_replaced_founder(const struct world *w)
{
    bool has = false;
    for (const struct node *x = w->nodes; x < w->nodes + w->schedule->nodes; x++) {
        has = has || x->is_retired;
    }
    return has;
}

void operator_types(struct node *n, struct rguard_replica_options *o)
{
    static const char wrong_port[] = "127.0.0.1:1";
    static struct rguard_peer peers[MAX_NODES];
    const unsigned founders = n->w->schedule->nodes;
    const uint64_t other = n->id % founders + 1;
    o->n_peers = 0;
    if (n->id > founders || n->is_moved || (n->emptied && has_replaced_founder(n->w))) {
        o->join = address_to_join(n);
        return;
    }
    for (uint64_t id = 1; id <= founders; id++) {
        const uint64_t distance = (id + founders - n->id) % founders;
        const bool is_mistyped = (n->typo == TYPO_PEER_PORT && id == other && id != n->id) ||
                                 (n->typo == TYPO_OWN_PORT && id == n->id);
        if (n->typo != TYPO_SHORT_LIST || distance < 2 || distance <= founders / 2) {
            peers[o->n_peers++] =
                (struct rguard_peer){id, is_mistyped ? wrong_port : world_node(n->w, id)->address};
        }
    }
    o->peers = peers;
    o->address = n->typo == TYPO_OWN_PORT ? wrong_port : o->address;
}

/* ---- looking at a member, and asking it for something ---------------------------------------- */

/* Sends @request as the tools do, and returns the reply. It runs inside node_enter(). */
static const char *ask(struct node *n, struct rguard_status_request request)
{
    static uint8_t reply[RGUARD_QUERY_BYTES + 1];
    uint8_t bytes[RGUARD_STATUS_REQUEST_BYTES];
    struct rguard_replica_info info = {.size = sizeof info};
    (void)rguard_replica_info(n->raft->data, &info);
    request.cluster = info.cluster;
    request.term = info.term;
    rguard__status_request_encode(&request, bytes);
    reply[channel_query(n, bytes, sizeof bytes, reply)] = '\0';
    if (strstr((char *)reply, "\nstate ") == NULL) {
        world_fail(n->w, RUN_LIVENESS, "node %u does not answer for its status", (unsigned)n->id);
    }
    return (char *)reply;
}

static void inspect_in_node(struct node *n, void *arg)
{
    static char metrics[32 << 10];
    (void)arg;
    (void)ask(n, (struct rguard_status_request){.kind = RGUARD_STATUS_REPORT});
    const int len = rguard_replica_metrics(n->raft->data, metrics, sizeof metrics);
    if (len != RGUARD_ESTATE && (len <= 0 || (size_t)len >= sizeof metrics)) {
        world_fail(n->w, RUN_SAFETY, "node %u has metrics of %d bytes", (unsigned)n->id, len);
    }
}

static void probe_in_node(struct node *n, void *arg)
{
    (void)arg;
    (void)spared_probe(n, &n->spared.probe);
}

void on_probe(struct world *w, struct event *e)
{
    (void)w;
    if (runs(e->node)) {
        node_enter(e->node, probe_in_node, NULL);
    }
}

/* The first call puts the question, and the second gets the answer. */
static void probe_all(struct world *w)
{
    FOR_EACH_NODE (n, w) {
        n->spared.probe.round = 0;
        world_at(w, w->now, EV_PROBE, n);
        world_at(w, w->now + w->election / 4, EV_PROBE, n);
    }
}

static void on_snapshot(void *user, int status, uint64_t index)
{
    struct node *n = user;
    if (status == 0 && index < n->snapshot_wanted) {
        world_fail(n->w, RUN_SAFETY, "node %u answers a request with a snapshot that is too old",
                   (unsigned)n->id);
    }
}

/* The program asks in every other boot, and rguard-member in the rest. */
static void snapshot_in_node(struct node *n, void *arg)
{
    const uint64_t applied = guarded_provisional(n) ? 0 : guarded_applied(n);
    (void)arg;
    if (n->boot % 2 == 0) {
        save_bug_request(n);
        (void)ask(n, (struct rguard_status_request){.kind = RGUARD_STATUS_SNAPSHOT,
                                                    .index = applied + 1});
    } else if (rguard_replica_snapshot(n->raft->data, on_snapshot, n) == 0) {
        n->snapshot_wanted = applied;
    }
}

void operator_snapshot(struct node *n)
{
    if (listens(n)) {
        node_enter(n, snapshot_in_node, NULL);
    }
}

/* ---- tasks ----------------------------------------------------------------------------------- */

static void keep_looking(struct world *w)
{
    if (!w->task.is_scheduled) {
        world_at(w, w->now, EV_TASK, NULL);
    }
    w->task.is_scheduled = true;
}

static void begin(struct world *w, struct task task)
{
    keep_looking(w);
    w->task = task;
    w->task.since = w->now;
    w->task.is_scheduled = true;
}

void operator_correct(struct node *n)
{
    if (n->typo != TYPO_NONE) {
        n->typo = TYPO_NONE;
        n->was_mistyped = true;
        node_stop(n, 10 * MS);
        keep_looking(n->w);
    }
}

bool operator_empties_founder(struct node *n)
{
    if (!n->was_mistyped || !n->damaged || n->has_had_vote || n->emptied || !node_up(n) ||
        !node_is_repairing(n) || !excused(n->w, EXCUSE_WRONG_ADDRESS)) {
        return false;
    }
    directory_step(n->w, n, &(struct step){.kind = STEP_EMPTY});
    return true;
}

static bool has_wrong_address(const struct node *n)
{
    bool has = false;
    for (const struct node *x = n->w->nodes; runs(n) && x < n->w->nodes + n->w->n; x++) {
        const char *known = rguard__conf_address(&n->raft->configuration, x->id);
        has = has || (known != NULL && strcmp(known, x->address) != 0 && x != n);
    }
    return has && rguard__conf_votes(&n->raft->configuration, n->id);
}

struct node *operator_finds_wrong_address(struct world *w)
{
    for (struct node *n = w->nodes; w->is_mistyped && n < w->nodes + w->n; n++) {
        if (has_wrong_address(n) && lasting_must_serve(n)) {
            return n;
        }
    }
    return NULL;
}

bool operator_has_left_wrong_address(struct world *w)
{
    bool has = false;
    FOR_EACH_NODE (n, w) {
        has = has || (w->is_mistyped && has_wrong_address(n));
    }
    return has;
}

/* A founder may have voted with a mistyped address. The status says to let it lead, and to move that
 * member. */
static void move_in_node(struct node *leader, void *arg)
{
    struct world *w = leader->w;
    (void)arg;
    for (const struct node *x = w->nodes; x < w->nodes + w->n; x++) {
        const char *known = rguard__conf_address(&leader->raft->configuration, x->id);
        if (known != NULL && strcmp(known, x->address) != 0 && x->typo == TYPO_NONE) {
            struct rguard_status_request move = {
                .kind = RGUARD_STATUS_CHANGE, .change = RGUARD_CHANGE_MOVE, .id = x->id};
            memcpy(move.address, x->address, sizeof x->address);
            (void)ask(leader, move);
            return;
        }
    }
    const struct node *wrong = operator_finds_wrong_address(w);
    if (wrong != NULL) {
        (void)ask(leader,
                  (struct rguard_status_request){
                      .kind = RGUARD_STATUS_CHANGE, .change = RGUARD_CHANGE_LEAD, .id = wrong->id});
    }
}

static bool has_waited(const struct world *w)
{
    return w->now - w->task.since > PATIENCE * w->election;
}

void operator_restart_all(struct world *w)
{
    if (w->task.stage == TASK_NONE) {
        begin(w, (struct task){.stage = TASK_STOP, .id = 1});
    }
}

static void restart_next(struct world *w)
{
    const uint64_t id = w->task.id + 1;
    begin(w, (struct task){.stage = id <= w->n ? TASK_STOP : TASK_NONE, .id = id});
}

static void needed_in_node(struct node *n, void *arg)
{
    *(bool *)arg = !spared_probe(n, &n->w->task.probe);
}

/* One or two voters can never spare a member, so their operator accepts the outage. */
static void stop_if_spared(struct node *n)
{
    struct world *w = n->w;
    const struct raft_configuration *members = world_members(w);
    bool is_needed = true;
    if (listens(n) && !node_enter(n, needed_in_node, &is_needed)) {
        return;
    }
    if (runs(n) && (!is_needed || (members != NULL && rguard__conf_voters(members) <= 2))) {
        begin(w, (struct task){.stage = TASK_AWAIT_READY, .id = n->id, .boot = n->boot});
        node_stop(n, w->election / 10);
    } else if (has_waited(w) || !lasting_must_serve(n)) {
        restart_next(w);
    }
}

/* A member that is busy, as with a load that blocks, answers no probe. */
static void await_ready(struct node *n)
{
    struct world *w = n->w;
    if (!lasting_must_serve(n) || (listens(n) && n->boot != w->task.boot &&
                                   rguard_replica_not_ready(n->raft->data) == NULL)) {
        restart_next(w);
    }
}

bool operator_replace(struct node *n)
{
    struct world *w = n->w;
    const struct raft_configuration *members = world_members(w);
    if (w->task.stage != TASK_NONE || w->n == MAX_NODES || members == NULL ||
        !rguard__conf_votes(members, n->id)) {
        return false;
    }
    struct node *by = world_add_node(w);
    n->may_be_unlisted = by->may_be_unlisted = true;
    begin(w, (struct task){.stage = TASK_REPLACE, .id = n->id, .by = by->id});
    return true;
}

/* If an interrupted replacement has left both as voters, the manual says to remove the old one. */
static void replace_in_node(struct node *leader, void *arg)
{
    const struct task *t = &leader->w->task;
    const bool is_promoted = rguard__conf_votes(&leader->raft->configuration, t->by);
    const bool is_gone = !rguard__conf_votes(&leader->raft->configuration, t->id);
    (void)arg;
    /* The refusal says that a spare must first be made a non-voter. */
    if (rguard__conf_find(&leader->raft->configuration, t->by)->role == RAFT_SPARE) {
        (void)ask(leader,
                  (struct rguard_status_request){
                      .kind = RGUARD_STATUS_CHANGE, .change = RGUARD_CHANGE_DEMOTE, .id = t->by});
        return;
    }
    (void)ask(leader, (struct rguard_status_request){.kind = RGUARD_STATUS_CHANGE,
                                                     .change = is_promoted ? RGUARD_CHANGE_REMOVE
                                                               : is_gone   ? RGUARD_CHANGE_PROMOTE
                                                                           : RGUARD_CHANGE_REPLACE,
                                                     .id = is_gone && !is_promoted ? t->by : t->id,
                                                     .by = t->by});
}

/* A node that has entries does not ask to join, though a later leader may have dropped its addition.
 * The leader's log may also say that the operator has to add the node. */
static void add_in_node(struct node *leader, void *arg)
{
    const struct node *by = arg;
    struct rguard_status_request add = {
        .kind = RGUARD_STATUS_CHANGE, .change = RGUARD_CHANGE_ADD, .id = by->id};
    memcpy(add.address, by->address, sizeof by->address);
    (void)ask(leader, add);
}

/* The old machine is switched off once its removal is committed. */
static void replace(struct node *old, struct node *by)
{
    struct world *w = old->w;
    struct node *leader = world_leader(w);
    if (by->state == NODE_BROKEN || by->lasting.is_lost) {
        w->task.stage = TASK_NONE;
    }
    if (!listens(leader) || w->task.stage == TASK_NONE) {
        return;
    }
    const struct raft *r = leader->raft;
    if (rguard__conf_find(&r->configuration, by->id) == NULL) {
        if (has_waited(w) && runs(by) &&
            (log_last(by->raft) > 0 || guarded_refuses_join(leader, by->id))) {
            node_enter(leader, add_in_node, by);
        } else if (has_waited(w)) {
            w->task.since = w->now;
            node_stop(by, 10 * MS);
        }
    } else if (rguard__conf_find(&r->configuration, old->id) != NULL ||
               !rguard__conf_votes(&r->configuration, by->id)) {
        node_enter(leader, replace_in_node, NULL);
    } else if (rguard__log_configuration(r, r->commit_index + 1, log_last(r)) == 0 &&
               rguard__log_term(r, r->commit_index) == r->current_term) {
        w->task.stage = TASK_NONE;
        node_retire(old);
    }
}

void on_task(struct world *w, struct event *e)
{
    struct node *n = world_node(w, w->task.id);
    e->a = w->task.stage;
    e->b = w->task.id;
    if (w->task.stage == TASK_STOP) {
        stop_if_spared(n);
    } else if (w->task.stage == TASK_AWAIT_READY) {
        await_ready(n);
    } else if (w->task.stage == TASK_REPLACE) {
        replace(n, world_node(w, w->task.by));
    }
    if (w->is_mistyped && listens(world_leader(w))) {
        node_enter(world_leader(w), move_in_node, NULL);
    }
    w->task.is_scheduled = w->task.stage != TASK_NONE || w->is_mistyped;
    if (w->task.is_scheduled) {
        world_at(w, w->now + w->election / 4, EV_TASK, NULL);
    }
}

bool operator_step(struct world *w, struct node *n, const struct step *s)
{
    if (s->kind == STEP_RESTART_ALL) {
        operator_restart_all(w);
    } else if (s->kind == STEP_PROBE) {
        probe_all(w);
    } else if (s->kind == STEP_RESIZE) {
        w->cold_bytes = (unsigned)s->arg[0];
    } else if (s->kind == STEP_MISTYPE) {
        n->typo = (enum typo)s->arg[1];
        w->is_mistyped = true;
    } else if (s->kind == STEP_CORRECT) {
        operator_correct(n);
    } else if (s->kind == STEP_REPLACE && n != NULL) {
        (void)operator_replace(n);
    } else if (s->kind == STEP_SNAPSHOT) {
        operator_snapshot(n);
    } else if (s->kind == STEP_INSPECT && listens(n)) {
        node_enter(n, inspect_in_node, NULL);
    }
    return s->kind >= STEP_MISTYPE && s->kind <= STEP_RESIZE;
}
