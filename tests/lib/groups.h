/* SPDX-License-Identifier: Apache-2.0 */
/* This fixture has the harness of cluster.h run four multi-Raft hosts with TLS, of which three are
 * founders. The engine of a group keeps the last value that was set, and that is its digest. */
#ifndef RGUARD_TEST_GROUPS_H
#define RGUARD_TEST_GROUPS_H

#include "guard/support/sanitizers.h"
#include "raftlog/multiraft/multiraft.h"

#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "cluster.h"
#include "ports.h"
#include "raftlog/replica/replica.h"
#include "sh.h"
#include "unit.h"

enum { HOSTS = 4, FOUNDERS = 3, GROUPS = CLUSTER_GROUPS };

/* This is the engine of one replica. */
struct shard
{
    struct rguard_engine engine;
    rguard_arena *arena;
    uint64_t *value;
    bool overruns;
};

static struct cluster cluster;
static struct test_node *const machines = cluster.nodes;
static const struct rguard_peer *const founders = cluster.peers;
static struct shard shards[HOSTS][GROUPS + 1];
static char key[128];

#define UNTIL(condition) AWAIT(&cluster, condition)

/* ---- an engine that keeps the last value ---- */

static inline void misbehave(const struct shard *s)
{
    if (RGUARD__ASAN) { /* there no signal is survived */
        rguard_free(s->arena, (char *)s->value + 1);
    }
    ((volatile uint64_t *)s->value)[1] = 1;
}

static inline int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    struct shard *s = user;
    (void)index, (void)len, (void)result;
    rguard_touch(s->value, 8);
    memcpy(s->value, cmd, 8);
    if (s->overruns) {
        *(volatile bool *)&s->overruns = false;
        misbehave(s);
    }
    return 0;
}

static inline int snapshot(void *user, void **data, size_t *len)
{
    *len = cluster.snapshot_bytes;
    *data = memcpy(calloc(1, *len), ((struct shard *)user)->value, 8);
    return 0;
}

static inline int restore(void *user, const void *data, size_t len)
{
    struct shard *s = user;
    assert_int_equal(rguard_arena_reset(s->arena), 0);
    assert_int_equal(rguard_alloc(s->arena, 8, (void **)&s->value), 0);
    memcpy(s->value, len > 0 ? data : &len, 8);
    return 0;
}

static inline uint64_t digest(void *user)
{
    return *((struct shard *)user)->value;
}

static inline void close_shard(struct shard *s)
{
    if (s->arena != NULL) {
        rguard_arena_destroy(s->arena);
    }
    *s = (struct shard){0};
}

/* Empties @s, and returns the options @o with it as their engine. */
static inline struct rguard_replica_options with_shard(struct shard *s,
                                                       struct rguard_replica_options o)
{
    const struct rguard_arena_options memory = {
        .size = sizeof memory, .bytes = 1 << 16, .slots = RGUARD_SLOTS_GUARDED};
    close_shard(s);
    s->engine = (struct rguard_engine){.size = sizeof s->engine,
                                       .user = s,
                                       .apply = apply,
                                       .snapshot = snapshot,
                                       .restore = restore,
                                       .digest = digest,
                                       .arenas = &s->arena,
                                       .n_arenas = 1};
    assert_int_equal(rguard_arena_create(&memory, &s->arena), 0);
    restore(s, NULL, 0);
    o.engine = &s->engine;
    o.policy = RGUARD_POLICY_REWIND;
    o.snapshot_threshold = 16;
    o.snapshot_trailing = 2;
    return o;
}

/* ---- machines ---- */

static inline void run_beats(const struct test_node *m, unsigned n)
{
    const uint64_t last = m->host->beats + n;
    UNTIL(m->host->beats >= last);
}

static inline struct rguard_host_options host_options(struct test_node *m)
{
    struct rguard_host_options o = cluster_host_options(m);
    o.key_file = key;
    return o;
}

static inline void open_host(struct test_node *m)
{
    const struct rguard_host_options o = host_options(m);
    cluster_host_up(m, &o);
}

static inline void close_host(struct test_node *m)
{
    cluster_down(&cluster, (unsigned)(m - machines));
}

static inline struct shard *shard_of(const struct test_node *m, uint64_t g)
{
    return &shards[m - machines][g];
}

/* Starts the group o.group on @m. */
static inline void open_replica(struct test_node *m, struct rguard_replica_options o)
{
    o.host = m->host;
    cluster_start(m, &m->groups[o.group], with_shard(shard_of(m, o.group), o));
}

/* Starts the group @g on a founder, or has another host join it. */
static inline void open_group(struct test_node *m, uint64_t g)
{
    struct rguard_replica_options o = {.group = g, .peers = founders};
    o.n_peers = m < machines + FOUNDERS ? FOUNDERS : 0;
    o.join = o.n_peers == 0 ? machines[0].address : NULL;
    open_replica(m, o);
}

static inline void close_group(struct test_node *m, uint64_t g)
{
    cluster_stop(&cluster, &m->groups[g]);
}

/* ---- groups ---- */

static inline struct rguard_replica_info info(const struct test_node *m, uint64_t g)
{
    struct rguard_replica_info i = {.size = sizeof i};
    if (m->groups[g].rep != NULL) {
        rguard_replica_info(m->groups[g].rep, &i);
    }
    return i;
}

static inline struct test_node *leader(uint64_t g)
{
    for (struct test_node *m = machines; m < machines + HOSTS; m++) {
        if (!m->stands_still && info(m, g).role == RGUARD_ROLE_LEADER) {
            return m;
        }
    }
    return NULL;
}

static inline struct test_node *beside(const struct test_node *m, int n)
{
    return &machines[(m - machines + n) % FOUNDERS];
}

static inline void on_applied(void *user, int status, void *result, uint64_t index)
{
    (void)result, (void)index;
    *(int *)user = status;
}

static inline bool try_to_set(uint64_t g, uint64_t value)
{
    static int status;
    status = 1;
    const struct test_node *m = leader(g);
    if (m != NULL && rguard_propose(m->groups[g].rep, &value, 8, on_applied, &status) == 0) {
        UNTIL(status != 1);
    }
    return status == 0;
}

static inline bool all_quiesced(void)
{
    for (const struct test_node *m = machines; m < machines + HOSTS; m++) {
        struct rguard_host_info i = {.size = sizeof i};
        if (rguard_host_info(m->host, &i) != 0 || i.resting != i.groups) {
            return false;
        }
    }
    return true;
}

static inline void found(uint64_t groups)
{
    for (uint64_t i = 0; i < groups * FOUNDERS; i++) {
        open_group(&machines[i % FOUNDERS], i / FOUNDERS + 1);
    }
    UNTIL(all_quiesced());
}

static inline int set_up(void **state)
{
    (void)state;
    cluster_init_hosts(&cluster, HOSTS);
    cluster.election_ms = 200;
    cluster.heartbeat_ms = 20;
    cluster.snapshot_bytes = 8;
    snprintf(key, sizeof key, "%s/key", cluster.dir);
    assert_int_equal(rguard_keygen(key, NULL, 0), 0);
    for (struct test_node *m = machines; m < machines + HOSTS; m++) {
        open_host(m);
    }
    return 0;
}

static inline int tear_down(void **state)
{
    (void)state;
    unsetenv("RGUARD_TEST_OFF");
    cluster_destroy(&cluster);
    for (unsigned i = 0; i < HOSTS * (GROUPS + 1); i++) {
        close_shard(&shards[i / (GROUPS + 1)][i % (GROUPS + 1)]);
    }
    return 0;
}

#endif
