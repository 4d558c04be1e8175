/* SPDX-License-Identifier: Apache-2.0 */
/* Reuses old segment files without zeroing them. Recovery has to know which sectors no batch has
 * reached yet. In a zeroed file those are the zero ones. A reused file instead has a table with a
 * fingerprint of what each sector held before (log/format.h).
 *
 *     a batch is written --> its fingerprints, in memory --> the file is freed and reused
 *                                                            --> the table in that file
 *
 * The fingerprints are taken while the device writes the batch, so reuse reads nothing. A file that
 * an earlier process has written, or in which damage was found, has none and is zeroed.
 *
 * Invariant: a missing or wrong fingerprint makes a stale sector look damaged. It can never make a
 * batch valid or invalid. */
#include "guard/support/testing.h"
#include "wal/log/log.h"

#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

/* A smaller file would lose too much of its space to the table. */
#define SMALLEST (8u * WAL_BLOCK)

struct wal_fingerprints *rguard__wal_fingerprints_new(uint64_t bytes)
{
    if (bytes < SMALLEST) {
        return NULL;
    }
    const size_t table_bytes = rguard__wal_fingerprint_bytes(bytes);
    struct wal_fingerprints *p = calloc(1, sizeof *p);
    if (p == NULL) {
        return NULL;
    }
    p->table = aligned_alloc(WAL_BLOCK, table_bytes);
    if (p->table == NULL) {
        free(p);
        return NULL;
    }
    memset(p->table, 0, table_bytes);
    return p;
}

void rguard__wal_fingerprints_free(struct wal_fingerprints *p)
{
    if (p != NULL) {
        free(p->table);
        free(p);
    }
}

void rguard__wal_fingerprints_add(rguard_wal *w, struct wal_fingerprints *p, uint64_t sequence)
{
    struct wal_fingerprint_list *l = &w->fingerprints;
    RGUARD_ASSERT(l->newest == NULL || l->newest->sequence < sequence);
    if (p != NULL) {
        p->sequence = sequence;
        p->next = NULL;
        *(l->newest != NULL ? &l->newest->next : &l->oldest) = p;
        l->newest = p;
    }
}

void rguard__wal_fingerprints_update(rguard_wal *w)
{
    const struct wal_segment *g = current_segment(w);
    const struct wal_fingerprints *p = w->fingerprints.newest;
    if (p == NULL || p->sequence != g->sequence) {
        return;
    }
    RGUARD_ASSERT(w->batch.lsn + w->batch.length <= rguard__wal_segment_limit(g));
    uint32_t *table = p->table + (w->batch.lsn - g->first_lsn) / WAL_SECTOR;
    rguard__wal_batch_fingerprints(w->buf, &w->batch, table);
}

static struct wal_fingerprints *pop(struct wal_fingerprint_list *l)
{
    struct wal_fingerprints *p = l->oldest;
    l->oldest = p->next;
    l->newest = l->oldest != NULL ? l->newest : NULL;
    return p;
}

void rguard__wal_fingerprints_forget(rguard_wal *w, uint64_t sequence)
{
    struct wal_fingerprint_list *l = &w->fingerprints;
    while (l->oldest != NULL && l->oldest->sequence < sequence) {
        rguard__wal_fingerprints_free(pop(l));
    }
}

struct wal_fingerprints *rguard__wal_fingerprints_take(rguard_wal *w, uint64_t sequence)
{
    struct wal_fingerprint_list *l = &w->fingerprints;
    rguard__wal_fingerprints_forget(w, sequence);
    return l->oldest != NULL && l->oldest->sequence == sequence ? pop(l) : NULL;
}

/* ---- back to version 2 ---- */

static int zero_durably(struct rguard_disk *disk, struct rguard_file *f, uint64_t from, uint64_t to)
{
    if (from >= to) {
        return 0;
    }
    int rc = disk->ops->zero(disk, f, to - from, from);
    return rc != 0 ? rc : disk->ops->sync(disk, f);
}

/* Each step is durable before the next, so that the file is a good segment after any crash: the
 * table goes when no sector is stale any more, and the version changes when the table is gone. */
static int zero_stale(rguard_wal *w, const struct wal_segment *g, struct rguard_file *f)
{
    struct rguard_disk *disk = w->disk;
    const uint64_t used = MAX(g->end, g->first_lsn + WAL_FIRST_BATCH) - g->first_lsn;
    const uint64_t table = rguard__wal_segment_limit(g) - g->first_lsn, copy = g->bytes - WAL_BLOCK;
    int rc = zero_durably(disk, f, used, table);
    if (rc != 0) {
        return rc;
    }
    rc = zero_durably(disk, f, table, copy);
    if (rc != 0) {
        return rc;
    }
    struct wal_segment zeroed = *g;
    zeroed.fingerprint_bytes = 0;
    rguard__wal_segment_header(&w->meta, &zeroed, w->meta_block);
    rc = disk->ops->write(disk, f, w->meta_block, WAL_BLOCK, copy);
    return rc != 0 ? rc : disk->ops->write(disk, f, w->meta_block, WAL_BLOCK, 0);
}

int rguard__wal_segment_zero_stale(rguard_wal *w, struct wal_segment *g)
{
    if (g->fingerprint_bytes == 0) {
        return 0;
    }
    RGUARD_ASSERT(!w->in_flight && !w->damaged && w->closing);
    RGUARD_ASSERT(w->last.segment != g->sequence || g->end >= w->last.lsn + w->last.length);
    struct rguard_file *f;
    int rc = rguard__wal_segment_open(w->disk, g->sequence, O_RDWR, &f);
    if (rc != 0) {
        return rc;
    }
    rc = zero_stale(w, g, f);
    w->disk->ops->close(w->disk, f);
    if (rc == 0) {
        g->fingerprint_bytes = 0;
    }
    return rc;
}
