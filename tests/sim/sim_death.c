/* SPDX-License-Identifier: Apache-2.0 */
/* This oracle judges a process that ends itself.
 *
 * The supervisor starts such a process again, so no other oracle would notice a replica that ends
 * for nothing. An end is accepted only if
 *
 *     1. its words are those of a cause in the product's list (raftlog/node/end.h);
 *     2. the table below has a condition for that cause, and the condition holds;
 *     3. the node has not ended for that cause more often than the list allows for the faults that
 *        have struck so far.
 *
 * So a cause that the table lacks always fails the run. */
#include "sim_death.h"
#include "sim.h"

#include "raftlog/libraft/libraft.h"
#include "raftlog/node/end.h"

#include <string.h>
#include <sys/param.h>

/* ---- whether a cause is present -------------------------------------------------------------- */

static bool cannot_write(const struct node *n)
{
    return n->failed.io || n->failed.lack;
}

/* A running log survives a shortage of descriptors for half a minute. A re-sync, which opens a new log, cannot. */
static bool log_failed(const struct node *n)
{
    /* The node's clock may run fast. */
    const vtime passed = node_clock(n) - MIN(node_clock(n), n->shortage_clock);
    const bool has_lasted = n->shortage != 0 && passed >= 29000 * MS;
    return n->failed.io || (n->failed.lack && (n->repair.unjudged || has_lasted));
}

/* The library does not even try to write a small file to a disk that lacks a block for it. */
static bool disk_was_full(const struct node *n)
{
    return n->failed.full || sim_disk_room(n->disk) < BLOCK_BYTES;
}

/* A snapshot leaves an engine on disk a quarter of a segment, or an eighth of its state. */
static bool has_only_space_for_engine(const struct node *n)
{
    const struct schedule *s = n->w->schedule;
    const uint64_t kept = MAX(SIM_SEGMENT_BYTES / 4, cost_state_bytes(n->w->cold_bytes) / 8);
    return s->setup.on_disk && sim_disk_room(n->disk) < kept + cost_state_bytes(n->w->cold_bytes);
}

/* A node that first asks its peers finishes its start later, and that can fail like any start.
 * It reads back its first entry, which a disk that lies may have lost. */
static bool cannot_start(const struct node *n)
{
    return n->failed.io || disk_was_full(n) || n->failed.lack || n->lied;
}

/* A member stores its cluster's id before its first entries, which have their space reserved. */
static bool cannot_join(const struct node *n)
{
    return disk_was_full(n) && n->promise.last <= 1;
}

static bool cannot_read(const struct node *n)
{
    return n->failed.io || n->failed.lack || n->damaged;
}

static bool needs_resync(const struct node *n)
{
    return n->diverged_at || n->resync_asked;
}

/* A node opens its log, waits in vain for a re-sync, and only then loads its state. Its log may have
 * been damaged meanwhile. */
static bool cannot_reload_after_waiting(const struct node *n)
{
    return needs_resync(n) && n->repair.unjudged && n->damaged;
}

static bool lost_a_segment(const struct node *n)
{
    return n->unlinked;
}

static bool on_probation(const struct node *n)
{
    return n->on_probation;
}

/* A member that was away during a forced rejection has another state than its peers. Their digests
 * may tell it so before its log does. */
static bool has_rejected_entry(const struct node *n)
{
    return n->raft != NULL && rejection_unknown_to(n, guarded_applied(n)) != NULL;
}

static bool somebody_differs(const struct node *n)
{
    return n->on_probation && (n->w->errs || has_rejected_entry(n));
}

/* A member without a state re-syncs only if its own files are damaged. */
static bool has_damaged_snapshots(const struct node *n)
{
    return n->damaged || n->victim.linked_inode != 0;
}

/* An engine may have met damage by its own checksums, or a load or a snapshot by its digest. A disk
 * that lies may have hit any table. */
