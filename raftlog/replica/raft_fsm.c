/* SPDX-License-Identifier: Apache-2.0 */
/* This file implements struct raft_fsm, through which libraft applies a committed entry, takes a
 * snapshot of the state, or replaces it.
 *
 * An entry that fails is rolled back and applied again inside the same call (failed_entry/), so
 * libraft never notices. The proposer is answered only when that call has returned. A leader would
 * swallow an error from it, so it returns none unless the replica is POISONED and muted already.
 * If the replica is blocked (blocked.h), libraft is told that its entries are applied. */
#include "raftlog/apply/durable.h"
#include "raftlog/replica/replica.h"

#include <raftguard/failpoint.h>
#include <raftguard/testing.h>
#include <raftguard/trace.h>

#include <errno.h>
#include <stdlib.h>

static int fsm_apply(struct raft_fsm *fsm, const struct raft_buffer *buf, void **result);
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
    rep->apply.digests.present = rguard__engine_digest(&rep->apply);
    rguard__poison_resume(rep);
}

/* Applies the next committed command, or leaves it for later if the engine is blocked. */
static int fsm_apply(struct raft_fsm *fsm, const struct raft_buffer *buf, void **result)
{
    rguard_replica *rep = fsm->data;
    uint64_t index = rguard__applied(rep->raft) + 1; /* libraft 0.15 passes no index. */
    uint64_t term = rguard__log_term(rep->raft, index);
    rguard__cluster_id_applied(&rep->peers);
    rguard__reload_if_suspect(rep);
    rguard__rejections_check(rep);
    *result = NULL;
    if (rep->node.state.recovery != RGUARD_LADDER_POISONED && rep->node.engine_waits_at == 0 &&
        rguard__apply_next(rep, &(struct rguard_command){term, index, *buf})) {
        *result = rep->apply.result;
        /* A proposer waits here only if its entry was retried, which no majority has confirmed. */
        rguard__proposers_fail(rep, RGUARD_ELOST);
        rguard__catch_up_applied(rep, index);
    }
    return rep->node.state.recovery == RGUARD_LADDER_POISONED ? RAFT_SHUTDOWN : 0;
}

/* Applies @c under guard. Returns false if the replica is now blocked or POISONED. */
static bool apply_and_judge(rguard_replica *rep, const struct rguard_command *c)
{
    struct rguard_apply *ap = &rep->apply;
    rguard__latency_applying(&rep->monitor.latency);
    RGUARD_FP_CONTEXT(RGUARD_FP_KEY_INDEX, c->index);
    RGUARD_FP_POINT("raftlog/apply", "before a committed command is applied");
    const bool is_warned = rguard__tolerate_is_new_at(rep, c->index);
    const uint64_t hits = is_warned ? rguard__tolerated(rep, RGUARD__ERRORS) : 0;
    if (!rguard__apply_with_retries(rep, c)) {
        return false;
    }
    RGUARD_TEST_ASSERT(!rep->recovery.suspect);
    RGUARD_FP_POINT("raftlog/applied", "a command was applied, nobody has been answered yet");
    rguard__digest_remember(ap, c->index);
    if (rguard__tolerate_is_new_at(rep, c->index)) {
        rguard__block(rep, RGUARD_BLOCK_UNCONFIRMED, c->index, c->index + 1);
        if (is_warned && hits == rguard__tolerated(rep, RGUARD__ERRORS) &&
            (ap->poison.index != c->index || ap->poison.count < 2)) {
            rep->blocked.result = RGUARD_RESULT_CLEAN;
        }
        return false;
    }
    rguard_trace(RGUARD_TRACE_APPLIED, c->term, c->index, ap->digests.present, 0);
    if (rep->node.state.recovery == RGUARD_LADDER_ROLLED_BACK) {
        rguard__begin_probation(rep);
    }
    return true;
}

/* Does the same, and measures the time. Entries in a row share a reading of the clock. */
static bool apply_timed(rguard_replica *rep, const struct rguard_command *c)
{
    uint64_t *ended_ms = &rep->catch_up.applied_ms;
    const uint64_t began_ms = *ended_ms != 0 ? *ended_ms : rguard__now(&rep->node);
    rguard__slow_entry_begin(rep, c->index);
    const bool counts = apply_and_judge(rep, c);
    *ended_ms = rguard__now(&rep->node);
    rguard__slow_entry_end(rep, *ended_ms, *ended_ms - began_ms);
    return counts;
}

bool rguard__apply_next(rguard_replica *rep, const struct rguard_command *c)
{
    struct rguard_apply *ap = &rep->apply;
    const struct rguard_rejection *r = rguard__rejection_of(&rep->node.rejections, c->index);
    rguard__watchdog_pulse_coarse(&rep->node);
    if (rguard__durable_ahead(ap)) {
        rguard__skip_entry(ap, *c);
        ap->result = NULL; /* The proposer was in an earlier process. */
        return true;
    }
    if (r != NULL && r->committed) {
        rguard__skip_rejected(rep, *c);
        rguard__digest_remember(ap, c->index);
        rguard_trace(RGUARD_TRACE_APPLIED, c->term, c->index, ap->digests.present, 0);
    } else if (r != NULL && !RGUARD_TEST_OFF("reject_wait")) {
        rguard__block(rep, RGUARD_BLOCK_REJECTING, c->index, c->index);
        return false;
    } else if (!apply_timed(rep, c)) {
        return false;
    }
    rguard__poison_passed(ap, c->index);
    rep->observer.applied(rep, true);
    return true;
}

void rguard__state_replaced(rguard_replica *rep, uint64_t next)
{
    rguard__comparisons_abandon(&rep->peers);
    rguard__poison_passed(&rep->apply, rep->node.rejections.base);
    rep->node.engine_waits_at = next;
    if (rep->blocked.why != RGUARD_BLOCK_NONE) {
        rguard__unblock(rep);
    }
    rguard__proposers_fail(rep, RGUARD_ELOST);
}

