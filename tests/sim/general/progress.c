/* SPDX-License-Identifier: Apache-2.0 */
/* The progress phase follows the faults. The lasting faults stay (lasting.c), all others end, and each
 * member has a caller who goes on writing and reading.
 *
 *     recovery   each member that must serve answers its caller, catches up, and has the right digest
 *     trials     the `then_` steps of the schedule, one after the other
 *     the end    rot is found, and each member gives its caller every key
 *
 * The bound of a recovery follows from the faults that have struck, and after the first one each call has a
 * bound too (costs.c). That bound is waived until the next recovery has ended if latent damage comes to
 * light, or if no majority can be left. Each waiver is counted.
 *
 * Invariant: a verdict rests on what callers see and on the model, and never on a replica's reason for
 * waiting.
 *
 * @source TigerBeetle: Simulation Testing For Liveness (2023) */
#include "tests/sim/sim.h"

#include <string.h>
#include <sys/param.h>

#include "raftlog/libraft/libraft.h"

#define IN_MS(time) ((unsigned long long)((time) / MS))

/* A leader hands over to a preferred member after so many election timeouts. The manual lets that
 * double, up to MOST_DOUBLINGS times, whenever that member has failed. */
#define PRIORITY_TIMEOUTS 5u
#define MOST_DOUBLINGS    6u

/* After deadly queries, a member holds its queries back for at most so many election timeouts. */
#define HOLD_TIMEOUTS 60u

/* A member that closes while callers wait applies its backlog for up to this long. */
#define CLOSING (5000 * MS)

/* A follower applies a backlog that takes up to this long, rather than load a snapshot. */
#define BACKLOG (5000 * MS)

/* A process that keeps restarting pauses for up to ten seconds each time. */
#define LONGEST_RESTART (12000 * MS)

struct phase
{
    struct world *w;
    /* A call may take this long; 0 means any time. */
    vtime answer;
    /* Damage was latent when the trial began, and there had been so many alarms. */
    bool has_latent_damage;
    unsigned alarms;
    /* True in the first recovery, and once latent damage has come to light since the last. */
    bool follows_faults;
    /* The callers had seen these two entries at the last samples, which are an election timeout
     * apart. */
    uint64_t acked_before, acked_lately;
    vtime sampled;
};

static const struct schedule *schedule_of(const struct phase *p)
{
    return p->w->schedule;
}

static void waive(struct phase *p, enum waiver why)
{
    p->w->count.waivers[why] |= p->answer != 0;
    p->answer = 0;
}

/* ---- what holds at every moment -------------------------------------------------------------- */

/* A loop may finish the entry that it has begun, and a slice of a tenth of the election timeout before
 * it and after it. */
void progress_judge_loop(struct node *n)
{
    const struct world *w = n->w;
    const vtime entry = cost_on(n, w->schedule->setup.apply_us * US + n->lasting.lag);
    if (n->busy <= n->longest_call + 2 * entry + w->election / 2) {
        return;
    }
    if (world_is_sole_voter(n) && excused(n->w, EXCUSE_SOLE_VOTER)) {
        return;
    }
    if (guarded_is_closing(n) && (n->has_led || n->has_closed_on_callers) &&
        n->busy <= n->longest_call + CLOSING && excused(n->w, EXCUSE_CLOSING_LEADER)) {
        return;
    }
    if (w->schedule->setup.policy == POLICY_REWIND &&
        (n->met_damage || n->victim.wrong_saves > 0) &&
        n->busy <= 2 * n->longest_call + w->election / 2 &&
        excused(n->w, EXCUSE_RELOAD_AFTER_SAVE)) {
        return;
    }
    world_fail(n->w, RUN_LIVENESS,
               "node %u is deaf for %llu ms, and its engine's longest call takes %llu",
               (unsigned)n->id, IN_MS(n->busy), IN_MS(n->longest_call));
}

/* Tells whether the lead has been given up since the time @since, while some member cannot read new snapshots. */
static bool makes_way_for_old_build(struct world *w, vtime since)
{
    bool has_old_build = false;
    FOR_EACH_NODE (n, w) {
        has_old_build = has_old_build || n->lasting.old_since != 0;
    }
    return has_old_build && (world_leader(w) == NULL || w->elected_at > since);
}

