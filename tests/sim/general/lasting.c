/* SPDX-License-Identifier: Apache-2.0 */
/* This file has the faults that stay for good: a lost machine, a cut link, a slow engine, an old build and small
 * disks. It also says, from those faults and the members' logs alone, who must serve despite them.
 *
 * A cut link counts as a fault of the node that its step names first. */
#include "tests/sim/sim.h"

#include <raftguard/wal.h>
#include <string.h>
#include <sys/param.h>

#include "raftlog/libraft/libraft.h"
#include "wal/log/truncate.h"

/* A node that has lost data votes again once it has caught up with its leader so many times. The leader
 * has to notice it, to announce its return, and to commit that. */
#define ROUNDS_TO_VOTE 4u

static bool can_spare(const struct world *w, uint32_t nodes);

/* ---- the faults ------------------------------------------------------------------------------ */

/* Returns how large the state is, or is about to be, with two of the largest values. */
static uint64_t state_bytes(const struct world *w)
{
    uint64_t state = 0;
    for (unsigned key = 0; key < w->keys; key++) {
        const uint64_t op = model_version_at(&w->model, key, w->model.n);
        state += op != 0 ? w->history[op - 1]->len : 0;
    }
    return MAX(state, cost_state_bytes(w->cold_bytes)) + 2 * VALUE_BYTES;
}

/* Limits asks for three times the state, and one and a half budgets of log, of two segments each. The simulator's
 * segments are large beside most of its budgets, so they come on top. An engine's tables need the state twice. */
static uint64_t least_disk(const struct world *w)
{
    const uint64_t budget = cost_small_budget(w->schedule);
    return 5 * state_bytes(w) + budget * 3 / 2 + 6 * SIM_SEGMENT_BYTES;
}

/* Other files take most of each disk. They leave @room, a segment and what the next snapshot takes, and
 * at least what a node needs in all. */
static void shrink_disks(struct world *w, uint64_t room)
{
    room += SIM_SEGMENT_BYTES + 3 * state_bytes(w);
    for (struct node *n = w->nodes; n < w->nodes + w->n && w->schedule->threshold == 0; n++) {
        n->lasting.disk = MAX(sim_disk_used(n->disk) + room, least_disk(w));
        sim_disk_capacity(n->disk, n->lasting.disk);
    }
}

bool lasting_is_short(const struct node *n)
{
    return n->lasting.disk != 0 &&
           sim_disk_room(n->disk) < 2 * (SIM_SEGMENT_BYTES + state_bytes(n->w));
}

bool lasting_step(struct world *w, struct node *n, const struct step *s)
{
    struct node *other = s->arg[1] != 0 ? world_node(w, s->arg[1]) : world_leader(w);
    if (s->kind == STEP_SMALL_DISKS) {
        shrink_disks(w, s->arg[0]);
    } else if (s->kind == STEP_LOST && n != NULL) {
        n->lasting.is_lost = true;
        lasting_notice_anew(n);
        node_crash(n, DEATH_POWER, SIM_CRASH_RANDOM, 0);
        for (struct node *x = w->nodes; x < w->nodes + w->n; x++) {
            if (x != n) {
                net_path_dies(n, x);
            }
        }
    } else if (s->kind == STEP_SEVER && n != NULL && other != NULL && other != n) {
        n->lasting.severed |= 1u << other->id;
        lasting_notice_anew(n);
        net_path_dies(n, other);
    } else if (s->kind == STEP_LAG && n != NULL) {
        n->lasting.lag = cost_gap(w->schedule) * s->arg[1] / 100;
    } else if (s->kind == STEP_OLD_BUILD && n != NULL) {
        n->lasting.old_since = w->model.n + 1;
    }
    return s->kind >= STEP_LOST && s->kind <= STEP_SMALL_DISKS;
}

/* A node cannot have received a snapshot that is no newer than one which it has saved afterwards. */
bool lasting_can_read(const struct node *n, uint64_t index)
{
    return n->lasting.old_since == 0 || index < n->lasting.old_since || index <= n->lasting.saved;
}

bool lasting_are_severed(const struct node *a, const struct node *b)
{
    return ((a->lasting.severed >> b->id | b->lasting.severed >> a->id) & 1) != 0;
}

static void set_links(struct node *n, bool cut)
{
    for (uint64_t id = 1; id <= n->w->n; id++) {
        if ((n->lasting.severed >> id & 1) != 0) {
            net_wire(n->w, n->id, id)->cut = net_wire(n->w, id, n->id)->cut = cut;
        }
    }
}