/* Returns true if no snapshot may be taken because the engine is behind libraft. A replica that has
 * given up on an entry saves the state before it for a peer that waits, since that peer may be
 * blocked by an earlier one. It does not while a worker loads a member's state into the engine. */
static bool is_behind(const rguard_replica *rep)
{
    const bool for_peer = rep->libraft.snapshot_conf_chosen &&
                          (rep->transfers.awaited || rep->transfers.fill_awaited) &&
                          rep->blocked.why == RGUARD_BLOCK_FAILED && !rep->blocked.is_filling &&
                          !rguard__state_is_provisional(rep);
    return rep->node.engine_waits_at != 0 && !for_peer;
}

/* Returns true if no snapshot may be taken because the state lies between an entry and its
 * rejection. One may if the replica is blocked, those rejections are committed, and every member can
 * load it. */
static bool awaits_rejection(const rguard_replica *rep)
{
    const struct rguard_rejections *all = &rep->node.rejections;
    const struct raft_configuration *members = rguard__members(rep->raft);
    const uint64_t index = rguard__engine_index(&rep->node, rep->raft);
    if (rguard__rejection_across(all, index) == NULL) {
        return false;
    }
    bool waits = rep->blocked.why != RGUARD_BLOCK_FAILED;
    for (size_t i = 0; i < all->n; i++) {
        waits = waits || (all->each[i].index <= index && !all->each[i].committed);
    }
    for (unsigned i = 0; i < members->n; i++) {
        const uint64_t id = members->servers[i].id;
        waits = waits || (id != rep->node.opt.id &&
                          !rguard__peer_supported(&rep->peers, id, RGUARD_CAN_OBEYED));
    }
    return waits;
}

/* Has the engine begin a snapshot. Returns RAFT_BUSY if it cannot now, or if its state is
 * damaged. */
static int take_state(rguard_replica *rep, struct raft_buffer *out)
{
    const bool sliced = !rguard__in_one_piece(&rep->apply);
    rguard__rejections_check(rep);
    if ((!sliced && rep->apply.engine.snapshot == NULL) ||
        !rguard__may(&rep->node, RGUARD_MAY_APPLY) || is_behind(rep) ||
        rguard__durable_ahead(&rep->apply) || awaits_rejection(rep)) {
        return RAFT_BUSY;
    }
    RGUARD_TEST_ASSERT(rep->apply.loading.what.reason == 0);
    RGUARD_FP_POINT("raftlog/snapshot.make", "before the engine is asked for a snapshot");
    struct rguard_violation v;
    /* Damaged arenas must not become a snapshot. */
    if (!sliced && !rguard__arenas_intact(&rep->apply, &v)) {
        rguard__contain_damage(rep, &v);
        return RAFT_BUSY;
    }
    rguard__durable_before_snapshot(&rep->apply);
    int rv = rguard__serialise(&rep->apply, out);
    if (rv != 0) {
        /* The next attempt may fail too, so it waits. */
        rguard__compaction_failed(&rep->storage);
        if (rguard__snapshot_failed(&rep->apply, rv, &v)) {
            rguard__contain_damage(rep, &v);
        }
        return RAFT_BUSY;
    }
    return 0;
}

/* Begins a snapshot for libraft. After RAFT_BUSY libraft tries again when it has applied the next
 * entry. */
static int fsm_snapshot(struct raft_fsm *fsm, struct raft_buffer *bufs[], unsigned *n_bufs)
{
    rguard_replica *rep = fsm->data;
    if (!rguard__may_snapshot(&rep->libraft) || rguard__compaction_pauses(&rep->storage) ||
        rep->transfers.receiver != NULL) {
        return RAFT_BUSY;
    }
    *bufs = raft_malloc(sizeof **bufs);
    if (*bufs == NULL) {
        return RAFT_NOMEM;
    }
    int rv = take_state(rep, *bufs);
    if (rv != 0) {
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
    if (*bufs != NULL) {
        free((*bufs)[0].base);
        raft_free(*bufs);
    }
    *bufs = NULL;
    *n_bufs = 0;
    return 0;
}

/* Completes the load of a snapshot. @buf has no data, which stays in the file: at the start it has
 * been loaded by now (snapshot/load.c), and the leader's has been read by a worker (snapshot/store.c).
 * This function owns @buf on success only; after a failure libraft frees it. */
static int fsm_restore(struct raft_fsm *fsm, struct raft_buffer *buf)
{
    rguard_replica *rep = fsm->data;
    if (!rguard__can_load(&rep->apply)) {
        return RAFT_INVALID;
    }
    int rv = RGUARD_FP_NEGERR("raftlog/snapshot.restore", "the engine refuses a snapshot");
    if (rv == 0 && rguard__has_started(&rep->node)) {
        const uint64_t index = rep->apply.loading.what.index;
        rv = rguard__loading_end(&rep->apply);
        if (index != 0 && rguard__blames_snapshot(rv)) {
            rguard__blame_unloadable(rep, index, rv);
        }
    }
    if (rv != 0) {
        rguard__say(&rep->node, RGUARD_LOG_ERROR, "engine refused the snapshot: %s",
                    rguard_strerror(rv));
        /* libraft 0.15 would go on with a log that the state does not fit. */
        if (rguard__has_started(&rep->node)) {
            rguard__node_die(&rep->node, "a snapshot from the leader cannot be restored");
        }
        rep->full.now = rv == -ENOSPC;
        return RAFT_MALFORMED;
    }
    rguard__state_replaced(rep, 0);
    raft_free(buf->base);
    return 0;
}