/* Returns true if @n, which has waited since the time @since, has missed a bound only for want of a handover.
 * The rest of the trial then has only the bound of a recovery. */
static bool lacks_handover(struct phase *p, struct node *n, vtime since)
{
    const struct node *leader = world_leader(p->w);
    const bool leader_replays = leader != NULL && guarded_applied(leader) < p->acked_before;
    const bool lacks = ((leader_replays || makes_way_for_old_build(p->w, since)) &&
                        schedule_of(p)->setup.no_notice && excused(p->w, EXCUSE_NO_NOTICE)) ||
                       lasting_relieve_leader(n) || lasting_reconnect(n) ||
                       (n->refused_in == n->boot && lasting_reach_intact_source(n)) ||
                       (limit_keeps_apart(n) && excused(p->w, EXCUSE_WRONG_ADDRESS)) ||
                       (lasting_cut_was_unnoticed(n, since) && excused(p->w, EXCUSE_UNNOTICED_CUT));
    if (lacks) {
        waive(p, WAIVER_NO_HANDOVER);
    }
    return lacks;
}

/* Ends the lasting faults if they leave no intact majority, and returns true if so. Call it only after a
 * missed bound. */
static bool restores_majority(struct phase *p)
{
    struct world *w = p->w;
    if (lasting_has_majority(w) || !lasting_has_fault(w) || !excused(w, EXCUSE_NO_MAJORITY)) {
        return false;
    }
    waive(p, WAIVER_NO_MAJORITY);
    return lasting_end(w);
}

/* Returns true if @n has missed a bound for want of an intact majority. The rest of the trial then has only the
 * bound of a recovery. */
static bool lacks_majority(struct phase *p, const struct node *n)
{
    struct world *w = p->w;
    const bool lacks =
        lasting_free_space(n) || restores_majority(p) ||
        (lasting_has_majority(w) &&
         lasting_needs_slow_member(w, w->now - MIN(w->now, p->answer + bound_lag(w))) &&
         excused(w, EXCUSE_SLOW_MAJORITY) && lasting_end(w));
    if (lacks) {
        waive(p, WAIVER_NO_MAJORITY);
    }
    return lacks;
}

/* Returns true if a bound was missed because the members hold their queries back, while a voter is slow or cut off, or
 * has been down since the time @since. */
static bool holds_queries(struct phase *p, vtime since)
{
    struct world *w = p->w;
    bool has_absentee = lasting_has_fault(w);
    const struct raft_configuration *members = world_members(w);
    FOR_EACH_NODE (n, w) {
        const bool votes = members == NULL || rguard__conf_votes(members, n->id);
        has_absentee = has_absentee || (votes && (!node_up(n) || n->start_ends > since));
    }
    const bool holds = w->shared.ends_by_query > 1 &&
                       w->now < w->shared.query_end + HOLD_TIMEOUTS * w->election + p->answer &&
                       has_absentee && excused(w, EXCUSE_HELD_QUERIES);
    if (holds) {
        p->follows_faults = true;
        waive(p, WAIVER_LATENT_FAULT);
    }
    return holds;
}

/* Returns true if a stated limit explains why @n, which has waited since the time @since, has missed a bound. */
static bool may_be_late(struct phase *p, struct node *n, vtime since)
{
    return lacks_handover(p, n, since) || lacks_majority(p, n) || holds_queries(p, since);
}

/* Returns when the call is late that the caller of @n has first made at the time @since. It may have been sent on
 * to a former leader, whose start blocks. A leader that is elected with a dead link needs an election timeout to
 * notice that, and its successor may need one to be ready. */
static vtime deadline(const struct phase *p, const struct node *n, vtime since)
{
    struct world *w = p->w;
    const vtime from = MAX(since, n->caller.start_ends);
    const vtime elected = MIN(n->lasting.cut_leader_since, from);
    return (elected != 0 ? MAX(from, elected + 2 * w->election) : from) + p->answer + bound_lag(w) +
           bound_first_writes(w, since);
}

