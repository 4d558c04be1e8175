/* SPDX-License-Identifier: Apache-2.0 */
/* A struct raft_fsm of each version is the engine of a real cluster, which has no struct raft of
 * the program's. Its state is a sum and a count, and a snapshot has one buffer for each. */
#include <stdint.h>

#include <errno.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>

#include "cluster.h"
#include "unit.h"

static struct machine
{
    struct raft_fsm fsm;
    uint64_t state[2];
    unsigned snapshots, finalized, restored, elected;
    /* If this is set, the next restore() fails after it has changed the state. */
    bool refuses;
} machines[3];

static struct cluster c;
static int version;
static pthread_t loop_thread;
static atomic_uint on_worker;

/* ---- libraft's heap, with the number of its blocks ------------------------------------------- */

static atomic_long blocks;

static void *counted(void *p)
{
    blocks += p != NULL;
    return p;
}

static void *heap_malloc(void *data, size_t size)
{
    (void)data;
    return counted(malloc(size));
}

static void heap_free(void *data, void *p)
{
    (void)data;
    blocks -= p != NULL;
    free(p);
}

static void *heap_calloc(void *data, size_t n, size_t size)
{
    (void)data;
    return counted(calloc(n, size));
}

static void *heap_realloc(void *data, void *p, size_t size)
{
    (void)data;
    return p == NULL ? counted(malloc(size)) : realloc(p, size);
}

static void *heap_aligned_alloc(void *data, size_t alignment, size_t size)
{
    (void)data;
    return counted(aligned_alloc(alignment, size));
}

static void heap_aligned_free(void *data, size_t alignment, void *p)
{
    (void)alignment;
    heap_free(data, p);
}

/* ---- the state machine ----------------------------------------------------------------------- */

static int apply(struct raft_fsm *fsm, const struct raft_buffer *buf, void **result)
{
    struct machine *m = fsm->data;
    assert_int_equal((uintptr_t)buf->base % 8, 0);
    m->state[0] += *(const uint64_t *)buf->base;
    m->state[1]++;
    *result = m->state;
    return 0;
}

/* Version 1 gives its buffers to the library. The others take them from the C library and keep
 * them, and version 3 leaves the count to snapshot_async(). */
static int snapshot(struct raft_fsm *fsm, struct raft_buffer *bufs[], unsigned *n_bufs)
{
    struct machine *m = fsm->data;
    void *(*allocate)(size_t) = fsm->version == 1 ? raft_malloc : malloc;
    assert_true(pthread_equal(pthread_self(), loop_thread));
    m->snapshots++;
    *bufs = allocate(2 * sizeof **bufs);
    for (unsigned i = 0; i < 2; i++) {
        (*bufs)[i] = (struct raft_buffer){memcpy(allocate(8), &m->state[i], 8), 8};
    }
    *n_bufs = fsm->version == 3 ? 1 : 2;
    return 0;
}

static int snapshot_async(struct raft_fsm *fsm, struct raft_buffer *bufs[], unsigned *n_bufs)
{
    (void)fsm, (void)bufs;
    on_worker += !pthread_equal(pthread_self(), loop_thread);
    *n_bufs = 2;
    return 0;
}

static int snapshot_finalize(struct raft_fsm *fsm, struct raft_buffer *bufs[], unsigned *n_bufs)
{
    struct machine *m = fsm->data;
    assert_true(pthread_equal(pthread_self(), loop_thread));
    m->finalized++;
    free((*bufs)[0].base);
    free((*bufs)[1].base);
    free(*bufs);
    *bufs = NULL;
    *n_bufs = 0;
    return 0;
}

static int restore(struct raft_fsm *fsm, struct raft_buffer *buf)
{
    struct machine *m = fsm->data;
    assert_true(pthread_equal(pthread_self(), loop_thread));
    assert_int_equal(buf->len, sizeof m->state);
    memcpy(m->state, buf->base, buf->len);
    if (m->refuses) {
        m->refuses = false;
        m->state[0] = 99999;
        return RAFT_MALFORMED;
    }
    m->restored++;
    raft_free(buf->base);
    return 0;
}

/* ---- the cluster ----------------------------------------------------------------------------- */

static void elected(void *user)
{
    struct test_node *node = user;
    const unsigned i = (unsigned)(node - c.nodes);
    machines[i].elected++;
    assert_int_equal(cluster_info(&c, i).role, RGUARD_ROLE_LEADER);
    assert_true(machines[i].state[1] >= c.acked);
}

