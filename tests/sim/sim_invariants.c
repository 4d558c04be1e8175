/* SPDX-License-Identifier: Apache-2.0 */
/* This file checks a replica's own invariants after each event. */
#include "sim_guarded_internal.h"

#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "guard/support/testing.h"

/* A node may campaign on a handover message only if the leader of that term has sent one, or
 * if a majority has had a sign that its process has ended. */
static void check_handover(struct node *n)
{
    const rguard_replica *rep = replica_of(n);
    const struct rguard_handover_state *h = &rep->peers.handover;
    if (rep->peers.handover.elections == n->handover_elections_seen) {
        return;
    }
    n->handover_elections_seen = rep->peers.handover.elections;
    if (!oracle_has_resigned(n->w, h->wanted_leader, h->wanted_term) &&
        !oracle_has_witnesses(n, h->wanted_term)) {
        world_fail(n->w, RUN_SAFETY,
                   "node %u campaigns on a handover that node %llu never sent in term %llu",
                   (unsigned)n->id, (unsigned long long)h->wanted_leader,
                   (unsigned long long)h->wanted_term);
    }
}

bool guarded_awaits_turn(const struct node *n)
{
    return node_up(n) && n->raft != NULL && rguard__turn_is_awaited(replica_of(n));
}

bool guarded_is_closing(const struct node *n)
{
    return node_up(n) && n->raft != NULL && rguard__is_closing(&replica_of(n)->node);
}

/* After a reload, memory must match the model. After a rewind it must too, unless a full check of
 * the arenas would still find the damage. */
static void check_rewind(struct node *n)
{
    const rguard_replica *rep = replica_of(n);
    struct rguard_violation v;
    if (rep->rewind.reloads != n->reloads_seen) {
        n->w->count.reloads += rep->rewind.reloads - n->reloads_seen;
        n->reloads_seen = rep->rewind.reloads;
        n->skipped_to = rguard__snapshot_index(n->raft);
        oracle_memory(n);
    }
    if (rep->rewind.rewinds == n->rewinds_seen) {
        return;
    }
    n->w->count.rewinds += rep->rewind.rewinds - n->rewinds_seen;
    n->rewinds_seen = rep->rewind.rewinds;
    for (size_t i = 0; i < rep->apply.engine.n_arenas; i++) {
        if (rguard_check(rep->apply.engine.arenas[i], RGUARD_CHECK_FULL, &v) != 0 &&
            excused(n->w, EXCUSE_LATENT_DAMAGE)) {
            return;
        }
    }
    oracle_memory(n);
}

/* A leader may commit by counting replicas only an entry of its own term (Raft 5.4.2). This checks
 * the rule itself, because the data loss of the paper's figure 8 needs more bad luck than most
 * seeds have. */
static void check_commit_rule(struct node *n)
{
    struct guarded *g = n->sut;
    const struct raft *r = n->raft;
    if (r->state == RAFT_LEADER) {
        const raft_index commit = guarded_committed(n);
        uint64_t term = rguard__log_term(r, commit);
        if (g->led_term == r->current_term && commit > g->led_commit && term != r->current_term &&
            r->configuration.n > 1) {
            world_fail(n->w, RUN_SAFETY,
                       "node %u leads term %llu and commits entry %llu of term %llu",
                       (unsigned)n->id, r->current_term, commit, (unsigned long long)term);
        }
        g->led_term = r->current_term;
        g->led_commit = commit;
    }
}

/* Returns true if @n leads and a voter may lack its vote, so that it blocks membership changes. It
 * need not notice that such a peer has gone before it commits the next entry. */
static bool holds_changes(const struct node *n)
{
    struct guarded *g = n->sut;
    if (rguard__any_voter_may_lack_vote(&g->rep->peers)) {
        g->held_at = n->raft->commit_index;
    }
    return n->raft->state == RAFT_LEADER && g->held_at == n->raft->commit_index;
}

