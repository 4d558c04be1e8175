/* SPDX-License-Identifier: Apache-2.0 */
/* Changes of members on real replicas: nodes 1 to 3 bootstrap a cluster, which node 1 leads; 4 and
 * 5 are spare. */
#include <errno.h>

#include "cluster.h"
#include "shell.h"
#include "unit.h"

static struct cluster c;
static char why[256], listing[128];
static int outcome;

#define NODE(id) (&c.nodes[(id) - 1])
#define PENDING  1

static unsigned leader(void)
{
    return cluster_await_leader(&c) + 1;
}

static void on_changed(void *user, int status)
{
    (void)user;
    outcome = status;
}

static int begin(int kind, uint64_t id, uint64_t by, const char *address)
{
    const struct rguard_change change = {sizeof change, kind, id, by, address};
    outcome = PENDING;
    return rguard_members_change(NODE(leader())->rep, &change, on_changed, NULL, why, sizeof why);
}

static int change(int kind, uint64_t id, uint64_t by, const char *address)
{
    int rv;
    AWAIT(&c, (rv = begin(kind, id, by, address)) != RGUARD_EBUSY);
    AWAIT(&c, rv != 0 || outcome != PENDING);
    return rv != 0 ? rv : outcome;
}

static void must(int kind, uint64_t id)
{
    assert_int_equal(change(kind, id, 0, NODE(id)->address), 0);
}

static void list_one(void *user, const struct rguard_member *m)
{
    (void)user;
    sprintf(strchr(listing, '\0'), " %u%s%s", (unsigned)m->id, m->votes ? "" : "s",
            m->alive ? "" : "-");
}

/* "1 2- 4s": 2 is not alive, 4 is a non-voter, and no change is under way. */
static bool members_are(const char *expected)
{
    listing[0] = '\0';
    return rguard_members(NODE(leader())->rep, list_one, NULL) == 0 &&
           strcmp(listing + 1, expected) == 0;
}

static void all_take_writes(void)
{
    cluster_commit(&c, 30, 1);
    AWAIT(&c, cluster_has_converged(&c));
}

/* A member ignores a handover that comes before it may campaign, and the leader does not repeat it. */
static void hand_over_to(unsigned id)
{
    all_take_writes();
    AWAIT(&c, rguard__may_campaign(NODE(id)->rep));
    must(RGUARD_CHANGE_LEAD, id);
}

static void join(unsigned id, unsigned via)
{
    NODE(id)->join = NODE(via)->address;
    cluster_up(&c, id - 1);
    AWAIT(&c,
          cluster_has_converged(&c) && cluster_info(&c, id - 1).standing == RGUARD_STANDING_MEMBER);
}

static int set_up(void **state)
{
    (void)state;
    cluster_init(&c, 5);
    c.spare = 2;
    /* A change fails if it takes an election timeout, and a member that is silent for so long is not
     * alive. So the timeout is longer than a busy machine's stalls. */
    c.election_ms = 2000;
    c.snapshot_threshold = 20;
    c.snapshot_trailing = 5;
    cluster_found(&c);
    AWAIT(&c, members_are("1 2 3"));
    all_take_writes();
    return 0;
}

static int tear_down(void **state)
{
    (void)state;
    switch_on();
    cluster_destroy(&c);
    return 0;
}

TEST_WITH(a_node_joins_by_a_follower_and_replaces_the_leader, set_up, tear_down)
{
    join(4, 2);
    AWAIT(&c, members_are("1 2 3 4s"));
    assert_int_equal(change(RGUARD_CHANGE_REPLACE, 1, 4, NULL), 0);
    AWAIT(&c, members_are("2 3 4") && NODE(1)->removals == 1);
    assert_int_equal(cluster_info(&c, 0).standing, RGUARD_STANDING_REMOVED);
    must(RGUARD_CHANGE_ADD, 1); /* it has waited */
    all_take_writes();
    must(RGUARD_CHANGE_PROMOTE, 1);
    hand_over_to(1);
    assert_int_equal(leader(), 1);
    assert_int_equal(NODE(4)->removals, 0);
}

TEST_WITH(what_is_refused, set_up, tear_down)
{
    assert_int_equal(change(RGUARD_CHANGE_REMOVE, 9, 0, NULL), -ENOENT);
    assert_int_equal(change(RGUARD_CHANGE_ADD, 2, 0, NODE(4)->address), -EEXIST);
    assert_int_equal(change(RGUARD_CHANGE_ADD, 4, 0, NODE(2)->address), -EEXIST);
    assert_int_equal(change(RGUARD_CHANGE_ADD, 4, 0, "no port"), -EINVAL);
    assert_int_equal(change(RGUARD_CHANGE_MOVE, 2, 0, NULL), -EINVAL);
    assert_int_equal(change(99, 2, 0, NULL), -EINVAL);
    cluster_down(&c, 2);
    AWAIT(&c, members_are("1 2 3-"));
    assert_int_equal(change(RGUARD_CHANGE_DEMOTE, 2, 0, NULL), RGUARD_EREFUSED);
    assert_int_equal(change(RGUARD_CHANGE_MOVE, 2, 0, NODE(4)->address), RGUARD_EREFUSED);
    assert_int_equal(change(RGUARD_CHANGE_REMOVE, 2, 0, NULL), RGUARD_EREFUSED);
    assert_string_equal(why, "only 1 of 2 voters would be alive, which is no majority");
    must(RGUARD_CHANGE_REMOVE, 3);
    must(RGUARD_CHANGE_DEMOTE, 2);
    assert_int_equal(change(RGUARD_CHANGE_REMOVE, 1, 0, NULL), RGUARD_EREFUSED);
    assert_string_equal(why, "that is the last voter");
    all_take_writes();
    cluster_up(&c, 2); /* it was down when it was removed */
    AWAIT(&c, NODE(3)->removals == 1);
}

