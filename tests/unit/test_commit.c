/* SPDX-License-Identifier: Apache-2.0 */
/* Tests what a leader commits while its own disk is ahead of the others (D30). */

#include "shell.h"
#include "unit.h"

/* The leader is one of five, in term 3. Entries 1 and 2 are of term 2. It has stored 10 of 12
 * entries, and server 2 has @second. */
static raft_index after(raft_index second, uint64_t from, struct raft_append_entries_result result)
{
    struct raft_progress progress[5] = {{.match_index = 10}, {.match_index = second}};
    struct raft_message m = {
        .type = RAFT_IO_APPEND_ENTRIES_RESULT, .server_id = from, .append_entries_result = result};
    struct shell s;
    shell_init(&s, 1, 5);
    assert_int_equal(rguard__hook_violations(&s.rep), 0);
    for (unsigned i = 1; i <= 12; i++) {
        shell_append(&s, i <= 2 ? 2 : 3, i <= 10);
    }
    shell_lead(&s, 3);
    s.raft.configuration.servers[4].role = RAFT_STANDBY;
    s.raft.leader_state.progress = progress;
    s.rep.libraft.barrier_index = 3;
    rguard__before_receiving(&s.rep, &m);
    shell_fini(&s);
    return s.raft.commit_index;
}

#define RESULT(of, rejected, last) ((struct raft_append_entries_result){.term = of, rejected, last})

TEST(test_commits_what_a_majority_has)
{
    assert_int_equal(after(8, 3, RESULT(3, 0, 7)), 7);
    switch_off("d30");
    assert_int_equal(after(8, 3, RESULT(3, 0, 7)), 0);
    switch_on();
}

TEST(test_commits_nothing_else)
{
    assert_int_equal(after(0, 3, RESULT(3, 0, 7)), 0);   /* two of four voters */
    assert_int_equal(after(8, 2, RESULT(3, 0, 7)), 0);   /* the same one twice */
    assert_int_equal(after(8, 5, RESULT(3, 0, 7)), 0);   /* a non-voter */
    assert_int_equal(after(8, 3, RESULT(3, 9, 7)), 0);   /* a refusal */
    assert_int_equal(after(8, 3, RESULT(2, 0, 7)), 0);   /* said to another leader */
    assert_int_equal(after(8, 3, RESULT(3, 0, 2)), 0);   /* an entry of an older term */
    assert_int_equal(after(12, 3, RESULT(3, 0, 12)), 0); /* not on its own disk */
}

TEST(test_commits_the_acknowledged_part_of_its_append)
{
    struct raft_progress progress[3] = {{.match_index = 10}};
    const raft_index acknowledged[] = {2, 7, 12}, committed[] = {0, 7, 10};
    struct shell s;
    shell_init(&s, 1, 3);
    assert_int_equal(rguard__hook_violations(&s.rep), 0);
    for (unsigned i = 1; i <= 12; i++) {
        shell_append(&s, i <= 2 ? 2 : 3, i <= 10);
    }
    shell_lead(&s, 3);
    s.raft.leader_state.progress = progress;
    for (unsigned i = 0; i < 3; i++) {
        progress[2].match_index = acknowledged[i];
        rguard__commit_stored(&s.rep.libraft);
        assert_int_equal(rguard__known_commit(&s.rep.libraft), committed[i]);
    }
    shell_fini(&s);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