/* libraft must not take an applied configuration for uncommitted, which would block all changes. */
static void check_changes(struct node *n)
{
    const struct raft *r = n->raft;
    const bool held = holds_changes(n) &&
                      r->configuration_uncommitted_index == replica_of(n)->libraft.change_gate;
    if (r->state == RAFT_UNAVAILABLE) { /* The replica is closing. */
        return;
    }
    if (r->configuration_uncommitted_index > log_last(r)) {
        world_fail(
            n->w, RUN_LIVENESS, "node %u waits for a change at entry %llu, its log ends at %llu",
            (unsigned)n->id, r->configuration_uncommitted_index, (unsigned long long)log_last(r));
    }
    if (r->configuration_uncommitted_index != 0 &&
        r->configuration_uncommitted_index <= r->last_applied && !held) {
        world_fail(n->w, RUN_LIVENESS,
                   "node %u will never change the members: it waits for entry %llu",
                   (unsigned)n->id, r->configuration_uncommitted_index);
    }
}

/* The last entry that libraft takes for stored, and acknowledges, must be on the disk. */
static void check_stored(struct node *n)
{
    const rguard_replica *rep = replica_of(n);
    const struct raft *r = n->raft;
    struct rguard_wal_record rec = {.term = 0};
    if (!rguard__may(&rep->node, RGUARD_MAY_STORE) || rep->node.wal == NULL ||
        RGUARD_RAFT_PUT(r).data != NULL || r->last_stored <= rguard__snapshot_index(r)) {
        return;
    }
    uint64_t term = rguard__log_term(r, r->last_stored);
    if (rguard_wal_stat(rep->node.wal, r->last_stored, &rec) != 0 || rec.term != term) {
        world_fail(n->w, RUN_SAFETY, "node %u calls entry %llu of term %llu stored",
                   (unsigned)n->id, r->last_stored, (unsigned long long)term);
    }
}

/* Returns true if a replay on this node would repeat its error, because the cause lasts. */
static bool errs_again(const struct node *n)
{
    const struct bugs *all = &n->w->bugs;
    bool again = n->always_errs || n->victim.is_chosen;
    for (const struct bug *b = all->each; b < all->each + all->n; b++) {
        again = again || (b->kind == BUG_DIFFERS && ((b->chosen & b->running) >> n->id & 1) != 0);
    }
    return again;
}

/* Tells whether a marker on the disk of @n keeps its snapshot at @index from the peers. */
static bool is_withheld(const struct node *n, uint64_t index)
{
    static const char prefix[] = RGUARD_MARKER_WITHHELD "-";
    const char *name;
    for (size_t i = 0; (name = sim_file_name(n->disk, i)) != NULL; i++) {
        if (strncmp(name, prefix, sizeof prefix - 1) == 0 &&
            strtoull(name + sizeof prefix - 1, NULL, 10) <= index) {
            return true;
        }
    }
    return false;
}

static uint64_t log_begins(const struct node *n)
{
    return rguard__log_begins(&replica_of(n)->node);
}

/* Tells whether @x is a running member with a state, which @n can reach. */
static bool is_holder_near(const struct node *x, const struct node *n)
{
    return node_up(x) && x->raft != NULL && !lasting_are_severed(n, x) &&
           rguard__conf_find(&n->raft->configuration, x->id) != NULL &&
           !rguard__lacks_state(&replica_of(x)->node);
}

/* Tells whether @x reaches a member other than @n that keeps up, and so could confirm its snapshots. */
static bool has_witness(const struct node *x, const struct node *n)
{
    bool has = false;
    FOR_EACH_NODE (y, x->w) {
        has = has || (y != x && y != n && is_holder_near(y, x) && y->lasting.lag == 0 &&
                      y->lasting.old_since == 0);
    }
    return has;
}

