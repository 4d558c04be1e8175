/* SPDX-License-Identifier: Apache-2.0 */
/* Tests the scrubber: corruption in an open log is found, identified from memory and repaired,
 * and the log goes on. */
#include "tests/lib/wal/fault_disk.h"
#include "tests/lib/wal/peer.h"
#include "unit.h"

static int put_known(rguard_wal *w, uint64_t index, uint32_t len)
{
    return put_len(w, &(struct rguard_wal_record){.index = index, .term = 1, .len = len}, 1, 1, 0);
}

/* Scrubs the whole log in steps of @bytes, and returns how many steps found damage. */
static int scrub_pass(rguard_wal *w, size_t bytes, int *steps)
{
    int done = 0, found = 0;
    for (*steps = 0; !done; ++*steps) {
        int rc = rguard_wal_scrub_step(w, bytes, &done);
        if (rc != 0 && rc != RGUARD_ECORRUPT) {
            fail_msg("step %d: %s", *steps, rguard_err_name(rc));
        }
        found += rc == RGUARD_ECORRUPT;
        assert_true(*steps < 10000);
    }
    return found;
}

TEST_WITH(nothing_is_found_in_a_healthy_log, setup, teardown)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = recover_options();
    int steps, done = 0;
    rguard_wal *w = must_open(f, &o);
    assert_int_equal(rguard_wal_scrub_step(w, 4096, &done), 0); /* empty */
    assert_int_equal(done, 1);
    append_range(w, 1, 100, 1, 5000, 1);
    assert_int_equal(scrub_pass(w, 1, &steps), 0);
    assert_in_range(steps, 100, 101); /* one batch at least, one batch at most */
    assert_int_equal(scrub_pass(w, 64 * 1024, &steps), 0);
    assert_in_range(steps, 12, 15);
    assert_int_equal(rguard_wal_scrub_step(w, 4 * 8192, &done), 0);
    assert_int_equal(rguard_wal_truncate_prefix(w, 60),
                     0); /* what was next is not there any more */
    append_range(w, 101, 110, 1, 5000, 1);
    assert_int_equal(rguard_wal_truncate_suffix(w, 105), 0);
    assert_int_equal(rguard_wal_flush(w), 0);
    assert_int_equal(scrub_pass(w, 100000, &steps), 0);
    uint8_t *data; /* in flight, or about to be: not looked at */
    struct outcome out = {0, 0};
    assert_int_equal(queue_record(w, 105, 1, 50000, &data, &out), 0);
    (void)rguard_wal_process(w);
    assert_int_equal(scrub_pass(w, 100000, &steps), 0);
    assert_int_equal(rguard_wal_flush(w), 0);
    free(data);
    assert_int_equal(rguard_wal_close(w), 0);
}

static uint64_t data_of(rguard_wal *w, uint64_t index)
{
    return rguard__wal_index_get(&w->index, index)->lsn;
}

TEST_WITH(corruption_is_found_and_repaired_online, setup, teardown)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = recover_options();
    struct rguard_wal_fault faults[MAX_FAULTS];
    struct rguard_wal_record r;
    int steps;
    rguard_wal *w = must_open(f, &o);
    for (uint64_t b = 0; b < 5; b++) {
        append_range(w, 3 * b + 1, 3 * b + 3, 1, batch_len[b], 3);
    }
    assert_int_equal(rguard__wal_high_water_sync(w), 0); /* Otherwise the first finding does it. */
    for (int b = 0; b < 5; b++) { /* the last one, too: nothing is behind it */
        uint64_t index = 3 * (uint64_t)b + 2;
        uint32_t before = dir_sum(f->dir);
        flip(f->dir, FIRST_SEGMENT, data_of(w, index) + 3, 1);
        assert_int_equal(scrub_pass(w, 4096, &steps), 1);
        assert_int_equal(list_faults(w, faults), 1);
        assert_int_equal(faults[0].kind, RGUARD_WAL_FAULT_PAYLOAD);
        assert_int_equal(faults[0].verdict, RGUARD_WAL_CORRUPT);
        assert_int_equal(faults[0].first_index, index);
        assert_int_equal(faults[0].last_index, index);
        assert_int_equal(faults[0].lsn, batch_at[b]);
        assert_int_equal(rguard_wal_fault_record(w, index, &r), 0);
        assert_int_equal(r.len, batch_len[b]);
        assert_int_equal(scrub_pass(w, 4096, &steps), 0); /* it is told once */
        assert_int_equal(list_faults(w, faults), 1);
        assert_int_equal(put_known(w, index, batch_len[b] - 1), RGUARD_ECHECKSUM);
        assert_int_equal(put_known(w, index, batch_len[b]), 0);
        assert_int_equal(list_faults(w, faults), 0);
        assert_int_equal(dir_sum(f->dir), before);
        assert_int_equal(scrub_pass(w, 4096, &steps), 0);
        check_record(w, index, 1, batch_len[b]);
    }
    append_range(w, 16, 20, 2, 100, 2);
    assert_int_equal(rguard_wal_close(w), 0);
    w = must_open(f, &o);
    assert_int_equal(rguard_wal_last_index(w), 20);
    check_sample(w, RECORDS);
    assert_int_equal(rguard_wal_close(w), 0);
}

