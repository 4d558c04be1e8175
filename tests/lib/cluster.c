/* SPDX-License-Identifier: Apache-2.0 */
#include "cluster.h"

#include <glob.h>
#include <poll.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include <cmocka.h>

#include <raftguard/failpoint.h>

#include "ports.h"
#include "raftlog/replica/replica.h"
#include "sh.h"

#define SCRATCH   64u
#define NS_PER_MS UINT64_C(1000000)
/* A turn of the loops waits at most TICK_MS for an event, and counts as at most LONGEST_TURN_MS. */
#define TICK_MS         2
#define LONGEST_TURN_MS 50u

struct test_state
{
    uint64_t count, sum, digest;
};

/* ---- engine ---------------------------------------------------------------------------------- */

static int engine_apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    struct test_engine *e = user;
    uint64_t value;
    void *extra;
    (void)index;
    if (len < sizeof value) {
        return -EINVAL;
    }
    memcpy(&value, cmd, sizeof value);
    rguard_touch(e->state, sizeof *e->state);
    e->state->count++;
    e->state->sum += value;
    e->state->digest = (e->state->digest ^ value) * 0x100000001b3u + e->state->count;
    rguard_touch(e->scratch, SCRATCH);
    memset(e->scratch, (int)(value & 0xff), SCRATCH);
    if (rguard_alloc(e->arenas[0], 32, &extra) != 0) {
        return -ENOMEM;
    }
    if (RGUARD_FP_MUTATE("test/apply", "the scratch slot inside apply", RGUARD_FP_CAN_DOUBLE_FREE,
                         e->scratch, SCRATCH) == RGUARD_FP_DOUBLE_FREE) {
        rguard_free(e->arenas[0], extra);
    }
    rguard_free(e->arenas[0], extra);
    *result = &e->state->count;
    return 0;
}

static int engine_snapshot(void *user, void **data, size_t *len)
{
    struct test_engine *e = user;
    *data = calloc(1, sizeof *e->state + e->ballast);
    if (*data == NULL) {
        return -ENOMEM;
    }
    memcpy(*data, e->state, sizeof *e->state);
    *len = sizeof *e->state + e->ballast;
    return 0;
}

static int engine_freeze(void *user, size_t *len)
{
    struct test_engine *e = user;
    void *data;
    assert_null(e->frozen);
    int rv = engine_snapshot(e, &data, len);
    e->frozen = data;
    e->frozen_read = 0;
    return rv;
}

static int engine_read_frozen(void *user, void *buf, size_t len)
{
    struct test_engine *e = user;
    memcpy(buf, e->frozen + e->frozen_read, len);
    e->frozen_read += len;
    return RGUARD_FP_IF("test/slice", "the engine finds damage in a slice") ? RGUARD_ECHECKSUM : 0;
}

static void engine_thaw(void *user)
{
    struct test_engine *e = user;
    assert_non_null(e->frozen);
    free(e->frozen);
    e->frozen = NULL;
}

static int engine_restore(void *user, const void *data, size_t len)
{
    struct test_engine *e = user;
    assert_null(e->frozen);
    if (data != NULL && len != sizeof *e->state + e->ballast) {
        return -EINVAL;
    }
    memset(e->state, 0, sizeof *e->state);
    if (data != NULL) {
        memcpy(e->state, data, sizeof *e->state);
    }
    e->restored++;
    return 0;
}

static uint64_t engine_digest(void *user)
{
    struct test_engine *e = user;
    return e->state->digest;
}

static void engine_open(struct test_engine *e)
{
    struct rguard_arena_options packed = {
        .size = sizeof packed, .name = "test.state", .bytes = 1 << 20};
    struct rguard_arena_options guarded = {.size = sizeof guarded,
                                           .name = "test.scratch",
                                           .bytes = 1 << 20,
                                           .slots = RGUARD_SLOTS_GUARDED};
    void *p;
    memset(e, 0, sizeof *e);
    assert_int_equal(rguard_arena_create(&packed, &e->arenas[0]), 0);
    assert_int_equal(rguard_arena_create(&guarded, &e->arenas[1]), 0);
    assert_int_equal(rguard_alloc(e->arenas[0], sizeof *e->state, &p), 0);
    e->state = memset(p, 0, sizeof *e->state);
    assert_int_equal(rguard_alloc(e->arenas[1], SCRATCH, &p), 0);
    e->scratch = memset(p, 0, SCRATCH);
    e->engine = (struct rguard_engine){.size = sizeof e->engine,
                                       .user = e,
                                       .apply = engine_apply,
                                       .snapshot = engine_snapshot,
                                       .restore = engine_restore,
                                       .digest = engine_digest,
                                       .arenas = e->arenas,
                                       .n_arenas = 2};
}