void lasting_enforce(struct world *w)
{
    for (struct node *n = w->nodes; n < w->nodes + w->n; n++) {
        set_links(n, true);
        if (w->liveness_phase) {
            sim_disk_capacity(n->disk, n->lasting.disk);
        }
    }
}

static bool has_lasting_fault(const struct node *n)
{
    return n->lasting.is_lost || n->lasting.severed != 0 || n->lasting.lag != 0 ||
           n->lasting.old_since != 0;
}

bool lasting_has_fault(struct world *w)
{
    bool has = false;
    FOR_EACH_NODE (n, w) {
        has = has || has_lasting_fault(n);
    }
    return has;
}

/* Another build runs only in a new process, which inherits no history from the last one. That holds too
 * if @n is down between two restarts in place. */
static void upgrade(struct node *n)
{
    node_crash(n, DEATH_END, SIM_CRASH_ALL, 10 * MS);
    heap_next_image(n, false);
}

bool lasting_end(struct world *w)
{
    const bool had = lasting_has_fault(w);
    for (struct node *n = w->nodes; n < w->nodes + w->n; n++) {
        set_links(n, false);
        if (n->lasting.is_lost) {
            world_at(w, w->now + MS, EV_BOOT, n);
        }
        if (n->lasting.old_since != 0) {
            upgrade(n);
        }
        n->lasting = (struct lasting){.disk = n->lasting.disk};
    }
    return had;
}

/* Tells whether @n is catching up from a snapshot of @leader, or another member is and is not overdue. */
static bool fills_a_member(const struct node *leader, const struct node *n)
{
    bool fills = leader->lasting.lag != 0 && n->filled_in_term == leader->raft->current_term;
    FOR_EACH_NODE (x, n->w) {
        fills = fills || (x != n && node_up(x) && x->filled_in_term == leader->raft->current_term &&
                          n->w->now - x->filled_at <
                              bound_catch_up(n->w->schedule, n->w->model.n) + bound_lag(n->w));
    }
    return fills;
}

static void mend_link(struct node *a, struct node *b)
{
    a->lasting.severed &= ~(1u << b->id);
    b->lasting.severed &= ~(1u << a->id);
    net_wire(a->w, a->id, b->id)->cut = net_wire(a->w, b->id, a->id)->cut = false;
}

/* Tells whether each voter is cut off from some member, so that no leader can reach all of them. */
static bool each_voter_has_dead_link(struct world *w)
{
    const struct raft_configuration *members = world_members(w);
    bool each = members != NULL;
    FOR_EACH_NODE (voter, w) {
        bool has = !each || !rguard__conf_votes(members, voter->id);
        FOR_EACH_NODE (x, w) {
            has =
                has || (lasting_are_severed(voter, x) && rguard__conf_find(members, x->id) != NULL);
        }
        each = each && has;
    }
    return each;
}

bool lasting_relieve_leader(struct node *n)
{
    struct world *w = n->w;
    struct node *leader = world_leader(w);
    if (leader != NULL && lasting_are_severed(n, leader) && each_voter_has_dead_link(w) &&
        excused(w, EXCUSE_NO_BETTER_LEADER)) {
        mend_link(n, leader);
        return true;
    }
    if (leader == NULL || (leader->lasting.lag == 0 && !lasting_are_severed(n, leader)) ||
        !(w->schedule->setup.no_notice ? excused(w, EXCUSE_NO_NOTICE)
                                       : fills_a_member(leader, n) && excused(w, EXCUSE_FILLING))) {
        return false;
    }
    if (lasting_are_severed(n, leader)) {
        mend_link(n, leader);
    } else {
        leader->lasting.lag = 0;
    }
    return true;
}

/* A member accepts only those that its own log names. */
bool lasting_reconnect(struct node *n)
{
    struct node *cut = NULL;
    FOR_EACH_NODE (x, n->w) {
        if (x == n || n->raft == NULL || x->is_retired || x->lasting.is_lost ||
            !rguard__conf_votes(&n->raft->configuration, x->id)) {
            continue;
        }
        if (!lasting_are_severed(n, x)) {
            return false;
        }
        cut = x;
    }
    const struct raft_configuration *members = world_members(n->w);
    bool has_stranger = false;
    for (unsigned i = 0; cut != NULL && members != NULL && i < members->n; i++) {
        has_stranger = has_stranger ||
                       rguard__conf_find(&n->raft->configuration, members->servers[i].id) == NULL;
    }
    if (!has_stranger || !excused(n->w, EXCUSE_UNKNOWN_MEMBERS)) {
        return false;
    }
    mend_link(n, cut);
    return true;
}

