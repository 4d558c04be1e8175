/* SPDX-License-Identifier: Apache-2.0 */
/* A snapshot from a view on the leader to load() on a follower, among real replicas. The test holds
 * the transfer at a byte of its choice, and then has something go wrong. */
#include <errno.h>
#include <fcntl.h>
#include <glob.h>

#include "cluster.h"
#include "shell.h"
#include "unit.h"

#include <raftguard/backup.h>
#include <raftguard/failpoint.h>

#define STATE 24u /* bytes of the engine's */
#define WORDS 300000u
#define BYTES (STATE + WORDS * sizeof(uint32_t))
#define CHUNK 20000u
#define EVERY 20u /* entries, a snapshot */

static struct cluster c;
static const unsigned leader = 0, away = 2;
static const struct rguard_channel_ops *real;
static struct rguard_channel_ops watched;

static struct
{
    bool files, refuses;
    uint64_t hold_at, lose_at; /* chunks from there on cannot be sent; the one there is lost */
    uint64_t sent;             /* bytes in chunks */
    unsigned refusals, begun, ended;
    struct rguard_load last;
    char failure[RGUARD_EVENT_BYTES]; /* This is the last event about a failed snapshot. */
    atomic_bool loads_wait, views_wait, waiting;
} t;

/* ---- the engine ------------------------------------------------------------------------------ */

static int view_open(void *user, uint64_t index, void **view)
{
    const struct test_engine *e = user;
    (void)index;
    *view = memcpy(malloc(STATE), e->state, STATE);
    return 0;
}

/* It overlooks every error. */
static int view_write(void *user, void *view, rguard_stream *out)
{
    (void)user;
    while (t.views_wait && rguard_stream_write(out, NULL, 0) == 0) {
        t.waiting = true;
        usleep(1000);
    }
    (void)rguard_stream_write(out, view, STATE);
    for (uint32_t i = 0; i < WORDS; i++) {
        (void)rguard_stream_write(out, &i, sizeof i);
    }
    return 0;
}

static int open_in(const char *dir, const char *name, int flags)
{
    char path[256];
    snprintf(path, sizeof path, "%s/%s", dir, name);
    return open(path, flags | O_CLOEXEC, 0600);
}

static int view_files(void *user, void *view, const char *dir)
{
    (void)user;
    int fd = open_in(dir, "state", O_WRONLY | O_CREAT | O_EXCL);
    ssize_t n = pwrite(fd, view, STATE, WORDS);
    close(fd);
    return n == STATE ? close(open_in(dir, "empty", O_WRONLY | O_CREAT)) : -EIO;
}

static void view_close(void *user, void *view)
{
    (void)user;
    free(view);
}

static int load_begin(void *user, const struct rguard_load *what)
{
    (void)user;
    t.last = *what;
    ++*(t.refuses ? &t.refusals : &t.begun);
    return t.refuses ? RGUARD_EREFUSED : 0;
}

static int read_files(const char *dir, void *state)
{
    int fd = open_in(dir, "state", O_RDONLY);
    ssize_t n = pread(fd, state, STATE, WORDS);
    close(fd);
    return n == STATE ? close(open_in(dir, "empty", O_RDONLY)) : -EIO;
}

static int digest_files(void *user, const struct rguard_load *what, uint64_t *digest)
{
    uint64_t saved[STATE / sizeof(uint64_t)] = {};
    (void)user;
    const int rv = read_files(what->dir, saved);
    *digest = saved[2]; /* The state ends with its digest. */
    return rv;
}

static int load(void *user, const struct rguard_load *what)
{
    struct test_engine *e = user;
    if (what->dir != NULL) {
        return read_files(what->dir, e->state);
    }
    while (t.loads_wait && rguard_stream_read(what->stream, NULL, 0) == 0) {
        t.waiting = true;
        usleep(1000);
    }
    int rv = rguard_stream_read(what->stream, e->state, STATE);
    for (uint32_t i = 0, word = 0; i < WORDS && rv == 0; i++) {
        rv = rguard_stream_read(what->stream, &word, sizeof word) != 0 || word != i ? -EIO : 0;
    }
    return rv;
}

static void load_end(void *user, int status)
{
    (void)user;
    (void)status;
    t.ended++;
}

