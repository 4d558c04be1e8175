/* SPDX-License-Identifier: Apache-2.0 */
/* Real replicas whose logs are longer than their budget in memory: what they keep, how they start,
 * and what a follower is sent. */
#include <stdio.h>

#include <fcntl.h>
#include <sys/param.h>
#include <unistd.h>

#include "cluster.h"
#include "raftlog/replica/replica.h"
#include "unit.h"
#include "wal/log/log.h"
#include "wal/log/read.h"
#include "wal/log/truncate.h"

#define KIB    1024u
#define MEMORY (16 * KIB)

static struct cluster c;

static rguard_replica *rep(unsigned i)
{
    return c.nodes[i].rep;
}

static void converge(void)
{
    AWAIT(&c, cluster_has_converged(&c));
}

/* Starts @n nodes whose snapshots have @state bytes, and are taken only on request. */
static void start(unsigned n, size_t state)
{
    cluster_init(&c, n);
    c.snapshot_threshold = c.snapshot_trailing = 0;
    c.command_bytes = KIB;
    c.snapshot_bytes = state;
    c.log_memory = MEMORY;
    for (unsigned i = 0; i < n; i++) {
        cluster_up(&c, i);
    }
    cluster_commit(&c, 1, 1);
    converge();
}

static size_t bytes_in_memory(unsigned i)
{
    const struct raft *r = &c.nodes[i].raft;
    size_t bytes = 0;
    for (raft_index k = rguard__log_offset(r) + 1; k <= rguard__log_last(r); k++) {
        const struct raft_entry *e = rguard__log_entry(r, k);
        bytes += e->buf.base != NULL && e->type == RAFT_COMMAND ? e->buf.len : 0;
    }
    return bytes;
}

static bool all_keep_the_budget(struct cluster *all)
{
    bool keep = cluster_has_converged(all);
    for (unsigned i = 0; i < all->n; i++) {
        keep = keep && (!all->nodes[i].up || bytes_in_memory(i) <= MEMORY);
    }
    return keep;
}

static void commit(unsigned n)
{
    cluster_commit(&c, n, 1);
    AWAIT(&c, all_keep_the_budget(&c));
}

static uint64_t snapshot_from;

static bool all_have_a_snapshot(struct cluster *all)
{
    bool have = true;
    for (unsigned i = 0; i < all->n; i++) {
        if (all->nodes[i].up && rguard__snapshot_index(&all->nodes[i].raft) < snapshot_from) {
            cluster_snapshot_now(rep(i));
            have = false;
        }
    }
    return have;
}

static void take_snapshots(void)
{
    snapshot_from = rguard__applied(&c.nodes[0].raft);
    AWAIT(&c, all_have_a_snapshot(&c));
}

/* Starts the last node again, and returns how many snapshots it has needed to catch up. */
static uint64_t come_back(void)
{
    cluster_up(&c, 2);
    converge();
    return c.nodes[2].engine.restored;
}

static void flip_a_bit(unsigned i, uint64_t index)
{
    struct rguard_wal_record record;
    struct rguard_wal_place place;
    char name[WAL_NAME_MAX], path[256];
    uint8_t byte;
    assert_int_equal(rguard__wal_locate(rep(i)->node.wal, index, &record, &place), 0);
    rguard__wal_segment_name(place.segment, name);
    snprintf(path, sizeof path, "%s/%s", c.nodes[i].dir, name);
    const int fd = open(path, O_RDWR | O_SYNC);
    const off_t at = (off_t)(place.offset + place.len - 1);
    assert_int_equal(pread(fd, &byte, 1, at), 1);
    byte ^= 1;
    assert_int_equal(pwrite(fd, &byte, 1, at), 1);
    close(fd);
}

static int stop(void **state)
{
    (void)state;
    cluster_destroy(&c);
    return 0;
}

/* ---- memory ---------------------------------------------------------------------------------- */

TEST_WITH(test_a_start_loads_little_of_a_long_log_and_applies_all, NULL, stop)
{
    start(3, 0);
    commit(300);
    const uint64_t digest = cluster_info(&c, 0).digest;
    for (unsigned i = 0; i < 3; i++) {
        assert_int_equal(rguard__snapshot_index(&c.nodes[i].raft), 0);
        cluster_down(&c, i);
    }
    for (unsigned i = 0; i < 3; i++) {
        cluster_up(&c, i);
        /* The close of the leader may have got another elected, whose first entry then ends the log. */
        const struct raft *r = &c.nodes[i].raft;
        const bool ends_with_command =
            rguard__log_entry(r, rguard__log_last(r))->type == RAFT_COMMAND;
        assert_in_range(bytes_in_memory(i), ends_with_command, MEMORY / 4);
    }
    AWAIT(&c, all_keep_the_budget(&c));
    assert_int_equal(cluster_info(&c, 0).digest, digest);
}

