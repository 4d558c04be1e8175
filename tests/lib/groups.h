/* SPDX-License-Identifier: Apache-2.0 */
/* This fixture runs real multi-Raft hosts with TLS, in one process. Each has a loop of its own, so
 * that one can stall. */
#ifndef RGUARD_TEST_GROUPS_H
#define RGUARD_TEST_GROUPS_H

#include "guard/support/sanitizers.h"
#include "raftlog/multiraft/multiraft.h"

#include <arpa/inet.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cmocka.h>

#include "defaults.h"
#include "ports.h"
#include "raftlog/replica/replica.h"
#include "sh.h"

enum { HOSTS = 4, FOUNDERS = 3, GROUPS = 12, PATIENCE_S = 40 };

struct shard
{
    struct raft raft;
    struct rguard_engine engine;
    rguard_replica *rep;
    rguard_arena *arena;
    uint64_t *value;
    bool overruns;
};

static struct machine
{
    uv_loop_t loop;
    rguard_host *host;
    char dir[300], address[32];
    bool stands_still;
    struct shard shards[GROUPS + 1];
} machines[HOSTS];

static char top[256], key[300], why[256];
static struct rguard_peer founders[FOUNDERS];
static size_t snapshot_bytes;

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
    *len = snapshot_bytes;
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

/* ---- machines ---- */

static inline void run_loops(void)
{
    for (struct machine *m = machines; m < machines + HOSTS; m++) {
        if (!m->stands_still) {
            uv_run(&m->loop, UV_RUN_NOWAIT);
        }
    }
    usleep(200);
}

#define UNTIL(condition)                                                  \
    for (time_t end = time(NULL) + PATIENCE_S; !(condition); run_loops()) \
        if (time(NULL) > end)                                             \
    fail_msg("never: %s", #condition)

static inline void run_beats(const struct machine *m, unsigned n)
{
    const uint64_t last = m->host->beats + n;
    UNTIL(m->host->beats >= last);
}

/* The address has a free port, on a loopback address that no other process uses. */
static inline void make_address(char address[32])
{
    const struct in_addr host = {htonl(0x7f400000u + (unsigned)getpid())};
    snprintf(address, 32, "%s:%u", inet_ntoa(host), free_port());
}

static inline struct rguard_host_options host_options(struct machine *m)
{
    return (struct rguard_host_options){.size = sizeof(struct rguard_host_options),
                                        .defaults = fixture_defaults(),
                                        .loop = &m->loop,
                                        .dir = m->dir,
                                        .id = (uint64_t)(m - machines) + 1,
                                        .address = m->address,
                                        .election_ms = 200,
                                        .heartbeat_ms = 20,
                                        .max_entry_bytes = 4096,
                                        .wal_segment_bytes = 256 << 10,
                                        .key_file = key};
}

static inline void open_host(struct machine *m)
{
    const struct rguard_host_options o = host_options(m);
    assert_int_equal(rguard_host_open(&o, &m->host, why, sizeof why), 0);
}

static inline void say(void *user, int level, const char *line)
{
    (void)user;
    if (level == RGUARD_LOG_ERROR) {
        fprintf(stderr, "# %s\n", line);
    }
}

static inline int try_to_open(struct shard *s, struct rguard_replica_options o)
{
    const struct rguard_arena_options memory = {
        .size = sizeof memory, .bytes = 1 << 16, .slots = RGUARD_SLOTS_GUARDED};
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
    o.size = sizeof o;
    o.log = say;
    o.raft = &s->raft;
    o.engine = &s->engine;
    o.policy = RGUARD_POLICY_REWIND;
    o.snapshot_threshold = 16;
    o.snapshot_trailing = 2;
    int rv = rguard_replica_open(&o, &s->rep, why, sizeof why);
    return rv != 0 ? rv : rguard_replica_start(s->rep, why, sizeof why);
}

static inline void open_replica(struct shard *s, struct rguard_replica_options o)
{
    if (try_to_open(s, o) != 0) {
        fail_msg("%s", why);
    }
}

static inline void open_group(struct machine *m, uint64_t g)
{
    struct rguard_replica_options o = {.host = m->host, .group = g, .peers = founders};
    o.n_peers = m < machines + FOUNDERS ? FOUNDERS : 0;
    o.join = o.n_peers == 0 ? machines[0].address : NULL;
    open_replica(&m->shards[g], o);
}

static inline void on_closed(void *user)
{
    struct shard *s = user;
    rguard_arena_destroy(s->arena);
    s->rep = NULL;
}

static inline void close_replica(struct shard *s)
{
    rguard_replica_close(s->rep, on_closed, s);
    UNTIL(s->rep == NULL);
}

static inline void close_host(struct machine *m)
{
    for (struct shard *s = m->shards; s <= m->shards + GROUPS; s++) {
        if (s->rep != NULL) {
            rguard_replica_close(s->rep, on_closed, s);
        }
    }
    UNTIL(rguard_host_close(m->host, NULL, NULL) == 0);
    UNTIL(!uv_loop_alive(&m->loop));
}

/* ---- groups ---- */

static inline struct rguard_replica_info info(const struct machine *m, uint64_t g)
{
    struct rguard_replica_info i = {.size = sizeof i};
    if (m->shards[g].rep != NULL) {
        rguard_replica_info(m->shards[g].rep, &i);
    }
    return i;
}

static inline struct machine *leader(uint64_t g)
{
    for (struct machine *m = machines; m < machines + HOSTS; m++) {
        if (!m->stands_still && info(m, g).role == RGUARD_ROLE_LEADER) {
            return m;
        }
    }
    return NULL;
}

static inline struct machine *beside(const struct machine *m, int n)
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
    const struct machine *m = leader(g);
    if (m != NULL && rguard_propose(m->shards[g].rep, &value, 8, on_applied, &status) == 0) {
        UNTIL(status != 1);
    }
    return status == 0;
}

static inline bool all_quiesced(void)
{
    for (const struct machine *m = machines; m < machines + HOSTS; m++) {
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
    memset(machines, 0, sizeof machines);
    snapshot_bytes = 8;
    sh_make_dir(top, sizeof top);
    snprintf(key, sizeof key, "%s/key", top);
    assert_int_equal(rguard_keygen(key, NULL, 0), 0);
    for (unsigned i = 0; i < HOSTS; i++) {
        struct machine *m = &machines[i];
        snprintf(m->dir, sizeof m->dir, "%s/%u", top, i);
        mkdir(m->dir, 0700);
        make_address(m->address);
        uv_loop_init(&m->loop);
        open_host(m);
    }
    for (unsigned i = 0; i < FOUNDERS; i++) {
        founders[i] = (struct rguard_peer){i + 1, machines[i].address};
    }
    return 0;
}

static inline int tear_down(void **state)
{
    (void)state;
    unsetenv("RGUARD_TEST_OFF");
    for (struct machine *m = machines; m < machines + HOSTS; m++) {
        m->stands_still = false;
        close_host(m);
        m->stands_still = true;
        assert_int_equal(uv_loop_close(&m->loop), 0);
    }
    return sh_remove_dir(top);
}

#endif