static void prepare(struct test_node *node, struct rguard_replica_options *o)
{
    struct rguard_engine *e = &node->engine.engine;
    e->snapshot = NULL;
    e->restore = NULL;
    e->view_open = view_open;
    e->view_write = t.files ? NULL : view_write;
    e->view_files = t.files ? view_files : NULL;
    e->digest_snapshot = t.files ? digest_files : NULL;
    e->view_close = view_close;
    e->load_begin = load_begin;
    e->load = load;
    e->load_end = load_end;
    o->wal_segment_bytes = 1u << 20;
    o->max_entry_bytes = 4096;
    o->election_ms = o->id == leader + 1 ? 150 : 60000;
}

/* ---- the cluster ----------------------------------------------------------------------------- */

static rguard_replica *rep(unsigned i)
{
    return c.nodes[i].rep;
}

static int watch_send(struct rguard_channel *ch, uint64_t peer, uint16_t type,
                      const struct iovec *iov, int n, rguard_channel_sent sent, void *user)
{
    if (type == RGUARD_FRAME_PART) {
        const uint64_t at = rguard__get64((const uint8_t *)iov[0].iov_base + 32);
        if (at >= t.hold_at) {
            return -ENOTCONN;
        }
        if (at >= t.lose_at) {
            t.lose_at = UINT64_MAX;
            return 0;
        }
        t.sent += iov[1].iov_len;
    }
    return real->send(ch, peer, type, iov, n, sent, user);
}

static void up(unsigned i)
{
    cluster_up(&c, i);
    real = rep(i)->node.net;
    watched = *real;
    watched.send = watch_send;
    rep(i)->node.net = &watched;
    rep(i)->node.env.chunk_bytes = CHUNK;
}

static void next_snapshot(void)
{
    const uint64_t before = rguard__snapshot_index(rep(leader)->raft);
    assert_int_equal(cluster_write(&c, EVERY, 7), EVERY);
    AWAIT(&c, rguard__snapshot_index(rep(leader)->raft) > before &&
                  !rguard__stores_snapshot(rep(leader)->raft));
}

/* Tells whether the intended node leads. It hands over if it stalls during the setup, and the lead is
 * then asked back. */
static bool has_intended_leader(void)
{
    const struct rguard_change lead = {sizeof lead, RGUARD_CHANGE_LEAD, leader + 1, 0, NULL};
    const int present = cluster_leader(&c);
    if (present >= 0 && present != (int)leader) {
        (void)rguard_members_change(rep((unsigned)present), &lead, NULL, NULL, NULL, 0);
    }
    return present == (int)leader;
}

/* One member is down, and the log has left it behind. However slow the machine, the leader
 * stays. */
static int setup(void **state)
{
    memset(&t, 0, sizeof t);
    t.files = *state != NULL;
    t.hold_at = t.lose_at = UINT64_MAX;
    cluster_init(&c, 3);
    c.prepare = prepare;
    c.snapshot_threshold = EVERY;
    c.snapshot_trailing = 2;
    for (unsigned i = 0; i < c.n; i++) {
        up(i);
    }
    AWAIT(&c, cluster_has_converged(&c) && cluster_info(&c, away).cluster != 0 &&
                  has_intended_leader());
    raft_set_election_timeout(rep(leader)->raft, 60000);
    rep(leader)->node.opt.election_ms = 60000;
    cluster_down(&c, away);
    switch_off("log_for_peers");
    next_snapshot();
    next_snapshot();
    switch_on();
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    switch_on();
    for (unsigned i = 0; i < c.n; i++) {
        if (c.nodes[i].up) {
            rep(i)->node.opt.election_ms = 2; /* nobody waits for a successor */
        }
    }
    cluster_destroy(&c);
    return t.begun != t.ended;
}

static void come_back(void)
{
    up(away);
    rep(away)->node.opt.election_ms = 150; /* the pause after a failure */
}

static void hold_half_way(void)
{
    t.hold_at = BYTES / 2;
    come_back();
    AWAIT(&c, t.sent >= t.hold_at);
}

static void finish(void)
{
    t.hold_at = UINT64_MAX;
    AWAIT(&c, cluster_has_converged(&c));
    AWAIT(&c, rep(leader)->transfers.senders == NULL && rep(away)->transfers.receiver == NULL);
}