static void engine_close(struct test_engine *e)
{
    rguard_arena_destroy(e->arenas[0]);
    rguard_arena_destroy(e->arenas[1]);
}

/* ---- starting -------------------------------------------------------------------------------- */

static unsigned id_of(const struct test_node *node)
{
    return (unsigned)(node - node->cluster->nodes) + 1;
}

/* An error is always printed. It may be the only word on why a replica ends the process, which it does
 * by abort(), so that cmocka reports nothing. */
static void on_log(void *user, int level, const char *line)
{
    struct test_node *node = user;
    if (node->cluster->verbose || level >= RGUARD_LOG_ERROR) {
        fprintf(stderr, "# node %u: %s\n", id_of(node), line);
    }
}

/* Returns the folder for a cluster's directory. A container's /dev/shm is often too small. */
static const char *parent_dir(void)
{
    const uint64_t enough_bytes = UINT64_C(4) << 30;
    struct statvfs fs;
    if (getenv("TMPDIR") != NULL) {
        return getenv("TMPDIR");
    }
    const bool has_room =
        statvfs("/dev/shm", &fs) == 0 && fs.f_bavail * fs.f_frsize >= enough_bytes;
    return has_room && access("/dev/shm", W_OK) == 0 ? "/dev/shm" : "/tmp";
}

void cluster_new_loop(struct cluster *c)
{
    assert_int_equal(uv_loop_init(&c->loop), 0);
    assert_int_equal(uv_timer_init(&c->loop, &c->tick), 0);
}

void cluster_init(struct cluster *c, unsigned n)
{
    memset(c, 0, sizeof *c);
    c->n = n;
    c->election_ms = 150;
    c->heartbeat_ms = 15;
    c->verbose = getenv("RGUARD_TEST_VERBOSE") != NULL;
    cluster_new_loop(c);
    snprintf(c->dir, sizeof c->dir, "%.60s/rguard-XXXXXX", parent_dir());
    assert_non_null(mkdtemp(c->dir));
    for (unsigned i = 0; i < n; i++) {
        struct test_node *node = &c->nodes[i];
        node->cluster = c;
        snprintf(node->address, sizeof node->address, "127.0.0.1:%u", free_port());
        snprintf(node->dir, sizeof node->dir, "%s/%u", c->dir, i + 1);
        c->peers[i] = (struct rguard_peer){i + 1, node->address};
        assert_int_equal(mkdir(node->dir, 0777), 0);
    }
}

void cluster_init_hosts(struct cluster *c, unsigned n)
{
    cluster_init(c, n);
    c->has_hosts = true;
    for (unsigned i = 0; i < n; i++) {
        assert_int_equal(uv_loop_init(&c->nodes[i].loop), 0);
    }
}

/* Opens and starts a replica, and returns the first error. */
static int start(struct test_node *node, const struct rguard_replica_options *o,
                 rguard_replica **rep)
{
    struct cluster *c = node->cluster;
    const int rv = rguard_replica_open(o, rep, c->why, sizeof c->why);
    if (rv != 0) {
        return rv;
    }
    /* A node's own replica runs as in a program without o.raft. The others run as with it. */
    (*rep)->node.env.always_stages = rep == &node->rep;
    (*rep)->node.env.log_budget = c->log_budget;
    (*rep)->node.env.log_memory = c->log_memory;
    return rguard_replica_start(*rep, c->why, sizeof c->why);
}

static void assert_started(const struct test_node *node, int rv)
{
    if (rv != 0) {
        fail_msg("start of node %u: %d %s", id_of(node), rv, node->cluster->why);
    }
}

static void on_removed(void *user)
{
    struct test_node *node = user;
    node->removals++;
}

