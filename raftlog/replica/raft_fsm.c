/* SPDX-License-Identifier: Apache-2.0 */
/* This file implements struct raft_fsm, through which libraft applies a committed entry, takes a
 * snapshot of the state, or replaces it.
 *
 * libraft never notices that an entry has failed (failed_entry/). Either the process restarts, or a
 * rollback and the retry happen inside the same call. A leader would swallow an error from that
 * call, so it returns none unless the replica is POISONED and muted already. If the replica is
 * blocked (blocked.h), libraft is told that its entries are applied.
 *
 * Ordinary entries that follow each other form a run, which is timed and counted as a whole. Each still
 * has its own guarded call and its own check, so a fault names its entry, nothing before it is undone, and a
 * proposer sees the state just after its own entry. */
#include "guard/support/support.h"
#include "guard/support/testing.h"
#include "raftlog/apply/durable.h"
#include "raftlog/replica/replica.h"

#include <raftguard/failpoint.h>
#include <raftguard/trace.h>

#include <errno.h>
#include <stdlib.h>
#include <sys/param.h>

/* The calls between these functions would cost as much as a small apply. */
#define INLINE static inline __attribute__((always_inline))

static int fsm_apply(struct raft_fsm *fsm, const struct raft_buffer *buf, void **result);
INLINE bool apply_ordinary(rguard_replica *rep, const struct rguard_command *c);
static bool apply_if_due(rguard_replica *rep, const struct rguard_command *c);
static int fsm_snapshot(struct raft_fsm *fsm, struct raft_buffer *bufs[], unsigned *n_bufs);
static int fsm_snapshot_finalize(struct raft_fsm *fsm, struct raft_buffer *bufs[],
                                 unsigned *n_bufs);
static int fsm_restore(struct raft_fsm *fsm, struct raft_buffer *buf);

void rguard__fsm_init(rguard_replica *rep)
{
    rep->fsm = (struct raft_fsm){.version = 2,
                                 .data = rep,
                                 .apply = fsm_apply,
                                 .snapshot = fsm_snapshot,
                                 .restore = fsm_restore,
                                 .snapshot_finalize = fsm_snapshot_finalize};
    rguard__digest_take_first(&rep->apply);
    rguard__poison_resume(rep);
    rguard__shortage_resume(rep);
}

/* Tells whether the entry @index has failed here, or may be the one in which earlier runs have ended. */
INLINE bool has_record_of_failure(const rguard_replica *rep, uint64_t index)
{
    const struct rguard_apply *ap = &rep->apply;
    if (index == ap->killed_in) {
        return true;
    }
    /* The record of a failure is removed by the first entry that is applied at or after its index. */
    if (ap->poison.index != 0 && index >= ap->poison.index) {
        return true;
    }
    return rguard__ends_in(&ap->guard, RGUARD__TASK_ENTRY).count != 0;
}

/* Tells whether a fault message, sent or received, bears on the entry @index. */
INLINE bool fault_message_bears_on(const struct rguard_fault_messages *f, uint64_t index)
{
    /* The entry has failed on other members, and is given up once it has failed on two. */
    if (index == f->failed_elsewhere || index == f->twice.index) {
        return true;
    }
    /* The entry runs with traps for the faulty allocation site, or with padding that may hide its error. */
    if (index == f->site_search.index || index == f->padded_retry) {
        return true;
    }
    /* A mitigation against a peer's error is on trial. */
    return f->trial.peer != 0;
}

/* Returns true if nothing but the engine's apply() is needed for the entry @index. Each rule in apply_if_due() and
 * below needs its condition here. */
