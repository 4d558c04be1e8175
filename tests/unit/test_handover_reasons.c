/* SPDX-License-Identifier: Apache-2.0 */
/* These tests try the decision of replica/handover.c on all its inputs. */
#include "raftlog/replica/handover.h"
#include "unit.h"

TEST(only_a_handover_by_choice_waits_for_every_condition)
{
    for (unsigned r = 0; r < RGUARD_HANDOVER_REASONS; r++) {
        const bool is_by_choice = r == RGUARD_HANDOVER_SLOW_SNAPSHOT ||
                                  r == RGUARD_HANDOVER_CUT_OFF ||
                                  r == RGUARD_HANDOVER_SLOW_ENGINE || r == RGUARD_HANDOVER_PRIORITY;
        for (unsigned met = 0; met <= RGUARD_HANDOVER_CONDITIONS; met++) {
            const bool is_ready = (met & RGUARD_SUCCESSOR_IS_READY) != 0;
            const bool expected = is_by_choice ? met == RGUARD_HANDOVER_CONDITIONS
                                               : r != RGUARD_HANDOVER_REPLAYING || is_ready;
            assert_int_equal(rguard__handover_allowed(r, met), expected);
        }
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
