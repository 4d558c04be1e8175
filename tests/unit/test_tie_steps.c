/* SPDX-License-Identifier: Apache-2.0 */
/* Tries the decision of a party to a tie on all its inputs. */
#include "raftlog/replica/replica.h"
#include "unit.h"

#define FACTS 9

static struct rguard_tie_facts facts(unsigned bits)
{
    return (struct rguard_tie_facts){.is_on_host = bits & 1,
                                     .has_rebuilt = bits & 2,
                                     .has_base = bits & 4,
                                     .is_at_rest = bits & 8,
                                     .sides = {bits & 16, bits & 32, bits & 64},
                                     .is_full = bits & 128,
                                     .has_saved = bits & 256};
}

/* States the conditions of the manual's page on divergence. */
static bool may_rebuild(struct rguard_tie_facts f)
{
    const bool can_help = f.has_base && !f.has_rebuilt && !f.sides.some_has_other_build;
    const bool all_have_spoken = f.sides.some_differs && !f.sides.some_is_missing;
    return can_help && all_have_spoken && f.is_at_rest && !f.is_on_host;
}

TEST(a_party_rebuilds_only_a_state_that_it_has_saved)
{
    for (unsigned bits = 0; bits < 1u << FACTS; bits++) {
        const struct rguard_tie_facts f = facts(bits);
        const enum rguard_tie_step step = rguard__tie_next(f);
        assert_int_equal(step == RGUARD_TIE_AWAITS_TURN, may_rebuild(f) && f.has_saved);
        assert_int_equal(step == RGUARD_TIE_SAVES, may_rebuild(f) && !f.has_saved && !f.is_full);
        assert_non_null(rguard__tie_awaits(step));
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
