/* SPDX-License-Identifier: Apache-2.0 */
/* This file has the bugs that repeat (sim_bug.h), and the operator who deals with them.
 *
 * Invariant: without a `repeat` step nothing in this file has any effect. */
#include "sim.h"
#include "sim_death.h"

#include <errno.h>
#include <raftguard/guard.h>
#include <raftguard/raftlog.h>
#include <string.h>
#include <sys/param.h>

#include "raftlog/libraft/libraft.h"

/* The operator of the liveness phase looks at the leader every so many ms, and takes the risk or
 * installs a fix after so many refusals in a row. */
#define LAST_OPERATOR_MS 100u
#define PATIENCE         10u
/* A tie gets so many looks, because the members first try to end it by rebuilding their states. */
#define TIE_PATIENCE 50u

/* The operator waits for so many failures of an entry that only force can reject. */
#define TRIES 5u

#define ALL_NODES (~UINT64_C(0))

/* ---- steps ----------------------------------------------------------------------------------- */

/* Returns the newest write at least @back entries before the last acknowledged one, or 0. */
static uint64_t old_write(const struct model *m, uint64_t back)
{
    uint64_t index = m->acked > back ? m->acked - back : 0;
    while (index > 0 && m->v[index - 1].op == 0) {
        index--;
    }
    return index;
}

static struct bug *bug_at(struct bugs *all, uint64_t index)
{
    for (struct bug *b = all->each; b < all->each + all->n; b++) {
        if (b->index == index) {
            return b;
        }
    }
    return NULL;
}

/* Returns the set of nodes @set, in which bit 0 inverts the leader's bit. */
static uint64_t nodes_of(struct world *w, uint64_t set)
{
    const struct node *leader = world_leader(w);
    return (set & 1) != 0 && leader != NULL ? set ^ UINT64_C(1) << leader->id : set;
}

static void step_bug(struct world *w, const struct step *s)
{
    struct bugs *all = &w->bugs;
    const enum bug_kind kind = (enum bug_kind)s->arg[1];
    const uint64_t chosen = nodes_of(w, s->arg[0]), back = s->arg[3];
    const uint64_t index = back != 0 ? old_write(&w->model, back) : 0;
    const uint64_t nodes = kind == BUG_DIFFERS ? ALL_NODES : chosen;
    if (all->n == MAX_BUGS || (back != 0 && (index == 0 || bug_at(all, index) != NULL))) {
        return;
    }
    all->each[all->n++] = (struct bug){.kind = kind,
                                       .index = index,
                                       .percent = kind == BUG_DIFFERS ? 100 : 100 - s->arg[2],
                                       .chosen = chosen,
                                       .running = back == 0 ? nodes : 0,
                                       .installed = nodes,
                                       .counts = back != 0};
}

static void install_build(struct world *w, uint64_t nodes, bool has_bugs)
{
    for (struct bug *b = w->bugs.each; b < w->bugs.each + w->bugs.n; b++) {
        b->installed = has_bugs ? b->installed | nodes : b->installed & ~nodes;
    }
}

static void send_for_operator(struct world *w, enum operator_mode mode, uint64_t ms)
{
    if (w->bugs.operator_ms == 0) {
        world_at(w, w->now, EV_OPERATOR, NULL);
    }
    w->bugs.operator_mode = mode;
    w->bugs.operator_ms = ms > 0 ? ms : 1;
}

bool bug_step(struct world *w, const struct step *s)
{
    struct bugs *all = &w->bugs;
    const bool repeats = all->on_repeat != RGUARD_REPEAT_DEFAULT;
    if (s->kind == STEP_REPEAT && w->count.boots == 0) {
        all->on_repeat = s->arg[0] == REPEAT_REJECT ? RGUARD_REPEAT_REJECT : RGUARD_REPEAT_TOLERATE;
        all->takes_default = s->arg[0] == REPEAT_DEFAULT;
        all->aborts = s->arg[1] != 0;
        all->restarts = s->arg[1] == 2;
        all->sessions = s->arg[2] != 0;
        all->random = sim_fork(w->schedule->seed, 61);
    } else if (s->kind == STEP_BUG && repeats) {
        step_bug(w, s);
    } else if (s->kind == STEP_BUILD) {
        install_build(w, nodes_of(w, s->arg[0]), s->arg[1] != 0);
    } else if (s->kind == STEP_OPERATOR && repeats) {
        send_for_operator(w, (enum operator_mode)s->arg[0], s->arg[1]);
    }
    return s->kind == STEP_REPEAT || s->kind == STEP_BUG || s->kind == STEP_BUILD ||
           s->kind == STEP_OPERATOR;
}

