/* SPDX-License-Identifier: Apache-2.0 */
/* This file has the life cycle of a node.
 *
 *     DOWN --boot--> UP --crash, exit, close--> DOWN --the supervisor's delay--> boot ...
 *       |             \--lost durable state, or refuses its damaged log--> BROKEN
 *
 * Wherever a node dies, control returns to node_enter(). A process that ends leaves all that it has
 * written. A power failure leaves what was durable, and any part of the rest. */
#include "sim.h"
#include "sim_death.h"
#include "tests/sim/general/shared.h"

#include "guard/support/testing.h"
#include "guard/support/thread.h"

#include <errno.h>
#include <raftguard/failpoint.h>
#include <string.h>
#include <sys/param.h>

#define BOOT_TRIES 6
/* After so many starts, a supervisor leaves an election timeout between two. Each dead process leaks its memory. */
#define QUICK_BOOTS 150u

/* ---- clocks ---------------------------------------------------------------------------------- */

uint64_t node_clock(const struct node *n)
{
    uint64_t passed = n->w->now + n->busy - n->rate_since;
    int64_t gained = (int64_t)passed / 1000000 * n->rate_ppm;
    return n->local_at_since + passed + (uint64_t)gained;
}

void node_set_rate(struct node *n, int64_t ppm)
{
    n->local_at_since = node_clock(n);
    n->rate_since = n->w->now;
    n->rate_ppm = ppm;
}

vtime node_due(const struct node *n, uint64_t local_ns)
{
    return n->w->now + n->busy + US + local_ns / (uint64_t)(1000000 + n->rate_ppm) * 1000000;
}

vtime node_free(const struct node *n)
{
    return n->paused_until > n->busy_until ? n->paused_until : n->busy_until;
}

/* ---- running as a node ----------------------------------------------------------------------- */

static uint64_t fired(const char *site)
{
    struct rguard_fp_stat stat = {.size = sizeof stat};
    return rguard_fp_stat(site, &stat) == 0 ? stat.fired : 0;
}

uint64_t node_double_frees(const struct node *n)
{
    const bool armed = n->failpoint != NULL && strstr(n->program, "double_free") != NULL;
    return armed ? fired(n->failpoint) : 0;
}

/* Failpoints are global to the process, which all nodes share. A node's failpoint is therefore
 * armed only while that node runs. */
void node_failpoint(struct node *n, bool on)
{
    if (n->failpoint == NULL) {
        return;
    }
    if (on) {
        n->fired_before = fired(n->failpoint);
        RGUARD_ASSERT(rguard_fp_set(n->failpoint, n->program, NULL) == 0);
        return;
    }
    (void)rguard_fp_off(n->failpoint);
    if (fired(n->failpoint) != n->fired_before) {
        n->erred = n->erred || strcmp(n->failpoint, "kv/errs") == 0;
        n->failpoint = n->always_errs ? n->failpoint : NULL;
    }
}

void node_spend(struct node *n, vtime time)
{
    time = cost_on(n, time);
    if (n->worker != NULL) {
        *n->worker += time;
    } else {
        watchdog_busy(n, time / MS);
        n->busy += time % MS;
        n->calls++;
        n->longest_call = time > n->longest_call ? time : n->longest_call;
    }
}

static bool restarts_in_place(const struct node *n)
{
    const struct setup *s = &n->w->schedule->setup;
    return s->is_drawn && s->policy != POLICY_ABORT && !death_is_exit(n);
}

/* Returns how long a restart in place takes. As in guard/violation/restart.c, the pause doubles
 * from the second restart on, unless the process has run for a minute. */
static vtime restart_pause(struct node *n)
{
    const bool is_first = n->restarted_at == 0 || n->w->now - n->restarted_at >= 60000 * MS;
    n->restarts_in_a_row = is_first ? 1 : n->restarts_in_a_row + 1;
    n->restarted_at = n->w->now;
    const unsigned doublings = n->restarts_in_a_row < 9 ? n->restarts_in_a_row : 9;
    const vtime pause = is_first ? 0 : n->w->election / 40 << doublings;
    return 2 * MS + (pause < 10 * n->w->election ? pause : 10 * n->w->election);
}