static bool is_ordinary(const rguard_replica *rep, uint64_t index)
{
    const struct rguard_node *node = &rep->node;
    /* A state that is recovering or corrupt may need a reload before the entry, or probation after it. */
    if (node->state.recovery != RGUARD_LADDER_SERVING || rguard__reload_is_due(rep)) {
        return false;
    }
    /* An engine that waits at an earlier entry must not be given this one. */
    if (node->engine_waits_at != 0 || rep->blocked.why != RGUARD_BLOCK_NONE) {
        return false;
    }
    /* The proposer of a retried entry has yet to be answered (count_entry()). */
    if (rep->requests.waiting != NULL) {
        return false;
    }
    /* An entry is skipped if it is rejected, or if the engine's database has it already. */
    if (node->rejections.n != 0 || index <= rep->apply.durable.kept) {
        return false;
    }
    /* The cluster id has to be stored before the first command after the entry that assigns it, and the term before
     * any command that it has committed. */
    if (node->member.cluster == 0 || rep->storage.vote_dirty) {
        return false;
    }
    if (has_record_of_failure(rep, index) || fault_message_bears_on(&rep->fault_messages, index)) {
        return false;
    }
    /* The pause of a shortage, a planned snapshot or the end of a suspect's replay may have to come before the entry. */
    if (rep->shortage.index != 0 || rep->unconfirmed.planned != 0 ||
        rep->suspect.compares_at != 0) {
        return false;
    }
    /* Corruption that has spread stops the engine. */
    if (rep->tolerance.incurable.has_spread) {
        return false;
    }
    /* A result that has needed a new mitigation has to wait for a quorum's digest. */
    return !rguard__tolerate_is_new_at(rep, index);
}

/* Applies the next committed command, or leaves it for later if the engine is blocked. */
static int fsm_apply(struct raft_fsm *fsm, const struct raft_buffer *buf, void **result)
{
    rguard_replica *rep = fsm->data;
    const uint64_t index = rguard__applied(rep->raft) + 1; /* libraft 0.15 passes no index. */
    const struct raft_entry *e = rguard__log_entry(rep->raft, index);
    struct rguard_command c = {e->term, index, *buf};
    /* The command of an evicted entry is only on the disk, and an engine that waits does not need it yet. */
    if (rguard__is_evicted(e) && rep->node.engine_waits_at == 0) {
        c.buf = rguard__catch_up_read(rep, index).buf;
    }
    const bool counts = is_ordinary(rep, index) ? apply_ordinary(rep, &c) : apply_if_due(rep, &c);
    *result = counts ? rep->apply.result : NULL;
    return rep->node.state.recovery == RGUARD_LADDER_POISONED ? RAFT_SHUTDOWN : 0;
}

/* A proposer waits at this point only if its entry was retried, which no majority has confirmed. */
static bool count_entry(rguard_replica *rep, uint64_t index)
{
    rguard__proposers_fail(rep, RGUARD_ELOST);
    rguard__catch_up_applied(rep, index);
    return true;
}

static bool apply_if_due(rguard_replica *rep, const struct rguard_command *c)
{
    rguard__cluster_id_applied(&rep->peers);
    /* A database's position counts as a commit mark, which must not be ahead of the term on disk (commit_mark.h). */
    if (rep->apply.engine.durable != NULL && rguard__store_vote(rep) != 0) {
        return false;
    }
    if (rep->tolerance.incurable.has_spread && rep->node.engine_waits_at == 0) {
        /* The replica is poisoned once libraft has started. */
        rguard__engine_goes_on_at(&rep->node, c->index);
    }
    if (rep->node.engine_waits_at == 0) {
        rguard__suspect_before_command(rep, c->index);
        rguard__snapshot_before_command(rep, c->index);
    }
    rguard__reload_if_suspect(rep);
    rguard__rejections_check(rep);
    /* The engine may have stopped earlier, or in one of the calls above. libraft passes the entry without it. */
    if (rep->node.state.recovery == RGUARD_LADDER_POISONED || rep->node.engine_waits_at != 0) {
        return false;
    }
    return rguard__apply_next(rep, c) && count_entry(rep, c->index);
}

/* Notes that the entry @index begins, which with @goes_on is not the first of its run. */
INLINE void begin_entry(rguard_replica *rep, uint64_t index, bool goes_on)
{
    if (goes_on) {
        rguard__slow_entry_run_at(&rep->slow, index);
        rguard__latency_applying_next(&rep->monitor.latency);
    } else {
        rguard__slow_entry_begin(rep, index);
        rguard__latency_applying(&rep->monitor.latency);
    }
    RGUARD_FP_CONTEXT(RGUARD_FP_KEY_INDEX, index);
    RGUARD_FP_POINT("raftlog/apply", "before a committed command is applied");
}

