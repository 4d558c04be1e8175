/* SPDX-License-Identifier: Apache-2.0 */
/* A follower applies a backlog in slices. integration/test_large_state.c shows it with libraft. */

#include "shell.h"
#include "unit.h"

static struct shell s;

/* Does with a heartbeat what libraft does. */
static void receive(struct raft_io *io, struct raft_message *m)
{
    (void)io;
    s.raft.commit_index = s.raft.last_applied = m->append_entries.leader_commit;
    s.raft.election_timer_start = s.net.now_ms;
}

/* Node 1 follows node 2, has 60 entries, and applies one in each slice. */
static int setup(void **state)
{
    (void)state;
    shell_init(&s, 1, 3);
    shell_follow(&s, 2, 2);
    for (unsigned i = 0; i < 60; i++) {
        shell_append(&s, 2, true);
    }
    s.rep.libraft.recv_cb = receive;
    s.rep.node.env.apply_bytes = 1;
    s.net.now_ms = 1000;
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    shell_fini(&s);
    return 0;
}

static void heartbeat(raft_index committed)
{
    struct raft_message m = {.type = RAFT_IO_APPEND_ENTRIES,
                             .server_id = 2,
                             .append_entries = {.term = 2,
                                                .prev_log_index = committed,
                                                .prev_log_term = 2,
                                                .leader_commit = committed}};
    (void)rguard__libraft_incoming(&s.rep.libraft, &m, false);
    rguard__catch_up_incoming(&s.rep, &m);
    receive(NULL, &m);
}

/* Returns the applied index after as many passes as one loop step makes. */
static raft_index step(void)
{
    for (unsigned i = 0; i < 64; i++) {
        rguard__catch_up_process(&s.rep);
    }
    return s.raft.last_applied;
}

TEST_WITH(test_it_goes_on_after_each_pause, setup, teardown)
{
    heartbeat(20);
    assert_int_equal(step(), 9);
    assert_int_equal(step(), 9);
    fake_channel_run(&s.net);
    assert_int_equal(step(), 17);
    fake_channel_run(&s.net);
    assert_int_equal(step(), 20);
}

TEST_WITH(test_it_pauses_however_long_the_backlog_lasts, setup, teardown)
{
    heartbeat(20);
    heartbeat(30);
    assert_int_equal(step(), 10);
    s.net.now_ms += SHELL_ELECTION + 1;
    heartbeat(60);
    assert_int_equal(step(), 11);
    fake_channel_run(&s.net);
    assert_int_equal(step(), 19);
}

TEST_WITH(test_a_slice_is_no_sign_of_the_leader, setup, teardown)
{
    heartbeat(20);
    s.net.now_ms += 100;
    assert_int_equal(step(), 9);
    assert_int_equal(s.raft.election_timer_start, 1000);
}

TEST_WITH(test_it_waits_for_the_log_of_a_new_leader_to_match, setup, teardown)
{
    heartbeat(20);
    shell_follow(&s, 3, 3);
    assert_int_equal(step(), 1);
}

TEST_WITH(test_a_message_that_does_not_fit_the_log_commits_nothing, setup, teardown)
{
    struct raft_message m = {
        .type = RAFT_IO_APPEND_ENTRIES,
        .append_entries = {
            .term = 2, .prev_log_index = 70, .prev_log_term = 2, .leader_commit = 70}};
    heartbeat(3);
    (void)rguard__libraft_incoming(&s.rep.libraft, &m, false);
    rguard__catch_up_incoming(&s.rep, &m);
    s.rep.libraft.matched_index = 60;
    assert_int_equal(step(), 3);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
