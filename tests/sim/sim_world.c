/* SPDX-License-Identifier: Apache-2.0 */
/* The world has the one clock and the one event queue of a run. A run has three phases:
 *
 *     faults     until schedule->end, clients send operations and the steps happen
 *     liveness   all faults end and every node that may run is started; within LIVENESS of
 *                virtual time one more write must succeed, and all voters must apply it
 *     end        the oracles make their final checks
 *
 * A run with a setup has the progress phase (general/progress.c) in place of the second.
 *
 * Invariant: time never goes back, and events of the same time run in the order in which they were
 * queued. */
#include "sim.h"

#include <limits.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "raftlog/libraft/libraft.h"

#define LIVENESS (20 * 1000 * MS)
#define LOOK     (10 * MS)
/* A run whose history has forked ends so many election timeouts after its faults. All nodes have met by then. */
#define AFTER_FORK 10u

void *world_calloc(size_t n, size_t size)
{
    void *p = calloc(n, size);
    if (p == NULL) {
        abort();
    }
    return p;
}

/* ---- the queue: a binary heap ---------------------------------------------------------------- */

static bool before(const struct event *a, const struct event *b)
{
    return a->at != b->at ? a->at < b->at : a->seq < b->seq;
}

static struct event *heap_push(struct world *w, const struct event *e)
{
    if (w->n_events == w->heap_capacity) {
        w->heap_capacity = w->heap_capacity == 0 ? 1024 : 2 * w->heap_capacity;
        w->heap = realloc(w->heap, w->heap_capacity * sizeof *w->heap);
        if (w->heap == NULL) {
            abort();
        }
    }
    size_t i = w->n_events++;
    for (; i > 0 && before(e, &w->heap[(i - 1) / 2]); i = (i - 1) / 2) {
        w->heap[i] = w->heap[(i - 1) / 2];
    }
    w->heap[i] = *e;
    return &w->heap[i];
}

static struct event heap_pop(struct world *w)
{
    const struct event first = w->heap[0], *last = &w->heap[--w->n_events];
    size_t i = 0;
    for (size_t k = 1; k < w->n_events; i = k, k = 2 * k + 1) {
        k += k + 1 < w->n_events && before(&w->heap[k + 1], &w->heap[k]);
        if (!before(&w->heap[k], last)) {
            break;
        }
        w->heap[i] = w->heap[k];
    }
    w->heap[i] = *last;
    return first;
}

static bool outlives(enum event_kind kind)
{
    return kind == EV_FRAME || kind == EV_DATAGRAM || kind == EV_CONNECT || kind == EV_HANGUP ||
           kind == EV_BOOT || kind == EV_CALL;
}

struct event *world_at(struct world *w, vtime at, enum event_kind kind, struct node *node)
{
    struct event e = {.at = at > w->now ? at : w->now,
                      .seq = ++w->seq,
                      .kind = kind,
                      .node = node,
                      .boot = node == NULL || outlives(kind) ? 0 : node->boot};
    return heap_push(w, &e);
}

/* ---- events ---------------------------------------------------------------------------------- */

#define HANDLER(name, text) void on_##text(struct world *w, struct event *e);
EVENTS(HANDLER)
#undef HANDLER

static void (*const handlers[EV_KINDS])(struct world *w, struct event *e) = {
#define HANDLER(name, text) on_##text,
    EVENTS(HANDLER)
#undef HANDLER
};

void on_step(struct world *w, struct event *e)
{
    const struct step *s = &w->schedule->steps[e->a];
    const struct node *leader = world_leader(w);
    const bool asks_leader = s->kind == STEP_HANDOVER || s->kind == STEP_MEMBER ||
                             s->kind == STEP_REMOVE || s->kind == STEP_ADD || s->kind == STEP_ROLE;
    /* A leader with a slow engine is nearly always busy, so a request waits for it. */
    if (asks_leader && leader != NULL && leader->apply_ms != 0 && node_free(leader) > w->now &&
        node_free(leader) < w->schedule->end) {
        world_at(w, node_free(leader), EV_STEP, NULL)->a = e->a;
        return;
    }
    step_do(w, s);
    lasting_enforce(w);
}

