/* SPDX-License-Identifier: Apache-2.0 */
/* Tests the repair of a log whose end is lost: what it may have held, and who can tell. */
#include "tests/lib/wal/fault_disk.h"
#include "tests/lib/wal/peer.h"
#include "unit.h"

/* The last batch is garbage from its first byte on; nothing is behind it. Its records, however many
 * there were, are those that a peer has committed. */
TEST_WITH(a_tail_of_which_nothing_is_known, setup, teardown)
{
    struct fixture *f = *state;
    uint8_t garbage[12288];
    memset(garbage, 0xa5, sizeof garbage);
    for (uint64_t committed = 13; committed <= 15; committed++) {
        fresh(f, KILLED);
        patch(f->dir, FIRST_SEGMENT, batch_at[4], garbage, sizeof garbage);
        rguard_wal *w = open_damaged(f->dir);
        assert_int_equal(count_faults(w), 1);
        struct rguard_wal_fault x = fault(w, 0);
        assert_int_equal(x.kind, RGUARD_WAL_FAULT_LOST);
        assert_int_equal(x.verdict, RGUARD_WAL_SUSPECT_TAIL);
        assert_int_equal(x.first_index, 13);
        assert_int_equal(x.last_index, 0);
        assert_int_equal(put_term(w, 13, 1, 12), RGUARD_EREFUSED);
        assert_int_equal(put_term(w, 14, 1, 15), -EINVAL); /* from the front on */
        assert_int_equal(put_term(w, 12, 1, 15), -ENOENT);
        for (uint64_t i = 13; i <= committed; i++) {
            assert_int_equal(count_faults(w), 1);
            assert_int_equal(put_term(w, i, 1, committed), 0);
        }
        check_bytes(f, KILLED, batch_at[4]);
        assert_true(exists(f->dir, "quarantine-28672"));
        check_intact(f, w, committed, "garbage");
    }
}

/* It was closed cleanly, and the end is gone without a trace: the metadata knows that it was. */
TEST_WITH(a_tail_that_was_acknowledged, setup, teardown)
{
    struct fixture *f = *state;
    fresh(f, CLOSED);
    zero(f->dir, FIRST_SEGMENT, batch_at[3], 92 * 1024 - batch_at[3]);
    rguard_wal *w = open_damaged(f->dir);
    assert_int_equal(count_faults(w), 1);
    assert_int_equal(fault(w, 0).verdict, RGUARD_WAL_CORRUPT);
    assert_int_equal(fault(w, 0).first_index, 10);
    assert_int_equal(fault(w, 0).bytes, batch_at[5] + 4096 - batch_at[3]);
    for (uint64_t i = 10; i <= 12; i++) {
        assert_int_equal(put_term(w, i, 1, 15), 0);
    }
    assert_int_equal(rguard_wal_close(w), 0);
    struct rguard_wal_report r;
    refused(f->dir, RGUARD_WAL_CORRUPT, &r, "half repaired");
    w = open_damaged(f->dir);
    for (uint64_t i = 13; i <= 15; i++) {
        assert_int_equal(put_term(w, i, 1, 15), 0);
    }
    check_intact(f, w, RECORDS, "acknowledged");
}

/* The file was cut in the middle of a batch: what is intact of that one is read, and counted when
 * the tail is to be dropped; how many came behind it nobody knows. */
TEST_WITH(a_batch_that_lost_its_end, setup, teardown)
{
    struct fixture *f = *state;
    struct rguard_wal_report r = {.size = sizeof r};
    uint8_t buf[4096];
    struct rguard_wal_record record;
    fresh(f, CLOSED);
    zero(f->dir, FIRST_SEGMENT, batch_at[3] + 2048, 92 * 1024 - batch_at[3] - 2048);
    assert_int_equal(rguard_wal_drop_tail(f->dir, true, true, &r), 0);
    assert_int_equal(r.last_index, 9);
    assert_int_equal(r.damage_first_index, 10);
    assert_int_equal(r.damage_last_index, 0);
    assert_int_equal(r.dropped_records, 3); /* that are known */
    rguard_wal *w = open_damaged(f->dir);
    assert_int_equal(rguard_wal_last_index(w), 12);
    check_sample(w, 10);
    assert_int_equal(rguard_wal_read(w, 11, &record, buf, sizeof buf), RGUARD_ECORRUPT);
    assert_int_equal(count_faults(w), 2);
    assert_int_equal(fault(w, 0).first_index, 11);
    assert_int_equal(fault(w, 0).last_index, 12);
    assert_int_equal(fault(w, 1).first_index, 13);
    assert_int_equal(fault(w, 1).last_index, 0);
    for (uint64_t i = 11; i <= 15; i++) {
        assert_int_equal(put_term(w, i, 1, 15), 0);
        if (i == 12) {
            check_record(w, 11, 1, batch_len[3]); /* The batch is repaired, the log is not. */
        }
    }
    check_intact(f, w, RECORDS, "cut file");
}