/* A member stores a backlog of 64 budgets, in which an entry counts for 512 bytes more than it has on the disk. */
static bool has_full_backlog(const struct node *n)
{
    const uint64_t applied = guarded_applied(n), last = log_last(n->raft);
    return last > applied &&
           rguard__wal_distance(guarded_log(n), applied + 1, last) + (last - applied) * 512 >
               64 * n->w->schedule->trailing * UINT64_C(512);
}

static bool needs_snapshot(const struct node *n)
{
    const struct node *leader = world_leader(n->w);
    return leader != NULL && node_up(n) && n->raft != NULL &&
           log_last(n->raft) + 1 < rguard_wal_first_index(guarded_log(leader));
}

static void note_slow_member(struct node *n)
{
    if (has_full_backlog(n) || needs_snapshot(n) || n->filled_in_term != 0) {
        n->lasting.behind_at = MAX(n->lasting.behind_at, n->w->now);
    }
    /* A snapshot may also replace a backlog, and its load follows the last chunk. */
    if (guarded_receives(n)) {
        n->lasting.behind_at = n->w->now + cost_on(n, n->w->schedule->setup.load_ms * MS);
    }
}

/* A full disk is freed by a snapshot, which only the slow member may be able to confirm. A member that waits for that
 * snapshot cannot stand in for it, and neither can one that was down. */
bool lasting_needs_slow_member(struct world *w, vtime since)
{
    vtime short_at = 0;
    FOR_EACH_NODE (n, w) {
        short_at = MAX(short_at, n->lasting.short_at);
    }
    uint32_t slow = 0, waiting = 0;
    FOR_EACH_NODE (n, w) {
        waiting |= (uint32_t)(short_at >= MAX(since, 1) && needs_snapshot(n)) << n->id;
        waiting |= (uint32_t)(n->lasting.lag == 0 && n->start_ends > since) << n->id;
        const bool is_deaf = cost_on(n, n->lasting.lag) > w->election;
        const bool is_behind = MAX(n->lasting.behind_at, short_at) >= MAX(since, 1);
        slow |= (uint32_t)(n->lasting.lag != 0 && (is_deaf || is_behind)) << n->id;
    }
    return slow != 0 && !can_spare(w, slow | waiting);
}

bool lasting_needs_late_founder(struct world *w)
{
    const struct schedule *s = w->schedule;
    const bool is_by_majority = s->setup.founding == RGUARD_FOUNDING_MAJORITY;
    bool needs = false;
    FOR_EACH_NODE (n, w) {
        needs = needs || (n->id <= s->nodes && !n->has_had_vote && !lasting_can_spare(n));
    }
    return needs && is_by_majority && w->count.elections > 0;
}

bool lasting_has_unfinished_change(struct world *w)
{
    const struct raft_configuration *members = world_members(w);
    bool has = false;
    FOR_EACH_NODE (n, w) {
        const bool has_longest = n->raft != NULL && members == &n->raft->configuration;
        FOR_EACH_NODE (x, w) {
            has = has || (has_longest && !rguard__conf_votes(members, n->id) && node_up(x) &&
                          x->raft != NULL && rguard__conf_votes(&x->raft->configuration, n->id));
        }
    }
    return has && world_leader(w) == NULL;
}

/* No space is kept for a snapshot that nobody confirms or that damage spoils, nor for the copies that an
 * engine makes. */
static bool has_log_in_place_of_snapshot(const struct node *n)
{
    const struct world *w = n->w;
    const bool may_be_unconfirmed =
        n->remedies.has_state && (w->damage.n_spoiled > 0 || w->bugs.n > 0);
    return (may_be_unconfirmed || n->victim.is_chosen || w->schedule->setup.two_volumes) &&
           sim_disk_room(n->disk) < 2 * SIM_SEGMENT_BYTES;
}

/* A member that the others cannot do without gets no grant for a re-sync, and so keeps its old files too. */
static bool lacks_space_to_repair(const struct node *n)
{
    return n->damaged && node_up(n) && node_is_repairing(n) &&
           (sim_disk_room(n->disk) < SIM_SEGMENT_BYTES * 3 / 2 || !lasting_can_spare(n));
}

