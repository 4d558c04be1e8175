/* SPDX-License-Identifier: Apache-2.0 */
/* A loop step is how the replica does anything. An event goes into libraft (events.c), and when
 * libraft has returned, process_pending_work() does whatever that has made necessary. libraft is
 * never entered from inside itself, except to step down in fsm.apply and for proposals that a
 * program makes in its callbacks.
 *
 * For example, the deciding vote arrives. libraft makes itself the leader and returns.
 * process_pending_work() sees the new role, prepares the term's handover message and appends the
 * term's first entry. That is a change, so it makes another pass, which submits the write.
 *
 * Invariant: between steps, every module has been told of the role that libraft has, queued appends
 * are submitted, and the vote on disk is the vote in memory. Only proposals may wait for a later
 * step (batch.c). */
#include "guard/support/testing.h"
#include "raftlog/replay/bundle.h"
#include "raftlog/replica/replica.h"

#include <raftguard/failpoint.h>
#include <raftguard/trace.h>

/* A loop step makes at most this many passes over its pending work. A timer continues with the
 * rest. */
#define MOST_PASSES 64
/* A lone leader appends the first entry of its term only if the log has this many bytes free. */
#define BARRIER_SPACE (64u << 10)

/* If a pass over the pending work changes any of these values, another pass is needed. */
struct fingerprint
{
    uint64_t term, last, stored, applied;
    int role;
    unsigned held;
    bool wanted;
};

static void process_pending_work(rguard_replica *rep);
static void process_once(rguard_replica *rep);
static struct fingerprint fingerprint(const rguard_replica *rep);
static bool same(const struct fingerprint *a, const struct fingerprint *b);
static void arm_wal(rguard_replica *rep, int latest_ms);
static void follow_role(rguard_replica *rep);
static void end_if_failed(rguard_replica *rep);

/* The replicas of this process have begun at least so many steps. Two at once may count as one. */
static _Atomic uint64_t steps;

uint64_t rguard_activity(int what)
{
    switch (what) {
        case RGUARD_ACTIVITY_LOOP:
            return steps;
        case RGUARD_ACTIVITY_APPLY:
            return rguard__apply_timeout_looks(RGUARD__LOOK_APPLY);
        case RGUARD_ACTIVITY_LOAD:
            return rguard__apply_timeout_looks(RGUARD__LOOK_LOAD);
        case RGUARD_ACTIVITY_CALLBACK:
            return rguard__apply_timeout_looks(RGUARD__LOOK_CALLBACK);
        case RGUARD_ACTIVITY_QUEUED:
            return rguard__calls_queued_ms();
        default:
            return 0;
    }
}

void rguard__loop_step_begin(rguard_replica *rep)
{
    rguard__stop_if_restarting();
    rep->loop.depth++;
    rguard__watchdog_pulse(&rep->node);
    RGUARD_FP_CONTEXT(RGUARD_FP_KEY_NODE, rep->node.opt.id);
    RGUARD_FP_CONTEXT(RGUARD_FP_KEY_ROLE, rguard__is_muted(&rep->node) ? RGUARD_FP_ROLE_CONTAINED
                                                                       : rguard__role(rep->raft));
    RGUARD_FP_CONTEXT(RGUARD_FP_KEY_TERM, rguard__term(rep->raft));
    if (rep->loop.depth == 1) {
        atomic_store_explicit(&steps, steps + 1, memory_order_relaxed);
        (void)rguard__staged_append(&rep->libraft);
    }
}

void rguard__loop_step_end(rguard_replica *rep)
{
    RGUARD_ASSERT(rep->loop.depth > 0);
    if (rep->loop.depth == 1 && rguard__may(&rep->node, RGUARD_MAY_STEP)) {
        process_pending_work(rep);
        /* A successor or a change of the voters counts at once, and not from the next tick. */
        if (rep->stall.is_needed ||
            rep->stall.voters != rguard__conf_voters(rguard__members(rep->raft))) {
            rguard__stall_review(rep);
        }
#ifdef RGUARD_TESTING
        rguard__check_invariants(rep);
#endif
    }
    rguard__loop_step_leave(rep);
}

void rguard__loop_step_leave(rguard_replica *rep)
{
    RGUARD_ASSERT(rep->loop.depth > 0);
    rep->loop.depth--;
}

void rguard__loop_step(rguard_replica *rep)
{
    rguard__loop_step_begin(rep);
    rguard__loop_step_end(rep);
}

