/* SPDX-License-Identifier: Apache-2.0 */
/* A selection of the cases in tests/hosts; `make hosts` runs them all. They mostly wait, so two run
 * at a time. */
#include "sh.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <sys/wait.h>

#include <cmocka.h>

enum { SKIPPED = 77, NO_PYTHON = 127 };

static struct trial
{
    const char *name;
    FILE *output; /* NULL: not begun */
} trials[] = {
    {.name = "address_of_a_lone_member"},
    {.name = "backup_refusals"},
    {.name = "restored_clusters_are_new"},
    {.name = "addresses_of_a_latecomer"},
    {.name = "addresses_with_unequal_logs"},
    {.name = "addresses_and_an_emptied_member"},
    {.name = "backup_under_load"},
    {.name = "3-name-key-1ms-one_way-changes-renumbering"},
    {.name = "5-ipv6-certificates-10ms-partition-partial-replacement"},
    {.name = "3-ipv4-key-50ms-loss"},
    {.name = "manual"},
};

#define N_TRIALS (sizeof trials / sizeof trials[0])

static void begin(struct trial *t)
{
    char command[128];
    if (t == trials + N_TRIALS || t->output != NULL) {
        return;
    }
    snprintf(command, sizeof command, "python3 -B tests/hosts %s 2>&1", t->name);
    t->output = popen(command, "r");
    assert_non_null(t->output);
}

static void run(void **state)
{
    struct trial *t = *state;
    begin(t);
    begin(t + 1);
    sh_output[fread(sh_output, 1, sizeof sh_output - 1, t->output)] = '\0';
    int status = pclose(t->output);
    int code = WIFEXITED(status) ? WEXITSTATUS(status) : 255;
    if (code == SKIPPED || code == NO_PYTHON) {
        print_message("%s", sh_output);
        skip();
    }
    sh_exited(code, 0);
}

int main(void)
{
    struct CMUnitTest tests[N_TRIALS];
    for (size_t i = 0; i < N_TRIALS; i++) {
        tests[i] = (struct CMUnitTest){trials[i].name, run, NULL, NULL, &trials[i]};
    }
    return cmocka_run_group_tests(tests, NULL, NULL);
}
