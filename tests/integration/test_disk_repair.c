/* SPDX-License-Identifier: Apache-2.0 */
/* Real replicas in one process repair real directories. Crashes and bad luck are the simulator's
 * (tests/sim/sim_repair.c). */
#include <stdio.h>

#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "cluster.h"
#include "raftlog/replica/replica.h"
#include "raftlog/watchdog/shared_page.h"
#include "sh.h"
#include "unit.h"
#include "wal/log/log.h"

static bool is_healed(struct cluster *c)
{
    for (unsigned i = 0; i < c->n; i++) {
        if (c->nodes[i].up && (cluster_info(c, i).standing != RGUARD_STANDING_MEMBER ||
                               cluster_info(c, i).ladder != RGUARD_LADDER_SERVING)) {
            return false;
        }
    }
    return cluster_has_converged(c);
}

static void write_singly(struct cluster *c, unsigned n)
{
    while (n > 0) {
        AWAIT(c, is_healed(c));
        n -= cluster_write(c, 1, n);
    }
    AWAIT(c, is_healed(c));
}

static void start(struct cluster *c, unsigned snapshot_threshold)
{
    cluster_init(c, 3);
    c->heartbeat_ms = 3;
    c->snapshot_threshold = c->snapshot_trailing = snapshot_threshold;
    for (unsigned i = 0; i < 3; i++) {
        cluster_up(c, i);
    }
    write_singly(c, 40);
}

/* Flips a bit of each record, or zeroes the block that it lies in. All are in the first segment. */
static void damage(struct cluster *c, unsigned i, uint64_t first, uint64_t last, bool block)
{
    const rguard_wal *w = c->nodes[i].rep->node.wal;
    char name[WAL_NAME_MAX], path[256];
    rguard__wal_segment_name(w->segments.v[0].sequence, name);
    snprintf(path, sizeof path, "%s/%s", c->nodes[i].dir, name);
    int fd = open(path, O_RDWR | O_SYNC);
    for (uint64_t index = first; index <= last; index++) {
        const uint64_t at =
            rguard__wal_index_get(&w->index, index)->lsn - w->segments.v[0].first_lsn;
        uint8_t bytes[WAL_BLOCK] = {0};
        if (!block) {
            assert_int_equal(pread(fd, bytes, WAL_BLOCK, (off_t)(at - at % WAL_BLOCK)), WAL_BLOCK);
            bytes[at % WAL_BLOCK] ^= 1;
        }
        assert_int_equal(pwrite(fd, bytes, WAL_BLOCK, (off_t)(at - at % WAL_BLOCK)), WAL_BLOCK);
    }
    close(fd);
}

static struct rguard_disk_repair *healing(struct cluster *c, unsigned i)
{
    return &c->nodes[i].rep->repair;
}

static void scrub(struct cluster *c, unsigned i, bool on)
{
    c->nodes[i].rep->node.opt.scrub_bytes_per_second = on ? 1u << 30 : UINT64_MAX;
}

static void finish(struct cluster *c)
{
    write_singly(c, 1);
    for (unsigned i = 0; i < c->n; i++) {
        if (c->nodes[i].up) {
            cluster_down(c, i);
        }
        sh_exited(sh_run("%s/rguard-wal verify %s", sh_testing_bin(), c->nodes[i].dir), 0);
    }
    cluster_destroy(c);
}

/* ---- records --------------------------------------------------------------------------------- */

TEST(test_all_repair_each_other_without_a_leader)
{
    struct cluster c;
    start(&c, 0);
    for (unsigned i = 0; i < 3; i++) {
        scrub(&c, i, false);
        damage(&c, i, 5 + 10 * i, 9 + 10 * i, i > 0);
        cluster_down(&c, i);
    }
    for (unsigned i = 0; i < 3; i++) {
        cluster_up(&c, i);
        assert_int_equal(cluster_info(&c, i).ladder, RGUARD_LADDER_REPAIRING);
    }
    AWAIT(&c, is_healed(&c));
    for (unsigned i = 0; i < 3; i++) {
        assert_int_equal(healing(&c, i)->fetch.fetched, 5);
        assert_int_equal(healing(&c, i)->resyncs, 0);
    }
    finish(&c);
}