void rguard__loop_starts(rguard_replica *rep)
{
    rep->loop.role = RAFT_UNAVAILABLE;
}

void rguard__batch_flush(rguard_replica *rep)
{
    if (rep->batch.first != 0) {
        rguard__batch_hurry(&rep->batch);
        rguard__loop_step_begin(rep);
        (void)rguard__staged_append(&rep->libraft);
        rguard__loop_step_end(rep);
    }
}

/* Repeats process_once() until nothing changes any more, and then schedules the next step. */
static void process_pending_work(rguard_replica *rep)
{
    struct rguard_violation v;
    RGUARD_ASSERT(rep->loop.depth == 1);
    rguard__latency_record(&rep->monitor.latency);
    if (rguard__images_take(&rep->apply, &v) != 0) {
        rguard__contain_damage(rep, &v);
    }

    struct fingerprint before, after = fingerprint(rep);
    int passes = 0;
    do {
        before = after;
        process_once(rep);
        after = fingerprint(rep);
    } while ((rguard__reload_is_due(rep) || !same(&before, &after)) && ++passes < MOST_PASSES);
    end_if_failed(rep);
    rguard__commit_mark_step(rep);

    rguard__blocked_step(rep);
    rguard__fault_messages_step(rep);

    /* The entries that were applied may make a snapshot or a comparison of digests due. */
    if (rguard__compaction_step(&rep->storage)) {
        rguard__snapshot_want(&rep->schedule, &rep->node,
                              rguard__compaction_overdue(&rep->storage)
                                  ? RGUARD_SNAPSHOT_LOG_OVERDUE
                                  : RGUARD_SNAPSHOT_LOG_SIZE);
    }
    rguard__durable_catch_up(&rep->apply);
    rguard__digest_catch_up(&rep->apply);
    rguard__digest_queries_process(&rep->peers);
    rguard__agreement_process(&rep->peers);

    /* Timers decide when the next step runs. */
    if (passes == MOST_PASSES) {
        rguard__arm(&rep->node, RGUARD_TIMER_SOON, 0);
    }
    const bool talks = rguard__may(&rep->node, RGUARD_MAY_TALK);
    arm_wal(rep, talks ? rguard__libraft_send_commit(&rep->libraft) : -1);
    /* A leader that closes waits for its successor, or for the timer that ends that wait (events.c). */
    if (rguard__is_closing(&rep->node) && !rguard__leads(rep->raft)) {
        rguard__replica_finish_close(rep);
    }
}

/* Tells whether this leader has diverged, and could show its state to a client. */
static bool could_serve_diverged(const rguard_replica *rep)
{
    if (rep->node.divergence.index == 0 || !rguard__leads(rep->raft)) {
        return false;
    }
    if (!rguard__may(&rep->node, RGUARD_MAY_TALK)) {
        return false;
    }
    /* Its log may be the only one that can win an election, so it may lead while it refuses all clients (state.c). */
    return !rguard__is_stuck(rep) && !rguard__lacks_state(&rep->node);
}

