/* SPDX-License-Identifier: Apache-2.0 */
/* A log that has lost its end is damaged, and one that was cut on purpose is not. */
#include "tests/lib/wal/fault_disk.h"
#include "unit.h"
#include "wal/repair/member.h"

#define LEN           3000u /* A record of this length fills a batch of one block. */
#define PER_SEGMENT   62u
#define FIRST_LOST_AT (5u * WAL_BLOCK) /* This is the offset of record 5. */

static struct rguard_wal_report verify(const struct fixture *f)
{
    const struct rguard_wal_options o = {.size = sizeof o, .read_only = true};
    struct rguard_wal_report r = {.size = sizeof r};
    rguard_wal *w = NULL;
    (void)rguard_wal_open(f->dir, &o, &w, &r);
    assert_int_equal(rguard_wal_close(w), 0);
    return r;
}

/* The clock of this log never makes a mark due. */
static rguard_wal *open_untimed(const struct fixture *f)
{
    struct rguard_wal_options o = small(f);
    o.mark_idle_ms = UINT32_MAX;
    return must_open(f, &o);
}

/* Runs the event loop until the log has no timer and no background job. */
static void idle(rguard_wal *w)
{
    int ms;
    while ((ms = rguard_wal_timeout_ms(w)) >= 0 || worker_is_busy(w) || w->in_flight) {
        assert_true(ms <= 100);
        (void)poll(&(struct pollfd){.fd = rguard_wal_fd(w), .events = POLLIN}, 1, ms);
        assert_int_equal(rguard_wal_process(w), 0);
    }
}

static void ten_records_and_a_mark(const struct fixture *f)
{
    const struct rguard_wal_options o = small(f);
    rguard_wal *w = must_open(f, &o);
    append_range(w, 1, 10, 1, LEN, 1);
    idle(w);
    close_as_if_killed(f->dir, w);
}

static void zero_the_end(const struct fixture *f)
{
    zero(f->dir, FIRST_SEGMENT, FIRST_LOST_AT, 16 * WAL_BLOCK);
}

/* ---- ways to lose the end; each returns the verdict ---- */

static int zeroed(struct fixture *f)
{
    ten_records_and_a_mark(f);
    zero_the_end(f);
    return (int)verify(f).verdict;
}

/* A node that waits for its repair runs its event loop, and may store a later term. */
static int zeroed_and_voted(struct fixture *f)
{
    struct rguard_wal_options o = small(f);
    o.open_damaged = true;
    ten_records_and_a_mark(f);
    zero_the_end(f);
    rguard_wal *w = must_open(f, &o);
    (void)rguard_wal_process(w);
    assert_int_equal(rguard_wal_meta_set(w, 2, 0), 0);
    assert_int_equal(rguard_wal_close(w), 0);
    return (int)verify(f).verdict;
}

static int removed(struct fixture *f)
{
    rguard_wal *w = open_untimed(f);
    append_range(w, 1, PER_SEGMENT + 1, 1, LEN, 1);
    assert_int_equal(w->last.segment, 2);
    close_as_if_killed(f->dir, w);
    assert_int_equal(unlink(PATH(f->dir, NTH_SEGMENT(2))), 0);
    return (int)verify(f).verdict;
}

static int cut_short(struct fixture *f)
{
    rguard_wal *w = open_untimed(f);
    append_range(w, 1, 10, 1, LEN, 1);
    close_as_if_killed(f->dir, w);
    assert_int_equal(truncate(PATH(f->dir, FIRST_SEGMENT), FIRST_LOST_AT), 0);
    return (int)verify(f).verdict;
}

/* Nobody knows how many records are lost from @first on, and a cut has to be asked for. */
static void is_found(struct fixture *f, int (*lose)(struct fixture *), const char *detector,
                     uint64_t first, const char *text)
{
    assert_int_equal(in_child_without(detector, lose, f), RGUARD_WAL_CLEAN_END);
    empty_dir(f->dir);
    assert_int_equal(lose(f), RGUARD_WAL_CORRUPT);
    struct rguard_wal_report r = verify(f);
    assert_int_equal(r.damage_first_index, first);
    assert_int_equal(r.damage_last_index, 0);
    assert_int_equal(r.warnings, 0);
    assert_non_null(strstr(r.message, text));
    assert_int_equal(rguard_wal_drop_tail(f->dir, false, false, &r), RGUARD_EREFUSED);
    assert_int_equal(rguard_wal_drop_tail(f->dir, true, false, &r), 0);
    r = verify(f);
    assert_int_equal(r.verdict, RGUARD_WAL_CLEAN_END);
    assert_int_equal(r.last_index, first - 1);
}

