/* SPDX-License-Identifier: Apache-2.0 */
/* Who is a member of which cluster: directories that are mixed up, emptied, or come too late. Nodes go by
 * their ids here, 1 to 3, as in their logs.
 *
 * The first release knew nothing of all this: directories without ids are made by it, and what it
 * did with them shows that a case is one. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include "lab.h"
#include "versions.h"

static void start(int id)
{
    lab_start(&lab, id - 1);
}

static void stop(int id)
{
    lab_stop(&lab, id - 1);
}

static void empty(int id)
{
    REQUIRE(lab_run(&lab, "rm -r %d", id) == 0);
}

static void await(int id, const char *name, const char *value)
{
    lab_await(&lab, id - 1, name, value);
}

/* At whoever leads, until there is an answer. */
static const char *ask(const char *command)
{
    const char *got = "";
    for (double end = lab_now() + LAB_TIMEOUT_S; lab_now() < end; lab_nap()) {
        got = lab_ask(&lab, lab_leader(&lab), "%s", command);
        if (got[0] != '-' && got[0] != '\0') {
            break;
        }
    }
    return got;
}

/* The log of a node is the one that it had when it was last remembered, and nothing behind it. */
static void remember(int id)
{
    REQUIRE(lab_run(&lab, "rguard-wal export %d --out had%d", id, id) == 0);
}

static void require_untouched(int id)
{
    REQUIRE(lab_run(&lab, "rguard-wal export %d | cmp - had%d", id, id) == 0);
}

static void await_refusal(int id, int peer)
{
    char who[32];
    snprintf(who, sizeof who, "peer %d of cluster", peer);
    lab_await_log(&lab, id - 1, who, "is refused by this node of cluster");
}

/* ---- two clusters ---------------------------------------------------------------------------- */

/* A cluster of these two, the third being silent, that has acknowledged one write. Its first leader is of
 * term 2, which an election that nobody wins would prevent: where the first leaders of two logs without
 * ids are of different terms, they look like two ends of one log, and nobody can tell. */
static void found(int one, int other, const char *write)
{
    int tries = 0;
    do {
        REQUIRE(++tries < 10);
        REQUIRE(lab_run(&lab, "rm -rf %d %d", one, other) == 0);
        start(one);
        start(other);
        REQUIRE(strcmp(ask(write), "+OK") == 0);
        lab_require_equal(&lab);
        stop(one);
        stop(other);
    } while (lab_run(&lab, "rguard-wal export %d --from 2 --to 2 | grep '\"term\": 2,'", one) != 0);
}

/* Node 2 was taken from one cluster into another, and node 3 was left with the data of the first. It has
 * the higher term or the longer log, or is just faster: that must not matter. */
static void mix_up(const char *before, const char *now)
{
    lab_make(&lab, "guarded");
    lab_use_release(&lab, before);
    found(2, 3, "SET k staging");
    found(1, 2, "SET k prod");
    remember(1);
    remember(3);
    lab_use_release(&lab, now);
    lab.nodes[0].election = "600";
    start(3);
    start(1);
}

static void keep_apart(const char *before)
{
    mix_up(before, NULL);
    await_refusal(1, 3);
    await_refusal(3, 1);
    lab_require_no_leader(&lab);
    REQUIRE(lab_ask(&lab, 0, "GET k")[0] == '-');
    REQUIRE(lab_ask(&lab, 2, "GET k")[0] == '-');
    require_untouched(1);
    require_untouched(3);

    start(2);
    REQUIRE(strcmp(ask("GET k"), "$4\r\nprod") == 0);
    await_refusal(2, 3);
    await_refusal(3, 2);
    REQUIRE(lab_ask(&lab, 2, "GET k")[0] == '-');
    stop(3);
    REQUIRE(lab_run(&lab, "rguard-wal verify 3") == 0);
    require_untouched(3);
}

static void test_a_directory_of_another_cluster(void **state)
{
    (void)state;
    keep_apart(NULL);
}

/* Without ids the records have to say it. */
static void test_two_clusters_without_ids(void **state)
{
    (void)state;
    keep_apart(lab_first_release());
}

static void test_the_first_release_served_the_other_one(void **state)
{
    (void)state;
    mix_up(lab_first_release(), lab_first_release());
    REQUIRE(strcmp(ask("GET k"), "$7\r\nstaging") == 0);
}

/* ---- emptied --------------------------------------------------------------------------------- */

static void begin(int keys)
{
    lab_begin(&lab, "guarded", NULL);
    lab_must_set_keys(&lab, 0, keys);
    lab_require_equal(&lab);
}

static size_t eight(unsigned key)
{
    (void)key;
    return 8;
}