void on_changed(struct world *w, struct event *e)
{
    (void)w;
    (void)e;
}

static void happen(struct world *w, struct event *e)
{
    struct node *n = e->node;
    if (n != NULL && e->boot != 0 && (e->boot != n->boot || n->state != NODE_UP)) {
        return; /* The event belongs to a process that has ended. */
    }
    if (n != NULL && node_free(n) > w->now) {
        e->at = node_free(n);
        e->seq = ++w->seq;
        heap_push(w, e);
        return;
    }
    w->trace.note[0] = '\0';
    handlers[e->kind](w, e);
    trace_event(w, e);
}

void world_pause(struct node *n, vtime until)
{
    if (n->paused_until > MAX(until, n->w->now)) {
        world_resume(n);
    }
    n->paused_until = until;
}

void world_resume(struct node *n)
{
    struct world *w = n->w;
    const vtime until = n->paused_until;
    n->paused_until = 0; /* A busy node stays so, or its clock would run backwards. */
    const size_t count = w->n_events;
    w->n_events = 0;
    for (size_t i = 0; i < count; i++) {
        struct event e = w->heap[i];
        e.at = e.node == n && e.at == until ? w->now : e.at;
        heap_push(w, &e);
    }
}

void world_run_until(struct world *w, vtime end)
{
    while (!w->over && w->n_events > 0 && w->heap[0].at <= end) {
        struct event e = heap_pop(w);
        oracle_time_passes(w, e.at - w->now);
        w->now = e.at;
        happen(w, &e);
        w->over =
            w->over || (w->has_forked && w->now > w->schedule->end + AFTER_FORK * w->election);
        if (++w->taken > w->most_events) {
            world_fail(w, RUN_CRASH, "it does not end within %llu events",
                       (unsigned long long)w->most_events);
        }
    }
    if (!w->over) {
        w->now = end;
    }
}

/* ---- a run ----------------------------------------------------------------------------------- */

struct node *world_node(struct world *w, uint64_t id)
{
    return id >= 1 && id <= w->n ? &w->nodes[id - 1] : NULL;
}

struct node *world_leader(struct world *w)
{
    struct node *leader = NULL;
    for (unsigned i = 0; i < w->n; i++) {
        struct node *n = &w->nodes[i];
        if (node_up(n) && n->raft != NULL && n->raft->state == RAFT_LEADER &&
            (leader == NULL || n->raft->current_term > leader->raft->current_term)) {
            leader = n;
        }
    }
    return leader;
}

void world_fail(struct world *w, enum outcome outcome, const char *fmt, ...)
{
    va_list args;
    if (w->outcome != RUN_OK || w->why[0] != '\0') {
        return;
    }
    /* The model knows only one of the two histories. */
    if (w->has_forked && outcome != RUN_CRASH) {
        return;
    }
    if (outcome == RUN_LIVENESS && damage_is_beyond_repair(w)) {
        w->over = true;
        return;
    }
    va_start(args, fmt);
    vsnprintf(w->why, sizeof w->why, fmt, args);
    va_end(args);
    w->outcome = outcome;
    w->over = true;
    if (w->verbose) {
        lasting_print_small_disks(w);
    }
}

static void make_node(struct world *w, unsigned i)
{
    struct node *n = &w->nodes[i];
    uint64_t seed = w->schedule->seed;
    n->w = w;
    n->id = i + 1;
    snprintf(n->address, sizeof n->address, "127.0.0.1:%u", 9000 + i + 1);
    snprintf(n->announce, sizeof n->announce, "127.0.0.1:%u", 7000 + i + 1);
    n->disk = sim_disk_new(sim_fork(seed, 100 + i));
    n->disk_random = sim_fork(seed, 200 + i);
    n->supervisor_random = sim_fork(seed, 300 + i);
    n->random = sim_fork(seed, 400 + i);
    n->local_at_since = sim_fork(seed, 500 + i) % (1000 * 1000 * MS);
    for (unsigned k = 0; k < MAX_NODES; k++) {
        n->handover_fds[k][0] = n->handover_fds[k][1] = -1;
    }
    world_at(w, (i + 1) * MS, EV_BOOT, n);
}