static bool has_damaged_state(const struct node *n)
{
    bool has = damage_has_reached(n) || n->met_damage;
    for (unsigned key = 0; n->lied && n->engine != NULL && key < MOST_KEYS; key++) {
        has = has || engine_is_damaged(n->engine, key) || table_is_damaged(n->engine, key);
    }
    return has;
}

/* No cluster is founded from a state whose first snapshot does not match its digest, and no sole voter starts with it. */
static bool has_only_wrong_snapshots(const struct node *n)
{
    return (n->w->count.elections == 0 || world_is_sole_voter(n)) && n->victim.is_chosen &&
           has_damaged_state(n);
}

static bool has_damaged_link(const struct node *n)
{
    return n->damaged || n->failed.io || n->victim.linked_inode != 0;
}

/* Its own snapshots, which do not load, may take the space that a member's needs. */
static bool lacks_space_for_state(const struct node *n)
{
    const uint64_t needed = cost_state_bytes(n->w->cold_bytes) + 2 * SIM_SEGMENT_BYTES;
    return (n->sharing.load_has_erred || n->sharing.crashes > 0) &&
           sim_disk_room(n->disk) < needed && spared_lately(n);
}

static bool cannot_link(const struct node *n)
{
    return n->failed.link;
}

static bool load_has_erred(const struct node *n)
{
    return n->sharing.load_has_erred;
}

/* One or two voters can never spare a member, so they do not wait for that. */
static bool has_crashed_outside_twice(const struct node *n)
{
    const bool is_few = n->raft != NULL && rguard__conf_voters(&n->raft->configuration) <= 2;
    return n->remedies.outside_faults > 1 && (is_few || spared_lately(n));
}

/* The library leaves an engine on disk the space that it needs. */
static bool engine_lacks_space(const struct node *n)
{
    return n->engine != NULL && n->engine->lacks_space && !n->remedies.starved_engine;
}

static bool met_bug(const struct node *n)
{
    return n->met_bug;
}

static bool met_damage(const struct node *n)
{
    return n->met_damage;
}

static bool must_roll_back(const struct node *n)
{
    const bool may_be_wrong = n->w->schedule->setup.is_drawn ? damage_has_reached(n) : n->w->errs;
    return n->met_bug || n->struck > 0 || may_be_wrong || has_rejected_entry(n);
}

static bool has_bugs(const struct node *n)
{
    return n->w->bugs.n > 0 || n->w->shared.slow_entry != 0 || n->w->shared.misuse != MISUSE_NONE;
}

/* Two findings of the heap, on any members, block the others as a bug that repeats does, if they hit one entry. */
static bool has_two_findings(const struct node *n)
{
    unsigned struck = 0;
    for (const struct node *x = n->w->nodes; x < n->w->nodes + n->w->n; x++) {
        struck += x->struck;
    }
    return struck >= 2;
}

/* A wrong result may have been overwritten before any oracle saw it. A blocked peer still disputes
 * the digest before its entry. */
static bool has_bugs_and_errors(const struct node *n)
{
    const struct world *w = n->w;
    for (const struct bug *b = w->bugs.each; b < w->bugs.each + w->bugs.n; b++) {
        for (unsigned i = 0; i < w->n && b->index > 1; i++) {
            if (oracle_was_wrong(&w->nodes[i], b->index - 1)) {
                return true;
            }
        }
    }
    return has_bugs(n) && n->w->errs;
}

static bool has_met_error(const struct node *n)
{
    return n->w->errs;
}

static bool knows_rejection(const struct node *n)
{
    const struct bugs *all = &n->w->bugs;
    /* The model learns of a commit only after the event, and the leader may end in that event. */
    return all->n_rejections > 0 || (all->n > 0 && n->has_led);
}

/* Only the leader of a later term can contradict an entry. */
static bool has_uncommitted(const struct node *n)
{
    return n->raft != NULL && n->raft->commit_index < n->seen_last;
}

