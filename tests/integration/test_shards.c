/* SPDX-License-Identifier: Apache-2.0 */
/* A short form of `make groups`. */
#include "sh.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdint.h>

#include <cmocka.h>

enum { NO_PYTHON = 127 };

static void test_kills_lose_no_write(void **state)
{
    (void)state;
    int code = sh_run(
        "python3 -B tests/groups/run.py --shards %s/shards --groups 40 --measure 0 "
        "--seconds 2 --snapshot-every 100",
        sh_testing_bin());
    if (code == NO_PYTHON) {
        skip();
    }
    sh_exited(code, 0);
    sh_printed("none lost in any group");
}

static void test_help_is_no_error(void **state)
{
    (void)state;
    sh_exited(sh_run("%s/shards --help 2>/dev/null", sh_testing_bin()), 0);
    sh_printed("usage: shards");
    sh_exited(sh_run("%s/shards --wrong", sh_testing_bin()), 64);
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_kills_lose_no_write),
                                       cmocka_unit_test(test_help_is_no_error)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
