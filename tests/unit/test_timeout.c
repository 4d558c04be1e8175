/* SPDX-License-Identifier: Apache-2.0 */
/* Tests the delays of recovery. */

#include "raftlog/node/node.h"
#include "unit.h"

#include <sys/param.h>

static const struct rguard_node node = {.opt = {.election_ms = 1000, .heartbeat_ms = 100}};

TEST(each_delay_doubles_up_to_its_longest)
{
    for (enum rguard_delay delay = 0; delay < RGUARD_DELAYS; delay++) {
        const uint64_t longest = rguard__delay_ms(&node, delay, RGUARD_LONGEST);
        uint64_t expected = rguard__delay_ms(&node, delay, 0), last_ms = 0;
        struct rguard_timeout t = {0};
        assert_in_range(expected, 1, longest / 2);
        for (unsigned doublings = 0; doublings < 70; doublings++) {
            assert_int_equal(rguard__delay_ms(&node, delay, doublings), expected);
            rguard__back_off(&node, delay, &t, &last_ms, 1000);
            assert_true(rguard__timeout_runs(&t, 1000 + expected - 1));
            assert_false(rguard__timeout_runs(&t, 1000 + expected));
            expected = MIN(2 * expected, longest);
        }
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
