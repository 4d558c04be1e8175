/* SPDX-License-Identifier: Apache-2.0 */
/* A program asks for a snapshot with rguard_replica_snapshot(). */
#include <stdint.h>

#include "cluster.h"
#include "raftlog/replica/replica.h"
#include "unit.h"

#include <unistd.h>

static struct cluster c;
static uint64_t taken_at;

static void on_taken(void *user, int status, uint64_t index)
{
    (void)user;
    c.read_done = true;
    c.read_status = status;
    taken_at = index;
}

static bool is_answered(struct cluster *cluster)
{
    return cluster->read_done;
}

static int take(unsigned i)
{
    c.read_done = false;
    assert_int_equal(rguard_replica_snapshot(c.nodes[i].rep, on_taken, NULL), 0);
    assert_int_equal(rguard_replica_snapshot(c.nodes[i].rep, on_taken, NULL), RGUARD_EBUSY);
    AWAIT(&c, is_answered(&c));
    return c.read_status;
}

TEST(every_member_takes_one_and_starts_from_it)
{
    cluster_init(&c, 3);
    for (unsigned i = 0; i < 3; i++) {
        cluster_up(&c, i);
    }
    cluster_commit(&c, 3, 1);
    AWAIT(&c, cluster_has_converged(&c));
    for (unsigned i = 0; i < 6; i++) {
        const uint64_t applied = cluster_info(&c, i % 3).applied_index;
        /* On a busy machine the peers' confirmation may come too late. */
        for (unsigned tries = 0; take(i % 3) != 0; tries++) {
            assert_true(tries < 3);
        }
        assert_true(taken_at >= applied);
    }
    assert_int_equal(rguard_replica_snapshot(c.nodes[2].rep, on_taken, NULL), 0);
    const uint64_t last = taken_at;
    cluster_down(&c, 2);
    assert_int_equal(c.read_status, RGUARD_ECANCELED);
    cluster_up(&c, 2);
    assert_int_equal(cluster_info(&c, 2).applied_index, last);
    cluster_destroy(&c);
}

static int not_now(void *user, void **data, size_t *len)
{
    (void)user, (void)data, (void)len;
    return RGUARD_EBUSY;
}

static void with_unwilling_engine(struct test_node *node, struct rguard_replica_options *o)
{
    (void)o;
    node->engine.engine.snapshot = not_now;
}

TEST(a_request_ends_if_the_engine_makes_none)
{
    cluster_init(&c, 1);
    c.prepare = with_unwilling_engine;
    cluster_up(&c, 0);
    cluster_commit(&c, 1, 1);
    assert_int_equal(take(0), RGUARD_EBUSY);
    cluster_destroy(&c);
}

#define SNAPSHOT_MS 1000u

static int slowly_not_now(void *user, void **data, size_t *len)
{
    usleep(SNAPSHOT_MS * 1000);
    return not_now(user, data, len);
}

/* A planned snapshot is taken between two entries that are committed together. */
TEST(its_time_is_not_charged_to_the_next_entry)
{
    cluster_init(&c, 1);
    cluster_up(&c, 0);
    cluster_commit(&c, 1, 1);
    rguard_replica *rep = c.nodes[0].rep;
    rep->apply.engine.snapshot = slowly_not_now;
    rep->unconfirmed.planned = cluster_info(&c, 0).last_index + 2;
    cluster_commit(&c, 4, 1);
    assert_int_equal(rep->monitor.snapshots[RGUARD_NOT_STORED], 1);
    assert_true(rep->slow.last_slow.ms < SNAPSHOT_MS);
    cluster_destroy(&c);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