/* More is committed than fits into the tail. The rest was never here, and comes by appending. */
TEST_WITH(a_tail_takes_no_more_than_it_can_have_held, setup, teardown)
{
    struct fixture *f = *state;
    uint8_t data[4000];
    fresh(f, KILLED);
    flip(f->dir, FIRST_SEGMENT, batch_at[4] + 20, 1); /* its header */
    rguard_wal *w = open_damaged(f->dir);
    uint64_t i = 13;
    for (; count_faults(w) > 0 && i < 99; i++) {
        contents(i, 1, data, sizeof data);
        struct rguard_wal_record r = {
            .index = i, .term = 1, .type = 1, .len = sizeof data, .data = data};
        assert_int_equal(rguard_wal_repair_put(w, &r, 1, 1000), 0);
    }
    assert_int_equal(i, 16); /* two of 4000 bytes go into 12 KiB; the third completed it */
    assert_int_equal(rguard_wal_last_index(w), 14);
    check_range(w, 13, 14, 1, sizeof data);
    append_range(w, 15, 20, 1, 4000, 2);
    assert_int_equal(rguard_wal_close(w), 0);
    struct rguard_wal_report r;
    assert_int_equal(verify(f->dir, &r), 0);
    assert_int_equal(r.last_index, 20);
}

/* ---- the lost tail may have truncated surviving records ---- */

/* Puts record @index, 50 bytes of term @term. */
static int put_50(rguard_wal *w, uint64_t index, uint64_t term, uint64_t prev_term)
{
    struct rguard_wal_record r = {.index = index, .term = term, .len = 50};
    return put_len(w, &r, term, prev_term, index);
}

/* Leaves in f->dir what a killed process leaves of @w, with metadata that knows what was
 * acknowledged. */
static void kill_it(struct fixture *f, rguard_wal *w)
{
    uint64_t term, vote;
    rguard_wal_meta_get(w, &term, &vote);
    assert_int_equal(rguard_wal_meta_set(w, term + 1, 0), 0);
    close_as_if_killed(f->dir, w);
}

/* Records 8 to 15 were truncated, 8 and 9 came anew, and all of that is lost. */
static void lose_a_truncation(struct fixture *f)
{
    struct rguard_wal_options o = recover_options();
    struct rguard_wal_report r;
    fresh(f, KILLED);
    rguard_wal *w = must_open(f, &o);
    assert_int_equal(rguard_wal_truncate_suffix(w, 8), 0);
    append_range(w, 8, 9, 2, 50, 1);
    kill_it(f, w);
    zero(f->dir, FIRST_SEGMENT, batch_at[5], 92 * 1024 - batch_at[5]);
    refused(f->dir, RGUARD_WAL_CORRUPT, &r, "lost truncation");
    assert_int_equal(r.damage_first_index, 16);
}

TEST_WITH(a_lost_truncation_is_noticed, setup, teardown)
{
    struct fixture *f = *state;
    lose_a_truncation(f);
    rguard_wal *w = open_damaged(f->dir);
    assert_int_equal(rguard_wal_last_index(w), 15);
    uint32_t before = dir_sum(f->dir);
    assert_int_equal(put_50(w, 16, 2, 2), RGUARD_ECORRUPT); /* the leader's 15 is of term 2 */
    assert_int_equal(put_50(w, 16, 2, 0), RGUARD_ECORRUPT);
    assert_int_equal(dir_sum(f->dir), before);
    assert_int_equal(count_faults(w), 1);
    assert_int_equal(rguard_wal_close(w), 0);
}

