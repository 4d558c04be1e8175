/* SPDX-License-Identifier: Apache-2.0 */
/* The verdict on a tolerated result, for all that the other members can report in a cluster of up to
 * five voters and one non-voter, and for all that the replica can know of itself. */

#include "raftlog/replica/failed_entry/verdict.h"
#include "unit.h"

/* A call into cmocka for each of many million inputs would take most of the time. */
#define HOLDS(a)      ((a) ? (void)0 : _assert_true(false, #a, __FILE__, __LINE__))
#define IMPLIES(a, b) HOLDS(!(a) || (b))
#define MAX_VOTERS    5u

typedef void property(struct rguard_entry_count c, struct rguard_own_result own,
                      enum rguard_judgement v);

/* A member reports one of these about the entry. */
enum report {
    ABSENT,
    PENDING,
    BEHIND,
    CANNOT_REBUILD,
    BEHIND_AND_CANNOT_REBUILD,
    FAILED,
    TRIED_SAME,
    TRIED_OTHER,
    APPLIED_SAME,
    APPLIED_OTHER,
    APPLIED_FORGOTTEN,
    REPORTS
};

static struct rguard_entry_count with(struct rguard_entry_count c, enum report r, bool votes)
{
    const bool agrees = r == TRIED_SAME || r == APPLIED_SAME;
    c.voters += votes;
    c.absent += votes && r == ABSENT;
    c.behind += votes && (r == BEHIND || r == BEHIND_AND_CANNOT_REBUILD);
    c.cannot_rebuild += votes && (r == CANNOT_REBUILD || r == BEHIND_AND_CANNOT_REBUILD);
    c.agree += votes && agrees;
    c.dissent += votes && r >= FAILED && !agrees;
    c.unconfirmed.unknown += r == FAILED;
    c.unconfirmed.same += r == TRIED_SAME;
    c.unconfirmed.other += r == TRIED_OTHER;
    c.applied.same += r == APPLIED_SAME;
    c.applied.other += r == APPLIED_OTHER;
    c.applied.unknown += r == APPLIED_FORGOTTEN;
    return c;
}

static struct rguard_own_result own_results[256];

static int list_own_results(void **state)
{
    static const enum rguard_result results[] = {RGUARD_RESULT_TOLERATED, RGUARD_RESULT_CLEAN,
                                                 RGUARD_RESULT_SUSPECT, RGUARD_RESULT_OVERRULED};
    (void)state;
    for (unsigned n = 0; n < 256; n++) {
        own_results[n] = (struct rguard_own_result){.result = results[n >> 6],
                                                    .may_be_rejected = n & 1,
                                                    .has_differed_later = n >> 1 & 1,
                                                    .has_source = n >> 2 & 1,
                                                    .expects_state = n >> 3 & 1,
                                                    .is_asked_for_earlier_state = n >> 4 & 1,
                                                    .is_stuck = n >> 5 & 1};
    }
    return 0;
}

static void try_own_results(property *holds, struct rguard_entry_count c)
{
    for (unsigned n = 0; n < 256; n++) {
        holds(c, own_results[n], rguard__judge(c, own_results[n]));
    }
}

/* Tries @c, and @c with further voters. Their order does not matter, so none reports below @first. */
static void try_counts(property *holds, struct rguard_entry_count c, enum report first)
{
    for (enum report r = 0; r < REPORTS; r++) {
        struct rguard_entry_count all = with(c, r, false);
        /* Of a non-voter, the reports before FAILED all count as nothing, so one of them is enough. */
        if (all.voters > 0 && (r == ABSENT || r >= FAILED)) {
            try_own_results(holds, all);
            all.outweighs_tie = all.applied.same + all.unconfirmed.same > 0 &&
                                all.applied.other + all.applied.unknown > 0;
        }
        if (all.outweighs_tie) {
            try_own_results(holds, all);
        }
        if (r >= first && c.voters < MAX_VOTERS) {
            try_counts(holds, with(c, r, true), r);
        }
    }
}

static void holds_for_all_inputs(property *holds)
{
    try_counts(holds, (struct rguard_entry_count){.voters = 1, .agree = 1}, 0);
    try_counts(holds, (struct rguard_entry_count){.voters = 0}, 0); /* The replica does not vote. */
}

