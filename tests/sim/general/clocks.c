/* SPDX-License-Identifier: Apache-2.0 */
/* With the setting `timed`, every write is a lease that ends by the highest time which the engine has been given. The
 * oracle judges that time itself, and so the leases of every length:
 *
 *     none ends early or late   the cluster's time runs as the true one does, whatever the wall clocks show
 *     none is served late       a read shows a time that was stamped at most a heartbeat before the read began
 *     none returns              each member is given the entry's own time, and reads never go back in the log
 *
 * The manual names three reasons for which the cluster's time may jump: no member has kept running, the log has a later
 * time, or a majority's wall clocks have been ahead for minutes. */
#include "tests/sim/sim_guarded_internal.h"

#include <stdlib.h>
#include <sys/param.h>

#include "raftlog/replica/replica.h"

/* A run begins at this time since 1970. */
#define EPOCH_MS INT64_C(1800000000000)
/* Without a step, a machine's wall clock is at most this far off, and its clocks drift by at most so many ppm. */
#define OFF_MS    100
#define DRIFT_PPM 200
#define PROBE     (1000 * MS)

static int64_t true_ms(const struct node *n)
{
    return (int64_t)((n->w->now + n->busy) / MS);
}

/* Returns a number from -@most to @most that the seed gives the machine of @n. */
static int64_t flaw(const struct node *n, unsigned which, int64_t most)
{
    return (int64_t)(sim_fork(n->w->schedule->seed, 36000 + 16 * which + n->id) %
                     (uint64_t)(2 * most + 1)) -
           most;
}

static int64_t steady_at(const struct node *n, int64_t ms)
{
    return 1000000 + flaw(n, 0, 1000000) + ms + ms * flaw(n, 1, DRIFT_PPM) / 1000000;
}

static int64_t wall_at(const struct node *n, int64_t ms)
{
    return EPOCH_MS + steady_at(n, ms) - steady_at(n, 0) + flaw(n, 2, OFF_MS) + n->clocks.step_ms;
}

int64_t clocks_steady_ms(const struct node *n)
{
    return steady_at(n, true_ms(n));
}

/* As in the real transport, a peer that is down counts with its last measurement. */
bool clocks_probe(struct node *n, uint64_t id, int64_t *ms)
{
    if (id == n->id) {
        *ms = wall_at(n, true_ms(n));
        return true;
    }
    typeof(&n->clocks.probes[0]) p = &n->clocks.probes[id];
    const bool is_due = p->measured_in != n->boot || n->w->now - p->at >= PROBE;
    if (is_due && net_wire(n->w, id, n->id)->nonce != 0) {
        p->measured_in = n->boot;
        p->at = n->w->now;
        p->offset_ms = wall_at(world_node(n->w, id), true_ms(n)) - clocks_steady_ms(n);
    }
    *ms = clocks_steady_ms(n) + p->offset_ms;
    return p->measured_in == n->boot;
}

bool clocks_step(struct world *w, const struct step *s)
{
    if (s->kind != STEP_WALL) {
        return false;
    }
    FOR_EACH_NODE (n, w) {
        if ((s->arg[0] >> n->id & 1) != 0) {
            n->clocks.step_ms = ((int64_t)s->arg[1] - (int64_t)s->arg[2]) * 1000;
            n->clocks.least_ms = MIN(n->clocks.least_ms, n->clocks.step_ms);
            n->clocks.most_ms = MAX(n->clocks.most_ms, n->clocks.step_ms);
        }
    }
    w->time.stepped_at = w->now;
    return true;
}

/* ---- the cluster's time ---------------------------------------------------------------------- */

/* The time may be off by a member's answer, by the slew and the drift, and by what does not count as far. */
static int64_t slack_ms(const struct node *n)
{
    return (int64_t)(n->w->election / MS) + 2 * OFF_MS + 2 * true_ms(n) / RGUARD_CLOCK_SLEW;
}

