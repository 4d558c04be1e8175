/* SPDX-License-Identifier: Apache-2.0 */
/* These tests show what becomes of a suspect's snapshots when its replay does not go as planned. They cover
 * failed_entry/suspect.c and suspect_replay.c, on a real directory. */
#include "stored_shell.h"
#include "wal/disk/data_dir.h"

#include <fcntl.h>
#include <limits.h>

/* The entry at BLOCKING blocks both peers. The suspect has a snapshot before it, and its saved state after it. */
enum { BASE = 4, BLOCKING = 7, SAVED = 8 };
enum { DIGEST = 111, OTHER_DIGEST = 222 };

static bool has_digest;

static uint64_t read_digest(void *user)
{
    (void)user;
    return rep->apply.digests.present;
}

static int restore(void *user, const void *data, size_t len)
{
    (void)user, (void)data, (void)len;
    return 0;
}

/* Gives the shell an engine whose state has this @digest. libraft goes by the snapshot at @index. */
static void open_engine(uint64_t index, uint64_t digest)
{
    rep->node.opt.snapshot_threshold = UINT_MAX;
    rep->apply.digests.every = rep->node.opt.digest_every = 4;
    rep->apply.engine.digest = has_digest ? read_digest : NULL;
    rep->apply.engine.restore = restore;
    rep->apply.digests.present = digest;
    RGUARD_RAFT_LOG(&s.raft)->snapshot.last_index = index;
    rguard__marks_load(&rep->storage);
}

static void store_snapshot(uint64_t index)
{
    const struct raft_snapshot snapshot = {
        .index = index, .term = TERM, .configuration = s.raft.configuration};
    const struct rguard_form form = {};
    struct rguard_snapshot_writer w;
    assert_int_equal(rguard__writer_begin(&w, rep->node.disk, &snapshot, 0, form), 0);
    w.head.recorded = rguard__state_record(rep);
    assert_int_equal(rguard__writer_end(&w, rguard__writer_add(&w, "state", 5)), 0);
}

static bool has_snapshot(uint64_t index)
{
    struct raft_snapshot *found = rguard__snapshot_below(&rep->storage, index + 1);
    const bool has = found != NULL && found->index == index;
    rguard__snapshot_free(found);
    return has;
}

static bool may_use_saved_state(enum rguard_snapshot_use use)
{
    return has_snapshot(SAVED) && rguard__snap_may(&rep->storage.snaps, SAVED, use);
}

/* Makes a suspect that has saved its state. */
static void begin(bool with_digest)
{
    const struct rguard_entry_report failed = {.index = BLOCKING, .state = RGUARD_ENTRY_FAILED};
    has_digest = with_digest;
    new_shell(3);
    open_engine(SAVED, DIGEST);
    store_snapshot(BASE);
    assert_true(!has_digest || rguard__mark_withheld(&rep->storage, SAVED));
    store_snapshot(SAVED);
    rguard__suspect_saves(&rep->suspect, SAVED);
    rguard__suspect_hear(rep, 2, &failed);
    rguard__suspect_hear(rep, 3, &failed);
    rguard__suspect_tick(rep);
    assert_true(rguard__suspect_is_ready(rep, BLOCKING));
}

/* Starts the next process from the snapshot at @index. Its state gets this @digest. */
static void start_from(uint64_t index, uint64_t digest)
{
    restart();
    open_engine(index, digest);
    rguard__suspect_resume(rep);
}

/* Makes a suspect whose replay gives this @digest. */
static void begin_replay(uint64_t digest)
{
    begin(true);
    assert_true(ends_process(rguard__suspect_replay));
    start_from(BASE, digest);
    assert_true(rguard__suspect_replays(rep));
}

/* Lets some ticks pass, with time for any pause. Returns true if the process has ended in one. */
static bool ends_in_ticks(void)
{
    for (unsigned i = 0; i < 4; i++) {
        if (ends_process(rguard__suspect_tick)) {
            return true;
        }
        wait_timeouts(10);
    }
    return false;
}

static void lose_base(void)
{
    rguard__set_engine_state(&rep->node, RGUARD_ENGINE_ABSENT);
    rep->stateless.step = RGUARD_STATE_ASKS;
}

static void meet_the_bug(void)
{
    rep->blocked.why = RGUARD_BLOCK_FAILED;
    rep->blocked.index = rep->node.engine_waits_at = BLOCKING;
}

/* ---- a replay that fails --------------------------------------------------------------------- */

static void (*const failures[])(void) = {lose_base, meet_the_bug};

TEST_SHELL(a_suspect_whose_replay_fails_returns_to_its_saved_state)
{
    FOR_EACH_ROW (fail, failures) {
        begin_replay(DIGEST);
        (*fail)();
        assert_case(fail - failures, ends_in_ticks(), true);
        start_from(SAVED, DIGEST);
        assert_case(fail - failures, may_use_saved_state(RGUARD_USE_LOAD), true);
        assert_case(fail - failures, may_use_saved_state(RGUARD_USE_SEND), true);
        assert_case(fail - failures, rguard__suspect_entry(rep), 0);
    }
}