static bool cannot_truncate(const struct node *n)
{
    return has_uncommitted(n) && (cannot_write(n) || disk_was_full(n));
}

/* ---- how many faults there have been --------------------------------------------------------- */

#define MAX_ROWS 72u
/* A pause between two ends doubles up to this many election timeouts. */
#define LONGEST_PAUSE 64u
/* From its sixth try on, a blocked entry waits for at least this many election timeouts, also on a fast clock. */
#define LATE_TRY 24u

/* A history covers all processes of a node. */
struct history
{
    unsigned by_row[MAX_ROWS]; /* So many have ended by each row of the table. */
    unsigned failed_applies;   /* So many have ended because the engine has failed. */
    unsigned reports;          /* So many have ended because the engine has reported damage. */
    unsigned failed_processes; /* So many have done that after their disk had failed. */
    /* A series is the failures of one entry in a row. A start for any other reason begins a new
     * one, because it tries the entry again. */
    unsigned bug_series;
    /* The present series is at this entry, or 0, and after so many such starts. */
    uint64_t failing;
    uint32_t starts;
    /* The entry has last failed at this time. So many tries have come after a long pause, or have been
     * the one that shows whether an error has passed in its time. */
    vtime failed_at;
    unsigned late_tries;
    /* A process last ended for a re-sync at this time, and so many of those have been hindered. */
    vtime resync_at;
    unsigned hindered_resyncs;
    /* The members that a shared bug has struck had started so often by then. */
    uint32_t struck_boots;
};

/* Each run has a process of its own, so the histories begin empty. */
static struct history *history_of(const struct node *n)
{
    static struct history all[MAX_NODES];
    return &all[n->id - 1];
}

/* Counts the steps of @kind so far that may have hit the node @id, or any node if @id is 0. */
static unsigned steps(const struct world *w, enum step_kind kind, uint64_t id)
{
    unsigned count = 0;
    for (const struct step *s = w->schedule->steps; s < w->schedule->steps + w->schedule->n; s++) {
        count +=
            s->kind == kind && s->at <= w->now && (id == 0 || s->arg[0] == 0 || s->arg[0] == id);
    }
    return count;
}

/* The third report of a damaged file counts against the entry. */
static bool has_reported_twice(const struct node *n)
{
    return history_of(n)->reports >= 2 && has_damaged_state(n);
}

/* A process whose disk has returned errors counts as one fault, and so does each lasting damage. */
static unsigned disk_faults(const struct node *n)
{
    const struct world *w = n->w;
    return history_of(n)->failed_processes + steps(w, STEP_DISK, n->id) +
           steps(w, STEP_ROT, n->id) + steps(w, STEP_UNREADABLE, n->id) +
           steps(w, STEP_DAMAGE, n->id);
}

/* A node counts the failures of an entry in a file, and begins anew if its disk loses that. */
static unsigned own_faults(const struct node *n)
{
    const struct world *w = n->w;
    return history_of(n)->bug_series + steps(w, STEP_MEMORY, n->id) + steps(w, STEP_FLIP, n->id) +
           steps(w, STEP_OTHER_BUILD, n->id) + disk_faults(n) + steps(w, STEP_EMPTY, n->id) +
           steps(w, STEP_CUT_LOG, n->id) + steps(w, STEP_LOSE, 0) + steps(w, STEP_FINDING, n->id) +
           w->damage.strikes + n->sharing.strikes;
}

/* A log falls behind its database if its volume is put back, or its disk loses synced writes. */
static unsigned log_losses(const struct node *n)
{
    return steps(n->w, STEP_PUT_BACK, n->id) + (n->lied ? disk_faults(n) : 0);
}

static bool may_have_older_log(const struct node *n)
{
    return log_losses(n) > 0;
}