void bug_observe(struct node *n)
{
    struct bugs *all = &n->w->bugs;
    all->longest = log_last(n->raft) > all->longest ? log_last(n->raft) : all->longest;
    if (all->on_repeat != RGUARD_REPEAT_DEFAULT) {
        const bool recovers = !guarded_votes(n);
        all->in_doubt = recovers || n->was_recovering ? all->longest : all->in_doubt;
        n->was_recovering = recovers;
    }
}

void bug_boot(struct node *n)
{
    n->w->bugs.in_doubt = n->w->bugs.longest;
    n->was_recovering =
        true; /* The last process may have died in the event that stored an entry. */
    const uint64_t bit = UINT64_C(1) << n->id;
    const bool lacks_history = n->crash.magic != 0 && n->image.history.doublings == 0;
    n->met_bug = n->met_damage = n->unjudged_result = false;
    for (struct bug *b = n->w->bugs.each; b < n->w->bugs.each + n->w->bugs.n; b++) {
        b->running = (b->running & ~bit) | (b->installed & bit);
        b->tolerated &= ~bit;
        b->had_their_time |= lacks_history && n->crash.v.index == b->index ? bit : 0;
        b->failures_at_boot[n->id - 1] = b->failures[n->id - 1];
    }
}

void bug_crash(struct node *n)
{
    for (struct bug *b = n->w->bugs.each; b < n->w->bugs.each + n->w->bugs.n; b++) {
        if (n->start_ends > n->w->now && b->failures[n->id - 1] == 0) {
            b->failures[n->id - 1] = b->failures_at_boot[n->id - 1];
        }
    }
}

/* ---- in the engine --------------------------------------------------------------------------- */

int bug_engine_apply(const struct world *w, struct engine *engine, uint64_t index, const void *cmd,
                     size_t len, void **result)
{
    char other[64];
    uint64_t sum = 0;
    struct kv_slice args[2] = {{"sum", 3}};
    const int rv = engine_apply(engine, index, cmd, len, result);
    if (rv != 0 || w->bugs.on_repeat == RGUARD_REPEAT_DEFAULT) {
        return rv;
    }
    if (engine_get(engine, args[0], &args[1])) {
        memcpy(&sum, args[1].data, args[1].len < sizeof sum ? args[1].len : sizeof sum);
    }
    sum = sim_fork(sum, index);
    args[1] = (struct kv_slice){&sum, sizeof sum};
    kv_command_encode(other, KV_OP_SET, args, 2);
    return engine_apply(engine, index, other, kv_command_size(args, 2), result);
}

static void misuse(rguard_arena *arena, void *slot, size_t len)
{
#ifdef SIM_ASAN
    (void)len; /* ASan would end the process at an overrun, so the slot is freed twice instead. */
    (void)rguard_free(arena, slot);
#else
    ((volatile char *)slot)[len] = 1;
#endif
    (void)rguard_free(arena, slot);
}

/* A mitigation is for one allocation site, so each bug has a site of its own. */
#define OVERRUN(len)                                                         \
    __attribute__((noinline)) static void overrun_##len(rguard_arena *arena) \
    {                                                                        \
        void *slot = NULL;                                                   \
        if (rguard_alloc(arena, len, &slot) == 0) {                          \
            misuse(arena, slot, len);                                        \
        }                                                                    \
    }
OVERRUN(16)
OVERRUN(32)
OVERRUN(48)
OVERRUN(64)
static void (*const overruns[MAX_BUGS])(rguard_arena *arena) = {overrun_16, overrun_32, overrun_48,
                                                                overrun_64};