/* Makes one pass over the pending work of every module. */
static void process_once(rguard_replica *rep)
{
    if (rguard__is_replaced(&rep->node)) {
        rguard__step_down(&rep->libraft);
    }
    if (could_serve_diverged(rep)) {
        rguard__hand_over(rep, RGUARD_HANDOVER_DIVERGED, 0);
    }
    /* No later command may be applied in this term without those that libraft has refused. */
    if (!rguard__staged_append(&rep->libraft)) {
        rguard__step_down(&rep->libraft);
        rguard__staged_fail(&rep->libraft);
    }
    /* Writes go to the disk, and those that are durable come back. libraft commits entries, applies
     * them and answers their proposers in here. */
    rguard__batch_send_if_due(rep);
    rguard__loop_run_wal(rep);
    rguard__catch_up_process(rep);
    rguard__latency_record(&rep->monitor.latency);
    rguard__stamps_process(rep);
    rguard__reads_process(rep);
    rguard__backup_calls_process(rep);

    /* Damage is handled first, because a leader then steps down, and the rest of this pass depends on
     * the role. */
    if (rguard__may(&rep->node, RGUARD_MAY_CHANGE)) {
        rguard__follow_verdict(rep, rguard__agreement_resume(&rep->peers));
    }
    rguard__reload_if_suspect(rep);
    if (rguard__disk_full_check(rep)) {
        rguard__hand_over(rep, RGUARD_HANDOVER_DISK_FULL, 0);
    }
    rguard__monitor(rep);
    follow_role(rep);
    rguard__libraft_after_step(&rep->libraft, rguard__any_voter_may_lack_vote(&rep->peers));
    rep->observer.pass(rep);
    rguard__identity_process(&rep->peers);
    rguard__changes_process(rep);
    rguard__succession_process(rep);
    rguard__stateless_process(rep);
    const bool may_campaign = rguard__may_campaign(rep);
    const bool is_storing = rep->storage.appends_in_flight > 0;
    if (rguard__handover_is_due(&rep->peers, may_campaign, is_storing)) {
        rguard__campaign(&rep->libraft);
    } else if (rguard__split_vote_retry_is_due(&rep->peers, may_campaign)) {
        rguard__campaign_again(&rep->libraft);
    } else if (rguard__restart_election_is_due(&rep->peers, may_campaign && !is_storing)) {
        rguard__campaign_after(&rep->libraft, 0);
        rguard__libraft_tick(&rep->libraft, is_storing);
    }
    /* A fault that repeats has likely ended the leader too. So this campaign waits for no proof of that, which a
     * silent member would withhold in every round. */
    if (rep->recovery.follows_fault && !RGUARD_TEST_OFF("campaign_after_repeat")) {
        rguard__last_fault_handled(&rep->recovery);
        rguard__campaign_after(&rep->libraft, rep->node.opt.heartbeat_ms);
    }
    rguard__store_vote(rep);
}

void rguard__replica_finish_close(rguard_replica *rep)
{
    if (rguard__may(&rep->node, RGUARD_MAY_FINISH)) {
        /* This is set before libraft cancels requests, because their callbacks may begin a step. */
        rguard__set_phase(&rep->node, rguard__has_started(&rep->node) ? RGUARD_PHASE_CLOSED
                                                                      : RGUARD_PHASE_CANCELED);
        atomic_store(&rep->apply.view.canceled, true);
        atomic_store(&rep->apply.canceled, true);
        rguard__handover_follow(&rep->peers);
        rguard__keepalive_prepare(&rep->slow.sender, &rep->peers);
        rguard__watchdog_close(&rep->node);
        rguard__poison_limit(&rep->apply, RGUARD_GIVEN_UP_FOR_IMAGE);
        rguard__libraft_close(&rep->libraft, rep->close.raft_closed);
    }
}

/* ---- the parts of a pass --------------------------------------------------------------------- */

static struct fingerprint fingerprint(const rguard_replica *rep)
{
    const struct raft *r = rep->raft;
    return (struct fingerprint){rguard__term(r),           rguard__last_proposed(&rep->libraft),
                                rguard__stored(r),         rguard__applied(r),
                                rguard__role(r),           rep->libraft.n_held,
                                rep->peers.handover.wanted};
}

static bool same(const struct fingerprint *a, const struct fingerprint *b)
{
    return a->term == b->term && a->last == b->last && a->stored == b->stored &&
           a->applied == b->applied && a->role == b->role && a->held == b->held &&
           a->wanted == b->wanted;
}

void rguard__loop_run_wal(rguard_replica *rep)
{
    if (rep->node.wal != NULL && rguard__may(&rep->node, RGUARD_MAY_STEP)) {
        rguard__compaction_watch_log(&rep->storage);
    }
    if (rep->node.wal != NULL && rguard_wal_process(rep->node.wal) != 0 &&
        rguard__may(&rep->node, RGUARD_MAY_STORE)) {
        rguard__storage_failed(rep, rguard_wal_poisoned(rep->node.wal), "log");
    }
}

/* Schedules the step that the log needs next, or one after @latest_ms, unless that is -1. */
static void arm_wal(rguard_replica *rep, int latest_ms)
{
    int ms = rguard_wal_timeout_ms(rep->node.wal);
    if (rep->batch.first != 0 && ms != 0) {
        ms = 1; /* A proposal batch is held back, so look again soon whether it is due. */
    }
    if (latest_ms >= 0 && (ms < 0 || latest_ms < ms)) {
        ms = latest_ms;
    }
    if (ms < 0) {
        rguard__disarm(&rep->node, RGUARD_TIMER_WAL);
    } else {
        rguard__arm(&rep->node, RGUARD_TIMER_WAL, (uint64_t)ms);
    }
}

