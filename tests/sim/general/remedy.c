/* SPDX-License-Identifier: Apache-2.0 */
/* This oracle holds that a remedy does no more harm than its fault. A member gives up none of these, unless
 * a step has damaged it, or a majority of the voters is ready without that member:
 *
 *     a right state    for a peer's snapshot, or for its own after a fault outside the engine
 *     an intact file   while it has no other state
 *     an intact log    in a re-sync
 *     the lead         for a stall, or again and again for one follower's complaints
 *
 * Invariant: what counts as intact follows from the steps, and never from what a replica has found. */
#include "tests/sim/sim.h"

#include <raftguard/wal.h>
#include <stdlib.h>
#include <string.h>

#include "raftlog/libraft/libraft.h"

/* A member may rely on what it has heard from a peer within so many election timeouts. */
#define HEARD_TIMEOUTS 3u

static bool is_recent(const struct world *w, vtime at)
{
    return at != 0 && at + HEARD_TIMEOUTS * w->election >= w->now;
}

/* A busy node has no events, and has the state that it had. */
static bool was_ready(const struct node *n)
{
    return is_recent(n->w, n->remedies.ready_at) || (node_up(n) && n->remedies.ready_at != 0);
}

static bool was_running(const struct node *n)
{
    return node_up(n) || is_recent(n->w, n->remedies.ran_at);
}

/* Tells whether the voters for which @counts holds are a majority without @n. A member that lags may go by
 * an older list of the voters than the cluster's. */
static bool others_are_majority(const struct node *n, bool (*counts)(const struct node *x))
{
    const struct raft_configuration *lists[] = {world_members(n->w),
                                                n->raft != NULL ? &n->raft->configuration : NULL};
    bool are = false;
    for (size_t i = 0; i < sizeof lists / sizeof lists[0]; i++) {
        unsigned others = 0;
        FOR_EACH_NODE (x, n->w) {
            others +=
                lists[i] != NULL && x != n && rguard__conf_votes(lists[i], x->id) && counts(x);
        }
        are = are ||
              (lists[i] != NULL && lists[i]->n > 0 &&
               (rguard__is_majority(lists[i], others) || !rguard__conf_votes(lists[i], n->id)));
    }
    return are;
}

bool remedy_can_spare(const struct node *n)
{
    return others_are_majority(n, was_ready);
}

/* Tells whether a step may have given @n evidence against its state or its files. */
static bool may_have_evidence(const struct node *n)
{
    const struct world *w = n->w;
    return n->damaged || n->emptied || n->plans > 0 || n->struck > 0 || n->resync_asked ||
           w->errs || w->bugs.n > 0 || w->shared.misuse != MISUSE_NONE || w->is_mistyped;
}

/* ---- files ----------------------------------------------------------------------------------- */

static void note_newest_snapshot(struct node *n)
{
    const char *name;
    n->remedies.snapshot[0] = '\0';
    for (size_t i = 0; (name = sim_file_name(n->disk, i)) != NULL; i++) {
        if (strncmp(name, "snapshot-", 9) == 0 && strcmp(name, n->remedies.snapshot) > 0) {
            snprintf(n->remedies.snapshot, sizeof n->remedies.snapshot, "%s", name);
        }
    }
}

/* A short disk may hold only one snapshot. */
static void judge_files(struct node *n)
{
    struct remedies *r = &n->remedies;
    if (may_have_evidence(n) || sim_disk_room(n->disk) != UINT64_MAX) {
        r->snapshot[0] = '\0';
    } else if (r->has_state) {
        note_newest_snapshot(n);
    } else if (r->snapshot[0] != '\0' && sim_file_inode(n->disk, r->snapshot) == 0) {
        world_fail(n->w, RUN_LIVENESS, "node %u has no state, and gives up the intact %s",
                   (unsigned)n->id, r->snapshot);
    }
}