/* Tells whether the wall clocks of the voters of the leader @n can have given it this @skew. */
static bool is_of_majority(const struct node *n, int64_t skew)
{
    const struct raft_configuration *members = &n->raft->configuration;
    const int64_t slack = slack_ms(n) + RGUARD_CLOCK_FAR_MS;
    unsigned voters = 0, ahead = 0, behind = 0;
    for (const struct raft_server *s = members->servers; s < members->servers + members->n; s++) {
        const struct clocks *c = &world_node(n->w, s->id)->clocks;
        voters += s->role == RAFT_VOTER;
        ahead += s->role == RAFT_VOTER && c->most_ms + slack >= skew;
        behind += s->role == RAFT_VOTER && c->least_ms - slack <= skew;
    }
    return ahead > voters / 2 && behind > 0;
}

/* Tells whether a member that the leader @n can ask has long served beside the cluster's time. */
static bool another_has_kept_running(const struct node *n)
{
    FOR_EACH_NODE (x, n->w) {
        const bool has_served = node_up(x) && x->clocks.served_in == x->boot &&
                                n->w->now - x->clocks.served_at > 2 * n->w->election;
        if (x != n && has_served && !lasting_are_severed(x, n) && x->lasting.lag == 0) {
            return true;
        }
    }
    return false;
}

static bool is_voter(const struct node *leader, uint64_t id)
{
    return rguard__conf_votes(&leader->raft->configuration, id);
}

static bool lacks_a_probe(const struct node *n)
{
    bool lacks = false;
    FOR_EACH_NODE (x, n->w) {
        lacks = lacks ||
                (x != n && is_voter(n, x->id) && n->clocks.probes[x->id].measured_in != n->boot);
    }
    return lacks;
}

static bool continues_a_stamp(const struct node *n, int64_t ms)
{
    const struct cluster_time *t = &n->w->time;
    for (const struct stamp *s = t->stamps; s < t->stamps + t->n_stamps; s++) {
        if (llabs(ms - s->ms) <= (int64_t)(n->w->election / MS)) {
            return true;
        }
    }
    return false;
}

static bool has_led_for(const struct node *n, int64_t ms)
{
    return n->clocks.led_in == n->raft->current_term &&
           n->w->now - n->clocks.led_at >= (vtime)ms * MS;
}

/* Judges the time @ms that the clock of the leader @n shows now. */
static void judge_time(struct node *n, int64_t ms)
{
    struct cluster_time *t = &n->w->time;
    const int64_t skew = ms - EPOCH_MS - true_ms(n);
    if (n->clocks.had_time_in != n->boot && !another_has_kept_running(n)) {
        n->clocks.began_in = n->raft->current_term;
        n->clocks.began_in_doubt = lacks_a_probe(n);
    }
    for (size_t i = t->n_skews; i-- > 0;) {
        if (llabs(skew - t->skews[i]) <= slack_ms(n)) {
            return;
        }
    }
    /* A clock that was missing at the beginning may still make up for it. */
    const bool begins = n->clocks.began_in == n->raft->current_term &&
                        (n->clocks.had_time_in != n->boot || n->clocks.began_in_doubt);
    const bool steps = has_led_for(n, RGUARD_CLOCK_STEP_AFTER_MS - 1000);
    if (!((begins || steps) && is_of_majority(n, skew)) && !continues_a_stamp(n, ms)) {
        world_fail(
            n->w, RUN_SAFETY,
            "leases end early or late: the time of leader %u jumps to %lld ms from the true one",
            (unsigned)n->id, (long long)skew);
    }
    t->skews = world_grow(t->skews, t->n_skews, &t->skews_capacity, sizeof *t->skews);
    t->skews[t->n_skews++] = skew;
}

