/* SPDX-License-Identifier: Apache-2.0 */
/* Tests that a member which comes back takes part without waiting for a timer, and that followers
 * learn of a commit without one. Heartbeats are so rare here that none is due before the test gives
 * up, so the test starts each election itself. */

#include "cluster.h"
#include "shell.h"
#include "unit.h"

#define STALE 100u

static unsigned former_leader;

static void without_handover(struct test_node *node, struct rguard_replica_options *o)
{
    (void)node;
    o->no_notice = true;
}

/* Restarts all nodes but @left_out, and has the one with the longest log elected. */
static void restart_and_elect(struct cluster *c, unsigned left_out)
{
    for (unsigned i = 0; i < c->n; i++) {
        cluster_down(c, i);
    }
    for (unsigned i = 0; i < c->n; i++) {
        if (i != left_out) {
            cluster_up(c, i);
        }
    }
    unsigned best = left_out == 0;
    for (unsigned i = best + 1; i < c->n; i++) {
        if (i != left_out && cluster_info(c, i).last_index > cluster_info(c, best).last_index) {
            best = i;
        }
    }
    /* The first try fails if the others have voted in its term. */
    cluster_campaign(c, best);
    if (!cluster_until(c, cluster_has_leader, CLUSTER_PATIENCE_MS / 3)) {
        cluster_campaign(c, best);
    }
    AWAIT(c, cluster_has_leader(c));
    cluster_commit(c, 1, 1);
}

static void ignore(void *user, int status, void *result, uint64_t index)
{
    (void)user, (void)status, (void)result, (void)index;
}

static bool has_stored_all(struct cluster *c)
{
    const struct raft *r = &c->nodes[former_leader].raft;
    return rguard__stored(r) == rguard__log_last(r);
}

static bool has_caught_up(struct cluster *c)
{
    return cluster_info(c, former_leader).last_index > 2 * STALE;
}

static int setup(void **state)
{
    struct cluster *c = *state = malloc(sizeof *c);
    cluster_init(c, 3);
    c->prepare = without_handover;
    for (unsigned i = 0; i < c->n; i++) {
        cluster_up(c, i);
    }
    cluster_commit(c, 1, 1);
    AWAIT(c, cluster_has_converged(c));
    c->heartbeat_ms = 10 * CLUSTER_PATIENCE_MS;
    c->election_ms = 10 * c->heartbeat_ms;
    restart_and_elect(c, c->n);
    return 0;
}

static int teardown(void **state)
{
    switch_on();
    cluster_destroy(*state);
    free(*state);
    return 0;
}

static bool all_follow(struct cluster *c)
{
    return cluster_info(c, 0).leader_id != 0 && cluster_info(c, 1).leader_id != 0 &&
           cluster_info(c, 2).leader_id != 0;
}

TEST_WITH(test_a_restarted_follower_hears_of_its_leader, setup, teardown)
{
    struct cluster *c = *state;
    const unsigned follower = ((unsigned)cluster_leader(c) + 1) % c->n;
    AWAIT(c, all_follow(c));
    switch_off("connect_heartbeat");
    cluster_down(c, follower);
    cluster_up(c, follower);
    assert_false(cluster_until(c, all_follow, 100));
    switch_on();
    cluster_down(c, follower);
    cluster_up(c, follower);
    AWAIT(c, all_follow(c));
}

TEST_WITH(test_followers_apply_a_lone_write, setup, teardown)
{
    struct cluster *c = *state;
    for (unsigned i = 0; i < 3; i++) {
        cluster_commit(c, 1, 1);
        AWAIT(c, cluster_has_converged(c));
    }
}

/* The voter has no connection to the candidate yet when the request comes, so its first answer is
 * lost. */
TEST_WITH(test_a_candidate_that_has_just_started_gets_its_answer, setup, teardown)
{
    /* The switch "answer_lost" makes this test fail. */
    struct cluster *c = *state;
    const unsigned leader = (unsigned)cluster_leader(c), voter = (leader + 1) % c->n;
    for (unsigned i = 0; i < c->n; i++) {
        cluster_down(c, i);
    }
    cluster_up(c, voter);
    /* The voter's attempts to connect are then 500 ms apart, and the last has just failed. */
    cluster_run(c, 700);
    cluster_up(c, leader);
    cluster_campaign(c, leader);
    AWAIT(c, cluster_has_leader(c));
}

TEST_WITH(test_a_former_leader_with_stale_entries, setup, teardown)
{
    struct cluster *c = *state;
    former_leader = (unsigned)cluster_leader(c);
    cluster_down(c, (former_leader + 1) % c->n);
    cluster_down(c, (former_leader + 2) % c->n);
    assert_int_equal(cluster_propose(c, former_leader, STALE, 1, ignore, NULL), STALE);
    AWAIT(c, has_stored_all(c));
    restart_and_elect(c, former_leader);
    cluster_commit(c, 2 * STALE, 1);

    /* These terms begin after the stale entries. */
    switch_off("d43");
    restart_and_elect(c, c->n);
    assert_false(cluster_until(c, has_caught_up, 100));
    switch_on();
    restart_and_elect(c, c->n);
    AWAIT(c, has_caught_up(c));
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