/* A wrong result on any node can put this node's state in dispute, and a rejection can undo it. */
static unsigned state_faults(const struct node *n)
{
    const struct world *w = n->w;
    return own_faults(n) + steps(w, STEP_MEMORY, 0) - steps(w, STEP_MEMORY, n->id) + w->bugs.n +
           w->bugs.n_rejections + steps(w, STEP_BAD_REQUEST, 0) + steps(w, STEP_MISUSE, 0);
}

static unsigned findings(const struct node *n)
{
    return steps(n->w, STEP_FINDING, 0);
}

static unsigned shortages(const struct node *n)
{
    return steps(n->w, STEP_FULL, n->id) + schedule_has(n->w->schedule, STEP_SMALL_DISKS);
}

static unsigned load_bugs(const struct node *n)
{
    return steps(n->w, STEP_LOAD_BUG, 0);
}

static unsigned wrong_loads(const struct node *n)
{
    return load_bugs(n) + n->w->damage.strikes;
}

/* A supervisor starts a process again and again while its load fails for want of links. */
static unsigned processes(const struct node *n)
{
    return n->boot;
}

/* A rebuild tries a failed entry again. That series must not be the reason for another rebuild. */
static unsigned rebuild_faults(const struct node *n)
{
    return state_faults(n) - history_of(n)->bug_series;
}

static unsigned resync_faults(const struct node *n)
{
    return rebuild_faults(n) + steps(n->w, STEP_RESYNC, n->id) + history_of(n)->hindered_resyncs;
}

/* The process after an end for a re-sync needs a grant of its own. A further fault can keep that
 * from it. It then starts as it is, and ends again when the grant comes. A leader takes an election
 * timeout to notice that it has lost its majority. A shared bug may restart another member long after its step. */
static void note_resync(const struct node *n)
{
    const struct schedule *all = n->w->schedule;
    struct history *h = history_of(n);
    bool hindered = false;
    for (const struct step *s = all->steps; s < all->steps + all->n; s++) {
        const vtime shows = s->at + (s->kind != STEP_RESYNC ? n->w->election : 0);
        hindered = hindered || (shows > h->resync_at && s->at <= n->w->now);
    }
    uint32_t boots = 0;
    FOR_EACH_NODE (x, n->w) {
        boots += x != n && x->sharing.strikes > 0 ? x->boot : 0;
    }
    h->hindered_resyncs += h->resync_at != 0 && (hindered || boots != h->struck_boots);
    h->struck_boots = boots;
    h->resync_at = n->w->now;
}

/* Each new leader can contradict this node's log once. */
static unsigned terms(const struct node *n)
{
    return (unsigned)n->raft->current_term;
}

void oracle_bug_tried(const struct node *n, uint64_t index, bool strikes, bool is_awaited)
{
    struct history *h = history_of(n);
    const uint32_t starts = n->boot - h->failed_applies;
    if (strikes) {
        h->bug_series += h->failing != index || h->starts != starts;
        h->late_tries += is_awaited || (h->failing == index &&
                                        n->w->now >= h->failed_at + LATE_TRY * n->w->election);
        h->failed_at = n->w->now;
        h->failing = index;
        h->starts = starts;
    } else if (h->failing == index) {
        h->failing = 0;
    }
}

/* ---- the verdict ----------------------------------------------------------------------------- */

