/* SPDX-License-Identifier: Apache-2.0 */
/* One of three nodes computes wrong values, with all its own checksums right. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>

#include <cmocka.h>

#include "lab.h"

#define VALUE 1000000u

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
    for (double end = lab_now() + 2 * LAB_PATIENCE_S; !says(odd, "is not deterministic");) {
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
    lab_start(&lab, odd); /* mended */
    lab_await_log(&lab, odd, "outvoted at index", "in an earlier run");
    lab_await(&lab, odd, "ladder", "serving");
    lab_require_equal(&lab);
    lab_require_all(&lab, key + 60);
    REQUIRE(lab_run(&lab, "ls */outvoted-*") != 0);
}

/* The leader errs while a node is away, for longer than its log can be kept. Returns that node. */
static int long_tie(const char *off)
{
    static char request[VALUE + 64], reply[64];
    setenv("RGUARD_TEST_ENGINE", "arena", 1);
    int leader = lab_begin(&lab, "guarded", off);
    const int away = (leader + 1) % LAB_NODES, third = (leader + 2) % LAB_NODES;
    lab_kill(&lab, away);
    lab_arm(&lab, leader, "kv/errs", "1*return(1)");
    lab_must_set_keys(&lab, 0, 1);
    size_t len = lab_large_set(request, "large", 'x', VALUE);
    memcpy(request + len, "QUIT\r\n", 6);
    for (int n = 0; lab_run(&lab, "ls %d/snapshot-* %d/snapshot-*", leader + 1, third + 1) != 0;
         n++) {
        REQUIRE(n < 100);
        for (int i = 0; i < 5; i++) {
            (void)lab_converse(lab.nodes[lab_leader(&lab)].port, request, len + 6, reply,
                               sizeof reply);
        }
    }
    REQUIRE(says(leader, "a tie") && !says(leader, "diverged") && !says(third, "diverged"));
    lab_stop(&lab, leader);
    lab_stop(&lab, third);
    lab_start_all(&lab);
    return away;
}

static void test_a_disputed_snapshot_is_withheld(void **state)
{
    (void)state;
    const int away = long_tie(NULL), leader = lab_leader(&lab);
    const int before = lab_count_in_log(&lab, leader, "nobody vouches", "");
    for (double end = lab_now() + LAB_PATIENCE_S;
         lab_count_in_log(&lab, leader, "nobody vouches", "") < before + 2 && lab_now() < end;) {
        lab_nap();
    }
    REQUIRE(!says(away, "receiving the snapshot"));
    lab_must_set_keys(&lab, 0, 1); /* overwrites what they differ in */
    lab_require_equal(&lab);
    lab_require_all(&lab, 1);
}

static void test_else_it_spreads(void **state)
{
    (void)state;
    lab_await_log(&lab, long_tie("withheld"), "receiving the snapshot", "");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        {"not deterministic, arena", test_an_engine_that_is_not_deterministic, NULL, lab_tear_down,
         (char[]){"arena"}},
        {"not deterministic, lmdb", test_an_engine_that_is_not_deterministic, NULL, lab_tear_down,
         (char[]){"lmdb"}},
        cmocka_unit_test_teardown(test_a_disputed_snapshot_is_withheld, lab_tear_down),
        cmocka_unit_test_teardown(test_else_it_spreads, lab_tear_down),
    };
    return cmocka_run_group_tests_name("content", tests, lab_set_up, NULL);
}
