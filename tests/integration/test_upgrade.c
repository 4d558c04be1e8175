/* SPDX-License-Identifier: Apache-2.0 */
/* From each earlier release to this one, node by node, while clients write. Back to the first release,
 * as long as one of the members runs it. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include <cmocka.h>

#include "lab.h"

#define KEYS  100000u
#define BATCH 8u
#define NO_ID "0000000000000000"

/* ---- somebody writes ------------------------------------------------------------------------- */

static struct
{
    pthread_t thread;
    bool runs;
    atomic_bool stop;
    atomic_uint next, n_acked;
    uint8_t acked[KEYS];
} client;

static size_t value_bytes(unsigned key)
{
    return 8 + key % 100;
}

/* At one node after the other, until one takes them. Keys without an answer are not repeated. */
static void *write_keys(void *arg)
{
    int fd = -1, got;
    (void)arg;
    for (int node = 0; !client.stop && client.next + BATCH < KEYS;) {
        fd = fd >= 0 ? fd : lab_dial(lab.nodes[node].port);
        got = fd >= 0 ? lab_set_many(fd, client.next, BATCH, value_bytes, client.acked) : 0;
        client.next += BATCH;
        client.n_acked += got > 0 ? (unsigned)got : 0;
        if (got < (int)BATCH) {
            close(fd);
            fd = -1;
            node = (node + 1) % LAB_NODES;
        }
        lab_nap();
    }
    return NULL;
}

static void start_client(void)
{
    client.stop = false;
    client.runs = pthread_create(&client.thread, NULL, write_keys, NULL) == 0;
    REQUIRE(client.runs);
}

static void stop_client(void)
{
    client.stop = true;
    if (client.runs) {
        pthread_join(client.thread, NULL);
    }
    client.runs = false;
}

/* Something is acknowledged now; and all that ever was is there, on every node that runs. */
static void require_all_is_well(void)
{
    unsigned before = client.n_acked;
    start_client();
    for (double end = lab_now() + LAB_TIMEOUT_S; client.n_acked < before + 100 && lab_now() < end;
         lab_nap()) {
    }
    stop_client();
    REQUIRE(client.n_acked >= before + 100);
    lab_require_equal(&lab);
    lab_require_acked(&lab, client.acked, client.next, value_bytes);
}

/* ---- two releases ---------------------------------------------------------------------------- */

static void replace(int i, const char *release)
{
    lab_stop(&lab, i);
    lab.nodes[i].release = release;
    lab_start(&lab, i);
}

/* Who leads is restarted until @i does. */
static void let_lead(int i)
{
    int leader = lab_leader(&lab);
    for (int tries = 0; tries < 30 && leader != i; tries++) {
        replace(leader, lab.nodes[leader].release);
        leader = lab_leader(&lab);
    }
    REQUIRE(leader == i);
}

static void begin_with(const char *release)
{
    memset(&client, 0, sizeof client);
    lab_make(&lab, "guarded");
    lab_use_release(&lab, release);
    lab_start_all(&lab);
    require_all_is_well();
}

static void require_no_id(void)
{
    char id[32];
    for (int i = 0; i < LAB_NODES; i++) {
        if (lab.nodes[i].release == NULL) {
            REQUIRE(lab_info(&lab, i, "cluster", id, sizeof id) && strcmp(id, NO_ID) == 0);
        }
    }
}

static void require_one_id(void)
{
    char id[32] = NO_ID;
    for (double end = lab_now() + LAB_TIMEOUT_S; strcmp(id, NO_ID) == 0 && lab_now() < end;
         lab_nap()) {
        (void)lab_info(&lab, 0, "cluster", id, sizeof id);
    }
    REQUIRE(strcmp(id, NO_ID) != 0);
    for (int i = 0; i < LAB_NODES; i++) {
        lab_await(&lab, i, "cluster", id);
        lab_await(&lab, i, "standing", "member");
    }
}

/* ---- from release 0.1 ------------------------------------------------------------------------ */

static void test_one_after_the_other(void **state)
{
    (void)state;
    begin_with(lab_first_release());
    int old = lab_leader(&lab), one = (old + 1) % LAB_NODES, other = (old + 2) % LAB_NODES;
    start_client();
    replace(one, NULL);
    stop_client();
    require_all_is_well();
    start_client();
    replace(other, NULL);
    stop_client();
    let_lead(old); /* with followers that are new */
    require_all_is_well();
    require_no_id();
    let_lead(one); /* with one that is old */
    require_all_is_well();
    require_no_id();
    start_client();
    replace(old, NULL);
    stop_client();
    require_one_id();
    require_all_is_well();
}

static void test_one_goes_back(void **state)
{
    (void)state;
    begin_with(lab_first_release());
    replace(0, NULL);
    replace(1, NULL);
    require_all_is_well();
    start_client();
    replace(1, lab_first_release());
    stop_client();
    require_all_is_well();
    let_lead(1);
    require_all_is_well();
    require_no_id();
    replace(1, NULL);
    replace(2, NULL);
    require_one_id();
    require_all_is_well();
}

/* Once there is an id nobody who does not know it may vote: the old program says so, and leaves the
 * directory as it was. */
