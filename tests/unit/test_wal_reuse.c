/* SPDX-License-Identifier: Apache-2.0 */
/* Segments that are reused without being zeroed: what recovery makes of their stale sectors, what a
 * clean close leaves of them, and the pool of old files. */
#include "unit.h"
#include "wal/fixture.h"
#include "wal/log/log.h"

#include <raftguard/crc32c.h>

#define SEGMENT (64u * 1024u)
/* A record of this length makes a batch of three blocks, the last sector of which is padding. */
#define LEN     11000u
#define BATCH   (3u * WAL_BLOCK)
#define SECTORS (BATCH / WAL_SECTOR)
/* The record of a batch begins at this offset. */
#define PAYLOAD (WAL_BATCH_HEAD + SECTORS * 4u + sizeof(struct wal_table_row))

/* The last batch of a killed log, which lies in a reused segment. */
static struct
{
    char file[WAL_NAME_MAX];
    uint64_t index, offset, table;
    uint8_t stale[BATCH], written[BATCH];
} last;

static rguard_wal *open_log(const struct fixture *f)
{
    struct rguard_wal_options o = small(f);
    o.segment_bytes = SEGMENT;
    o.mark_idle_ms = UINT32_MAX;
    return must_open(f, &o);
}

static void append(rguard_wal *w, const uint8_t *data)
{
    struct rguard_wal_record r = {
        .index = rguard_wal_last_index(w) + 1, .term = 1, .len = LEN, .data = data};
    assert_int_equal(rguard_wal_append(w, &r, 1, NULL, NULL), 0);
    assert_int_equal(rguard_wal_flush(w), 0);
}

static void compact(rguard_wal *w)
{
    assert_int_equal(rguard_wal_truncate_prefix(w, rguard_wal_last_index(w)), 0);
}

/* Runs the background jobs that are due. */
static void settle(rguard_wal *w)
{
    do {
        assert_int_equal(rguard_wal_process(w), 0);
    } while (worker_is_busy(w) || rguard__wal_prealloc_timeout_ms(w) == 0);
}

/* Appends @data until an old file has become the current segment, and holds one batch. */
static rguard_wal *fill_until_reused(const struct fixture *f, const uint8_t *data)
{
    rguard_wal *w = open_log(f);
    uint64_t recycled_at = UINT64_MAX;
    while (current_segment(w)->sequence < recycled_at) {
        compact(w);
        append(w, data);
        settle(w);
        if (stats(w).recycled == 1 && recycled_at == UINT64_MAX) {
            recycled_at = w->prealloc.segment.sequence;
        }
    }
    return w;
}

/* Leaves a killed log whose last batch has @data, over a stale one that had @old. Nothing proves
 * that this batch was acknowledged. */
static void write_over(const struct fixture *f, const uint8_t *old, const uint8_t *data)
{
    rguard_wal *w = fill_until_reused(f, old);
    const struct wal_segment *g = current_segment(w);
    assert_int_not_equal(g->fingerprint_bytes, 0);
    rguard__wal_segment_name(g->sequence, last.file);
    last.offset = w->end - g->first_lsn;
    last.table = rguard__wal_segment_limit(g) - g->first_lsn;
    peek(f->dir, last.file, last.offset, last.stale, BATCH);
    append(w, data);
    last.index = rguard_wal_last_index(w);
    assert_int_equal(w->last.length, BATCH);
    peek(f->dir, last.file, last.offset, last.written, BATCH);
    close_as_if_killed(f->dir, w);
}

static void write_over_other_data(const struct fixture *f)
{
    static uint8_t old[LEN], data[LEN];
    contents(1, 1, old, LEN);
    contents(2, 1, data, LEN);
    write_over(f, old, data);
}