/* Any sector of any batch, and whole batches, over several segments. */
TEST_WITH(any_damage_is_found, setup, teardown)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = recover_options();
    struct rguard_wal_fault faults[MAX_FAULTS];
    int steps, bad = 0;
    srand(77);
    rguard_wal *w = must_open(f, &o);
    append_range(w, 1, 60, 1, 5000, 1);
    for (int round = 0; round < 200; round++) {
        /* One batch of 8 KiB, or two neighbours; 5664 of 8192 bytes mean something. */
        uint64_t index = 1 + (uint64_t)rand() % 60;
        uint64_t lsn = data_of(w, index) / 8192 * 8192;
        const struct wal_segment *g = rguard__wal_segments_find(&w->segments, data_of(w, index));
        char name[WAL_NAME_MAX];
        uint64_t batch = g->first_lsn + 4096 + (lsn - g->first_lsn) / 8192 * 8192;
        batch = data_of(w, index) < batch ? batch - 8192 : batch;
        uint64_t at = batch - g->first_lsn;
        rguard__wal_segment_name(g->sequence, name);
        int kind = round % 4;
        uint32_t before = dir_sum(f->dir);
        if (kind == 0) {
            flip(f->dir, name, at + (uint64_t)rand() % 5600, (unsigned)rand() % 8);
        } else if (kind == 1) {
            zero(f->dir, name, at + (uint64_t)rand() % 11 * 512, 512);
        } else if (kind == 2) {
            zero(f->dir, name, at, 8192);
        } else {
            zero(f->dir, name, at, at + 16384 <= g->bytes - 4096 ? 16384 : 8192);
        }
        if (dir_sum(f->dir) == before) {
            continue;
        }
        assert_int_equal(scrub_pass(w, 30000, &steps), 1);
        size_t n = list_faults(w, faults);
        for (size_t i = 0; i < n; i++) {
            for (uint64_t k = faults[i].first_index; k != 0 && k <= faults[i].last_index; k++) {
                assert_int_equal(put_known(w, k, 5000), 0);
                bad++;
            }
        }
        if (list_faults(w, faults) != 0) {
            fail_msg("round %d, kind %d, record %u: %s", round, kind, (unsigned)index,
                     faults[0].text);
        }
        assert_int_equal(scrub_pass(w, 30000, &steps), 0);
        check_range(w, 1, 60, 1, 5000);
    }
    assert_true(bad > 50);
    append_range(w, 61, 70, 1, 5000, 1);
    assert_int_equal(rguard_wal_close(w), 0);
    w = must_open(f, &o);
    check_range(w, 1, 70, 1, 5000);
    assert_int_equal(rguard_wal_close(w), 0);
}

TEST_WITH(a_device_that_cannot_read, setup, teardown)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = recover_options();
    struct rguard_wal_fault faults[MAX_FAULTS];
    int steps;
    f->backend = "sync";
    struct fault_disk *x = fault_disk(f);
    rguard_wal *w = open_on(x, &o);
    append_range(w, 1, 10, 1, 3000, 1); /* one to a block */
    x->fault = FAIL_READ;
    x->bad_block = 12288 + 1024;
    assert_int_equal(scrub_pass(w, 1 << 20, &steps), 1);
    assert_int_equal(list_faults(w, faults), 1);
    assert_int_equal(faults[0].kind, RGUARD_WAL_FAULT_UNREADABLE);
    assert_int_equal(faults[0].offset, 12288 + 1024);
    assert_int_equal(faults[0].damaged_bytes, 512);
    assert_int_equal(faults[0].first_index, 3);
    append_range(w, 11, 12, 1, 3000, 1);
    x->fault = NO_FAULT;
    assert_int_equal(put_known(w, 3, 3000), 0);
    assert_int_equal(list_faults(w, faults), 0);
    assert_int_equal(rguard_wal_close(w), 0);
}