void cluster_up(struct cluster *c, unsigned i)
{
    struct test_node *node = &c->nodes[i];
    engine_open(&node->engine);
    node->engine.ballast = c->snapshot_bytes;
    if (c->slices) {
        node->engine.engine.freeze = engine_freeze;
        node->engine.engine.read_frozen = engine_read_frozen;
        node->engine.engine.thaw = engine_thaw;
    }
    struct rguard_replica_options o = {.size = sizeof o,
                                       .raft = &node->raft,
                                       .loop = &c->loop,
                                       .dir = node->dir,
                                       .id = i + 1,
                                       .address = node->address,
                                       .peers = c->peers,
                                       .n_peers = node->join != NULL ? 0 : c->n - c->spare,
                                       .join = node->join,
                                       .removed = on_removed,
                                       .engine = &node->engine.engine,
                                       .election_ms = c->election_ms,
                                       .heartbeat_ms = c->heartbeat_ms,
                                       .snapshot_threshold = c->snapshot_threshold,
                                       .snapshot_trailing = c->snapshot_trailing,
                                       .policy = RGUARD_POLICY_REWIND,
                                       .log = on_log,
                                       .log_user = node};
    if (c->prepare != NULL) {
        c->prepare(node, &o);
    }
    assert_started(node, start(node, &o, &node->rep));
    node->up = true;
}

struct rguard_host_options cluster_host_options(struct test_node *node)
{
    return (struct rguard_host_options){.size = sizeof(struct rguard_host_options),
                                        .loop = &node->loop,
                                        .dir = node->dir,
                                        .id = id_of(node),
                                        .address = node->address,
                                        .election_ms = node->cluster->election_ms,
                                        .heartbeat_ms = node->cluster->heartbeat_ms,
                                        .max_entry_bytes = 4096,
                                        .wal_segment_bytes = 256 << 10};
}

void cluster_host_up(struct test_node *node, const struct rguard_host_options *o)
{
    struct cluster *c = node->cluster;
    assert_started(node, rguard_host_open(o, &node->host, c->why, sizeof c->why));
}

int cluster_try_start(struct test_node *node, struct test_replica *r,
                      struct rguard_replica_options o)
{
    o.size = sizeof o;
    o.raft = &r->raft;
    o.log = on_log;
    o.log_user = node;
    return start(node, &o, &r->rep);
}

void cluster_start(struct test_node *node, struct test_replica *r, struct rguard_replica_options o)
{
    assert_started(node, cluster_try_start(node, r, o));
}

/* ---- stopping -------------------------------------------------------------------------------- */

static void on_node_closed(void *user)
{
    struct test_node *node = user;
    node->up = false;
    node->rep = NULL;
    engine_close(&node->engine);
}

static void on_replica_closed(void *user)
{
    struct test_replica *r = user;
    r->rep = NULL;
}

static void on_host_closed(void *user)
{
    struct test_node *node = user;
    node->host = NULL;
}

void cluster_stop(struct cluster *c, struct test_replica *r)
{
    rguard_replica_close(r->rep, on_replica_closed, r);
    AWAIT(c, r->rep == NULL);
}

static void host_down(struct cluster *c, struct test_node *node)
{
    node->stands_still = false;
    for (struct test_replica *r = node->groups; r <= node->groups + CLUSTER_GROUPS; r++) {
        if (r->rep != NULL) {
            rguard_replica_close(r->rep, on_replica_closed, r);
        }
    }
    AWAIT(c, rguard_host_close(node->host, on_host_closed, node) == 0);
    AWAIT(c, node->host == NULL && !uv_loop_alive(&node->loop));
}

void cluster_down(struct cluster *c, unsigned i)
{
    struct test_node *node = &c->nodes[i];
    if (node->up) {
        rguard_replica_close(node->rep, on_node_closed, node);
        AWAIT(c, !node->up);
    }
    if (node->host != NULL) {
        host_down(c, node);
    }
}

void cluster_destroy(struct cluster *c)
{
    for (unsigned i = 0; i < c->n; i++) {
        if (c->nodes[i].up) {
            /* A leader that closes would wait for a successor for half an election timeout. */
            c->nodes[i].rep->node.opt.election_ms = 2;
        }
        cluster_down(c, i);
    }
    for (unsigned i = 0; c->has_hosts && i < c->n; i++) {
        assert_int_equal(uv_loop_close(&c->nodes[i].loop), 0);
    }
    uv_close((uv_handle_t *)&c->tick, NULL);
    uv_run(&c->loop, UV_RUN_DEFAULT);
    assert_int_equal(uv_loop_close(&c->loop), 0);
    assert_int_equal(sh_remove_dir(c->dir), 0);
}

/* ---- running and waiting --------------------------------------------------------------------- */

static void on_tick(uv_timer_t *tick)
{
    (void)tick;
}

