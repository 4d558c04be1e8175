/* SPDX-License-Identifier: Apache-2.0 */
/* A cluster is founded from the data that one node's engine has already. */
#include "counting_node.h"

static void test_the_others_receive_the_data(void **state)
{
    (void)state;
    give_data(1);
    START(0, WAITS);
    START(1, SOURCE);
    AWAIT(logged(1, "peer 3", "has not answered yet"));
    START(2, PLAIN);
    write_on(DATA, 3);
    kill_node(1);
    write_on(DATA + 3, 3);
    START(1, SOURCE);
    write_on(DATA + 6, 1);
    REQUIRE(logged(1, "has a cluster already", "none is founded") == 1);
    REQUIRE(logged(1, "the engine's state", "is replaced") == 0);
}

static void test_data_in_memory_outlives_its_process(void **state)
{
    (void)state;
    give_data(0);
    START(0, SOURCE, .alone = true, .in_memory = true);
    write_on(DATA, 2);
    kill_node(0);
    give(0, (struct database){.count = 0});
    START(0, PLAIN, .alone = true, .in_memory = true);
    write_on(DATA + 2, 1);

    /* The option does not replace the cluster's data even if only its snapshot is left. */
    kill_node(0);
    shell("rm 1/meta 1/*.wal");
    START(0, SOURCE, .alone = true, .in_memory = true);
    write_on(DATA, 1);
}

/* Starts a founding whose source never leads, and kills that once the others have bootstrapped. */
static void lose_the_source(void)
{
    give_data(0);
    START(0, SOURCE, .never_campaigns = true);
    START(1, PLAIN);
    START(2, PLAIN);
    AWAIT(shared->of[1].standing != RGUARD_STANDING_ASKING && shared->of[1].ticks > 0);
    AWAIT(shared->of[2].standing != RGUARD_STANDING_ASKING && shared->of[2].ticks > 0);
    kill_node(0);
}

static void test_nobody_leads_without_the_data(void **state)
{
    (void)state;
    lose_the_source();
    shared->writes = 1;
    let_time_pass();
    REQUIRE(shared->writes == 1);
    START(0, PLAIN);
    write_on(DATA, 1);
}

/* The data bears the position of an earlier cluster, and the source's commits are lost. */
static void test_the_source_is_killed_at_each_step(void **state)
{
    static const char *const steps[] = {"raftlog/found.save", "raftlog/found.saved",
                                        "raftlog/found.done"};
    (void)state;
    give(0, (struct database){{77, 5, 123, 456}, DATA});
    START(1, PLAIN, .never_campaigns = true);
    START(2, WAITS);
    for (size_t i = 0; i < sizeof steps / sizeof steps[0]; i++) {
        START(0, SOURCE, .forgetful = true, .kill_at = steps[i]);
        await_exit(0, KILLED);
        REQUIRE(stored_count(0) == DATA);
    }
    START(0, PLAIN);
    write_on(DATA, 1);
}

static void test_the_others_are_killed_before_their_first_entry(void **state)
{
    (void)state;
    give_data(0);
    START(0, SOURCE);
    START(1, WAITS, .kill_at = "raftlog/found.accept");
    START(2, WAITS, .kill_at = "raftlog/found.accept");
    await_exit(1, KILLED);
    await_exit(2, KILLED);
    START(1, WAITS);
    START(2, WAITS);
    write_on(DATA, 1);
}

static void test_an_unfinished_founding_is_given_up(void **state)
{
    (void)state;
    give_data(0);
    START(0, SOURCE, .alone = true, .kill_at = "raftlog/found.saved");
    await_exit(0, KILLED);
    START(0, PLAIN, .alone = true);
    require_refusal(0, "the engine has data");
    REQUIRE(stored_count(0) == DATA);
    give(0, (struct database){.count = 0});
    START(0, PLAIN, .alone = true);
    write_on(0, 1);
    REQUIRE(shared->of[0].count == 1);
}

static void test_two_nodes_claim_the_data(void **state)
{
    (void)state;
    give_data(0);
    give(1, (struct database){.count = 5 * DATA});
    START(0, SOURCE);
    START(1, SOURCE);
    START(2, WAITS);
    AWAIT(logged(0, "peer 2", "offers a state too"));
    AWAIT(logged(1, "peer 1", "offers a state too"));
    let_time_pass();
    for (int i = 0; i < NODES; i++) {
        REQUIRE(shared->of[i].standing == RGUARD_STANDING_ASKING);
    }
    REQUIRE(stored_count(0) == DATA && stored_count(1) == 5 * DATA);
    kill_node(1);
    give(1, (struct database){.count = 0});
    START(1, WAITS);
    write_on(DATA, 1);
    REQUIRE(shared->of[1].count < 2 * DATA);
}

static void test_a_cluster_exists_already(void **state)
{
    (void)state;
    START(1, PLAIN);
    START(2, PLAIN);
    write_on(0, 1);
    give_data(0);
    START(0, SOURCE);
    AWAIT(logged(0, "no cluster is founded", "has a cluster already"));
    let_time_pass();
    REQUIRE(shared->of[0].standing == RGUARD_STANDING_ASKING && stored_count(0) == DATA);
}