/* Returns the report of a read-only open, with the switch @off. */
static struct rguard_wal_report look(const struct fixture *f, const char *off)
{
    struct rguard_wal_options o = {.size = sizeof o, .read_only = true, .backend = "sync"};
    struct rguard_wal_report r = {.size = sizeof r};
    rguard_wal *w = NULL;
    if (off != NULL) {
        setenv("RGUARD_TEST_OFF", off, 1);
    }
    (void)rguard_wal_open(f->dir, &o, &w, &r);
    assert_int_equal(rguard_wal_close(w), 0);
    if (off != NULL) {
        unsetenv("RGUARD_TEST_OFF");
    }
    return r;
}

static void assert_whole(const struct fixture *f, uint64_t last_index)
{
    const struct rguard_wal_report r = look(f, NULL);
    assert_int_equal(r.verdict, RGUARD_WAL_CLEAN_END);
    assert_int_equal(r.last_index, last_index);
    assert_int_equal(r.warnings, 0);
}

/* ---- stale sectors ---- */

TEST_WITH(stale_sectors_are_a_clean_end_whatever_they_imitate, setup, teardown)
{
    const struct fixture *f = *state;
    static alignas(8) uint8_t old[LEN], batch[WAL_BLOCK];
    /* Each old record has a whole batch of another log, at the start of a block. */
    const uint8_t uuid[WAL_UUID] = "another log";
    struct wal_batch_header h = {.type = WAL_TRUNC, .arg_index = 1};
    struct wal_encoder e;
    rguard__wal_encode_start(&e, batch, &h);
    rguard__wal_encode_finish(&e, &(struct wal_batch_pos){uuid, 1, 2, WAL_BLOCK, 0});
    memcpy(old + WAL_BLOCK - PAYLOAD, batch, WAL_BLOCK);
    write_over(f, old, old);
    assert_memory_equal(last.stale + WAL_BLOCK, batch, WAL_BLOCK);
    rguard_wal *w = open_log(f);
    append_range(w, last.index + 1, last.index + 1, 1, 100, 1); /* It ends right before one. */
    close_as_if_killed(f->dir, w);
    assert_whole(f, last.index + 1);
    assert_int_equal(look(f, "stale_is_blank").verdict, RGUARD_WAL_CORRUPT);
}

static void tear(const struct fixture *f, uint32_t missing)
{
    uint8_t torn[BATCH];
    for (size_t i = 0; i < SECTORS; i++) {
        const uint8_t *from = (missing >> i & 1) != 0 ? last.stale : last.written;
        memcpy(torn + i * WAL_SECTOR, from + i * WAL_SECTOR, WAL_SECTOR);
    }
    patch(f->dir, last.file, last.offset, torn, BATCH);
}

TEST_WITH(a_write_torn_over_stale_sectors_is_dropped, setup, teardown)
{
    const struct fixture *f = *state;
    write_over_other_data(f);
    for (uint32_t i = 0; i + 1 < SECTORS; i++) {
        const uint32_t missing[] = {1u << i, (2u << i) - 1, UINT32_MAX << i & ~1u};
        for (size_t k = 0; k < 3; k++) {
            tear(f, missing[k]);
            const struct rguard_wal_report r = look(f, NULL);
            const bool only_padding_arrived = missing[k] == (1u << (SECTORS - 1)) - 1;
            assert_int_equal(r.verdict,
                             only_padding_arrived ? RGUARD_WAL_CLEAN_END : RGUARD_WAL_TORN_TAIL);
            assert_int_equal(r.last_index, last.index - 1);
        }
    }
    tear(f, 1u << 5);
    assert_int_equal(look(f, "stale_is_blank").verdict, RGUARD_WAL_SUSPECT_TAIL);
    assert_int_equal(rguard_wal_close(open_log(f)), 0);
    assert_whole(f, last.index - 1);
}

