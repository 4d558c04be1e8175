/* SPDX-License-Identifier: Apache-2.0 */
/* Tests segments that recovery reads ahead in several pieces. Wherever the damage is, nothing at
 * the boundary of two pieces is lost, taken twice or trusted too early. */
#include "tests/lib/wal/fault_disk.h"
#include "unit.h"

#define SEGMENT (5u * 1024u * 1024u) /* two pieces of 2 MiB and a rest */
#define BYTES   60000u
#define LAST    300u /* in four segments */

/* What the kernel answers to a direct read of the sector at this offset; 0: nothing is wrong. */
static off_t medium_at;
static int medium_error;

/* Stands before the C library's. */
ssize_t pread(int fd, void *buf, size_t len, off_t offset)
{
    if (medium_error != 0 && offset <= medium_at && medium_at < offset + (off_t)len) {
        errno = medium_error;
        return -1;
    }
    return syscall(SYS_pread64, fd, buf, len, offset);
}

static struct rguard_wal_options large(const struct fixture *f)
{
    struct rguard_wal_options o = small(f);
    o.segment_bytes = SEGMENT;
    return o;
}

static void make_log(const struct fixture *f)
{
    struct rguard_wal_options o = large(f);
    rguard_wal *w = must_open(f, &o);
    append_range(w, 1, LAST, 1, BYTES, 3);
    assert_int_equal(rguard_wal_close(w), 0);
}

TEST_EACH_BACK_END(every_record_is_found)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = large(f);
    make_log(f);
    for (int i = 0; i < 3; i++) {
        rguard_wal *w = must_open(f, &o);
        assert_int_equal(rguard_wal_last_index(w), LAST);
        check_range(w, 1, LAST, 1, BYTES);
        assert_int_equal(rguard_wal_close(w), 0);
    }
}

/* The same damage gets the same verdict, whether or not the disk reads ahead. */
TEST_EACH_BACK_END(damage_is_found_where_it_is)
{
    static const char *const names[] = {"00000000000000000001.wal", "00000000000000000002.wal",
                                        "00000000000000000003.wal"};
    static const uint64_t offsets[] = {2u << 20, (4u << 20) - 1, (4u << 20) + 70000};
    struct fixture *f = *state;
    struct rguard_wal_options o = large(f);
    o.read_only = true;
    make_log(f);
    for (size_t i = 0; i < 3; i++) {
        for (size_t k = 0; k < sizeof offsets / sizeof offsets[0]; k++) {
            struct rguard_wal_report r = {.size = sizeof r}, bare = {.size = sizeof bare};
            struct fault_disk *x = fault_disk(f); /* it reads ahead, but in process() */
            rguard_wal *w = NULL, *v = NULL;
            flip(f->dir, names[i], offsets[k], 3);
            int rc = rguard_wal_open(f->dir, &o, &w, &r);
            assert_int_equal(rguard__wal_open_disk(&x->base, &o, &v, &bare), rc);
            assert_int_equal(r.verdict, RGUARD_WAL_CORRUPT);
            assert_string_equal(r.file, names[i]);
            assert_true(r.offset <= offsets[k] && r.offset + 4 * BYTES > offsets[k]);
            assert_int_equal(bare.offset, r.offset);
            assert_int_equal(bare.verdict, r.verdict);
            assert_string_equal(bare.message, r.message);
            flip(f->dir, names[i], offsets[k], 3);
            if (w != NULL) {
                rguard_wal_close(w);
                rguard_wal_close(v);
            }
        }
    }
    rguard_wal *w = must_open(f, &o);
    rguard_wal_close(w);
}

TEST_EACH_BACK_END(unreadable_sectors_in_every_piece)
{
    static const uint64_t bad[] = {4096, 2u << 20, (4u << 20) + 4096};
    struct fixture *f = *state;
    struct rguard_wal_options o = large(f);
    make_log(f);
    uint32_t before = dir_sum(f->dir);
    for (size_t i = 0; i < 3; i++) {
        struct rguard_wal_report r = {.size = sizeof r};
        struct fault_disk *x = fault_disk(f);
        rguard_wal *w = NULL;
        x->fault = FAIL_READ;
        x->bad_block = bad[i];
        assert_int_equal(rguard__wal_open_disk(&x->base, &o, &w, &r), -EIO);
        assert_int_equal(r.verdict, RGUARD_WAL_UNREADABLE);
        assert_string_equal(r.file, FIRST_SEGMENT);
        assert_true(r.offset <= bad[i] && r.offset + 4 * BYTES > bad[i]);
        assert_null(w);
        assert_int_equal(dir_sum(f->dir), before);
    }
}