static bool has_scrubbed(struct cluster *c)
{
    const struct rguard_scrub *s = &healing(c, 0)->scrub;
    return c->nodes[0].rep->node.repaired > 0 && s->metas > 0 && s->snapshots > 0 &&
           rguard__wal_damage(c->nodes[0].rep->node.wal).extents == 0;
}

static bool stores_nothing(struct cluster *c)
{
    return !rguard__stores_snapshot(&c->nodes[0].raft);
}

#define SPOIL(files) \
    "for f in " files "; do printf spoilt | dd of=$f bs=1 seek=70 conv=notrunc,fsync; done"

TEST(test_the_scrub_repairs_log_meta_and_snapshot)
{
    struct cluster c;
    start(&c, 30);
    AWAIT(&c, stores_nothing(&c));
    damage(&c, 0, 33, 37, true);
    sh_exited(sh_run("cd %s && rm meta && " SPOIL("snapshot-*"), c.nodes[0].dir), 0);
    scrub(&c, 0, true);
    AWAIT(&c, has_scrubbed(&c));
    write_singly(&c, 2);
    AWAIT(&c, stores_nothing(&c));
    cluster_down(&c, 0);
    cluster_up(&c, 0);
    assert_true(rguard__snapshot_index(&c.nodes[0].raft) > 40);
    finish(&c);
}

static bool is_scrubbed_after_large_command(struct cluster *c)
{
    return rguard__wal_scrub_bytes(c->nodes[0].rep->node.wal) >= c->command_bytes;
}

TEST(test_the_scrub_keeps_its_rate_after_a_large_command)
{
    struct cluster c;
    cluster_init(&c, 1);
    c.heartbeat_ms = 3;
    c.command_bytes = 3u << 20;
    cluster_up(&c, 0);
    scrub(&c, 0, false);
    write_singly(&c, 1);
    const uint64_t before_ms = rguard__now(&c.nodes[0].rep->node);
    c.nodes[0].rep->node.opt.scrub_bytes_per_second = 1u << 20;
    AWAIT(&c, is_scrubbed_after_large_command(&c));
    assert_true(healing(&c, 0)->scrub.next_ms >= before_ms + 3000);
    finish(&c);
}

static uint64_t rounds_before;

static bool has_ended_a_pass(struct cluster *c)
{
    healing(c, 0)->scrub.next_ms = 1; /* No step waits for the rate. */
    return healing(c, 0)->scrub.rounds > rounds_before;
}

static bool rests_for_minutes(struct cluster *c)
{
    const uint64_t now = rguard__now(&c->nodes[0].rep->node);
    healing(c, 0)->scrub.idle_since_ms = now - 3600000; /* The log has not grown for an hour. */
    healing(c, 0)->scrub.next_ms = 1;
    return rguard__timeout_runs(&healing(c, 0)->scrub.rest, now + 600000);
}

TEST(test_the_scrub_of_an_idle_node_rests_until_a_write_unless_its_rate_is_set)
{
    struct cluster c;
    cluster_init(&c, 1);
    c.heartbeat_ms = 3;
    cluster_up(&c, 0);
    c.nodes[0].rep->node.opt.scrub_bytes_per_second = 0;
    write_singly(&c, 1);
    AWAIT(&c, rests_for_minutes(&c));
    rounds_before = healing(&c, 0)->scrub.rounds;
    assert_false(cluster_until(&c, has_ended_a_pass, 30));
    write_singly(&c, 1);
    AWAIT(&c, has_ended_a_pass(&c));

    AWAIT(&c, rests_for_minutes(&c));
    rounds_before = healing(&c, 0)->scrub.rounds;
    scrub(&c, 0, true);
    AWAIT(&c, has_ended_a_pass(&c));
    finish(&c);
}

