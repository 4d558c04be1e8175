/* SPDX-License-Identifier: Apache-2.0 */
/* This file judges a tolerated result (verdict.h). It reads nothing but its arguments and changes
 * nothing, so tests/unit/test_verdict.c tries it on all counts of up to five voters. */
#include "raftlog/replica/failed_entry/verdict.h"

#include "guard/support/testing.h"

/* Returns true if every majority of the voters has at least one of @n given voters. */
static bool every_majority_has(struct rguard_entry_count c, unsigned n)
{
    RGUARD_ASSERT(n <= c.voters);
    return c.voters - n < rguard__majority(c.voters);
}

enum rguard_judgement rguard__judge(struct rguard_entry_count c, struct rguard_own_result own)
{
    RGUARD_ASSERT(own.result != RGUARD_RESULT_NONE && own.result != RGUARD_RESULT_GIVEN_UP);
    const bool is_overruled = own.result == RGUARD_RESULT_OVERRULED;
    const bool is_suspect = own.result == RGUARD_RESULT_SUSPECT;
    if (own.is_asked_for_earlier_state && c.behind > 0 &&
        every_majority_has(c, c.dissent + c.behind + (own.is_stuck ? c.absent : 0))) {
        return RGUARD_JUDGE_GIVE_WAY;
    }
    if (own.may_be_rejected) {
        return RGUARD_JUDGE_WAIT;
    }
    if (c.agree >= rguard__majority(c.voters) || RGUARD_TEST_OFF("judge")) {
        return RGUARD_JUDGE_COUNTS;
    }
    if (c.applied.other > 0 && !is_overruled) {
        return RGUARD_JUDGE_OVERRULED;
    }
    if (c.applied.unknown > 0 && own.has_differed_later && !is_overruled && !is_suspect) {
        return RGUARD_JUDGE_SUSPECT;
    }
    if (c.outweighs_tie) {
        return RGUARD_JUDGE_KEEP_IN_TIE;
    }
    /* The wait for a state in place of a suspect result has an end, because the member that has
     * that state may need this replica to confirm its snapshot. */
    const bool may_keep = !is_overruled && !(is_suspect && own.has_source && own.expects_state);
    const bool is_hopeless = every_majority_has(c, c.dissent);
    if (own.result == RGUARD_RESULT_CLEAN && is_hopeless && c.unconfirmed.other == 0) {
        return RGUARD_JUDGE_KEEP_CLEAN;
    }
    if (may_keep && c.cannot_rebuild > 0 && every_majority_has(c, c.cannot_rebuild)) {
        return RGUARD_JUDGE_KEEP_NEEDED;
    }
    if (may_keep && c.applied.unknown > 0) {
        return RGUARD_JUDGE_KEEP_FORGOTTEN;
    }
    return is_hopeless && !own.has_source ? RGUARD_JUDGE_GIVE_UP : RGUARD_JUDGE_WAIT;
}