bool node_enter(struct node *n, void (*fn)(struct node *n, void *arg), void *arg)
{
    struct world *w = n->w;
    RGUARD_ASSERT(w->current == NULL && n->state == NODE_UP);
    w->current = n;
    w->death = DEATH_NONE;
    n->longest_call = n->calls = 0;
    const bool was_running = n->raft != NULL && n->raft->state != RAFT_UNAVAILABLE;
    node_failpoint(n, true);
    if (sigsetjmp(w->landing, 0) == 0) {
        fn(n, arg);
    }
    node_failpoint(n, false);
    w->current = NULL;
    n->worker = NULL;
    if (was_running && w->liveness_phase && w->schedule->setup.is_drawn) {
        progress_judge_loop(n);
    }
    net_collect_handovers(n);
    if (n->busy > 0) {
        n->busy_until = (n->busy_until > w->now ? n->busy_until : w->now) + n->busy;
        n->busy = 0;
    }
    if (w->death == DEATH_NONE) {
        if (n->state == NODE_UP && n->raft != NULL && !n->booting) {
            bodies_see_state(n);
            oracle_node(n);
        }
        return n->state == NODE_UP;
    }
    vtime after = 10 * MS + sim_below(&n->supervisor_random, 60 * MS);
    if (w->death == DEATH_POWER) {
        node_crash(n, DEATH_POWER, n->crash_how, n->restart_after);
    } else if (w->death == DEATH_KILL) {
        node_crash(n, DEATH_END, SIM_CRASH_ALL, after);
    } else {
        w->count.deaths++;
        w->alarms++;
        trace_note(w, "ends: %s", n->why);
        const bool in_place = restarts_in_place(n);
        const struct rguard__thread *t = rguard__self();
        oracle_death(n);
        remedy_process_ends(n);
        after = in_place ? restart_pause(n) : after;
        n->image.query = t->reading ? t->query : 0;
        heap_next_image(n, in_place);
        const struct image next = n->image;
        node_crash(n, DEATH_END, SIM_CRASH_ALL, after);
        n->image = next;
    }
    return false;
}

[[noreturn]] void node_die(struct node *n)
{
    RGUARD_ASSERT(n->w->current == n);
    n->w->death = DEATH_END;
    siglongjmp(n->w->landing, 1);
}

void node_disk_operation(struct node *n)
{
    if (n->crash_ops > 0 && n->w->current == n && --n->crash_ops == 0) {
        n->w->death = DEATH_POWER;
        siglongjmp(n->w->landing, 1);
    }
}

static void on_disk_operation(void *user, const struct sim_event *e)
{
    rules_disk(user, e);
    node_disk_status(user, e->done ? e->status : 0);
    node_disk_operation(user);
}

/* ---- start and stop
 * ---------------------------------------------------------------------------- */

static void gone(struct node *n)
{
    guarded_drop(n);
    clients_node_gone(n);
    posix_node_gone(n);
    n->state = NODE_DOWN;
    n->raft = NULL;
    spared_observe(n);
    n->engine = NULL;
    n->sut = NULL;
    n->channel = NULL;
    n->clock_reached = node_clock(n) + n->busy_until - MIN(n->busy_until, n->w->now);
    n->paused_until = n->busy_until = 0;
    heap_next_image(n, false);
    n->crash_ops = 0;
}

void node_crash(struct node *n, enum death how, enum sim_crash what_remains, vtime after)
{
    struct world *w = n->w;
    if (n->state != NODE_UP) {
        return;
    }
    if (n->raft != NULL && !n->booting) {
        oracle_promise(n);
    }
    w->count.crashes++;
    bug_crash(n);
    if (how == DEATH_POWER) {
        sim_disk_crash(n->disk, what_remains);
    } else {
        sim_disk_kill(n->disk);
        net_node_gone(n);
    }
    gone(n);
    if (after > 0 && after != NEVER) {
        world_at(w, w->now + after, EV_BOOT, n);
    }
}

void node_break(struct node *n, const char *why)
{
    if (n->state == NODE_UP) {
        sim_disk_kill(n->disk);
        net_node_gone(n);
        gone(n);
    }
    n->state = NODE_BROKEN;
    lasting_notice_anew(n);
    for (struct node *x = n->w->nodes; x < n->w->nodes + n->w->n && n->w->schedule->setup.is_drawn;
         x++) {
        if (x != n) {
            net_path_dies(n, x); /* Its machine may have lost power without closing a connection. */
        }
    }
    n->w->count.broken++;
    trace_note(n->w, "broken: %s", why);
    snprintf(n->verdict, sizeof n->verdict, "%s", why);
}

void node_retire(struct node *n)
{
    node_crash(n, DEATH_END, SIM_CRASH_ALL, 0);
    n->state = NODE_BROKEN;
    n->is_retired = true;
    n->lasting = (struct lasting){.is_lost = false};
    snprintf(n->verdict, sizeof n->verdict, "it has been replaced");
}

static void close_in_node(struct node *n, void *arg)
{
    (void)arg;
    guarded_close(n);
}

void node_stop(struct node *n, vtime after)
{
    if (node_up(n) && n->raft != NULL) {
        n->restart_after = after;
        n->has_closed_on_callers = op_unanswered(n->w, n) != NULL;
        node_enter(n, close_in_node, NULL);
    }
}

static void enter_boot(struct node *n, void *arg)
{
    *(int *)arg = guarded_boot(n);
}