struct node *world_add_node(struct world *w)
{
    struct node *n = &w->nodes[w->n];
    make_node(w, w->n++);
    if (w->liveness_phase) {
        clients_start_caller(n);
    }
    return n;
}

bool world_compares_digests(const struct world *w)
{
    return !w->schedule->setup.no_digest && w->schedule->digests != UINT_MAX;
}

static const struct node *not_converged(const struct world *w);

static bool needs_resync(const struct node *n)
{
    return node_is_repairing(n) && n->damaged && !n->repair.by_records;
}

/* Returns true if the node is gone for good, or cannot yet count towards a majority. */
static bool is_missing(const struct node *n)
{
    bool votes = !node_up(n) || n->raft == NULL || guarded_votes(n);
    return n->state == NODE_BROKEN || n->foreign != 0 ||
           (needs_resync(n) &&
            (!repair_needs_no_leader(n) || repair_has_longest_log(n) ||
             (n->repair.no_cluster_id && excused(n->w, EXCUSE_OLD_DIRECTORY)))) ||
           ((n->emptied || n->w->empty_majority) && !votes) ||
           (n->w->began_without_id && !votes && excused(n->w, EXCUSE_OLD_DIRECTORY));
}

static bool is_more_up_to_date(const struct raft *a, const struct raft *b)
{
    const uint64_t of_a = rguard__log_term(a, log_last(a)), of_b = rguard__log_term(b, log_last(b));
    return of_a != of_b ? of_a > of_b : log_last(a) > log_last(b);
}

/* Returns true if the cluster has no majority left. Removals can cause that although the disks were
 * lost within the budget, which is no defect. The most up-to-date log decides who the voters are. */
static bool majority_is_broken(const struct world *w)
{
    const struct raft *best = NULL;
    unsigned voters = 0, broken = 0;
    for (unsigned i = 0; i < w->n; i++) {
        const struct raft *r =
            node_up(&w->nodes[i]) && w->nodes[i].foreign == 0 ? w->nodes[i].raft : NULL;
        if (r != NULL && (best == NULL || is_more_up_to_date(r, best))) {
            best = r;
        }
    }
    for (unsigned i = 0; best != NULL && i < best->configuration.n; i++) {
        const struct raft_server *s = &best->configuration.servers[i];
        const struct node *n = &w->nodes[s->id - 1];
        /* A re-sync without a leader needs another voter, so the only voter has none. */
        const bool is_alone = rguard__conf_lone(&best->configuration, s->id);
        voters += s->role == RAFT_VOTER;
        broken += s->role == RAFT_VOTER && (is_missing(n) || (is_alone && needs_resync(n)));
    }
    return broken > 0 && 2 * (voters - broken) <= voters;
}

/* Returns true if all nodes are missing, in which case no open log can name the voters. */
static bool all_are_missing(const struct world *w)
{
    unsigned missing = 0;
    for (unsigned i = 0; i < w->n; i++) {
        const struct node *n = &w->nodes[i];
        const bool is_empty = node_up(n) && n->raft != NULL && n->raft->configuration.n == 0;
        missing += n->state == NODE_BROKEN || ((node_is_repairing(n) || is_empty) && is_missing(n));
    }
    return missing == w->n && w->schedule->beyond;
}

void world_await_answers(struct world *w, vtime limit)
{
    const struct op *op;
    while (!w->over && (op = op_unanswered(w, NULL)) != NULL) {
        world_run_until(w, w->now + LOOK);
        if (w->now >= limit) {
            world_fail(w, RUN_LIVENESS, "node %u never answers op %llu", (unsigned)op->node->id,
                       (unsigned long long)op->id);
        }
    }
}