void remedy_observe(struct node *n)
{
    struct world *w = n->w;
    struct remedies *r = &n->remedies;
    if (!w->schedule->setup.is_drawn) {
        return;
    }
    r->ran_at = w->now;
    r->has_state = !node_is_repairing(n) && guarded_may_ack(n) && !guarded_provisional(n);
    r->ready_at = r->has_state ? w->now : is_recent(w, r->ready_at) ? r->ready_at : 0;
    r->applied = guarded_applied(n);
    r->keeps_database = r->keeps_database && !r->has_state;
    if (w->shared.load != LOAD_IS_RIGHT || n->lasting.old_since != 0) {
        judge_files(n);
    }
}

void remedy_judge_resync(struct node *n)
{
    if (n->w->schedule->setup.is_drawn && !n->damaged && n->victim.linked_inode == 0 &&
        !remedy_can_spare(n)) {
        world_fail(n->w, RUN_LIVENESS, "node %u gives up its intact log, and cannot be spared",
                   (unsigned)n->id);
    }
}

/* ---- states ---------------------------------------------------------------------------------- */

/* The first such fault keeps the database in any case. A second one does only if the member has served
 * since, and its cluster could not do without it. */
void remedy_process_ends(struct node *n, bool is_outside)
{
    struct remedies *r = &n->remedies;
    const struct schedule *s = n->w->schedule;
    r->outside_faults += is_outside;
    r->keeps_database = is_outside && r->outside_faults == 1 && r->has_state && s->setup.on_disk &&
                        s->defaults >= RGUARD_DEFAULTS_0_7 && !may_have_evidence(n) &&
                        n->sharing.strikes == 1 && !n->failed.full;
}

/* Tells whether the database on the disk of @n has entries beyond its snapshots, so that a kill would keep it. */
static bool has_usable_database(const struct node *n)
{
    const char *name;
    uint64_t index = n->engine->state.mark.index;
    for (size_t i = 0; (name = sim_file_name(n->disk, i)) != NULL; i++) {
        index =
            strncmp(name, "snapshot-", 9) == 0 && strtoull(name + 9, NULL, 10) >= index ? 0 : index;
    }
    return index != 0;
}

/* Tells whether @n has served, and has the entries up to @index in its log, so that it needs no snapshot. */
static bool skips_by_choice(const struct node *n, uint64_t index)
{
    return n->remedies.has_state && n->remedies.served_in == n->boot && n->raft != NULL &&
           index > n->remedies.applied && index <= rguard_wal_last_index(guarded_log(n)) &&
           guarded_loads_from_member(n);
}

void remedy_judge_load(struct node *n, uint64_t index)
{
    struct world *w = n->w;
    struct remedies *r = &n->remedies;
    if (r->keeps_database && !may_have_evidence(n) && has_usable_database(n) &&
        !guarded_loads_from_leader(n)) {
        world_fail(w, RUN_LIVENESS,
                   "node %u gives up its intact database for a fault outside the engine",
                   (unsigned)n->id);
    }
    r->keeps_database = false;
    if (may_have_evidence(n) || !skips_by_choice(n, index)) {
        return;
    }
    if (!remedy_can_spare(n)) {
        world_fail(w, RUN_LIVENESS, "node %u gives up its right state, and cannot be spared",
                   (unsigned)n->id);
    }
    r->ready_at = 0;
}

/* ---- the lead -------------------------------------------------------------------------------- */

/* A leader learns nothing while it stands still, so it goes by what it has heard before. It may even have
 * been replaced. */
void remedy_judge_stall(struct node *n)
{
    if (n->w->schedule->setup.is_drawn && n->leads_since == n->w->elected_at &&
        !others_are_majority(n, was_running) &&
        n->w->now - n->leads_since > HEARD_TIMEOUTS * n->w->election) {
        world_fail(n->w, RUN_LIVENESS, "the watchdog of node %u deposes the only possible leader",
                   (unsigned)n->id);
    }
}

/* The first leader cannot know whose fault it is. The second can, unless the follower has lost its notes. */
void remedy_judge_complaint(struct node *follower)
{
    if (follower->lasting.old_since != 0 && !may_have_evidence(follower) &&
        ++follower->remedies.complaints > 2) {
        world_fail(follower->w, RUN_LIVENESS, "the complaints of node %u cause a third handover",
                   (unsigned)follower->id);
    }
}
