/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TEST_WAL_PEER_H
#define RGUARD_TEST_WAL_PEER_H

/* These helpers open a damaged log and put records back, as a peer would. */
#include "tests/lib/wal/sample.h"

#define MAX_FAULTS 16

UNUSED static struct rguard_wal_options damaged_options(void)
{
    struct rguard_wal_options o = recover_options();
    o.open_damaged = true;
    return o;
}

UNUSED static rguard_wal *open_damaged(const char *dir)
{
    struct rguard_wal_options o = damaged_options();
    struct rguard_wal_report r = {.size = sizeof r};
    rguard_wal *w = NULL;
    int rc = rguard_wal_open(dir, &o, &w, &r);
    if (rc != 0) {
        fail_msg("open: %s: %s", rguard_err_name(rc), r.message);
    }
    return w;
}

UNUSED static size_t count_faults(rguard_wal *w)
{
    size_t n = 99;
    assert_int_equal(rguard_wal_faults(w, NULL, 0, &n), 0);
    return n;
}

UNUSED static size_t list_faults(rguard_wal *w, struct rguard_wal_fault *faults)
{
    size_t n;
    memset(faults, 0, MAX_FAULTS * sizeof *faults);
    assert_int_equal(rguard_wal_faults(w, faults, MAX_FAULTS, &n), 0);
    return n;
}

UNUSED static struct rguard_wal_fault fault(rguard_wal *w, size_t i)
{
    struct rguard_wal_fault faults[MAX_FAULTS];
    assert_true(i < list_faults(w, faults));
    return faults[i];
}

/* Puts a peer's record @id, with the contents that it has in term @of. */
UNUSED static int put_len(rguard_wal *w, const struct rguard_wal_record *id, uint64_t of,
                          uint64_t prev_term, uint64_t committed)
{
    struct rguard_wal_record r = *id;
    uint8_t *data = malloc(r.len + 1u);
    contents(r.index, of, data, r.len);
    r.type = 1;
    r.data = data;
    int rc = rguard_wal_repair_put(w, &r, prev_term, committed);
    free(data);
    return rc;
}

/* Puts record @index of the sample log with its original contents, but with @term. */
UNUSED static int put_term(rguard_wal *w, uint64_t index, uint64_t term, uint64_t committed)
{
    struct rguard_wal_record r = {.index = index, .term = term, .len = batch_len[(index - 1) / 3]};
    return put_len(w, &r, 1, 1, committed);
}

UNUSED static int put(rguard_wal *w, uint64_t index)
{
    return put_term(w, index, 1, index);
}

/* Returns the file offset of the data of @record in batch @b of the sample log. */
UNUSED static uint64_t data_at(int b, int record)
{
    uint64_t sectors = (batch_at[b + 1] - batch_at[b]) / 512;
    return batch_at[b] + 512 + 4 * sectors + 3 * 32 + (uint64_t)record * ((batch_len[b] + 7) & ~7u);
}

/* Checks that the first @to bytes of the segment are identical to those of the original log. */
UNUSED static void check_bytes(const struct fixture *f, enum ending ending, uint64_t to)
{
    uint8_t *a = malloc(to), *b = malloc(to);
    peek(f->dir, FIRST_SEGMENT, 0, a, to);
    peek(originals[ending], FIRST_SEGMENT, 0, b, to);
    assert_memory_equal(a, b, to);
    free(a);
    free(b);
}

/* Checks that no fault is left, and that the log takes appends at once and after another open. */
UNUSED static void check_intact(struct fixture *f, rguard_wal *w, uint64_t last, const char *name)
{
    size_t n = count_faults(w);
    if (n != 0 || rguard_wal_last_index(w) != last) {
        fail_msg("%s: %u faults (%s), last %u", name, (unsigned)n, n > 0 ? fault(w, 0).text : "",
                 (unsigned)rguard_wal_last_index(w));
    }
    check_sample(w, last);
    append_range(w, last + 1, last + 2, 2, 100, 1);
    assert_int_equal(rguard_wal_truncate_suffix(w, last + 1), 0);
    assert_int_equal(rguard_wal_close(w), 0);
    assert_false(exists(f->dir, "repair"));
    opens(f->dir, RGUARD_WAL_CLEAN_END, last, name);
}

#endif
