/* SPDX-License-Identifier: Apache-2.0 */
/* States that a directory has not made itself: data that a first start must not destroy, and checkpoints that bear their maker's applied position. */
#include "counting_node.h"

/* ---- a first start without the option -------------------------------------------------------- */

static void test_content_is_refused_at_every_try(void **state)
{
    (void)state;
    give_data(0);
    for (int try = 0; try < 2; try++) {
        START(0, PLAIN, .alone = try == 1);
        require_refusal(0, "the engine has data");
        REQUIRE(stored_count(0) == DATA && logged(0, "a copy stays", "") == 0);
    }
}

static void test_content_that_only_the_digest_shows(void **state)
{
    (void)state;
    give_data(0);
    START(0, PLAIN, .silent = true, .seed = 7, .kill_at = "raftlog/found.compare");
    await_exit(0, KILLED);
    for (int try = 0; try < 2; try++) {
        START(0, PLAIN, .silent = true, .seed = 7);
        require_refusal(0, "the engine has data");
        REQUIRE(stored_count(0) == DATA);
    }
    START(0, SOURCE, .silent = true, .seed = 7, .alone = true);
    write_on(DATA, 1);
}

static void test_a_second_refusal_spares_the_copy(void **state)
{
    (void)state;
    give_data(0);
    START(0, PLAIN, .silent = true, .seed = 7);
    require_refusal(0, "the engine has data");

    /* The engine has lost all, or half, of what was loaded back. */
    for (unsigned try = 0; try < 4; try++) {
        const uint64_t left = try / 2 * DATA / 2;
        give(0, (struct database){.count = left});
        START(0, .founding = try % 2 ? RGUARD_FOUNDING_FROM_STATE : RGUARD_FOUNDING_AUTO,
              .silent = true, .seed = 7, .alone = true);
        await_exit(0, REFUSED);
        REQUIRE(stored_count(0) == left);
    }
    REQUIRE(logged(0, "differs from its copy", "") == 4);
    shell("cd 1 && for f in quarantine-snap*; do mv $f ${f#quarantine-}; done");
    START(0, PLAIN, .silent = true, .seed = 7);
    await_exit(0, REFUSED);
    REQUIRE(stored_count(0) == DATA);
}

/* Has a fatal fault end the node, and makes the file "durable" unreadable for the next start. */
static void fault_and_hide_the_file(void)
{
    kill_node(0);
    START(0, PLAIN, .alone = true, .faults = true);
    await_exit(0, 128 + SIGSEGV);
    shell("mv 1/durable . && ln -s durable 1/durable");
}

static void test_a_read_error_does_not_end_the_distrust(void **state)
{
    (void)state;
    START(0, PLAIN, .alone = true);
    write_on(0, 1);
    fault_and_hide_the_file();
    START(0, PLAIN, .alone = true);
    await_exit(0, REFUSED);
    shell("rm 1/durable && mv durable 1");
    START(0, PLAIN, .alone = true);
    write_on(1, 1);
    REQUIRE(logged(0, "is replaced", "it had been given up") == 1);
}

static void test_an_empty_or_half_loaded_state_is_replaced(void **state)
{
    (void)state;
    START(0, PLAIN, .silent = true, .seed = 7, .alone = true);
    write_on(0, 2);
    kill_node(0);
    give(0, (struct database){.count = DATA});
    START(0, PLAIN, .seed = 7, .alone = true);
    write_on(2, 1);
    REQUIRE(shared->of[0].count == 3);
    shell("! ls 1 | grep snapshot");
}

/* ---- checkpoints ----------------------------------------------------------------------------- */

/* Has node 3 load a leader's checkpoint, and kills it before it commits. The snapshot ends with a
 * barrier, which the leader's engine never sees. */
static void kill_after_a_checkpoint(void)
{
    for (int i = 0; i < NODES; i++) {
        START(i, PLAIN, .snapshot_every = 8);
    }
    write_on(0, 1);
    kill_node(2);
    write_on(1, 2);
    /* A leader keeps no entries for a peer that it has never heard. */
    for (int i = 0; i < 2; i++) {
        kill_node(i);
        START(i, PLAIN, .snapshot_every = 8);
    }
    shared->barriers = 20;
    AWAIT(shared->barriers == 0);
    START(2, PLAIN, .killed_after_load = true);
    await_exit(2, KILLED);
}

static void test_a_checkpoint_bears_the_senders_position(void **state)
{
    (void)state;
    kill_after_a_checkpoint();
    const struct database loaded = read_database(path_of(2));

    /* The same sender's own database is at another entry, and is truly foreign. */
    write_on(3, 1);
    const struct database foreign = read_database(path_of(0));
    give(2, foreign);
    START(2, PLAIN);
    require_refusal(2, "does not belong to");
    const struct database after = read_database(path_of(2));
    assert_memory_equal(&after, &foreign, sizeof after);

    give(2, loaded);
    START(2, PLAIN, .forgetful = true);
    write_on(4, 1);
    kill_node(2);
    START(2, PLAIN);
    write_on(5, 1);
}

static void test_a_checkpoint_needs_the_position_of_its_entry(void **state)
{
    (void)state;
    kill_after_a_checkpoint();
    struct database loaded = read_database(path_of(2));
    loaded.mark.index--;
    give(2, loaded);
    START(2, PLAIN);
    require_refusal(2, "does not belong to");

    /* Release 0.2 makes such checkpoints. An empty database is the way out. */
    give(2, (struct database){.count = 0});
    START(2, PLAIN);
    write_on(3, 1);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        CASE(test_content_is_refused_at_every_try),
        CASE(test_content_that_only_the_digest_shows),
        CASE(test_a_second_refusal_spares_the_copy),
        CASE(test_a_read_error_does_not_end_the_distrust),
        CASE(test_an_empty_or_half_loaded_state_is_replaced),
        CASE(test_a_checkpoint_bears_the_senders_position),
        CASE(test_a_checkpoint_needs_the_position_of_its_entry),
    };
    map_shared();
    return cmocka_run_group_tests(tests, NULL, NULL);
}