INLINE void remember_state(rguard_replica *rep, uint64_t index)
{
    RGUARD_TEST_ASSERT(!rguard__reload_is_due(rep));
    RGUARD_FP_POINT("raftlog/applied", "a command was applied, nobody has been answered yet");
    rguard__digest_remember(&rep->apply, index);
}

/* From here on the state after the entry @index may be shown. */
static void pass_entry(rguard_replica *rep, uint64_t index)
{
    rguard__poison_passed(&rep->apply, index);
    rep->observer.applied(rep, true);
}

/* Ends the timing of the entry @index, and passes it if its result @counts. Returns @counts. */
static bool end_entry(rguard_replica *rep, uint64_t index, bool counts)
{
    rguard__slow_entry_end(rep);
    if (counts) {
        pass_entry(rep, index);
    }
    return counts;
}

/* Tells whether the entry @index, which has just been applied under a mitigation that it had from the start, shows
 * no sign of a memory error here. The mitigations had absorbed @hits errors before it. */
static bool has_met_no_error(const rguard_replica *rep, uint64_t index, uint64_t hits)
{
    const struct rguard_apply *ap = &rep->apply;
    /* This entry has ended the last process image, and padding may hide its error without a trace. */
    if (index == rep->fault_messages.padded_retry) {
        return false;
    }
    /* A mitigation has absorbed an error during the entry. */
    if (hits != rguard__tolerated(rep, RGUARD__ERRORS)) {
        return false;
    }
    return ap->poison.index != index || ap->poison.count < 2;
}

/* Applies @c until that succeeds; @rv and @v are those of rguard__apply_with_retries(). Returns false
 * if the replica is now blocked or POISONED, or waits in a shortage. */
static bool apply_and_judge(rguard_replica *rep, const struct rguard_command *c, int rv,
                            const struct rguard_violation *v)
{
    struct rguard_apply *ap = &rep->apply;
    const bool was_mitigated = rguard__tolerate_is_new_at(rep, c->index);
    const uint64_t hits = was_mitigated ? rguard__tolerated(rep, RGUARD__ERRORS) : 0;
    if (!rguard__apply_with_retries(rep, c, rv, v)) {
        return false;
    }
    remember_state(rep, c->index);
    /* A mitigation may have changed the result, so that counts only once a quorum has the same digest. */
    if (rguard__tolerate_is_new_at(rep, c->index) || c->index == rep->fault_messages.padded_retry) {
        rguard__block(rep, RGUARD_BLOCK_UNCONFIRMED, c->index, c->index + 1);
        if (was_mitigated && has_met_no_error(rep, c->index, hits)) {
            rguard__blocked_result_is_clean(rep);
        }
        return false;
    }
    rguard_trace(RGUARD_TRACE_APPLIED, c->term, c->index, ap->digests.present, 0);
    /* The retry has succeeded, but no peer has confirmed the state that the rollback has left. */
    if (rep->node.state.recovery == RGUARD_LADDER_ROLLED_BACK) {
        rguard__begin_probation(rep);
    }
    return true;
}

/* Returns true if the run goes on after the ordinary entry @c. It ends with the last committed entry,
 * and when the coarse clock moves. That entry is then charged with the time of the whole run. */
INLINE bool run_goes_on(rguard_replica *rep, const struct rguard_command *c)
{
    const uint64_t before = rep->run.clock;
    if (c->index >= rguard__committed(rep->raft)) {
        return false;
    }
    rep->run.clock = rep->node.net->has_real_time ? rguard__clock_ns(CLOCK_MONOTONIC_COARSE)
                                                  : rguard__now(&rep->node);
    return rep->run.clock == before && !rguard__must_yield(rep);
}

