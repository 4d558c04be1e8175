/* SPDX-License-Identifier: Apache-2.0 */
/* The tally of digests is tried on every set of replies in clusters of up to six voters. */

#include "raftlog/protocol/tally.h"
#include "raftlog/replica/recovery/other_build.h"
#include "unit.h"

/* A peer has this replica's digest or one of two others, has forgotten its own, or is silent. */
enum { OWN, B, C, FORGOTTEN, SILENT, CHOICES };

/* Each digit of @choices, to the base CHOICES, says what one of the other voters replies. */
static void check(unsigned voters, bool votes, unsigned choices)
{
    struct rguard_digest_replies all = {.n = 0};
    unsigned n[CHOICES] = {0};
    for (unsigned peer = 1; peer + votes <= voters; peer++, choices /= CHOICES) {
        const unsigned c = choices % CHOICES;
        /* The digest in a reply that knows none must count neither for this replica nor against. */
        const struct rguard_digest_reply r = {peer,          7, c < FORGOTTEN ? c : peer % 2,
                                              c < FORGOTTEN, 0, false};
        n[c]++;
        all.each[all.n] = r;
        all.n += c != SILENT;
    }
    const struct rguard_tally t = rguard__tally(&all, OWN);
    const unsigned rivals = n[B] > n[C] ? n[B] : n[C];
    const bool agreed = 2 * (n[OWN] + votes) > voters, outvoted = 2 * rivals > voters && rivals > 1;
    assert_true(t.same == n[OWN] && t.other == n[B] + n[C] && t.unknown == n[FORGOTTEN]);
    assert_true(t.rivals == rivals && (rivals == 0 || (t.rival != OWN && n[t.rival] == rivals)));
    const enum rguard_comparison c = rguard__tally_compare(t, voters, votes);
    assert_int_equal(c == RGUARD_COMPARISON_AGREED, agreed);
    assert_int_equal(c == RGUARD_COMPARISON_OUTVOTED, outvoted);
    assert_int_equal(c == RGUARD_COMPARISON_OPEN, !agreed && !outvoted && n[SILENT] > 0);
    /* A non-voter cannot lead, so half of the voters, rounded down, end its probation. */
    assert_int_equal(rguard__tally_clears(t.same, voters, votes),
                     votes ? agreed : t.same > 0 && t.same >= voters / 2);
}

TEST(test_every_set_of_replies_gets_its_verdict)
{
    for (unsigned voters = 1, sets = CHOICES; voters <= 6; voters++, sets *= CHOICES) {
        for (unsigned choices = 0; choices < sets; choices++) {
            check(voters, false, choices);
            check(voters, true, choices);
        }
    }
    assert_false(rguard__tally_clears(1, 0, false));
}

/* Peers 1 and 2 outvote this replica, and peer 3 has a third digest. */
TEST(test_only_a_majority_without_this_build_is_of_another_build)
{
    for (uint64_t builds = 0; builds < 8; builds++) {
        const struct rguard_digest_replies all = {.n = 3,
                                                  .each = {{1, 7, B, true, builds & 1, false},
                                                           {2, 7, B, true, builds & 2, false},
                                                           {3, 7, C, true, builds & 4, false}}};
        assert_int_equal(rguard__tally(&all, OWN).other_build != 0, (builds & 3) == 3);
    }
}

TEST(test_a_result_stands_if_it_repeats_and_the_third_new_one_varies)
{
    for (unsigned count = 1; count <= 2; count++) {
        const struct rguard_own_results earlier = {count, 5};
        assert_int_equal(rguard__own_result_judge(earlier, 5), RGUARD_RESULT_STANDS);
        assert_int_equal(rguard__own_result_judge(earlier, 0), RGUARD_RESULT_STANDS);
        assert_int_equal(rguard__own_result_judge(earlier, 7),
                         count == 1 ? RGUARD_RESULT_IS_NEW : RGUARD_RESULT_VARIES);
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