/* Lets a tenth of an election timeout pass. Returns false if the run is over. */
static bool look(struct phase *p)
{
    struct world *w = p->w;
    world_run_until(w, w->now + w->election / 10);
    world_restart_fixed(w);
    lasting_judge_votes(w);
    if (p->has_latent_damage && w->alarms != p->alarms) {
        p->follows_faults = true;
        waive(p, WAIVER_LATENT_FAULT);
    }
    if (w->now - p->sampled >= w->election) {
        p->acked_before = p->acked_lately;
        p->acked_lately = w->model.acked;
        p->sampled = w->now;
    }
    FOR_EACH_NODE (n, w) {
        const vtime since = n->caller.waits_since;
        p->follows_faults |= p->has_latent_damage && n->wrong_since != 0;
        if (p->answer != 0 && since != 0 && w->now > deadline(p, n, since) &&
            !n->caller.is_excused && lasting_must_serve(n) && !may_be_late(p, n, since)) {
            world_fail(w, RUN_LIVENESS, "node %u does not answer its caller within %llu ms",
                       (unsigned)n->id, IN_MS(p->answer));
        }
    }
    return !w->over;
}

/* ---- recovery -------------------------------------------------------------------------------- */

/* Returns what @n lacks to count as recovered since the time @since, or NULL. */
static const char *lack(const struct phase *p, const struct node *n, vtime since)
{
    if (n->caller.wrote < since) {
        return "answer its caller";
    }
    if (!node_up(n) || n->raft == NULL || node_is_repairing(n) || guarded_provisional(n) ||
        guarded_applied(n) < p->acked_before || p->acked_before == 0) {
        return "catch up";
    }
    if (n->wrong_since != 0 && world_compares_digests(p->w)) {
        return "get a right state";
    }
    if (save_bug_is_open(n)) {
        return "repeat the snapshot that has crashed";
    }
    if (spared_owes_rebuild(n)) {
        return "rebuild the database that it has kept twice";
    }
    return n->caller.unread != 0 ? "give every key to its caller" : NULL;
}

/* Returns a member that must serve and lacks something, or NULL. */
static struct node *straggler(const struct phase *p, vtime since)
{
    FOR_EACH_NODE (n, p->w) {
        if (lack(p, n, since) != NULL && lasting_must_serve(n)) {
            return n;
        }
    }
    return NULL;
}

/* A member's caller may have had its answer just before that member was blocked, or began to take a snapshot
 * from a peer. A slow member may still be starting, reloading or closing, and a link may be down. A trial must not be held to its bounds for that. */
static bool has_busy_member(struct world *w)
{
    bool has = w->now <= w->redialed_at;
    FOR_EACH_NODE (n, w) {
        const bool runs = node_up(n) && n->raft != NULL;
        const vtime slice = w->election / 2 + 2 * cost_on(n, n->lasting.lag);
        has = has || (node_up(n) && n->start_ends > w->now) ||
              (runs && (node_free(n) > w->now + slice || guarded_is_closing(n))) ||
              (runs && lasting_must_serve(n) &&
               (guarded_receives(n) || strcmp(guarded_state(n), "blocked") == 0));
    }
    return has;
}

static bool has_restarting_member(struct world *w)
{
    bool has = false;
    FOR_EACH_NODE (n, w) {
        has = has || (n->state == NODE_DOWN && lasting_must_serve(n));
    }
    return has;
}

static bool has_no_member(struct world *w)
{
    bool none = true;
    FOR_EACH_NODE (n, w) {
        none = none && !lasting_must_serve(n);
    }
    return none;
}

/* Tells whether some member has answered a write that its caller has made since the time @since. */
static bool has_answered(struct world *w, vtime since)
{
    bool has = false;
    FOR_EACH_NODE (n, w) {
        has = has || n->caller.wrote >= since;
    }
    return has;
}

/* Returns true if a stated limit explains what @n lacks: its own damage, or that of a voter without
 * which there is no majority. */
static bool may_stay_out(const struct phase *p, struct node *n, vtime since)
{
    FOR_EACH_NODE (x, p->w) {
        if ((x == n || !lasting_can_spare(x)) && lack(p, x, since) != NULL &&
            damage_leaves_no_source(x)) {
            return excused(p->w, EXCUSE_NO_PEER);
        }
    }
    bool may = limit_keeps_out(n);
    FOR_EACH_NODE (x, p->w) {
        may = may || (!lasting_can_spare(x) && lack(p, x, since) != NULL && limit_keeps_out(x));
    }
    return may;
}