TEST(test_a_pass_of_the_scrub_ends_although_the_log_outgrows_it)
{
    struct cluster c;
    char text[1 << 15];
    cluster_init(&c, 1);
    c.command_bytes = 2 * RGUARD_SCRUB_STEP_BYTES;
    cluster_up(&c, 0);
    rguard_replica *rep = c.nodes[0].rep;
    struct rguard_scrub *s = &healing(&c, 0)->scrub;
    const uint64_t rounds = s->rounds;
    for (unsigned step = 0; step < 8 && s->rounds == rounds; step++) {
        scrub(&c, 0, false);
        write_singly(&c, 2);
        scrub(&c, 0, true);
        s->next_ms = 1;
        assert_true(rguard__scrub_tick(&rep->storage, s));
    }
    assert_true(s->rounds > rounds);
    s->ended_ms = rguard__now(&rep->node) - 7000;
    assert_true(rguard_replica_metrics(rep, text, sizeof text) > 0);
    assert_non_null(strstr(text, "\nraftguard_disk_scrub_age_seconds 7\n"));
    finish(&c);
}

TEST(test_a_late_pass_of_the_scrub_speeds_up_unless_the_rate_is_set)
{
    struct cluster c;
    cluster_init(&c, 1);
    c.command_bytes = RGUARD_SCRUB_STEP_BYTES;
    cluster_up(&c, 0);
    scrub(&c, 0, false);
    write_singly(&c, 4);
    rguard_replica *rep = c.nodes[0].rep;
    struct rguard_scrub *s = &healing(&c, 0)->scrub;
    const uint64_t rounds = s->rounds;
    rep->storage.compaction.state_bytes = UINT64_C(1) << 45;
    s->steps = 1;
    s->began_ms = rguard__now(&rep->node) - 60000;
    for (int is_set = 1; is_set >= 0; is_set--) {
        rep->node.opt.scrub_bytes_per_second = is_set ? 1u << 20 : 0;
        s->next_ms = 1;
        assert_true(rguard__scrub_tick(&rep->storage, s));
        assert_int_equal(s->rounds, rounds + !is_set);
    }
    finish(&c);
}

/* The scrub is put off for two hours in every four. */
TEST(test_a_pass_of_the_scrub_over_any_size_ends_within_a_day)
{
    const uint64_t hour = 3600000;
    for (uint64_t bytes = 1u << 20; bytes <= UINT64_C(1) << 50; bytes *= 4) {
        for (uint64_t tick = 100; tick <= 10000; tick *= 100) {
            uint64_t taken = 0;
            for (uint64_t ms = 0; taken < bytes / RGUARD_SCRUB_STEP_BYTES; ms += tick) {
                taken += ms / hour % 4 < 2 ? 0 : rguard__scrub_steps_owed(bytes, taken, ms, tick);
                assert_true(ms < 23 * hour);
            }
        }
    }
}

static void small_segments(struct test_node *node, struct rguard_replica_options *o)
{
    (void)node;
    o->wal_segment_bytes = 256u << 10;
    o->max_entry_bytes = 16u << 10;
}

static bool all_have_snapshots(struct cluster *c)
{
    bool all = true;
    for (unsigned i = 0; i < c->n; i++) {
        all =
            all && rguard__snapshot_index(&c->nodes[i].raft) > 0 && healing(c, i)->scrub.rounds > 0;
    }
    return all;
}

TEST(test_an_old_segment_is_deleted_on_all_nodes)
{
    struct cluster c;
    cluster_init(&c, 3);
    c.heartbeat_ms = 3;
    c.prepare = small_segments;
    for (unsigned i = 0; i < 3; i++) {
        cluster_up(&c, i);
        scrub(&c, i, false);
    }
    for (unsigned i = 0; i < 3; i++) {
        while (c.nodes[i].rep->node.wal->segments.n < 3) {
            write_singly(&c, 10);
        }
    }
    for (unsigned i = 0; i < 3; i++) {
        sh_exited(sh_run("rm %s/*01.wal", c.nodes[i].dir), 0);
        scrub(&c, i, true);
    }
    AWAIT(&c, all_have_snapshots(&c));
    for (unsigned i = 0; i < 3; i++) {
        write_singly(&c, 1);
        cluster_down(&c, i);
        cluster_up(&c, i);
    }
    finish(&c);
}

/* Restarts a node alone, after it has lost a segment whose records its snapshot covers. Returns its
 * recovery state. */