bool guarded_awaits_confirmation(const struct node *n)
{
    const struct node *leader = world_leader(n->w);
    if (!node_up(n) || n->raft == NULL) {
        return false;
    }
    if (leader != NULL && log_last(n->raft) + 1 < log_begins(leader)) {
        return is_withheld(leader, UINT64_MAX) && !has_witness(leader, n);
    }
    unsigned holders = 0, unable = 0;
    FOR_EACH_NODE (x, n->w) {
        if (is_holder_near(x, n)) {
            const bool has_none = is_withheld(x, UINT64_MAX) || x->sharing.crashes > 0 ||
                                  x->sharing.load_has_erred ||
                                  rguard__snapshot_index(x->raft) + 1 < log_begins(n);
            holders++;
            unable += x->lasting.lag != 0 || x->lasting.old_since != 0 ||
                      (has_none && !has_witness(x, n));
        }
    }
    return rguard__awaits_state(replica_of(n)) && holders > 0 && unable == holders;
}

static uint64_t oldest_snapshot(const struct node *n)
{
    const char *name;
    uint64_t oldest = UINT64_MAX;
    for (size_t i = 0; (name = sim_file_name(n->disk, i)) != NULL; i++) {
        const bool is_snapshot = strncmp(name, "snapshot-", 9) == 0;
        const uint64_t index = is_snapshot ? strtoull(name + 9, NULL, 10) : UINT64_MAX;
        oldest = index < oldest ? index : oldest;
    }
    return oldest;
}

bool guarded_awaits_replay(const struct node *n)
{
    if (!node_up(n) || n->raft == NULL || strcmp(guarded_state(n), "blocked") != 0) {
        return false;
    }
    unsigned further = 0, unable = 0;
    FOR_EACH_NODE (x, n->w) {
        if (is_holder_near(x, n) && guarded_applied(x) > guarded_applied(n)) {
            further++;
            unable += is_withheld(x, oldest_snapshot(x)) && log_begins(x) > 1;
        }
    }
    return further == 1 && unable == 1;
}

/* Tells whether frames of @x have kept reaching @n during the last election timeout. */
static bool hears(const struct node *n, const struct node *x)
{
    return node_up(x) && x->raft != NULL && !lasting_are_severed(n, x) &&
           net_wire(n->w, x->id, n->id)->delivered_at + 2 * n->w->heartbeat >= n->w->now;
}

/* Returns the entry that has blocked @x for over an election timeout, or 0. */
static uint64_t long_blocked_at(const struct node *x)
{
    const rguard_replica *rep = replica_of(x);
    const bool lasts = rguard__now(&rep->node) - rep->blocked.since_ms > rep->node.opt.election_ms;
    return rep->blocked.why == RGUARD_BLOCK_FAILED && lasts ? rep->blocked.index : 0;
}

/* Returns an entry that @n has applied, and that blocks two members which it hears; otherwise 0. */
static uint64_t suspect_for(const struct node *n)
{
    uint64_t entry = 0;
    FOR_EACH_NODE (x, n->w) {
        FOR_EACH_NODE (y, n->w) {
            if (x != y && x != n && y != n && hears(n, x) && hears(n, y) &&
                long_blocked_at(x) == long_blocked_at(y) &&
                long_blocked_at(x) <= guarded_applied(n)) {
                entry = MAX(entry, long_blocked_at(x));
            }
        }
    }
    return entry;
}

/* Tells whether a member has asked @n for an unconfirmed snapshot. */
static bool is_last_source(const struct node *n)
{
    bool is = false;
    FOR_EACH_PEER (c, &replica_of(n)->peers) {
        is = is || c->boot.asks.request.takes_unconfirmed;
    }
    return is;
}

/* Notes when a wrong snapshot of this node may pass for confirmed: the node is the only voter, or the last source.
 * A suspect has replayed its log, so its error must have come later, or be one that a replay repeats. */
