/* SPDX-License-Identifier: Apache-2.0 */
/* This file blocks and unblocks a replica (blocked.h). It may be called inside libraft, and only
 * changes the state; blocked_wait.c does what follows, from the loop. */
#include "guard/support/testing.h"
#include "raftlog/replica/replica.h"

#include <inttypes.h>
#include <string.h>

static void announce(const rguard_replica *rep);

/* Keeps a result that does not count out of the peers' comparisons. It could confirm a wrong state,
 * or cause a tie that keeps the only right member from storing a snapshot for the others. */
static void withhold_digests(rguard_replica *rep)
{
    if (rguard__state_is_provisional(rep)) {
        rguard__digests_truncate(&rep->apply.digests, rep->blocked.index);
    }
}

void rguard__block(rguard_replica *rep, enum rguard_block why, uint64_t index, uint64_t next)
{
    struct rguard_blocked *b = &rep->blocked;
    RGUARD_ASSERT(why != RGUARD_BLOCK_NONE && next != 0);
    /* The wait goes on if only its reason changes. */
    if (b->why == RGUARD_BLOCK_NONE || b->index != index) {
        b->since_ms = rguard__now(&rep->node);
    }
    b->why = why;
    b->index = b->needs = index;
    b->digest = rep->apply.digests.present;
    b->reported_term = b->barrier_term = 0;
    b->cannot_rebuild = b->has_passed_elsewhere = false;
    b->result = why == RGUARD_BLOCK_UNCONFIRMED ? RGUARD_RESULT_TOLERATED : RGUARD_RESULT_NONE;
    rguard__engine_goes_on_at(&rep->node, next);
    rguard__engine_review(rep);
    withhold_digests(rep);
    /* A replica that is still contained becomes BLOCKED when its state has been rebuilt. */
    if (rguard__recovery_state_allows(rep->node.state.recovery, RGUARD_LADDER_BLOCKED)) {
        rguard__set_recovery_state(rep, RGUARD_LADDER_BLOCKED);
    }
    announce(rep);
    rguard__campaign_if_alone(rep->raft);
    rguard__arm(&rep->node, RGUARD_TIMER_SOON, 0);
}

void rguard__blocked_result_is_clean(rguard_replica *rep)
{
    rep->blocked.result = RGUARD_RESULT_CLEAN;
}

void rguard__unblock(rguard_replica *rep)
{
    RGUARD_ASSERT(rep->blocked.why != RGUARD_BLOCK_NONE);
    rep->blocked.why = RGUARD_BLOCK_NONE;
    rguard__engine_review(rep);
    rguard__arm(&rep->node, RGUARD_TIMER_SOON, 0);
    if (rep->node.state.recovery != RGUARD_LADDER_BLOCKED) {
        return;
    }
    /* A replica that has diverged must not lead until a quorum has confirmed its state. */
    if (rep->node.divergence.index != 0) {
        rguard__set_recovery_state(rep, RGUARD_LADDER_PROBATION);
        rguard__probation_begin(&rep->peers);
    } else {
        rguard__set_recovery_state(rep, RGUARD_LADDER_SERVING);
    }
}

bool rguard__is_stuck(const rguard_replica *rep)
{
    const struct rguard_blocked *b = &rep->blocked;
    /* These waits end only by a rejection, a later try, another leader or a member's state. */
    if (b->why == RGUARD_BLOCK_FAILED || b->why == RGUARD_BLOCK_DIVERGED ||
        rguard__doubts_result(rep)) {
        return true;
    }
    if (rguard__shortage_lasts(rep)) {
        return true;
    }
    /* Any other block is expected to be short, as for a majority's reports or for a commit. */
    return b->why != RGUARD_BLOCK_NONE &&
           rguard__now(&rep->node) - b->since_ms > rep->node.opt.election_ms;
}

bool rguard__doubts_result(const rguard_replica *rep)
{
    const struct rguard_blocked *b = &rep->blocked;
    return b->why == RGUARD_BLOCK_UNCONFIRMED &&
           (b->result == RGUARD_RESULT_OVERRULED || b->result == RGUARD_RESULT_SUSPECT);
}

