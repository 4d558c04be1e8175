/* SPDX-License-Identifier: Apache-2.0 */
/* Segment files: their names, lists of them, and the switch from one to the next.
 *
 * Invariant: each sequence number has one file name, and no other name is taken for a segment's. */
#include "wal/log/segment.h"
#include "guard/support/testing.h"
#include "wal/disk/data_dir.h"
#include "wal/log/array.h"
#include "wal/log/log.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

void rguard__wal_segment_name(uint64_t sequence, char name[WAL_NAME_MAX])
{
    (void)snprintf(name, WAL_NAME_MAX, "%020" PRIu64 RGUARD_SUFFIX_SEGMENT, sequence);
}

uint64_t rguard__wal_segment_parse(const char *name)
{
    char again[WAL_NAME_MAX];
    if (strlen(name) != 24 || strspn(name, "0123456789") != 20) {
        return 0;
    }
    uint64_t sequence = strtoull(name, NULL, 10);
    rguard__wal_segment_name(sequence, again);
    return strcmp(name, again) == 0 ? sequence : 0;
}

int rguard__wal_segment_open(struct rguard_disk *disk, uint64_t sequence, int flags,
                             struct rguard_file **out)
{
    char name[WAL_NAME_MAX];
    rguard__wal_segment_name(sequence, name);
    return disk->ops->open(disk, name, flags, out);
}

int rguard__wal_segment_unlink(struct rguard_disk *disk, uint64_t sequence)
{
    char name[WAL_NAME_MAX];
    rguard__wal_segment_name(sequence, name);
    return disk->ops->unlink(disk, name);
}

uint64_t rguard__wal_segment_limit(const struct wal_segment *g)
{
    return g->first_lsn + g->bytes - WAL_BLOCK - g->fingerprint_bytes;
}

void rguard__wal_segment_header(const struct wal_meta *meta, const struct wal_segment *g,
                                uint8_t *block)
{
    struct wal_segment_header h = {.fingerprint_bytes = g->fingerprint_bytes,
                                   .node_id = meta->node_id,
                                   .sequence = g->sequence,
                                   .salt = g->salt,
                                   .first_lsn = g->first_lsn,
                                   .bytes = g->bytes};
    memcpy(h.uuid, meta->uuid, WAL_UUID);
    rguard__wal_segment_seal(&h);
    memset(block, 0, WAL_BLOCK);
    memcpy(block, &h, sizeof h);
}

int rguard__wal_segment_wipe(struct rguard_disk *disk, const struct wal_segment *g, uint64_t lsn)
{
    struct rguard_file *f;
    int rc = rguard__wal_segment_open(disk, g->sequence, O_RDWR, &f);
    if (rc != 0) {
        return rc;
    }
    uint64_t limit = rguard__wal_segment_limit(g);
    if (lsn < limit) {
        rc = disk->ops->zero(disk, f, limit - lsn, lsn - g->first_lsn);
    }
    if (rc == 0) {
        rc = disk->ops->sync(disk, f);
    }
    disk->ops->close(disk, f);
    return rc;
}

/* ---- lists ---- */

int rguard__wal_segments_reserve(struct wal_segments *s)
{
    struct wal_segment *v = grow_array(s->v, s->n, &s->capacity, sizeof *v);
    if (v == NULL) {
        return -ENOMEM;
    }
    s->v = v;
    return 0;
}

int rguard__wal_segments_push(struct wal_segments *s, const struct wal_segment *segment)
{
    int rc = rguard__wal_segments_reserve(s);
    if (rc == 0) {
        s->v[s->n++] = *segment;
    }
    return rc;
}

const struct wal_segment *rguard__wal_segments_find(const struct wal_segments *s, uint64_t lsn)
{
    size_t low = 0, high = s->n;
    while (low < high) {
        size_t mid = low + (high - low) / 2;
        if (lsn < s->v[mid].first_lsn) {
            high = mid;
        } else if (lsn - s->v[mid].first_lsn >= s->v[mid].bytes) {
            low = mid + 1;
        } else {
            return &s->v[mid];
        }
    }
    return NULL;
}

