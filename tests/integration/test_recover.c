/* SPDX-License-Identifier: Apache-2.0 */
/* rguard-recover as it is used on the day after: a majority is gone, one member is left. Nodes go by their
 * ids here, 1 to 3. */
#include <limits.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include "lab.h"

#define FOR_GOOD "--new-cluster --accept-data-loss"
#define SEGMENT  "00000000000000000001.wal"
#define KEYS     50 /* each in a block of its own: the log is longer than the metadata */

static char id[32]; /* of the cluster that begin() makes */

/* An error is one line, behind what was found out before it. */
static void refuse(int code, const char *text, const char *command)
{
    lab_expect(&lab, code, text, command);
    const char *said = sh_output, *error = strstr(said, "rguard-recover: ");
    REQUIRE(error != NULL && strchr(error, '\n') == said + strlen(said) - 1);
}

/* Every file is as it was, and there is no other. */
static void remember(const char *dir)
{
    REQUIRE(lab_run(&lab, "cksum %s/* > %s.sums", dir, dir) == 0);
}

static void require_untouched(const char *dir)
{
    int differs = lab_run(&lab, "cksum %s/* | diff - %s.sums", dir, dir);
    if (differs) {
        lab_fail("%s is not as it was: %s", dir, sh_output);
    }
}

/* Three that were in use, and are not running. */
static void begin(void)
{
    lab_begin(&lab, "guarded", NULL);
    lab_must_set_keys(&lab, 0, KEYS);
    lab_require_equal(&lab);
    REQUIRE(lab_info(&lab, 0, "cluster", id, sizeof id));
    for (int i = 0; i < LAB_NODES; i++) {
        lab_stop(&lab, i);
    }
}

/* ---- what it has ----------------------------------------------------------------------------- */

static void test_it_shows_what_a_member_has(void **state)
{
    char text[64];
    (void)state;
    begin();
    remember("1");
    snprintf(text, sizeof text, "cluster %s", id);
    lab_expect(&lab, 0, text, "rguard-recover 1");
    lab_expect(&lab, 0, "member 3 at 127.0.0.1:", "rguard-recover 1");
    snprintf(text, sizeof text, "\"cluster\": \"%s\"", id);
    lab_expect(&lab, 0, text, "rguard-recover 1 --json");
    lab_expect(&lab, 0, "{\"id\": 3, \"address\": \"127.0.0.1:", "rguard-recover 1 --json");
    refuse(2, "nothing was done", "rguard-recover 1 --new-cluster");
    require_untouched("1");
}

static void test_bad_usage(void **state)
{
    (void)state;
    lab_make(&lab, "guarded");
    refuse(64, "one directory", "rguard-recover");
    refuse(64, "one directory", "rguard-recover 1 2");
    refuse(64, "--bogus: no such option", "rguard-recover 1 --bogus");
    refuse(64, "not together", "rguard-recover 1 --json " FOR_GOOD);
    refuse(64, "only together", "rguard-recover 1 --accept-data-loss");
    lab_expect(&lab, 0, "usage: rguard-recover", "rguard-recover --help");
}

static void test_what_is_no_member(void **state)
{
    (void)state;
    begin();
    refuse(1, "No such file", "rguard-recover nowhere");
    refuse(1, "No such file", "rguard-recover nowhere " FOR_GOOD);
    REQUIRE(lab_run(&lab, "test -e nowhere") == 1);

    REQUIRE(lab_run(&lab, "rguard-wal fill filled") == 0);
    remember("filled");
    refuse(1, "not the directory of a cluster's member", "rguard-recover filled");
    refuse(1, "not the directory of a cluster's member", "rguard-recover filled " FOR_GOOD);
    require_untouched("filled");

    REQUIRE(lab_run(&lab, "printf x | dd of=2/" SEGMENT " bs=1 seek=4700 conv=notrunc") == 0);
    remember("2");
    lab_expect(&lab, 3, "a log on its own",
               "rguard-wal verify 2"); /* the last of four pieces of advice */
    lab_expect(&lab, 3, "what_to_do", "rguard-wal verify 2 --json");
    refuse(1, "nothing was changed", "rguard-recover 2");
    refuse(1, "nothing was changed", "rguard-recover 2 " FOR_GOOD);
    require_untouched("2");

    lab_start(&lab, 0);
    lab_await(&lab, 0, "standing", "member");
    refuse(1, "1: directory is in use", "rguard-recover 1 " FOR_GOOD);
    lab_kill(&lab, 0);
}

