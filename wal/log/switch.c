/* SPDX-License-Identifier: Apache-2.0 */
/* The segments in use: a new one joins when a batch does not fit into the last, and old ones leave
 * when a snapshot has their records.
 *
 * Invariant: the switch writes nothing. The next segment comes from factory.c complete, or the
 * batch waits. */
#include "wal/log/log.h"

#include <raftguard/testing.h>

#include <string.h>

/* The spare becomes the segment that is written to; room for it in the list is reserved. */
static void advance(rguard_wal *w)
{
    struct wal_segment next;
    struct rguard_file *f;
    rguard__wal_factory_take(w, &next, &f);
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
    int rc = rguard__wal_factory_make(w);
    if (rc != 0) {
        return rc;
    }
    rc = rguard__wal_factory_want(w, WAL_FIRST_BATCH);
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
    return fits(w, bytes) || rguard__wal_factory_ready(w, WAL_OVERHEAD + bytes);
}

int rguard__wal_segment_room(rguard_wal *w, uint64_t bytes)
{
    if (fits(w, bytes)) {
        return 0;
    }
    int rc = rguard__wal_factory_want(w, WAL_OVERHEAD + bytes);
    if (rc == 0) {
        advance(w);
    }
    return rc;
}

uint64_t rguard_wal_room(const rguard_wal *w)
{
    w = w->trunk != NULL ? w->trunk : w;
    if (w->segments.n == 0) {
        return 0;
    }
    uint64_t limit = rguard__wal_segment_limit(current_segment(w));
    uint64_t spare = rguard__wal_factory_ready(w, 0) ? w->factory.segment.bytes - WAL_OVERHEAD : 0;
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
    if (w->read_file != NULL && w->read_sequence < first_sequence) {
        w->disk->ops->close(w->disk, w->read_file);
        w->read_file = NULL;
    }
    rguard__wal_factory_free(w, w->segments.v[0].sequence, first_sequence);
    memmove(w->segments.v, w->segments.v + n, (w->segments.n - n) * sizeof *w->segments.v);
    w->segments.n -= n;
}