/* A file that ends within a piece, and within the one that is read ahead. */
TEST_EACH_BACK_END(files_that_have_lost_their_ends)
{
    static const off_t sizes[] = {5000, 1u << 20, 2u << 20, (2u << 20) + 4096, (4u << 20) + 512};
    struct fixture *f = *state;
    struct rguard_wal_options o = large(f);
    make_log(f);
    for (size_t i = sizeof sizes / sizeof sizes[0]; i > 0; i--) {
        struct rguard_wal_report r = {.size = sizeof r};
        rguard_wal *w = NULL;
        assert_int_equal(truncate(PATH(f->dir, "00000000000000000002.wal"), sizes[i - 1]), 0);
        assert_int_equal(rguard_wal_open(f->dir, &o, &w, &r), RGUARD_ECORRUPT);
        assert_string_equal(r.file, "00000000000000000002.wal");
        assert_true(r.offset <= (uint64_t)sizes[i - 1]);
        assert_true(r.offset + 4 * BYTES > (uint64_t)sizes[i - 1]);
    }
}

/* The first segment is large, so that it is read ahead of, and the one behind it is one piece: what
 * fails there must not be taken for the end of the log. */
TEST_EACH_BACK_END(a_small_segment_that_cannot_be_read)
{
    static const int errors[] = {-ENOMEM, -EACCES};
    struct fixture *f = *state;
    struct rguard_wal_options o = large(f);
    rguard_wal *w = must_open(f, &o);
    append_range(w, 1, 3, 1, BYTES, 3); /* not enough for a spare of that size */
    assert_int_equal(rguard_wal_close(w), 0);
    o.segment_bytes = 1024 * 1024;
    w = must_open(f, &o);
    append_range(w, 4, 90, 1, BYTES, 3);
    struct fixture killed = {.backend = f->backend};
    make_dir(killed.dir);
    copy_dir(f->dir, killed.dir);
    assert_int_equal(rguard_wal_close(w), 0);
    uint32_t before = dir_sum(killed.dir);
    for (size_t i = 0; i < sizeof errors / sizeof errors[0]; i++) {
        struct rguard_wal_report r = {.size = sizeof r};
        struct fault_disk *x = fault_disk(&killed);
        w = NULL;
        x->failing_name = "00000000000000000002.wal";
        x->failing_error = errors[i];
        int rc = rguard__wal_open_disk(&x->base, &o, &w, &r);
        if (rc != errors[i] || strstr(r.message, "00000000000000000002.wal") == NULL) {
            fail_msg("open: %s, last %u: %s", rguard_err_name(rc), (unsigned)r.last_index,
                     r.message);
        }
        assert_null(w);
        assert_int_equal(dir_sum(killed.dir), before);
    }
    sh_remove_dir(killed.dir);
}

/* Direct reads return the block layer's own error codes for what a device cannot read. */
TEST_EACH_BACK_END(every_device_error_counts_as_eio)
{
    static const int errors[] = {EIO, ENODATA, EREMOTEIO, EILSEQ, ENOLINK, ETIMEDOUT};
    struct fixture *f = *state;
    struct rguard_wal_options o = small(f);
    rguard_wal *w = must_open(f, &o);
    append_range(w, 1, 9, 1, 500, 3);
    assert_int_equal(rguard_wal_close(w), 0);
    uint32_t before = dir_sum(f->dir);
    for (size_t i = 0; i < sizeof errors / sizeof errors[0]; i++) {
        struct rguard_wal_report r = {.size = sizeof r};
        w = NULL;
        medium_at = 8192 + 512;
        medium_error = errors[i];
        int rc = rguard_wal_open(f->dir, &o, &w, &r);
        medium_error = 0;
        if (rc != -EIO || r.verdict != RGUARD_WAL_UNREADABLE) {
            fail_msg("%s: %s (%s): %s", strerror(errors[i]), rguard_err_name(rc),
                     rguard_wal_verdict_name(r.verdict), r.message);
        }
        assert_int_equal(dir_sum(f->dir), before);
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