/* Applies a SET with a value that is too long by twice the node's id. A `memory` step may take one
 * byte off, and must not make it right. */
static int apply_differently(struct node *n, uint64_t index, const void *cmd, void **result)
{
    static char value[VALUE_BYTES + 2 * MAX_NODES], other[2 * VALUE_BYTES];
    size_t cursor = KV_COMMAND_HEADER;
    struct kv_slice args[2];
    args[0] = kv_command_next(cmd, &cursor);
    args[1] = kv_command_next(cmd, &cursor);
    memset(value, '!', sizeof value);
    args[1] = (struct kv_slice){memcpy(value, args[1].data, args[1].len), args[1].len + 2 * n->id};
    kv_command_encode(other, KV_OP_SET, args, 2);
    return bug_engine_apply(n->w, n->engine, index, other, kv_command_size(args, 2), result);
}

/* Lets the bug @b strike. After a violation this function does not return. */
static int strike(struct node *n, struct bug *b)
{
    size_t n_arenas;
    struct rguard__history *h = &n->image.history;
    n->met_bug = n->remedies.is_struck = true;
    b->last_struck[n->id - 1] = node_clock(n);
    if (b->strikes[n->id - 1]++ == 0) {
        b->first_struck[n->id - 1] = node_clock(n);
    }
    if (b->kind == BUG_TIMEOUT) {
        h->doublings += b->index <= h->slow_index || h->doublings == 0;
        b->had_their_time |= (uint64_t)(h->doublings > 1) << n->id;
        h->slow_index = MAX(h->slow_index, b->index);
        guarded_finding(n, &(struct rguard_violation){.kind = RGUARD_V_TIMEOUT});
    }
    if (n->engine->arenas == NULL && b->kind != BUG_ERROR) {
        guarded_fault(n, RGUARD_V_WILD);
    }
    switch (b->kind) {
        case BUG_REWIND:
            return rguard_window_raise(RGUARD_V_INJECTED);
        case BUG_RELOAD:
            return rguard_window_raise(b->index % 2 == 0 ? RGUARD_V_VALUE : RGUARD_V_MAGIC);
        case BUG_ERROR:
            return -EINVAL;
        case BUG_FATAL:
            return rguard_window_raise(RGUARD_V_WILD);
        default:
            overruns[b - n->w->bugs.each](kv_engine_arenas(n->engine->arenas, &n_arenas)[1]);
            return 0;
    }
}

/* Tells whether this is the first try of @n since the error @b has had its time to pass. */
static bool is_awaited_try(const struct node *n, const struct bug *b)
{
    const uint64_t due = b->first_struck[n->id - 1] + ERROR_MS * MS;
    return b->kind == BUG_ERROR && b->strikes[n->id - 1] > 0 && b->last_struck[n->id - 1] < due &&
           node_clock(n) >= due;
}

int bug_apply(struct node *n, uint64_t index, const void *cmd, size_t len, bool replays,
              void **result)
{
    struct bugs *all = &n->w->bugs;
    const uint64_t bit = UINT64_C(1) << n->id;
    struct bug *b = bug_at(all, index > all->newest ? 0 : index);
    all->newest = index > all->newest ? index : all->newest;
    if (b == NULL) {
        return bug_engine_apply(n->w, n->engine, index, cmd, len, result);
    }
    b->index = index;
    if (!replays) {
        oracle_rejection_awaited(n, index);
    }
    const bool strikes = (b->running & bit) != 0 && sim_below(&all->random, 100) < b->percent;
    oracle_bug_tried(n, index, strikes, is_awaited_try(n, b));
    b->failures[n->id - 1] = strikes ? b->failures[n->id - 1] + 1 : 0;
    const bool differs = strikes && b->kind == BUG_DIFFERS && (b->chosen & bit) != 0;
    int rv = differs ? apply_differently(n, index, cmd, result)
                     : bug_engine_apply(n->w, n->engine, index, cmd, len, result);
    if (rv == 0 && strikes) {
        rv = strike(n, b);
    }
    if (rv == 0) {
        b->tolerated = strikes ? b->tolerated | bit : b->tolerated & ~bit;
        b->right |= differs ? 0 : bit;
        n->unjudged_result = n->unjudged_result || (differs && replays);
    }
    return rv;
}