/* Ends all faults, and waits until a write is acknowledged and every voter has applied it. */
static void run_liveness_phase(struct world *w)
{
    vtime limit = w->now + LIVENESS;
    vtime began = w->now;
    w->liveness_phase = true;
    world_end_faults(w);
    while (!w->over && w->now < limit) {
        world_run_until(w, w->now + LOOK);
        world_restart_fixed(w); /* An earlier fault may have been detected only now. */
        if (w->last_ok != NULL && not_converged(w) == NULL) {
            w->count.liveness_ms = (w->now - began) / MS;
            world_await_answers(w, w->now + LIVENESS);
            return;
        }
    }
    if (w->over ||
        ((majority_is_broken(w) || all_are_missing(w)) && excused(w, EXCUSE_NO_MAJORITY))) {
        w->count.unavailable += !w->over;
        return;
    }
    const struct node *n = not_converged(w);
    if (w->last_ok == NULL) {
        world_fail(w, RUN_LIVENESS, "no write was acknowledged in %u s without any fault",
                   (unsigned)(LIVENESS / 1000 / MS));
    } else {
        world_fail(w, RUN_LIVENESS, "node %u has not applied entry %llu in %u s without any fault",
                   n != NULL ? (unsigned)n->id : 0, (unsigned long long)w->last_ok->index,
                   (unsigned)(LIVENESS / 1000 / MS));
    }
}

/* Returns a voter that should have applied the last write and has not, or NULL. */
static const struct node *not_converged(const struct world *w)
{
    const struct node *leader = world_leader((struct world *)(uintptr_t)w);
    if (leader == NULL) {
        return &w->nodes[0];
    }
    for (unsigned i = 0; i < leader->raft->configuration.n; i++) {
        const struct raft_server *s = &leader->raft->configuration.servers[i];
        const struct node *n = &w->nodes[s->id - 1];
        if (s->role != RAFT_VOTER || n->state == NODE_BROKEN || n->foreign != 0 ||
            (n->repair.no_cluster_id && node_is_repairing(n) &&
             excused(n->w, EXCUSE_OLD_DIRECTORY))) {
            continue;
        }
        /* Nothing mends a diverged voter if no majority has the right state. */
        if (n->diverged_at != 0 && limit_keeps_wrong(&n->w->nodes[s->id - 1])) {
            continue;
        }
        if (!node_up(n) || n->raft == NULL || w->last_ok == NULL ||
            guarded_applied(n) < w->last_ok->index || !guarded_may_ack(n) || n->diverged_at ||
            strcmp(guarded_state(n), "blocked") == 0 || is_missing(n)) {
            return n;
        }
    }
    return NULL;
}

void world_run(struct world *w, const struct schedule *s, const struct run_options *o)
{
    memset(w, 0, sizeof *w);
    w->schedule = s;
    w->most_events = o->most_events;
    w->verbose = o->verbose;
    w->notes = o->verbose || o->report;
    w->n = s->nodes;
    w->election = setup_election_ms(&s->setup) * MS;
    w->heartbeat = setup_heartbeat_ms(&s->setup) * MS;
    w->keys = s->setup.is_drawn ? MOST_KEYS : KEYS;
    w->cold_bytes = s->setup.cold_bytes;
    w->refusals = s->setup.is_drawn;
    w->submits = s->setup.is_drawn && !s->setup.proposes;
    posix_init(w);
    heap_init(w);
    w->trace.ring = world_calloc(TRACE_LINES, sizeof *w->trace.ring);
    w->trace.digest = s->seed;
    oracle_init(w);
    net_init(w);
    for (unsigned i = 0; i < w->n; i++) {
        make_node(w, i);
    }
    for (size_t i = 0; i < s->n; i++) {
        world_at(w, s->steps[i].at, EV_STEP, NULL)->a = i;
    }
    clients_start(w);
    world_run_until(w, s->end);
    if (!w->over) {
        (s->setup.is_drawn ? progress_run : run_liveness_phase)(w);
    }
    if (!w->over && !w->has_forked) {
        oracle_end(w);
    }
    w->count.drawn = s->setup.is_drawn;
    w->count.default_path = options_are_default(s);
    w->count.virtual_ms = w->now / MS;
}

/* ---- libraft's log --------------------------------------------------------------------------- */

uint64_t log_last(const struct raft *r)
{
    const struct raft_log *l = RGUARD_RAFT_LOG(r);
    return l->offset + (l->front <= l->back ? l->back - l->front : l->size - l->front + l->back);
}

const struct raft_entry *log_entry(const struct raft *r, uint64_t index)
{
    const struct raft_log *l = RGUARD_RAFT_LOG(r);
    if (index <= l->offset || index > log_last(r)) {
        return NULL;
    }
    return &l->entries[(l->front + (size_t)(index - l->offset - 1)) % l->size];
}
