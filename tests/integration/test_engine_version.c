/* SPDX-License-Identifier: Apache-2.0 */
/* An engine is rolled back below the engine.version that an acknowledged write needs. */
#include <stdint.h>

#include "raftlog/net/status.h"
#include "raftlog/replica/replica.h"
#include "raftlog/replica/report/report.h"

#include <errno.h>
#include <string.h>

#include "cluster.h"
#include "unit.h"

enum { OLD = 3, NEW = 5 };

static struct cluster c;
static uint64_t version;
static struct rguard_replica_options options;
static unsigned watched;
static bool is_closed, was_advised_to_reject;

static void on_log(void *user, int level, const char *line)
{
    (void)user, (void)level;
    was_advised_to_reject |= strstr(line, "reject") != NULL;
}

static void prepare(struct test_node *node, struct rguard_replica_options *o)
{
    node->engine.engine.version = version;
    o->on_repeat = RGUARD_REPEAT_REJECT;
    o->log = on_log;
    options = *o;
}

static void found(unsigned n)
{
    cluster_init(&c, n);
    c.prepare = prepare;
    version = NEW;
    for (unsigned i = 0; i < n; i++) {
        cluster_up(&c, i);
    }
    cluster_commit(&c, 1, 1);
    AWAIT(&c, cluster_has_converged(&c));
}

static void on_snapshot(void *user, int status, uint64_t index)
{
    (void)user, (void)index;
    c.read_done = true;
    c.read_status = status;
}

static void on_answer(void *user, int status, void *result, uint64_t index)
{
    (void)result;
    on_snapshot(user, status, index);
}

static bool is_answered(struct cluster *cluster)
{
    return cluster->read_done;
}

static void write_new_command(void)
{
    const struct rguard_once once = {.size = sizeof once, .version = NEW};
    const uint64_t value = 1;
    c.read_status = -1;
    for (unsigned i = 0; i < CLUSTER_TRIES && c.read_status != 0; i++) {
        rguard_replica *leader = c.nodes[cluster_await_leader(&c)].rep;
        c.read_done = false;
        (void)cluster_until(
            &c, is_answered,
            rguard_propose_once(leader, &once, &value, sizeof value, on_answer, NULL) == 0 ? 20000
                                                                                           : 20);
    }
    assert_int_equal(c.read_status, 0);
}

static int old_apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)user, (void)index, (void)cmd, (void)len, (void)result;
    return 0;
}

/* The old engine takes the newer format for damage. */
static int old_restore(void *user, const void *data, size_t len)
{
    (void)user, (void)data;
    return len > 0 ? -EINVAL : 0;
}

static void on_closed(void *user)
{
    (void)user;
    is_closed = true;
}

static bool has_closed(struct cluster *cluster)
{
    (void)cluster;
    return is_closed;
}

/* Rolls back the node that was started last, and then forward again. */
static void assert_old_engine_is_refused(void)
{
    const struct rguard_engine old = {
        .size = sizeof old, .apply = old_apply, .restore = old_restore, .version = OLD};
    char why[512];
    rguard_replica *rep;
    AWAIT(&c, cluster_has_converged(&c));
    const uint64_t digest = cluster_info(&c, 0).digest;
    cluster_down(&c, c.n - 1);
    options.engine = &old;
    assert_int_equal(rguard_replica_open(&options, &rep, why, sizeof why), 0);
    rep->node.env.log_memory = 1; /* The newer command is then beyond the budget in memory. */
    assert_int_equal(rguard_replica_start(rep, why, sizeof why), RGUARD_EUNSUPPORTED);
    assert_non_null(strstr(why, "needs engine.version 5, and this engine has version 3"));
    is_closed = false;
    rguard_replica_close(rep, on_closed, NULL);
    AWAIT(&c, has_closed(&c));
    cluster_up(&c, c.n - 1);
    AWAIT(&c, cluster_has_converged(&c));
    assert_int_equal(cluster_info(&c, c.n - 1).digest, digest);
    assert_false(was_advised_to_reject);
}

