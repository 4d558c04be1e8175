/* SPDX-License-Identifier: Apache-2.0 */
/* make bench-cluster as a user runs it, on a million keys: it gives figures only when all replicas have them all.
 * What the figures are is no matter here. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include "lab.h"

static int bench(const char *args)
{
    return lab_run(
        &lab, "python3 -B \"$TREE/tests/bench/cluster\" --kv rguard-kv --out out --rounds 1 %s",
        args);
}

static void begin(void)
{
    lab_make(&lab, "guarded");
    lab_need("python3 redis-benchmark");
}

static void test_a_million_keys(void **state)
{
    (void)state;
    begin();
    sh_exited(bench("--only 1m off --seconds 0.1 --kv-options '--election 2500'"), 0);
    REQUIRE(strstr(sh_output, "writes_per_s>=100000: ") != NULL);
    REQUIRE(lab_run(&lab, "python3 -m json.tool out/cluster.json | grep -c '\"load\"'; ls out") ==
            0);
    const char *expected = "6\ncluster.json\ncluster.svg\ncluster.txt\n";
    assert_string_equal(sh_output, expected);
}

static void test_what_cannot_run_says_why(void **state)
{
    (void)state;
    begin();
    assert_int_equal(bench("--seconds 0"), 64);
    assert_int_equal(bench("--only guarded --kv-options '--guards maybe'"), 1);
    REQUIRE(strstr(sh_output, "on or off") != NULL);
    REQUIRE(lab_run(&lab, "rmdir out") == 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_teardown(test_a_million_keys, lab_tear_down),
        cmocka_unit_test_teardown(test_what_cannot_run_says_why, lab_tear_down),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