static void turn_shared_loop(struct cluster *c, int wait_ms)
{
    uv_timer_start(&c->tick, on_tick, (uint64_t)wait_ms, (uint64_t)wait_ms);
    uv_run(&c->loop, wait_ms > 0 ? UV_RUN_ONCE : UV_RUN_NOWAIT);
    uv_timer_stop(&c->tick);
}

/* No loop may wait by itself, since another may have work. So this waits for them all at once. */
static void turn_host_loops(struct cluster *c, int wait_ms)
{
    struct pollfd fds[CLUSTER_MAX];
    nfds_t n_fds = 0;
    for (struct test_node *node = c->nodes; node < c->nodes + c->n; node++) {
        if (!node->stands_still && uv_loop_alive(&node->loop)) {
            uv_update_time(&node->loop);
            const int due_ms = uv_backend_timeout(&node->loop);
            wait_ms = due_ms >= 0 && due_ms < wait_ms ? due_ms : wait_ms;
            fds[n_fds++] = (struct pollfd){.fd = uv_backend_fd(&node->loop), .events = POLLIN};
        }
    }
    (void)poll(fds, n_fds, wait_ms);
    for (struct test_node *node = c->nodes; node < c->nodes + c->n; node++) {
        if (!node->stands_still) {
            uv_run(&node->loop, UV_RUN_NOWAIT);
        }
    }
}

static uint64_t turn(struct cluster *c, int wait_ms)
{
    const uint64_t began_ns = uv_hrtime(), longest_ns = LONGEST_TURN_MS * NS_PER_MS;
    if (c->has_hosts) {
        turn_host_loops(c, wait_ms);
    } else {
        turn_shared_loop(c, wait_ms);
    }
    const uint64_t took_ns = uv_hrtime() - began_ns;
    return took_ns < longest_ns ? took_ns : longest_ns;
}

uint64_t cluster_turn(struct cluster *c)
{
    return turn(c, TICK_MS);
}

bool cluster_until(struct cluster *c, bool (*done)(struct cluster *), unsigned ms)
{
    for (uint64_t waited_ns = 0; !done(c); waited_ns += cluster_turn(c)) {
        if (waited_ns > ms * NS_PER_MS) {
            return false;
        }
    }
    return true;
}

void cluster_run(struct cluster *c, unsigned ms)
{
    for (uint64_t ran_ns = 0; ran_ns < ms * NS_PER_MS;) {
        ran_ns += cluster_turn(c);
    }
    (void)turn(c, 0);
}

/* ---- the replicas of cluster_up() ------------------------------------------------------------ */

void cluster_campaign(struct cluster *c, unsigned i)
{
    rguard_replica *rep = c->nodes[i].rep;
    rguard__loop_step_begin(rep);
    if (rguard__role(rep->raft) == RAFT_CANDIDATE) {
        rguard__campaign_again(&rep->libraft);
    } else {
        rguard__campaign_after(&rep->libraft, 0);
        rguard__tick(rep, true);
    }
    rguard__loop_step_end(rep);
}

/* A campaign fails while the others are still starting. The pause grows, so that on a slow machine
 * the next campaign does not cut each one short. */
void cluster_elect(struct cluster *c, unsigned i)
{
    for (unsigned pause_ms = 20; !cluster_until(c, cluster_has_leader, pause_ms); pause_ms *= 2) {
        assert_true(pause_ms < CLUSTER_PATIENCE_MS);
        /* An empty node first asks its peers whether there is a cluster. */
        if (rguard__has_started(&c->nodes[i].rep->node)) {
            cluster_campaign(c, i);
        }
    }
}

void cluster_found(struct cluster *c)
{
    const unsigned founders = c->n - c->spare;
    for (unsigned i = 0; i < founders; i++) {
        cluster_up(c, i);
    }
    for (unsigned i = 0; i < founders; i++) {
        AWAIT(c, cluster_info(c, i).last_index > 0);
    }
    cluster_elect(c, 0);
    AWAIT(c, cluster_has_converged(c) && cluster_info(c, 0).cluster != 0);
}

struct rguard_replica_info cluster_info(struct cluster *c, unsigned i)
{
    struct rguard_replica_info info = {.size = sizeof info};
    assert_int_equal(rguard_replica_info(c->nodes[i].rep, &info), 0);
    return info;
}

