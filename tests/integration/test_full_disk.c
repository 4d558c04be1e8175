/* SPDX-License-Identifier: Apache-2.0 */
/* Three nodes, each on a small file system of its own, whose free space is taken away. Nobody ends,
 * nothing is lost, and all go on when there is space. Skips without mounts. */
#include <errno.h>
#include <sched.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mount.h>
#include <sys/stat.h>
#include <sys/statvfs.h>

#include <cmocka.h>

#include "lab.h"

#define VALUE 500000u
#define KEYS  20 /* small ones */

static char request[VALUE + 64], reply[256];

static void make_disks(void **engine)
{
    char dir[96];
    setenv("RGUARD_TEST_ENGINE", *engine, 1);
    lab_make(&lab, "guarded");
    for (int i = 0; i < LAB_NODES; i++) {
        snprintf(dir, sizeof dir, "%s/%d", lab.dir, i + 1);
        REQUIRE(mkdir(dir, 0700) == 0);
        if (unshare(CLONE_NEWNS) != 0 || mount("none", "/", NULL, MS_REC | MS_PRIVATE, NULL) != 0 ||
            mount("tmpfs", dir, "tmpfs", 0, "size=128m") != 0) {
            print_message("no mounts: %s\n", strerror(errno));
            skip();
        }
    }
}

static int tear_down(void **state)
{
    char dir[96];
    for (int i = 0; i < LAB_NODES; i++) {
        snprintf(dir, sizeof dir, "%s/%d", lab.dir, i + 1);
        (void)umount2(dir, MNT_DETACH);
    }
    return lab_tear_down(state);
}

static int begin(void **engine, const char *off)
{
    make_disks(engine);
    lab.off = off;
    lab_start_all(&lab);
    lab_must_set_keys(&lab, 0, KEYS);
    lab_require_equal(&lab);
    return lab_leader(&lab);
}

/* Leaves so many bytes free; a page, if there is no file yet. */
static void resize(int i, size_t free)
{
    char dir[96], size[48];
    struct statvfs s;
    snprintf(dir, sizeof dir, "%s/%d", lab.dir, i + 1);
    do { /* the node may write meanwhile */
        REQUIRE(statvfs(dir, &s) == 0);
        size_t bytes = (s.f_blocks - s.f_bfree) * s.f_frsize + free;
        snprintf(size, sizeof size, "size=%zu", bytes != 0 ? bytes : 1);
    } while (mount("tmpfs", dir, "tmpfs", MS_REMOUNT, size) != 0 && errno == EINVAL);
}

static void fill(int i)
{
    resize(i, 0);
}

static void make_room(int i)
{
    resize(i, 128u << 20);
}

/* At whoever leads, until it is acknowledged. False: there is no space. */
static bool set_large(void)
{
    static unsigned round;
    static int leader;
    char name[16];
    snprintf(name, sizeof name, "large%u", ++round % 8);
    size_t len = lab_large_set(request, name, (char)('a' + round % 26), VALUE);
    memcpy(request + len, "QUIT\r\n", 6);
    for (double end = lab_now() + LAB_TIMEOUT_S; lab_now() < end; leader = lab_leader(&lab)) {
        reply[0] = '\0';
        (void)lab_converse(lab.nodes[leader].port, request, len + 6, reply, sizeof reply);
        if (reply[0] == '+' || strncmp(reply, "-ERR No space left", 18) == 0) {
            return reply[0] == '+';
        }
    }
    lab_fail("no answer but: %s", reply);
    return false;
}

static void write_megabytes(unsigned n)
{
    for (unsigned i = 0; i < 2 * n; i++) {
        while (!set_large()) { /* of a leader that is about to hand over */
            REQUIRE(++i < 2 * n);
        }
    }
}

static void require_healed(void)
{
    lab_must_set_keys(&lab, KEYS, 2 * KEYS);
    lab_require_equal(&lab);
    lab_require_all(&lab, 2 * KEYS);
    for (int i = 0; i < LAB_NODES; i++) {
        REQUIRE(lab_is_running(&lab, i));
    }
}

/* It hands over, follows as far as it can, starts on that disk, and has no space for a snapshot. */
static void test_the_leader(void **engine)
{
    const int full = begin(engine, NULL);
    fill(full);
    write_megabytes(12);
    lab_await_log(&lab, full, "the disk is full", "");
    REQUIRE(lab_leader(&lab) != full && lab_is_running(&lab, full));
    lab_kill(&lab, full);
    fill(full);
    lab_start(&lab, full);
    for (int n = 0; lab_count_in_log(&lab, full, "from the leader not stored", "No space") == 0;
         n++) {
        REQUIRE(n < 100);
        write_megabytes(5); /* until it is more than a leader keeps for it */
    }
    make_room(full);
    require_healed();
}

static void test_all_at_once(void **engine)
{
    (void)begin(engine, NULL);
    for (int i = 0; i < LAB_NODES; i++) {
        fill(i);
    }
    for (unsigned n = 0; set_large(); n++) {
        REQUIRE(n < 100);
    }
    lab_require_all(&lab, KEYS);
    const int old = lab_leader(&lab);
    lab_stop(&lab, old);
    lab_require_all(&lab, KEYS); /* two full nodes have elected one of them */
    lab_start(&lab, old);
    lab_must_set_keys(&lab, 0, 1); /* small commands pass */
    for (int i = 0; i < LAB_NODES; i++) {
        make_room(i);
    }
    require_healed();
}

static void test_the_first_start(void **engine)
{
    make_disks(engine);
    fill(0);
    lab_start_all(&lab);
    lab_await_log(&lab, 0, "waiting for room", "");
    make_room(0);
    lab_must_set_keys(&lab, 0, KEYS);
    require_healed();
}

static void test_lmdb_must_ask_first(void **engine)
{
    const int full = (begin(engine, "lmdb_room") + 1) % LAB_NODES;
    fill(full);
    write_megabytes(4);
    lab_await_exit(&lab, full, 128 + SIGABRT);
}

#define ON(engine, test)                                     \
    {                                                        \
        #test " on " engine, test, NULL, tear_down, (char[]) \
        {                                                    \
            engine                                           \
        }                                                    \
    }

int main(void)
{
    const struct CMUnitTest tests[] = {
        ON("arena", test_the_leader),     ON("lmdb", test_the_leader),
        ON("arena", test_all_at_once),    ON("lmdb", test_all_at_once),
        ON("lmdb", test_the_first_start), ON("lmdb", test_lmdb_must_ask_first),
    };
    return cmocka_run_group_tests_name("full_disk", tests, lab_set_up, NULL);
}
