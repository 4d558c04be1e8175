/* SPDX-License-Identifier: Apache-2.0 */
/* test-probe is the small C program on which test_checks.py tries the test machinery.
 *
 *     test-probe command LINE         is a test program whose one test runs LINE
 *     test-probe is-off NAME [LIST]   sets RGUARD_TEST_OFF to LIST; exits with 1 if NAME is off
 */
#include <stdlib.h>
#include <string.h>
#include <sysexits.h>

#include "guard/support/testing.h"
#include "sh.h"
#include "unit.h"

static const char *argument;

TEST(probe_command)
{
    sh_exited(sh_run("%s", argument), 0);
}

int main(int argc, char **argv)
{
    if (argc < 3) {
        return EX_USAGE;
    }
    argument = argv[2];
    if (strcmp(argv[1], "is-off") == 0) {
        return (argc > 3 && setenv("RGUARD_TEST_OFF", argv[3], 1) != 0) ||
               rguard__test_off(argument);
    }
    return run_all_tests(NULL, NULL);
}