static int starts_without_a_covered_segment(void)
{
    struct cluster c;
    cluster_init(&c, 3);
    c.heartbeat_ms = 3;
    c.prepare = small_segments;
    c.snapshot_threshold = 20;
    c.snapshot_trailing = 100000;
    for (unsigned i = 0; i < 3; i++) {
        cluster_up(&c, i);
    }
    while (c.nodes[0].rep->node.wal->segments.n < 4) {
        write_singly(&c, 10);
    }
    for (unsigned i = 0; i < 3; i++) {
        cluster_down(&c, i);
    }
    sh_exited(sh_run("rm %s/*02.wal", c.nodes[0].dir), 0);
    cluster_up(&c, 0);
    const int state = (int)cluster_info(&c, 0).ladder;
    cluster_destroy(&c);
    return state;
}

TEST(test_a_snapshot_makes_up_for_a_lost_segment)
{
    assert_int_equal(starts_without_a_covered_segment(), RGUARD_LADDER_SERVING);
}

/* ---- re-sync --------------------------------------------------------------------------------- */

/* Starts three nodes whose logs no longer begin at 1, so that each depends on its snapshots. */
static void start_with_cut_logs(struct cluster *c)
{
    start(c, 8);
    for (unsigned i = 0; i < c->n; i++) {
        AWAIT(c, (write_singly(c, 1), rguard_wal_first_index(c->nodes[i].rep->node.wal) > 1));
    }
}

TEST(test_an_unrepairable_log_waits_for_a_leader)
{
    static const char *const harms[] = {"rm meta", "rm meta && " SPOIL("snapshot-*"),
                                        "rm meta 0*.wal", "rm 0*.wal"};
    struct cluster c;
    char page[32768];
    start_with_cut_logs(&c);
    const char *dir = c.nodes[0].dir;
    c.spare = 3; /* no peers are given: what is left of the directory must tell */
    sh_exited(sh_run("echo cut by a person >%s/quarantine-4096", dir), 0);
    for (unsigned k = 0; k < 4; k++) {
        const uint64_t term = cluster_info(&c, 0).term;
        cluster_down(&c, 0);
        cluster_down(&c, 1);
        sh_exited(sh_run("cd %s && %s && ls >../before", dir, harms[k]), 0);
        cluster_up(&c, 0);
        cluster_run(&c, 100);
        assert_true(rguard__is_repairing(&c.nodes[0].rep->node));
        assert_int_equal(healing(&c, 0)->notes.resyncs, k);
        rguard_replica_metrics(c.nodes[0].rep, page, sizeof page);
        assert_non_null(strstr(page, "repairs_total{kind=\"resync\"} 0"));
        sh_exited(sh_run("cd %s && ls | diff - ../before", dir), 0);
        cluster_up(&c, 1);
        write_singly(&c, 1);
        assert_int_equal(healing(&c, 0)->resyncs, 1);
        assert_true(cluster_info(&c, 0).term >= term);
        sh_exited(sh_run("ls %s/quarantine-snapshot-*", dir), 0);
    }
    assert_int_not_equal(sh_run("ls %s/quarantine-*.wal", dir), 0); /* only the last one is kept */
    sh_exited(sh_run("test -s %s/quarantine-4096", dir), 0);
    finish(&c);
}

static bool all_store_nothing(struct cluster *c)
{
    bool idle = is_healed(c);
    for (unsigned i = 0; i < c->n; i++) {
        idle = idle && !rguard__stores_snapshot(&c->nodes[i].raft);
    }
    return idle;
}

/* No leader can grant a re-sync, because it would need the vote of a node that asks for one. */
TEST(test_nodes_without_snapshots_elect_the_intact_one)
{
    struct cluster c;
    start_with_cut_logs(&c);
    AWAIT(&c, all_store_nothing(&c));
    const unsigned whole = cluster_await_leader(&c);
    const uint64_t applied = rguard__applied(&c.nodes[whole].raft);
    for (unsigned i = 0; i < 3; i++) {
        if (i != whole) {
            cluster_down(&c, i);
            sh_exited(sh_run("cd %s && " SPOIL("snapshot-*"), c.nodes[i].dir), 0);
        }
    }
    cluster_down(&c, whole);
    for (unsigned i = 0; i < 3; i++) {
        cluster_up(&c, i);
    }
    write_singly(&c, 1);
    assert_true(rguard__applied(&c.nodes[whole].raft) > applied);
    assert_int_equal(healing(&c, whole)->resyncs, 0);
    assert_int_equal(healing(&c, (whole + 1) % 3)->resyncs, 1);
    finish(&c);
}

