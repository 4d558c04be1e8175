/* SPDX-License-Identifier: Apache-2.0 */
/* Memory and disk of a node follow what it holds, not what it once held. */
#include <errno.h>
#include <sched.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mount.h>
#include <sys/stat.h>

#include <cmocka.h>

#include "lab.h"

#define VALUE  1000000u
#define WRITES 120u /* of one key */
#define MOST   90l  /* MiB of each */

static char request[VALUE + 64], reply[256];

/* A megabyte under the key k<key>, two digits. */
static bool set(int port, unsigned key, unsigned round)
{
    char name[16];
    snprintf(name, sizeof name, "k%02u", key);
    size_t len = lab_large_set(request, name, (char)('a' + round % 26), VALUE);
    memcpy(request + len, "QUIT\r\n", 6);
    return lab_converse(port, request, len + 6, reply, sizeof reply) > 0 &&
           strncmp(reply, "+OK\r\n", 5) == 0;
}

/* Busy: a snapshot is being stored, which makes room. */
static bool set_in_time(unsigned key, unsigned round)
{
    double end = lab_now() + LAB_TIMEOUT_S;
    while (!set(lab.nodes[0].port, key, round)) {
        if (strncmp(reply, "-BUSY", 5) != 0 || lab_now() > end) {
            return false;
        }
        lab_nap();
    }
    return true;
}

static long number(const char *command, int i)
{
    REQUIRE(lab_run(&lab, command, i + 1, (int)lab.nodes[i].pid) == 0);
    return strtol(sh_output, NULL, 10);
}

static long disk(int i)
{
    return number("du -sm %d | cut -f1 # %d", i);
}

static long memory(int i)
{
    return number("# %d\nawk '/VmRSS/ {print int($2 / 1024)}' /proc/%d/status", i);
}

static void fill(const char *off)
{
    int leader = lab_begin(&lab, "guarded", off);
    for (unsigned round = 0; round < WRITES; round++) {
        while (!set(lab.nodes[leader].port, 0, round)) {
            leader = lab_leader(&lab);
        }
    }
    lab_require_equal(&lab);
}

static void test_overwritten_values_are_forgotten(void **state)
{
    (void)state;
    fill(NULL);
    for (int i = 0; i < LAB_NODES; i++) {
        assert_in_range(disk(i), 1, MOST);
        assert_in_range(memory(i), 1, MOST);
        lab_kill(&lab, i);
    }
    lab_start_all(&lab);
    lab_require_equal(&lab);
    for (int i = 0; i < LAB_NODES; i++) {
        assert_in_range(memory(i), 1, MOST);
    }
}

static void test_by_count_they_are_kept(void **state)
{
    (void)state;
    fill("log_room");
    for (int i = 0; i < LAB_NODES; i++) {
        assert_true(disk(i) > MOST && memory(i) > MOST);
    }
}

/* One node alone, on a disk of so many MiB, which goes with this process. Skips without mounts. */
static void start_on_disk(const char *size, const char *off)
{
    static char peers[64];
    char dir[96];
    lab_make(&lab, "guarded");
    snprintf(dir, sizeof dir, "%s/1", lab.dir);
    snprintf(peers, sizeof peers, "1=127.0.0.1:%d", lab.nodes[1].port);
    REQUIRE(mkdir(dir, 0700) == 0);
    if (unshare(CLONE_NEWNS) != 0 || mount("none", "/", NULL, MS_REC | MS_PRIVATE, NULL) != 0 ||
        mount("tmpfs", dir, "tmpfs", 0, size) != 0) {
        print_message("no mounts: %s\n", strerror(errno));
        skip();
    }
    lab.nodes[0].peers = peers;
    lab.off = off;
    lab_start(&lab, 0);
    REQUIRE(lab_leader(&lab) == 0);
}

/* The log gives way to what the newest snapshot covers. */
static void test_overwriting_goes_on_on_a_small_disk(void **state)
{
    (void)state;
    start_on_disk("size=48m", NULL);
    for (unsigned round = 0; round < WRITES; round++) {
        REQUIRE(set_in_time(round % 5, round));
    }
}

