/* SPDX-License-Identifier: Apache-2.0 */
/* Tests the timeout with back-off. */

#include "raftlog/node/timeout.h"
#include "unit.h"

TEST(the_pause_doubles_up_to_its_limit)
{
    static const uint64_t pauses[] = {10, 20, 40, 50, 50};
    struct rguard_timeout t = {0};
    uint64_t backoff_ms = 0;
    assert_false(rguard__timeout_runs(&t, 0));
    for (size_t i = 0; i < sizeof pauses / sizeof *pauses; i++) {
        rguard__timeout_start(&t, 1000, 3); /* A plain start leaves the back-off as it is. */
        rguard__timeout_back_off(&t, &backoff_ms, 1000, 10, 50);
        assert_true(rguard__timeout_runs(&t, 1000 + pauses[i] - 1));
        assert_false(rguard__timeout_runs(&t, 1000 + pauses[i]));
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