static const struct row
{
    enum rguard_end cause;
    bool (*is_present)(const struct node *n);
    unsigned (*faults)(const struct node *n);
} rows[] = {
    {RGUARD_END_STORAGE, log_failed, disk_faults},
    {RGUARD_END_STORAGE, lost_a_segment, disk_faults},
    {RGUARD_END_STORAGE, cannot_join, disk_faults},
    {RGUARD_END_START_FAILED, cannot_start, disk_faults},
    {RGUARD_END_START_FAILED, cannot_reload_after_waiting, disk_faults},
    {RGUARD_END_INSTALL_NOT_STORED, cannot_write, disk_faults},
    {RGUARD_END_INSTALL_NOT_STORED, disk_was_full, disk_faults},
    {RGUARD_END_FETCH_NOT_STORED, cannot_write, disk_faults},
    {RGUARD_END_FETCH_NOT_STORED, disk_was_full, disk_faults},
    {RGUARD_END_FETCH_NOT_STORED, has_only_space_for_engine, shortages},
    {RGUARD_END_LOAD_SHORTAGE, cannot_read, disk_faults},
    {RGUARD_END_RECEIVED_NOT_LOADED, cannot_read, disk_faults},
    {RGUARD_END_NOT_LOADED, cannot_read, disk_faults},
    {RGUARD_END_NOT_LOADED, met_bug, own_faults},
    {RGUARD_END_PEER_FORGOT, on_probation, state_faults},
    {RGUARD_END_PEER_BEHIND, on_probation, state_faults},
    {RGUARD_END_DIGEST_DIFFERS, somebody_differs, state_faults},
    {RGUARD_END_APPLY_ERROR, met_bug, own_faults},
    {RGUARD_END_EXTENT_UNKNOWN, met_bug, own_faults},
    {RGUARD_END_FATAL_FAULT, must_roll_back, own_faults},
    {RGUARD_END_POLICY_ABORT, must_roll_back, state_faults},
    {RGUARD_END_CONTAINS_REJECTED, knows_rejection, rebuild_faults},
    {RGUARD_END_RESULT_GIVEN_UP, has_bugs, rebuild_faults},
    {RGUARD_END_DISPUTED, has_bugs_and_errors, rebuild_faults},
    {RGUARD_END_TIED, has_met_error, state_faults},
    {RGUARD_END_UNCONFIRMED, has_bugs, rebuild_faults},
    {RGUARD_END_UNCONFIRMED, has_two_findings, findings},
    {RGUARD_END_REPLAY_FAILED, has_bugs, rebuild_faults},
    {RGUARD_END_REPLAY_FAILED, has_met_error, state_faults},
    {RGUARD_END_RESYNC, needs_resync, resync_faults},
    {RGUARD_END_RESYNC, has_damaged_snapshots, resync_faults},
    {RGUARD_END_RESYNC, lacks_space_for_state, wrong_loads},
    {RGUARD_END_LOST_CONFIGURATION, has_uncommitted, terms},
    {RGUARD_END_TRUNCATION_NOT_STORED, cannot_truncate, disk_faults},
    {RGUARD_END_LEFTOVERS, has_uncommitted, terms},
    {RGUARD_END_FATAL_FAULT, has_damaged_state, own_faults},
    {RGUARD_END_POLICY_RESTART, must_roll_back, state_faults},
    {RGUARD_END_POLICY_RESTART, has_damaged_state, state_faults},
    {RGUARD_END_POLICY_ABORT, met_damage, own_faults},
    {RGUARD_END_START_FAILED, has_only_wrong_snapshots, own_faults},
    {RGUARD_END_APPLY_ERROR, has_reported_twice, own_faults},
    {RGUARD_END_FILE_DAMAGED, has_damaged_state, own_faults},
    {RGUARD_END_LINKED_FILE_DAMAGED, has_damaged_link, own_faults},
    {RGUARD_END_NOT_LOADED, has_damaged_state, own_faults},
    {RGUARD_END_RECEIVED_NOT_LOADED, has_damaged_state, own_faults},
    {RGUARD_END_LOAD_SHORTAGE, disk_was_full, disk_faults},
    {RGUARD_END_NOT_LOADED, disk_was_full, disk_faults},
    {RGUARD_END_LOAD_SHORTAGE, cannot_link, processes},
    {RGUARD_END_START_FAILED, cannot_link, processes},
    {RGUARD_END_NOT_LOADED, cannot_link, processes},
    {RGUARD_END_NOT_LOADED, load_has_erred, own_faults},
    {RGUARD_END_RECEIVED_NOT_LOADED, load_has_erred, own_faults},
    {RGUARD_END_START_FAILED, load_has_erred, own_faults},
    {RGUARD_END_DATABASE_IN_DOUBT, has_crashed_outside_twice, own_faults},
    {RGUARD_END_DATABASE_LOGGED, may_have_older_log, log_losses},
    {RGUARD_END_ENGINE_STORAGE, engine_lacks_space, processes},
    {RGUARD_END_SHORTAGE, engine_lacks_space, processes},
    {RGUARD_END_SHORTAGE_WITH_ROOM, engine_lacks_space, processes},
};