static int put_after_truncated_records(struct fixture *f)
{
    rguard_wal *w = open_damaged(f->dir);
    int rc = put_50(w, 16, 2, 2);
    (void)rguard_wal_close(w);
    return rc == 0 ? 1 : 0;
}

TEST_WITH(without_prev_term_two_logs_would_mix, setup, teardown)
{
    struct fixture *f = *state;
    for (int off = 0; off < 2; off++) {
        lose_a_truncation(f);
        assert_int_equal(in_child_without(off ? "repair_prev" : "", put_after_truncated_records, f),
                         off);
    }
}

/* A crash in the middle of putting, or a caller that starts again, changes nothing. */
TEST_WITH(a_tail_may_be_put_twice, setup, teardown)
{
    struct fixture *f = *state;
    uint8_t garbage[12288];
    memset(garbage, 0xa5, sizeof garbage);
    fresh(f, KILLED);
    patch(f->dir, FIRST_SEGMENT, batch_at[4], garbage, sizeof garbage);
    rguard_wal *w = open_damaged(f->dir);
    struct rguard_wal_record r[3] = {{.index = 13, .term = 1, .len = 60},
                                     {.index = 14, .term = 2, .len = 60},
                                     {.index = 15, .term = 3, .len = 60}};
    for (int again = 0; again < 2; again++) {
        assert_int_equal(put_len(w, &r[0], 1, 1, 15), 0);
        assert_int_equal(put_len(w, &r[1], 2, 1, 15), 0);
    }
    assert_int_equal(rguard_wal_close(w), 0);
    w = open_damaged(f->dir);
    assert_int_equal(put_len(w, &r[0], 1, 1, 15), 0);
    assert_int_equal(put_len(w, &r[2], 3, 1, 15), RGUARD_ECORRUPT);
    r[2].term = 1;
    assert_int_equal(put_len(w, &r[2], 1, 2, 15), RGUARD_ECHECKSUM); /* terms do not fall */
    r[2].term = 3;
    assert_int_equal(put_len(w, &r[2], 3, 2, 15), 0);
    assert_int_equal(count_faults(w), 0);
    for (uint64_t i = 13; i <= 15; i++) {
        check_record(w, i, i - 12, 60);
    }
    assert_int_equal(rguard_wal_close(w), 0);
}

/* The record before the tail was lost, too, and came back with a term that nobody had known. */
TEST_WITH(the_record_before_a_lost_tail_was_put, setup, teardown)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = recover_options();
    fresh(f, CLOSED);
    rguard_wal *w = must_open(f, &o);
    append_range(w, 16, 16, 2, 50, 1);
    assert_int_equal(rguard__wal_control(w, WAL_MARK, 0, 0), 0);
    assert_int_equal(rguard_wal_flush(w), 0);
    assert_int_equal(rguard__wal_control(w, WAL_MARK, 0, 0), 0);
    assert_int_equal(rguard_wal_flush(w), 0);
    append_range(w, 17, 17, 2, 50, 1);
    kill_it(f, w);
    zero(f->dir, FIRST_SEGMENT, batch_at[5] + 4096, 8192); /* 16 and the first MARK */
    zero(f->dir, FIRST_SEGMENT, batch_at[5] + 4 * 4096, 4096);
    w = open_damaged(f->dir);
    assert_int_equal(count_faults(w), 2);
    assert_int_equal(fault(w, 0).first_index, 16);
    assert_int_equal(fault(w, 0).last_index, 16);
    assert_int_equal(fault(w, 1).first_index, 17);
    assert_int_equal(put_50(w, 16, 2, 1), 0);
    assert_int_equal(put_50(w, 17, 2, 1), RGUARD_ECORRUPT);
    assert_int_equal(put_50(w, 17, 2, 2), 0);
    assert_int_equal(count_faults(w), 0);
    check_record(w, 16, 2, 50);
    check_record(w, 17, 2, 50);
    assert_int_equal(rguard_wal_close(w), 0);
    struct rguard_wal_report r;
    assert_int_equal(verify(f->dir, &r), 0);
}

/* The batch before the tail is damaged and has records of two terms. Its header has the last
 * term. */
