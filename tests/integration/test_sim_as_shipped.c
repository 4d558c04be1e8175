/* SPDX-License-Identifier: Apache-2.0 */
/* Each schedule in tests/sim/schedules/ also passes with the timing that ships, whatever its file says. */
#include "sim_run.h"

static void runs_as_shipped(void **state)
{
    const char *name = *state;
    char arguments[160];
    (void)snprintf(arguments, sizeof arguments,
                   "--schedule tests/sim/schedules/%s.sched --as-shipped", name);
    expect(GREEN, "", arguments);
}

int main(void)
{
    add_test_for_each_schedule(runs_as_shipped);
    return run_all_tests(NULL, NULL);
}