TEST_WITH(test_a_lone_voter_applies_its_log_during_the_start, NULL, stop)
{
    start(1, 0);
    commit(100);
    take_snapshots();
    commit(100);
    const uint64_t digest = cluster_info(&c, 0).digest;
    cluster_down(&c, 0);
    cluster_up(&c, 0);
    AWAIT(&c, all_keep_the_budget(&c));
    assert_int_equal(cluster_info(&c, 0).digest, digest);
}

/* ---- a start reads the log once, and a replay reads ahead ------------------------------------- */

static struct rguard_replica_options options;

static void keep_options(struct test_node *node, struct rguard_replica_options *o)
{
    (void)node;
    options = *o;
}

static void on_closed(void *closed)
{
    *(bool *)closed = true;
}

static int apply_nothing(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)user, (void)index, (void)cmd, (void)len, (void)result;
    return 0;
}

/* Opens node 0, damages entry @flipped unless that is 0, and tries to start. */
static int try_start(uint64_t flipped)
{
    char why[256];
    bool closed = false;
    static const struct rguard_engine engine = {.size = sizeof engine, .apply = apply_nothing};
    options.engine = &engine;
    options.policy = RGUARD_POLICY_ABORT;
    assert_int_equal(rguard_replica_open(&options, &c.nodes[0].rep, why, sizeof why), 0);
    rep(0)->node.env.log_memory = MEMORY;
    if (flipped != 0) {
        flip_a_bit(0, flipped);
    }
    const int rv = rguard_replica_start(rep(0), why, sizeof why);
    rguard_replica_close(rep(0), on_closed, &closed);
    while (!closed) {
        uv_run(&c.loop, UV_RUN_ONCE);
    }
    return rv;
}

/* Leaves a cluster of three down, with @n commands in its logs. Only node 0 is up again. */
static void restart_without_peers(unsigned n)
{
    start(3, 0);
    commit(n);
    for (unsigned i = 0; i < 3; i++) {
        cluster_down(&c, i);
    }
    c.prepare = keep_options;
    cluster_up(&c, 0);
}

TEST_WITH(test_a_start_does_not_read_evicted_entries_again, NULL, stop)
{
    restart_without_peers(100);
    cluster_down(&c, 0);
    assert_int_equal(try_start(50), 0);
}

TEST_WITH(test_a_wrong_envelope_in_an_evicted_entry_ends_the_start, NULL, stop)
{
    uint8_t data[2 * KIB];
    struct rguard_wal_record record;
    restart_without_peers(100);
    rguard_wal *wal = rep(0)->node.wal;
    assert_int_equal(rguard_wal_read(wal, 50, &record, data, sizeof data), 0);
    assert_int_equal(record.type, RAFT_COMMAND);
    cluster_down(&c, 0);
    assert_int_equal(rguard_wal_open(c.nodes[0].dir, NULL, &wal, NULL), 0);
    uint64_t vote;
    rguard_wal_meta_get(wal, &record.term, &vote);
    for (unsigned i = 0; i < 50; i++) {
        data[record.len - 1] ^= i < 2; /* Only the first copy is wrong. */
        record.index = rguard_wal_last_index(wal) + 1;
        record.crc = 0;
        assert_int_equal(rguard_wal_append(wal, &record, 1, NULL, NULL), 0);
        assert_int_equal(rguard_wal_flush(wal), 0);
    }
    assert_int_equal(rguard_wal_close(wal), 0);
    assert_int_equal(try_start(0), RGUARD_ECORRUPT);
}

/* Tells whether entry @index of node 0 has been read ahead, if its term is @later_by more. */
static bool is_read_ahead(uint64_t index, raft_term later_by)
{
    uint8_t data[2 * KIB];
    struct raft_entry e = *rguard__log_entry(&c.nodes[0].raft, index);
    e.term += later_by;
    e.buf.base = data;
    const bool is_read = rguard__disk_entry_copy(&rep(0)->libraft, index, &e);
    assert_true(!is_read || rguard__entries_intact(&e, 1));
    return is_read;
}

static bool has_read_ahead(struct cluster *all)
{
    (void)all;
    return is_read_ahead(350, 0);
}

static bool has_replayed(struct cluster *all)
{
    return all_keep_the_budget(all) && rep(0)->libraft.replay.n == 0;
}

TEST_WITH(test_only_intact_entries_are_read_ahead, NULL, stop)
{
    restart_without_peers(400);
    flip_a_bit(0, 351);
    rguard__disk_entries_ahead(&rep(0)->libraft, 2);
    AWAIT(&c, has_read_ahead(&c));
    assert_false(is_read_ahead(350, 1));
    assert_false(is_read_ahead(351, 0));
    flip_a_bit(0, 351);
    flip_a_bit(0, 350); /* The process would end if the replay read this entry again. */
    cluster_up(&c, 1);
    cluster_up(&c, 2);
    AWAIT(&c, has_replayed(&c));
}

