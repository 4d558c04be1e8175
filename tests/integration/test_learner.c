/* SPDX-License-Identifier: Apache-2.0 */
/* Members that are new, or have lost everything, beside changes of who is a member: real replicas in one
 * process. Each of these has once stopped a cluster for good, or made two of one. */
#include <stdio.h>

#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "cluster.h"
#include "sh.h"
#include "unit.h"

/* ---- changing the members -------------------------------------------------------------------- */

static bool change_done;
static int change_status;

static void on_changed(struct raft_change *req, int status)
{
    (void)req;
    change_done = true;
    change_status = status;
}

static bool is_changed(struct cluster *c)
{
    (void)c;
    return change_done;
}

/* Asks whoever leads to add node @i, or to give it a vote, and returns the outcome. */
static int change(struct cluster *c, unsigned i, bool promote)
{
    static struct raft_change req;
    struct raft *r = &c->nodes[cluster_await_leader(c)].raft;
    change_done = false;
    int rv = promote ? raft_assign(r, &req, i + 1, RAFT_VOTER, on_changed)
                     : raft_add(r, &req, i + 1, c->nodes[i].address, on_changed);
    AWAIT(c, rv != 0 || is_changed(c));
    return rv != 0 ? rv : change_status;
}

/* A leader may have to commit something of its own term first, or wait for somebody who learns. On
 * a busy machine it may also be deposed, and its successor finishes the change or drops it. */
static void add_voter(struct cluster *c, unsigned i)
{
    for (unsigned tries = 0; tries < CLUSTER_TRIES; tries++) {
        int rv = change(c, i, false);
        rv = rv == 0 || rv == RAFT_DUPLICATEID ? change(c, i, true) : rv;
        if (rv == 0 || rv == RAFT_BADROLE) { /* The latter says that it is a voter already. */
            return;
        }
        if (rv != RAFT_CANTCHANGE && rv != RAFT_NOTLEADER && rv != RAFT_LEADERSHIPLOST) {
            fail_msg("adding node %u: %s", i + 1, raft_strerror(rv));
        }
        cluster_run(c, 25);
    }
    fail_msg("node %u has not become a voter", i + 1);
}

static void wipe(struct cluster *c, unsigned i)
{
    sh_exited(sh_run("rm -r %s && mkdir %s", c->nodes[i].dir, c->nodes[i].dir), 0);
}

static bool all_are_members(struct cluster *c)
{
    for (unsigned i = 0; i < c->n; i++) {
        if (c->nodes[i].up && cluster_info(c, i).standing != RGUARD_STANDING_MEMBER) {
            return false;
        }
    }
    return cluster_has_leader(c) && cluster_alike(c);
}

/* The first @founders know each other only; the others are added. */
static void grow(struct cluster *c, unsigned founders, unsigned n)
{
    cluster_init(c, n);
    c->n = founders;
    for (unsigned i = 0; i < founders; i++) {
        cluster_up(c, i);
    }
    AWAIT(c, cluster_has_leader(c));
    cluster_commit(c, 20, 1);
    c->n = n;
    for (unsigned i = founders; i < n; i++) {
        cluster_up(c, i);
        add_voter(c, i);
    }
    AWAIT(c, all_are_members(c));
}

/* ---- new voters ------------------------------------------------------------------------------ */

TEST(test_one_grows_to_three)
{
    struct cluster c;
    grow(&c, 1, 3);
    cluster_commit(&c, 20, 1);
    cluster_destroy(&c);
}

TEST(test_a_dead_member_is_replaced)
{
    struct cluster c;
    cluster_init(&c, 4);
    c.n = 3;
    for (unsigned i = 0; i < 3; i++) {
        cluster_up(&c, i);
    }
    AWAIT(&c, all_are_members(&c));
    cluster_down(&c, cluster_leader(&c) == 2 ? 1 : 2);
    AWAIT(&c, cluster_has_leader(&c));
    c.n = 4;
    cluster_up(&c, 3);
    add_voter(&c, 3);
    cluster_commit(&c, 20, 1);
    AWAIT(&c, all_are_members(&c));
    cluster_destroy(&c);
}

/* ---- lost directories ------------------------------------------------------------------------ */