/* Ends the run, because the cluster has not recovered in @bound. Each straggler needs an excuse. */
static void give_up(struct phase *p, vtime since, vtime bound)
{
    struct world *w = p->w;
    struct node *late = NULL;
    bool is_excused = false, has_wrong_member = false;
    FOR_EACH_NODE (n, w) {
        has_wrong_member = has_wrong_member || n->wrong_since != 0 || n->diverged_at != 0;
        if (late == NULL && lack(p, n, since) != NULL && lasting_must_serve(n)) {
            is_excused = may_stay_out(p, n, since);
            late = is_excused ? NULL : n;
        }
    }
    is_excused =
        is_excused || (!lasting_has_majority(w) &&
                       excused(w, has_wrong_member ? EXCUSE_UNDECIDED : EXCUSE_NO_MAJORITY));
    if (is_excused) {
        w->count.unavailable++;
        w->over = true;
    } else if (late != NULL) {
        world_fail(w, RUN_LIVENESS, "node %u does not %s in %llu ms of recovery",
                   (unsigned)late->id, lack(p, late, since), IN_MS(bound));
    } else {
        world_fail(w, RUN_LIVENESS, "%s in %llu ms",
                   w->task.stage == TASK_NONE && operator_finds_wrong_address(w) == NULL
                       ? "the members do not come to rest"
                       : "the operator's task is not done",
                   IN_MS(bound));
    }
}

/* The operator does what a stated limit asks for, for a member that has not recovered since the time @since.
 * Returns true if there was anything. */
static bool help(const struct phase *p, vtime since)
{
    FOR_EACH_NODE (n, p->w) {
        if (lack(p, n, since) != NULL && lasting_must_serve(n) &&
            (lasting_relieve_leader(n) || lasting_reconnect(n) || lasting_reach_intact_source(n) ||
             limit_ends_lasting_faults(n) || lasting_free_space(n) || operator_empties_founder(n) ||
             bug_fix_if_hidden(p->w) || bug_fix_if_unconfirmed(n))) {
            return true;
        }
    }
    return false;
}

/* Waits until the operator is done, and every member that must serve does. Nobody helps before the
 * bound has passed. */
static void recover(struct phase *p)
{
    struct world *w = p->w;
    const vtime began = w->now;
    /* Each member catches up in its turn of a rolling restart. */
    const unsigned turns = w->task.stage == TASK_NONE      ? 1
                           : w->task.stage == TASK_REPLACE ? 2
                                                           : 1 + w->n;
    vtime since = began, from = began, bound = turns * bound_recovery(w, p->follows_faults);
    bool awaits_verdict = false;
    /* A call of the engine that was slowed by a fault may outlast that fault. */
    FOR_EACH_NODE (n, w) {
        from = node_up(n) ? MAX(from, node_free(n)) : from;
    }
    for (bool knew_faults = p->follows_faults; look(p); knew_faults = p->follows_faults) {
        bound = p->follows_faults && !knew_faults ? turns * bound_recovery(w, true) : bound;
        /* Without handover messages the operator cannot choose a leader. */
        const bool has_task =
            w->task.stage != TASK_NONE ||
            (!w->schedule->setup.no_notice && operator_finds_wrong_address(w) != NULL);
        since = has_task ? w->now : since;
        if (!awaits_verdict && !has_task && straggler(p, since) == NULL && !has_no_member(w) &&
            !has_busy_member(w)) {
            w->count.liveness_ms = MAX(w->count.liveness_ms, (w->now - began) / MS);
            break;
        }
        /* No bound applies if every member has a lasting fault. Once one has served all the same, the run
         * goes on without those faults. */
        if (has_no_member(w) && has_answered(w, began) && lasting_end(w)) {
            waive(p, WAIVER_NO_MAJORITY);
            from = w->now;
        }
        from = MAX(from, w->bugs.helped_at);
        const vtime judged = w->task.stage != TASK_NONE ? from + bound / 2 : since;
        /* Why a member keeps restarting shows only while it runs, so the verdict may wait for that. */
        awaits_verdict = w->now > from + bound && w->now <= from + bound + LONGEST_RESTART &&
                         has_restarting_member(w);
        if (w->now <= from + bound || awaits_verdict) {
            continue;
        }
        if (restores_majority(p) || help(p, judged) || holds_queries(p, w->now)) {
            from = w->now;
        } else if (!limit_hides_dead_link(w)) {
            give_up(p, judged, bound);
        }
    }
    FOR_EACH_NODE (n, w) {
        n->caller.is_excused = !lasting_must_serve(n); /* It has yet to catch up, if it is added. */
        n->caller.waits_since = n->caller.waits_since != 0 ? w->now : 0;
    }
    p->answer = bound_answer(w->schedule);
    p->follows_faults = false;
    p->has_latent_damage = damage_may_be_latent(w) || spared_may_yet_rebuild(w);
    p->alarms = w->alarms;
}

