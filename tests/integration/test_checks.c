/* SPDX-License-Identifier: Apache-2.0 */
/* The test machinery itself: switches, the runner and `make mutants`. checks.py does the work, and
 * runs this program with the arguments that main() explains. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include <raftguard/testing.h>

#include "sh.h"

static const char *self, *argument;

static void test_the_machinery(void **state)
{
    (void)state;
    setenv("CHECKS_PROBE", self, 1);
    sh_unittest("tests/integration/checks.py");
}

static void probe_command(void **state)
{
    (void)state;
    sh_exited(sh_run("%s", argument), 0);
}

static void probe_script(void **state)
{
    (void)state;
    sh_unittest("%s", argument);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_the_machinery)};
    const struct CMUnitTest command[] = {cmocka_unit_test(probe_command)};
    const struct CMUnitTest script[] = {cmocka_unit_test(probe_script)};
    self = argv[0];
    if (argc < 3) {
        return cmocka_run_group_tests(tests, NULL, NULL);
    }
    argument = argv[2];
    /* "is-off NAME [LIST]" exits with 1 if the switch is off, after setting the list. */
    if (strcmp(argv[1], "is-off") == 0) {
        return (argc > 3 && setenv("RGUARD_TEST_OFF", argv[3], 1) != 0) ||
               rguard__test_off(argument);
    }
    /* "command LINE" and "script PATH" are test programs with one test each. */
    return strcmp(argv[1], "command") == 0 ? cmocka_run_group_tests(command, NULL, NULL)
                                           : cmocka_run_group_tests(script, NULL, NULL);
}
