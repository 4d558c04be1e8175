/* SPDX-License-Identifier: Apache-2.0 */
/* After the walk: does the log end where it should, and does it begin where it should? No batch can
 * speak for the last one, so the metadata is asked: its acknowledged address and its clean flag.
 *
 * Invariant: zeros are a clean end only if nothing says that there was more. */
#include "wal/recovery/scan.h"

#include <raftguard/testing.h>

#include <inttypes.h>
#include <string.h>

/* A clean close ends in CLOSE, one block, and the metadata says where that ended. If precisely this
 * block is missing then no record is: whatever else there was lies below it and is good. Had
 * anything been appended since, the clean flag would have gone first. */
static bool only_close_is_missing(const struct wal_scan *s)
{
    if (s->acked_lsn != s->meta.acked_lsn || (s->gap & WAL_C_MISPLACED) != 0 ||
        (s->conditions & WAL_C_IO) != 0 || s->segments.n == 0) {
        return false;
    }
    if (s->acked_lsn == s->end + WAL_BLOCK) {
        return true;
    }
    const struct wal_segment *g = &s->segments.v[s->last_segment];
    return s->end == rguard__wal_segment_limit(g) && /* it was the first batch of the next file */
           s->acked_lsn == g->first_lsn + g->bytes + WAL_FIRST_BATCH + WAL_BLOCK;
}

/* What acknowledgements and the clean flag say about the end. */
static void judge_end(struct wal_scan *s, uint64_t segment, uint64_t offset)
{
    note_acked(s, s->meta.acked_lsn);
    if (RGUARD_TEST_OFF("acked_lsn")) {
        return;
    }
    if (s->meta.clean != 0 && s->last.type == WAL_CLOSE && s->acked_lsn <= s->end) {
        s->conditions |= WAL_C_CLOSED;
        rguard__wal_gap_harmless(s);
        return;
    }
    if (s->meta.clean != 0 && only_close_is_missing(s)) {
        rguard__wal_find(s, WAL_C_CLOSED, segment, offset,
                         "the closing batch, which holds no record, is damaged");
        rguard__wal_warn(s, segment, offset,
                         "the closing batch, which holds no record, is damaged");
        return;
    }
    if (s->acked_lsn > s->end) {
        rguard__wal_mark_cut(s);
        rguard__wal_find(s, WAL_C_ACKED, segment, offset,
                         "the log ends below an address that was acknowledged");
    }
    if (s->meta.clean != 0 && s->last.type != WAL_CLOSE) {
        rguard__wal_mark_cut(s);
        rguard__wal_find(s, WAL_C_NOT_CLOSED, segment, offset,
                         "the log was closed cleanly, but its last batch is not the closing one");
    }
}

static const struct wal_sighting *last_stranger(const struct wal_scan *s)
{
    size_t i = s->n_seen - 1;
    while (i > 0 && s->seen[i].h.lsn == s->seen[i].at) {
        i--;
    }
    return &s->seen[i];
}

/* Both places of a batch that lies where it does not belong. */
static void find_misplaced(struct wal_scan *s, uint64_t segment, uint64_t offset)
{
    const struct wal_sighting *seen = last_stranger(s);
    const struct wal_segment *own = rguard__wal_segments_find(&s->segments, seen->h.lsn);
    if (own != NULL && memcmp(seen->h.uuid, s->meta.uuid, WAL_UUID) == 0) {
        rguard__wal_find(s, s->gap, segment, offset,
                         "a batch of another place lies here: of segment %" PRIu64
                         ", offset %" PRIu64,
                         own->sequence, seen->h.lsn - own->first_lsn);
    } else {
        rguard__wal_find(s, s->gap, segment, offset, "a batch of another log lies here");
    }
}

/* The base of the metadata is younger than the last RESET, or the other way round. */
static void choose_base(struct wal_scan *s)
{
    if (s->meta.base_lsn > s->base_lsn) {
        s->base_index = s->meta.base_index;
        s->base_term = s->meta.base_term;
        s->base_lsn = s->meta.base_lsn;
    }
    if (!s->anchored) {
        rguard__wal_index_clear(&s->index, s->base_index + 1);
    }
    bool reaches = s->index.first <= s->base_index + 1;
    if (reaches) {
        rguard__wal_index_drop_upto(&s->index, s->base_index);
    } else {
        rguard__wal_find(s, WAL_C_LOGIC, 0, 0,
                         "records %" PRIu64 " to %" PRIu64 " are not in any segment",
                         s->base_index + 1, s->index.first - 1);
    }
    if (s->index.n == 0) {
        s->last_index = s->base_index;
        s->last_term = s->base_term;
    }
    for (size_t i = 0; i < s->index.n; i++) {
        const struct wal_locator *loc = rguard__wal_index_get(&s->index, s->index.first + i);
        if (loc->lsn == 0 && loc->fault == 0) {
            rguard__wal_find(s, WAL_C_LOGIC, 0, 0, "record %" PRIu64 " is in no batch",
                             s->index.first + i);
            break;
        }
    }
}

void rguard__wal_walk_end(struct wal_scan *s)
{
    if (!s->have_meta && (s->conditions & WAL_C_META) == 0) {
        if (s->batches == 0 && s->gap == 0) {
            s->empty = true; /* the first creation was cut short before it wrote meta */
            for (size_t k = 0; k < s->segments.n; k++) {
                s->error = rguard__wal_segments_push(&s->leftovers, &s->segments.v[k]);
            }
            s->segments.n = 0;
            return;
        }
        rguard__wal_find(s, WAL_C_META, 0, 0, "meta is missing, and with it term and vote");
    }
    uint64_t segment, offset;
    rguard__wal_gap_start(s, &segment, &offset);
    judge_end(s, segment, offset);
    if ((s->gap & WAL_C_MISPLACED) != 0) {
        find_misplaced(s, segment, offset);
    } else if ((s->gap & (WAL_C_ROTTEN | WAL_C_TORN)) != 0) {
        rguard__wal_find(s, s->gap, segment, offset, "%s",
                         (s->gap & WAL_C_ROTTEN) != 0
                             ? "the end of the log is damaged, and not as a tear would damage it"
                             : "the last batch was not written completely");
    }
    s->conditions |= s->gap;
    rguard__wal_mark_cut(s);
    rguard__wal_tail_hole(s);
    choose_base(s);
}
