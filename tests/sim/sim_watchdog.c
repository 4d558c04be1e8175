/* SPDX-License-Identifier: Apache-2.0 */
/* This file imitates the watchdog process of a node, and the thread that times its applies. The
 * handover message and the stall timeout are the replica's own. A `pause` or a power failure stops
 * the whole machine, so the watchdog sends nothing then. */
#include "sim.h"

#include "raftlog/replica/replica.h"

#include "guard/support/testing.h"

static rguard_replica *replica_of(const struct node *n)
{
    return node_up(n) && n->raft != NULL ? n->raft->data : NULL;
}

static rguard_replica *watched(const struct node *n)
{
    rguard_replica *rep = replica_of(n);
    return rep != NULL && rep->node.opt.watch && rguard__may(&rep->node, RGUARD_MAY_FINISH) ? rep
                                                                                            : NULL;
}

/* Sends the handover message as the watchdog would, whether or not the replica sends it too. */
void watchdog_fire(struct node *n)
{
    rguard_replica *rep = watched(n);
    if (rep != NULL && !RGUARD_TEST_OFF("watcher")) {
        rguard__handover_rearm(&rep->peers);
        rguard__handover_send(&rep->peers);
        rguard__handover_rearm(&rep->peers);
        net_collect_handovers(n);
    }
}

/* Does the same because the loop has stood still for the stall timeout. */
static void fire_for_stall(struct node *n)
{
    const rguard_replica *rep = watched(n);
    const uint64_t sent = rep != NULL ? rep->peers.handover.notices_sent : 0;
    if (rep != NULL && !rep->stall.is_needed) {
        watchdog_fire(n);
    }
    if (rep != NULL && rep->peers.handover.notices_sent != sent) {
        remedy_judge_stall(n);
    }
}

void on_stall(struct world *w, struct event *e)
{
    struct node *n = world_node(w, e->a);
    if (n->boot == e->b) {
        fire_for_stall(n);
    }
}

void on_resume(struct world *w, struct event *e)
{
    rguard_replica *rep = watched(e->node);
    (void)w;
    if (rep != NULL) {
        rguard__stall_timeout_learn(rguard__replica_stall_timeout(rep), e->a,
                                    node_clock(e->node) / MS);
    }
}

static void hang(struct world *w, struct node *n, uint64_t ms)
{
    rguard_replica *rep = watched(n);
    world_pause(n, w->now + ms * MS);
    if (rep == NULL) {
        return;
    }
    const uint64_t stall_timeout =
        rguard__stall_timeout_ms(rguard__replica_stall_timeout(rep), node_clock(n) / MS);
    if (stall_timeout < ms) {
        struct event *e = world_at(w, w->now + stall_timeout * MS, EV_STALL, NULL);
        e->a = n->id;
        e->b = n->boot;
    }
    world_at(w, n->paused_until, EV_RESUME, n)->a = ms;
}

void watchdog_busy(struct node *n, uint64_t busy_ms)
{
    const uint64_t nap_ms = 20;
    rguard_replica *rep = replica_of(n);
    if (rep == NULL || (busy_ms < nap_ms && n->w->schedule->setup.is_drawn)) {
        n->busy += busy_ms * MS;
        return;
    }
    struct rguard_stall_timeout *timeout = rguard__replica_stall_timeout(rep);
    const uint64_t stall_ms = rguard__stall_timeout_ms(timeout, node_clock(n) / MS);
    net_collect_handovers(n);
    for (uint64_t ms = 1; ms <= busy_ms; ms++) {
        n->busy += MS;
        if (ms == stall_ms) {
            fire_for_stall(n);
        }
        if (ms % nap_ms == 0) {
            rguard__slow_entry_watch(rep, nap_ms);
            net_collect_keepalives(n);
        }
    }
    rguard__stall_timeout_learn(timeout, busy_ms, node_clock(n) / MS);
}

void watchdog_apply(struct node *n, uint64_t index)
{
    const struct setup *s = &n->w->schedule->setup;
    if (s->is_drawn) {
        node_spend(n, s->apply_us * US + n->lasting.lag);
    } else if (replica_of(n) != NULL && index > n->slow_after && index <= n->slow_last) {
        watchdog_busy(n, n->apply_ms);
    }
}

static void slow_down(struct world *w, const struct step *s)
{
    uint64_t last = 0;
    for (unsigned i = 0; i < w->n; i++) {
        last = w->nodes[i].seen_last > last ? w->nodes[i].seen_last : last;
    }
    for (struct node *n = w->nodes; n < w->nodes + w->n; n++) {
        if ((s->arg[0] >> n->id & 1) != 0) {
            n->apply_ms = s->arg[1];
            n->slow_after = last;
            n->slow_last = last + s->arg[2];
        }
    }
}

static void watch_all(struct world *w)
{
    w->watched = true;
    for (unsigned i = 0; i < w->n; i++) {
        rguard_replica *rep = replica_of(&w->nodes[i]);
        if (rep != NULL) {
            rep->node.opt.watch = true;
        }
    }
}

static void check_term(struct world *w, uint64_t least, uint64_t most)
{
    uint64_t term = w->marked_term;
    for (unsigned i = 0; i < w->n; i++) {
        term = w->nodes[i].seen_term > term ? w->nodes[i].seen_term : term;
    }
    const uint64_t risen = term - w->marked_term;
    if (risen < least || risen > most) {
        world_fail(w, RUN_LIVENESS, "%u new terms, not %u to %u", (unsigned)risen, (unsigned)least,
                   (unsigned)most);
    }
    w->marked_term = term;
}

bool watchdog_step(struct world *w, struct node *n, const struct step *s)
{
    switch (s->kind) {
        case STEP_WATCH:
            watch_all(w);
            return true;
        case STEP_HANG:
            if (n != NULL && node_up(n)) {
                hang(w, n, s->arg[1]);
            }
            return true;
        case STEP_SLOW_APPLY:
            slow_down(w, s);
            return true;
        case STEP_TERM:
            check_term(w, s->arg[0], s->arg[1]);
            return true;
        default:
            return false;
    }
}
