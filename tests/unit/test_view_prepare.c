/* SPDX-License-Identifier: Apache-2.0 */
/* An engine prepares its view on a worker, and the watchdog allows for what is left to view_open().
 * The replicas are real. */
#include <errno.h>

#include "cluster.h"
#include "raftlog/replica/replica.h"
#include "unit.h"

#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define STATE    24u /* The engine's state has this many bytes. */
#define EVERY    20u /* A snapshot is due after this many entries. */
#define ATTEMPTS 8u

static struct cluster c;

static struct
{
    /* While @holds is set, the first node's worker stays in view_prepare() until it is waited for. */
    atomic_bool holds, is_inside;
    atomic_uint prepared;
    unsigned opened, open_ms, answers;
    int status;
    bool has_overlapped;
    /* The peers were last asked for their digests at this index. */
    uint64_t asked;
    bool asked_before_view;
} t;

static rguard_replica *rep(unsigned i)
{
    return c.nodes[i].rep;
}

/* ---- the engine ------------------------------------------------------------------------------ */

static void view_prepare(void *user)
{
    (void)user;
    t.is_inside = true;
    while (t.holds && rep(0)->apply.view.preparation == RGUARD_PREPARING &&
           !rep(0)->apply.canceled) {
        usleep(1000);
    }
    usleep(t.holds ? 50000 : 0); /* A loop that did not wait would run ahead meanwhile. */
    t.prepared++;
    t.is_inside = false;
}

static int view_open(void *user, uint64_t index, void **view)
{
    const struct test_engine *e = user;
    t.asked_before_view = t.asked == index;
    t.has_overlapped |= t.is_inside;
    t.opened++;
    usleep(t.open_ms * 1000);
    *view = memcpy(malloc(STATE), e->state, STATE);
    return 0;
}

static int view_write(void *user, void *view, rguard_stream *out)
{
    (void)user;
    return rguard_stream_write(out, view, STATE);
}

static void view_close(void *user, void *view)
{
    (void)user;
    free(view);
}

static int refuse_load(void *user, const struct rguard_load *what)
{
    (void)user, (void)what;
    t.has_overlapped |= t.is_inside;
    return RGUARD_EREFUSED;
}

static void configure(struct test_node *node, struct rguard_replica_options *o)
{
    struct rguard_engine *e = &node->engine.engine;
    e->snapshot = NULL;
    e->view_prepare = view_prepare;
    e->view_open = view_open;
    e->view_write = view_write;
    e->view_close = view_close;
    o->watch = c.n > 1;
}

/* ---- the cluster ----------------------------------------------------------------------------- */

static void start(unsigned n)
{
    memset(&t, 0, sizeof t);
    cluster_init(&c, n);
    c.prepare = configure;
    c.snapshot_threshold = n == 1 ? EVERY : 1000;
    for (unsigned i = 0; i < n; i++) {
        cluster_up(&c, i);
    }
    cluster_commit(&c, 1, 7);
}

static int teardown(void **state)
{
    (void)state;
    t.holds = false;
    cluster_destroy(&c);
    return t.has_overlapped;
}

static void answered(void *user, int status, uint64_t index)
{
    (void)user, (void)index;
    t.answers++;
    t.status = status;
}

static void hold_a_worker(void)
{
    start(1);
    t.holds = true;
    cluster_commit(&c, EVERY, 7);
    AWAIT(&c, t.is_inside);
}

/* ---- preparing ------------------------------------------------------------------------------- */

TEST_WITH(test_entries_are_applied_meanwhile_and_the_snapshot_needs_no_more, NULL, teardown)
{
    hold_a_worker();
    cluster_commit(&c, 3 * EVERY, 7);
    assert_int_equal(t.opened, 0);
    const uint64_t applied = rguard__applied(rep(0)->raft);
    t.holds = false;
    AWAIT(&c, rguard__snapshot_index(rep(0)->raft) >= applied);
    assert_int_equal(t.prepared, 1);
    assert_int_equal(t.opened, 1);

    cluster_commit(&c, EVERY, 7);
    AWAIT(&c, t.opened == 2);
    assert_int_equal(t.prepared, 2);
}