#define ROWS (sizeof rows / sizeof rows[0])
static_assert(ROWS <= MAX_ROWS, "a node counts its ends for each row");

static bool is_named(const struct node *n, enum rguard_end cause)
{
    const char *colon = strstr(n->why, ": ");
    return strcmp(colon != NULL ? colon + 2 : n->why, rguard__end_rule(cause)->words) == 0;
}

/* Returns how often one fault may end the node's processes for @cause. */
static unsigned most_for(const struct node *n, enum rguard_end cause)
{
    const struct rguard_end_rule *rule = rguard__end_rule(cause);
    const bool stays_wrong =
        n->diverged_at != 0 ||
        (cause == RGUARD_END_RECEIVED_NOT_LOADED && n->w->damage.n_spoiled > 0) ||
        cause == RGUARD_END_DISPUTED || cause == RGUARD_END_UNCONFIRMED ||
        cause == RGUARD_END_REPLAY_FAILED;
    unsigned most = rule->most;
    for (vtime at = 2 * n->w->election; rule->backs_off && stays_wrong && at < n->w->now;
         at += MIN(at, LONGEST_PAUSE * n->w->election)) {
        most++;
    }
    return most;
}

void oracle_death(struct node *n)
{
    struct history *h = history_of(n);
    h->failed_processes += n->failed.io || disk_was_full(n) || n->failed.lack || n->unlinked;
    h->reports += is_named(n, RGUARD_END_FILE_DAMAGED);
    if ((is_named(n, RGUARD_END_FATAL_FAULT) && !n->ends_outside) ||
        is_named(n, RGUARD_END_POLICY_RESTART) || is_named(n, RGUARD_END_POLICY_ABORT) ||
        is_named(n, RGUARD_END_FILE_DAMAGED)) {
        damage_reported(n);
    }
    if (is_named(n, RGUARD_END_RESYNC)) {
        note_resync(n);
    }
    const struct row *spent = NULL;
    for (const struct row *r = rows; r < rows + ROWS; r++) {
        if (!is_named(n, r->cause) || !r->is_present(n)) {
            continue;
        }
        const bool is_apply =
            r->cause >= RGUARD_END_FATAL_FAULT && r->cause <= RGUARD_END_POLICY_ABORT;
        if (h->by_row[r - rows] >=
            r->faults(n) * most_for(n, r->cause) + (is_apply ? h->late_tries : 0)) {
            spent = r; /* Another condition of the same cause may hold too. */
        } else {
            h->by_row[r - rows]++;
            h->failed_applies += is_apply;
            return;
        }
    }
    if (spent != NULL) {
        world_fail(n->w, RUN_LIVENESS, "node %u ends %u times for %u faults: %s", (unsigned)n->id,
                   h->by_row[spent - rows] + 1, spent->faults(n), n->why);
    } else {
        world_fail(n->w, RUN_LIVENESS, "node %u ends without a cause that the manual names: %s",
                   (unsigned)n->id, n->why);
    }
}

bool death_is_exit(const struct node *n)
{
    for (enum rguard_end cause = 0; cause < RGUARD_ENDS; cause++) {
        if (is_named(n, cause)) {
            return rguard__end_rule(cause)->action == RGUARD_END_EXITS;
        }
    }
    return true;
}
