/* SPDX-License-Identifier: Apache-2.0 */
/* This file has a blocked replica try its entry again, if the block is uncertain. It is if no rejection can
 * end it without force: the entry has failed only by crashes of other threads, a member may have applied
 * it before, or the members have changed since. The entry may then be innocent, or fail only now and then.
 *
 * The record of the failed entry counts the tries, since each that fails may end the process.
 *
 * Invariant: no entry is tried while the log has its rejection. reject.c says why a try is safe otherwise.
 *
 * Tests: tests/integration/test_remedies.py, and tests/sim/schedules/uncertain_*.sched. */
#include "guard/support/testing.h"
#include "guard/violation/restart.h"
#include "raftlog/replica/replica.h"

#include <inttypes.h>

/* An entry blocks after the first number of failures, and is then tried up to the second. */
#define FAILURES_TO_BLOCK 2u
#define MOST_FAILURES     5u
/* The first further try comes after this many election timeouts, and the pause then doubles. */
#define FIRST_PAUSE 4u

static bool is_uncertain(const rguard_replica *rep)
{
    const struct rguard_blocked *b = &rep->blocked;
    if (b->why != RGUARD_BLOCK_FAILED) {
        return false;
    }
    bool is_in_doubt =
        !rguard__never_applied(&rep->apply, rguard__log_term(rep->raft, b->index), b->index);
    FOR_EACH_PEER (c, &rep->peers) {
        const struct rguard_entry_report *report =
            rguard__entry_report_of(&rep->peers, c->peer, b->index);
        if (report != NULL && report->state == RGUARD_ENTRY_APPLIED) {
            return false; /* That member sends its state. */
        }
        is_in_doubt = is_in_doubt || (report != NULL && report->state == RGUARD_ENTRY_FAILED &&
                                      !report->never_applied);
    }
    return rguard__rejection_of(&rep->node.rejections, b->index) == NULL &&
           (is_in_doubt ||
            rguard__log_configuration(rep->raft, b->index, rguard__log_last(rep->raft)) != 0);
}

/* An entry that has timed out would keep the replica from answering for ever longer. */
static bool has_tries_left(const rguard_replica *rep)
{
    const struct rguard_poison *p = &rep->apply.poison;
    const uint64_t index = rep->blocked.index;
    return rguard__does(&rep->node, RGUARD_RETRIES_BLOCK) && rep->node.engine_waits_at == index &&
           p->index == index && p->given_up != RGUARD_GIVEN_UP_NOT && p->count < MOST_FAILURES &&
           index != rep->apply.killed_in && index != rguard__history()->slow_index &&
           !RGUARD_TEST_OFF("retries_block");
}

enum rguard_block_outlook rguard__block_outlook(const rguard_replica *rep)
{
    if (!is_uncertain(rep)) {
        return RGUARD_BLOCK_IS_CERTAIN;
    }
    return has_tries_left(rep) ? RGUARD_BLOCK_IS_RETRIED : RGUARD_BLOCK_NEEDS_FORCE;
}

void rguard__retry_tick(rguard_replica *rep)
{
    struct rguard_blocked *b = &rep->blocked;
    const enum rguard_block_outlook outlook = rguard__block_outlook(rep);
    const unsigned failures = rep->apply.poison.count;
    if (outlook == RGUARD_BLOCK_NEEDS_FORCE) {
        rguard__say_once(&rep->node, &b->said_uncertain, b->index, RGUARD_LOG_ERROR,
                         "entry %" PRIu64 " " RGUARD_NEEDS_FORCE, b->index);
    }
    if (outlook != RGUARD_BLOCK_IS_RETRIED || rep->node.state.recovery != RGUARD_LADDER_BLOCKED ||
        !rguard__may(&rep->node, RGUARD_MAY_CHANGE | RGUARD_MAY_BEGIN)) {
        return;
    }
    const unsigned doublings = failures > FAILURES_TO_BLOCK ? failures - FAILURES_TO_BLOCK : 0;
    if (rguard__now(&rep->node) - b->since_ms < (uint64_t)FIRST_PAUSE * rep->node.opt.election_ms
                                                    << doublings) {
        return;
    }
    rguard__say(&rep->node, RGUARD_LOG_WARN,
                "entry %" PRIu64
                " may be innocent, and cannot be rejected without force: it is tried "
                "again, after %u failures",
                b->index, failures);
    rguard__poison_limit(&rep->apply, RGUARD_GIVEN_UP_NOT);
    rguard__proposers_fail(rep, RGUARD_ELOST);
    rguard__unblock(rep);
}