/* Only an operator deletes what a re-sync has set aside. */
static bool is_filled_by_quarantine(const struct node *n)
{
    const char *name;
    bool has = false;
    for (size_t i = 0; !has && (name = sim_file_name(n->disk, i)) != NULL; i++) {
        has = strncmp(name, "quarantine-", 11) == 0;
    }
    return has && sim_disk_room(n->disk) < 2 * SIM_SEGMENT_BYTES;
}

bool lasting_free_space(const struct node *late)
{
    struct world *w = late->w;
    bool frees = false;
    FOR_EACH_NODE (n, w) {
        if (n->lasting.disk != 0 && !frees) {
            frees = lacks_space_to_repair(n) || (n == late && is_filled_by_quarantine(n))
                        ? excused(w, EXCUSE_NO_SPACE)
                        : has_log_in_place_of_snapshot(n) && (n == late || !lasting_can_spare(n)) &&
                              excused(w, EXCUSE_LOG_TAKES_SPACE);
        }
    }
    for (struct node *n = w->nodes; frees && n < w->nodes + w->n; n++) {
        n->lasting.disk = 0;
        sim_disk_capacity(n->disk, 0);
    }
    return frees;
}

void lasting_print_small_disks(struct world *w)
{
    FOR_EACH_NODE (n, w) {
        if (n->lasting.disk == 0) {
            continue;
        }
        printf("disk of node %u: %llu of %llu bytes are free, for a state of %llu\n",
               (unsigned)n->id, (unsigned long long)sim_disk_room(n->disk),
               (unsigned long long)n->lasting.disk, (unsigned long long)state_bytes(w));
        const char *name;
        for (size_t i = 0, bytes = 0; (name = sim_file_name(n->disk, i)) != NULL; i++) {
            (void)sim_file(n->disk, name, &bytes);
            printf("%11zu  %s\n", bytes, name);
        }
    }
}

void lasting_notice_anew(struct node *n)
{
    n->lasting.noticed = n->w->now + MAX(5000 * MS, 5 * n->w->election);
}

bool lasting_loss_is_unnoticed(struct world *w, vtime at)
{
    bool is = false;
    FOR_EACH_NODE (n, w) {
        is = is || ((n->lasting.is_lost || n->state == NODE_BROKEN) && at < n->lasting.noticed);
    }
    return is;
}

/* A handover that was decided at the last moment takes up to an election timeout. The member then
 * stays cut off until the next handover. */
static void note_unnoticed_cuts(const struct node *leader)
{
    FOR_EACH_NODE (n, leader->w) {
        if (lasting_are_severed(n, leader)) {
            n->lasting.cut_leader_since = leader->leads_since;
        }
        const vtime noticed = MAX(n->lasting.noticed, leader->lasting.noticed);
        if (lasting_are_severed(n, leader) && leader->leads_since < noticed + n->w->election &&
            n->w->now < noticed + HANDOVER_TIMEOUTS * n->w->election) {
            n->lasting.cut_off_at = n->w->now;
        }
    }
}

bool lasting_cut_was_unnoticed(const struct node *n, vtime since)
{
    return n->lasting.cut_off_at != 0 && n->lasting.cut_off_at >= since;
}

/* ---- who must serve -------------------------------------------------------------------------- */

/* Each leader whose disk fills may hand over, in that very event, also if its disk has filled before. */
static void note_full_leader(struct node *n)
{
    const bool leads = n->raft->state == RAFT_LEADER;
    const bool is_new = (leads || n->lasting.has_led) && n->w->full_term != n->raft->current_term;
    if (is_new && lasting_is_short(n) && guarded_is_full(n)) {
        n->w->full_term = n->raft->current_term;
        n->w->full_leaders++;
    }
    n->lasting.has_led = leads;
}

void lasting_observe(struct node *n)
{
    if (!n->w->schedule->setup.is_drawn || n->raft == NULL || n->raft->configuration.n == 0 ||
        node_is_repairing(n)) {
        return;
    }
    if (n->raft->state == RAFT_LEADER) {
        note_unnoticed_cuts(n);
    }
    if (lasting_is_short(n)) {
        n->lasting.short_at = n->w->now;
    }
    note_full_leader(n);
    n->filled_in_term = log_last(n->raft) >= n->w->model.n ? 0 : n->filled_in_term;
    if (n->lasting.lag != 0) {
        note_slow_member(n);
    }
    n->lost_snapshots_in = n->boot > n->lost_snapshots_in ? 0 : n->lost_snapshots_in;
    /* A start knows nothing of a promotion that has not reached the disk. */
    const bool is_unstored = n->raft->configuration_uncommitted_index > n->raft->last_stored;
    n->was_sole_voter =
        rguard__conf_lone(&n->raft->configuration, n->id) || (n->was_sole_voter && is_unstored);
    n->has_trimmed_log |=
        rguard__snapshot_index(n->raft) != 0 && rguard_wal_first_index(guarded_log(n)) != 1;
    n->has_had_vote |= log_last(n->raft) > 1 && guarded_votes(n);
}

