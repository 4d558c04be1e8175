/* SPDX-License-Identifier: Apache-2.0 */
/* Tests which messages may leave before term and vote are durable, and that a vote counts only for
 * the process that has asked for it. */

#include "raftlog/protocol/election.h"
#include "shell.h"
#include "unit.h"

static struct shell s;

/* Makes @s node 1 of three. Node 2 has sent its handshake, and node 3 never has. */
static int setup(void **state)
{
    (void)state;
    shell_init_unmet(&s, 1, 3);
    shell_meet(&s, 2, 2000);
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    switch_on();
    shell_fini(&s);
    return 0;
}

static enum rguard_send_order order(unsigned short type, uint64_t to, bool pre_vote)
{
    const struct raft_message m = {
        .type = type, .server_id = to, .request_vote.pre_vote = pre_vote};
    return rguard__send_order(&s.rep.peers, &m);
}

TEST_WITH(only_a_request_for_a_voter_that_has_greeted_leaves_early, setup, teardown)
{
    assert_int_equal(order(RAFT_IO_REQUEST_VOTE, 2, false), RGUARD_SEND_AT_ONCE);
    assert_int_equal(order(RAFT_IO_REQUEST_VOTE, 3, false), RGUARD_SEND_AFTER_VOTE);
    assert_int_equal(order(RAFT_IO_REQUEST_VOTE, 2, true), RGUARD_SEND_AFTER_VOTE);
    assert_int_equal(order(RAFT_IO_REQUEST_VOTE_RESULT, 2, false), RGUARD_SEND_AFTER_VOTE);
    assert_int_equal(order(RAFT_IO_APPEND_ENTRIES, 2, false), RGUARD_SEND_AFTER_VOTE);

    s.rep.node.env.lacks = RGUARD_LONE_BIT(RGUARD_ASKS_BEFORE_OWN_VOTE);
    const enum rguard_send_order on_a_host = order(RAFT_IO_REQUEST_VOTE, 2, false);
    s.rep.node.env.lacks = 0;
    assert_int_equal(on_a_host, RGUARD_SEND_AFTER_VOTE);

    s.net.peers[0].nonce = 0; /* Node 2 has died. */
    assert_int_equal(order(RAFT_IO_REQUEST_VOTE, 2, false), RGUARD_SEND_AT_HANDSHAKE);
    s.net.peers[0].nonce = 2002; /* It has come back, and has not greeted yet. */
    assert_int_equal(order(RAFT_IO_REQUEST_VOTE, 2, false), RGUARD_SEND_AT_HANDSHAKE);
}

TEST_WITH(a_request_that_reaches_nobody_is_kept_for_the_next_handshake, setup, teardown)
{
    const struct raft_message m = {
        .type = RAFT_IO_REQUEST_VOTE, .server_id = 2, .request_vote.term = 3};
    struct raft_io io = {.impl = &s.rep};
    s.raft.state = RAFT_CANDIDATE;
    s.raft.current_term = 3;
    s.rep.storage.vote_dirty = true;
    s.net.peers[0].nonce = 0;
    assert_int_equal(rguard__io_send(&io, NULL, &m, NULL), RAFT_NOCONNECTION);
    assert_int_equal(s.net.n_frames, 0);
    assert_true(rguard__seeks_votes(&s.rep.peers));
}

/* Has the node grant its vote to @peer, and then receive that frame as the process with the boot
 * nonce @receiver. Returns whether the vote gets through. */
static bool vote_reaches(uint64_t peer, uint64_t receiver)
{
    struct raft_message m = {.type = RAFT_IO_REQUEST_VOTE_RESULT,
                             .server_id = peer,
                             .request_vote_result = {.term = 3, .vote_granted = true}};
    unsigned frames = 0;
    assert_int_equal(rguard__message_send(&s.rep.peers, &m, NULL, NULL, &frames), 0);
    const struct fake_frame *f = &s.net.frames[s.net.n_frames - 1];
    assert_int_equal(f->len, 24);
    s.rep.node.nonce = receiver;
    return rguard__message_decode(&s.rep.peers, peer, f->type, f->body, f->len, &m) &&
           m.request_vote_result.term == 3 && m.request_vote_result.vote_granted;
}

TEST_WITH(a_vote_counts_only_for_the_process_that_has_asked, setup, teardown)
{
    assert_true(vote_reaches(2, 2000));
    assert_false(vote_reaches(2, 2002));
    switch_off("vote_nonce");
    assert_true(vote_reaches(2, 2002));
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
