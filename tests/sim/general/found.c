/* SPDX-License-Identifier: Apache-2.0 */
/* In a run with the setting by_command, empty nodes wait, and this operator founds their cluster. The command
 * goes to every node, at random times, until that node says that there is a cluster. So it is also repeated,
 * given to two nodes at once, and given to a cluster that exists. */
#include "tests/sim/sim_guarded_internal.h"

static void plan(struct node *n)
{
    struct world *w = n->w;
    /* While there are faults, the operator may be slow. */
    const vtime most = w->now < w->schedule->end ? w->election : w->heartbeat;
    uint64_t random = sim_fork(w->schedule->seed + w->now, 190 + n->id);
    world_at(w, w->now + MS + sim_below(&random, most), EV_FOUND, n);
}

void found_boot(struct node *n)
{
    if (n->w->schedule->setup.by_command) {
        plan(n);
    }
}

static void found_in_node(struct node *n, void *arg)
{
    struct world *w = n->w;
    rguard_replica *rep = replica_of(n);
    char why[256] = "";
    const int rv = rguard_replica_found(rep, why, sizeof why);
    (void)arg;
    trace_note(w, "%.60s", rv == 0 ? "founds" : why);
    if (rv == 0 && n->promise.last > 1) {
        world_fail(w, RUN_SAFETY, "node %u has entries, and founds a cluster", (unsigned)n->id);
    }
    if (rv != 0 && why[0] == '\0') {
        world_fail(w, RUN_SAFETY, "node %u does not say why it founds no cluster", (unsigned)n->id);
    }
    for (struct node *x = w->nodes; rv == 0 && x < w->nodes + w->n; x++) {
        x->commanded_in = x->boot;
    }
    if (rep->node.member.cluster == 0) {
        plan(n);
    }
}

void on_found(struct world *w, struct event *e)
{
    (void)w;
    if (node_up(e->node) && e->node->raft != NULL) {
        node_enter(e->node, found_in_node, NULL);
    }
}

void found_check(struct node *n)
{
    const rguard_replica *rep = replica_of(n);
    if (rep->node.opt.founding == RGUARD_FOUNDING_AUTO && rep->peers.founding.founder &&
        n->commanded_in != n->boot) {
        world_fail(n->w, RUN_SAFETY, "node %u founds a cluster without a command since its start",
                   (unsigned)n->id);
    }
}
