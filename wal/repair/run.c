/* SPDX-License-Identifier: Apache-2.0 */
/* Mending a run of damaged batches at the price of one: the stretch of the segment that holds them
 * is read, patched in memory, and goes through the journal as a whole.
 *
 * Invariant: every batch of a run comes out as it was. So nothing that tells of other damage is
 * written over, and the journal need not note what is owed (rewrite.c). */
#include "wal/repair/repair.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#define RUN_BYTES (1024u * 1024u)

static bool is_plain(const struct wal_fault *f)
{
    return (f->pub.kind == RGUARD_WAL_FAULT_PAYLOAD || f->pub.kind == RGUARD_WAL_FAULT_TABLE) &&
           !f->whole && !f->tail && !f->in_use && is_known_batch(f) && rguard__wal_collected(f) &&
           rguard__wal_is_exact(f);
}

static size_t run_length(const struct wal_fault *f, size_t most)
{
    size_t n = 0;
    while (n < most && is_plain(&f[n]) && f[n].segment.sequence == f->segment.sequence &&
           (n == 0 || f[n].h.lsn >= f[n - 1].h.lsn + f[n - 1].h.length) &&
           f[n].h.lsn + f[n].h.length - f->h.lsn <= RUN_BYTES) {
        n++;
    }
    return n;
}

static int read_run(rguard_wal *w, const struct wal_fault *run, uint8_t *buf)
{
    uint8_t bad[RUN_BYTES / WAL_SECTOR] = {0};
    size_t n_bad = 0;
    int rc = rguard__wal_read_place(w->disk, run, buf, bad, &n_bad);
    return rc == 0 && n_bad > 0 ? -EIO : rc;
}

static bool patch_all(const struct wal_fault *f, size_t n, const uint8_t *old, uint8_t *patched)
{
    for (size_t i = 0; i < n; i++) {
        const size_t at = f[i].h.lsn - f->h.lsn;
        if (rguard__wal_build_exact(&f[i], old + at, &(struct wal_patch){.buf = patched + at})) {
            return false;
        }
    }
    return true;
}

/* @run stands for all @n places. What cannot be read or built is left to be mended one by one. */
static int mend_run(rguard_wal *w, struct wal_fault *f, size_t n, const struct wal_fault *run,
                    uint8_t *old)
{
    const size_t bytes = run->h.length;
    const struct wal_patch all[2] = {{.piece = run->pieces, .buf = old + bytes, .h = run->h}};
    if (read_run(w, run, old) != 0 || !patch_all(f, n, old, memcpy(all->buf, old, bytes))) {
        return 0;
    }
    int rc = rguard__wal_write_through_journal(w, run, all);
    if (rc != 0) {
        return rc;
    }
    if (read_run(w, run, old) != 0 || memcmp(old, all->buf, bytes) != 0) {
        return -EIO;
    }
    const struct wal_journal_item resolved = {.kind = WAL_JOURNAL_RESOLVED, .lsn = run->pub.lsn};
    rc = rguard__wal_journal_append(w, &resolved, NULL);
    for (size_t i = 0; i < n && rc == 0; i++) {
        const struct wal_patch p = {.buf = old + (f[i].h.lsn - f->h.lsn), .h = f[i].h};
        rguard__wal_update_index(w, &f[i], &p);
        f[i].whole = true;
    }
    w->read_until = 0;
    return rc;
}

int rguard__wal_mend_runs(rguard_wal *w)
{
    const struct wal_fault_list *l = &w->damage->faults;
    int rc = 0;
    for (size_t i = 0, n; i < l->n && rc == 0; i += n > 0 ? n : 1) {
        struct wal_fault *f = &l->v[i];
        n = run_length(f, l->n - i);
        if (n > 0) {
            struct wal_fault run = *f;
            run.h.length = (uint32_t)(f[n - 1].h.lsn + f[n - 1].h.length - f->h.lsn);
            uint8_t *buf = aligned_alloc(WAL_BLOCK, 2 * (size_t)run.h.length);
            rc = buf != NULL ? mend_run(w, f, n, &run, buf) : -ENOMEM;
            free(buf);
        }
    }
    return rc;
}