/* Defines a case whose body must hold for all inputs. */
#define TEST_PROPERTY(name)                                                        \
    static property name##_holds;                                                  \
    TEST(name)                                                                     \
    {                                                                              \
        holds_for_all_inputs(name##_holds);                                        \
    }                                                                              \
    static void name##_holds(__attribute__((unused)) struct rguard_entry_count c,  \
                             __attribute__((unused)) struct rguard_own_result own, \
                             __attribute__((unused)) enum rguard_judgement v)

static bool is_majority(struct rguard_entry_count c, unsigned n)
{
    return 2 * n > c.voters;
}

static bool keeps(enum rguard_judgement v)
{
    return v >= RGUARD_JUDGE_KEEP_IN_TIE && v <= RGUARD_JUDGE_KEEP_FORGOTTEN;
}

static bool doubts(enum rguard_judgement v)
{
    return v == RGUARD_JUDGE_OVERRULED || v == RGUARD_JUDGE_SUSPECT;
}

TEST_PROPERTY(only_a_majority_makes_a_result_count)
{
    HOLDS((v == RGUARD_JUDGE_COUNTS) == (is_majority(c, c.agree) && !own.may_be_rejected));
}

TEST_PROPERTY(no_result_is_shown_that_may_be_rejected)
{
    IMPLIES(own.may_be_rejected, v == RGUARD_JUDGE_WAIT || v == RGUARD_JUDGE_GIVE_WAY);
}

TEST_PROPERTY(only_a_tie_lets_a_contradicted_result_stay)
{
    IMPLIES(keeps(v) && (c.applied.other > 0 || own.result == RGUARD_RESULT_OVERRULED),
            c.outweighs_tie);
}

TEST_PROPERTY(a_result_stays_only_if_no_majority_can_judge_it)
{
    IMPLIES(keeps(v), c.outweighs_tie || c.applied.unknown > 0 ||
                          !is_majority(c, c.voters - c.cannot_rebuild) ||
                          (own.result == RGUARD_RESULT_CLEAN && c.unconfirmed.other == 0 &&
                           !is_majority(c, c.voters - c.dissent)));
}

TEST_PROPERTY(a_suspect_result_waits_for_a_state_but_not_for_ever)
{
    const bool is_suspect = own.result == RGUARD_RESULT_SUSPECT && !own.may_be_rejected;
    IMPLIES(is_suspect && own.has_source && own.expects_state && !c.outweighs_tie, !keeps(v));
    IMPLIES(is_suspect && !own.expects_state && c.applied.unknown > 0, v != RGUARD_JUDGE_WAIT);
    IMPLIES(keeps(v) && c.applied.unknown > 0 && own.has_differed_later,
            is_suspect || own.result == RGUARD_RESULT_OVERRULED);
}

TEST_PROPERTY(no_result_is_given_up_that_a_majority_can_confirm)
{
    const unsigned lost = c.dissent + c.behind + (own.is_stuck ? c.absent : 0);
    IMPLIES(v == RGUARD_JUDGE_GIVE_UP, !is_majority(c, c.voters - c.dissent) && !own.has_source);
    HOLDS((v == RGUARD_JUDGE_GIVE_WAY) ==
          (own.is_asked_for_earlier_state && c.behind > 0 && !is_majority(c, c.voters - lost)));
}

TEST_PROPERTY(a_replica_waits_only_for_what_can_come)
{
    IMPLIES(v == RGUARD_JUDGE_WAIT,
            own.may_be_rejected || own.has_source || is_majority(c, c.voters - c.dissent));
}

TEST_PROPERTY(a_result_comes_into_doubt_once)
{
    own.result = v == RGUARD_JUDGE_OVERRULED ? RGUARD_RESULT_OVERRULED : RGUARD_RESULT_SUSPECT;
    IMPLIES(doubts(v), !doubts(rguard__judge(c, own)));
}

static unsigned reached;

static void note_verdict(struct rguard_entry_count c, struct rguard_own_result own,
                         enum rguard_judgement v)
{
    (void)c;
    (void)own;
    reached |= 1u << v;
}

TEST(every_verdict_is_reached)
{
    try_counts(note_verdict, (struct rguard_entry_count){.voters = 1, .agree = 1}, 0);
    assert_int_equal(reached, (1u << RGUARD_JUDGEMENTS) - 1);
}

int main(void)
{
    return run_all_tests(list_own_results, NULL);
}
