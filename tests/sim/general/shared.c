/* SPDX-License-Identifier: Apache-2.0 */
/* This file has the bugs that all members share (shared.h), and bounds the restarts that they cost.
 *
 * Invariant: none of these bugs damages a file, and none leaves a wrong state that the digest would not
 * show. */
#include "tests/sim/sim.h"

#include <errno.h>
#include <sys/param.h>

#include "raftlog/libraft/libraft.h"

/* A member that tries a snapshot again pauses twice as long each time, up to so many election timeouts. */
#define LONGEST_PAUSE 64u
/* A fault message takes no longer than this over a healthy link. */
#define SAME_MOMENT MS

static bool has_bugs(const struct node *n)
{
    return !n->sharing.has_fix && !n->w->liveness_phase;
}

void shared_count_strike(struct node *n)
{
    n->sharing.strikes++;
    n->sharing.ends++;
    n->met_bug = true;
    n->w->count.shared_restarts++;
}

/* ---- steps ----------------------------------------------------------------------------------- */

/* Without a comparison of digests nobody could notice a value that is dropped. */
static void step_load_bug(struct world *w, const struct step *s)
{
    struct shared_bugs *b = &w->shared;
    b->load = s->arg[0] == LOAD_DROPS && !world_compares_digests(w) ? LOAD_REFUSES
                                                                    : (enum load_bug)s->arg[0];
    b->key = (unsigned)(KEYS + s->arg[1] % (MOST_KEYS - KEYS));
    b->op = model_version_at(&w->model, b->key, w->model.n);
    b->load_ends = s->arg[2] != 0 ? w->now + s->arg[2] * MS : NEVER;
}

/* The slow entry is the last write that a client has seen acknowledged. */
static void step_bad_request(struct world *w, const struct step *s)
{
    struct shared_bugs *b = &w->shared;
    const bool meets_entry = s->arg[0] != 0;
    b->slow_entry = meets_entry ? w->model.acked : 0;
    while (b->slow_entry > 0 && model_at(w, b->slow_entry)->op == 0) {
        b->slow_entry--;
    }
    b->bad_rounds = meets_entry ? 1 : (unsigned)s->arg[1];
    b->bad_pause = s->arg[2] * MS;
    FOR_EACH_NODE (n, w) {
        n->sharing.beside = meets_entry ? (unsigned)s->arg[1] : 0;
    }
    world_at(w, w->now, EV_BAD_REQUEST, NULL)->a = 1;
}

bool shared_step(struct world *w, const struct step *s)
{
    struct shared_bugs *b = &w->shared;
    b->random = b->random != 0 ? b->random : sim_fork(w->schedule->seed, 62);
    if (s->kind == STEP_LOAD_BUG) {
        step_load_bug(w, s);
    } else if (s->kind == STEP_SAVE_BUG) {
        save_bug_step(w, s);
    } else if (s->kind == STEP_BAD_REQUEST) {
        step_bad_request(w, s);
    } else if (s->kind == STEP_DEADLY_QUERIES) {
        b->deadly_queries = (unsigned)s->arg[0];
    } else if (s->kind == STEP_MISUSE) {
        b->misuse = (enum misuse)s->arg[0];
        b->misused_in = (enum finding)s->arg[1];
        b->misused_key = (unsigned)(s->arg[2] % KEYS);
    } else if (s->kind == STEP_DEPLOY) {
        b->is_fixed = true;
        operator_restart_all(w);
    }
    return s->kind >= STEP_LOAD_BUG && s->kind <= STEP_DEPLOY;
}

void shared_boot(struct node *n)
{
    n->sharing.has_fix = n->w->shared.is_fixed;
    n->sharing.load_has_erred = false;
}

bool shared_is_alone(const struct world *w, unsigned kind)
{
    const struct schedule *all = w->schedule;
    for (const struct step *s = all->steps; s < all->steps + all->n && s->at <= w->now; s++) {
        const bool is_harmless =
            s->kind == STEP_WATCH || s->kind == STEP_PRIORITY || s->kind == STEP_REPEAT ||
            s->kind == STEP_OPERATOR || s->kind == STEP_INSPECT || s->kind == STEP_SNAPSHOT ||
            s->kind == STEP_PROBE || s->kind == STEP_RESIZE || s->kind >= STEP_THEN_REST;
        if (!is_harmless && s->kind != kind) {
            return false;
        }
    }
    return all->nodes >= 3;
}