static void wait_after_a_crash(struct test_node *node, struct rguard_replica_options *o)
{
    (void)node;
    o->torn_tail = RGUARD_TORN_WAIT;
}

/* Starts node 1, alone, from its directory as it was while it ran or after a clean close. */
static bool starts_with_a_floor(bool crashed)
{
    struct cluster c;
    start(&c, 0);
    const char *dir = c.nodes[0].dir;
    cluster_down(&c, 1);
    cluster_down(&c, 2);
    assert_int_equal(rguard_wal_flush(c.nodes[0].rep->node.wal), 0);
    sh_exited(sh_run("mkdir %s.copy && cd %s && cp meta *.wal %s.copy", dir, dir, dir), 0);
    cluster_down(&c, 0);
    if (crashed) {
        sh_exited(sh_run("rm -r %s && mv %s.copy %s", dir, dir, dir), 0);
    }
    c.prepare = wait_after_a_crash;
    cluster_up(&c, 0);
    const bool has_floor = rguard__has_floor(&c.nodes[0].rep->node);
    cluster_up(&c, 1);
    cluster_up(&c, 2);
    write_singly(&c, 1);
    AWAIT(&c, !rguard__has_floor(&c.nodes[0].rep->node));
    finish(&c);
    return has_floor;
}

/* Writes that a device has lost entirely leave a log that looks intact. */
TEST(test_only_a_clean_close_spares_a_careful_node_the_wait)
{
    assert_false(starts_with_a_floor(false));
    assert_true(starts_with_a_floor(true));
}

static unsigned asker;

static bool pauses_longer_than_a_turn(struct cluster *c)
{
    rguard_replica *rep = c->nodes[asker].rep;
    if (rguard__leads(&c->nodes[asker].raft)) {
        (void)rguard_handover(rep); /* Only another member can grant its request. */
    }
    return rguard__remedy_pause(rep) > UINT64_C(4) * rep->node.opt.election_ms;
}

TEST(test_an_unused_resync_grant_goes_to_another_node)
{
    struct cluster c;
    start(&c, 0);
    asker = rguard__leads(&c.nodes[0].raft) ? 1 : 0;
    sh_exited(sh_run("mkdir %s/healing", c.nodes[asker].dir), 0); /* no note can be stored */
    assert_true(rguard__resync(c.nodes[asker].rep));
    AWAIT(&c, pauses_longer_than_a_turn(&c));
    cluster_destroy(&c);
}

static unsigned false_lines;

static void count_false(void *user, int level, const char *line)
{
    (void)user, (void)level;
    false_lines += strstr(line, "back end sync") != NULL || strstr(line, " is empty") != NULL;
}

static void listen_to(struct test_node *node, struct rguard_replica_options *o)
{
    (void)node;
    o->log = count_false;
    o->wal_backend = "thread";
}

TEST(test_what_a_node_without_metadata_says)
{
    struct cluster c;
    start(&c, 0);
    cluster_down(&c, 0);
    sh_exited(sh_run("rm %s/meta", c.nodes[0].dir), 0);
    c.prepare = listen_to;
    cluster_up(&c, 0);
    finish(&c);
    assert_int_equal(false_lines, 0);
}

/* ---- a withheld snapshot --------------------------------------------------------------------- */

static void compare_often(struct test_node *node, struct rguard_replica_options *o)
{
    (void)node;
    o->digest_every = 4;
}

static bool withholds_nothing(struct cluster *c)
{
    return rguard__first_withheld(&c->nodes[0].rep->storage) == 0;
}

TEST(test_a_withheld_snapshot_is_renewed)
{
    struct cluster c;
    start(&c, 0);
    cluster_down(&c, 0);
    sh_exited(sh_run("touch %s/withheld-30", c.nodes[0].dir), 0);
    c.prepare = compare_often;
    cluster_up(&c, 0);
    assert_false(withholds_nothing(&c));
    for (unsigned ms = 0; !cluster_until(&c, withholds_nothing, 100); ms += 100) {
        assert_true(ms < CLUSTER_PATIENCE_MS);
        write_singly(&c, 1);
    }
    finish(&c);
}