static void test_no_way_back_from_an_id(void **state)
{
    (void)state;
    begin_with(lab_first_release());
    for (int i = 0; i < LAB_NODES; i++) {
        replace(i, NULL);
    }
    require_one_id();
    lab_stop(&lab, 0);
    REQUIRE(lab_run(&lab, "cksum 1/* > sums") == 0);
    lab.nodes[0].release = lab_first_release();
    lab_start(&lab, 0);
    lab_await_exit(&lab, 0, 1);
    REQUIRE(lab_count_in_log(&lab, 0, "the format version of another release",
                             "nothing was changed") == 1);
    REQUIRE(lab_run(&lab, "cksum 1/* | diff - sums") == 0);
    lab.nodes[0].release = NULL;
    lab_start(&lab, 0);
    require_all_is_well();
}

/* A leader of the first release cannot say that somebody is back, so he that is emptied has no vote as
 * long as it leads; but he gets everything. */
static void test_emptied_under_an_old_leader(void **state)
{
    (void)state;
    begin_with(lab_first_release());
    int old = lab_leader(&lab), emptied = (old + 1) % LAB_NODES, other = (old + 2) % LAB_NODES;
    lab_stop(&lab, emptied);
    REQUIRE(lab_run(&lab, "rm -r %d", emptied + 1) == 0);
    lab.nodes[emptied].release = NULL;
    lab_start(&lab, emptied);
    require_all_is_well();
    lab_await(&lab, emptied, "standing", "learner");

    lab_kill(&lab, other); /* and counts for no majority */
    REQUIRE(lab_ask(&lab, old, "SET from one")[0] != '+');
    lab_start(&lab, other);
    require_all_is_well();

    old = lab_leader(&lab);
    other = LAB_NODES - old - emptied;
    lab_kill(&lab, old); /* the other one has its own vote, and no second */
    lab_require_no_leader(&lab);
    lab_await(&lab, emptied, "standing", "learner");
    replace(other, NULL);
    lab_start(&lab, old);
    let_lead(other);
    lab_await(&lab, emptied, "standing", "member");
    require_no_id();
    lab_kill(&lab, old);
    require_all_is_well(); /* by the vote of him that was emptied */
}

/* ---- from release 0.2 ------------------------------------------------------------------------ */

static void begin_with_the_second_release(const char *engine)
{
    setenv("RGUARD_TEST_ENGINE", engine, 1);
    begin_with(lab_second_release());
    require_one_id();
}

static void upgrade_under_load(int i)
{
    start_client();
    replace(i, NULL);
    stop_client();
    require_all_is_well();
}

static void test_rolling_upgrade(void **engine)
{
    char id[32];
    begin_with_the_second_release(*engine);
    REQUIRE(lab_info(&lab, 0, "cluster", id, sizeof id));
    const int old = lab_leader(&lab), one = (old + 1) % LAB_NODES, other = (old + 2) % LAB_NODES;
    upgrade_under_load(one);
    upgrade_under_load(other);
    let_lead(old); /* with followers that are new */
    require_all_is_well();
    let_lead(one); /* with one that is old */
    require_all_is_well();
    upgrade_under_load(old);
    for (int i = 0; i < LAB_NODES; i++) {
        lab_await(&lab, i, "cluster", id);
        lab_await(&lab, i, "standing", "member");
    }
}

/* All run @of_cluster, except a follower that loses its disk and returns with @of_member. It is sent a
 * snapshot and regains its vote: the cluster then goes on without its leader. */
static void empty_a_member(const char *engine, const char *of_cluster, const char *of_member)
{
    begin_with_the_second_release(engine);
    for (int i = 0; i < LAB_NODES && of_cluster == NULL; i++) {
        replace(i, NULL);
    }
    while (client.n_acked < 400) { /* The lab takes a snapshot every 300 entries. */
        require_all_is_well();
    }
    const int emptied = (lab_leader(&lab) + 1) % LAB_NODES;
    lab_stop(&lab, emptied);
    REQUIRE(lab_run(&lab, "rm -r %d", emptied + 1) == 0);
    lab.nodes[emptied].release = of_member;
    lab_start(&lab, emptied);
    require_all_is_well();
    require_one_id();
    REQUIRE(lab_count_in_log(&lab, emptied, "receiving the snapshot", "") > 0);
    lab_kill(&lab, lab_leader(&lab));
    require_all_is_well();
}

static void test_emptied_under_a_leader_of_the_second_release(void **engine)
{
    empty_a_member(*engine, lab_second_release(), NULL);
}

static void test_emptied_and_of_the_second_release(void **engine)
{
    empty_a_member(*engine, NULL, lab_second_release());
}

#define ON(test, engine)                                   \
    {                                                      \
        #test ", " engine, test, NULL, tear_down, (char[]) \
        {                                                  \
            engine                                         \
        }                                                  \
    }

static int tear_down(void **state)
{
    stop_client();
    return lab_tear_down(state);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_teardown(test_one_after_the_other, tear_down),
        cmocka_unit_test_teardown(test_one_goes_back, tear_down),
        cmocka_unit_test_teardown(test_no_way_back_from_an_id, tear_down),
        cmocka_unit_test_teardown(test_emptied_under_an_old_leader, tear_down),
        ON(test_rolling_upgrade, "arena"),
        ON(test_rolling_upgrade, "lmdb"),
        ON(test_emptied_under_a_leader_of_the_second_release, "arena"),
        ON(test_emptied_under_a_leader_of_the_second_release, "lmdb"),
        ON(test_emptied_and_of_the_second_release, "arena"),
        ON(test_emptied_and_of_the_second_release, "lmdb"),
    };
    return cmocka_run_group_tests_name("upgrade", tests, lab_set_up, NULL);
}