TEST_WITH(a_lost_write_is_seen_below_the_high_water_mark, setup, teardown)
{
    const struct fixture *f = *state;
    write_over_other_data(f);
    tear(f, UINT32_MAX);
    assert_whole(f, last.index - 1);
    tear(f, 0);
    rguard_wal *w = open_log(f);
    assert_int_equal(rguard__wal_high_water_sync(w), 0);
    close_as_if_killed(f->dir, w);
    tear(f, UINT32_MAX);
    assert_int_equal(look(f, NULL).verdict, RGUARD_WAL_CORRUPT);
}

/* ---- payloads that have CRCs of their own ---- */

/* Writes rows of 64 bytes, each of which ends in its own CRC32C, over other such rows. All sectors
 * that are full of such rows have the same CRC32C. */
static void write_over_other_rows(const struct fixture *f, uint8_t data[LEN])
{
    static uint8_t old[LEN];
    contents(1, 1, old, LEN);
    contents(2, 1, data, LEN);
    for (size_t at = 0; at + 64 <= LEN; at += 64) {
        const uint32_t crcs[] = {rguard_crc32c(0, old + at, 60), rguard_crc32c(0, data + at, 60)};
        memcpy(old + at + 60, &crcs[0], 4);
        memcpy(data + at + 60, &crcs[1], 4);
    }
    write_over(f, old, data);
    assert_memory_not_equal(last.stale + WAL_BLOCK, last.written + WAL_BLOCK, WAL_BLOCK);
}

#define SECOND_BLOCK 0xff00u

TEST_WITH(a_tear_that_keeps_every_crc_is_dropped, setup, teardown)
{
    const struct fixture *f = *state;
    static uint8_t data[LEN];
    write_over_other_rows(f, data);
    assert_whole(f, last.index);
    tear(f, SECOND_BLOCK);
    const struct rguard_wal_report r = look(f, NULL);
    assert_int_equal(r.last_index, last.index - 1);
    assert_int_equal(r.verdict, RGUARD_WAL_TORN_TAIL);
    assert_int_equal(look(f, "payload_hash").last_index, last.index);
}

TEST_WITH(a_lost_block_that_keeps_every_crc_is_repaired, setup, teardown)
{
    const struct fixture *f = *state;
    static uint8_t data[LEN], got[LEN];
    write_over_other_rows(f, data);
    assert_int_equal(rguard_wal_close(open_log(f)), 0);
    tear(f, SECOND_BLOCK);
    assert_int_equal(look(f, NULL).verdict, RGUARD_WAL_CORRUPT);
    struct rguard_wal_options o = small(f);
    o.open_damaged = true;
    rguard_wal *w = must_open(f, &o);
    struct rguard_wal_record r;
    assert_int_not_equal(rguard_wal_read(w, last.index, &r, got, LEN), 0);
    r = (struct rguard_wal_record){.index = last.index, .term = 1, .len = LEN, .data = data};
    r.crc = rguard_crc32c(0, data, LEN);
    assert_int_equal(rguard_wal_repair_put(w, &r, 1, last.index), 0);
    assert_int_equal(rguard_wal_read(w, last.index, &r, got, LEN), 0);
    assert_memory_equal(got, data, LEN);
    assert_int_equal(rguard_wal_close(w), 0);
    assert_whole(f, last.index);
}

/* ---- one flipped bit ---- */

TEST_WITH(a_flipped_bit_is_not_stale, setup, teardown)
{
    const struct fixture *f = *state;
    write_over_other_data(f);
    for (uint64_t at = 0; at < PAYLOAD + LEN; at += at < PAYLOAD ? 7 : 211) {
        flip(f->dir, last.file, last.offset + at, at % 8);
        assert_int_equal(look(f, NULL).verdict, RGUARD_WAL_SUSPECT_TAIL);
        flip(f->dir, last.file, last.offset + at, at % 8);
    }
    patch(f->dir, last.file, last.offset + 5000, "garbage", 7);
    assert_int_equal(look(f, NULL).verdict, RGUARD_WAL_SUSPECT_TAIL);
    assert_int_equal(look(f, "fingerprint").verdict, RGUARD_WAL_TORN_TAIL);
}