/* This works only while the leader stays in office: one of two cannot be elected alone. */
TEST(test_one_of_two_loses_everything)
{
    struct cluster c;
    cluster_init(&c, 2);
    cluster_up(&c, 0);
    cluster_up(&c, 1);
    AWAIT(&c, all_are_members(&c));
    cluster_commit(&c, 20, 1);
    AWAIT(&c, all_are_members(&c));
    unsigned follower = 1u - cluster_await_leader(&c);
    raft_set_election_timeout(&c.nodes[1u - follower].raft, 60000);
    cluster_down(&c, follower);
    wipe(&c, follower);
    cluster_up(&c, follower);
    AWAIT(&c, all_are_members(&c));
    cluster_commit(&c, 20, 1);
    cluster_destroy(&c);
}

static bool is_being_filled(struct cluster *c)
{
    return cluster_info(c, 0).last_index >= 3;
}

/* What it is sent first is from the time when it was alone. */
TEST(test_a_founder_does_not_take_itself_for_the_only_one)
{
    struct cluster c;
    cluster_init(&c, 3);
    c.n = 1;
    c.command_bytes = 1u << 19; /* a frame holds two of them */
    cluster_up(&c, 0);
    cluster_commit(&c, 20, 1);
    c.n = 3;
    for (unsigned i = 1; i < 3; i++) {
        cluster_up(&c, i);
        add_voter(&c, i);
    }
    AWAIT(&c, all_are_members(&c));
    cluster_down(&c, 0);
    wipe(&c, 0);
    AWAIT(&c, cluster_has_leader(&c));
    cluster_up(&c, 0);
    AWAIT(&c, is_being_filled(&c));
    cluster_down(&c, 0);
    cluster_up(&c, 0);
    assert_int_not_equal(cluster_info(&c, 0).role, RGUARD_ROLE_LEADER);
    AWAIT(&c, all_are_members(&c));
    cluster_destroy(&c);
}

static void founds_by_majority(struct test_node *node, struct rguard_replica_options *o)
{
    (void)node;
    o->founding = RGUARD_FOUNDING_MAJORITY;
}

static bool two_have_founded(struct cluster *c)
{
    return cluster_info(c, 1).last_index == 1 && cluster_info(c, 2).last_index == 1;
}

/* 2 and 3 of five lose everything and, as 1 is silent and they do not know the others, found a cluster. 1 comes
 * back, without the last writes. If the three were one cluster, those would be lost. */
TEST(test_founders_give_way)
{
    struct cluster c;
    grow(&c, 3, 5);
    cluster_down(&c, 0);
    AWAIT(&c, cluster_has_leader(&c));
    cluster_commit(&c, 10, 100);
    AWAIT(&c, cluster_has_converged(&c));
    uint64_t digest = cluster_info(&c, cluster_await_leader(&c)).digest;
    for (unsigned i = 1; i < 5; i++) {
        cluster_down(&c, i);
    }
    c.prepare = founds_by_majority;
    wipe(&c, 1);
    wipe(&c, 2);
    c.n = 3;
    cluster_up(&c, 1);
    cluster_up(&c, 2);
    AWAIT(&c, two_have_founded(&c));
    cluster_up(&c, 0);
    cluster_run(&c, 500);
    c.n = 5;
    cluster_up(&c, 3);
    cluster_up(&c, 4);
    AWAIT(&c, all_are_members(&c));
    assert_true(cluster_info(&c, cluster_await_leader(&c)).digest == digest);
    cluster_destroy(&c);
}

/* The others are up, and call: the two do not found anything, though nobody whom they know answers. */
TEST(test_who_is_called_has_a_cluster)
{
    struct cluster c;
    grow(&c, 3, 5);
    for (unsigned i = 0; i < 3; i++) {
        cluster_down(&c, i);
    }
    c.prepare = founds_by_majority;
    wipe(&c, 1);
    wipe(&c, 2);
    c.n = 3;
    cluster_up(&c, 1);
    cluster_up(&c, 2);
    /* The loop stands still for longer than the two wait. They must not count that. */
    usleep(400000);
    cluster_run(&c, 1500);
    assert_int_equal(cluster_info(&c, 1).last_index, 0);
    assert_int_equal(cluster_info(&c, 2).last_index, 0);
    c.n = 5;
    cluster_up(&c, 0);
    AWAIT(&c, cluster_has_leader(&c));
    cluster_commit(&c, 10, 1);
    cluster_destroy(&c);
}

/* ---- a leader whose majority depends on a recovering voter ----------------------------------- */

enum { PENDING = 1 };
static int write_status, read_status;

static void on_written(void *user, int status, void *result, uint64_t index)
{
    (void)user;
    (void)result;
    (void)index;
    assert_int_equal(write_status, PENDING);
    write_status = status;
}