/* What was damaged has been dropped behind a snapshot: it is not missed. */
TEST_WITH(damage_that_is_dropped, setup, teardown)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = recover_options();
    struct rguard_wal_fault faults[MAX_FAULTS];
    int steps;
    rguard_wal *w = must_open(f, &o);
    append_range(w, 1, 40, 1, 5000, 1);
    flip(f->dir, FIRST_SEGMENT, data_of(w, 4), 1);
    assert_int_equal(scrub_pass(w, 1 << 20, &steps), 1);
    assert_int_equal(list_faults(w, faults), 1);
    assert_int_equal(rguard_wal_truncate_prefix(w, 30), 0);
    assert_int_equal(put_known(w, 4, 5000), -ENOENT);
    assert_int_equal(list_faults(w, faults), 0);
    assert_int_equal(scrub_pass(w, 1 << 20, &steps), 0);
    assert_int_equal(rguard_wal_close(w), 0);
    w = must_open(f, &o);
    check_range(w, 31, 40, 1, 5000);
    assert_int_equal(rguard_wal_close(w), 0);
}

/* What was damaged has been truncated: it is not missed, and nobody has it any more. */
TEST_WITH(damage_that_is_truncated, setup, teardown)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = recover_options();
    struct rguard_wal_fault faults[MAX_FAULTS];
    int steps;
    rguard_wal *w = must_open(f, &o);
    append_range(w, 1, 12, 1, 2000, 3);
    flip(f->dir, FIRST_SEGMENT, data_of(w, 5), 1);
    flip(f->dir, FIRST_SEGMENT, data_of(w, 8), 1);
    assert_int_equal(scrub_pass(w, 1 << 20, &steps), 1);
    assert_int_equal(list_faults(w, faults), 2);
    assert_int_equal(rguard_wal_truncate_suffix(w, 5), 0);
    append_range(w, 5, 20, 2, 2000, 3);
    assert_int_equal(scrub_pass(w, 1 << 20, &steps), 0);
    assert_int_equal(list_faults(w, faults), 0);
    assert_int_equal(scrub_pass(w, 1 << 20, &steps), 0);
    assert_int_equal(rguard_wal_close(w), 0);
    w = must_open(f, &o);
    check_range(w, 1, 4, 1, 2000);
    check_range(w, 5, 20, 2, 2000);
    assert_int_equal(rguard_wal_close(w), 0);
}

/* A truncation that is not durable yet has removed nothing on disk: the power may fail first. */
TEST_WITH(a_truncation_that_is_queued, setup, teardown)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = recover_options();
    struct rguard_wal_fault faults[MAX_FAULTS];
    struct rguard_wal_report r = {.size = sizeof r};
    struct fixture lost;
    int steps;
    rguard_wal *w = must_open(f, &o), *v = NULL;
    append_range(w, 1, 12, 1, 2000, 3);
    flip(f->dir, FIRST_SEGMENT, data_of(w, 4), 1);
    flip(f->dir, FIRST_SEGMENT, data_of(w, 5), 1);
    assert_int_equal(rguard_wal_truncate_suffix(w, 5), 0);
    assert_int_equal(scrub_pass(w, 1 << 20, &steps), 1);
    assert_int_equal(put_known(w, 4, 2000), 0);
    make_dir(lost.dir);
    copy_dir(f->dir, lost.dir); /* what is left if the power fails now */
    o.open_damaged = true;
    int rc = rguard_wal_open(lost.dir, &o, &v, &r);
    if (rc != 0) {
        fail_msg("%s: %s", rguard_err_name(rc), r.message);
    }
    assert_int_equal(put_known(v, 5, 2000), 0);
    assert_int_equal(list_faults(v, faults), 0);
    check_range(v, 1, 12, 1, 2000);
    assert_int_equal(rguard_wal_close(v), 0);
    sh_remove_dir(lost.dir);
    assert_int_equal(rguard_wal_flush(w), 0);
    assert_int_equal(scrub_pass(w, 1 << 20, &steps), 0);
    assert_int_equal(list_faults(w, faults), 0);
    assert_int_equal(rguard_wal_close(w), 0);
    o.open_damaged = false;
    w = must_open(f, &o);
    check_range(w, 1, 4, 1, 2000);
    assert_int_equal(rguard_wal_last_index(w), 4);
    assert_int_equal(rguard_wal_close(w), 0);
}