TEST_WITH(a_flipped_bit_that_restores_a_stale_sector_is_no_tear, setup, teardown)
{
    const struct fixture *f = *state;
    static uint8_t old[LEN], data[LEN];
    contents(1, 1, old, LEN);
    memcpy(data, old, LEN);
    data[5000] ^= 4;
    data[9000] ^= 3;
    write_over(f, old, data);
    flip(f->dir, last.file, last.offset + PAYLOAD + 5000, 2);
    assert_int_equal(look(f, NULL).verdict, RGUARD_WAL_SUSPECT_TAIL);
    /* One bit does not explain a tear that has left a second sector as it was. */
    tear(f, 1u << (PAYLOAD + 5000) / WAL_SECTOR | 1u << (PAYLOAD + 9000) / WAL_SECTOR);
    assert_int_equal(look(f, NULL).verdict, RGUARD_WAL_TORN_TAIL);
}

/* Flips a bit at @at of the last batch, and makes that sector's fingerprint match, as a collision
 * would. */
static void flip_and_collide(const struct fixture *f, uint64_t at)
{
    uint8_t sector[WAL_SECTOR];
    const uint64_t number = (last.offset + at) / WAL_SECTOR;
    tear(f, 0);
    flip(f->dir, last.file, last.offset + at, at % 8);
    peek(f->dir, last.file, number * WAL_SECTOR, sector, sizeof sector);
    const uint32_t fingerprint = rguard__wal_fingerprint(sector);
    patch(f->dir, last.file, last.table + number * 4, &fingerprint, 4);
}

TEST_WITH(a_flipped_bit_is_no_tear_even_if_fingerprints_collide, setup, teardown)
{
    const struct fixture *f = *state;
    write_over_other_data(f);
    for (uint64_t at = 0; at < PAYLOAD + LEN; at += at < PAYLOAD ? 5 : 211) {
        flip_and_collide(f, at);
        assert_int_equal(look(f, NULL).verdict, RGUARD_WAL_SUSPECT_TAIL);
    }
    flip_and_collide(f, offsetof(struct wal_batch_header, salt));
    assert_int_equal(look(f, NULL).verdict, RGUARD_WAL_SUSPECT_TAIL);
}

/* ---- version 2 ---- */

/* Returns the number of segment files that are not as release 0.2 would have written them. */
static int count_reused(const struct fixture *f, uint64_t newest)
{
    int n = 0;
    for (uint64_t sequence = 1; sequence <= newest; sequence++) {
        struct wal_segment_header first, copy;
        if (exists(f->dir, NTH_SEGMENT(sequence))) {
            peek(f->dir, NTH_SEGMENT(sequence), 0, &first, sizeof first);
            peek(f->dir, NTH_SEGMENT(sequence), SEGMENT - WAL_BLOCK, &copy, sizeof copy);
            n += first.version != WAL_VERSION || copy.version != WAL_VERSION;
        }
    }
    return n;
}

static int reused_after_a_close(struct fixture *f)
{
    (void)rguard_wal_close(open_log(f));
    return count_reused(f, 16);
}

TEST_WITH(a_clean_close_leaves_version_2, setup, teardown)
{
    struct fixture *f = *state;
    write_over_other_data(f);
    assert_int_equal(count_reused(f, 16), 2); /* These are the current segment and the spare. */
    assert_int_equal(reused_after_a_close(f), 0);
    assert_whole(f, last.index); /* Any stale byte would be a warning now. */
}

static int reused_in_one_life(struct fixture *f)
{
    static uint8_t data[LEN];
    empty_dir(f->dir);
    rguard_wal *w = fill_until_reused(f, data);
    const bool reused = current_segment(w)->fingerprint_bytes != 0;
    return rguard_wal_close(w) == 0 ? reused : -1;
}

