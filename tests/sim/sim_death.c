/* SPDX-License-Identifier: Apache-2.0 */
/* This oracle judges a process that ends itself.
 *
 * The supervisor starts such a process again, so no other oracle would notice a replica that ends
 * for nothing. An end is accepted only if the table below has the reason that the replica gives,
 * and the cause that belongs to this reason has really struck the node. */
#include "sim.h"

#include <string.h>

static bool cannot_write(const struct node *n)
{
    return n->failed.io || n->failed.lack;
}

/* A running log survives a shortage of descriptors. A re-sync, which opens a new log, cannot. */
static bool log_failed(const struct node *n)
{
    return n->failed.io || (n->failed.lack && n->repair.unjudged);
}

static bool disk_was_full(const struct node *n)
{
    return n->failed.full;
}

/* A node that first asks its peers finishes its start later, and that can fail like any start.
 * It reads back its first entry, which a disk that lies may have lost. */
static bool cannot_start(const struct node *n)
{
    return n->failed.io || n->failed.full || n->failed.lack || n->lied;
}

static bool cannot_read(const struct node *n)
{
    return n->failed.io || n->failed.lack || n->damaged;
}

/* A diverged node opens its log, waits in vain for a re-sync, and only then loads its state. Its
 * log may have been damaged meanwhile. */
static bool cannot_reload_after_waiting(const struct node *n)
{
    return n->diverged_at != 0 && n->repair.unjudged && n->damaged;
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
    return n->raft != NULL && rejection_unknown_to(n, node_applied(n)) != NULL;
}

static bool somebody_differs(const struct node *n)
{
    return n->on_probation && (n->w->errs || has_rejected_entry(n));
}

static bool needs_resync(const struct node *n)
{
    return n->diverged_at || n->resync_asked;
}

static bool met_bug(const struct node *n)
{
    return n->met_bug;
}

static bool must_roll_back(const struct node *n)
{
    return n->met_bug || n->struck > 0 || n->w->errs || has_rejected_entry(n);
}

static bool has_bugs(const struct node *n)
{
    return n->w->bugs.n > 0;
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

static const struct
{
    const char *reason;
    bool (*cause)(const struct node *n);
    enum excuse excuse;
} ends[] = {
    {"its storage failed", log_failed, EXCUSE_ENDS_DISK},
    {"its storage failed", lost_a_segment, EXCUSE_ENDS_DELETED},
    {"it cannot take part", cannot_start, EXCUSE_ENDS_DISK},
    {"it cannot take part", cannot_reload_after_waiting, EXCUSE_ENDS_RELOAD},
    {"a snapshot that replaces the log could not be stored", cannot_write, EXCUSE_ENDS_DISK},
    {"a snapshot that replaces the log could not be stored", disk_was_full, EXCUSE_ENDS_FULL},
    {"a member's snapshot could not be stored", cannot_write, EXCUSE_ENDS_DISK},
    {"a member's snapshot could not be stored", disk_was_full, EXCUSE_ENDS_FULL},
    {"the state can no longer be trusted", cannot_read, EXCUSE_ENDS_RELOAD},
    {"a snapshot from the leader cannot be restored", cannot_read, EXCUSE_ENDS_RELOAD},
    {"nobody leads, and a peer", on_probation, EXCUSE_ENDS_PROBATION},
    {"content digest differs from a peer's", somebody_differs, EXCUSE_ENDS_PROBATION},
    {"a replica that skips an entry has diverged", met_bug, EXCUSE_ENDS_BUG},
    {"what else was hit is not known", met_bug, EXCUSE_ENDS_BUG},
    {"the state can no longer be trusted", met_bug, EXCUSE_ENDS_BUG},
    {"policy is abort", must_roll_back, EXCUSE_ENDS_BUG},
    {"a fault restarts it in place", must_roll_back, EXCUSE_ENDS_BUG},
    {"contains an entry that has been rejected", knows_rejection, EXCUSE_ENDS_BUG},
    {"without a result that was given up", has_bugs, EXCUSE_ENDS_BUG},
    {"is disputed, and a blocked member needs it", has_bugs_and_errors, EXCUSE_ENDS_BUG},
    {"the next process re-syncs", needs_resync, EXCUSE_ENDS_RESYNC},
    {"not committed", has_uncommitted, EXCUSE_ENDS_TRUNCATION},
};

void oracle_death(struct node *n)
{
    for (size_t i = 0; i < sizeof ends / sizeof ends[0]; i++) {
        if (strstr(n->why, ends[i].reason) != NULL && ends[i].cause(n) &&
            excused(n->w, ends[i].excuse)) {
            return;
        }
    }
    world_fail(n->w, RUN_LIVENESS, "node %u ends without a cause that the manual names: %s",
               (unsigned)n->id, n->why);
}