static void on_read(void *user, int status)
{
    (void)user;
    assert_int_equal(read_status, PENDING);
    read_status = status;
}

static bool both_are_answered(struct cluster *c)
{
    (void)c;
    return write_status != PENDING && read_status != PENDING;
}

static bool one_follows_as_a_learner(struct cluster *c)
{
    for (unsigned i = 0; i < c->n; i++) {
        if (c->nodes[i].up && cluster_info(c, i).standing == RGUARD_STANDING_LEARNER) {
            return cluster_info(c, i).applied_index > 0;
        }
    }
    return false;
}

/* Stops one follower and wipes the other. Returns false if the leader has stepped down meanwhile, as
 * it may on a busy machine, or else gives it a read and a write. */
static bool strand(struct cluster *c, unsigned leader)
{
    const unsigned wiped = (leader + 1) % 3, dead = (leader + 2) % 3;
    cluster_down(c, wiped);
    wipe(c, wiped);
    cluster_down(c, dead);
    cluster_up(c, wiped);
    write_status = read_status = PENDING;
    return cluster_until(c, one_follows_as_a_learner, 2000) &&
           rguard_read_barrier(c->nodes[leader].rep, on_read, NULL) == 0 &&
           cluster_propose(c, leader, 1, 1, on_written, NULL) == 1;
}

/* The option `elected` last ran in this term, at any node, with so many bytes in flight. */
static uint64_t elected_in, inflight_then;

static void on_elected(void *user)
{
    const struct test_node *node = user;
    const struct rguard_replica_info info =
        cluster_info(node->cluster, (unsigned)(node - node->cluster->nodes));
    inflight_then = info.inflight_bytes;
    elected_in = info.term;
}

static void with_elected(struct test_node *node, struct rguard_replica_options *o)
{
    (void)node;
    o->elected = on_elected;
}

static bool has_told_elected(struct cluster *c)
{
    (void)c;
    return elected_in != 0;
}

/* The program has been told that the node does not lead, so it must hear that it does again. */
TEST(test_a_stranded_leader_that_serves_again_says_so)
{
    struct cluster c;
    cluster_init(&c, 3);
    c.prepare = with_elected;
    for (unsigned i = 0; i < c.n; i++) {
        cluster_up(&c, i);
    }
    cluster_commit(&c, 20, 1);
    bool stayed = false;
    for (unsigned tries = 0; !stayed; tries++) {
        assert_true(tries < CLUSTER_TRIES);
        AWAIT(&c, all_are_members(&c));
        const unsigned leader = cluster_await_leader(&c);
        const uint64_t term = cluster_info(&c, leader).term;
        const bool stranded = strand(&c, leader);
        AWAIT(&c, !stranded || both_are_answered(&c));
        elected_in = 0;
        cluster_run(&c, 3 * c.heartbeat_ms);
        assert_true(!stranded || elected_in == 0);
        cluster_up(&c, (leader + 2) % 3);
        AWAIT(&c, !stranded || has_told_elected(&c));
        stayed = stranded && elected_in == term;
        assert_true(!stayed || inflight_then == 0);
        cluster_commit(&c, 1, 1);
    }
    cluster_destroy(&c);
}

TEST(test_requests_end_beside_a_dead_and_a_wiped_voter)
{
    /* The wiped voter answers heartbeats, so the leader stays. This is red without "quorum_stall". */
    struct cluster c;
    bool stayed = false;
    grow(&c, 3, 3);
    for (unsigned tries = 0; !stayed; tries++) {
        assert_true(tries < CLUSTER_TRIES);
        AWAIT(&c, all_are_members(&c));
        const unsigned leader = cluster_await_leader(&c);
        if (strand(&c, leader)) {
            AWAIT(&c, both_are_answered(&c));
            assert_int_equal(read_status, RGUARD_ENOTLEADER);
            assert_int_equal(write_status, RGUARD_ELOST);
            assert_int_equal(cluster_propose(&c, leader, 1, 1, on_written, NULL), 0);
            stayed = cluster_leader(&c) == (int)leader;
        }
        cluster_up(&c, (leader + 2) % 3);
        cluster_commit(&c, 1, 1);
    }
    AWAIT(&c, all_are_members(&c));
    assert_int_equal(cluster_info(&c, cluster_await_leader(&c)).inflight_bytes, 0);
    cluster_destroy(&c);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