TEST(an_engine_older_than_its_log_or_snapshot_does_not_start)
{
    for (unsigned n = 1; n <= 3; n += 2) {
        found(n);
        write_new_command();
        cluster_commit(&c, 2, 1);
        assert_old_engine_is_refused();
        c.read_done = false;
        assert_int_equal(rguard_replica_snapshot(c.nodes[n - 1].rep, on_snapshot, NULL), 0);
        AWAIT(&c, is_answered(&c));
        assert_int_equal(c.read_status, 0);
        assert_old_engine_is_refused();
        cluster_destroy(&c);
    }
}

static bool follows(struct cluster *cluster)
{
    return cluster_info(cluster, watched).leader_id != 0;
}

/* The others believe that the member has its new engine, as they do until its next handshake. */
static bool has_met_the_entry(struct cluster *cluster)
{
    for (unsigned i = 0; i < cluster->n; i++) {
        struct rguard_peer_state *p = rguard__peer_find(&cluster->nodes[i].rep->peers, watched + 1);
        if (p != NULL) {
            p->handshake.engine_version = NEW;
        }
    }
    return cluster_info(cluster, watched).ladder != RGUARD_LADDER_SERVING;
}

TEST(an_old_engine_that_meets_a_newer_entry_blames_itself)
{
    found(3);
    watched = (cluster_await_leader(&c) + 1) % 3;
    cluster_down(&c, watched);
    write_new_command();
    version = OLD;
    cluster_up(&c, watched);
    AWAIT(&c, follows(&c));
    cluster_commit(&c, 3, 1);
    assert_int_equal(cluster_info(&c, watched).ladder, RGUARD_LADDER_SERVING);

    AWAIT(&c, has_met_the_entry(&c));
    assert_int_equal(cluster_info(&c, watched).ladder, RGUARD_LADDER_POISONED);
    uint8_t request[RGUARD_STATUS_REQUEST_BYTES], reply[RGUARD_QUERY_BYTES + 1] = {0};
    rguard__status_request_encode(&(struct rguard_status_request){.kind = RGUARD_STATUS_REPORT},
                                  request);
    assert_true(rguard__status_answer(c.nodes[watched].rep, 0, request, sizeof request, reply,
                                      &(size_t){0}));
    assert_non_null(strstr((char *)reply, "needs engine.version 5, and it has version 3"));
    assert_false(was_advised_to_reject);

    cluster_down(&c, watched);
    version = NEW;
    cluster_up(&c, watched);
    AWAIT(&c, cluster_has_converged(&c));
    cluster_destroy(&c);
}

/* ---- a version at which commands get a time ---------------------------------------------------- */

static int (*plain_apply)(void *user, uint64_t index, const void *cmd, size_t len, void **result);
static unsigned timed, untimed;

static int counting_apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    assert_int_equal(len, sizeof(uint64_t));
    timed += rguard_command_time_ms() != 0;
    untimed += rguard_command_time_ms() == 0;
    return plain_apply(user, index, cmd, len, result);
}

static void prepare_with_time(struct test_node *node, struct rguard_replica_options *o)
{
    struct rguard_engine *e = &node->engine.engine;
    (void)o;
    plain_apply = e->apply;
    e->apply = counting_apply;
    e->version = e->stamp_version = NEW;
    e->flags |= RGUARD_ENGINE_TIME;
}

/* Such a command has no request id of its own, which could name the version. */
TEST(a_plain_proposal_is_raised_to_the_stamp_version)
{
    cluster_init(&c, 1);
    c.prepare = prepare_with_time;
    cluster_up(&c, 0);
    cluster_commit(&c, 1, 1);
    write_new_command();
    cluster_commit(&c, 3, 1);
    assert_int_equal(untimed, 0);
    assert_int_equal(timed, 5);
    assert_int_equal(rguard_command_time_ms(), 0);
    cluster_destroy(&c);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