static void note_unconfirmed(struct node *n)
{
    const struct rguard_confirmation *v = &replica_of(n)->peers.confirmation;
    struct world *w = n->w;
    const bool is_wrong = v->own.index != 0 && v->own.index <= w->model.n &&
                          v->own.digest != w->model.v[v->own.index - 1].digest;
    const bool has_replayed =
        suspect_for(n) <= replica_of(n)->suspect.checked && !RGUARD_TEST_OFF("replay_digest");
    uint64_t index = 0;
    if (n->wrong_since != 0 && rguard__conf_lone(&n->raft->configuration, n->id)) {
        index = n->raft->last_applied;
    } else if (is_wrong && v->replies.other == 0 && is_last_source(n) &&
               (has_replayed || errs_again(n))) {
        index = v->own.index;
    }
    w->unconfirmed = MAX(w->unconfirmed, index);
}

/* Tells whether a node other than @n has had a wrong state at the entry @index. */
static bool peer_was_wrong(const struct node *n, uint64_t index)
{
    bool was = false;
    FOR_EACH_NODE (x, n->w) {
        was = was || (x != n && oracle_was_wrong(x, index));
    }
    return was;
}

/* Few runs have a member that needs a snapshot just when that is wrong. So it is judged as soon as it is stored. */
static void check_new_snapshot(struct node *n)
{
    struct world *w = n->w;
    struct guarded *g = n->sut;
    const struct rguard_digest_at *own = &g->rep->peers.confirmation.own;
    const uint64_t index = rguard__snapshot_index(n->raft);
    const bool is_new = g->checked && index > g->snapshot && index == own->index;
    g->snapshot = index;
    if (!is_new || index > w->model.n || own->digest == w->model.v[index - 1].digest ||
        !world_compares_digests(w) || is_withheld(n, index) || guarded_loads_from_leader(n)) {
        return;
    }
    /* A rejection by force makes a state wrong after the fact. */
    for (unsigned i = 0; i < w->bugs.n_forced; i++) {
        if (w->bugs.forced[i] <= index && excused(w, EXCUSE_FORCED_REJECTION)) {
            return;
        }
    }
    if (index > w->unconfirmed && peer_was_wrong(n, index) && excused(w, EXCUSE_WRONG_MAJORITY)) {
        w->unconfirmed = index;
    } else if (index > w->unconfirmed || !excused(w, EXCUSE_UNCONFIRMED)) {
        world_fail(w, RUN_SAFETY, "node %u trusts its snapshot of a wrong state at entry %llu",
                   (unsigned)n->id, (unsigned long long)index);
    }
}

/* Returns true if a majority of the voters has really been wrong at the entry @index. */
static bool majority_was_wrong(const struct node *n, uint64_t index)
{
    unsigned wrong = 0;
    for (unsigned i = 0; i < n->w->n; i++) {
        wrong += oracle_was_wrong(&n->w->nodes[i], index);
    }
    return wrong >= 2 && wrong > rguard__conf_voters(&n->raft->configuration) / 2;
}

/* A node may be marked as diverged only at an entry at which it was wrong, and a restart must not
 * clear the mark. */
static void check_diverged(struct node *n)
{
    struct guarded *g = n->sut;
    const uint64_t diverged_at = g->rep->node.divergence.index;
    if (!rguard__has_started(&g->rep->node)) {
        return;
    }
    if (diverged_at != 0 && diverged_at != n->diverged_at && !oracle_was_wrong(n, diverged_at) &&
        !(majority_was_wrong(n, diverged_at) && excused(n->w, EXCUSE_WRONG_MAJORITY))) {
        world_fail(n->w, RUN_SAFETY, "node %u is right, but is marked as diverged",
                   (unsigned)n->id);
    }
    /* The power may have failed in the event that cleared the mark; then the note is gone. */
    const bool noted =
        g->rep->node.divergence.recorded_index != 0 || (n->always_errs && !n->emptied);
    if (!g->checked && n->diverged_at != 0 && diverged_at == 0 && noted) {
        world_fail(n->w, RUN_SAFETY, "node %u has forgotten that it has diverged", (unsigned)n->id);
    }
    if (g->rep->node.divergence.step == RGUARD_DIVERGENCE_RESYNC_REPORTED &&
        rguard__was_resynced(g->rep)) {
        world_fail(n->w, RUN_LIVENESS, "node %u re-syncs again and again", (unsigned)n->id);
    }
    g->checked = true;
    n->diverged_at = diverged_at;
}