/* Worker threads write and verify the snapshots, and each has an arena of its own in glibc. The log
 * lies in the main thread's [heap], which is left out here. */
static void test_snapshots_leave_no_memory_with_the_workers(void **state)
{
    (void)state;
    start_on_disk("size=96m", NULL);
    for (unsigned round = 0; round < 1200; round++) {
        REQUIRE(set_in_time(0, round));
    }
    const long outside = number(
        "# %d\nawk '/^[0-9a-f]+-/ {heap = /\\[heap]/} /^Anonymous:/ && !heap {kib += $2} "
        "END {print int(kib / 1024)}' /proc/%d/smaps",
        0);
    assert_in_range(outside, 1, 35);
}

/* Fills two segments of a disk that has space for three, while the third is held back from being
 * completed. Returns with the refusal of a write in `reply`. */
static void outrun_the_next_segment(const char *off)
{
    start_on_disk("size=32m", off);
    lab_arm(&lab, 0, "wal/segment.sync", "1*off->pause");
    for (unsigned round = 0; round < 12; round++) {
        REQUIRE(set_in_time(0, round));
    }
    /* Until its file has all its blocks, their space still counts as free. */
    const double end = lab_now() + LAB_TIMEOUT_S;
    while (lab_run(&lab, "test \"$(du -k 1/*03.wal | cut -f1)\" -ge 8192") != 0) {
        REQUIRE(lab_now() < end);
        lab_nap();
    }
    for (unsigned round = 0; set(lab.nodes[0].port, 0, round); round++) {
        REQUIRE(round < 5);
    }
}

/* A disk is not full while the log is making space on it. No snapshot is taken here, because one
 * could free a segment at any time. */
static void test_a_write_waits_for_the_next_segment(void **state)
{
    outrun_the_next_segment("log_room");
    for (int i = 0; i < 20; i++) {
        REQUIRE(!set(lab.nodes[0].port, 0, 0) && strncmp(reply, "-BUSY", 5) == 0);
        lab_nap();
    }
    lab_arm(&lab, 0, "wal/segment.sync", "off");
    REQUIRE(set_in_time(0, 0));
    lab_tear_down(state);

    outrun_the_next_segment("log_room,room_expected");
    REQUIRE(!set_in_time(0, 0) && strncmp(reply, "-ERR No space left", 18) == 0);
}

/* What is there can be read, and deleted, and then there is room again. */
static void test_a_full_disk_refuses_writes(void **state)
{
    (void)state;
    start_on_disk("size=48m", NULL);
    unsigned keys = 0;
    while (keys < 60 && set_in_time(keys, 0)) {
        keys++;
    }
    REQUIRE(keys < 60 && strncmp(reply, "-ERR No space left", 18) == 0);
    lab_kill(&lab, 0);
    lab_start(&lab, 0);
    REQUIRE(lab_leader(&lab) == 0);
    REQUIRE(atoi(lab_ask(&lab, 0, "DBSIZE") + 1) == (int)keys);
    for (unsigned i = 0; i < keys; i++) {
        REQUIRE(strcmp(lab_ask(&lab, 0, "DEL k%02u", i), ":1") == 0);
    }
    double end = lab_now() + LAB_TIMEOUT_S;
    while (!set(lab.nodes[0].port, 0, 0) && lab_now() < end) {
        lab_nap();
    }
    REQUIRE(lab_now() < end && lab_is_running(&lab, 0));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_teardown(test_overwritten_values_are_forgotten, lab_tear_down),
        cmocka_unit_test_teardown(test_by_count_they_are_kept, lab_tear_down),
        cmocka_unit_test_teardown(test_overwriting_goes_on_on_a_small_disk, lab_tear_down),
        cmocka_unit_test_teardown(test_snapshots_leave_no_memory_with_the_workers, lab_tear_down),
        cmocka_unit_test_teardown(test_a_write_waits_for_the_next_segment, lab_tear_down),
        cmocka_unit_test_teardown(test_a_full_disk_refuses_writes, lab_tear_down),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
