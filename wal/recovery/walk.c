/* SPDX-License-Identifier: Apache-2.0 */
/* The scan of the batches. It does not stop at the first bad one:
 *
 *     valid, valid, valid, X ????????? Y valid ...
 *                          |           +- chained to the batch before X: nothing is missing, the
 *                          |              log just went on in the next segment; else the batch at X
 *                          |              is lost, and Y proves that it was complete (WAL_C_BEHIND)
 *                          +- the gap: zeros, parts of a batch, stale blocks, garbage
 *
 * Invariant: a length is used to skip only when it comes from a header whose CRC is good;
 * everything else is examined block by block. */
#include "wal/recovery/scan.h"

#include <raftguard/testing.h>

#include <string.h>

/* All that the header at @offset says belongs to it, if it is one: its length is held against the
 * room before anything believes it. */
static bool load_batch(struct wal_scan *s, size_t k, uint64_t offset)
{
    struct wal_batch_header h;
    if (!rguard__wal_load(s, offset + WAL_BLOCK)) {
        return false;
    }
    memcpy(&h, s->buf + offset, sizeof h);
    uint64_t room = s->segments.v[k].bytes - offset;
    return rguard__wal_load(s, offset + (h.length < room ? h.length : room));
}

/* A sector of the @len bytes at @offset of the segment could not be read. */
static bool unreadable(const struct wal_scan *s, uint64_t offset, uint64_t len)
{
    return s->n_bad > 0 &&
           memchr(s->bad + offset / WAL_SECTOR, 1, (size_t)(len / WAL_SECTOR)) != NULL;
}

/* What lies at @offset. A batch of which a sector could not be read is not valid, and if that is
 * the first one, nothing is known of it. */
static enum wal_found look(struct wal_scan *s, size_t k, uint64_t offset,
                           struct wal_batch_header *h)
{
    struct wal_place place = place_at(s, k, offset);
    enum wal_found found = rguard__wal_batch_check(s->buf + offset, &place, h);
    bool known = found == WAL_VALID || found == WAL_BODY_BAD;
    if (!unreadable(s, offset, known ? h->length : WAL_BLOCK)) {
        return found;
    }
    rguard__wal_mark_cut(s);
    rguard__wal_find(s, WAL_C_IO, place.segment, offset, "the device failed to read it");
    return known ? WAL_BODY_BAD : found == WAL_NOTHING ? WAL_GARBAGE : found;
}

/* The batch @h is valid. Does it continue the log, or is something missing before it? */
static void accept(struct wal_scan *s, size_t k, uint64_t offset, const struct wal_batch_header *h)
{
    const struct wal_segment *g = &s->segments.v[k];
    const uint8_t *batch = s->buf + offset;
    bool origin = s->last.lsn == 0 && is_candidate(s, k, offset) && (k == 0 || h->prev_lsn == 0);
    bool chained = s->last.lsn != 0 && rguard__wal_follows(h, &s->last);
    if (origin || (chained && is_candidate(s, k, offset))) {
        /* Whatever lies between its predecessor and this batch was never part of the log. */
        rguard__wal_gap_harmless(s);
    } else if (chained) {
        rguard__wal_contradiction(s, h, "a batch does not start where its predecessor ends");
    } else if (is_candidate(s, k, offset) && s->gap == 0 && h->lsn == s->end) {
        rguard__wal_contradiction(
            s, h, "a batch does not belong behind the one before it: a write was lost");
    } else if (RGUARD_TEST_OFF("acked_lsn")) {
        rguard__wal_gap_widen(s, WAL_C_TORN, k, offset, h->length);
        return;
    } else {
        rguard__wal_mark_cut(s);
        rguard__wal_hole(s, batch, h);
    }
    if (h->acked_lsn > h->lsn) {
        rguard__wal_contradiction(s, h, "a batch claims that later ones were acknowledged");
    }
    rguard__wal_check_generation(s, h, offset);
    rguard__wal_gap_forget(s);
    if (!rguard__wal_batch_padding_ok(batch, h)) {
        rguard__wal_warn(s, g->sequence, offset, "the padding of a batch is not zero");
    }
    rguard__wal_replay(s, h, batch, 0);
    if (s->anchored && h->tail_index != s->last_index) {
        rguard__wal_contradiction(s, h, "a batch does not fit the records before it");
    }
    if (!rguard__wal_batch_prev(batch, h, &s->last_prev)) {
        memset(&s->last_prev, 0, sizeof s->last_prev);
    }
    s->last = *h;
    s->last_segment = k;
    s->end = h->lsn + h->length;
    note_acked(s, h->acked_lsn);
    s->batches++;
    if (s->visit != NULL) {
        s->visit(s->visit_user, g, offset, batch, h);
    }
}

void rguard__wal_walk(struct wal_scan *s, size_t k, uint64_t offset)
{
    const struct wal_segment *g = &s->segments.v[k];
    while (offset < g->bytes - WAL_BLOCK && load_batch(s, k, offset)) {
        struct wal_batch_header h;
        enum wal_found found = look(s, k, offset, &h);
        if (found == WAL_VALID) {
            accept(s, k, offset, &h);
            offset += h.length;
        } else if (rguard__wal_load(s, g->bytes)) { /* what follows says what has happened here */
            offset += rguard__wal_gap_note(s, k, offset, found, &h);
        }
    }
}