/* ---- trials ---------------------------------------------------------------------------------- */

static void pass(struct phase *p, vtime time)
{
    for (const vtime end = p->w->now + time; p->w->now < end && look(p);) {
    }
}

/* Returns the one member that is preferred to all others, if it is healthy and can lead. One
 * that is cut off from a member must not get the lead by choice. */
static struct node *preferred(struct world *w)
{
    struct node *best = w->nodes;
    bool is_alone = true;
    FOR_EACH_NODE (n, w) {
        is_alone = n == best
                       ? is_alone
                       : n->priority > best->priority || (is_alone && n->priority < best->priority);
        best = n->priority > best->priority ? n : best;
    }
    FOR_EACH_NODE (n, w) {
        is_alone = is_alone && (n->lasting.severed >> best->id & 1) == 0;
    }
    const struct raft_configuration *members = world_members(w);
    return is_alone && w->n > 1 && !w->schedule->setup.no_notice && members != NULL &&
                   rguard__conf_votes(members, best->id) && lasting_must_serve(best) &&
                   best->lasting.severed == 0 && best->lasting.disk == 0
               ? best
               : NULL;
}

/* Returns for how long a preferred member may go without the lead each time that it lacks it. Each
 * earlier handover to a preferred member may have failed. */
static vtime bound_without_lead(const struct world *w)
{
    const uint64_t failures = MIN(w->preferences, MOST_DOUBLINGS);
    return (PRIORITY_TIMEOUTS * w->election << failures) + 2 * w->election +
           3 * w->n * cost_blocking_save(w->schedule);
}

/* Counts the saves that have blocked a loop, or have freed a disk that was nearly full, and the full disks of leaders. */
static unsigned costly_saves(struct world *w)
{
    unsigned saves = w->full_leaders;
    FOR_EACH_NODE (n, w) {
        saves += cost_blocking_save(w->schedule) > 0 ? n->blocking_saves : n->short_saves;
    }
    return saves;
}

/* Tells whether @n has been elected since the time @since with a backlog of over a quarter of an election timeout. */
static bool was_elected_in_replay(const struct node *n, vtime since)
{
    const vtime entry = cost_on(n, n->w->schedule->setup.apply_us * US);
    return n->leads_since >= since && n->backlog_when_elected * entry > n->w->election / 4;
}

/* Each such snapshot may cost a handover, and so may the way back to each preferred member. One
 * of either may have been under way already. A leader also hands over if it is cut off from a member, slow or
 * short of space, and if a member cannot load its snapshots. The first one may still replay its log. */
static void judge_rest(struct world *w, vtime since, uint64_t elections, unsigned saves)
{
    unsigned ranks = 0, unfit = 0, returns = 0;
    bool replays = false;
    FOR_EACH_NODE (n, w) {
        replays = replays || (was_elected_in_replay(n, since) && n != world_leader(w));
        saves += guarded_awaits_turn(n); /* Its handover has come first. */
        ranks += n->priority != 0;
        unfit += (unsigned)((n->lasting.severed != 0) + (n->lasting.lag != 0) +
                            (n->lasting.short_at >= since) + (n->lasting.old_since != 0));
        returns += n->priority != 0 && n->lasting.lag != 0 ? MOST_DOUBLINGS : 0;
    }
    const unsigned most = (saves + 1) * (1 + ranks) + unfit + replays;
    if (elections > most &&
        !(lasting_needs_slow_member(w, since) && excused(w, EXCUSE_SLOW_MAJORITY)) &&
        !(elections == most + 1 && lasting_loss_is_unnoticed(w, since) &&
          excused(w, EXCUSE_UNNOTICED_CUT)) &&
        !(elections == most + 1 && w->late_candidate_at >= since &&
          excused(w, EXCUSE_LATE_CANDIDATE)) &&
        (elections > most + 2 * returns || !excused(w, EXCUSE_SLOW_PREFERRED))) {
        world_fail(w, RUN_LIVENESS, "leadership does not come to rest: %u leaders for %u snapshots",
                   (unsigned)elections, saves);
    }
}