/* Does for an ordinary entry what apply_if_due() would. */
INLINE bool apply_ordinary(rguard_replica *rep, const struct rguard_command *c)
{
    struct rguard_apply *ap = &rep->apply;
    struct rguard_violation v;
    const bool leads = rguard__leads(rep->raft);
    /* A run is timed within one call into libraft, and its keepalives keep the role that it has begun in. */
    const bool goes_on =
        rep->run.next == c->index && rep->slow.commits == leads && rep->catch_up.applied_ms != 0;
    RGUARD_TEST_ASSERT(!rguard__is_given_up(rep, c->index) && !rguard__durable_ahead(ap));
    /* On a leader, the last proposer's callback may have taken long. */
    if (leads || !goes_on) {
        rguard__watchdog_pulse_coarse(&rep->node);
    }
    begin_entry(rep, c->index, goes_on);
    rguard__try_begins(ap, false);
    const int rv = rguard__apply(ap, c, &v);
    if (rv != 0) {
        return end_entry(rep, c->index, apply_and_judge(rep, c, rv, &v)) &&
               count_entry(rep, c->index);
    }
    remember_state(rep, c->index);
    rguard_trace(RGUARD_TRACE_APPLIED, c->term, c->index, ap->digests.present, 0);
    if (!run_goes_on(rep, c)) {
        return end_entry(rep, c->index, true) && count_entry(rep, c->index);
    }
    rguard__slow_entry_run_at(&rep->slow, 0);
    rguard__history_shows(ap, c->index);
    rguard__cost_count(&rep->catch_up.cost);
    rep->run.next = c->index + 1;
    /* Only a command with a request id can have a submitter that waits for it. */
    if (rguard__has_request_id(&c->buf)) {
        rep->observer.applied(rep, true);
    }
    return true;
}

bool rguard__apply_next(rguard_replica *rep, const struct rguard_command *c)
{
    struct rguard_apply *ap = &rep->apply;
    const struct rguard_rejection *r = rguard__rejection_of(&rep->node.rejections, c->index);
    rguard__watchdog_pulse_coarse(&rep->node);
    if (rguard__durable_ahead(ap)) {
        rguard__skip_kept(ap, *c);
        return true;
    }
    if (r != NULL && r->committed) {
        rguard__skip_rejected(rep, *c);
        rguard__digest_remember(ap, c->index);
        rguard_trace(RGUARD_TRACE_APPLIED, c->term, c->index, ap->digests.present, 0);
    } else if (r != NULL && !RGUARD_TEST_OFF("reject_wait")) {
        /* A rejection that is not committed may yet be truncated, so the entry is neither applied nor skipped. */
        rguard__block(rep, RGUARD_BLOCK_REJECTING, c->index, c->index);
        return false;
    } else if (rguard__shortage_holds(rep, c->index)) {
        return false;
    } else {
        begin_entry(rep, c->index, false);
        return end_entry(rep, c->index, apply_and_judge(rep, c, 0, NULL));
    }
    pass_entry(rep, c->index);
    return true;
}

void rguard__state_replaced(rguard_replica *rep, uint64_t next)
{
    rguard__comparisons_abandon(&rep->peers);
    if (rguard__has_started(&rep->node)) {
        rguard__suspect_end(rep);
        rguard__doubt_clear(&rep->storage);
    }
    rguard__poison_passed(&rep->apply, rep->node.rejections.base);
    rguard__backlog_replaced(&rep->catch_up, &rep->node, next);
    rguard__snapshot_attempted(&rep->schedule, true);
    if (rep->blocked.why != RGUARD_BLOCK_NONE) {
        rguard__unblock(rep);
    }
    rguard__proposers_fail(rep, RGUARD_ELOST);
    rguard__state_found(rep, rep->node.rejections.base);
    if (next != 0) {
        rguard__arm(&rep->node, RGUARD_TIMER_SOON, 0);
    }
}

/* Calls the engine, and returns its status. The time that this takes is not charged to an entry. */
static int serialise(rguard_replica *rep, struct raft_buffer *out)
{
    const bool blocks = rguard__in_one_piece(&rep->apply);
    const int refusal = rguard__durable_before_snapshot(&rep->apply);
    if (refusal != 0) {
        const uint64_t now = rguard__now(&rep->node);
        rguard__saving_attempted(&rep->saving, now, now, refusal);
        return refusal;
    }
    const uint64_t began_ms = rguard__now(&rep->node);
    if (blocks) {
        rguard__turn_begin(rep);
    }
    const int rv = rguard__serialise(&rep->apply, rep->storage.compaction.state_bytes, out);
    const uint64_t ms = rguard__now(&rep->node) - began_ms;
    rguard__saving_attempted(&rep->saving, began_ms, began_ms + ms, rv);
    rguard__apply_clock_skip(&rep->catch_up, ms);
    if (blocks) {
        rguard__turn_end(rep, ms, rv);
    }
    return rv;
}

