/* SPDX-License-Identifier: Apache-2.0 */
/* One of three nodes computes wrong values, with all its own checksums right. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>

#include <cmocka.h>

#include "lab.h"

static void start_erring(int i)
{
    setenv("RGUARD_FAILPOINTS", "kv/errs=return(1)", 1);
    lab_start(&lab, i);
    unsetenv("RGUARD_FAILPOINTS");
}

static bool says(int i, const char *text)
{
    return lab_count_in_log(&lab, i, text, "") > 0;
}

static void test_an_engine_that_is_not_deterministic(void **engine)
{
    setenv("RGUARD_TEST_ENGINE", *engine, 1);
    int leader = lab_begin(&lab, "guarded", NULL), key = 0, ends = 0;
    const int odd = (leader + 1) % LAB_NODES;
    lab_kill(&lab, odd);
    start_erring(odd);
    for (double end = lab_now() + 2 * LAB_TIMEOUT_S; !says(odd, "is not deterministic");) {
        REQUIRE(lab_now() < end);
        lab_must_set(&lab, &leader, key++);
        if (waitpid(lab.nodes[odd].pid, NULL, WNOHANG) > 0) { /* for the re-sync */
            lab.nodes[odd].pid = 0;
            start_erring(odd);
            ends++;
        }
    }
    lab_must_set_keys(&lab, key, key + 60);
    REQUIRE(ends <= 1 && lab_is_running(&lab, odd));

    lab_stop(&lab, odd);
    lab_start(&lab, odd); /* fixed */
    lab_await_log(&lab, odd, "diverged at index", "in an earlier run");
    lab_await(&lab, odd, "ladder", "serving");
    lab_require_equal(&lab);
    lab_require_all(&lab, key + 60);
    REQUIRE(lab_run(&lab, "ls */outvoted-*") != 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        {"not deterministic, arena", test_an_engine_that_is_not_deterministic, NULL, lab_tear_down,
         (char[]){"arena"}},
        {"not deterministic, lmdb", test_an_engine_that_is_not_deterministic, NULL, lab_tear_down,
         (char[]){"lmdb"}},
    };
    return cmocka_run_group_tests_name("content", tests, lab_set_up, NULL);
}
