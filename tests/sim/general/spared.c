/* SPDX-License-Identifier: Apache-2.0 */
/* This oracle checks each answer in which a replica says that the cluster can do without it: to a
 * supervisor that wants to stop it, and to one of its own remedies. The linker sends a remedy's
 * question through this file. The model has three conditions for a yes:
 *
 *     it is true      a majority of the voters has been ready without the member, since it asked
 *     it is enough    one of them has had connections from a majority without the member, since it asked
 *     it is known     frames of a majority have reached the member, since it asked
 *
 * Invariant: the cases in which a member need not ask are those of docs/internals/simulator.md, and are
 * never taken from the replica's table. */
#include "tests/sim/sim_guarded_internal.h"

#include <string.h>
#include <sys/param.h>

/* A remedy may rely on what a peer has said within so many election timeouts. */
#define HEARD_TIMEOUTS 3u

/* Returns the earliest time of which a remedy of @n may still know enough. Its clock may run slow. */
static vtime lately(const struct node *n)
{
    const vtime span = HEARD_TIMEOUTS * n->w->election;
    const vtime real = span / (uint64_t)(1000000 + MIN(n->rate_ppm, 0)) * 1000000;
    return n->w->now > real ? n->w->now - real : 1;
}

/* Tells whether the @members have a majority in the bit set @others, or need no vote of @n. */
static bool suffice(const struct raft_configuration *members, uint32_t others, const struct node *n)
{
    unsigned voters = 0;
    if (members == NULL || members->n == 0) {
        return false;
    }
    FOR_EACH_NODE (x, n->w) {
        voters += x != n && (others >> x->id & 1) != 0 && rguard__conf_votes(members, x->id);
    }
    return rguard__is_majority(members, voters) || !rguard__conf_votes(members, n->id);
}

/* A member that lags may go by an older list of the voters than the cluster's. One whose log is damaged
 * has no list but that of its peers. */
static bool are_majority(const struct node *n, uint32_t others)
{
    const bool has_list = n->raft != NULL && n->raft->configuration.n > 0;
    return n->spared.is_no_voter || suffice(world_members(n->w), others, n) ||
           suffice(
               has_list ? &n->raft->configuration : rguard__newest_members(&replica_of(n)->peers),
               others, n);
}

static bool others_were_ready(const struct node *n, vtime since)
{
    uint32_t ready = 0;
    FOR_EACH_NODE (x, n->w) {
        ready |= (uint32_t)(x->spared.ready_until >= since) << x->id;
    }
    return are_majority(n, ready);
}

static bool others_were_connected(const struct node *n, vtime since)
{
    bool could_lead = are_majority(n, 0);
    FOR_EACH_NODE (x, n->w) {
        uint32_t connected = 1u << x->id;
        FOR_EACH_NODE (y, n->w) {
            connected |= (uint32_t)(x->spared.connected_until[y->id] >= since) << y->id;
        }
        could_lead |= x != n && x->spared.ready_until >= since && are_majority(n, connected);
    }
    return could_lead;
}

static bool others_were_heard(const struct node *n, vtime since)
{
    uint32_t heard = 0;
    FOR_EACH_NODE (x, n->w) {
        heard |= (uint32_t)(net_wire(n->w, x->id, n->id)->delivered_at >= since) << x->id;
    }
    return are_majority(n, heard);
}

void spared_observe(struct node *n)
{
    const bool is_ready = node_up(n) && n->remedies.has_state && guarded_votes(n) &&
                          strcmp(guarded_state(n), "serving") == 0 && !guarded_is_closing(n) &&
                          !rguard__is_contested(&replica_of(n)->peers);
    n->spared.ready_until = is_ready ? NEVER : MIN(n->spared.ready_until, n->w->now);
    FOR_EACH_NODE (x, n->w) {
        vtime *until = &n->spared.connected_until[x->id];
        const bool is_connected = node_up(n) && net_wire(n->w, x->id, n->id)->nonce != 0;
        *until = is_connected ? NEVER : MIN(*until, n->w->now);
    }
    if (node_up(n) && n->raft->state == RAFT_LEADER &&
        n->raft->current_term >= n->w->elected_term) {
        FOR_EACH_NODE (x, n->w) {
            x->spared.is_no_voter = !rguard__conf_votes(&n->raft->configuration, x->id);
        }
    }
}

bool spared_lately(const struct node *n)
{
    return others_were_ready(n, lately(n));
}

/* Tells whether lasting faults leave @x a majority without @n. */
static bool does_without(const struct node *x, const struct node *n)
{
    uint32_t reached = 0;
    FOR_EACH_NODE (y, n->w) {
        reached |= (uint32_t)(lasting_must_serve(y) && !lasting_are_severed(x, y)) << y->id;
    }
    return suffice(world_members(n->w), reached, n);
}

static bool has_kept_twice(const struct node *n)
{
    return node_up(n) && n->raft != NULL && n->remedies.outside_faults > 1 &&
           rguard__database_is_due(replica_of(n));
}

bool spared_may_yet_rebuild(struct world *w)
{
    bool may = false;
    FOR_EACH_NODE (n, w) {
        may = may || has_kept_twice(n);
    }
    return may;
}