TEST_WITH(only_files_with_known_contents_are_not_zeroed, setup, teardown)
{
    struct fixture *f = *state;
    static uint8_t data[LEN];
    assert_int_equal(reused_in_one_life(f), 1);
    rguard_wal *w = fill_until_reused(f, data);
    assert_int_equal(current_segment(w)->fingerprint_bytes, 0);
    assert_int_equal(rguard_wal_close(w), 0);
}

TEST_WITH(a_record_that_needs_the_whole_file_gets_a_zeroed_one, setup, teardown)
{
    const struct fixture *f = *state;
    static uint8_t data[LEN];
    const uint32_t len = SEGMENT - WAL_OVERHEAD - 2000;
    rguard_wal *w = fill_until_reused(f, data);
    append(w, data);
    settle(w);
    assert_int_not_equal(w->prealloc.segment.fingerprint_bytes, 0);
    const uint64_t index = rguard_wal_last_index(w) + 1;
    append_range(w, index, index, 1, len, 1);
    check_record(w, index, 1, len);
    close_as_if_killed(f->dir, w);
    assert_whole(f, index);
}

/* ---- the pool ---- */

static uint64_t clock_ms, free_space;

static uint64_t get_clock(struct rguard_disk *d UNUSED)
{
    return clock_ms;
}

static uint64_t get_free_space(struct rguard_disk *d UNUSED)
{
    return free_space;
}

static void fill_and_compact(rguard_wal *w)
{
    static uint8_t data[LEN];
    for (int i = 0; i < 40; i++) {
        append(w, data);
    }
    compact(w);
    settle(w);
}

/* Opens a log with our clock and free space, and frees nine of its segments at once. */
static rguard_wal *free_many(const struct fixture *f, uint64_t space)
{
    static struct rguard_disk_ops ops;
    rguard_wal *w = open_log(f);
    clock_ms = rguard__wal_now_ms(w);
    free_space = space;
    ops = *w->disk->ops;
    ops.now_ms = get_clock;
    ops.free_bytes = get_free_space;
    w->disk->ops = &ops;
    fill_and_compact(w);
    return w;
}

TEST_EACH_BACK_END(a_busy_log_makes_no_new_files)
{
    const struct fixture *f = *state;
    rguard_wal *w = free_many(f, UINT64_MAX);
    const int files = count_segments(f->dir);
    const struct rguard_wal_stats before = stats(w);
    for (int i = 0; i < 3; i++) {
        fill_and_compact(w);
    }
    assert_true(count_segments(f->dir) <= files + 1);
    assert_true(stats(w).recycled - before.recycled + 1 >= stats(w).segments - before.segments);
    assert_int_not_equal(current_segment(w)->fingerprint_bytes, 0);
    assert_int_equal(rguard_wal_close(w), 0);
}

static int files_after_idling(struct fixture *f)
{
    empty_dir(f->dir);
    rguard_wal *w = free_many(f, UINT64_MAX);
    const int ms = rguard__wal_prealloc_timeout_ms(w);
    clock_ms += ms > 0 ? (uint64_t)ms : 0;
    settle(w);
    const int files = count_segments(f->dir);
    return rguard_wal_close(w) == 0 ? files : -1;
}

TEST_WITH(the_pool_shrinks_when_the_log_is_idle, setup, teardown)
{
    struct fixture *f = *state;
    assert_int_equal(files_after_idling(f), 4); /* The current one, the spare and two old ones. */
}

TEST_WITH(the_pool_is_given_up_when_space_is_short, setup, teardown)
{
    const struct fixture *f = *state;
    rguard_wal *w = free_many(f, 1u << 30);
    assert_int_equal(count_segments(f->dir), 4);
    free_space = UINT64_MAX;
    fill_and_compact(w);
    assert_true(count_segments(f->dir) >= 11);
    rguard_wal_yield(w);
    settle(w);
    assert_int_equal(count_segments(f->dir), 1);
    assert_int_equal(rguard_wal_close(w), 0);
}

int main(void)
{
    in_memory = true;
    return run_all_tests(NULL, NULL);
}
