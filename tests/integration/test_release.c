/* SPDX-License-Identifier: Apache-2.0 */
/* What each release promised its users: programs that were compiled against it run with today's
 * library, and today's programs start on the data that it wrote. The programs need that release,
 * built from the history (tests/lib/release.sh); the data lies in tests/fixtures. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include "lab.h"
#include "versions.h"

/* ---- programs -------------------------------------------------------------------------------- */

#define OLD "$RELEASE"
#define NEW "$(dirname $RGUARD_BIN)"

/* @version is the state of a test: "0.1" or "0.2". */
static void choose_release(const char *version)
{
    ONLY_WITH_0_15(); /* a program holds the struct raft of the version that it was compiled for */
    setenv("RELEASE", strcmp(version, "0.1") == 0 ? lab_first_release() : lab_second_release(), 1);
}

/* Compiles @source as a user of that release did, and makes sure that what runs is today's
 * library. */
static void build_against_the_release(const char *source)
{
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

static void test_a_replica_built_against_it(void **version)
{
    int port;
    choose_release(*version);
    lab_make(&lab, "guarded");
    lab_ports(&port, 1);
    (void)lab_run(&lab, "sed s/9001/%d/ " OLD "/src/examples/dropin.c >dropin.c", port);
    build_against_the_release("dropin.c");
    run("success, sum 1\n");
    run("success, sum 2\n");
}

static void test_a_log_built_against_it(void **version)
{
    choose_release(*version);
    lab_make(&lab, "guarded");
    build_against_the_release("$TREE/tests/integration/release_log.c");
    run(" clean_end 1:1:one 2:1:two 3:1:three durable 1, records 3, success, whole\n");
    run(" clean_end 1:1:one 2:1:two 3:1:three 4:4:one 5:4:two 6:4:three durable 1, records 3, "
        "success, whole\n");
}

/* The release refuses reused segments, and opens the log once today's has closed it. */
static void test_going_back_from_reused_segments(void **version)
{
    choose_release(*version);
    lab_make(&lab, "guarded");
    lab_expect(&lab, 0, "",
               "cc -I" OLD "/include $TREE/tests/integration/release_log.c -o program -L" OLD
               " -lraftguard -lraft -luv");
    sh_exited(lab_run(&lab, "tar -xzf $TREE/tests/fixtures/reused-segments.tar.gz; cp -a 1 2"), 0);
    lab_expect(&lab, 1, "format version", "LD_LIBRARY_PATH=" OLD " ./program 1");
    lab_expect(&lab, 0, "414937873 48481", "diff -r -x lock 1 2 && rguard-wal export 1 | cksum");
    lab_expect(&lab, 0, "record 41; closed", "rguard-wal fill 1 --records 1");
    lab_expect(&lab, 0, "", "LD_LIBRARY_PATH=" OLD " ./program 1 | grep clean_end");
    lab_expect(&lab, 0, "clean_end: records 35 to 44", "rguard-wal verify 1");
}

/* ---- data ------------------------------------------------------------------------------------ */

/* The raft address is part of the data. Somebody else who runs this test may have it for a moment. */
static void start(void)
{
    char role[16];
    for (double end = lab_now() + LAB_TIMEOUT_S; lab_now() < end; lab_nap()) {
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

static void unpack(const char *fixture)
{
    lab_make(&lab, "guarded");
    sh_exited(lab_run(&lab, "tar -xzf $TREE/tests/fixtures/%s.tar.gz", fixture), 0);
}

/* Everything acknowledged is there; it takes writes, closes, and starts again with all of it. */
static void go_on(const char *address, int keys)
{
    snprintf(lab.peers, sizeof lab.peers, "1=%s", address);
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

struct directory
{
    const char *fixture, *engine, *address;
    int keys;
};

static void test_a_directory(void **state)
{
    const struct directory *d = *state;
    setenv("RGUARD_TEST_ENGINE", d->engine, 1);
    unpack(d->fixture);
    lab_expect(&lab, 0, "", "rguard-wal verify 1");
    go_on(d->address, d->keys);
    REQUIRE(lab_count_in_log(&lab, 0, " error: ", "") == 0);
}

static void test_a_backup(void **state)
{
    (void)state;
    setenv("RGUARD_TEST_ENGINE", "arena", 1);
    lab_make(&lab, "guarded");
    lab_expect(&lab, 0, "last index 405",
               "zcat $TREE/tests/fixtures/206130a-backup.gz >backup && rguard-backup check backup");
    lab_expect(&lab, 0, "", "rguard-backup restore backup 1 --id 1 --peers 1=127.20.1.3:7101");
    go_on("127.20.1.3:7101", 300);
}

/* Group g has added up 1 to 15 g. Each start adds 1000 to every group, as soon as it has a leader. */
static void test_a_shared_log_of_groups(void **state)
{
    (void)state;
    unpack("206130a-groups");
    for (unsigned starts = 1; starts <= 2; starts++) {
        sh_exited(lab_run(&lab,
                          "rm -f out; touch out; "
                          "{ for i in $(seq 200); do grep -q '^info 4 . 4 ' out && break; "
                          "echo info; sleep 0.1; done; seq -f 'add %%g 1000' 4; } | "
                          "timeout 60 shards 1 4 1 127.20.1.6:7101 >out && grep -v ^info out"),
                  0);
        for (unsigned g = 1, n = 15; g <= 4; g++, n += 15) {
            char line[64];
            snprintf(line, sizeof line, "ok %u 1000 %u %u\n", g, n + starts,
                     n * (n + 1) / 2 + 1000 * starts);
            sh_printed(line);
        }
    }
}

/* The checksum is of what 0.2 itself loads: term, vote, snapshot, and every entry. */
static void test_the_storage_of_a_program_for_raft_uv(void **state)
{
    (void)state;
    unpack("206130a-storage");
#define COUNTER "timeout 60 $RGUARD_TESTING_BIN/uv-counter storage 1 127.20.1.7:7101 "
    lab_expect(&lab, 0, "2855282747 11688\nsum 607\nsum 757\n",
               COUNTER
               "150 100 >out && grep -v ^sum out | cksum && grep ^sum out | sed -n '1p;$p'");
    lab_expect(&lab, 0, "sum 757\n", COUNTER "0 100 >out && grep ^sum out");
}

#define PROGRAM(test, version)                                 \
    {                                                          \
        #test " " version, test, NULL, lab_tear_down, (char[]) \
        {                                                      \
            version                                            \
        }                                                      \
    }
#define DIRECTORY(fixture, ...)                                             \
    {                                                                       \
        fixture, test_a_directory, NULL, lab_tear_down, &(struct directory) \
        {                                                                   \
            fixture, __VA_ARGS__                                            \
        }                                                                   \
    }

int main(void)
{
    const struct CMUnitTest tests[] = {
        PROGRAM(test_a_replica_built_against_it, "0.1"),
        PROGRAM(test_a_replica_built_against_it, "0.2"),
        PROGRAM(test_a_log_built_against_it, "0.1"),
        PROGRAM(test_a_log_built_against_it, "0.2"),
        PROGRAM(test_going_back_from_reused_segments, "0.1"),
        PROGRAM(test_going_back_from_reused_segments, "0.2"),
        DIRECTORY("4f00214-closed", "arena", "127.20.1.1:7101", 300),
        DIRECTORY("4f00214-killed", "arena", "127.20.1.2:7101", 368),
        DIRECTORY("206130a-closed", "arena", "127.20.1.3:7101", 300),
        DIRECTORY("206130a-killed", "arena", "127.20.1.4:7101", 321),
        DIRECTORY("206130a-lmdb", "lmdb", "127.20.1.5:7101", 337),
        cmocka_unit_test_teardown(test_a_backup, lab_tear_down),
        cmocka_unit_test_teardown(test_a_shared_log_of_groups, lab_tear_down),
        cmocka_unit_test_teardown(test_the_storage_of_a_program_for_raft_uv, lab_tear_down),
    };
    return cmocka_run_group_tests(tests, lab_set_up, NULL);
}
