/* SPDX-License-Identifier: Apache-2.0 */
/* This oracle holds that a remedy does no more harm than its fault. A member gives up none of these, unless
 * a step has damaged it, or a majority of the voters is ready without that member:
 *
 *     a right state    for a peer's snapshot, or for its own after a fault outside the engine
 *     an intact file   while it has no other state
 *     an intact log    in a re-sync
 *     the lead         for a stall
 *
 * Invariant: what counts as intact follows from the steps, and never from what a replica has found. A
 * fault counts only for the members that it has struck, and for those that have loaded their state. */
#include "tests/sim/sim_guarded_internal.h"

#include <raftguard/wal.h>
#include <stdlib.h>
#include <string.h>

#include "raftlog/libraft/libraft.h"

/* Tells whether a step may have given @n itself evidence against its state or its files. */
static bool may_have_evidence(const struct node *n)
{
    return n->damaged || n->emptied || n->plans > 0 || n->struck > 0 || n->resync_asked ||
           n->remedies.is_struck || damage_has_reached(n) || n->typo != TYPO_NONE ||
           n->was_mistyped;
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

static bool has_rejected_entry(const struct world *w, const char *snapshot)
{
    bool has = false;
    for (unsigned i = 0; snapshot[0] != '\0' && i < w->bugs.n_rejections; i++) {
        const struct rejection *r = &w->bugs.rejections[i];
        const uint64_t index = strtoull(snapshot + 9, NULL, 10);
        has = has || (r->index <= index && index < r->at);
    }
    return has;
}

/* A short disk may hold only one snapshot, and one between an entry and its rejection may have applied that. */
static void judge_files(struct node *n)
{
    struct remedies *r = &n->remedies;
    if (may_have_evidence(n) || sim_disk_room(n->disk) != UINT64_MAX) {
        r->snapshot[0] = '\0';
    } else if (r->has_state) {
        note_newest_snapshot(n);
    } else if (has_rejected_entry(n->w, r->snapshot)) {
        r->snapshot[0] = '\0';
    } else if (r->snapshot[0] != '\0' && sim_file_inode(n->disk, r->snapshot) == 0) {
        const struct remedies before = *r;
        note_newest_snapshot(n);
        /* A member whose last result awaits its verdict still completes the snapshot that it has begun. */
        if (!guarded_provisional(n) || strcmp(r->snapshot, before.snapshot) < 0) {
            world_fail(n->w, RUN_SAFETY, "node %u has no state, and gives up the intact %s",
                       (unsigned)n->id, before.snapshot);
        }
    }
}

WRAP(bool, rguard__load_compare, rguard_replica *rep, uint64_t index,
     const struct rguard_recorded *saved, bool is_own)
{
    const bool matches = __real_rguard__load_compare(rep, index, saved, is_own);
    struct node *n = rep->node.env.user;
    n->remedies.matched = matches ? index : UINT64_MAX;
    return matches;
}

/* Whatever has struck a node, its newer snapshots go only for a load that has matched, or for a rejected entry. */
WRAP(void, rguard__snapshot_drop_after, struct rguard_storage *st, uint64_t index)
{
    struct node *n = guarded_running();
    /* An engine in memory starts with the empty state, without a load. */
    const bool starts_empty =
        index == 0 &&
        (n->booting || (rguard__snapshot_index(n->raft) == 0 && n->remedies.has_state));
    const bool is_rejected = replica_of(n)->blocked.why == RGUARD_BLOCK_CONTAINS_REJECTED;
    const char *name;
    for (size_t i = 0; (name = sim_file_name(n->disk, i)) != NULL; i++) {
        const bool goes =
            strncmp(name, "snapshot-", 9) == 0 && strtoull(name + 9, NULL, 10) > index;
        if (goes && n->remedies.matched != index && !starts_empty && !is_rejected) {
            world_fail(n->w, RUN_SAFETY, "node %u gives up %s before an older one has loaded",
                       (unsigned)n->id, name);
        }
    }
    __real_rguard__snapshot_drop_after(st, index);
}

void remedy_observe(struct node *n)
{
    struct world *w = n->w;
    struct remedies *r = &n->remedies;
    r->has_state = !node_is_repairing(n) && guarded_may_ack(n) && !guarded_provisional(n);
    if (!w->schedule->setup.is_drawn) {
        return;
    }
    r->ran_at = w->now;
    r->applied = guarded_applied(n);
    spared_observe(n);
    /* A node without a log decides about its database only when it joins a cluster. */
    const bool uses_database = r->has_state && n->raft->state != RAFT_UNAVAILABLE;
    if (uses_database && r->database == DATABASE_MUST_GO) {
        world_fail(w, RUN_SAFETY, "node %u keeps its database after a fault in the engine",
                   (unsigned)n->id);
    }
    r->database = uses_database ? DATABASE_IS_UNJUDGED : r->database;
    judge_files(n);
}

void remedy_judge_resync(struct node *n)
{
    if (n->w->schedule->setup.is_drawn && !n->damaged && n->victim.linked_inode == 0 &&
        !spared_lately(n)) {
        world_fail(n->w, RUN_SAFETY, "node %u gives up its intact log, and cannot be spared",
                   (unsigned)n->id);
    }
}

/* ---- states ---------------------------------------------------------------------------------- */

/* The first fault outside the engine keeps the database in any case. A later one does if the member has
 * peers that it can ask first. */
static bool must_keep_database(const struct node *n)
{
    const struct remedies *r = &n->remedies;
    return r->has_state && !may_have_evidence(n) && n->sharing.strikes == r->outside_faults &&
           !n->failed.full &&
           (r->outside_faults == 1 || rguard__conf_voters(&n->raft->configuration) > 2);
}

/* A fault in the engine may have damaged whatever its database has on the disk. */
void remedy_process_ends(struct node *n)
{
    struct remedies *r = &n->remedies;
    struct manifest stored;
    r->outside_faults += n->ends_outside;
    if (!n->w->schedule->setup.on_disk || r->database == DATABASE_MUST_GO) {
        return;
    }
    /* Until a cluster is founded from it, a database is its user's only copy. A re-sync closes the log. */
    const bool has_log =
        n->raft == NULL || guarded_log(n) == NULL || rguard_wal_last_index(guarded_log(n)) != 0;
    const bool has_crashed = n->crash.magic != 0 && has_log &&
                             manifest_read(n->engine, TABLES_FOLDER, &stored) &&
                             stored.mark.index != 0;
    r->database = n->ends_outside
                      ? must_keep_database(n) ? DATABASE_MUST_STAY : DATABASE_IS_UNJUDGED
                  : has_crashed ? DATABASE_MUST_GO
                                : DATABASE_IS_UNJUDGED;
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
    if (r->database == DATABASE_MUST_STAY && !may_have_evidence(n) && has_usable_database(n) &&
        !guarded_loads_from_leader(n)) {
        world_fail(w, RUN_LIVENESS,
                   "node %u gives up its intact database for a fault outside the engine",
                   (unsigned)n->id);
    }
    r->database = DATABASE_IS_UNJUDGED;
    if (may_have_evidence(n) || !skips_by_choice(n, index)) {
        return;
    }
    if (!spared_lately(n)) {
        world_fail(w, RUN_SAFETY, "node %u gives up its right state, and cannot be spared",
                   (unsigned)n->id);
    }
    n->spared.ready_until = 0; /* No peer may go ahead on its earlier replies. */
}

/* ---- the lead -------------------------------------------------------------------------------- */

/* A leader learns nothing while it stands still, so it goes by what it has heard before. It may even have
 * been replaced. */
void remedy_judge_stall(struct node *n)
{
    if (n->w->schedule->setup.is_drawn && n->leads_since == n->w->elected_at &&
        !spared_from_leading(n)) {
        world_fail(n->w, RUN_LIVENESS, "the watchdog of node %u deposes the only possible leader",
                   (unsigned)n->id);
    }
}