static void append_two(rguard_wal *w, const uint8_t *data, uint32_t len1, uint32_t len2)
{
    struct rguard_wal_record r[2] = {{.index = 1, .term = 1, .type = 1, .len = len1, .data = data},
                                     {.index = 2, .term = 1, .type = 1, .len = len2, .data = data}};
    assert_int_equal(rguard_wal_append(w, r, 2, NULL, NULL), 0);
    assert_int_equal(rguard_wal_flush(w), 0);
}

/* The bytes of an empty record may begin where its batch ends. */
TEST_WITH(an_empty_record_at_the_very_end, setup, teardown)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = recover_options();
    struct rguard_wal_fault faults[MAX_FAULTS];
    struct rguard_wal_record r;
    const uint32_t len = 4096 - 512 - 8 * 4 - 2 * 32;
    uint8_t data[4096];
    int steps;
    contents(1, 1, data, len);
    for (int in_use = 0; in_use < 2; in_use++) {
        empty_dir(f->dir);
        rguard_wal *w = must_open(f, &o);
        append_two(w, data, len, 0);
        assert_int_equal(w->last.length, 4096);
        assert_int_equal(data_of(w, 2), 8192);
        uint64_t at = data_of(w, 1);
        o.open_damaged = !in_use;
        if (in_use) {
            flip(f->dir, FIRST_SEGMENT, at, 1);
            assert_int_equal(scrub_pass(w, 1 << 20, &steps), 1);
        } else {
            assert_int_equal(rguard_wal_close(w), 0);
            flip(f->dir, FIRST_SEGMENT, at, 1);
            w = must_open(f, &o);
        }
        assert_int_equal(list_faults(w, faults), 1);
        assert_int_equal(faults[0].kind, RGUARD_WAL_FAULT_PAYLOAD);
        assert_int_equal(faults[0].last_index, 1);
        assert_int_equal(put_known(w, 1, len), 0);
        assert_int_equal(list_faults(w, faults), 0);
        assert_int_equal(rguard_wal_close(w), 0);
        o.open_damaged = false;
        w = must_open(f, &o);
        assert_int_equal(rguard_wal_last_index(w), 2);
        assert_int_equal(rguard_wal_stat(w, 2, &r), 0);
        assert_int_equal(rguard_wal_close(w), 0);
    }
}

/* All of the damage and nothing else, wherever it lies in a log of two segments. */
TEST_WITH(what_is_healthy_is_not_listed, setup, teardown)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = recover_options();
    struct rguard_wal_fault faults[MAX_FAULTS];
    int steps;
    rguard_wal *w = must_open(f, &o);
    append_range(w, 1, 16, 1, 5000, 1);
    assert_int_equal(w->segments.n, 2);
    for (uint64_t index = 1; index <= 11; index++) {
        flip(f->dir, FIRST_SEGMENT, data_of(w, index), 1);
        assert_int_equal(scrub_pass(w, 1 << 20, &steps), 1);
        assert_int_equal(list_faults(w, faults), 1);
        assert_int_equal(faults[0].first_index, index);
        assert_int_equal(faults[0].last_index, index);
        assert_int_equal(put_known(w, index, 5000), 0);
    }
    assert_int_equal(rguard_wal_close(w), 0);
}

/* Nothing of the batch is left, and its successor, which tells what it was, is two files away. */
TEST_WITH(one_batch_to_a_segment, setup, teardown)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = recover_options();
    struct rguard_wal_fault faults[MAX_FAULTS];
    char name[WAL_NAME_MAX];
    int steps;
    rguard_wal *w = must_open(f, &o);
    append_range(w, 1, 5, 1, 80000, 1);
    for (uint64_t index = 1; index <= 5; index++) {
        uint32_t before = dir_sum(f->dir);
        rguard__wal_segment_name(index, name);
        zero(f->dir, name, 4096, 88 * 1024);
        assert_int_equal(scrub_pass(w, 1 << 20, &steps), 1);
        assert_int_equal(list_faults(w, faults), 1);
        assert_int_equal(faults[0].first_index, index);
        assert_int_equal(put_known(w, index, 80000), 0);
        assert_int_equal(list_faults(w, faults), 0);
        assert_int_equal(dir_sum(f->dir), before);
    }
    assert_int_equal(rguard_wal_close(w), 0);
}