TEST(test_a_backup_avoids_a_withheld_snapshot)
{
    struct cluster c;
    start(&c, 30);
    AWAIT(&c, stores_nothing(&c));
    cluster_down(&c, 0);
    for (int withholds = 0; withholds < 2; withholds++) {
        sh_exited(
            sh_run(
                "d=%s; %s %s/rguard-backup save $d $d/tmp-%d && %s/rguard-backup check $d/tmp-%d",
                c.nodes[0].dir, withholds ? "touch $d/withheld-1 &&" : "", sh_testing_bin(),
                withholds, sh_testing_bin(), withholds),
            0);
        assert_int_equal(strstr(sh_output, "snapshot at 0") != NULL, withholds);
    }
    cluster_destroy(&c);
}

/* ---- a snapshot in the place of a damaged one ---------------------------------------------- */

static unsigned leader;

static bool leader_stores_nothing(struct cluster *c)
{
    return !rguard__stores_snapshot(&c->nodes[leader].raft);
}

/* The only peer that could confirm another snapshot is gone. */
TEST(test_a_follower_gets_the_older_snapshot_and_the_log)
{
    struct cluster c;
    cluster_init(&c, 3);
    c.snapshot_threshold = 30;
    c.snapshot_trailing = 2;
    for (unsigned i = 0; i < 3; i++) {
        cluster_up(&c, i);
    }
    write_singly(&c, 1);
    leader = cluster_await_leader(&c);
    const unsigned lagging = (leader + 1) % 3;
    cluster_down(&c, lagging);
    write_singly(&c, 100);
    leader = cluster_await_leader(&c);
    scrub(&c, leader, false);
    AWAIT(&c, leader_stores_nothing(&c));
    cluster_down(&c, 3 - leader - lagging);
    sh_exited(sh_run("cd %s && " SPOIL("$(ls snapshot-* | tail -n 1)"), c.nodes[leader].dir), 0);
    cluster_up(&c, lagging);
    write_singly(&c, 1);
    cluster_destroy(&c);
}

/* ---- the watchdog ---------------------------------------------------------------------------- */

#define STALL_MS 600000u

static const struct rguard_channel_ops *honest;
static const struct starter *starter;
static bool excused;

static void be_watched(struct test_node *node, struct rguard_replica_options *o)
{
    (void)node;
    o->watch = true;
    o->stall_ms = STALL_MS;
}

static int note_patience(struct rguard_channel *ch, uint64_t to, uint16_t type,
                         const struct iovec *iov, int n, rguard_channel_sent sent, void *user)
{
    excused |= type == RGUARD_FRAME_REPAIR &&
               starter->shared_page->timeout_ns >= (STALL_MS + 500) * UINT64_C(1000000);
    return honest->send(ch, to, type, iov, n, sent, user);
}

TEST(test_reading_for_a_peer_is_no_stall)
{
    struct cluster c;
    start(&c, 0);
    scrub(&c, 0, false);
    damage(&c, 0, 5, 5, false);
    for (unsigned i = 0; i < 3; i++) {
        cluster_down(&c, i);
    }
    c.prepare = be_watched;
    cluster_up(&c, 1);
    starter = (const void *)c.nodes[1].rep->node.env.watchdog; /* its first member */
    honest = c.nodes[1].rep->node.net;
    struct rguard_channel_ops noting = *honest;
    noting.send = note_patience;
    c.nodes[1].rep->node.net = &noting;
    cluster_up(&c, 0);
    finish(&c);
    assert_true(excused);
}

/* ---- bad answers ----------------------------------------------------------------------------- */

#define BAD_ANSWERS 10000u
#define WAYS        8u

static unsigned bad_sent;