TEST_SHELL(a_suspect_whose_base_does_not_load_takes_no_older_state_of_a_peer)
{
    begin_replay(DIGEST);
    lose_base();
    assert_false(rguard__fetch_helps(rep, BLOCKING - 1));
    /* Any other member without a state does. */
    rguard__suspect_replay_drop(rep);
    assert_true(rguard__fetch_helps(rep, BLOCKING - 1));
}

TEST_SHELL(a_contradicted_state_stays_withheld_when_the_second_replay_fails)
{
    FOR_EACH_ROW (fail, failures) {
        begin_replay(OTHER_DIGEST);
        assert_true(ends_in_ticks());
        start_from(BASE, OTHER_DIGEST);
        (*fail)();
        assert_case(fail - failures, ends_in_ticks(), false);
        start_from(BASE, OTHER_DIGEST);
        assert_case(fail - failures, has_snapshot(SAVED), true);
        assert_case(fail - failures, may_use_saved_state(RGUARD_USE_LOAD), false);
        assert_case(fail - failures, rguard__first_withheld(&rep->storage), SAVED);
    }
}

TEST_SHELL(a_saved_state_with_a_rejected_entry_gives_way_to_the_replay)
{
    for (uint64_t rejected = BLOCKING; rejected <= SAVED; rejected++) {
        begin_replay(OTHER_DIGEST);
        assert_int_equal(rguard__rejection_note(&rep->apply, rejected, ENTRIES), 0);
        assert_case(rejected, ends_in_ticks(), false);
        assert_case(rejected, rguard__suspect_replays(rep), false);
        assert_case(rejected, has_snapshot(SAVED), false);
        assert_case(rejected, has_snapshot(BASE), true);
    }
}

/* ---- a full disk ----------------------------------------------------------------------------- */

/* Has the newest snapshot verified, so that the older one may go. */
static void fill_disk(void)
{
    rep->full.now = true;
    rguard__disk_full_make_room(rep);
    fake_channel_run(&s.net);
}

/* Begins a replay as a reload does. libraft then still goes by the saved state. */
static void replay_in_process(uint64_t digest)
{
    assert_true(rguard__mark_doubted(&rep->storage, BLOCKING));
    assert_int_equal(rguard__marker_make(&rep->node, RGUARD_MARKER_REPLAY, SAVED), 0);
    rep->apply.digests.present = digest;
}

TEST_SHELL(a_full_disk_takes_neither_snapshot_of_a_replay_in_the_process)
{
    for (unsigned is_full_before = 0; is_full_before < 2; is_full_before++) {
        begin(true);
        if (is_full_before) {
            fill_disk();
        }
        replay_in_process(DIGEST);
        fill_disk();
        rguard__disk_full_tick(rep);
        assert_case(is_full_before, has_snapshot(BASE) && has_snapshot(SAVED), true);
        /* The saved state goes when the replay is over, so the base is all that is left. */
        assert_case(is_full_before, ends_in_ticks(), false);
        assert_case(is_full_before, rguard__suspect_replays(rep), false);
        fill_disk();
        rguard__disk_full_tick(rep);
        assert_case(is_full_before, has_snapshot(BASE), true);
    }
}

/* ---- a replay that does not begin ------------------------------------------------------------ */

/* The disk creates so many more files. It then is full, or the process is killed. */
static struct
{
    const struct rguard_disk_ops *real;
    struct rguard_disk_ops ops;
    unsigned files;
    bool kills, has_struck;
} fault;

static int open_or_fail(struct rguard_disk *d, const char *name, int flags, struct rguard_file **f)
{
    if ((flags & O_CREAT) == 0 || fault.files-- != 0) {
        return fault.real->open(d, name, flags, f);
    }
    fault.has_struck = true;
    if (fault.kills) {
        end_process(NULL);
    }
    return -ENOSPC;
}

static void plan_fault(unsigned files, bool kills)
{
    fault = (typeof(fault)){rep->node.disk->ops, *rep->node.disk->ops, files, kills, false};
    fault.ops.open = open_or_fail;
    rep->node.disk->ops = &fault.ops;
}

TEST_SHELL(without_digests_no_fault_ends_a_suspicion_before_its_replay_is_certain)
{
    for (unsigned kills = 0; kills < 2; kills++) {
        unsigned files = 0;
        do {
            begin(false);
            plan_fault(files, kills);
            (void)ends_process(rguard__suspect_replay);
            start_from(BASE, 0);
            const bool is_cleared = rguard__suspect_entry(rep) == 0;
            assert_case(files, is_cleared && may_use_saved_state(RGUARD_USE_LOAD), false);
            assert_case(files, is_cleared || fault.has_struck, true);
            files++;
        } while (fault.has_struck);
        assert_true(files > 2);
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