/* A node whose only fault is its build keeps its files, however long the others contradict it. */
static void check_other_build(struct node *n)
{
    const struct rguard_divergence *d = &replica_of(n)->node.divergence;
    if (n->build != 0 && d->step >= RGUARD_DIVERGENCE_RESYNC && !n->resync_asked) {
        world_fail(n->w, RUN_SAFETY, "node %u gives up its files for another build",
                   (unsigned)n->id);
    }
}

/* A node that has a majority's other digest answers nobody. It may put off its rebuild only while it finishes a snapshot,
 * or seeks the first entry that differs. */
static void check_verdict(struct node *n)
{
    const rguard_replica *rep = replica_of(n);
    const struct rguard_agreement *a = &rep->peers.agreement;
    struct rguard_digest_replies all = {.n = 0};
    const bool may_wait = rguard__stores_snapshot(n->raft) || rep->peers.difference.asked != 0;
    if (a->index == 0 || n->on_probation || (may_wait && rguard__state_answers_nobody(rep)) ||
        !rguard__may(&rep->node, RGUARD_MAY_BEGIN) || RGUARD_TEST_OFF("agreement")) {
        return;
    }
    FOR_EACH_PEER (c, &rep->peers) {
        all.each[all.n++] = c->replies[RGUARD_FOR_AGREEMENT];
    }
    const unsigned rivals = rguard__tally(&all, a->digest).rivals;
    if (rivals > 1 && rivals > a->voters / 2 &&
        a->voters == rguard__conf_voters(&n->raft->configuration)) {
        world_fail(n->w, RUN_SAFETY, "node %u serves, and knows that it has diverged",
                   (unsigned)n->id);
    }
}

/* Checks the replica's invariants, above all those of its recovery state, between two events. */
void guarded_check(struct node *n)
{
    const rguard_replica *rep = replica_of(n);
    n->on_probation = rep->node.state.recovery != RGUARD_LADDER_SERVING;
    found_check(n);
    check_handover(n);
    check_rewind(n);
    check_stored(n);
    note_unconfirmed(n);
    check_new_snapshot(n);
    check_diverged(n);
    check_verdict(n);
    check_other_build(n);
    if (rguard__is_muted(&rep->node) == takes_part(rep)) {
        world_fail(n->w, RUN_SAFETY, "node %u is %s and %smute", (unsigned)n->id,
                   rguard_ladder_state_name(rep->node.state.recovery),
                   rguard__is_muted(&rep->node) ? "" : "not ");
    }
    /* Damage that has spread under its excuse is a fault on each member that it has reached. */
    if (rep->node.state.recovery == RGUARD_LADDER_POISONED && n->struck < 2 &&
        n->silent_errors < 2 && !n->w->damage.has_spread &&
        !(n->lied && damage_is_beyond_repair(n->w))) {
        world_fail(n->w, RUN_SAFETY, "node %u is poisoned by a single fault", (unsigned)n->id);
    }
    if (rep->node.state.recovery == RGUARD_LADDER_VIOLATED) {
        world_fail(n->w, RUN_SAFETY, "node %u is violated, and nothing was decided",
                   (unsigned)n->id);
    }
    if (rep->node.state.recovery != RGUARD_LADDER_SERVING &&
        rep->node.state.recovery != RGUARD_LADDER_BLOCKED && n->raft->state == RAFT_LEADER) {
        world_fail(n->w, RUN_SAFETY, "node %u is %s and leads", (unsigned)n->id,
                   rguard_ladder_state_name(rep->node.state.recovery));
    }
    if (!rguard__may(&rep->node, RGUARD_MAY_STORE) || rep->loop.depth != 0) {
        world_fail(n->w, RUN_SAFETY, "node %u goes on after its end", (unsigned)n->id);
    }
    check_commit_rule(n);
    check_changes(n);
}