/* The struct always has all callbacks, so that one beyond its version would be noticed. */
static void prepare(struct test_node *node, struct rguard_replica_options *o)
{
    struct machine *m = &machines[node - c.nodes];
    m->fsm =
        (struct raft_fsm){version, m, apply, snapshot, restore, snapshot_finalize, snapshot_async};
    m->state[0] = m->state[1] = 0;
    assert_int_equal(rguard_engine_from_fsm(&m->fsm, &node->engine.engine), 0);
    o->raft = NULL;
    o->founding = RGUARD_FOUNDING_MAJORITY; /* The third member starts late. */
    o->elected = elected;
    o->policy = RGUARD_POLICY_ALWAYS_ABORT;
}

static void begin(unsigned nodes, int of_version)
{
    memset(machines, 0, sizeof machines);
    version = of_version;
    on_worker = 0;
    blocks = 0;
    cluster_init(&c, nodes);
    c.prepare = prepare;
    c.snapshot_threshold = 8;
    c.snapshot_trailing = 2;
    c.command_bytes = 11; /* Followers then get commands at odd addresses. */
}

static void run_version(int of_version)
{
    begin(3, of_version);
    cluster_up(&c, 0);
    cluster_up(&c, 1);
    AWAIT(&c, cluster_has_converged(&c));
    cluster_commit(&c, 36, 5);
    cluster_commit_snapshots(&c, 5);
    for (unsigned i = 0; i < 2; i++) {
        cluster_down(&c, i);
        cluster_up(&c, i);
        assert_true(machines[i].restored > 0);
    }
    cluster_up(&c, 2);
    AWAIT(&c, cluster_has_converged(&c));
    assert_true(machines[2].restored > 0);
    assert_true(machines[0].elected + machines[1].elected >= 2);
    for (unsigned i = 0; i < 3; i++) {
        assert_true(machines[i].state[1] >= 36);
        assert_int_equal(machines[i].state[0], 5 * machines[0].state[1]);
    }
    cluster_destroy(&c);
    for (unsigned i = 0; i < 3; i++) {
        assert_int_equal(machines[i].finalized, version == 1 ? 0 : machines[i].snapshots);
    }
    assert_int_equal(on_worker > 0, version == 3);
    assert_int_equal(blocks, 0);
}

TEST(test_each_version_is_replicated)
{
    for (int v = 1; v <= 3; v++) {
        run_version(v);
    }
}

TEST(test_an_older_snapshot_replaces_one_that_is_refused)
{
    begin(1, 2);
    c.snapshot_trailing = 100;
    cluster_up(&c, 0);
    cluster_commit_snapshots(&c, 5);
    const uint64_t sum = machines[0].state[0];
    cluster_down(&c, 0);
    machines[0].refuses = true;
    cluster_up(&c, 0);
    AWAIT(&c, cluster_has_converged(&c));
    assert_false(machines[0].refuses);
    assert_int_equal(machines[0].state[0], sum);
    cluster_destroy(&c);
    assert_int_equal(blocks, 0);
}

TEST(test_the_empty_state_is_not_passed_on)
{
    struct raft_fsm fsm = {.version = 1, .apply = apply, .snapshot = snapshot, .restore = restore};
    struct rguard_engine engine = {.size = sizeof engine};
    assert_int_equal(rguard_engine_from_fsm(&fsm, &engine), 0);
    assert_int_equal(engine.restore(engine.user, NULL, 0), RGUARD_ENOTSUP);
}

TEST(test_wrong_arguments_are_refused)
{
    struct raft_fsm wrong[] = {{.version = 0, .apply = apply},
                               {.version = 4, .apply = apply},
                               {.version = 1},
                               {.version = 1, .apply = apply, .snapshot = snapshot}};
    struct raft_fsm least = {.version = 1, .apply = apply};
    struct rguard_engine engine = {.size = sizeof engine};
    for (size_t i = 0; i < sizeof wrong / sizeof wrong[0]; i++) {
        assert_int_equal(rguard_engine_from_fsm(&wrong[i], &engine), -EINVAL);
    }
    assert_int_equal(rguard_engine_from_fsm(&least, &(struct rguard_engine){.size = 0}), -EINVAL);
    assert_int_equal(rguard_engine_from_fsm(&least, &engine), 0);
    assert_true(engine.view_open == NULL && engine.restore == NULL);
}

int main(void)
{
    static struct raft_heap heap = {NULL,         heap_malloc,        heap_free,        heap_calloc,
                                    heap_realloc, heap_aligned_alloc, heap_aligned_free};
    raft_heap_set(&heap);
    loop_thread = pthread_self();
    return run_all_tests(NULL, NULL);
}