/* A member with a lasting fault or a short disk may never tell @n that it is ready. */
bool spared_owes_rebuild(const struct node *n)
{
    /* A rebuild waits for the snapshot under way, and a small disk may need one after the other. */
    if (n->lasting.disk != 0 && guarded_saves(n)) {
        return false;
    }
    uint32_t ready = 0;
    FOR_EACH_NODE (x, n->w) {
        const bool replies = x->spared.ready_until == NEVER && lasting_must_serve(x) &&
                             !lasting_are_severed(n, x) && !lasting_is_short(x) &&
                             does_without(x, n);
        ready |= (uint32_t)replies << x->id;
    }
    return has_kept_twice(n) && suffice(world_members(n->w), ready, n);
}

bool spared_from_leading(const struct node *n)
{
    /* One hang may follow another, and the leader learns nothing between the two. */
    const vtime since = lately(n) - MIN(lately(n), n->w->now - n->remedies.ran_at);
    uint32_t running = 0;
    FOR_EACH_NODE (x, n->w) {
        running |= (uint32_t)(node_up(x) || x->remedies.ran_at >= since) << x->id;
    }
    return are_majority(n, running) || n->leads_since >= since;
}

/* ---- the answers ----------------------------------------------------------------------------- */

/* Judges that @n, which has asked at the time @since, says that it may do @what. */
static void judge(struct node *n, vtime since, const char *what)
{
    if (!others_were_ready(n, since)) {
        world_fail(n->w, RUN_SAFETY, "node %u says that it may %s, and cannot be spared",
                   (unsigned)n->id, what);
    } else if (!others_were_connected(n, since)) {
        world_fail(n->w, RUN_SAFETY,
                   "node %u says that it may %s, and the others need it as a link", (unsigned)n->id,
                   what);
    } else if (!others_were_heard(n, since)) {
        world_fail(n->w, RUN_SAFETY, "node %u says that it may %s, and no majority has answered",
                   (unsigned)n->id, what);
    }
}

/* A follower hears only its leader, so a new leader needs some time to hear the others. */
static void judge_handover(struct node *n)
{
    const struct guarded *g = n->sut;
    const bool has_led = n->raft != NULL && n->raft->state == RAFT_LEADER &&
                         g->led_term == n->raft->current_term && n->leads_since < lately(n);
    if (has_led && !others_were_heard(n, lately(n))) {
        world_fail(n->w, RUN_LIVENESS,
                   "node %u would hand over at a stall, and is the only possible leader",
                   (unsigned)n->id);
    }
}

/* Returns what @n does by the @remedy, or NULL if the manual lets it do so without a question. */
static const char *asks_to(const struct node *n, enum rguard_remedy remedy)
{
    const bool is_small = rguard__conf_voters(rguard__newest_members(&replica_of(n)->peers)) <= 2;
    switch (remedy) {
        case RGUARD_REMEDY_SKIP_BACKLOG:
            return n->remedies.served_in == n->boot ? "skip its backlog" : NULL;
        case RGUARD_REMEDY_REBUILD_DATABASE:
            return is_small ? NULL : "rebuild its database";
        case RGUARD_REMEDY_RESYNC:
            return n->damaged || n->victim.linked_inode != 0 ? NULL : "re-sync";
        case RGUARD_REMEDY_RISK_CRASH:
            return is_small ? NULL : "risk a query";
        default:
            return "give up its state";
    }
}

WRAP(bool, rguard__may_remedy, rguard_replica *rep, enum rguard_remedy remedy, unsigned grounds)
{
    struct node *n = rep->node.env.user;
    struct spared *s = &n->spared;
    const bool may = __real_rguard__may_remedy(rep, remedy, grounds);
    const bool is_judged = may && n->w->schedule->setup.is_drawn;
    if (remedy == RGUARD_REMEDY_HAND_OVER) {
        if (is_judged) {
            judge_handover(n);
        }
        return may;
    }
    s->asks_since = s->asked_at < lately(n) ? n->w->now : s->asks_since;
    s->asked_at = n->w->now + n->busy;
    if (is_judged && asks_to(n, remedy) != NULL) {
        judge(n, MAX(s->asks_since, lately(n)), asks_to(n, remedy));
    }
    /* This remedy follows at once, so no peer may go ahead on this member's earlier replies. */
    if (may && remedy == RGUARD_REMEDY_REBUILD_DATABASE) {
        s->ready_until = 0;
        /* The start has kept the database, although its member may not have served from it yet. */
        n->remedies.database = DATABASE_IS_UNJUDGED;
    }
    return may;
}

/* A member that is not ready itself may be stopped for other reasons, since a restart may cure it. */
bool spared_probe(struct node *n, struct probe *p)
{
    if (p->round == 0 || p->boot != n->boot) {
        *p = (struct probe){.boot = n->boot, .since = n->w->now};
    }
    const bool may_stop = rguard_replica_needed(replica_of(n), &p->round) == NULL;
    if (may_stop && n->spared.ready_until == NEVER && !replica_of(n)->peers.query.removed) {
        judge(n, p->since, "be stopped");
    }
    return may_stop;
}