/* More of them than the channel has slots. */
TEST_WITH(absent_non_voters_block_no_change, set_up, tear_down)
{
    for (uint64_t id = 10; id < 30; id++) {
        assert_int_equal(change(RGUARD_CHANGE_ADD, id, 0, NODE(5)->address), 0);
        assert_int_equal(begin(RGUARD_CHANGE_PROMOTE, id, 0, NULL), RGUARD_EBUSY);
        assert_int_equal(change(RGUARD_CHANGE_REMOVE, id, 0, NULL), 0);
    }
    must(RGUARD_CHANGE_ADD, 5);
    join(4, 1);
    must(RGUARD_CHANGE_PROMOTE, 4);
    AWAIT(&c, members_are("1 2 3 5s- 4"));
}

TEST_WITH(a_member_moves_and_finds_a_leader_that_it_never_knew, set_up, tear_down)
{
    cluster_down(&c, 2);
    memcpy(NODE(3)->address, NODE(5)->address, sizeof NODE(3)->address);
    must(RGUARD_CHANGE_MOVE, 3);
    join(4, 1);
    must(RGUARD_CHANGE_PROMOTE, 4);
    hand_over_to(4);
    NODE(3)->join = NODE(2)->address;
    cluster_up(&c, 2);
    all_take_writes();
    AWAIT(&c, members_are("1 2 3 4"));
}

TEST_WITH(a_leader_that_has_moved_is_found, set_up, tear_down)
{
    join(4, 1);
    must(RGUARD_CHANGE_PROMOTE, 4);
    must(RGUARD_CHANGE_DEMOTE, 3);
    cluster_down(&c, 2);
    AWAIT(&c, members_are("1 2 3s- 4")); /* A slow close can make node 2 seem silent too. */
    assert_int_equal(change(RGUARD_CHANGE_MOVE, 4, 0, NODE(5)->address), 0);
    AWAIT(&c, members_are("1 2 3s- 4-"));
    cluster_campaign(&c, 3); /* It calls for votes from where it was, and hears nothing. */
    cluster_run(&c, 10 * c.heartbeat_ms);
    assert_int_equal(change(RGUARD_CHANGE_REMOVE, 2, 0, NULL), RGUARD_EREFUSED);
    cluster_down(&c, 3);
    memcpy(NODE(4)->address, NODE(5)->address, sizeof NODE(4)->address);
    cluster_up(&c, 3);
    hand_over_to(4);
    cluster_up(&c, 2);
    all_take_writes();
}

TEST_WITH(a_new_node_with_a_members_id_calls_nobody, set_up, tear_down)
{
    assert_int_equal(change(RGUARD_CHANGE_ADD, 4, 0, NODE(5)->address), 0);
    NODE(4)->join = NODE(2)->address;
    cluster_up(&c, 3);
    AWAIT(&c, NODE(4)->rep->peers.query.said_elsewhere);
    FOR_EACH_PEER (peer, &NODE(4)->rep->peers) {
        assert_string_equal(peer->address, "");
    }
}

TEST_WITH(the_next_leader_finishes_a_replacement, set_up, tear_down)
{
    join(4, 1);
    AWAIT(&c, begin(RGUARD_CHANGE_REPLACE, 3, 4, NULL) == 0);
    AWAIT(&c, rguard__conf_votes(&NODE(1)->raft.configuration, 4));
    cluster_down(&c, 0);
    assert_int_equal(outcome, RGUARD_ELOST);
    AWAIT(&c, members_are("1- 2 4") && NODE(3)->removals == 1);
}

/* A leader's reply that node 3 is no member, from before what node 3 has heard since. */
TEST_WITH(a_stale_membership_reply_removes_nobody, set_up, tear_down)
{
    struct rguard_peers *ps = &NODE(3)->rep->peers;
    const struct rguard_membership_msg old = {.final = true,
                                              .cluster = cluster_info(&c, 2).cluster,
                                              .last_term = 1,
                                              .last_index = 1,
                                              .echo = ps->libraft->leader_heard_ms,
                                              .members = {NODE(3)->raft.configuration.servers, 2}};
    assert_false(rguard__membership_on_reply(ps, 1, &old));
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