TEST_WITH(the_batch_before_a_lost_tail_is_damaged, setup, teardown)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = recover_options();
    static const uint8_t data[50];
    const struct rguard_wal_record two[] = {{.index = 16, .term = 2, .len = 50, .data = data},
                                            {.index = 17, .term = 3, .len = 50, .data = data}};
    fresh(f, KILLED);
    rguard_wal *w = must_open(f, &o);
    assert_int_equal(rguard_wal_append(w, two, 2, NULL, NULL), 0);
    assert_int_equal(rguard_wal_flush(w), 0);
    append_range(w, 18, 18, 3, 50, 1);
    kill_it(f, w);
    flip(f->dir, FIRST_SEGMENT, batch_at[5] + 590, 1); /* its table */
    zero(f->dir, FIRST_SEGMENT, batch_at[5] + 4096, 4096);
    w = open_damaged(f->dir);
    assert_int_equal(count_faults(w), 2);
    assert_int_equal(fault(w, 0).last_index, 17);
    assert_int_equal(fault(w, 1).first_index, 18);
    assert_int_equal(put_50(w, 18, 3, 2), RGUARD_ECORRUPT);
    assert_int_equal(put_50(w, 18, 3, 3), 0);
    assert_int_equal(count_faults(w), 1);
    assert_int_equal(rguard_wal_close(w), 0);
}

/* A RESET is lost, but the metadata knows the base. The stand-in must let the log continue
 * there. */
TEST_WITH(a_lost_reset, setup, teardown)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = recover_options();
    for (uint64_t index = 15; index <= 20; index += 5) {
        fresh(f, KILLED);
        rguard_wal *w = must_open(f, &o);
        assert_int_equal(rguard_wal_reset(w, index, 3), 0);
        kill_it(f, w);
        zero(f->dir, FIRST_SEGMENT, batch_at[5], 4096);
        w = open_damaged(f->dir);
        assert_int_equal(count_faults(w), 1);
        assert_int_equal(fault(w, 0).first_index, index + 1);
        struct rguard_wal_record large = {.index = index + 1, .term = 3, .len = 5000};
        assert_int_equal(put_len(w, &large, 3, 1, 99), RGUARD_ECORRUPT);
        /* It does not fit, so it was not there. */
        assert_int_equal(put_len(w, &large, 3, 3, 99), 0);
        assert_int_equal(count_faults(w), 0);
        assert_int_equal(rguard_wal_last_index(w), index);
        append_range(w, index + 1, index + 2, 3, 5000, 1);
        assert_int_equal(rguard_wal_close(w), 0);
        w = must_open(f, &o);
        assert_int_equal(rguard_wal_last_index(w), index + 2);
        check_range(w, index + 1, index + 2, 3, 5000);
        assert_int_equal(rguard_wal_close(w), 0);
    }
}

/* The truncation is lost, and the segment with the truncated records has been freed. */
TEST_WITH(the_metadata_reveals_a_lost_truncation, setup, teardown)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = recover_options();
    struct rguard_wal_report r;
    char name[WAL_NAME_MAX];
    fresh(f, KILLED);
    rguard_wal *w = must_open(f, &o);
    append_range(w, 16, 60, 1, 3000, 1);
    assert_int_equal(rguard_wal_truncate_suffix(w, 3), 0);
    assert_int_equal(rguard_wal_truncate_prefix(w, 2), 0);
    uint64_t sequence = w->last.segment, offset = w->last.lsn % o.segment_bytes;
    assert_int_equal(w->last.type, WAL_TRUNC);
    assert_true(w->meta.first_segment > 1);
    kill_it(f, w);
    rguard__wal_segment_name(sequence, name);
    zero(f->dir, name, offset, 4096);
    refused(f->dir, RGUARD_WAL_CORRUPT, &r, "TRUNC");
    assert_string_equal(r.file, name);
    assert_int_equal(r.offset, offset);
    assert_int_equal(r.damage_first_index, 3);
    w = open_damaged(f->dir);
    assert_int_equal(fault(w, 0).first_index, 3);
    assert_int_equal(rguard_wal_last_index(w), 2);
    assert_int_equal(put_50(w, 3, 2, 1), RGUARD_ENOTSUP);
    assert_int_equal(rguard_wal_close(w), 0);
}

int main(void)
{
    in_memory = true;
    return run_all_tests(NULL, remove_originals);
}