/* ---- a thread outside the engine ------------------------------------------------------------- */

static void crash_in_node(struct node *n, void *arg)
{
    (void)arg;
    shared_count_strike(n);
    guarded_fault_outside(n, 0);
}

/* The client goes on to the next member when its connection breaks, as clients do. */
void on_bad_request(struct world *w, struct event *e)
{
    struct shared_bugs *b = &w->shared;
    struct node *n = world_node(w, e->a);
    if (node_up(n) && n->raft != NULL && n->paused_until <= w->now && has_bugs(n)) {
        node_enter(n, crash_in_node, NULL);
    }
    b->bad_rounds -= e->a == w->n && b->bad_rounds > 0;
    if (b->bad_rounds > 0 && !w->liveness_phase) {
        world_at(w, w->now + b->bad_pause, EV_BAD_REQUEST, NULL)->a = e->a % w->n + 1;
    }
}

/* ---- loads ----------------------------------------------------------------------------------- */

/* A snapshot may crash its load twice after each start from outside, which may have a fixed engine. Each further try comes after a pause that doubles. A sole
 * voter, or a member with RGUARD_REPAIR_OFF, has no other way to a state, and tries as often as it restarts. */
static void crash_in_load(struct node *n, uint64_t index)
{
    struct sharing *s = &n->sharing;
    struct world *w = n->w;
    s->crashes_since = s->crashed_at == index ? s->crashes_since : w->now;
    s->crashes = s->crashed_at == index ? s->crashes + 1 : 1;
    s->senders = (s->crashed_at == index ? s->senders : 0) | 1u << guarded_sender(n);
    s->crashed_at = index;
    /* Each member's snapshot at that index is a file of its own. */
    unsigned most =
        2 * (n->boot - MIN(s->ends, n->boot - 1) + (unsigned)__builtin_popcount(s->senders) - 1);
    for (vtime at = w->election; at < w->now - s->crashes_since;
         at += MIN(at, LONGEST_PAUSE * w->election)) {
        most++;
    }
    if (s->crashes > most && !world_is_sole_voter(n) && !w->schedule->setup.no_repair &&
        !(s->crashes <= most + 2 * n->remedies.outside_faults && excused(w, EXCUSE_LOAD_AGAIN))) {
        world_fail(w, RUN_LIVENESS, "node %u crashes %u times in the load of the snapshot at %llu",
                   (unsigned)n->id, s->crashes, (unsigned long long)index);
    }
    shared_count_strike(n);
    guarded_fault_in_load(n);
}

static bool has_value(const struct engine *e, unsigned key, uint64_t op)
{
    const uint8_t *value = engine_value(e, key);
    return value != NULL && op != 0 && model_id_of((struct kv_slice){value, ID_BYTES}) == op;
}

int shared_load(struct node *n, uint64_t index, int *drops)
{
    const struct shared_bugs *b = &n->w->shared;
    const bool strikes = b->load != LOAD_IS_RIGHT && has_bugs(n) && n->w->now < b->load_ends &&
                         (b->load == LOAD_ERRS || has_value(n->engine, b->key, b->op));
    const bool is_too_new = !lasting_can_read(n, index);
    *drops = strikes && b->load == LOAD_DROPS ? (int)b->key : -1;
    if ((strikes && b->load == LOAD_CRASHES) ||
        (n->engine->setup->asserts && n->w->damage.n_spoiled > 0 &&
         damage_has_flipped_bit(n->engine))) {
        crash_in_load(n, index);
    }
    n->sharing.load_has_erred |= strikes || is_too_new;
    n->sharing.strikes += strikes || is_too_new;
    /* An engine may take a format that it does not know for damage, as RocksDB does. */
    if (is_too_new) {
        return n->w->schedule->seed % 2 == 0 ? RGUARD_EUNSUPPORTED : RGUARD_ECORRUPT;
    }
    return !strikes || b->load == LOAD_DROPS ? 0 : b->load == LOAD_ERRS ? -EIO : -EINVAL;
}

/* ---- commands and queries -------------------------------------------------------------------- */

void shared_query_ends(struct node *n, unsigned key)
{
    struct world *w = n->w;
    w->shared.ends_by_query++;
    w->shared.query_end = w->now;
    n->sharing.query_boot = n->boot;
    w->damage.fatal_queries |= 1u << key;
}