/* A snapshot that copies is due when the log has grown by more than half of the state. The blocks
 * of the disk count for that, of which an entry takes at most one more than it fills. */
static void judge_copies(struct world *w, uint64_t entries)
{
    const struct schedule *s = w->schedule;
    const uint64_t state = cost_state_bytes(s->setup.cold_bytes) + 2 * VALUE_BYTES;
    const uint64_t entry = cost_entry_bytes(s) + BLOCK_BYTES;
    FOR_EACH_NODE (n, w) {
        if (s->threshold == 0 && n->lasting.disk == 0 &&
            n->copied_bytes > 2 * state + 8 * entries * entry) {
            world_fail(w, RUN_LIVENESS, "node %u copies %llu bytes of tables for %llu entries",
                       (unsigned)n->id, (unsigned long long)n->copied_bytes,
                       (unsigned long long)entries);
        }
    }
}

/* Nothing happens for @time but the load. A preferred member may lack the lead at first, and after each
 * snapshot that blocks it. */
static void try_rest(struct phase *p, vtime time)
{
    struct world *w = p->w;
    const vtime end = w->now + time, bound = bound_without_lead(w);
    const uint64_t elections = w->count.elections, entries = w->model.n;
    const unsigned saves = costly_saves(w);
    const struct node *best = p->answer != 0 ? preferred(w) : NULL;
    const unsigned own_saves = best != NULL ? best->blocking_saves : 0;
    /* It has lacked the lead for so long in all, and for so long without a stated limit. */
    vtime without = 0, unexplained = 0;
    enum excuse limit = EXCUSE_NO_HANDOVER;
    FOR_EACH_NODE (n, w) {
        n->copied_bytes = 0;
    }
    for (vtime last = w->now; w->now < end && look(p); last = w->now) {
        if (best == NULL || world_leader(w) == best || p->answer == 0) {
            continue;
        }
        const vtime most = 3 * p->answer + (1 + best->blocking_saves - own_saves) * bound;
        without += w->now - last;
        unexplained += limit_keeps_lead(w, &limit) ? 0 : w->now - last;
        if (without > most && (unexplained > most || !excused(w, limit))) {
            world_fail(w, RUN_LIVENESS,
                       "node %u is preferred, and lacks the lead for %llu ms and %u snapshots",
                       (unsigned)best->id, IN_MS(without), best->blocking_saves - own_saves);
        }
    }
    if (p->answer != 0) {
        judge_rest(w, end - time, w->count.elections - elections, costly_saves(w) - saves);
        judge_copies(w, w->model.n - entries);
    }
}

/* Waits until @n, which has just been started, has caught up. It needs the cheaper of two things: its
 * own snapshot and the log after that, or the leader's. @own is the index of its own. */
static void await_member(struct phase *p, struct node *n, uint64_t own)
{
    struct world *w = p->w;
    const struct node *leader = world_leader(w);
    const uint64_t theirs = leader != NULL ? rguard__snapshot_index(leader->raft) : 0;
    /* A slow leader delays each of the exchanges with which a member joins it. */
    const vtime lag = leader != NULL && leader->lasting.lag != 0 ? bound_lag(w) : 0;
    const vtime began = w->now,
                bound = lag + bound_catch_up(w->schedule, w->model.n - MAX(own, theirs));
    const vtime by_log = lag + bound_catch_up(w->schedule, w->model.n - own);
    const vtime replay_bound = MIN(by_log, bound + BACKLOG);
    n->caller.is_excused = true;
    /* Damage that has only now changed the digest has the bound of a recovery. */
    while (p->answer != 0 && look(p) && lack(p, n, began) != NULL && lasting_must_serve(n) &&
           !(p->follows_faults && n->wrong_since != 0)) {
        /* The pauses that the caller makes between its calls are not held against the member. */
        const vtime since = n->caller.waits_since;
        const char *lacks =
            since != 0 && since + p->answer < w->now ? lack(p, n, began) : lack(p, n, 0);
        if (w->now - began > bound && p->answer != 0 && lacks != NULL &&
            !(w->now - began <= replay_bound && excused(w, EXCUSE_REPLAYS)) &&
            !may_be_late(p, n, began)) {
            world_fail(w, RUN_LIVENESS, "node %u is back, and does not %s within %llu ms",
                       (unsigned)n->id, lacks, IN_MS(bound));
        }
    }
}