/* What the others still have in their logs is not all, so it gets a snapshot first. */
static void test_one_that_was_emptied_is_a_member_again(void **state)
{
    static uint8_t acked[5200];
    (void)state;
    lab_begin(&lab, "guarded", NULL);
    lab_must_set_many(&lab, 0, 5000, eight, acked);
    int leader = lab_leader(&lab) + 1, emptied = leader % 3 + 1, other = emptied % 3 + 1;
    lab_kill(&lab, emptied - 1);
    empty(emptied);
    start(emptied);
    await(emptied, "standing", "member");
    /* libraft 0.22 sends the log instead, as long as it has all of it. */
    REQUIRE(RGUARD_LIBRAFT == 22 || lab_run(&lab, "ls %d/snapshot-*", emptied) == 0);
    REQUIRE(lab_count_in_log(&lab, emptied - 1, "this node waits for a leader that knows it",
                             "no vote until") == 1);
    REQUIRE(lab_count_in_log(&lab, emptied - 1, "intact up to entry", "no longer recovering") == 1);
    lab_kill(&lab, other - 1);
    lab_must_set_many(&lab, 5000, 5100, eight, acked);
    lab_kill(&lab, leader - 1);
    start(other);
    lab_must_set_many(&lab, 5100, 5200, eight, acked); /* by its vote, too */
    lab_require_acked(&lab, acked, 5200, eight);
    lab_require_equal(&lab);
}

/* Two of three have a write; one of them forgets it, and the other one is away. The third, which never had
 * it, must not lead by the vote of the one that forgot. */
static int keeps, forgets, never;

static void forget_a_write(const char *release)
{
    lab_make(&lab, "guarded");
    lab_use_release(&lab, release);
    lab_start_all(&lab);
    lab_must_set_keys(&lab, 0, 1);
    lab_require_equal(&lab);
    keeps = lab_leader(&lab) + 1;
    forgets = keeps % 3 + 1;
    never = forgets % 3 + 1;
    lab_kill(&lab, never - 1);
    lab_must_set_keys(&lab, 1, 2);
    lab_kill(&lab, forgets - 1);
    lab_kill(&lab, keeps - 1);
    empty(forgets);
    start(never);
    start(forgets);
}

static void test_an_acknowledged_write_is_not_outvoted(void **state)
{
    (void)state;
    forget_a_write(NULL);
    await(forgets, "standing", "asking");
    await(never, "standing", "member"); /* it listens */
    lab_require_no_leader(&lab);
    start(keeps);
    lab_require_all(&lab, 2);
    await(forgets, "standing", "member");
    lab_require_equal(&lab);
}

static void test_the_first_release_lost_it(void **state)
{
    (void)state;
    forget_a_write(lab_first_release());
    REQUIRE(strcmp(ask("GET k1"), "$-1") == 0);
}

/* A majority has forgotten everything, but somebody is there who has not: that is for a human to decide. */
static void test_two_emptied_beside_a_survivor(void **state)
{
    (void)state;
    begin(10);
    for (int id = 1; id <= 3; id++) {
        stop(id);
    }
    remember(1);
    empty(2);
    empty(3);
    start(1);
    await(1, "standing", "member");
    lab.nodes[1].election = lab.nodes[2].election = "1000"; /* time enough to hear of it */
    start(2);
    start(3);
    await(2, "standing", "asking");
    await(3, "standing", "asking");
    lab_require_no_leader(&lab);
    require_untouched(1);
}

/* Nobody says that there is a cluster, so there is a new one. Who comes later with the old one's data is
 * refused, and keeps it. */
static void test_a_majority_is_empty_and_the_rest_silent(void **state)
{
    char id[3][32];
    (void)state;
    begin(10);
    for (int i = 0; i < LAB_NODES; i++) {
        REQUIRE(lab_info(&lab, i, "cluster", id[i], sizeof id[i]));
        REQUIRE(strcmp(id[i], id[0]) == 0);
        stop(i + 1);
    }
    remember(1);
    empty(2);
    empty(3);
    start(2);
    start(3);
    lab_must_set_keys(&lab, 20, 30);
    REQUIRE(strcmp(ask("DBSIZE"), ":10") == 0);
    start(1);
    for (int other = 2; other <= 3; other++) {
        await_refusal(1, other);
        await_refusal(other, 1);
        REQUIRE(lab_info(&lab, other - 1, "cluster", id[1], sizeof id[1]));
        REQUIRE(strcmp(id[0], id[1]) != 0);
    }
    lab_must_set_keys(&lab, 30, 40);
    await(1, "cluster", id[0]);
    stop(1);
    require_untouched(1);
}