TEST_EACH_BACK_END(a_zeroed_end_is_damage)
{
    is_found(*state, zeroed, "high_water", 5, "ends below an address that was acknowledged");
}

TEST_EACH_BACK_END(a_new_term_does_not_hide_a_lost_end)
{
    is_found(*state, zeroed_and_voted, "high_water", 5,
             "ends below an address that was acknowledged");
}

TEST_EACH_BACK_END(a_missing_segment_is_damage_from_its_first_record_on)
{
    is_found(*state, removed, "newest_segment", PER_SEGMENT + 1, "segment 2, which is missing");
}

TEST_WITH(a_short_segment_is_damage, setup, teardown)
{
    is_found(*state, cut_short, "short_segment", 5, "segment 1 is cut short");
}

/* A peer asks for record 5 and names its record 8, which has another term than the one here. */
static int serves_another_history(struct fixture *f)
{
    ten_records_and_a_mark(f);
    rguard_wal *w = open_untimed(f);
    assert_true(rguard__wal_matches(w, (struct rguard_want){5, 8, 1}));
    const bool matches = rguard__wal_matches(w, (struct rguard_want){5, 8, 2});
    assert_int_equal(rguard_wal_close(w), 0);
    return matches;
}

TEST_WITH(a_peer_with_another_history_gives_no_record, setup, teardown)
{
    struct fixture *f = *state;
    assert_int_equal(in_child_without("anchor", serves_another_history, f), 1);
    empty_dir(f->dir);
    assert_int_equal(serves_another_history(f), 0);
}

TEST_WITH(a_peer_refills_a_short_segment, setup, teardown)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = small(f);
    uint8_t data[LEN];
    assert_int_equal(cut_short(f), RGUARD_WAL_CORRUPT);
    o.open_damaged = true;
    rguard_wal *w = must_open(f, &o);
    for (uint64_t i = 5; i <= 10; i++) {
        contents(i, 1, data, LEN);
        const struct rguard_wal_record r = {
            .index = i, .term = 1, .type = 1, .len = LEN, .data = data};
        assert_int_equal(rguard_wal_repair_put(w, &r, 1, 10), 0);
    }
    append_range(w, 11, 12, 1, LEN, 1);
    check_range(w, 1, 12, 1, LEN);
    close_as_if_killed(f->dir, w);
    assert_int_equal(verify(f).verdict, RGUARD_WAL_CLEAN_END);
}

/* ---- what the mark costs ---- */

TEST_WITH(an_idle_log_writes_nothing, setup, teardown)
{
    struct fixture *f = *state;
    const struct rguard_wal_options o = small(f);
    ten_records_and_a_mark(f);
    const uint32_t before = dir_sum(f->dir);
    rguard_wal *w = must_open(f, &o);
    assert_int_equal(rguard_wal_timeout_ms(w), -1);
    assert_int_equal(rguard_wal_process(w), 0);
    assert_int_equal(dir_sum(f->dir), before);
    assert_int_equal(rguard_wal_close(w), 0);
}

TEST_WITH(an_append_does_not_wait_for_a_mark, setup, teardown)
{
    struct fixture *f = *state;
    const struct rguard_wal_options o = small(f);
    struct fault_disk *x = fault_disk(f);
    rguard_wal *w = open_on(x, &o);
    x->hold = true;
    append_range(w, 1, 1, 1, LEN, 1);
    while (!w->high_water.running) {
        (void)poll(NULL, 0, 10);
        assert_int_equal(rguard_wal_process(w), 0);
    }
    append_range(w, 2, 5, 1, LEN, 1);
    assert_int_equal(w->high_water.durable, 0);
    x->hold = false;
    assert_int_equal(rguard_wal_close(w), 0);
}

/* ---- trouble with the mark itself ---- */

TEST_WITH(a_damaged_mark_is_a_warning_and_is_replaced, setup, teardown)
{
    struct fixture *f = *state;
    ten_records_and_a_mark(f);
    flip(f->dir, "meta", WAL_META_BYTES + 40, 7);
    flip(f->dir, "meta", WAL_META_BYTES + WAL_BLOCK + 47, 7);
    assert_int_equal(verify(f).verdict, RGUARD_WAL_CLEAN_END);
    assert_int_equal(verify(f).warnings, 2);
    close_as_if_killed(f->dir, open_untimed(f));
    assert_int_equal(verify(f).warnings, 0);
}