const struct raft_configuration *world_members(const struct world *w)
{
    const struct raft *best = NULL;
    uint64_t best_term = 0;
    for (const struct node *n = w->nodes; n < w->nodes + w->n; n++) {
        const struct raft *r = node_up(n) ? n->raft : NULL;
        if (r == NULL || r->state == RAFT_UNAVAILABLE || log_last(r) < 2) {
            continue;
        }
        const uint64_t term = rguard__log_term(r, r->last_stored);
        if (best == NULL || term > best_term ||
            (term == best_term && r->last_stored > best->last_stored)) {
            best = r;
            best_term = term;
        }
    }
    return best != NULL && best->configuration.n > 0 ? &best->configuration : NULL;
}

bool world_is_sole_voter(const struct node *n)
{
    const struct raft_configuration *members = world_members(n->w);
    /* While it is down or in repair, the others may not know yet that it has removed them. */
    const bool was = n->was_sole_voter &&
                     (members == NULL || !node_up(n) || n->raft == NULL || node_is_repairing(n));
    return was ||
           (members != NULL ? rguard__conf_lone(members, n->id) : n->w->schedule->nodes == 1);
}

/* With RGUARD_TORN_WAIT, a node that has been restarted waits as if it had lost the end of its log. */
static bool may_be_torn(const struct node *n)
{
    return n->w->schedule->setup.torn_wait && n->boot > 1;
}

/* Returns true if a fault may have taken data from @n. A node that was empty when the others
 * founded the cluster cannot know that it has lost none. */
static bool is_hit(const struct node *n)
{
    const struct world *w = n->w;
    /* A founder whose list was corrected may have to join as an empty node. */
    return n->was_mistyped || n->damaged || n->emptied || n->lied || damage_has_reached(n) ||
           n->remedies.is_struck || schedule_has(w->schedule, STEP_RESYNC) ||
           (w->count.elections > 0 && !n->has_had_vote);
}

/* A node that lacks only a state has lost nothing: its log is what the others need of it, with
 * the header of a snapshot. The replica is asked only whether it has yet to recover from a fault that has
 * really hit it, and lasting_judge_votes() limits how long it may say so. */
static bool has_lost_data(const struct node *n)
{
    if (!node_up(n) || n->raft == NULL) {
        return n->state == NODE_BROKEN;
    }
    if (!is_hit(n) && !may_be_torn(n)) {
        return false;
    }
    return node_is_repairing(n) ? !guarded_has_log(n) || n->lost_snapshots_in != 0 ||
                                      n->repair.discarded || may_be_torn(n)
                                : !guarded_votes(n);
}

/* Tells whether each voter but @n runs, has no lasting fault, and has lost nothing. A member that lags goes by
 * an older list of the voters than the cluster's. */
static bool has_all_other_voters(const struct node *n)
{
    const struct raft_configuration *members = world_members(n->w);
    for (const struct node *x = n->w->nodes; x < n->w->nodes + n->w->n; x++) {
        const bool votes = members == NULL || rguard__conf_votes(members, x->id) ||
                           (n->raft != NULL && rguard__conf_votes(&n->raft->configuration, x->id));
        if (x != n && votes && (!node_up(x) || has_lasting_fault(x) || is_hit(x))) {
            return false;
        }
    }
    return true;
}

/* A node that only may have lost the end of its log learns from the other voters that it has not. */
static bool needs_majority_to_vote(const struct node *n)
{
    return has_lost_data(n) && (n->state == NODE_BROKEN || is_hit(n) || !has_all_other_voters(n));
}

/* The others cannot tell that a replica has diverged unless a majority has the right digest. */
static bool is_intact(const struct node *n)
{
    return !has_lasting_fault(n) && !needs_majority_to_vote(n) &&
           (n->wrong_since == 0 || !world_compares_digests(n->w)) && n->diverged_at == 0;
}

