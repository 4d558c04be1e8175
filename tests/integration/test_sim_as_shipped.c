/* SPDX-License-Identifier: Apache-2.0 */
/* Each schedule in tests/sim/schedules/ also passes with the newest defaults and the timing that
 * ships, whatever its file says. */
#include "sim_run.h"

/* These schedules fail in that way. Each must still get its verdict, so that a fix is noticed. */
static const struct
{
    const char *name, *verdict;
} failing[] = {
    /* It demands a write while a first member has been down from the start. Since the defaults of
     * 0.5, a cluster is founded only by all its first members. */
    {"split_first_vote", "no new leader has acknowledged a write"},
};

static void runs_as_shipped(void **state)
{
    const char *name = *state;
    char arguments[160];
    (void)snprintf(arguments, sizeof arguments,
                   "--schedule tests/sim/schedules/%s.sched --as-shipped", name);
    for (size_t i = 0; i < sizeof failing / sizeof failing[0]; i++) {
        if (strcmp(name, failing[i].name) == 0) {
            sh_exited(simulate("", arguments), LIVENESS);
            sh_printed(failing[i].verdict);
            return;
        }
    }
    expect(GREEN, "", arguments);
}

int main(void)
{
    add_test_for_each_schedule(runs_as_shipped);
    return run_all_tests(NULL, NULL);
}