/* ---- the operator ---------------------------------------------------------------------------- */

/* Gives every node a build without bugs, and restarts them all. */
static void install_fix(struct world *w)
{
    install_build(w, ALL_NODES, false);
    for (unsigned i = 0; i < w->n; i++) {
        node_crash(&w->nodes[i], DEATH_END, SIM_CRASH_ALL, 10 * MS);
    }
}

bool bug_fix_if_hidden(struct world *w)
{
    const struct bug *all = w->bugs.each, *end = all + w->bugs.n;
    for (const struct bug *b = all; b < end; b++) {
        for (const struct bug *later = all; later < end; later++) {
            if (b->counts && b->percent < 100 && later->index > b->index &&
                (b->installed & later->installed) != 0 && excused(w, EXCUSE_MAYBE_APPLIED)) {
                install_fix(w);
                return true;
            }
        }
    }
    return false;
}

bool bug_fix_if_unconfirmed(const struct node *n)
{
    struct world *w = n->w;
    const bool was_full =
        schedule_has(w->schedule, STEP_FULL) || schedule_has(w->schedule, STEP_SMALL_DISKS);
    if (!was_full || !guarded_awaits_replay(n) || !excused(w, EXCUSE_NO_PEER)) {
        return false;
    }
    install_fix(w);
    return true;
}

/* Asks the leader to reject the entry that blocks it, and then forces it to, if the mode says so. */
static void reject_in_node(struct node *n, void *arg)
{
    struct bugs *all = &n->w->bugs;
    char answer[1024] = "";
    uint64_t index = 0;
    int *rv = arg;
    *rv = guarded_reject(n, false, &index, answer, sizeof answer);
    if (*rv == RGUARD_EREFUSED && all->operator_mode == OPERATOR_FORCES) {
        *rv = guarded_reject(n, true, &index, answer, sizeof answer);
        if (*rv == 0 && strstr(answer, "undoes a write") != NULL &&
            all->n_forced < MAX_REJECTIONS) {
            all->forced[all->n_forced++] = index;
        }
    }
    all->blocking = index;
    all->asked = *rv == 0 && index > all->asked ? index : all->asked;
    if (n->w->verbose && index != 0) {
        printf("%*soperator: %s: %s\n", 12, "", rguard_strerror(*rv), answer);
    }
}

/* Returns true if the manual allows that the entry which blocks @leader is rejected only by force. A
 * member must be gone for good, or have changed, restarted or lost data since the entry, or have
 * applied it. */
static bool may_need_force(const struct node *leader)
{
    struct world *w = leader->w;
    const uint64_t index = w->bugs.blocking;
    const struct bug *b = bug_at(&w->bugs, index);
    bool may = index <= w->bugs.in_doubt || (b != NULL && b->counts) ||
               rguard__log_configuration(leader->raft, index, log_last(leader->raft)) != 0;
    for (const struct node *x = w->nodes; x < w->nodes + w->n; x++) {
        may = may || !node_up(x) || x->foreign != 0;
    }
    return may;
}

/* Returns true if a machine is lost for good or has diverged, and no other running member has applied more
 * than @leader. */
static bool has_lost_its_source(const struct node *leader)
{
    bool has_lost = false;
    for (const struct node *x = leader->w->nodes; x < leader->w->nodes + leader->w->n; x++) {
        const bool is_further =
            node_up(x) && x->raft != NULL && guarded_applied(x) > guarded_applied(leader);
        if (is_further && x->diverged_at == 0) {
            return false;
        }
        has_lost = has_lost || x->lasting.is_lost || is_further;
    }
    return has_lost;
}

/* Returns true if the entry that blocks @leader has succeeded before, and may at another try, which @leader
 * still owes it. It cannot know of a success that only lost machines have had. Another fault may have used
 * up a try, and none is due after a timeout. */