/* Returns true if the node's disk is damaged and it cannot be repaired from a peer. */
static bool may_stay_down(const struct node *n)
{
    const bool has_no_source =
        n->w->schedule->setup.is_drawn ? damage_leaves_no_source(n) : n->damaged && n->w->n == 1;
    return has_no_source && excused(n->w, EXCUSE_NO_PEER);
}

/* Handles a failed start. A transient error is retried. Any other fails the run, unless the node
 * may stay down. */
static void refused(struct node *n, int rc)
{
    struct world *w = n->w;
    w->count.refused++;
    n->boot_failures++;
    trace_note(w, "does not start: %.50s", n->why);
    sim_disk_kill(n->disk);
    gone(n);
    bool passing = rc == -EIO || rc == -ENOSPC || rc == -EMFILE || rc == -ENOMEM ||
                   (rc == -EXDEV && n->links_fail) || (rc == -EAGAIN && n->failed.io);
    /* No program starts without its state, and no first start during the pause after crashes in its save. */
    if (n->sharing.load_has_erred || (rc == -EAGAIN && save_bug_is_open(n))) {
        world_at(w, w->now + w->election, EV_BOOT, n);
    } else if (w->is_mistyped && !n->is_moved && strstr(n->why, "has been moved") != NULL) {
        n->is_moved = true;
        world_at(w, w->now + 10 * MS, EV_BOOT, n);
    } else if (passing && (n->boot_failures < BOOT_TRIES || !may_stay_down(n))) {
        vtime after = 20 * MS + sim_below(&n->supervisor_random, 100 * MS);
        world_at(w, w->now + after, EV_BOOT, n);
    } else if (may_stay_down(n)) {
        node_break(n, n->why);
    } else {
        world_fail(w, RUN_SAFETY, "node %u refuses to start: %s", (unsigned)n->id, n->why);
    }
}

void node_boot(struct node *n)
{
    static int rc;
    if (n->state != NODE_DOWN || n->lasting.is_lost) {
        return;
    }
    if (n->boot >= QUICK_BOOTS && n->w->now < n->start_ends + n->w->election) {
        world_at(n->w, n->start_ends + n->w->election, EV_BOOT, n);
        return;
    }
    /* The last process may have ended in an event that had taken its clock beyond the present. */
    n->local_at_since += roundup(n->clock_reached - MIN(n->clock_reached, node_clock(n)), MS);
    stale_lay(n, false);
    /* A start on a short disk trims the log before anybody can observe that. */
    n->has_trimmed_log |= sim_disk_room(n->disk) != UINT64_MAX;
    n->boot++;
    n->w->count.boots++;
    n->state = NODE_UP;
    n->seen_commit = n->seen_applied = n->seen_term = n->seen_last = n->wrong_since = 0;
    n->skipped_to = 0;
    n->erred = n->on_probation = n->unlinked = n->has_led = false;
    memset(&n->failed, 0, sizeof n->failed);
    n->handovers_seen = n->handover_elections_seen = n->rewinds_seen = n->reloads_seen = 0;
    n->why[0] = '\0';
    n->ends_outside = n->remedies.has_state = n->remedies.starved_engine = false;
    bug_boot(n);
    shared_boot(n);
    lasting_notice_anew(n);
    sim_disk_watch(n->disk, on_disk_operation, n);
    n->booting = true;
    bool alive = node_enter(n, enter_boot, &rc);
    n->booting = false;
    n->start_ends = alive ? node_free(n) : n->w->now;
    stale_lay(n, true);
    if (!alive) {
        if (++n->boot_failures > BOOT_TRIES && may_stay_down(n)) {
            node_break(n, n->why);
        }
        return;
    }
    if (rc != 0) {
        refused(n, rc);
        return;
    }
    n->boot_failures = 0;
    found_boot(n);
    oracle_boot(n);
    if (node_up(n)) {
        oracle_node(n);
    }
}

void on_boot(struct world *w, struct event *e)
{
    (void)w;
    node_boot(e->node);
}

void node_closed(struct node *n)
{
    const struct op *op = op_unanswered(n->w, n);
    if (op != NULL) {
        world_fail(n->w, RUN_SAFETY, "node %u has closed without an answer to op %llu",
                   (unsigned)n->id, (unsigned long long)op->id);
    }
    n->state = NODE_DOWN;
    n->raft = NULL;
    spared_observe(n);
    net_node_gone(n);
    posix_node_gone(n);
    engine_close(n->engine);
    n->engine = NULL;
    n->sut = NULL;
    n->channel = NULL;
    n->crash_ops = 0;
    heap_next_image(n, false);
    if (n->restart_after == NEVER) {
        return;
    }
    if (n->restart_after > 0) {
        world_at(n->w, n->w->now + n->restart_after, EV_BOOT, n);
    } else if (
        n->w->liveness_phase) { /* It was still closing when all stopped nodes were started. */
        world_at(n->w, n->w->now + MS, EV_BOOT, n);
    }
}
