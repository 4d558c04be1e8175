/* SPDX-License-Identifier: Apache-2.0 */
/* Tests what a leader does when its own engine has no state, or those of its followers are slow. */

#include "shell.h"
#include "unit.h"

enum { TERM = 3, BACKLOG_BITS = 2, BACKLOG = 1 << BACKLOG_BITS };

static struct shell s;
static struct raft_progress progress[3];

static struct rguard_fitness *fitness(uint64_t id)
{
    return &rguard__peer_record(&s.rep.peers, id)->boot.fitness;
}

/* Makes node 1 the leader of two followers. All have applied the only entry. */
static int set_up(void **state)
{
    (void)state;
    shell_init(&s, 1, 3);
    s.net.now_ms = 1000;
    shell_append(&s, TERM, true);
    s.raft.commit_index = s.raft.last_applied = 1;
    shell_lead(&s, TERM);
    s.rep.loop.role = RAFT_LEADER;
    s.raft.leader_state.progress = progress;
    for (uint64_t id = 2; id <= 3; id++) {
        struct rguard_peer_state *c = shell_meet(&s, id, 2 * id);
        c->answered_ms = s.net.now_ms;
        c->boot.has_fitness = true;
        c->boot.fitness = (struct rguard_fitness){.applied = 1, .backlog_bits = BACKLOG_BITS};
        progress[id - 1] = (struct raft_progress){.match_index = 1, .next_index = 2};
    }
    return rguard__hook_violations(&s.rep);
}

static int tear_down(void **state)
{
    (void)state;
    switch_on();
    shell_fini(&s);
    return 0;
}

/* ---- slow followers -------------------------------------------------------------------------- */

/* Returns how many of @n commands are admitted. The leader applies them, node 2 stores them, and so
 * does node 3 if @all_store. */
static unsigned admitted(unsigned n, bool all_store)
{
    unsigned i = 0;
    rguard__cost_tick(&s.rep);
    for (; i < n && !rguard__is_overloaded(&s.rep); i++) {
        shell_append(&s, TERM, true);
        s.raft.commit_index = s.raft.last_applied = progress[1].match_index = s.raft.last_stored;
        progress[2].match_index = all_store ? s.raft.last_stored : progress[2].match_index;
    }
    return i;
}

/* The election timeout is so long that readiness allows no less than the followers have named. */
TEST_WITH(the_backlog_of_two_slow_followers_is_bounded, set_up, tear_down)
{
    s.rep.node.opt.election_ms = 5000;
    assert_int_equal(admitted(30, true), BACKLOG + 1);
    assert_int_equal(admitted(30, true), 0);
    fitness(2)->applied += BACKLOG;
    assert_int_equal(admitted(30, true), BACKLOG);
    switch_off("pace");
    assert_int_equal(admitted(30, true), 30);
}

/* The followers need five to ten seconds for 256 entries, and so at most an election timeout for 25. */
TEST_WITH(a_majority_is_kept_close_enough_to_be_ready, set_up, tear_down)
{
    s.rep.node.opt.election_ms = 1000;
    fitness(2)->backlog_bits = fitness(3)->backlog_bits = 8;
    assert_in_range(admitted(100, true), 25, 30);
    fitness(2)->applied += 8;
    assert_int_equal(admitted(100, true), 6);
    fitness(2)->applied = s.raft.last_applied;
    assert_int_equal(admitted(25, true), 25);
}

TEST_WITH(one_slow_follower_holds_nobody_up, set_up, tear_down)
{
    fitness(2)->backlog_bits = 0;
    assert_int_equal(admitted(30, true), 30);
}

/* Node 2 is blocked but completes the majority, and the disk of node 3 is full. */
TEST_WITH(a_follower_that_cannot_store_is_not_taken_for_slow, set_up, tear_down)
{
    fitness(2)->waits = true;
    assert_int_equal(admitted(30, false), 30);
}

/* ---- a leader without a state ---------------------------------------------------------------- */

/* Tells whether libraft has been told to step down. */
static bool gives_way(void)
{
    const unsigned before = s.n_got;
    s.rep.node.state.engine = RGUARD_ENGINE_ABSENT;
    rguard__stateless_process(&s.rep);
    return s.n_got > before;
}

TEST_WITH(it_gives_way_to_a_voter_with_a_state_and_the_log, set_up, tear_down)
{
    shell_append(&s, TERM, true);
    assert_false(gives_way());
    progress[1].match_index = 2;
    fitness(2)->applied = 0;
    assert_false(gives_way());
    progress[2].match_index = 2;
    switch_off("stateless_gives_way");
    assert_false(gives_way());
    switch_on();
    assert_true(gives_way());
}

TEST_WITH(it_sends_no_snapshot, set_up, tear_down)
{
    s.rep.node.state.engine = RGUARD_ENGINE_ABSENT;
    assert_int_equal(rguard__sender_begin(&s.rep, 2), RGUARD_EBUSY);
    assert_null(s.rep.transfers.senders);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