void lasting_judge_votes(struct world *w)
{
    const struct node *leader = world_leader(w);
    FOR_EACH_NODE (n, w) {
        struct following *f = &n->following;
        const uint64_t term = leader != NULL ? leader->raft->current_term : 0;
        const bool follows = leader != NULL && node_up(n) && n->raft != NULL &&
                             n->raft->current_term == term && !node_is_repairing(n) &&
                             lasting_must_serve(n) && !guarded_votes(n);
        if (!follows || f->boot != n->boot || f->term != term ||
            (f->rounds > 0 && n->filled_at > f->at)) {
            *f = (struct following){.boot = n->boot, .term = term};
        } else if (f->rounds == 0 ||
                   (guarded_applied(n) > f->index && w->now - f->at >= w->election)) {
            *f = (struct following){n->boot, term, log_last(leader->raft), w->now, f->rounds + 1};
        }
        if (f->rounds > ROUNDS_TO_VOTE) {
            world_fail(w, RUN_LIVENESS, "node %u keeps up with its leader, and still does not vote",
                       (unsigned)n->id);
        }
    }
}

static bool has_intact_majority(const struct world *w, const struct raft_configuration *members)
{
    unsigned intact = 0;
    for (const struct node *n = w->nodes; n < w->nodes + w->n; n++) {
        intact += is_intact(n) && (members == NULL || rguard__conf_votes(members, n->id));
    }
    return members != NULL ? rguard__is_majority(members, intact) : intact == w->n;
}

/* Until some node knows the members, a cluster needs all of them: to be founded, or to say who they
 * are. A change that only members with a lasting fault have stored does not help the others. */
bool lasting_has_majority(const struct world *w)
{
    const struct raft_configuration *members = world_members(w);
    bool is_known = members == NULL;
    for (const struct node *n = w->nodes; !is_known && n < w->nodes + w->n; n++) {
        const bool has_log = node_up(n) && n->raft != NULL && n->raft->configuration.n > 0;
        is_known = is_intact(n) && rguard__conf_votes(members, n->id) &&
                   (!has_log || has_intact_majority(w, &n->raft->configuration));
    }
    return has_intact_majority(w, members) && is_known;
}

/* Tells whether a majority of the voters can store entries and reach each other without the bit set of @nodes. */
static bool can_spare(const struct world *w, uint32_t nodes)
{
    const struct raft_configuration *members = world_members(w);
    unsigned others = 0;
    for (const struct node *x = w->nodes; members != NULL && x < w->nodes + w->n; x++) {
        others += (nodes >> x->id & 1) == 0 && node_up(x) && x->lasting.severed == 0 &&
                  x->lasting.old_since == 0 && !has_lost_data(x) && x->wrong_since == 0 &&
                  !(x->resync_asked && node_is_repairing(x)) && rguard__conf_votes(members, x->id);
    }
    return members != NULL && rguard__is_majority(members, others);
}

bool lasting_can_spare(const struct node *n)
{
    return can_spare(n->w, 1u << n->id);
}

/* Tells whether @n is cut off from each peer whose snapshots no step has damaged. */
static bool reaches_only_victims(const struct node *n)
{
    bool only = true, is_cut = false;
    for (const struct node *x = n->w->nodes; only && x < n->w->nodes + n->w->n; x++) {
        const bool is_away = lasting_are_severed(n, x) || x->lasting.is_lost;
        is_cut = is_cut || is_away;
        only = x == n || is_away || damage_may_be_sent(x);
    }
    return only && is_cut;
}

bool lasting_reach_intact_source(const struct node *late)
{
    bool needs = false;
    FOR_EACH_NODE (n, late->w) {
        const bool has_refused = n->refused_in == n->boot;
        const bool holds_up = (has_refused || !n->remedies.has_state) && !lasting_can_spare(n);
        needs = needs || (((n == late && has_refused) || holds_up) && reaches_only_victims(n));
    }
    return needs && excused(late->w, EXCUSE_DAMAGED_SOURCE) && lasting_end(late->w);
}

bool lasting_must_serve(const struct node *n)
{
    const struct raft_configuration *members = world_members(n->w);
    const struct raft_server *own = members != NULL ? rguard__conf_find(members, n->id) : NULL;
    if (n->state == NODE_BROKEN || n->lasting.is_lost || n->lasting.lag != 0 ||
        n->lasting.old_since != 0 ||
        (members != NULL && (own == NULL || own->role == RAFT_SPARE))) {
        return false;
    }
    for (const struct node *x = n->w->nodes; x < n->w->nodes + n->w->n; x++) {
        if ((n->lasting.severed >> x->id & 1) != 0 && !has_lasting_fault(x)) {
            return false;
        }
    }
    return true;
}
