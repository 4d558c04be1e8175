/* SPDX-License-Identifier: Apache-2.0 */
/* Removes records: at the end (a TRUNC batch), at the front (a new base in the metadata), or all of
 * them (a RESET batch). Their bytes stay on disk until the whole segment is free.
 *
 * Invariant: readers see a truncation at once, and no file is freed before the metadata says
 * durably that it is not needed. */
#include "wal/log/truncate.h"
#include "guard/support/testing.h"
#include "wal/log/log.h"

#include <raftguard/failpoint.h>

#include <errno.h>

/* Keeps queued records above the Raft index @index from becoming readable when they become
 * durable. */
static void hide(rguard_wal *w, uint64_t index)
{
    for (struct wal_request *r = w->queue.head; r != NULL; r = r->next) {
        if (r->visible_to > index) {
            r->visible_to = index;
        }
    }
}

/* Returns the term of record @index, which may be durable, queued, or the last one that was
 * compacted away. */
static uint64_t term_at(const rguard_wal *w, uint64_t index)
{
    const struct wal_locator *loc = rguard__wal_index_get(&w->index, index);
    uint64_t term = loc != NULL ? loc->term : index == w->base_index ? w->base_term : 0;
    for (const struct wal_request *r = w->queue.head; r != NULL; r = r->next) {
        if (r->type == WAL_DATA && index <= r->visible_to && index >= r->records[0].index &&
            index - r->records[0].index < r->n) {
            term = r->records[index - r->records[0].index].term;
        }
    }
    return term;
}

int rguard_wal_truncate_suffix(rguard_wal *w, uint64_t from_index)
{
    int rc = writable(w);
    if (rc != 0) {
        return rc;
    }
    if (from_index <= w->base_index || from_index > w->tail_index + 1) {
        return -EINVAL;
    }
    if (from_index == w->tail_index + 1) {
        return 0;
    }
    RGUARD_FP_POINT("wal/truncate", "before records at the end of the log are given up");
    if (w->group_ops != NULL) {
        return w->group_ops->keep(w, w->base_index, from_index - 1);
    }
    rc = RGUARD_TEST_OFF("trunc") ? 0 : rguard__wal_control(w, WAL_TRUNC, from_index, 0);
    if (rc != 0) {
        return rc;
    }
    hide(w, from_index - 1);
    rguard__wal_index_drop_from(&w->index, from_index);
    w->tail_index = from_index - 1;
    w->tail_term = term_at(w, w->tail_index);
    return 0;
}

/* Writes the last compacted record (the base) and the first needed segment to the metadata, and
 * then frees the files below that segment. */
static int prune(rguard_wal *w)
{
    RGUARD_ASSERT(w->base_index <= w->tail_index);
    uint64_t keep = w->last.lsn != 0 ? w->last.segment : w->segments.v[0].sequence;
    const struct wal_locator *first = rguard__wal_index_get(&w->index, w->index.first);
    if (first != NULL) {
        const struct wal_segment *s = rguard__wal_segments_find(&w->segments, first->lsn);
        RGUARD_ASSERT(s != NULL);
        keep = s->sequence;
    }
    struct wal_meta next = w->meta;
    next.base_index = w->base_index;
    next.base_term = w->base_term;
    next.base_lsn = w->end;
    if (keep > next.first_segment) {
        next.first_segment = keep;
    }
    int rc = rguard__wal_meta_write(w, &next);
    if (rc != 0) {
        return rc;
    }
    rguard__wal_segments_drop(w, keep);
    return 0;
}

/* Returns true if the queue holds no truncation and record @index is durable. Compaction up to
 * @index then need not wait for the queued appends, which may in turn wait for disk space. */
static bool can_compact_now(const rguard_wal *w, uint64_t index)
{
    for (const struct wal_request *r = w->queue.head; r != NULL; r = r->next) {
        if (r->type == WAL_TRUNC || r->type == WAL_RESET) {
            return false;
        }
    }
    return index < w->index.first + w->index.n;
}

static int compact(rguard_wal *w, uint64_t upto_index, bool always_flush)
{
    int rc = writable(w);
    if (rc != 0) {
        return rc;
    }
    if (upto_index > w->tail_index) {
        return -EINVAL;
    }
    if (upto_index <= w->base_index) {
        return 0;
    }
    if (w->group_ops != NULL) {
        return w->group_ops->keep(w, upto_index, w->tail_index);
    }
    if (w->deferred && !rguard_wal_is_full(w)) {
        return RGUARD_EBUSY;
    }
    /* The record may still be queued. Also, a queued truncation must be durable before the files
     * with the records that it removes are freed. */
    rc = always_flush || !can_compact_now(w, upto_index) ? rguard__wal_drain(w, true) : 0;
    if (rc != 0) {
        return rc;
    }
    if (rguard_wal_is_full(w) && !can_compact_now(w, upto_index)) {
        return RGUARD_EBUSY;
    }
    const struct wal_locator *loc = rguard__wal_index_get(&w->index, upto_index);
    if (loc == NULL) {
        return -EINVAL; /* A callback has truncated the record during the flush. */
    }
    w->base_term = loc->term;
    w->base_index = upto_index;
    rguard__wal_index_drop_upto(&w->index, upto_index);
    return prune(w);
}

int rguard_wal_truncate_prefix(rguard_wal *w, uint64_t upto_index)
{
    return compact(w, upto_index, true);
}

int rguard__wal_compact(rguard_wal *w, uint64_t upto_index)
{
    return compact(w, upto_index, false);
}

uint64_t rguard__wal_distance(const rguard_wal *w, uint64_t from, uint64_t to)
{
    const uint64_t first = from > w->index.first ? from : w->index.first;
    const struct wal_locator *a = rguard__wal_index_get(&w->index, first);
    const struct wal_locator *b = rguard__wal_index_get(&w->index, to);
    const bool is_known = w->group_ops == NULL && a != NULL && b != NULL && a->lsn != 0;
    return is_known && b->lsn > a->lsn ? b->lsn - a->lsn : 0;
}

int rguard_wal_reset(rguard_wal *w, uint64_t index, uint64_t term)
{
    int rc = writable(w);
    if (rc != 0) {
        return rc;
    }
    if (w->group_ops != NULL) {
        return w->group_ops->reset(w, index, term);
    }
    rc = rguard__wal_control(w, WAL_RESET, index, term);
    if (rc != 0) {
        return rc;
    }
    hide(w, 0);
    rguard__wal_index_clear(&w->index, index + 1);
    w->base_index = w->tail_index = index;
    w->base_term = w->tail_term = term;
    rc = rguard_wal_flush(w);
    if (rc != 0) {
        return rc;
    }
    return prune(w);
}
