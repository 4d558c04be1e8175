/* SPDX-License-Identifier: Apache-2.0 */
/* Each schedule in tests/sim/schedules/ passes with the seed and the timing in its file. */
#include "sim_run.h"

static void passes_as_stored(void **state)
{
    passes(*state);
}

int main(void)
{
    add_test_for_each_schedule(passes_as_stored);
    return run_all_tests(NULL, NULL);
}
