/* SPDX-License-Identifier: Apache-2.0 */
/* Checks, after the walk, that the log ends and begins where it should. No later batch can prove
 * anything about the last one, so the evidence is the metadata: its acked_lsn, its high-water mark
 * and its clean flag. A file that is cut short is evidence too.
 *
 * Invariant: blank sectors are a clean end only if nothing says that the log went further. */
#include "guard/support/testing.h"
#include "wal/recovery/scan.h"

#include <inttypes.h>
#include <string.h>

/* Returns true if exactly the CLOSE batch of a clean close is missing, so that no record is. CLOSE
 * is one block, and the metadata says where it ended. Had anything been appended since, the clean
 * flag would have been cleared first. */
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
    /* CLOSE may have been the first batch of the next file. */
    return s->end == rguard__wal_segment_limit(g) &&
           s->acked_lsn == g->first_lsn + g->bytes + WAL_FIRST_BATCH + WAL_BLOCK;
}

/* Returns true if the missing end of segment @k may have held batches about which no later batch
 * tells anything. A spare has never been used if its first block for batches exists and is
 * empty. */
static bool may_have_lost_batches(const struct wal_scan *s, size_t k)
{
    const struct wal_segment *g = &s->segments.v[k];
    if (g->missing <= WAL_BLOCK || k < s->last_segment || s->meta.clean != 0 ||
        RGUARD_TEST_OFF("short_segment")) {
        return false;
    }
    return k == s->last_segment || s->gap_end > g->first_lsn ||
           g->bytes - g->missing < WAL_FIRST_BATCH + WAL_BLOCK;
}

/* A short file is only a warning where a later batch, or a clean close, proves that it has lost
 * nothing but unused space. */
static void judge_short_files(struct wal_scan *s, uint64_t segment, uint64_t offset)
{
    const bool closed = s->meta.clean != 0 && only_close_is_missing(s);
    const bool whole =
        (s->conditions & WAL_C_VALID_AFTER) == 0 && (s->acked_lsn <= s->end || closed);
    for (size_t k = 0; k < s->segments.n; k++) {
        const struct wal_segment *g = &s->segments.v[k];
        const bool unknown = may_have_lost_batches(s, k);
        if (unknown) {
            s->lost_until = rguard__wal_segment_limit(g);
        }
        if (unknown ||
            (g->missing != 0 && k == s->last_segment && s->acked_lsn > s->end && !closed)) {
            rguard__wal_mark_cut(s);
            rguard__wal_note(s, WAL_C_ACKED, segment, offset,
                             "segment %" PRIu64 " is cut short, to %" PRIu64 " of %" PRIu64
                             " bytes",
                             g->sequence, g->bytes - g->missing, g->bytes);
        } else if (g->missing != 0 && whole) {
            rguard__wal_warn(s, g->sequence, g->bytes - g->missing,
                             "the file has lost its end, where no record was");
        }
    }
}

static void find_lost_end(struct wal_scan *s, uint64_t segment, uint64_t offset)
{
    const struct wal_segment *last = s->segments.n > 0 ? &s->segments.v[s->segments.n - 1] : NULL;
    rguard__wal_mark_cut(s);
    if (last != NULL && s->acked_lsn > last->first_lsn + last->bytes) {
        rguard__wal_note(s, WAL_C_ACKED, segment, offset,
                         "acknowledged batches went on in segment %" PRIu64
                         ", which is missing or empty",
                         last->sequence + 1);
    } else {
        rguard__wal_note(s, WAL_C_ACKED, segment, offset,
                         "the log ends below an address that was acknowledged");
    }
}