/* A lone node does without the term's first entry while its disk is full, so that reads still work. */
static bool may_begin_term(const rguard_replica *rep)
{
    return !rguard__leads_alone(&rep->libraft) ||
           rguard__log_admit(&rep->storage, BARRIER_SPACE) == 0;
}

static void begin_term(rguard_replica *rep, bool has_space)
{
    if (has_space) {
        rguard__cluster_id_lead(&rep->peers);
    }
    int rv = rguard__libraft_lead(&rep->libraft, has_space);
    rguard__control_entry_finish(&rep->peers);
    if (rv != 0) {
        rguard__say(&rep->node, RGUARD_LOG_ERROR, "no barrier in the new term: %s",
                    raft_strerror(rv));
        rguard__step_down(&rep->libraft);
    }
}

static void became_leader(rguard_replica *rep)
{
    struct raft *r = rep->raft;
    RGUARD_ASSERT(rguard__leads(r));
    rguard_trace(RGUARD_TRACE_LEADER, rguard__term(r), rguard__log_last(r), 0, 0);
    rguard__say(&rep->node, RGUARD_LOG_INFO, "leader of term %llu", rguard__term(r));
    RGUARD_FP_POINT("raftlog/lead", "this node has been elected and has told nobody yet");
    rguard__handover_lead(&rep->peers);
    begin_term(rep, may_begin_term(rep));
}

/* Traces the new role. It logs the leader only if that has changed, because libraft remembers the
 * old leader across a change of term until the new one speaks. */
static void became_follower(rguard_replica *rep, uint64_t leader, bool leader_changed)
{
    const struct raft *r = rep->raft;
    rguard_trace(RGUARD_TRACE_FOLLOWER, rguard__term(r), rguard__log_last(r), leader, 0);
    if (leader != 0 && leader_changed) {
        rguard__say(&rep->node, RGUARD_LOG_INFO, "follower of %llu in term %llu",
                    (unsigned long long)leader, rguard__term(r));
    }
}

/* Tells the other modules if libraft's role, term or leader has changed. */
static void follow_role(rguard_replica *rep)
{
    const struct raft *r = rep->raft;
    int role = rguard__role(r);
    uint64_t leader = rguard__followed(r);
    bool changed = role != rep->loop.role || rguard__term(r) != rep->loop.term;
    if (!changed && role == RAFT_LEADER) {
        rguard__handover_members(&rep->peers);
        /* Without that entry no follower's acknowledgement counts, so no member could join. */
        if (rep->libraft.barrier_index == 0 && rguard__may(&rep->node, RGUARD_MAY_SERVE) &&
            may_begin_term(rep)) {
            begin_term(rep, true);
        }
    }
    if (!changed && leader == rep->loop.leader) {
        return;
    }
    if (rep->loop.role == RAFT_LEADER && changed) {
        /* Without a new term no election has begun, and the followers would wait for their timeouts. */
        if (rguard__term(r) == rep->loop.term) {
            rguard__hand_over(rep, RGUARD_HANDOVER_STEPPED_DOWN, 0);
        }
        rguard__handover_follow(&rep->peers);
    }
    bool leader_changed = leader != rep->loop.leader;
    rep->loop.role = role;
    rep->loop.term = rguard__term(r);
    rep->loop.leader = leader;
    if (role == RAFT_LEADER) {
        became_leader(rep);
    } else if (role == RAFT_FOLLOWER) {
        became_follower(rep, leader, leader_changed);
    } else if (role == RAFT_CANDIDATE) {
        rguard_trace(RGUARD_TRACE_CANDIDATE, rguard__term(r), rguard__log_last(r),
                     rep->peers.handover.campaigning, 0);
    }
    if (role != RAFT_CANDIDATE) {
        rguard__handover_campaign_is_over(&rep->peers);
    }
}

static void end_if_failed(rguard_replica *rep)
{
    if (!rguard__may(&rep->node, RGUARD_MAY_STORE)) {
        rguard__node_end(&rep->node, RGUARD_END_STORAGE);
    }
    if (rguard__role(rep->raft) == RAFT_UNAVAILABLE &&
        rep->node.state.recovery != RGUARD_LADDER_POISONED) {
        rguard__say(&rep->node, RGUARD_LOG_ERROR, "libraft became unavailable: %s",
                    raft_errmsg(rep->raft)[0] != '\0' ? raft_errmsg(rep->raft) : "no message");
        rguard__node_end(&rep->node, RGUARD_END_LIBRAFT);
    }
}
