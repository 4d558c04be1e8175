/* SPDX-License-Identifier: Apache-2.0 */
/* What can be tried of asan-ci/run with the ordinary library. make sanitize does the rest. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdlib.h>

#include <cmocka.h>

#include "lab.h"

static void test_a_program_from_outside(void **state)
{
    (void)state;
    lab_need("python3");
    sh_exited(sh_run("python3 -B tests/sanitizers/check.py Quick"), 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_a_program_from_outside)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