/* Without handover messages an election waits for its timeout, and its votes may be split. */
static void try_kill(struct phase *p)
{
    struct world *w = p->w;
    struct node *leader = world_leader(w);
    if (leader == NULL) {
        return;
    }
    const vtime killed = w->now, answer = p->answer;
    const uint64_t own = rguard__snapshot_index(leader->raft), elections = w->count.elections;
    const unsigned saves = costly_saves(w);
    const bool goes_on = answer != 0 && lasting_can_spare(leader);
    watchdog_fire(leader);
    node_crash(leader, DEATH_END, SIM_CRASH_ALL, 0);
    leader->caller.is_excused = true;
    p->answer += answer != 0 ? (w->schedule->setup.no_notice ? 8 : 1) * w->election : 0;
    if (!goes_on) {
        waive(p, WAIVER_NO_MAJORITY);
    }
    for (bool waits = goes_on; waits && look(p) && p->answer != 0;) {
        waits = false;
        FOR_EACH_NODE (n, w) {
            waits = waits || (n != leader && n->caller.wrote < killed && lasting_must_serve(n));
        }
    }
    if (w->over) {
        return;
    }
    if (goes_on && p->answer != 0) {
        judge_rest(w, killed, w->count.elections - elections, costly_saves(w) - saves);
    }
    node_boot(leader);
    await_member(p, leader, own);
}

/* The member @n is stopped for @time. If it @is_emptied, it comes back with a new disk. */
static void try_absence(struct phase *p, struct node *n, vtime time, bool is_emptied)
{
    struct world *w = p->w;
    if (n == NULL || !node_up(n) || n->raft == NULL || !lasting_must_serve(n) ||
        !lasting_can_spare(n)) {
        return;
    }
    const uint64_t own = is_emptied ? 0 : rguard__snapshot_index(n->raft);
    const vtime answer = p->answer;
    n->caller.is_excused = true;
    p->answer += answer != 0 && w->schedule->setup.no_notice ? 8 * w->election : 0;
    const uint32_t boot = n->boot;
    node_stop(n, NEVER);
    pass(p, time + w->election);
    for (const vtime limit = w->now + bound_recovery(w, true);
         node_up(n) && n->boot == boot && look(p);) {
        if (w->now > limit) {
            world_fail(w, RUN_LIVENESS, "node %u does not stop", (unsigned)n->id);
        }
    }
    if (w->over) {
        return;
    }
    if (is_emptied) {
        directory_step(w, n, &(struct step){.kind = STEP_EMPTY});
        lasting_enforce(w);
    }
    node_boot(n);
    await_member(p, n, own);
}

/* The new machine must have caught up before the old one can be removed. */
static void try_replacement(struct phase *p, struct node *n)
{
    struct world *w = p->w;
    if (n == NULL || !operator_replace(n)) {
        return;
    }
    struct node *by = world_node(w, w->task.by);
    const vtime began = w->now, bound = 2 * bound_catch_up(w->schedule, w->model.n);
    n->caller.is_excused = by->caller.is_excused = true;
    p->answer += p->answer != 0 && w->schedule->setup.no_notice ? 8 * w->election : 0;
    while (p->answer != 0 && w->task.stage != TASK_NONE && look(p)) {
        /* The leader that has held it up may be gone by the time that the removal is due too. */
        if (w->now - began > bound && p->answer != 0 && !may_be_late(p, by, began) &&
            w->now - began > bound + 8 * w->election) {
            world_fail(w, RUN_LIVENESS, "node %u is new, and does not catch up within %llu ms",
                       (unsigned)by->id, IN_MS(bound));
        }
    }
}