TEST_WITH(test_a_request_outlasts_a_long_preparation, NULL, teardown)
{
    start(1);
    t.holds = true;
    assert_int_equal(rguard_replica_snapshot(rep(0), answered, NULL), 0);
    AWAIT(&c, t.is_inside);
    rep(0)->snapshot_request.until_ms = 1;
    rguard__snapshot_request_process(rep(0));
    assert_int_equal(t.answers, 0);
    t.holds = false;
    AWAIT(&c, t.answers == 1);
    assert_int_equal(t.status, 0);
    assert_int_equal(t.prepared, 1);
}

TEST_WITH(test_a_snapshot_for_a_repair_waits_for_the_worker, NULL, teardown)
{
    hold_a_worker();
    cluster_snapshot_now(rep(0));
    assert_int_equal(t.opened, 1);
    AWAIT(&c, rep(0)->apply.view.preparation == RGUARD_UNPREPARED &&
                  !rguard__stores_snapshot(rep(0)->raft));
    assert_int_equal(t.opened, 1);
}

TEST_WITH(test_a_load_waits_for_the_worker, NULL, teardown)
{
    hold_a_worker();
    rep(0)->apply.engine.load_begin = refuse_load;
    assert_int_equal(rguard__loading_begin(&rep(0)->apply, RGUARD_LOAD_LEADER, 99, 0),
                     RGUARD_EREFUSED);
    assert_int_equal(t.prepared, 1);
}

TEST_WITH(test_a_close_waits_for_the_worker_and_opens_no_view, NULL, teardown)
{
    hold_a_worker();
    cluster_down(&c, 0);
    assert_int_equal(t.prepared, 1);
    assert_int_equal(t.opened, 0);
}

/* ---- the confirmation ------------------------------------------------------------------------ */

static const struct rguard_channel_ops *real;

static int watch_send(struct rguard_channel *ch, uint64_t peer, uint16_t type,
                      const struct iovec *iov, int n, rguard_channel_sent sent, void *user)
{
    if (type == RGUARD_FRAME_DIGEST_ASK) {
        t.asked = rguard__get64(iov[0].iov_base);
    }
    return real->send(ch, peer, type, iov, n, sent, user);
}

/* Busy peers forget the entry during a flush, and the snapshot would be given up. */
TEST_WITH(test_the_peers_are_asked_for_their_digests_before_the_flush, NULL, teardown)
{
    static struct rguard_channel_ops watched;
    start(3);
    AWAIT(&c, cluster_has_converged(&c));
    real = rep(0)->node.net;
    watched = *real;
    watched.send = watch_send;
    rep(0)->node.net = &watched;
    AWAIT(&c, (t.asked = 0, cluster_snapshot_now(rep(0)), t.opened > 0));
    assert_true(t.asked_before_view);
}

/* ---- the watchdog ---------------------------------------------------------------------------- */

/* Has the leader take a snapshot whose view_open() lasts for @open_ms, under an election timeout of
 * @election_ms. Returns whether the watchdog has reported a stall. */
static bool stalls(unsigned open_ms, unsigned election_ms)
{
    cluster_commit(&c, 1, 7);
    rguard_replica *leader = rep(cluster_await_leader(&c));
    const uint64_t before = leader->stall.stalls[RGUARD_STALL_LOOP];
    const unsigned usual = leader->node.opt.election_ms;
    *rguard__replica_stall_timeout(leader) = rguard__stall_timeout_of(&leader->node.opt);
    leader->node.opt.election_ms = election_ms;
    t.open_ms = open_ms;
    t.answers = 0;
    assert_int_equal(rguard_replica_snapshot(leader, answered, NULL), 0);
    AWAIT(&c, t.answers == 1);
    leader->node.opt.election_ms = usual;
    return leader->stall.stalls[RGUARD_STALL_LOOP] > before;
}

/* A busy machine can stall the loop elsewhere, or keep the watchdog from running, so each half has
 * several attempts. */
TEST_WITH(test_a_flush_is_no_stall_but_a_hang_is, NULL, teardown)
{
    start(3);
    for (unsigned i = 1; stalls(200, 60000); i++) {
        assert_true(i < ATTEMPTS);
    }
    for (unsigned i = 1; !stalls(300 * i, 100); i++) {
        assert_true(i < ATTEMPTS);
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