int cluster_leader(struct cluster *c)
{
    int found = -1;
    uint64_t term = 0;
    for (unsigned i = 0; i < c->n; i++) {
        if (!c->nodes[i].up) {
            continue;
        }
        struct rguard_replica_info info = cluster_info(c, i);
        if (info.role == RGUARD_ROLE_LEADER && info.term > term) {
            found = (int)i;
            term = info.term;
        }
    }
    return found;
}

bool cluster_has_leader(struct cluster *c)
{
    return cluster_leader(c) >= 0;
}

unsigned cluster_await_leader(struct cluster *c)
{
    AWAIT(c, cluster_has_leader(c));
    return (unsigned)cluster_leader(c);
}

void cluster_snapshot_now(rguard_replica *rep)
{
    rguard__loop_step_begin(rep);
    rguard__snapshot_want(&rep->schedule, &rep->node, RGUARD_SNAPSHOT_UNUSABLE);
    rep->turn.step = RGUARD_TURN_TAKES;
    rguard__schedule_process(rep);
    rguard__turn_forgo(rep);
    rguard__snapshot_withdraw(&rep->schedule, RGUARD_SNAPSHOT_UNUSABLE);
    rguard__loop_step_end(rep);
}

bool cluster_alike(struct cluster *c)
{
    struct rguard_replica_info first = {0};
    for (unsigned i = 0; i < c->n; i++) {
        if (!c->nodes[i].up) {
            continue;
        }
        struct rguard_replica_info info = cluster_info(c, i);
        if (first.size == 0) {
            first = info;
        }
        if (info.applied_index != first.applied_index || info.digest != first.digest ||
            info.applied_index != info.last_index || info.ladder != RGUARD_LADDER_SERVING) {
            return false;
        }
    }
    return true;
}

struct batch
{
    unsigned answered, acked;
};

static void on_applied(void *user, int status, void *result, uint64_t index)
{
    struct batch *b = user;
    (void)result;
    (void)index;
    b->answered++;
    b->acked += status == 0;
}

unsigned cluster_propose(struct cluster *c, unsigned i, unsigned n, uint64_t value,
                         rguard_propose_cb cb, void *user)
{
    size_t len = c->command_bytes > sizeof value ? c->command_bytes : sizeof value;
    uint8_t *cmd = calloc(1, len);
    unsigned accepted = 0;
    assert_non_null(cmd);
    memcpy(cmd, &value, sizeof value);
    for (unsigned k = 0; k < n; k++) {
        accepted += rguard_propose(c->nodes[i].rep, cmd, len, cb, user) == 0;
    }
    free(cmd);
    return accepted;
}

unsigned cluster_write(struct cluster *c, unsigned n, uint64_t value)
{
    struct batch b = {0};
    int leader = cluster_leader(c);
    if (leader < 0) {
        return 0;
    }
    unsigned accepted = cluster_propose(c, (unsigned)leader, n, value, on_applied, &b);
    AWAIT(c, b.answered == accepted);
    c->acked += b.acked;
    c->lost += accepted - b.acked;
    return b.acked;
}

void cluster_commit(struct cluster *c, unsigned n, uint64_t value)
{
    for (unsigned tries = 0; n > 0; tries++) {
        assert_true(tries < CLUSTER_TRIES);
        cluster_run(c, tries > 0 ? c->heartbeat_ms : 0);
        (void)cluster_await_leader(c);
        n -= cluster_write(c, n, value);
    }
}

static bool all_have_two_snapshots(struct cluster *c)
{
    for (unsigned i = 0; i < c->n; i++) {
        char pattern[160];
        glob_t found = {0};
        snprintf(pattern, sizeof pattern, "%s/snapshot-*", c->nodes[i].dir);
        const bool has_two = glob(pattern, 0, NULL, &found) == 0 && found.gl_pathc >= 2;
        globfree(&found);
        if (c->nodes[i].up && !has_two) {
            return false;
        }
    }
    return true;
}

void cluster_commit_snapshots(struct cluster *c, uint64_t value)
{
    assert_true(c->snapshot_threshold > 0);
    const unsigned pause_ms = 50;
    for (unsigned tries = 0; !cluster_until(c, all_have_two_snapshots, pause_ms); tries++) {
        assert_true(tries < CLUSTER_PATIENCE_MS / pause_ms);
        cluster_commit(c, c->snapshot_threshold, value);
    }
}

bool cluster_has_converged(struct cluster *c)
{
    return cluster_has_leader(c) && cluster_alike(c);
}