/* A survivor of the first release cannot say that it has data, but it answers. */
static void test_two_emptied_beside_a_survivor_of_the_first_release(void **state)
{
    (void)state;
    lab_make(&lab, "guarded");
    lab_use_release(&lab, lab_first_release());
    lab_start_all(&lab);
    lab_must_set_keys(&lab, 0, 1);
    lab_require_equal(&lab);
    stop(1);
    for (int id = 2; id <= 3; id++) {
        stop(id);
        empty(id);
        lab.nodes[id - 1].release = NULL;
    }
    start(1);
    await(1, "peers_connected", "0"); /* It listens. */
    start(2);
    start(3);
    await(2, "standing", "asking");
    await(3, "standing", "asking");
    lab_require_no_leader(&lab);
}

/* ---- new ones -------------------------------------------------------------------------------- */

/* Nobody has added it yet: it has no entry, not even after six election timeouts. */
static void require_waiting(int id)
{
    char standing[16], last[16];
    for (double end = lab_now() + 1; lab_now() < end; lab_nap()) {
        if (lab_info(&lab, id - 1, "standing", standing, sizeof standing)) {
            REQUIRE(strcmp(standing, "member") != 0);
            REQUIRE(lab_info(&lab, id - 1, "last_index", last, sizeof last) && atoi(last) == 0);
            REQUIRE(lab_ask(&lab, id - 1, "GET k0")[0] == '-');
        }
    }
    REQUIRE(lab_run(&lab, "rguard-wal export %d | wc -c", id) == 0 && atoi(sh_output) == 0);
}

/* Nodes that are to be added list the members and themselves. They must not take that list for a cluster to
 * be founded, though they are as many as a majority of it. */
static void join(int members, const char *next)
{
    static char list[sizeof lab.peers];
    lab_make(&lab, "guarded");
    snprintf(list, sizeof list, "%.*s", (int)(strstr(lab.peers, next) - lab.peers), lab.peers);
    for (int id = 1; id <= members; id++) {
        lab.nodes[id - 1].peers = list;
        start(id);
    }
    lab_must_set_keys(&lab, 0, 10);
    for (int life = 0; life < 2; life++) {
        for (int id = members + 1; id <= 3; id++) {
            start(id);
        }
        for (int id = members + 1; id <= 3; id++) {
            require_waiting(id);
        }
        for (int id = members + 1; id <= 3; id++) {
            stop(id);
        }
    }
    lab_must_set_keys(&lab, 10, 20);
    lab_require_all(&lab, 20);
}

static void test_one_joins_two(void **state)
{
    (void)state;
    join(2, ",3=");
}

static void test_two_join_one(void **state)
{
    (void)state;
    join(1, ",2=");
}

/* Who is refused as unknown would otherwise take the member for silent. */
static void test_two_found_their_own(void **state)
{
    static char alone[sizeof lab.peers];
    (void)state;
    lab_make(&lab, "guarded");
    snprintf(alone, sizeof alone, "%.*s", (int)strcspn(lab.peers, ","), lab.peers);
    lab.nodes[0].peers = alone;
    start(1);
    lab.off = "shut_out";
    start(2);
    start(3);
    await(2, "standing", "member");
    await(3, "standing", "member");
}

static void test_one_that_is_late_for_the_founding(void **state)
{
    (void)state;
    lab_make(&lab, "guarded");
    start(1);
    start(2);
    lab_must_set_keys(&lab, 0, 10);
    start(3);
    await(3, "standing", "member");
    lab_require_equal(&lab);
    lab_kill(&lab, lab_leader(&lab));
    lab_must_set_keys(&lab, 10, 20);
    lab_require_all(&lab, 20);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_teardown(test_a_directory_of_another_cluster, lab_tear_down),
        cmocka_unit_test_teardown(test_two_clusters_without_ids, lab_tear_down),
        cmocka_unit_test_teardown(test_the_first_release_served_the_other_one, lab_tear_down),
        cmocka_unit_test_teardown(test_one_that_was_emptied_is_a_member_again, lab_tear_down),
        cmocka_unit_test_teardown(test_an_acknowledged_write_is_not_outvoted, lab_tear_down),
        cmocka_unit_test_teardown(test_the_first_release_lost_it, lab_tear_down),
        cmocka_unit_test_teardown(test_two_emptied_beside_a_survivor, lab_tear_down),
        cmocka_unit_test_teardown(test_a_majority_is_empty_and_the_rest_silent, lab_tear_down),
        cmocka_unit_test_teardown(test_two_emptied_beside_a_survivor_of_the_first_release,
                                  lab_tear_down),
        cmocka_unit_test_teardown(test_one_joins_two, lab_tear_down),
        cmocka_unit_test_teardown(test_two_join_one, lab_tear_down),
        cmocka_unit_test_teardown(test_two_found_their_own, lab_tear_down),
        cmocka_unit_test_teardown(test_one_that_is_late_for_the_founding, lab_tear_down),
    };
    return cmocka_run_group_tests_name("identity", tests, lab_set_up, NULL);
}