/* A member may apply the entry at the same time as the first, or miss its fault message. The mitigation then
 * has to reach it by the time that the first is back, or come from its own retry. */
static bool may_be_unwarned(struct node *n)
{
    const struct world *w = n->w;
    const struct setup *s = &w->schedule->setup;
    const bool is_early =
        w->now <= w->shared.first_end + w->election + cost_on(n, 2 * s->apply_us * US);
    /* A member that learns by itself may first fail at an earlier entry of its replay. A peer's mitigation reaches it only
     * once that peer has dialled it again, which takes up to a fifth of an election timeout. */
    const bool is_on_its_way = w->now < w->shared.mitigated_at + w->election / 5;
    bool is_alone = w->shared.misuse != MISUSE_SAMPLED && w->shared.misused_in == FINDING_IN_APPLY;
    for (const struct node *x = w->nodes; x < w->nodes + w->n; x++) {
        is_alone = is_alone && (w->shared.ends_by_misuse == n->sharing.strikes ||
                                x->image.flags[0] == 0 || is_on_its_way);
    }
    const unsigned most = s->no_notice || is_alone ? 3 : is_early ? 2 : 0;
    return n->sharing.strikes <= most && excused(n->w, EXCUSE_UNWARNED);
}

/* The first finding that shows the faulty write is enough for all members. */
static void misuse(struct node *n, enum finding where, unsigned key)
{
    struct world *w = n->w;
    struct shared_bugs *b = &w->shared;
    struct rguard_violation v;
    if (b->misuse == MISUSE_NONE || b->misused_in != where || key != b->misused_key ||
        !heap_misuse(n, b->misuse, &v)) {
        return;
    }
    shared_count_strike(n);
    n->remedies.is_struck = true;
    if (where == FINDING_IN_QUERY) {
        shared_query_ends(n, key);
    }
    b->first_end = b->ends_by_misuse == 0 ? w->now : b->first_end;
    if (++b->ends_by_misuse > 1 && shared_is_alone(w, STEP_MISUSE) && guarded_tolerates(n) &&
        !may_be_unwarned(n)) {
        world_fail(w, RUN_LIVENESS, "one misuse of a block restarts a second process");
    }
    guarded_finding(n, &v);
}

void shared_apply(struct node *n, uint64_t index, unsigned key)
{
    if (!has_bugs(n)) {
        return;
    }
    if (index == n->w->shared.slow_entry && n->sharing.beside > 0) {
        n->sharing.beside--;
        shared_count_strike(n);
        guarded_fault_outside(n, index);
    }
    misuse(n, FINDING_IN_APPLY, key);
}

/* Counts the voters that a deadly query has ended, and that have no state yet. */
static unsigned ended_by_queries(struct world *w)
{
    unsigned ended = 0;
    FOR_EACH_NODE (n, w) {
        ended += n->sharing.query_boot != 0 && n->boot <= n->sharing.query_boot + 1 &&
                 (!node_up(n) || n->raft == NULL || guarded_provisional(n));
    }
    return ended;
}

/* Queries must have ended two different members. */
static bool members_are_wary(struct world *w)
{
    unsigned victims = 0;
    FOR_EACH_NODE (n, w) {
        victims += n->sharing.query_boot != 0;
    }
    return victims >= 2;
}

/* After two such queries, the members take care that no further one costs them their majority. A member
 * needs a round trip to learn of another's end. */
void shared_query(struct node *n, unsigned key)
{
    struct world *w = n->w;
    struct shared_bugs *b = &w->shared;
    if (!has_bugs(n)) {
        return;
    }
    if (b->deadly_queries == 0) {
        misuse(n, FINDING_IN_QUERY, key);
        return;
    }
    b->deadly_queries--;
    shared_count_strike(n);
    if (members_are_wary(w) && shared_is_alone(w, STEP_DEADLY_QUERIES) &&
        2 * (ended_by_queries(w) + 1) >= w->n &&
        !((w->now <= b->query_end + SAME_MOMENT || w->schedule->setup.no_notice) &&
          excused(w, EXCUSE_UNWARNED))) {
        world_fail(w, RUN_LIVENESS, "deadly queries take a majority down");
    }
    shared_query_ends(n, key);
    guarded_fault(n, RGUARD_V_WILD);
}