TEST_WITH(the_scrub_replaces_a_lost_mark, setup, teardown)
{
    struct fixture *f = *state;
    ten_records_and_a_mark(f);
    rguard_wal *w = open_untimed(f);
    assert_int_equal(rguard__wal_scrub_meta(w), 0);
    zero(f->dir, "meta", WAL_META_BYTES, WAL_HIGH_WATER_BYTES);
    assert_int_equal(rguard__wal_scrub_meta(w), 1);
    close_as_if_killed(f->dir, w);
    zero_the_end(f);
    assert_int_equal(verify(f).verdict, RGUARD_WAL_CORRUPT);
}

TEST_WITH(what_the_scrub_has_found_is_found_again_after_a_crash, setup, teardown)
{
    struct fixture *f = *state;
    int done;
    rguard_wal *w = open_untimed(f);
    append_range(w, 1, 10, 1, LEN, 1);
    zero_the_end(f);
    assert_int_equal(rguard_wal_scrub_step(w, 1 << 20, &done), RGUARD_ECORRUPT);
    close_as_if_killed(f->dir, w);
    assert_int_equal(verify(f).verdict, RGUARD_WAL_CORRUPT);
}

/* ---- releases that know nothing of marks ---- */

TEST_WITH(a_log_without_marks_gets_one_for_its_newest_segment_when_it_opens, setup, teardown)
{
    struct fixture *f = *state;
    rguard_wal *w = open_untimed(f);
    append_range(w, 1, PER_SEGMENT + 1, 1, LEN, 1);
    close_as_if_killed(f->dir, w);
    assert_int_equal(truncate(PATH(f->dir, "meta"), WAL_META_BYTES), 0);
    assert_int_equal(verify(f).verdict, RGUARD_WAL_CLEAN_END);
    assert_int_equal(verify(f).warnings, 0);
    close_as_if_killed(f->dir, open_untimed(f));
    assert_int_equal(unlink(PATH(f->dir, NTH_SEGMENT(2))), 0);
    assert_int_equal(verify(f).verdict, RGUARD_WAL_CORRUPT);
}

static int (*real_write)(struct rguard_disk *, struct rguard_file *, const void *, size_t,
                         uint64_t);

static int write_without_space(struct rguard_disk *d, struct rguard_file *file, const void *buf,
                               size_t len, uint64_t offset)
{
    const bool grows = (int64_t)(offset + len) > d->ops->size(d, file);
    return grows ? -ENOSPC : real_write(d, file, buf, len, offset);
}

TEST_WITH(a_full_disk_without_space_for_marks_uses_the_metadata, setup, teardown)
{
    struct fixture *f = *state;
    const struct rguard_wal_options o = small(f);
    struct rguard_disk *disk;
    rguard_wal *w;
    assert_int_equal(rguard_wal_close(open_untimed(f)), 0);
    assert_int_equal(truncate(PATH(f->dir, "meta"), WAL_META_BYTES), 0);
    assert_int_equal(rguard__disk_open(f->dir, "sync", &disk), 0);
    struct rguard_disk_ops full = *disk->ops;
    real_write = full.write;
    full.write = write_without_space;
    disk->ops = &full;
    assert_int_equal(rguard__wal_open_disk(disk, &o, &w, NULL), 0);
    append_range(w, 1, 10, 1, LEN, 1);
    idle(w);
    close_as_if_killed(f->dir, w);
    zero_the_end(f);
    assert_int_equal(verify(f).verdict, RGUARD_WAL_CORRUPT);
}

/* Such a release leaves the marks in the file as they were. */
TEST_WITH(a_mark_from_before_a_cut_is_ignored, setup, teardown)
{
    struct fixture *f = *state;
    uint8_t marks[WAL_HIGH_WATER_BYTES];
    assert_int_equal(zeroed(f), RGUARD_WAL_CORRUPT);
    peek(f->dir, "meta", WAL_META_BYTES, marks, sizeof marks);
    assert_int_equal(rguard_wal_drop_tail(f->dir, true, false, NULL), 0);
    rguard_wal *w = open_untimed(f);
    append_range(w, 5, 5, 2, LEN, 1);
    close_as_if_killed(f->dir, w);
    patch(f->dir, "meta", WAL_META_BYTES, marks, sizeof marks);
    assert_int_equal(verify(f).verdict, RGUARD_WAL_CLEAN_END);
    assert_int_equal(verify(f).last_index, 5);
}