/* How many there are, and the @last one. */
static size_t files(unsigned i, const char *pattern, char last[256])
{
    glob_t g;
    snprintf(last, 256, "%s/%s", c.nodes[i].dir, pattern);
    if (glob(last, 0, NULL, &g) != 0) {
        return 0;
    }
    const size_t n = g.gl_pathc;
    snprintf(last, 256, "%s", g.gl_pathv[n - 1]);
    globfree(&g);
    return n;
}

static int nothing(void *user)
{
    (void)user;
    return 0;
}

static void damage_state(unsigned i)
{
    struct rguard_violation v = {.kind = RGUARD_V_VALUE, .class_ = RGUARD_CLASS_IMPRECISE};
    rguard__contain_damage(rep(i), &v);
    rguard__loop_step(rep(i));
}

/* ---- tests ----------------------------------------------------------------------------------- */

TEST_WITH(test_load_at_start_from_the_leader_and_for_a_reload, setup, teardown)
{
    come_back();
    finish();
    assert_int_equal(t.last.reason, RGUARD_LOAD_LEADER);
    assert_int_equal(t.last.index, rguard__snapshot_index(rep(leader)->raft));
    assert_int_equal(t.last.bytes, t.sent);
    cluster_down(&c, away);
    come_back();
    assert_int_equal(t.last.reason, RGUARD_LOAD_START);
    finish();
    damage_state(away);
    assert_int_equal(t.last.reason, RGUARD_LOAD_REPAIR);
    finish();
}

static int setup_files(void **state)
{
    *state = &t;
    return setup(state);
}

/* The backup has to keep the snapshot's form. */
TEST_WITH(test_files, setup_files, teardown)
{
    char path[256];
    test_load_at_start_from_the_leader_and_for_a_reload(state);
    assert_int_equal(files(away, "tmp-files", path), 0);
    const uint64_t digest = cluster_info(&c, leader).digest;
    snprintf(path, sizeof path, "%s/backup", c.dir);
    assert_int_equal(rguard_backup_save(c.nodes[leader].dir, path, NULL, NULL, 0), 0);
    rep(leader)->node.opt.election_ms = 2;
    for (unsigned i = c.n; i-- > 0;) {
        cluster_down(&c, i);
    }
    c.n = 1;
    strcat(c.nodes[0].dir, "-restored");
    const struct rguard_restore to = {sizeof to, c.nodes[0].dir, 1, c.peers, 1, 0, 0};
    assert_int_equal(rguard_backup_restore(path, &to, NULL, NULL, 0), 0);
    up(0);
    AWAIT(&c, cluster_info(&c, 0).digest == digest);
}

TEST_WITH(test_resumes, setup, teardown)
{
    hold_half_way();
    real->forget(rep(leader)->node.channel, away + 1);
    assert_int_equal(real->peer(rep(leader)->node.channel, away + 1, c.nodes[away].address), 0);
    t.lose_at = BYTES * 3 / 4;
    finish();
    assert_in_range(t.sent, BYTES, BYTES + 2 * RGUARD_WINDOW_CHUNKS * CHUNK);
}

TEST_WITH(test_outlives_newer_snapshots, setup, teardown)
{
    char path[256];
    hold_half_way();
    for (int i = 0; i < 3; i++) {
        next_snapshot();
    }
    assert_int_equal(files(leader, "snapshot-*", path), 3); /* the newest two, and that one */
    finish();
    assert_int_equal(t.sent, BYTES);
    next_snapshot();
    assert_int_equal(files(leader, "snapshot-*", path), 2);
}

TEST_WITH(test_damaged_chunk, setup, teardown)
{
    assert_int_equal(rguard_fp_set("raftlog/snapshot.chunk", "1*bitflip(3)", NULL), 0);
    come_back();
    finish();
    assert_in_range(t.sent, BYTES + 1, BYTES + RGUARD_WINDOW_CHUNKS * CHUNK);
}

/* Without the chunk's own checksum, that of the whole finds it, and all is sent again. */
TEST_WITH(test_damaged_chunk_unchecked, setup, teardown)
{
    switch_off("chunk_crc");
    assert_int_equal(rguard_fp_set("raftlog/snapshot.chunk", "1*bitflip(3)", NULL), 0);
    come_back();
    finish();
    assert_int_equal(t.sent, 2 * BYTES);
    assert_int_equal(t.begun, 1);
}

static void keep_failure(void *user, const char *json)
{
    (void)user;
    if (strstr(json, "\"snapshot\",\"outcome\":\"failed\"") != NULL) {
        snprintf(t.failure, sizeof t.failure, "%s", json);
    }
}