/* ==== the segments in use ==================================================================== */

/* A new segment is added when a batch does not fit into the current one, and old ones are dropped
 * when a snapshot covers their records.
 *
 * Invariant: the switch writes nothing. Either the preallocator has the next segment complete, or
 * the batch waits. */

/* Makes the spare the current segment. Space for it in the list must have been reserved. */
static void advance(rguard_wal *w)
{
    struct wal_segment next;
    struct rguard_file *f;
    rguard__wal_prealloc_take(w, &next, &f);
    RGUARD_TEST_ASSERT(w->segments.n == 0 || next.sequence == current_segment(w)->sequence + 1);
    int rc = rguard__wal_segments_push(&w->segments, &next);
    RGUARD_ASSERT(rc == 0);
    if (w->file != NULL) {
        w->disk->ops->close(w->disk, w->file);
    }
    w->file = f;
    w->end = next.first_lsn + WAL_FIRST_BATCH;
    w->stats.segments++;
}

int rguard__wal_segment_first(rguard_wal *w)
{
    RGUARD_ASSERT(w->segments.n == 0);
    int rc = rguard__wal_prealloc_make(w);
    if (rc != 0) {
        return rc;
    }
    rc = rguard__wal_prealloc_want(w, WAL_FIRST_BATCH);
    if (rc != 0) {
        return rc;
    }
    advance(w);
    return 0;
}

static bool fits(const rguard_wal *w, uint64_t bytes)
{
    return w->end + bytes <= rguard__wal_segment_limit(current_segment(w));
}

bool rguard__wal_segment_ready(const rguard_wal *w, uint64_t bytes)
{
    return fits(w, bytes) || rguard__wal_prealloc_ready(w, WAL_OVERHEAD + bytes);
}

bool rguard__wal_segment_would_stay_empty(const rguard_wal *w, uint64_t bytes)
{
    return w->segments.n > 1 && w->end == current_segment(w)->first_lsn + WAL_FIRST_BATCH &&
           !fits(w, bytes);
}

int rguard__wal_segment_ensure_space(rguard_wal *w, uint64_t bytes)
{
    RGUARD_TEST_ASSERT(!rguard__wal_segment_would_stay_empty(w, bytes));
    if (fits(w, bytes)) {
        return 0;
    }
    int rc = rguard__wal_prealloc_want(w, WAL_OVERHEAD + bytes);
    if (rc == 0) {
        advance(w);
    }
    RGUARD_TEST_ASSERT(rc != 0 || fits(w, bytes));
    return rc;
}

uint64_t rguard_wal_room(const rguard_wal *w)
{
    w = w->shared_log != NULL ? w->shared_log : w;
    if (w->segments.n == 0) {
        return 0;
    }
    uint64_t limit = rguard__wal_segment_limit(current_segment(w));
    const struct wal_segment *next = &w->prealloc.segment;
    uint64_t spare =
        rguard__wal_prealloc_ready(w, 0) ? next->bytes - next->fingerprint_bytes - WAL_OVERHEAD : 0;
    return spare + (limit > w->end ? limit - w->end : 0);
}

void rguard__wal_segments_drop(rguard_wal *w, uint64_t first_sequence)
{
    size_t n = 0;
    while (n < w->segments.n && w->segments.v[n].sequence < first_sequence) {
        n++;
    }
    if (n == 0) {
        return;
    }
    RGUARD_ASSERT(n < w->segments.n);
    if (w->read_file != NULL && w->read_sequence < first_sequence) {
        w->disk->ops->close(w->disk, w->read_file);
        w->read_file = NULL;
    }
    rguard__wal_prealloc_free(w, w->segments.v[0].sequence, first_sequence);
    memmove(w->segments.v, w->segments.v + n, (w->segments.n - n) * sizeof *w->segments.v);
    w->segments.n -= n;
}