/* The operator stops a member only if the others can do without it, except in a cluster of one or two voters.
 * Each stop of a leader may cost an election. */
static void try_restarts(struct phase *p)
{
    struct world *w = p->w;
    const struct raft_configuration *members = world_members(w);
    operator_restart_all(w);
    p->answer += p->answer != 0 ? (w->schedule->setup.no_notice ? 8 : 1) * w->election : 0;
    if (members == NULL || rguard__conf_voters(members) <= 2) {
        waive(p, WAIVER_NO_MAJORITY);
    }
    while (p->answer != 0 && w->task.stage != TASK_NONE && look(p)) {
        struct node *n = w->task.stage == TASK_AWAIT_READY ? world_node(w, w->task.id) : NULL;
        if (n != NULL && !n->caller.is_excused) {
            await_member(p, n, n->raft != NULL ? rguard__snapshot_index(n->raft) : 0);
        }
    }
}

static void try(struct phase *p, const struct step *s)
{
    struct world *w = p->w;
    struct node *n = s->arg[0] != 0 ? world_node(w, s->arg[0]) : world_leader(w);
    if (w->verbose) {
        char text[160];
        step_text(s, text, sizeof text);
        printf("%11.3f  ---- %s\n", (double)w->now / (double)MS, text);
    }
    if (s->kind == STEP_THEN_REST) {
        try_rest(p, s->arg[0] * w->election);
    } else if (s->kind == STEP_THEN_KILL) {
        try_kill(p);
    } else if (s->kind == STEP_THEN_AWAY) {
        try_absence(p, n, s->arg[1] * w->election, s->arg[2] != 0);
    } else if (s->kind == STEP_THEN_REPLACE) {
        try_replacement(p, n);
    } else {
        try_restarts(p);
    }
}

/* ---- the end --------------------------------------------------------------------------------- */

static bool scrubs(const struct phase *p)
{
    return !schedule_of(p)->setup.no_scrub && !schedule_of(p)->setup.no_repair;
}

static void await_scrub(struct phase *p, struct node *n)
{
    struct world *w = p->w;
    if (!scrubs(p) || !damage_awaits_scrub(n) || !lasting_must_serve(n)) {
        return;
    }
    const vtime began = w->now, bound = bound_scrub(n);
    while (look(p) && damage_awaits_scrub(n)) {
        if (w->now - began > bound) {
            world_fail(w, RUN_LIVENESS, "node %u does not find rot in a linked file within %llu ms",
                       (unsigned)n->id, IN_MS(bound));
        }
    }
}

/* A sole voter that has outlived the rot in its log has its whole state, and so can repair itself. */
static void await_lone_repair(struct phase *p)
{
    struct node *n = p->w->nodes;
    const uint32_t boot = n->boot;
    if (p->w->n > 1 || !scrubs(p) || !node_up(n) || n->rotted_in != boot || n->lied ||
        p->w->damage.victims > 0) {
        return;
    }
    pass(p, bound_scrub(n));
    n->is_scrubbed = n->boot == boot;
    p->follows_faults = true;
    try_restarts(p);
    recover(p);
}

void progress_run(struct world *w)
{
    struct phase p = {.w = w, .follows_faults = true, .acked_lately = w->model.acked};
    w->liveness_phase = true;
    world_end_faults(w);
    recover(&p);
    w->has_begun_trials = true;
    await_lone_repair(&p);
    for (const struct step *s = w->schedule->steps; s < w->schedule->steps + w->schedule->n; s++) {
        if (s->kind >= STEP_THEN_REST && !w->over) {
            try(&p, s);
            recover(&p);
        }
    }
    FOR_EACH_NODE (n, w) {
        await_scrub(&p, n);
    }
    FOR_EACH_NODE (n, w) {
        n->caller.unread = w->damage.n_spoiled > 0 || n->lied ? UINT32_MAX : 0;
    }
    recover(&p);
    /* Whatever the trials were, the calls are held to their bound for as long as that is. */
    pass(&p, p.answer + w->election / 2);
    w->count.bounded = !w->over && p.answer != 0;
    w->is_ending = true;
    world_await_answers(w, w->now + bound_recovery(w, true));
}