/* ---- the commit mark ---- */

static void assert_commit_mark(const struct fixture *f, uint64_t index)
{
    rguard_wal *w = open_untimed(f);
    const struct rguard_commit_mark mark = rguard__wal_commit_mark(w);
    close_as_if_killed(f->dir, w);
    assert_int_equal(mark.index, index);
    assert_int_equal(mark.leader, index != 0 ? 3 : 0);
}

/* Leaves ten records, of which the last becomes committed only after its high-water mark. */
static void commit_ten_records(const struct fixture *f)
{
    const struct rguard_wal_options o = small(f);
    rguard_wal *w = must_open(f, &o);
    append_range(w, 1, 10, 1, LEN, 1);
    rguard__wal_commit_mark_raise(w, 9, 1, 3);
    idle(w);
    rguard__wal_commit_mark_raise(w, 10, 1, 3);
    idle(w);
    close_as_if_killed(f->dir, w);
}

TEST_WITH(a_commit_mark_is_written_without_a_batch_and_a_vote_carries_it_on, setup, teardown)
{
    const struct fixture *f = *state;
    commit_ten_records(f);
    assert_commit_mark(f, 10);
    rguard_wal *w = open_untimed(f);
    assert_int_equal(rguard_wal_meta_set(w, 2, 0), 0);
    close_as_if_killed(f->dir, w);
    assert_commit_mark(f, 10);
}

TEST_WITH(a_commit_mark_outlasts_a_resync, setup, teardown)
{
    const struct fixture *f = *state;
    const struct rguard_wal_options o = small(f);
    struct rguard_disk *disk;
    rguard_wal *old;
    commit_ten_records(f);
    zero_the_end(f);
    assert_int_equal(rguard__disk_open(f->dir, "sync", &disk), 0);
    assert_int_equal(rguard__wal_give_up_tail(disk, &o), 0);
    assert_commit_mark(f, 10);
    assert_int_equal(rguard__disk_open(f->dir, "sync", &disk), 0);
    assert_int_equal(rguard__wal_open_unrepairable(disk, f->dir, &o, &old), 0);
    assert_int_equal(rguard__disk_open(f->dir, "sync", &disk), 0);
    assert_int_equal(rguard__wal_start_over(disk, &o, old, 0, 1), 0);
    assert_int_equal(rguard_wal_close(old), 0);
    assert_commit_mark(f, 10);
}

TEST_WITH(an_operator_who_drops_the_tail_takes_the_commit_mark_back, setup, teardown)
{
    const struct fixture *f = *state;
    commit_ten_records(f);
    zero_the_end(f);
    assert_int_equal(rguard_wal_drop_tail(f->dir, true, false, NULL), 0);
    assert_commit_mark(f, 0);
}

/* Stores a vote while the mark for a segment's first batch is being written, and appends. */
static int vote_beside_a_mark(struct fixture *f)
{
    struct outcome o = {0, -1};
    uint8_t *data[2];
    empty_dir(f->dir);
    f->backend = "sync";
    rguard_wal *w = open_untimed(f);
    append_range(w, 1, PER_SEGMENT, 1, LEN, 1);
    idle(w);
    assert_int_equal(queue_record(w, PER_SEGMENT + 1, 1, LEN, &data[0], &o), 0);
    rguard__wal_submit(w, false);
    assert_int_equal(w->disk->ops->process(w->disk, 0), 1);
    rguard__wal_high_water_step(w);
    assert_true(w->high_water.blocks_batches);
    assert_int_equal(rguard_wal_meta_set(w, 2, 1), 0);
    assert_int_equal(queue_record(w, PER_SEGMENT + 2, 2, LEN, &data[1], &o), 0);
    rguard__wal_resume(w); /* A step of the event loop finds the mark still in flight. */
    rguard__wal_submit(w, false);
    const int rc = rguard_wal_close(w);
    free(data[0]);
    free(data[1]);
    return rc == 0 && o.calls == 2 && o.status == 0;
}

TEST_WITH(a_vote_does_not_start_a_batch_beside_a_mark, setup, teardown)
{
    assert_int_equal(vote_beside_a_mark(*state), 1);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