/* Sends the answer @a of the test's own node, gone wrong in one way. */
static void send_wrong(struct rguard_channel *ch, uint64_t to, struct rguard_repair_msg a,
                       unsigned way)
{
    static uint8_t body[RGUARD_REPAIR_MSG_HEAD + 4096];
    uint8_t *items = memcpy(body + RGUARD_REPAIR_MSG_HEAD, a.items, a.len);
    const size_t chance = (size_t)random();
    a.items = items;
    a.echo -= way == 0 ? 1 + chance % 3 : 0; /* repeated, from an earlier question */
    a.len -= way == 1 ? 1 + chance % 16 : 0; /* cut, with a good checksum */
    a.index += way == 2 ? 1000 : 0;          /* to another question */
    a.kind =
        way == 3 ? RGUARD_REPAIR_MSG_RESYNC_GRANT : a.kind; /* a grant that nobody has asked for */
    a.len = way == 3 ? 0 : a.len;
    if (way == WAYS - 1) { /* well made, and the record is another */
        uint8_t *data = items + RGUARD_COPY_HEAD;
        const size_t len = rguard__get32(items + 28);
        data[len - 1] ^= (uint8_t)(1 + chance % 255);
        rguard__envelope_write(data, data + RGUARD_ENVELOPE_BYTES, len - RGUARD_ENVELOPE_BYTES);
        a.len = RGUARD_COPY_HEAD + len;
    }
    rguard__repair_msg_head(body, &a);
    struct iovec iov = {body, RGUARD_REPAIR_MSG_HEAD + a.len};
    body[chance % iov.iov_len] ^= way == 4 || way == 5 ? 4 : 0;
    iov.iov_len = way == 6 ? chance % iov.iov_len : iov.iov_len;
    bad_sent += honest->send(ch, to, RGUARD_FRAME_REPAIR, &iov, 1, NULL, NULL) == 0;
}

static int send_badly(struct rguard_channel *ch, uint64_t to, uint16_t type,
                      const struct iovec *iov, int n, rguard_channel_sent sent, void *user)
{
    uint8_t body[RGUARD_REPAIR_MSG_HEAD + 4096];
    struct rguard_repair_msg a;
    if (type != RGUARD_FRAME_REPAIR) {
        return honest->send(ch, to, type, iov, n, sent, user);
    }
    if (n < 2) {
        return 0; /* nor does a true grant end the test */
    }
    memcpy(mempcpy(body, iov[0].iov_base, iov[0].iov_len), iov[1].iov_base, iov[1].iov_len);
    assert_true(rguard__repair_msg_decode(body, iov[0].iov_len + iov[1].iov_len, &a));
    for (unsigned i = 0; i < 1000 && bad_sent < BAD_ANSWERS; i++) {
        send_wrong(ch, to, a, i * WAYS / 1000); /* the last way closes the question */
    }
    return 0;
}

static bool has_refused_all(struct cluster *c)
{
    return healing(c, 0)->refused >= BAD_ANSWERS;
}

TEST(test_bad_answers_are_counted_and_do_nothing)
{
    struct cluster c;
    start(&c, 0);
    scrub(&c, 0, false);
    damage(&c, 0, 20, 30, false);
    cluster_down(&c, 0);
    write_singly(&c, 1);
    honest = c.nodes[1].rep->node.net;
    struct rguard_channel_ops bad = *honest;
    bad.send = send_badly;
    for (unsigned i = 1; i < 3; i++) {
        c.nodes[i].rep->node.net = &bad;
        raft_set_election_timeout(&c.nodes[i].raft, 60000); /* not by a busy machine */
        c.nodes[i].raft.follower_state.randomized_election_timeout +=
            rguard__leads(&c.nodes[i].raft) ? 0 : 60000;
    }
    const uint64_t term = cluster_info(&c, 1).term;
    sh_exited(sh_run("cd %s && cksum *.wal meta >../before", c.nodes[0].dir), 0);
    cluster_up(&c, 0);
    AWAIT(&c, has_refused_all(&c));
    assert_int_equal(bad_sent, BAD_ANSWERS);
    assert_int_equal(healing(&c, 0)->refused, BAD_ANSWERS);
    assert_int_equal(healing(&c, 0)->fetch.fetched, 0);
    assert_int_equal(cluster_info(&c, 1).term, term);
    sh_exited(sh_run("cd %s && cksum *.wal meta | diff - ../before", c.nodes[0].dir), 0);
    c.nodes[1].rep->node.net = c.nodes[2].rep->node.net = honest;
    finish(&c);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