TEST_WITH(test_a_failed_transfer_has_an_event, setup, teardown)
{
    char fields[64];
    switch_off("chunk_crc");
    assert_int_equal(rguard_fp_set("raftlog/snapshot.chunk", "1*bitflip(3)", NULL), 0);
    come_back();
    rep(away)->node.opt.event = keep_failure;
    finish();
    assert_int_equal(rep(away)->monitor.snapshots[RGUARD_NOT_STORED], 1);
    snprintf(fields, sizeof fields, "\"index\":%u,\"bytes\":%zu}", (unsigned)t.last.index, BYTES);
    assert_non_null(strstr(t.failure, fields));
}

/* Nothing can be committed without the follower that waits for it. */
TEST_WITH(test_damaged_file, setup, teardown)
{
    char path[256];
    cluster_down(&c, 1);
    AWAIT(&c, files(leader, "snapshot-*", path) == 2);
    int fd = open(path, O_WRONLY | O_CLOEXEC);
    assert_int_equal(pwrite(fd, "rot", 3, BYTES - 100), 3);
    close(fd);
    come_back();
    finish();
    assert_int_equal(t.begun, 1);
}

TEST_WITH(test_dropped_files, setup, teardown)
{
    cluster_down(&c, 1);
    rguard__snapshot_drop_after(&rep(leader)->storage, 0);
    come_back();
    finish();
}

TEST_WITH(test_refused, setup, teardown)
{
    char path[256];
    t.refuses = true;
    come_back();
    const uint64_t last = cluster_info(&c, away).last_index;
    AWAIT(&c, t.refusals >= 2);
    assert_int_equal(cluster_info(&c, away).last_index, last);
    assert_int_equal(files(away, "snapshot-*", path), 0);
    t.refuses = false;
    finish();
    assert_int_equal(t.sent, BYTES);
}

TEST_WITH(test_answers_while_it_loads, setup, teardown)
{
    char path[256];
    t.loads_wait = true;
    come_back();
    AWAIT(&c, t.waiting);
    const uint64_t since = rguard__now(&rep(leader)->node);
    AWAIT(&c, rguard__peer_state(&rep(leader)->peers, away + 1)->answered_ms > since + 50);
    assert_int_equal(rguard_replica_read(rep(away), nothing, NULL), RGUARD_ESTATE);
    assert_int_equal(rguard_replica_scrub(rep(away), 0), RGUARD_ESTATE);
    cluster_down(&c, away); /* which cuts the load short */
    assert_int_equal(files(away, "snapshot-*", path), 0);
    t.loads_wait = false;
    come_back();
    finish();
    assert_int_equal(t.sent, 2 * BYTES);
}

TEST_WITH(test_view_is_abandoned, setup, teardown)
{
    AWAIT(&c, cluster_has_converged(&c) && !rguard__stores_snapshot(rep(1)->raft));
    const uint64_t before = rguard__snapshot_index(rep(1)->raft);
    t.views_wait = true;
    cluster_snapshot_now(rep(1));
    AWAIT(&c, t.waiting);
    damage_state(1);
    AWAIT(&c, rep(1)->monitor.snapshots[RGUARD_NOT_STORED] == 1);
    assert_int_equal(rguard__snapshot_index(rep(1)->raft), before);
}

/* A chunk for each tick before which an entry was applied. */
TEST_WITH(test_throttled, setup, teardown)
{
    hold_half_way();
    rep(leader)->node.opt.transfer_bytes_per_second = (CHUNK - 100) * 1000 / c.heartbeat_ms;
    rguard__disarm(&rep(leader)->node, RGUARD_TIMER_TICK);
    assert_int_equal(cluster_write(&c, 1, 7), 1);
    const uint64_t before = t.sent;
    t.hold_at = UINT64_MAX;
    rguard__senders_tick(rep(leader));
    AWAIT(&c, t.sent > before);
    cluster_run(&c, 50);
    assert_in_range(t.sent - before, 1, 2 * CHUNK);
    rep(leader)->node.opt.transfer_bytes_per_second = UINT64_MAX;
    assert_int_equal(cluster_write(&c, 1, 7), 1);
    rguard__senders_tick(rep(leader));
    AWAIT(&c, t.sent >= BYTES);
    rguard__arm(&rep(leader)->node, RGUARD_TIMER_TICK, 0);
    finish();
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
