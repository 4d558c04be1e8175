/* SPDX-License-Identifier: Apache-2.0 */
/* Tests members whose limits on commands differ. A limit applies only where a command is admitted. */

#include "cluster.h"
#include "raftlog/replica/replica.h"
#include "unit.h"

#include <raftguard/crc32c.h>

#define LOW     4096u
#define LARGE   (3u << 20)
#define PENDING 1

static struct cluster c;
/* Node 0 has the default limits, and node 1 has these. */
static size_t max_entry_bytes, max_inflight_bytes;
static unsigned wanted_leader;
static int status;

static void prepare(struct test_node *node, struct rguard_replica_options *o)
{
    o->max_entry_bytes = node != c.nodes ? max_entry_bytes : 0;
    o->max_inflight_bytes = node != c.nodes ? max_inflight_bytes : 0;
}

static bool wanted_one_leads(struct cluster *cluster)
{
    if (!cluster_has_converged(cluster)) {
        return false;
    }
    const int leader = cluster_leader(cluster);
    if (leader != (int)wanted_leader) {
        (void)rguard_handover(cluster->nodes[leader].rep);
    }
    return leader == (int)wanted_leader;
}

static void begin(size_t entry_bytes, size_t inflight_bytes, unsigned leader)
{
    cluster_init(&c, 2);
    c.prepare = prepare;
    c.election_ms = CLUSTER_NEVER_MS;
    max_entry_bytes = entry_bytes;
    max_inflight_bytes = inflight_bytes;
    wanted_leader = leader;
    cluster_found(&c);
    AWAIT(&c, wanted_one_leads(&c));
}

static int tear_down(void **state)
{
    (void)state;
    cluster_destroy(&c);
    return 0;
}

static int ignore_result(struct rguard_request *r, void *result)
{
    (void)r, (void)result;
    return 0;
}

static void on_done(struct rguard_request *r, int outcome)
{
    (void)r;
    status = outcome;
}

static bool is_answered(struct cluster *cluster)
{
    (void)cluster;
    return status != PENDING;
}

/* Submits a command of @len bytes on node @i, without a deadline, and returns its status. */
static int submit(unsigned i, size_t len)
{
    static uint8_t cmd[LARGE];
    static struct rguard_request r;
    r = (struct rguard_request){.data = cmd,
                                .len = len,
                                .crc = rguard_crc32c(0, cmd, len),
                                .run = ignore_result,
                                .done = on_done};
    status = PENDING;
    rguard__submit(c.nodes[i].rep, &r, 0);
    AWAIT(&c, is_answered(&c));
    return status;
}

static void commit_on_node_0(size_t len)
{
    unsigned tries = 0;
    c.command_bytes = len;
    do {
        assert_true(++tries < 5);
        AWAIT(&c, wanted_one_leads(&c));
    } while (cluster_write(&c, 1, 1) == 0);
}

/* The first entry is too large for the follower's limit, and the second also for a frame of that limit. */
TEST_WITH(test_a_follower_stores_and_replays_entries_above_its_limit, NULL, tear_down)
{
    begin(LOW, 0, 0);
    commit_on_node_0(2 * LOW);
    commit_on_node_0(LARGE);
    cluster_down(&c, 1);
    cluster_up(&c, 1);
    AWAIT(&c, cluster_has_converged(&c));
    assert_int_equal(cluster_info(&c, 1).digest, cluster_info(&c, 0).digest);
}

static void assert_refused_by_leader(void)
{
    uint64_t term;
    int rv;
    do { /* An election on a busy machine may let node 0 admit the command itself. */
        AWAIT(&c, wanted_one_leads(&c));
        term = cluster_info(&c, 0).term;
        rv = submit(0, LARGE);
    } while (cluster_info(&c, 0).term != term);
    assert_int_equal(rv, RGUARD_ETOOBIG);
    assert_int_equal(submit(0, 8), 0);
}

TEST_WITH(test_a_leader_refuses_a_forwarded_command_above_its_limit, NULL, tear_down)
{
    begin(LOW, 0, 1);
    assert_refused_by_leader();
}

TEST_WITH(test_a_leader_refuses_a_forwarded_command_that_could_never_be_in_flight, NULL, tear_down)
{
    begin(0, LOW, 1);
    assert_refused_by_leader();
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
