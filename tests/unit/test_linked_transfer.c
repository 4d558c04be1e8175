/* SPDX-License-Identifier: Apache-2.0 */
/* Snapshots with linked files travel among real replicas. The tests count the bytes that are sent,
 * and the engine (files_engine.h) checks every byte that it loads. */
#include "files_cluster.h"
#include "unit.h"

/* Lets the transfer run until the follower has written so many whole @tables. */
static void hold_after(unsigned tables)
{
    uint64_t total;
    t.most = tables * FILES_BYTES + FILES_BYTES / 2 + RGUARD_WINDOW_CHUNKS * CHUNK / 2;
    t.chunk = 1000;
    rep(0)->node.env.chunk_bytes = t.chunk;
    come_back();
    AWAIT(&c, t.sent + t.listed >= t.most);
    assert_true(rguard__receiver_progress(rep(AWAY), &total) < total);
}

static void assert_sent(unsigned tables)
{
    assert_in_range(t.sent, tables * FILES_BYTES, tables * FILES_BYTES + 1000);
}

static void damage(unsigned node, unsigned table)
{
    char path[256];
    snprintf(path, sizeof path, "%s/%u", t.engines[0][node].dir, table);
    const int fd = open(path, O_WRONLY | O_CLOEXEC);
    assert_int_equal(pwrite(fd, "rot", 3, FILES_BYTES / 2), 3);
    close(fd);
}

/* Scrubs a piece of the @node's snapshot. Returns true if that has ended the pass. */
static bool scrub_step(unsigned node)
{
    return rguard__scrub_snapshot(&rep(node)->storage, &rep(node)->repair.scrub, &(size_t){0});
}

/* ---- tests ----------------------------------------------------------------------------------- */

TEST_WITH(test_only_the_missing_files_are_sent, setup, teardown)
{
    miss(3);
    come_back();
    finish();
    assert_sent(3);
    down(AWAY);
    miss(1); /* The files that it has received are held like its own. */
    come_back();
    assert_int_equal(t.engines[0][AWAY].loads, 1);
    finish();
    assert_sent(3 + 1);
}

TEST_WITH(test_no_file_is_missing, setup, teardown)
{
    miss(0);
    come_back();
    finish();
    assert_sent(0);
    assert_int_equal(t.engines[0][AWAY].loads, 2);
}

/* The leader's tables then have exactly the names and sizes of the follower's. */
TEST_WITH(test_files_are_not_matched_by_name, setup, teardown)
{
    miss(22);
    come_back();
    finish();
    assert_sent(FILES_TABLES);
}

/* The scrub is in the damaged file when the state is replaced, and must not hold that against the
 * new state. The test takes the scrub's steps itself, so no tick lets it see the load. */
TEST_WITH(test_a_damaged_file_is_not_reused, setup, teardown)
{
    miss(3);
    t.most = 0;
    come_back();
    damage(AWAY, 5);
    struct rguard_snapshot_reader *r = &rep(AWAY)->repair.scrub.snapshot;
    const uint64_t index = rguard__snapshot_index(rep(AWAY)->raft);
    assert_int_equal(rguard__reader_open(r, rep(AWAY)->node.disk, index,
                                         rguard__log_term(rep(AWAY)->raft, index)),
                     0);
    assert_string_equal(r->links.each[0].name, "02.sst"); /* This is table 5. */
    r->at = r->links.each[0].at + 1;
    rep(AWAY)->node.opt.repair = RGUARD_REPAIR_OFF;
    finish();
    assert_sent(3 + 1);
    while (!scrub_step(AWAY)) {
    }
    assert_false(atomic_exchange(&rep(AWAY)->node.disk->has_damaged_link, false));
}

/* A new snapshot would link the damaged file too, and push out an older one that is intact. */
TEST_WITH(test_no_snapshot_is_stored_once_damage_is_known, setup, teardown)
{
    advance(FILES_STEP, AWAY);
    AWAIT(&c, is_calm());
    rguard__disarm(&rep(0)->node, RGUARD_TIMER_TICK); /* The next tick would end the process. */
    damage(0, FILES_TABLES);
    while (!scrub_step(0)) {
    }
    const uint64_t *outcomes = rep(0)->monitor.snapshots, taken = outcomes[RGUARD_TAKEN];
    assert_true(rep(0)->repair.scrub.needs_snapshot);
    cluster_snapshot_now(rep(0));
    AWAIT(&c, !rguard__stores_snapshot(rep(0)->raft));
    assert_true(atomic_exchange(&rep(0)->node.disk->has_damaged_link, false));
    assert_int_equal(outcomes[RGUARD_TAKEN], taken);
    assert_int_equal(outcomes[RGUARD_NOT_STORED], 1);
}

/* Adds two large files, whose names rise from one snapshot to the next as in RocksDB. */
static int view_rising_files(void *user, void *view, const char *dir)
{
    static const uint8_t contents[RGUARD_SCRUB_STEP_BYTES];
    char path[512];
    int rv = files_view_files(user, view, dir);
    for (unsigned i = 0; i < 2 && rv == 0; i++) {
        snprintf(path, sizeof path, "%s/new-%04u-%u.sst", dir, (unsigned)*(uint64_t *)view, i);
        rv = files_put(path, contents, sizeof contents);
    }
    return rv;
}