/* Compares the end of the log with the acknowledged LSNs and the clean flag. */
static void judge_end(struct wal_scan *s, uint64_t segment, uint64_t offset)
{
    note_acked(s, s->meta.acked_lsn);
    note_acked(s, s->high_water);
    if (RGUARD_TEST_OFF("acked_lsn")) {
        return;
    }
    judge_short_files(s, segment, offset);
    if (s->meta.clean != 0 && s->last.type == WAL_CLOSE && s->acked_lsn <= s->end) {
        s->conditions |= WAL_C_CLOSED;
        rguard__wal_gap_harmless(s);
        return;
    }
    if (s->meta.clean != 0 && only_close_is_missing(s)) {
        rguard__wal_note(s, WAL_C_CLOSED, segment, offset,
                         "the closing batch, which holds no record, is damaged");
        rguard__wal_warn(s, segment, offset,
                         "the closing batch, which holds no record, is damaged");
        return;
    }
    if (s->acked_lsn > s->end) {
        find_lost_end(s, segment, offset);
    }
    if (s->meta.clean != 0 && s->last.type != WAL_CLOSE) {
        rguard__wal_mark_cut(s);
        rguard__wal_note(s, WAL_C_NOT_CLOSED, segment, offset,
                         "the log was closed cleanly, but its last batch is not the closing one");
    }
}

static const struct wal_seen_header *last_misplaced(const struct wal_scan *s)
{
    RGUARD_ASSERT(s->n_seen > 0);
    size_t i = s->n_seen - 1;
    while (i > 0 && s->seen[i].h.lsn == s->seen[i].at) {
        i--;
    }
    return &s->seen[i];
}

/* Records a misdirected batch, and names both where it lies and where it belongs. */
static void find_misplaced(struct wal_scan *s, uint64_t segment, uint64_t offset)
{
    const struct wal_seen_header *seen = last_misplaced(s);
    const struct wal_segment *own = rguard__wal_segments_find(&s->segments, seen->h.lsn);
    if (own != NULL && memcmp(seen->h.uuid, s->meta.uuid, WAL_UUID) == 0) {
        rguard__wal_note(s, s->gap, segment, offset,
                         "a misdirected batch lies here, that of segment %" PRIu64
                         ", offset %" PRIu64,
                         own->sequence, seen->h.lsn - own->first_lsn);
    } else {
        rguard__wal_note(s, s->gap, segment, offset, "a batch of another log lies here");
    }
}

/* Takes the base from the metadata or from the last RESET, whichever is later, and checks that the
 * index has every record after it. */
static void choose_base(struct wal_scan *s)
{
    if (s->meta.base_lsn > s->base_lsn) {
        s->base_index = s->meta.base_index;
        s->base_term = s->meta.base_term;
        s->base_lsn = s->meta.base_lsn;
    }
    if (!s->index_started) {
        rguard__wal_index_clear(&s->index, s->base_index + 1);
    }
    bool reaches = s->index.first <= s->base_index + 1;
    if (reaches) {
        rguard__wal_index_drop_upto(&s->index, s->base_index);
    } else {
        rguard__wal_note(s, WAL_C_LOGIC, 0, 0,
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
            rguard__wal_note(s, WAL_C_LOGIC, 0, 0, "record %" PRIu64 " is in no batch",
                             s->index.first + i);
            break;
        }
    }
}

void rguard__wal_walk_end(struct wal_scan *s)
{
    if (!s->have_meta && (s->conditions & WAL_C_META) == 0) {
        if (s->batches == 0 && s->gap == 0) {
            s->empty = true; /* A crash interrupted the log's creation before `meta` was written. */
            for (size_t k = 0; k < s->segments.n; k++) {
                s->error = rguard__wal_segments_push(&s->leftovers, &s->segments.v[k]);
            }
            s->segments.n = 0;
            return;
        }
        rguard__wal_note(s, WAL_C_META, 0, 0, "meta is missing, and with it term and vote");
    }
    uint64_t segment, offset;
    rguard__wal_gap_start(s, &segment, &offset);
    judge_end(s, segment, offset);
    if ((s->gap & WAL_C_MISPLACED) != 0) {
        find_misplaced(s, segment, offset);
    } else if ((s->gap & (WAL_C_ROTTEN | WAL_C_TORN)) != 0) {
        rguard__wal_note(s, s->gap, segment, offset, "%s",
                         (s->gap & WAL_C_ROTTEN) != 0
                             ? "the end of the log is damaged, and not as a tear would damage it"
                             : "the last batch was not written completely");
    }
    s->conditions |= s->gap;
    rguard__wal_mark_cut(s);
    rguard__wal_list_tail_faults(s);
    choose_base(s);
}