/* A new node can still begin there. */
static void test_an_empty_directory_stays_empty(void **state)
{
    (void)state;
    lab_make(&lab, "guarded");
    REQUIRE(lab_run(&lab, "mkdir 1") == 0);
    refuse(1, "", "rguard-recover 1");
    refuse(1, "", "rguard-recover 1 " FOR_GOOD);
    lab_expect(&lab, 0, "", "ls -A 1");
    REQUIRE(sh_output[0] == '\0');
}

/* ---- a new cluster --------------------------------------------------------------------------- */

/* Of node 1 alone, with all that it had, and an id that none before had. */
static void require_new_cluster(int keys)
{
    char now[32];
    lab_start(&lab, 0);
    lab_must_set_keys(&lab, keys, keys + 10);
    lab_require_all(&lab, keys + 10);
    REQUIRE(lab_info(&lab, 0, "cluster", now, sizeof now));
    REQUIRE(strstr(sh_output, now) != NULL); /* the tool has named it */
    REQUIRE(strcmp(now, id) != 0);
    snprintf(id, sizeof id, "%s", now);
}

static void recover(void)
{
    lab_expect(&lab, 0, "now cluster ", "rguard-recover 1 " FOR_GOOD);
}

static void test_one_survivor_goes_on(void **state)
{
    (void)state;
    begin();
    recover();
    require_new_cluster(KEYS);

    REQUIRE(lab_run(&lab, "rguard-wal export 3 --out had") == 0);
    lab_start(&lab, 2); /* somebody has found its disk after all */
    lab_await_log(&lab, 0, "peer 3 of cluster", "is refused by this node of cluster");
    lab_await_log(&lab, 2, "peer 1 of cluster", "is refused by this node of cluster");
    lab_must_set_keys(&lab, KEYS + 10, KEYS + 20);
    lab_stop(&lab, 2);
    REQUIRE(lab_run(&lab, "rguard-wal export 3 | cmp - had") == 0);

    REQUIRE(lab_run(&lab, "rm -r 2 3") == 0);
    lab.nodes[1].election = lab.nodes[2].election = "1000"; /* time enough to hear of it */
    lab_start(&lab, 1);                                     /* they wait to be added */
    lab_start(&lab, 2);
    lab_await(&lab, 1, "standing", "asking");
    lab_await(&lab, 2, "standing", "asking");
    lab_require_all(&lab, KEYS + 20);

    lab_stop(&lab, 0);
    recover(); /* once more */
    require_new_cluster(KEYS + 20);
}

/* Without its metadata a node cannot start; as a new cluster it has all that its log has. */
static void test_lost_metadata(void **state)
{
    (void)state;
    begin();
    REQUIRE(lab_run(&lab, "rm 1/meta") == 0);
    remember("1");
    lab_expect(&lab, 0, "term and vote are lost", "rguard-recover 1");
    lab_expect(&lab, 3, "goes on as a new cluster", "rguard-wal verify 1");
    require_untouched("1");
    recover();
    require_new_cluster(KEYS);
    lab_stop(&lab, 0);
}

/* By a limit on the length of files: the metadata is written first, then the log, which is longer. What
 * ends between them has begun and not finished, and until somebody does that the node has no vote. */