/* ---- followers ------------------------------------------------------------------------------- */

TEST_WITH(test_a_follower_gets_evicted_entries, NULL, stop)
{
    start(3, 0);
    cluster_down(&c, 2);
    commit(300);
    assert_int_equal(come_back(), 0);
}

/* The follower misses 300 KiB, which a snapshot covers. The others restart, and so have neither those
 * entries in memory nor a word from the follower. */
static uint64_t snapshots_sent_with_a_state_of(size_t bytes)
{
    start(3, bytes);
    cluster_down(&c, 2);
    commit(300);
    take_snapshots();
    c.log_budget = 64 * KIB;
    for (unsigned i = 0; i < 2; i++) {
        cluster_down(&c, i);
        cluster_up(&c, i);
        assert_true(rguard__log_offset(&c.nodes[i].raft) > 250);
    }
    converge();
    return come_back();
}

TEST_WITH(test_the_log_is_sent_if_the_snapshot_is_larger, NULL, stop)
{
    assert_int_equal(snapshots_sent_with_a_state_of(500 * KIB), 0);
}

TEST_WITH(test_the_snapshot_is_sent_if_the_log_is_larger, NULL, stop)
{
    assert_int_equal(snapshots_sent_with_a_state_of(100 * KIB), 1);
}

/* ---- damage ---------------------------------------------------------------------------------- */

/* No member has the entry any more, and no snapshot covers it yet. */
TEST_WITH(test_a_snapshot_replaces_an_entry_that_cannot_be_read, NULL, stop)
{
    start(3, 0);
    cluster_down(&c, 2);
    commit(100);
    for (unsigned i = 0; i < 2; i++) {
        rep(i)->node.opt.scrub_bytes_per_second = UINT64_MAX;
        flip_a_bit(i, 50);
    }
    assert_int_equal(come_back(), 1);
}

static bool has_whole_log(struct cluster *all)
{
    uint8_t data[2 * KIB];
    struct rguard_wal_record record;
    return rguard_wal_read(all->nodes[0].rep->node.wal, 50, &record, data, sizeof data) == 0;
}

TEST_WITH(test_a_peer_repairs_an_evicted_entry, NULL, stop)
{
    start(3, 0);
    commit(100);
    rep(0)->node.opt.scrub_bytes_per_second = 1u << 30;
    flip_a_bit(0, 50);
    AWAIT(&c, has_whole_log(&c));
    assert_true(rep(0)->repair.fetch.fetched > 0);
}

static bool has_a_snapshot(struct cluster *all)
{
    return rguard__snapshot_index(&all->nodes[0].raft) > 0;
}

TEST_WITH(test_a_lone_voter_covers_a_damaged_entry_by_a_snapshot, NULL, stop)
{
    start(1, 0);
    commit(100);
    const uint64_t digest = cluster_info(&c, 0).digest;
    rep(0)->node.opt.scrub_bytes_per_second = 1u << 30;
    flip_a_bit(0, 50);
    AWAIT(&c, has_a_snapshot(&c));
    cluster_down(&c, 0);
    cluster_up(&c, 0);
    converge();
    assert_int_equal(cluster_info(&c, 0).digest, digest);
}

static void await_snapshot(void)
{
    while (rguard__stores_snapshot(rep(0)->raft)) {
        cluster_run(&c, 1);
    }
}

/* Commits small commands one by one, so that the log is mostly padding, and returns how many bytes of the
 * disk it then takes at the most. The last snapshot is a minute old, and has blocked for @blocked_ms. */
static uint64_t disk_bytes_of_lone_writes(uint64_t blocked_ms)
{
    uint64_t most = 0;
    cluster_init(&c, 1);
    c.snapshot_threshold = c.snapshot_trailing = 0;
    c.log_budget = 64 * KIB;
    cluster_up(&c, 0);
    for (unsigned i = 0; i < 300; i++) {
        cluster_commit(&c, 1, 1);
        /* A tick may have begun a snapshot, which would seem to take a minute if it were backdated. */
        await_snapshot();
        rep(0)->saving.began_ms = rguard__now(&rep(0)->node) - 60000;
        rep(0)->turn.blocked_ms = blocked_ms;
        rguard__loop_step_begin(rep(0));
        rguard__schedule_tick(rep(0));
        rguard__loop_step_end(rep(0));
        await_snapshot();
        most = MAX(most, rguard__wal_distance(rep(0)->node.wal, 1, rguard__stored(rep(0)->raft)));
    }
    return most;
}

TEST_WITH(test_the_padding_of_lone_writes_counts, NULL, stop)
{
    assert_in_range(disk_bytes_of_lone_writes(1), 64 * KIB, 3 * 64 * KIB);
}

TEST_WITH(test_padding_is_not_worth_a_frequent_pause, NULL, stop)
{
    assert_true(disk_bytes_of_lone_writes(400) > 6 * 64 * KIB);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
