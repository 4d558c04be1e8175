/* SPDX-License-Identifier: Apache-2.0 */
/* A server whose removal is in its log, and not known to be committed, still stands for election.
 * It needs a majority of the remaining voters, and its own vote is not one of theirs. */
#include <stdint.h>
#include <sys/wait.h>

#include "puppet.h"
#include "raftlog/libraft/workarounds.h"
#include "unit.h"

static void grant(raft_id from, bool pre_vote)
{
    struct raft_message m = {RAFT_IO_REQUEST_VOTE_RESULT, .server_id = from,
                             .server_address = "peer", .request_vote_result = {.term = 3, true}};
    rguard__set_vote_kind(&m.request_vote_result, pre_vote ? 1 : 2);
    rguard__candidate_step(&pup.lr, &m);
}

/* Exits with the number of votes that server 1 needs from the @remaining others. */
static void campaign(unsigned remaining)
{
    unsigned votes = 0;
    pup.adapted = true;
    boot_with(remaining + 1, "=-");
    pup.now += 5000;
    rguard__left_out_tick(&pup.lr);
    GIVEN(raft.state == RAFT_CANDIDATE);
    for (raft_id from = 2; from <= remaining + 1 && raft.current_term == 2; from++) {
        grant(from, true);
    }
    GIVEN(raft.current_term == 3);
    while (raft.state == RAFT_CANDIDATE && votes < remaining) {
        grant(2 + votes++, false);
    }
    GIVEN(raft.state == RAFT_LEADER);
    _exit((int)votes);
}

static int votes_needed(unsigned remaining, const char *off)
{
    int status = 0;
    const pid_t pid = fork();
    if (pid == 0) {
        GIVEN(off == NULL || setenv("RGUARD_TEST_OFF", off, 1) == 0);
        campaign(remaining);
    }
    assert_int_equal(waitpid(pid, &status, 0), pid);
    assert_true(WIFEXITED(status));
    return WEXITSTATUS(status);
}

TEST(test_it_needs_a_majority_of_the_others)
{
    for (unsigned remaining = 1; remaining <= 5; remaining++) {
        assert_int_equal(votes_needed(remaining, NULL), remaining / 2 + 1);
    }
}

TEST(test_half_of_them_elect_it_if_it_counts_itself)
{
    assert_int_equal(votes_needed(2, "removed_vote"), 1);
    assert_int_equal(votes_needed(4, "removed_vote"), 2);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