/* Fails if all wall clocks have been far ahead of the time @ms of the leader @n for longer than it may wait. */
static void judge_step(struct node *n, int64_t ms)
{
    const int64_t most = RGUARD_CLOCK_STEP_AFTER_MS + 10000;
    bool is_behind = has_led_for(n, most) && n->w->now - n->w->time.stepped_at > (vtime)most * MS;
    FOR_EACH_NODE (x, n->w) {
        is_behind = is_behind && wall_at(x, true_ms(n)) - ms > 2 * RGUARD_CLOCK_FAR_MS;
    }
    if (is_behind) {
        world_fail(n->w, RUN_LIVENESS, "the time of leader %u stays behind all wall clocks",
                   (unsigned)n->id);
    }
}

void clocks_observe(struct node *n)
{
    const struct rguard_clock *c = &replica_of(n)->peers.clock;
    if (n->raft->state == RAFT_LEADER && n->clocks.led_in != n->raft->current_term) {
        n->clocks.led_in = n->raft->current_term;
        n->clocks.led_at = n->w->now;
    }
    if (!c->is_set) {
        return;
    }
    if (n->raft->state == RAFT_LEADER) {
        judge_time(n, clocks_steady_ms(n) + c->offset_ms);
        judge_step(n, clocks_steady_ms(n) + c->offset_ms);
    }
    n->clocks.had_time_in = n->boot;
}

WRAP(void, rguard__stamp_proposed, rguard_replica *rep, const struct rguard_content *c)
{
    struct node *n = guarded_running();
    struct cluster_time *t = &n->w->time;
    __real_rguard__stamp_proposed(rep, c);
    if (c->time_ms != 0) {
        judge_time(n, c->time_ms);
        t->stamps = world_grow(t->stamps, t->n_stamps, &t->stamps_capacity, sizeof *t->stamps);
        t->stamps[t->n_stamps++] =
            (struct stamp){rguard__term(rep->raft), rguard__last_proposed(&rep->libraft),
                           c->time_ms, n->w->now + n->busy};
    }
}

/* ---- the engine's time ----------------------------------------------------------------------- */

void clocks_committed(struct world *w, struct model_entry *x, uint64_t index)
{
    for (size_t i = w->time.n_stamps; i-- > 0 && x->type == RAFT_COMMAND && x->time_ms == 0;) {
        const struct stamp *s = &w->time.stamps[i];
        if (s->term == x->term && s->index == index) {
            x->time_ms = s->ms;
            x->stamped_at = s->at;
        }
    }
}

void clocks_applying(struct node *n, uint64_t index)
{
    const struct model_entry *x = model_at(n->w, index);
    if (x == NULL || n->w->has_forked) {
        return;
    }
    if (x->time_ms != replica_of(n)->apply.guard.entry.time_ms) {
        world_fail(n->w, RUN_SAFETY,
                   "node %u applies entry %llu with another time than its leader's",
                   (unsigned)n->id, (unsigned long long)index);
    }
    if (n->w->liveness_phase && x->stamped_at + n->w->election > n->w->now &&
        n->clocks.served_in != n->boot) {
        n->clocks.served_in = n->boot;
        n->clocks.served_at = n->w->now;
    }
}

void clocks_judge_read(const struct op *op)
{
    struct world *w = op->node->w;
    const struct model_entry *x = model_at(w, op->index);
    /* Neither a repeated request nor a rejected entry has given the engine its time. */
    while (x != NULL && x->op == 0 && !x->has_only_time) {
        x = x > w->model.v ? x - 1 : NULL;
    }
    /* A program without a service advances the time itself. A cluster with an imported state has none at first. */
    if (!w->submits || x == NULL || x->time_ms == 0) {
        return;
    }
    /* The clocks are read in whole ms, and a slew takes one away. */
    const vtime most = (setup_heartbeat_ms(&w->schedule->setup) + 3) * MS;
    if (x->stamped_at + most < op->invoked) {
        world_fail(w, RUN_SAFETY, "op %llu is served what has expired: its time is %llu ms old",
                   (unsigned long long)op->id,
                   (unsigned long long)((op->invoked - x->stamped_at) / MS));
    }
}