/* The last batches have no successor to tell of them, but they are known in memory. */
TEST_WITH(the_last_batches_are_known_from_memory, setup, teardown)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = recover_options();
    struct rguard_wal_fault faults[MAX_FAULTS];
    int steps;
    fresh(f, KILLED);
    rguard_wal *w = must_open(f, &o); /* their headers come from the disk, then from memory */
    for (uint64_t last = RECORDS; last <= RECORDS + 2; last += 2) {
        assert_int_equal(rguard__wal_high_water_sync(w), 0); /* Otherwise the finding does it. */
        uint32_t before = dir_sum(f->dir);
        uint64_t from = last == RECORDS ? batch_at[3] : batch_at[5];
        zero(f->dir, FIRST_SEGMENT, from, 16384);
        assert_int_equal(scrub_pass(w, 1 << 20, &steps), 1);
        size_t n = list_faults(w, faults);
        assert_int_equal(n, 2);
        for (size_t i = 0; i < n; i++) {
            for (uint64_t k = faults[i].first_index; k <= faults[i].last_index; k++) {
                uint32_t len = k <= RECORDS ? batch_len[(k - 1) / 3] : 50;
                assert_int_equal(put_known(w, k, len), 0);
            }
        }
        assert_int_equal(list_faults(w, faults), 0);
        assert_int_equal(dir_sum(f->dir), before);
        append_range(w, last + 1, last + 2, 1, 50, 1);
    }
    assert_int_equal(rguard_wal_close(w), 0);
}

/* Both copies of a header, and that of the segment that is next. */
TEST_WITH(damaged_segment_headers_are_rewritten, setup, teardown)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = recover_options();
    char name[WAL_NAME_MAX];
    int steps;
    rguard_wal *w = must_open(f, &o);
    flip(f->dir, FIRST_SEGMENT, 10, 1);
    assert_int_equal(scrub_pass(w, 1 << 20, &steps), 0); /* nothing is in it yet */
    zero(f->dir, FIRST_SEGMENT, 92 * 1024, 4096);
    assert_int_equal(rguard_wal_close(w), 0);
    w = must_open(f, &o);
    append_range(w, 1, 16, 1, 5000, 1);
    run_until_idle(w);
    assert_int_equal(count_segments(f->dir), 3);
    uint32_t before = dir_sum(f->dir);
    for (uint64_t k = 1; k <= 3; k++) {
        rguard__wal_segment_name(k, name);
        flip(f->dir, name, 10, 1);
        zero(f->dir, name, 92 * 1024, 4096);
    }
    assert_int_equal(scrub_pass(w, 1 << 20, &steps), 0);
    assert_int_equal(dir_sum(f->dir), before);
    assert_int_equal(rguard_wal_close(w), 0);
}

/* What a file has lost of its end reads as zeros; where zeros were, nothing is damaged. */
TEST_WITH(a_file_that_lost_nothing_but_zeros, setup, teardown)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = recover_options();
    struct rguard_wal_record r;
    uint8_t data[3000] = {0}, got[3000];
    int steps;
    rguard_wal *w = must_open(f, &o);
    append_two(w, data, 10, sizeof data);
    assert_int_equal(truncate(PATH(f->dir, FIRST_SEGMENT), 4096 + 1024), 0);
    assert_int_equal(scrub_pass(w, 1 << 20, &steps), 0);
    assert_int_equal(rguard_wal_read(w, 2, &r, got, sizeof got), 0);
    assert_memory_equal(got, data, sizeof data);
    assert_int_equal(rguard_wal_close(w), 0);
}

/* The disk has lost a vote's write to one or both of its slots, whose older content is intact. */
TEST_WITH(a_lost_write_of_a_vote_is_found_and_repaired, setup, teardown)
{
    static uint8_t before[WAL_META_BYTES];
    struct fixture *f = *state;
    const struct rguard_wal_options o = small(f);
    rguard_wal *w = must_open(f, &o);
    for (unsigned lost = 1; lost <= 3; lost++) {
        uint64_t term, vote;
        peek(f->dir, "meta", 0, before, sizeof before);
        assert_int_equal(rguard_wal_meta_set(w, lost, 7), 0);
        assert_int_equal(rguard__wal_scrub_meta(w), 0);
        for (unsigned copy = 0; copy < 2; copy++) {
            const uint64_t at = (w->meta.generation % 2 * 2 + copy) * WAL_BLOCK;
            if ((lost >> copy & 1) != 0) {
                patch(f->dir, "meta", at, before + at, WAL_BLOCK);
            }
        }
        assert_int_equal(rguard__wal_scrub_meta(w), 1);
        close_as_if_killed(f->dir, w);
        w = must_open(f, &o);
        rguard_wal_meta_get(w, &term, &vote);
        assert_int_equal(term, lost);
        assert_int_equal(vote, 7);
    }
    assert_int_equal(rguard_wal_close(w), 0);
}

int main(void)
{
    in_memory = true;
    return run_all_tests(NULL, remove_originals);
}
