/* SPDX-License-Identifier: Apache-2.0 */
/* What the first release promised its users: programs that were compiled against it run with today's
 * library, and today's node starts on the data that its nodes wrote. The programs need that release,
 * built from the history (tests/lib/first-release.sh); the data lies in tests/fixtures. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include "lab.h"
#include "versions.h"

/* ---- programs -------------------------------------------------------------------------------- */

#define OLD "$RGUARD_FIRST_RELEASE"
#define NEW "$(dirname $RGUARD_BIN)"

/* Compiles @source as a user of the first release did, and makes sure that what runs is today's
 * library. */
static void build_against_the_first_release(const char *source)
{
    ONLY_WITH_0_15(); /* a program holds the struct raft of the version that it was compiled for */
    (void)lab_first_release();
    sh_exited(lab_run(&lab, "cc -I" OLD "/include %s -o program -L" OLD " -lraftguard -lraft -luv",
                      source),
              0);
    lab_expect(&lab, 0, "", "LD_LIBRARY_PATH=" NEW " ldd program | grep " NEW "/libraftguard.so.0");
}

static void run(const char *expected)
{
    lab_expect(&lab, 0, expected,
               "mkdir -p data; LD_LIBRARY_PATH=" NEW " timeout 60 ./program data");
}

static void test_a_replica_built_against_it(void **state)
{
    int port;
    (void)state;
    lab_make(&lab, "guarded");
    lab_ports(&port, 1);
    (void)lab_run(&lab, "sed s/9001/%d/ " OLD "/src/examples/dropin.c >dropin.c", port);
    build_against_the_first_release("dropin.c");
    run("success, sum 1\n");
    run("success, sum 2\n");
}

static void test_a_log_built_against_it(void **state)
{
    (void)state;
    lab_make(&lab, "guarded");
    build_against_the_first_release("$TREE/tests/integration/release_log.c");
    run(" clean_end 1:1:one 2:1:two 3:1:three durable 1, records 3, success, whole\n");
    run(" clean_end 1:1:one 2:1:two 3:1:three 4:4:one 5:4:two 6:4:three durable 1, records 3, "
        "success, whole\n");
}

/* ---- data ------------------------------------------------------------------------------------ */

/* The raft address is part of the data. Somebody else who runs this test may have it for a moment. */
static void start(void)
{
    char role[16];
    for (double end = lab_now() + LAB_PATIENCE_S; lab_now() < end; lab_nap()) {
        int busy = lab_count_in_log(&lab, 0, "address already in use", "");
        lab_start(&lab, 0);
        while (lab_is_running(&lab, 0)) {
            if (lab_info(&lab, 0, "role", role, sizeof role)) {
                return;
            }
            lab_nap();
        }
        lab.nodes[0].pid = 0;
        if (lab_count_in_log(&lab, 0, "address already in use", "") == busy) {
            break;
        }
    }
    lab_fail("it does not start on this data");
}

/* As lab_require_all(), which says what is wrong, but in one request. */
static void require_all(int keys)
{
    static char request[8192], expected[16384], got[16384];
    int asked = 0, len = 0;
    for (int k = 0; k < keys; k++) {
        asked += sprintf(request + asked, "GET k%d\r\n", k);
        len += sprintf(expected + len, "$%d\r\nv%d\r\n", snprintf(NULL, 0, "v%d", k), k);
    }
    lab_leader(&lab);
    lab_converse(lab.nodes[0].port, request, (size_t)asked, got, sizeof got);
    if (strcmp(got, expected) != 0) {
        lab_require_all(&lab, keys);
    }
}

/* Everything acknowledged is there; it takes writes, closes, and starts again with all of it. */
static void go_on(const char *fixture, const char *address, int keys)
{
    lab_make(&lab, "guarded");
    snprintf(lab.peers, sizeof lab.peers, "1=%s", address);
    sh_exited(lab_run(&lab, "tar -xzf $TREE/tests/fixtures/%s", fixture), 0);
    start();
    require_all(keys);
    REQUIRE(strcmp(lab_ask(&lab, 0, "GET a"), "$-1") == 0);
    lab_must_set_keys(&lab, keys, keys + 50);
    keys += 50;
    lab_stop(&lab, 0);
    start();
    require_all(keys);
    lab_stop(&lab, 0);
}

static void test_data_that_it_closed(void **state)
{
    (void)state;
    go_on("4f00214-closed.tar.gz", "127.20.1.1:7101", 300);
}

static void test_data_that_it_was_killed_over(void **state)
{
    (void)state;
    go_on("4f00214-killed.tar.gz", "127.20.1.2:7101", 368);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_teardown(test_a_replica_built_against_it, lab_tear_down),
        cmocka_unit_test_teardown(test_a_log_built_against_it, lab_tear_down),
        cmocka_unit_test_teardown(test_data_that_it_closed, lab_tear_down),
        cmocka_unit_test_teardown(test_data_that_it_was_killed_over, lab_tear_down),
    };
    return cmocka_run_group_tests(tests, lab_set_up, NULL);
}