/* Leaves the directory with a cluster that began empty and has one write, and brings other data.
 * Returns the database that belongs to the directory. */
static struct database use_the_directory(bool in_memory)
{
    START(0, PLAIN, .alone = true, .in_memory = in_memory);
    write_on(0, 1);
    kill_node(0);
    const struct database own = read_database(path_of(0));
    give_data(0);
    return own;
}

static void test_a_used_directory_does_not_empty_the_database(void **state)
{
    (void)state;
    /* A founding that was given up does not count. */
    START(0, SOURCE, .alone = true, .forgetful = true, .kill_at = "raftlog/found.saved");
    await_exit(0, KILLED);
    const struct database own = use_the_directory(false);
    for (int try = 0; try < 2; try++) {
        START(0, SOURCE, .alone = true, .silent = try == 1);
        require_refusal(0, "was not founded from");
        REQUIRE(stored_count(0) == DATA);
    }

    /* The directory's own database starts with the option. */
    give(0, own);
    START(0, SOURCE, .alone = true);
    write_on(1, 1);
}

static void test_no_log_is_replayed_on_data_in_memory(void **state)
{
    (void)state;
    use_the_directory(true);
    START(0, SOURCE, .alone = true, .in_memory = true);
    require_refusal(0, "was not founded from");
}

static void test_the_founder_may_lose_its_commits(void **state)
{
    (void)state;
    give_data(0);
    START(0, SOURCE, .alone = true, .forgetful = true);
    write_on(DATA, 1);
    kill_node(0);
    START(0, SOURCE, .alone = true);
    write_on(DATA + 1, 1);
}

/* The founder refuses its snapshot and re-syncs. All nodes have the option at their next start. */
static void test_a_resync_keeps_no_part_of_a_snapshot(void **state)
{
    (void)state;
    give_data(0);
    START(0, SOURCE, .in_memory = true);
    START(1, WAITS, .in_memory = true);
    START(2, WAITS, .in_memory = true);
    write_on(DATA, 1);
    for (int i = 0; i < NODES; i++) {
        kill_node(i);
        START(i, SOURCE, .in_memory = true, .spoils_loads = i == 0);
    }
    await_exit(0, 128 + SIGABRT);
    REQUIRE(logged(0, "holds a part of a snapshot", "") > 0);
    START(0, SOURCE, .in_memory = true);
    write_on(DATA + 1, 1);
}

/* Runs in a new image of this program, on the guarded heap, and founds a cluster of one. */
static int overrun_and_found(const char *dir, const char *port)
{
    snprintf(home, sizeof home, "%s", dir);
    ports[0] = (int)strtol(port, NULL, 10);
    run = (struct run){SOURCE, .alone = true, .overruns = true, .kill_at = "raftlog/found.saved"};
    return live();
}

static void test_no_cluster_is_founded_on_a_damaged_heap(void **state)
{
    char program[PATH_MAX], heap[PATH_MAX + 32], command[3 * PATH_MAX];
    (void)state;
    assert_non_null(realpath("/proc/self/exe", program));
    snprintf(heap, sizeof heap, "%.*s/../../librguard-heap.so",
             (int)(strrchr(program, '/') - program), program);
    if (access(heap, R_OK) != 0) {
        skip(); /* A build with a sanitizer has no guarded heap. */
    }
    give_data(0);
    snprintf(command, sizeof command, "LD_PRELOAD=%s %s %s %d; test $? = %d", heap, program, home,
             ports[0], 128 + SIGABRT);
    shell(command);
    shell("! ls 1 | grep ^snapshot");

    /* Without the checks it saves the damaged state. */
    snprintf(command, sizeof command,
             "RGUARD_TEST_OFF=heap_founding,heap_sweep LD_PRELOAD=%s %s %s %d; test $? = %d", heap,
             program, home, ports[0], KILLED);
    shell(command);
    shell("ls 1 | grep ^snapshot");
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        CASE(test_the_others_receive_the_data),
        CASE(test_data_in_memory_outlives_its_process),
        CASE(test_nobody_leads_without_the_data),
        CASE(test_the_source_is_killed_at_each_step),
        CASE(test_the_others_are_killed_before_their_first_entry),
        CASE(test_an_unfinished_founding_is_given_up),
        CASE(test_two_nodes_claim_the_data),
        CASE(test_a_cluster_exists_already),
        CASE(test_a_used_directory_does_not_empty_the_database),
        CASE(test_no_log_is_replayed_on_data_in_memory),
        CASE(test_the_founder_may_lose_its_commits),
        CASE(test_a_resync_keeps_no_part_of_a_snapshot),
        CASE(test_no_cluster_is_founded_on_a_damaged_heap),
    };
    map_shared();
    if (argc == 3) {
        return overrun_and_found(argv[1], argv[2]);
    }
    return cmocka_run_group_tests(tests, NULL, NULL);
}