static enum rguard__callback first_callback(const struct rguard_engine *e)
{
    if (e->view_open != NULL) {
        return RGUARD__CALLBACK_VIEW_OPEN;
    }
    return e->freeze != NULL ? RGUARD__CALLBACK_FREEZE : RGUARD__CALLBACK_SNAPSHOT;
}

/* Has the engine begin a snapshot. Returns RAFT_BUSY if it fails, or if its state is damaged. */
static int take_state(rguard_replica *rep, struct raft_buffer *out)
{
    const bool sliced = !rguard__in_one_piece(&rep->apply);
    RGUARD_FP_POINT("raftlog/snapshot.make", "before the engine is asked for a snapshot");
    /* The peers may have forgotten this entry by the time that the engine returns. */
    if (rguard__needs_confirmation(&rep->peers) && (!sliced || rguard__view_flushes(&rep->apply))) {
        rguard__digest_query_all(&rep->peers, rguard__engine_index(&rep->node, rep->raft));
    }
    struct rguard_violation v;
    /* Damaged arenas must not become a snapshot. */
    if (!sliced && !rguard__arenas_intact(&rep->apply, &v)) {
        rguard__contain_damage(rep, &v);
        return RAFT_BUSY;
    }
    const int rv = serialise(rep, out);
    if (rv != 0) {
        /* The next attempt may fail too, so it waits. */
        rguard__compaction_failed(&rep->storage);
        rguard__save_failed(rep, first_callback(&rep->apply.engine), false);
        if (rv == -ENOSPC && rguard__disk_may_lack_space(rep)) {
            rguard__disk_full_make_room(rep);
        }
        rguard__monitor_snapshot(rep, RGUARD_NOT_STORED,
                                 rguard__engine_index(&rep->node, rep->raft), 0);
        if (rguard__snapshot_failed(&rep->apply, rv, &v)) {
            rguard__contain_damage(rep, &v);
        }
        return RAFT_BUSY;
    }
    return 0;
}

/* Begins a snapshot for libraft, if the schedule allows it. */
static int fsm_snapshot(struct raft_fsm *fsm, struct raft_buffer *bufs[], unsigned *n_bufs)
{
    rguard_replica *rep = fsm->data;
    if (!rguard__schedule_admits(rep)) {
        return RAFT_BUSY;
    }
    *bufs = raft_malloc(sizeof **bufs);
    if (*bufs == NULL) {
        return RAFT_NOMEM;
    }
    int rv = take_state(rep, *bufs);
    if (rv != 0) {
        rguard__snapshot_attempted(&rep->schedule, false);
        rguard__state_requests_attempted(&rep->peers, false);
        raft_free(*bufs);
        return rv;
    }
    *n_bufs = 1;
    return 0;
}

static int fsm_snapshot_finalize(struct raft_fsm *fsm, struct raft_buffer *bufs[], unsigned *n_bufs)
{
    rguard_replica *rep = fsm->data;
    rguard__frozen_end(&rep->apply);
    if (rep->storage.backoff.crashes == 0) { /* Closing the view might have crashed too. */
        rguard__ends_forget(&rep->apply.guard, RGUARD__TASK_SAVE);
    }
    if (*bufs != NULL) {
        free((*bufs)[0].base);
        raft_free(*bufs);
    }
    *bufs = NULL;
    *n_bufs = 0;
    return 0;
}

/* Completes the load of a snapshot. @buf has no data, which stays in the file: at the start it has
 * been loaded by now (snapshot/load.c), and the leader's by snapshot/store.c.
 * This function owns @buf on success only; after a failure libraft frees it. */
static int fsm_restore(struct raft_fsm *fsm, struct raft_buffer *buf)
{
    rguard_replica *rep = fsm->data;
    if (!rguard__can_load(&rep->apply)) {
        return RAFT_INVALID;
    }
    const int rv = rguard__has_started(&rep->node) ? 0 : rguard__restore_failpoint();
    if (rv != 0) {
        rguard__say(&rep->node, RGUARD_LOG_ERROR, "engine refused the snapshot: %s",
                    rguard_strerror(rv));
        rguard__disk_full_start_failed(rep, rv);
        return RAFT_MALFORMED;
    }
    rguard__state_replaced(rep, 0);
    raft_free(buf->base);
    return 0;
}
