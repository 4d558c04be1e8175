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

/* Returns true if the result has to go, because no majority can judge it while it is in the state. */
static bool must_give_way(struct rguard_entry_count c, struct rguard_own_result own)
{
    /* A voter that an earlier entry blocks can judge this one only after it has got a state. */
    if (!own.is_asked_for_earlier_state || c.behind == 0) {
        return false;
    }
    /* After a long wait, the voters that have not reported count as lost. */
    return every_majority_has(c, c.dissent + c.behind + (own.is_stuck ? c.absent : 0));
}

/* Returns true if the result may be kept although no majority has confirmed it. */
static bool may_keep_unconfirmed(struct rguard_own_result own)
{
    switch (own.result) {
        case RGUARD_RESULT_OVERRULED:
            /* Clients may have seen another member's result. */
            return false;
        case RGUARD_RESULT_SUSPECT:
            /* The wait for a state in place of a suspect result has an end, because the member that has
         * that state may need this replica to confirm its snapshot. */
            return !(own.has_source && own.expects_state);
        default:
            return true;
    }
}

enum rguard_judgement rguard__judge(struct rguard_entry_count c, struct rguard_own_result own)
{
    RGUARD_ASSERT(own.result != RGUARD_RESULT_NONE && own.result != RGUARD_RESULT_GIVEN_UP);
    const bool is_overruled = own.result == RGUARD_RESULT_OVERRULED;
    const bool is_doubted = is_overruled || own.result == RGUARD_RESULT_SUSPECT;
    if (must_give_way(c, own)) {
        return RGUARD_JUDGE_GIVE_WAY;
    }
    /* Nobody may see the result of an entry whose rejection may be committed. */
    if (own.may_be_rejected) {
        return RGUARD_JUDGE_WAIT;
    }
    if (c.agree >= rguard__majority(c.voters) || RGUARD_TEST_OFF("judge")) {
        return RGUARD_JUDGE_COUNTS;
    }
    /* Each doubt is returned only once, since the caller notes it and asks again. */
    if (c.applied.other > 0 && !is_overruled) {
        return RGUARD_JUDGE_OVERRULED;
    }
    if (c.applied.unknown > 0 && own.has_differed_later && !is_doubted) {
        return RGUARD_JUDGE_SUSPECT;
    }
    if (c.outweighs_tie) {
        return RGUARD_JUDGE_KEEP_IN_TIE;
    }
    const bool may_keep = may_keep_unconfirmed(own);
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
    /* A result that is doubted stays until the member's state has arrived, because that member may be the wrong one. */
    return is_hopeless && !own.has_source ? RGUARD_JUDGE_GIVE_UP : RGUARD_JUDGE_WAIT;
}