static void test_it_fails_in_the_middle(void **state)
{
    (void)state;
    begin();
    lab_expect(&lab, 1, "File too large",
               "(ulimit -f 8; rguard-recover 1 " FOR_GOOD ")"); /* 4 KiB */
    lab_expect(&lab, 0, "node 1 at", "rguard-recover 1"); /* of the old cluster, or a new one */
    lab_expect(&lab, 1, "File too large", "(ulimit -f 64; rguard-recover 1 " FOR_GOOD ")");
    lab_expect(&lab, 0, "begun here and not finished", "rguard-recover 1");
    lab_start(&lab, 0);
    lab_await(&lab, 0, "standing", "learner");
    lab_require_no_leader(&lab);
    lab_stop(&lab, 0);
    recover();
    require_new_cluster(KEYS);
}

/* ---- snapshots ------------------------------------------------------------------------------- */

#define BIG  2100u  /* of 4000 bytes: they fill the first segment of the log */
#define MANY 12500u /* so many later a snapshot has taken its place */

static size_t big_then_smaller(unsigned key)
{
    return key < BIG ? 4000 : 2000;
}

static unsigned entries_since_snapshot(void)
{
    unsigned last = 0, snapshot = 0;
    bool looked = lab_run(&lab, "rguard-recover 1") == 0; /* the node runs: the log may move away */
    const char *at = looked ? strstr(sh_output, "last index") : NULL;
    bool found = at != NULL && sscanf(at, "last index %u; snapshot at %u", &last, &snapshot) == 2;
    return found ? last - snapshot : UINT_MAX;
}

/* A snapshot is stored beside the writes, which may outrun it: they pause for one under way. */
static bool snapshot_is_fresh(void)
{
    for (double end = lab_now() + 1; lab_now() < end; lab_nap()) {
        if (entries_since_snapshot() <= 150) {
            return true;
        }
    }
    return false;
}

/* What is in the snapshot is nowhere else, and it was made by the first of three clusters. */
static void test_twice_between_two_snapshots(void **state)
{
    static uint8_t acked[MANY + 3000];
    static char alone[32];
    unsigned keys = MANY;
    (void)state;
    lab_make(&lab, "guarded");
    snprintf(alone, sizeof alone, "%.*s", (int)strcspn(lab.peers, ","), lab.peers);
    lab.nodes[0].peers = alone;
    lab_start(&lab, 0);
    lab_must_set_many(&lab, 0, keys, big_then_smaller, acked);
    /* Until both snapshots are past all that, and the next one is far away. */
    while (!snapshot_is_fresh() || keys < MANY + 700) {
        REQUIRE(keys < MANY + 3000);
        lab_must_set_many(&lab, keys, keys + 50, big_then_smaller, acked);
        keys += 50;
    }
    lab_stop(&lab, 0);
    REQUIRE(lab_run(&lab, "test -e 1/" SEGMENT) == 1);
    recover();
    lab_start(&lab, 0);
    (void)lab_leader(&lab);
    lab_stop(&lab, 0);
    recover();
    lab_start(&lab, 0);
    lab_require_acked(&lab, acked, keys, big_then_smaller);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_teardown(test_it_shows_what_a_member_has, lab_tear_down),
        cmocka_unit_test_teardown(test_bad_usage, lab_tear_down),
        cmocka_unit_test_teardown(test_what_is_no_member, lab_tear_down),
        cmocka_unit_test_teardown(test_an_empty_directory_stays_empty, lab_tear_down),
        cmocka_unit_test_teardown(test_one_survivor_goes_on, lab_tear_down),
        cmocka_unit_test_teardown(test_lost_metadata, lab_tear_down),
        cmocka_unit_test_teardown(test_it_fails_in_the_middle, lab_tear_down),
        cmocka_unit_test_teardown(test_twice_between_two_snapshots, lab_tear_down),
    };
    return cmocka_run_group_tests_name("recover", tests, lab_set_up, NULL);
}