bool rguard__state_is_provisional(const rguard_replica *rep)
{
    const struct rguard_blocked *b = &rep->blocked;
    /* An engine that waits beyond the entry which blocks it has a result of that entry. */
    return b->why == RGUARD_BLOCK_CONTAINS_REJECTED ||
           (b->why != RGUARD_BLOCK_NONE && rep->node.engine_waits_at > b->index);
}

void rguard__rejections_check(rguard_replica *rep)
{
    struct rguard_rejections *all = &rep->node.rejections;
    struct rguard_apply *ap = &rep->apply;
    rguard__engine_review(rep);
    /* The last process may have ended between the commit of an entry and the removal of its record. */
    if (ap->poison.never_applied && ap->poison.index <= ap->durable.kept) {
        rguard__poison_passed(ap, ap->durable.kept);
    }
    if (all->n == 0 || !rguard__may(&rep->node, RGUARD_MAY_CHANGE)) {
        return;
    }
    rguard__rejections_commit(all, rguard__committed(rep->raft));
    const struct rguard_rejection *r =
        rguard__rejection_in_state(all, rguard__state_index(&rep->apply));
    if (r != NULL && rep->blocked.why != RGUARD_BLOCK_CONTAINS_REJECTED &&
        !RGUARD_TEST_OFF("reject_undo")) {
        const uint64_t at = r->at;
        rguard__block(rep, RGUARD_BLOCK_CONTAINS_REJECTED, r->index,
                      rguard__engine_index(&rep->node, rep->raft) + 1);
        rep->blocked.needs = at;
        rguard__unconfirmed_state_is_void(&rep->unconfirmed);
        rguard__frozen_thaw(&rep->apply);
    }
}

void rguard__blocked_step(rguard_replica *rep)
{
    struct rguard_blocked *b = &rep->blocked;
    const struct raft *r = rep->raft;
    /* A member with a vote floor may have lost entries, so its log does not show what earlier runs have had. */
    if (!rep->apply.history.is_known ||
        (rguard__has_floor(&rep->node) && !RGUARD_TEST_OFF("never_applied_lost"))) {
        rguard__history_begin(&rep->apply);
    }
    if (rguard__leads(r)) {
        rguard__history_leads(&rep->apply, rguard__term(r));
    }
    if (rguard__may(&rep->node, RGUARD_MAY_TALK)) {
        rguard__rejections_check(rep);
    }
    rguard__engine_review(rep);
    withhold_digests(rep); /* A reload remembers them anew. */
    const struct rguard_blocked_view now = {rguard__term(r), rguard__log_last(r),
                                            rguard__applied(r), (uint64_t)rguard__role(r),
                                            rep->node.state.recovery};
    if ((rep->node.engine_waits_at != 0 || b->owes_report) &&
        memcmp(&now, &b->seen, sizeof now) != 0) {
        b->seen = now;
        rguard__arm(&rep->node, RGUARD_TIMER_SOON, 0);
    }
}

/* ---- what an operator is told ---------------------------------------------------------------- */

static void announce(const rguard_replica *rep)
{
    static const char *const names[] = {[RGUARD_BLOCK_UNCONFIRMED] = "unconfirmed",
                                        [RGUARD_BLOCK_FAILED] = "failed",
                                        [RGUARD_BLOCK_REJECTING] = "rejecting",
                                        [RGUARD_BLOCK_CONTAINS_REJECTED] = "contains_rejected",
                                        [RGUARD_BLOCK_DIVERGED] = "diverged"};
    const uint64_t index = rep->blocked.index;
    rguard__event(&rep->node, "blocked", "\"index\":%" PRIu64 ",\"reason\":\"%s\"", index,
                  names[rep->blocked.why]);
    if (rep->blocked.why == RGUARD_BLOCK_FAILED) {
        rguard__say(&rep->node, RGUARD_LOG_ERROR,
                    "blocked: entry %" PRIu64
                    " keeps failing; this replica votes and replicates, "
                    "but applies nothing. Unless a member has applied the entry%s, fix the engine "
                    "and restart, or run rguard-reject --index %" PRIu64,
                    index, rguard__rejects_block(rep, true) ? " or the leader rejects it" : "",
                    index);
    } else if (rep->blocked.why == RGUARD_BLOCK_CONTAINS_REJECTED) {
        rguard__say(&rep->node, RGUARD_LOG_ERROR,
                    "blocked: the cluster has rejected entry %" PRIu64
                    ", which this replica's state contains; that state is given up",
                    index);
    }
}