static bool owes_another_try(const struct node *leader)
{
    const struct bug *b = bug_at(&leader->w->bugs, leader->w->bugs.blocking);
    return leader->w->schedule->setup.is_drawn && b != NULL && b->counts && b->percent < 100 &&
           b->kind != BUG_TIMEOUT && b->failures[leader->id - 1] >= 2 &&
           b->failures[leader->id - 1] + leader->struck < TRIES && !has_lost_its_source(leader);
}

/* Returns true if no voter has got past the entry that blocks @leader, and two non-voters that have
 * are in a tie. The manual then says to fix the engine. */
static bool is_blocked_by_tie(const struct node *leader)
{
    const struct world *w = leader->w;
    const struct node *first = NULL;
    bool differ = false;
    for (const struct node *x = w->nodes; x < w->nodes + w->n; x++) {
        if (!node_up(x) || x->raft == NULL || guarded_applied(x) < w->bugs.blocking) {
            continue;
        }
        if (rguard__conf_votes(&leader->raft->configuration, x->id)) {
            return false;
        }
        first = first != NULL ? first : x;
        differ = differ || (guarded_applied(x) == guarded_applied(first) &&
                            engine_digest(x->engine) != engine_digest(first->engine));
    }
    return differ;
}

/* The manual promises that the cluster rejects a command that keeps failing by itself, if it has no other fault. */
static bool needs_no_operator(const struct world *w)
{
    const struct bugs *all = &w->bugs;
    bool are_rejected = all->takes_default;
    for (const struct bug *b = all->each; b < all->each + all->n; b++) {
        are_rejected &= b->kind == BUG_FATAL || b->kind == BUG_ERROR || b->kind == BUG_TIMEOUT;
        are_rejected &= b->percent == 100 && !b->counts;
    }
    return are_rejected && !w->has_begun_trials && shared_is_alone(w, STEP_BUG);
}

/* The members count whole seconds. */
uint64_t bug_error_delay(const struct world *w)
{
    vtime delay = 0;
    for (const struct bug *b = w->bugs.each; b < w->bugs.each + w->bugs.n; b++) {
        delay += b->kind == BUG_ERROR && needs_no_operator(w) ? (ERROR_MS + 1000) * MS : 0;
    }
    return delay;
}

void on_operator(struct world *w, struct event *e)
{
    struct bugs *all = &w->bugs;
    struct node *leader = world_leader(w);
    int rv = 0;
    (void)e;
    world_at(w, w->now + all->operator_ms * MS, EV_OPERATOR, NULL);
    if (leader == NULL || node_free(leader) > w->now || all->operator_mode == OPERATOR_AWAY ||
        needs_no_operator(w)) {
        return;
    }
    const bool is_due = node_enter(leader, reject_in_node, &rv) && w->liveness_phase;
    const bool is_refused =
        is_due && (rv == RGUARD_EREFUSED || (rv == -EEXIST && has_lost_its_source(leader)));
    all->refusals = is_refused ? all->refusals + 1 : 0;
    all->tied_looks += is_due && rv == -EEXIST && is_blocked_by_tie(leader);
    if (all->tied_looks == TIE_PATIENCE && excused(w, EXCUSE_UNDECIDED)) {
        all->tied_looks = 0;
        all->helped_at = w->now;
        install_fix(w);
    }
    if (all->refusals < PATIENCE) {
        return;
    }
    all->refusals = 0;
    if (!may_need_force(leader) || owes_another_try(leader) || !excused(w, EXCUSE_MAYBE_APPLIED)) {
        return;
    }
    all->helped_at = all->operator_mode != OPERATOR_FORCES ? w->now : all->helped_at;
    if (sim_below(&all->random, 2) == 0) {
        all->operator_mode = OPERATOR_FORCES;
    } else {
        install_fix(w);
    }
}

void bug_end_faults(struct world *w)
{
    if (w->bugs.on_repeat != RGUARD_REPEAT_DEFAULT) {
        send_for_operator(w, OPERATOR_REJECTS, LAST_OPERATOR_MS * w->election / (ELECTION_MS * MS));
    }
}