TEST_WITH(test_the_scrub_returns_to_old_files_however_fast_new_ones_come, setup, teardown)
{
    rep(0)->node.opt.repair = RGUARD_REPAIR_OFF; /* No tick ends the pass between two steps. */
    rep(0)->apply.engine.view_files = view_rising_files;
    advance(1, 1);
    for (unsigned steps = 0; !scrub_step(0); steps++) {
        assert_true(steps < LINKED);
        advance(1, 1);
    }
}

TEST_WITH(test_a_list_in_many_chunks_some_of_which_are_lost, setup, teardown)
{
    miss(0);
    rep(0)->node.env.chunk_bytes = 16;
    t.loses = 5;
    come_back();
    finish();
    assert_true(t.listed > LINKED * RGUARD_HASH_BYTES);
    assert_sent(0);
}

TEST_WITH(test_lost_chunks_between_held_files, setup, teardown)
{
    miss(3);
    t.loses = 7;
    come_back();
    finish();
}

TEST_WITH(test_a_sender_outlives_newer_snapshots, setup, teardown)
{
    miss(5);
    hold_after(1);
    for (int i = 0; i < 3; i++) {
        advance(FILES_STEP, AWAY);
    }
    finish();
    assert_sent(5);
}

/* Of the third table a part is sent twice. */
TEST_WITH(test_a_newer_snapshot_keeps_the_files_that_have_arrived, setup, teardown)
{
    miss(5);
    hold_after(2);
    const uint64_t index = rguard__snapshot_index(rep(0)->raft);
    advance(1, AWAY);
    rguard__sender_cancel(rep(0), AWAY + 1);
    AWAIT(&c, rguard__senders_oldest(rep(0)) != index);
    finish();
    assert_in_range(t.sent, 5 * FILES_BYTES, 6 * FILES_BYTES + 1000);
}

/* Its snapshot has the same index and term, but other names. */
TEST_WITH(test_a_new_leader_keeps_the_files_that_have_arrived, setup, teardown)
{
    miss(5);
    hold_after(2);
    assert_int_equal(rguard_handover(rep(0)), 0);
    AWAIT(&c, leader_of(0) == 1 && rep(0)->transfers.senders == NULL);
    finish();
    assert_in_range(t.sent, 5 * FILES_BYTES, 6 * FILES_BYTES + 1000);
}

TEST_WITH(test_a_close_leaves_no_file, setup, teardown)
{
    const size_t before = names(AWAY, "linked-*");
    miss(5);
    hold_after(2);
    down(AWAY);
    assert_int_equal(names(AWAY, "linked-*"), before);
    assert_int_equal(names(AWAY, "tmp-*"), 0);
}

TEST_WITH(test_a_chunk_that_is_damaged_unnoticed, setup, teardown)
{
    miss(3);
    switch_off("chunk_crc");
    assert_int_equal(rguard_fp_set("raftlog/snapshot.chunk", "@at(1,7)bitflip(3)", NULL), 0);
    come_back();
    finish();
    assert_int_equal(rguard_fp_set("raftlog/snapshot.chunk", "off", NULL), 0);
    assert_int_equal(rep(AWAY)->monitor.snapshots[RGUARD_NOT_STORED], 2);
    assert_int_equal(t.engines[0][AWAY].loads, 2);
}

TEST_WITH(test_a_full_disk, setup, teardown)
{
    miss(3);
    assert_int_equal(rguard_fp_set("raftlog/snapshot.receive", "@at(3)errno(ENOSPC)", NULL), 0);
    come_back();
    AWAIT(&c, rep(AWAY)->monitor.snapshots[RGUARD_NOT_STORED] == 1);
    assert_true(rep(AWAY)->transfers.held_bytes > (FILES_TABLES - 3) * FILES_BYTES);
    finish();
    assert_int_equal(rguard_fp_set("raftlog/snapshot.receive", "off", NULL), 0);
}

/* A follower may ask for any range that the decoder lets pass. */
TEST_WITH(test_requests_at_the_edges, setup, teardown)
{
    miss(3);
    hold_after(0);
    struct rguard_snapshot_reader r;
    struct raft_snapshot *s = NULL;
    struct rguard_snapshot_note note;
    assert_int_equal(rguard__snapshot_newest(rep(0)->node.disk, &rep(0)->node.member, &s, &note),
                     0);
    assert_int_equal(rguard__reader_open(&r, rep(0)->node.disk, s->index, s->term), 0);
    const uint64_t bytes = r.head.bytes, end = bytes + rguard__links_size(&r.links);
    const uint64_t edges[] = {0, bytes - 1, bytes, bytes + 1, end - 1, end, end + 1, UINT64_MAX};
    for (unsigned i = 0; i < 64; i++) {
        const struct rguard_transfer want = {.index = s->index,
                                             .bytes = bytes,
                                             .form = r.head.form,
                                             .crc = r.head.crc,
                                             .at = edges[i / 8],
                                             .upto = edges[i % 8]};
        assert_int_equal(rguard__transfer_send(&rep(AWAY)->node, 1, RGUARD_FRAME_WANT, &want), 0);
        cluster_run(&c, 1);
    }
    rguard__reader_close(&r);
    rguard__snapshot_free(s);
    finish();
}

/* There are more groups than may send at once. Leaders may change, and then send bytes again. */
TEST_WITH(test_many_groups, setup_groups, teardown)
{
    miss(1);
    come_back();
    finish();
    assert_in_range(t.sent, GROUPS * FILES_BYTES, GROUPS * FILES_BYTES * FILES_TABLES / 2);
    assert_int_equal(names(AWAY, "groups/*/tmp-*"), 0);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
