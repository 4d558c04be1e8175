/* SPDX-License-Identifier: Apache-2.0 */
/* Works out which batches were in a damaged part of the log, and what is left of their records.
 *
 * Every batch names the one before it and carries a copy of that one's header, and a header says
 * which records its batch holds. So a hole between two valid batches is closed in from both sides:
 *
 *   1. backward from the valid batch after it, as long as headers or their copies are found;
 *   2. forward from the valid batch before it, likewise;
 *   3. if the two do not meet, what is between them is one lost stretch.
 *
 * For example, between the valid batches P and Y a bit has flipped in A, and B, C and D are zeros:
 *
 *     batch     | P    | A    | B     | C      | D      | Y      |
 *     records     1-3    4-6    7-9     10-12    13-15    16-18
 *
 * Y has a copy of D's header; the copy of C's was in D and is gone (1). A's own header is good (2).
 * Of B and C nothing is left, but A ends with 6 and D begins with 13, so they held 7 to 12 (3).
 * That makes three faults: A, the stretch, and D. rguard__wal_examine() then finds out what is left
 * of each record.
 *
 * Damage at the tail has nothing valid after it. There is only the way forward, and nobody knows
 * how many records were in what remains.
 *
 * Invariant: a header is trusted only if its CRC is good, it is chained to a batch that is trusted,
 * and it fits the position that it names. Faults are listed in the order of the log. */
#include "guard/support/testing.h"
#include "wal/recovery/scan.h"

#include <raftguard/crc32c.h>

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

/* The headers that were found by following the chain backward, newest first. */
struct chain
{
    struct wal_batch_header *v;
    size_t n, capacity;
};

static bool follow_backward(struct wal_scan *s, const uint8_t *batch,
                            const struct wal_batch_header *h, struct chain *c);
static bool follow_forward(struct wal_scan *s, const struct wal_batch_header *next);
static void list_lost_stretch(struct wal_scan *s, const struct wal_batch_header *next);
static void list_known(struct wal_scan *s, const struct wal_batch_header *h,
                       const struct wal_batch_header *prev, uint32_t verdict);
static uint32_t list(struct wal_scan *s, const struct wal_fault *f);
static void report_fault(struct wal_scan *s, const struct wal_fault *f);

void rguard__wal_list_faults(struct wal_scan *s, const uint8_t *batch,
                             const struct wal_batch_header *h)
{
    static const struct wal_batch_header unknown;
    const size_t first = s->faults.n;
    struct chain back = {0};

    bool met = follow_backward(s, batch, h, &back);
    if (!met && s->error == 0) {
        const struct wal_batch_header *oldest = back.n > 0 ? &back.v[back.n - 1] : h;
        met = follow_forward(s, oldest);
        if (!met) {
            list_lost_stretch(s, oldest);
        }
    }

    /* The chain is newest first, so it is listed in reverse. */
    const struct wal_batch_header *prev = met ? &s->last : &unknown;
    for (size_t i = back.n; i-- > 0 && s->error == 0;) {
        list_known(s, &back.v[i], prev, RGUARD_WAL_CORRUPT);
        note_acked(s, back.v[i].acked_lsn);
        prev = &back.v[i];
    }
    free(back.v);
    if (s->faults.n > first) {
        report_fault(s, &s->faults.v[first]);
    }
}

/* ---- 1. backward ---- */

/* Returns true if @h, whose CRC is good, also fits the position that it names, between the LSNs
 * @low and @high. */
static bool plausible(const struct wal_scan *s, const struct wal_batch_header *h, uint64_t low,
                      uint64_t high)
{
    const struct wal_segment *g = rguard__wal_segments_find(&s->segments, h->lsn);
    if (g == NULL || h->segment != g->sequence || h->salt != g->salt ||
        memcmp(h->uuid, s->meta.uuid, WAL_UUID) != 0) {
        return false;
    }
    const uint64_t limit = rguard__wal_segment_limit(g);
    bool begins_inside =
        h->lsn >= low && h->lsn < high && h->lsn < limit && h->lsn % WAL_BLOCK == 0;
    return begins_inside && rguard__wal_header_sane(h, limit - h->lsn) &&
           h->lsn + h->length <= high;
}

/* Returns true if @h is the successor of @prev. Without a @prev (lsn 0), @h must be the first batch
 * of the log or lie at @end. */
static bool comes_next(const struct wal_batch_header *h, const struct wal_batch_header *prev,
                       uint64_t end)
{
    return prev->lsn != 0 ? rguard__wal_follows(h, prev) : h->lsn == end || h->prev_lsn == 0;
}

/* Returns the header of the predecessor of @h, or NULL. It is that batch's own header, or the copy
 * stored with @h. */
static const struct wal_batch_header *predecessor(const struct wal_scan *s,
                                                  const struct wal_batch_header *h)
{
    for (size_t i = 0; i < s->n_seen; i++) {
        const struct wal_seen_header *seen = &s->seen[i];
        if (seen->h.lsn != 0 && seen->h.lsn == h->prev_lsn &&
            seen->h.header_crc == h->prev_header_crc) {
            return &seen->h;
        }
        if (seen->h.lsn == h->lsn && seen->h.header_crc == h->header_crc && seen->prev.lsn != 0) {
            return &seen->prev;
        }
    }
    return NULL;
}

/* Collects the headers before the valid batch @h in @c. Returns true if they reach back to
 * s->last. */
static bool follow_backward(struct wal_scan *s, const uint8_t *batch,
                            const struct wal_batch_header *h, struct chain *c)
{
    struct wal_batch_header copy;
    const struct wal_batch_header *prev = rguard__wal_batch_prev(batch, h, &copy) ? &copy : NULL;
    while (prev != NULL && plausible(s, prev, s->end, h->lsn)) {
        struct wal_batch_header *v = grow_array(c->v, c->n, &c->capacity, sizeof *v);
        if (v == NULL) {
            s->error = -ENOMEM;
            return false;
        }
        c->v = v;
        c->v[c->n++] = *prev;
        if (comes_next(prev, &s->last, s->end)) {
            return true;
        }
        h = prev;
        prev = predecessor(s, h);
    }
    return false;
}

/* ---- 2. forward ---- */

/* Returns the header of a batch that follows @prev, lies below @high, and belongs at @end or at the
 * start of the next segment; or NULL. The header may have been seen anywhere, or as a copy. */
static const struct wal_batch_header *successor(const struct wal_scan *s,
                                                const struct wal_batch_header *prev, uint64_t end,
                                                uint64_t high)
{
    const struct wal_segment *g = rguard__wal_segments_find(&s->segments, end);
    uint64_t other = g != NULL ? g->first_lsn + g->bytes + WAL_FIRST_BATCH : end;
    for (size_t i = 0; i < 2 * s->n_seen; i++) {
        const struct wal_seen_header *seen = &s->seen[i / 2];
        const struct wal_batch_header *h = i % 2 == 0 ? &seen->h : &seen->prev;
        bool here = h->lsn != 0 && (h->lsn == end || h->lsn == other);
        if (here && comes_next(h, prev, end) && plausible(s, h, end, high)) {
            return h;
        }
    }
    return NULL;
}

/* Lists the known batches after s->last, and advances s->last over them. Returns true if they reach
 * up to @next. */
static bool follow_forward(struct wal_scan *s, const struct wal_batch_header *next)
{
    const struct wal_batch_header *h;
    while (s->error == 0 && (h = successor(s, &s->last, s->end, next->lsn)) != NULL) {
        list_known(s, h, &s->last, RGUARD_WAL_CORRUPT);
        s->last = *h;
        s->end = h->lsn + h->length;
        while (s->last_segment + 1 < s->segments.n &&
               s->segments.v[s->last_segment].sequence != h->segment) {
            s->last_segment++;
        }
    }
    return rguard__wal_follows(next, &s->last);
}

/* ---- 3. the stretch between ---- */

/* Adds to @f, as a piece, the part of the LSNs @from to @to that lies in segment @g. */
static void add_piece(struct wal_fault *f, const struct wal_segment *g, uint64_t from, uint64_t to)
{
    RGUARD_ASSERT(f->n_pieces < sizeof f->pieces / sizeof f->pieces[0]);
    uint64_t first = g->first_lsn + WAL_FIRST_BATCH, limit = rguard__wal_segment_limit(g);
    from = from > first ? from : first;
    to = to < limit ? to : limit;
    if (from < to) {
        f->pieces[f->n_pieces++] = (struct wal_piece){*g, from, to - from};
    }
}

static bool in_a_piece(const struct wal_fault *f, uint64_t lsn)
{
    for (size_t i = 0; i < f->n_pieces; i++) {
        if (lsn >= f->pieces[i].lsn && lsn - f->pieces[i].lsn < f->pieces[i].bytes) {
            return true;
        }
    }
    return false;
}

/* Sets the extent of @f to the LSNs @from to @to, which may span two adjacent segments. The fault
 * cannot be repaired if it spans more, or if the LSN @inside does not lie in it. */
static void set_extent(const struct wal_scan *s, struct wal_fault *f, uint64_t from, uint64_t to,
                       uint64_t inside)
{
    const struct wal_segment *end = s->segments.v + s->segments.n, *g = s->segments.v;
    while (g < end && from >= g->first_lsn + g->bytes) {
        g++;
    }
    f->pub.lsn = from;
    f->pub.bytes = to > from ? to - from : 0;
    f->segment = g < end ? *g : (struct wal_segment){0};
    if (g == end || from < g->first_lsn) {
        mark_beyond_repair(f);
        return;
    }
    const struct wal_segment *next = g + 1;
    bool joined = next < end && next->first_lsn == g->first_lsn + g->bytes;
    add_piece(f, g, from, to);
    if (joined) {
        add_piece(f, next, from, to);
    }
    uint64_t reach = joined ? next->first_lsn + next->bytes : g->first_lsn + g->bytes;
    if (!in_a_piece(f, inside) || to > reach + WAL_FIRST_BATCH) {
        mark_beyond_repair(f);
    }
}

/* Returns the last index that the log had before the surviving batch @h. */
static uint64_t last_index_before(const struct wal_scan *s, const struct wal_batch_header *h)
{
    switch (h->type) {
        case WAL_DATA:
            return h->first_index != 0 ? h->first_index - 1 : h->tail_index;
        case WAL_TRUNC:
            return h->arg_index - 1 > s->last_index ? h->arg_index - 1 : s->last_index;
        case WAL_RESET:
            return s->last_index;
        default:
            return h->tail_index;
    }
}

/* Lists the extent from s->end up to the batch @next as one fault without a header. */
static void list_lost_stretch(struct wal_scan *s, const struct wal_batch_header *next)
{
    struct wal_fault f = {
        .pub = {.kind = RGUARD_WAL_FAULT_LOST, .verdict = RGUARD_WAL_CORRUPT},
        .prev = s->last,
        .stands_lsn = next->prev_lsn,
        .stands_crc = next->prev_header_crc,
        .least_term = s->last_term,
        .most_term =
            next->type == WAL_DATA && next->first_term != 0 ? next->first_term : UINT64_MAX,
    };
    set_extent(s, &f, s->end, next->lsn, next->prev_lsn);
    uint64_t last = last_index_before(s, next), bytes = next->lsn - s->end;
    uint64_t first = s->index_started ? s->last_index + 1 : s->meta.base_index + 1;
    if (last >= first) {
        f.pub.first_index = first;
        f.pub.last_index = last;
    }
    if (next->cut_lsn >= s->end) {
        /* A truncation is lost, so it is not known which earlier records still belong to the
         * log. */
        mark_beyond_repair(&f);
        rguard__wal_note(s, WAL_C_LOGIC, next->segment, 0, "a truncation is among what is lost");
    }
    uint32_t id = list(s, &f);
    if (id != 0 && !rguard__wal_bridge(s, last, bytes, id)) {
        rguard__wal_note(s, WAL_C_LOGIC, next->segment, 0,
                         "more records are missing than there was space for");
    }
}

/* ---- the tail ---- */

/* Returns the verdict for a fault at the end of the log, or CLEAN_END if there is no such fault. A
 * torn write is none, because it is simply dropped. */
static uint32_t tail_verdict(const struct wal_scan *s)
{
    if ((s->conditions & (WAL_C_ACKED | WAL_C_NOT_CLOSED | WAL_C_MISPLACED)) != 0) {
        return RGUARD_WAL_CORRUPT;
    }
    bool rotten = (s->gap & WAL_C_ROTTEN) != 0 && (s->conditions & WAL_C_CLOSED) == 0;
    bool unreadable = s->gap != 0 && (s->conditions & WAL_C_IO) != 0;
    return rotten || unreadable ? RGUARD_WAL_SUSPECT_TAIL : RGUARD_WAL_CLEAN_END;
}

/* The index and term of a record. */
struct position
{
    uint64_t index;
    /* The term is 0 if it is not known. */
    uint64_t term;
};

static struct position base_of(const struct wal_scan *s)
{
    bool later = s->meta.base_lsn > s->base_lsn;
    return (struct position){later ? s->meta.base_index : s->base_index,
                             later ? s->meta.base_term : s->base_term};
}

/* Returns the last record that is known, or the last compacted one (the base) if that is later:
 * records that a snapshot covers are not missing. */
static struct position last_of(const struct wal_scan *s)
{
    struct position base = base_of(s);
    if (s->last_index <= base.index) {
        return base;
    }
    const struct wal_locator *loc = rguard__wal_index_get(&s->index, s->last_index);
    return (struct position){s->last_index, loc != NULL ? loc->term : s->last_term};
}

/* Empties the index if its records begin above the base although no file is missing. The metadata
 * has then released the earlier files, so the lost tail held a truncation that removed all of these
 * records. */
static void drop_truncated(struct wal_scan *s)
{
    struct position base = base_of(s);
    bool whole = (s->conditions & WAL_C_SEGMENT) == 0;
    if (whole && s->index_started && s->index.first > base.index + 1) {
        rguard__wal_index_clear(&s->index, base.index + 1);
        s->last_index = base.index;
        s->last_term = base.term;
    }
}

/* Returns true if the damaged tail went further than its known batches, which reach up to @end. */
static bool tail_goes_further(const struct wal_scan *s, uint64_t end)
{
    if (end == s->end) {
        return true; /* No batch of the tail is known. */
    }
    bool only_close = s->meta.clean != 0 && s->meta.acked_lsn == end + WAL_BLOCK;
    return !only_close && (s->acked_lsn > end || s->gap_end > end || s->lost_until > end);
}

/* Returns true if every nonzero block after @end is a misdirected copy of a batch that is known
 * from its own position. Nothing is missing then, but nothing may be appended over those blocks
 * either. */
static bool only_strays(const struct wal_scan *s, uint64_t end)
{
    if ((s->gap & (WAL_C_ROTTEN | WAL_C_TORN)) != 0 || (s->conditions & WAL_C_IO) != 0) {
        return false;
    }
    for (size_t i = 0; i < s->n_seen; i++) {
        const struct wal_seen_header *seen = &s->seen[i];
        if (seen->at >= s->end && (seen->h.lsn >= end || seen->at == end ||
                                   memcmp(seen->h.uuid, s->meta.uuid, WAL_UUID) != 0)) {
            return false;
        }
    }
    return true;
}

static void list_lost_tail(struct wal_scan *s, const struct wal_batch_header *prev, uint64_t end,
                           uint32_t verdict)
{
    const struct position last = last_of(s);
    const uint64_t written = MAX(s->acked_lsn, s->lost_until), until = MAX(written, s->gap_end);
    bool strays = written <= end && only_strays(s, end);
    struct wal_fault f = {
        .pub = {.kind = (s->gap & WAL_C_MISPLACED) != 0 ? RGUARD_WAL_FAULT_MISDIRECTED
                                                        : RGUARD_WAL_FAULT_LOST,
                .verdict = verdict,
                .first_index = strays ? 0 : last.index + 1},
        .prev = *prev,
        .tail = true,
        .least_term = last.term,
        .most_term = UINT64_MAX,
    };
    if (s->segments.n > 0) {
        set_extent(s, &f, end, until, until - 1);
    }
    if (strays) {
        f.segment = s->segments.v[s->last_segment];
    } else if (prev->lsn != 0 && prev->tail_index > last.index) {
        mark_beyond_repair(&f); /* A stand-in batch cannot express the truncation that was lost. */
    }
    (void)list(s, &f);
}

void rguard__wal_list_tail_faults(struct wal_scan *s)
{
    const uint32_t verdict = tail_verdict(s);
    if (verdict == RGUARD_WAL_CLEAN_END) {
        return;
    }
    const struct wal_batch_header *h, *prev = &s->last;
    uint64_t end = s->end;
    while (s->error == 0 && (h = successor(s, prev, end, UINT64_MAX)) != NULL) {
        list_known(s, h, prev, verdict);
        prev = h;
        end = h->lsn + h->length;
    }
    drop_truncated(s);
    if (s->error == 0 && tail_goes_further(s, end)) {
        list_lost_tail(s, prev, end, verdict);
    }
}

/* ---- listing faults ---- */

/* Adds @f to the scan's faults. Returns its number, or 0 if memory is short. */
static uint32_t list(struct wal_scan *s, const struct wal_fault *f)
{
    uint32_t id = rguard__wal_fault_push(&s->faults, f);
    if (id == 0) {
        s->error = -ENOMEM;
    }
    return id;
}

/* Lists the damaged batch @h as a fault, and replays it like a valid one, so that its intact
 * records can be read. */
static void list_known(struct wal_scan *s, const struct wal_batch_header *h,
                       const struct wal_batch_header *prev, uint32_t verdict)
{
    RGUARD_TEST_ASSERT(rguard__wal_segments_find(&s->segments, h->lsn) != NULL);
    struct wal_fault f = {
        .pub = {.kind = RGUARD_WAL_FAULT_TABLE,
                .verdict = verdict,
                .lsn = h->lsn,
                .bytes = h->length,
                .first_index = h->first_index,
                .last_index = h->last_index,
                .term = h->last_term},
        .segment = *rguard__wal_segments_find(&s->segments, h->lsn),
        .h = *h,
        .prev = *prev,
        .least_term = h->first_term,
        .most_term = h->last_term,
    };
    add_piece(&f, &f.segment, h->lsn, h->lsn + h->length);
    uint32_t id = list(s, &f);
    if (id != 0) {
        rguard__wal_replay(s, h, NULL, id);
    }
}

/* Records WAL_C_VALID_AFTER for the fault @f. If a misdirected batch lies in the extent, the
 * message also says where that belongs. */
static void report_fault(struct wal_scan *s, const struct wal_fault *f)
{
    uint64_t offset = f->pub.lsn - f->segment.first_lsn;
    const struct wal_seen_header *other = rguard__wal_find_misplaced(s, f->pub.lsn, f->pub.bytes);
    const struct wal_segment *own =
        other != NULL ? rguard__wal_segments_find(&s->segments, other->h.lsn) : NULL;
    if (own != NULL) {
        rguard__wal_note(s, WAL_C_VALID_AFTER, f->segment.sequence, offset,
                         "a misdirected batch lies here, that of segment %" PRIu64
                         ", offset %" PRIu64 ", and valid ones follow it",
                         own->sequence, other->h.lsn - own->first_lsn);
    } else {
        rguard__wal_note(s, WAL_C_VALID_AFTER, f->segment.sequence, offset,
                         "a batch is damaged or missing, and a valid one follows it");
    }
}

/* ==== what is left of each record ============================================================ */

/* A damaged batch whose header is known is read again. A record is known if its row of the table is
 * good, and intact if its data matches the CRC in that row. So one flipped bit in a payload costs
 * one record, and the others can still be read.
 *
 * Invariant: a record's identity is reported only from bytes whose CRC matched. */

#define NEARBY_BYTES (1024u * 1024u)

/* ---- a known batch ---- */

int rguard__wal_read_extent(struct rguard_disk *disk, const struct wal_fault *f, uint8_t *buf,
                            uint8_t *bad, size_t *n_bad)
{
    struct rguard_file *file;
    int rc = rguard__wal_segment_open(disk, f->segment.sequence, O_RDONLY, &file);
    if (rc != 0) {
        return rc;
    }
    uint64_t offset = f->h.lsn - f->segment.first_lsn;
    int64_t n = rguard__disk_salvage(disk, file, buf, f->h.length, offset, bad, n_bad);
    disk->ops->close(disk, file);
    if (n >= 0) {
        memset(buf + n, 0, f->h.length - (size_t)n);
    }
    return n < 0 ? (int)n : 0;
}

/* Returns true if the bytes @from to @to of a batch all lie in good sectors. */
static bool sectors_good(const uint8_t *states, uint64_t from, uint64_t to)
{
    for (uint64_t i = from / WAL_SECTOR; i * WAL_SECTOR < to; i++) {
        if (states[i] != WAL_SECTOR_GOOD) {
            return false;
        }
    }
    return true;
}

/* Finds out which records of the batch are known and which are intact. @buf must already hold the
 * known header. */
static void examine_records(struct wal_fault *f, const uint8_t *buf, const uint8_t *states)
{
    RGUARD_ASSERT(f->n == f->h.n_records);
    const struct wal_batch_header *h = &f->h;
    struct wal_batch_pos own = {h->uuid, h->segment, h->salt, h->lsn, h->length};
    const struct wal_table_row *t = rguard__wal_batch_table(buf, h);
    size_t table_bytes = h->n_records * sizeof *t;
    bool table_good = rguard_crc32c(rguard__wal_seed(&own), t, table_bytes) == h->table_crc;
    const bool crcs_tell = !rguard__wal_batch_fails_only_hash(buf, h);
    for (uint32_t i = 0; i < h->n_records; i++) {
        struct wal_lost_record *r = &f->records[i];
        uint64_t at = (uint64_t)((const uint8_t *)&t[i] - buf);
        r->id.index = h->first_index + i;
        r->id.term = h->first_term == h->last_term ? h->first_term : 0;
        r->known = (table_good || sectors_good(states, at, at + sizeof *t)) &&
                   t[i].index == r->id.index && t[i].len <= h->payload_length &&
                   t[i].offset <= h->length && t[i].len <= h->length - t[i].offset;
        if (r->known) {
            r->id.term = t[i].term;
            r->id.type = t[i].type;
            r->id.len = t[i].len;
            r->id.crc = t[i].crc;
            r->offset = t[i].offset;
            r->intact = crcs_tell && rguard_crc32c(0, buf + t[i].offset, t[i].len) == t[i].crc;
        }
        r->live = true;
        r->needed = !r->intact;
    }
}

/* Sets the kind of the fault, and the offset and amount of its damage. */
static void classify(struct wal_fault *f, const uint8_t *states, size_t n_bad)
{
    uint32_t n = f->h.length / WAL_SECTOR, first = 0, damaged = 0, unknown = 0, lost = 0;
    for (uint32_t i = 0; i < n; i++) {
        if (states[i] == WAL_SECTOR_BLANK || states[i] == WAL_SECTOR_ROTTEN) {
            first = damaged == 0 ? i : first;
            damaged++;
        }
    }
    for (size_t i = 0; i < f->n; i++) {
        unknown += !f->records[i].known;
        lost += !f->records[i].intact;
    }
    f->pub.offset = f->h.lsn - f->segment.first_lsn + first * WAL_SECTOR;
    f->pub.damaged_bytes = (uint64_t)damaged * WAL_SECTOR;
    if (n_bad > 0) {
        f->pub.kind = RGUARD_WAL_FAULT_UNREADABLE;
    } else if (f->pub.kind != RGUARD_WAL_FAULT_MISDIRECTED) {
        f->pub.kind = unknown == 0 && lost > 0 ? RGUARD_WAL_FAULT_PAYLOAD : RGUARD_WAL_FAULT_TABLE;
    }
}

/* A buffer for several damaged batches that lie close together, so that one read serves them
 * all. */
struct nearby
{
    uint8_t *buf;
    size_t capacity;
    uint64_t from, to;
    bool readable;
};

static void read_nearby(const struct wal_scan *s, const struct wal_fault *f, struct nearby *near)
{
    uint8_t bad[NEARBY_BYTES / WAL_SECTOR] = {0};
    size_t n_bad = 0;
    struct wal_fault all = *f;
    for (const struct wal_fault *g = f + 1;
         g < s->faults.v + s->faults.n && g->segment.sequence == f->segment.sequence &&
         g->h.lsn > f->h.lsn && g->h.lsn + g->h.length - f->h.lsn <= NEARBY_BYTES;
         g++) {
        all.h.length = (uint32_t)(g->h.lsn + g->h.length - f->h.lsn);
    }
    near->from = f->h.lsn;
    near->to = f->h.lsn + all.h.length;
    near->readable =
        all.h.length > f->h.length && grow_buffer(&near->buf, &near->capacity, all.h.length) == 0 &&
        rguard__wal_read_extent(s->disk, &all, near->buf, bad, &n_bad) == 0 && n_bad == 0;
}

static bool copy_nearby(const struct wal_scan *s, const struct wal_fault *f, struct nearby *near,
                        uint8_t *to)
{
    if (f->h.lsn < near->from || f->h.lsn + f->h.length > near->to) {
        read_nearby(s, f, near);
    }
    if (near->readable) {
        memcpy(to, near->buf + (f->h.lsn - near->from), f->h.length);
    }
    return near->readable;
}

static int examine_known(const struct wal_scan *s, struct wal_fault *f, struct nearby *near)
{
    RGUARD_ASSERT(is_known_batch(f) && f->records == NULL);
    const uint32_t sectors = f->h.length / WAL_SECTOR;
    uint8_t *buf = aligned_alloc(WAL_BLOCK, f->h.length);
    uint8_t *states = calloc(2, sectors);
    f->records = calloc(f->h.n_records + 1u, sizeof *f->records);
    int rc = -ENOMEM;
    if (buf == NULL || states == NULL || f->records == NULL) {
        goto free_buffers;
    }
    f->n = f->h.n_records;
    uint8_t *bad = states + sectors;
    size_t n_bad = 0;
    rc = copy_nearby(s, f, near, buf) ? 0 : rguard__wal_read_extent(s->disk, f, buf, bad, &n_bad);
    if (rc != 0) {
        goto free_buffers;
    }
    bool header_good = memcmp(buf, &f->h, sizeof f->h) == 0;
    memcpy(buf, &f->h, sizeof f->h);
    rguard__wal_batch_sectors(buf, &f->h, NULL, states);
    for (uint32_t i = 0; i < sectors; i++) {
        if (bad[i] || (i == 0 && !header_good)) {
            states[i] = WAL_SECTOR_ROTTEN;
        }
    }
    examine_records(f, buf, states);
    classify(f, states, n_bad);
free_buffers:
    free(states);
    free(buf);
    return rc;
}

/* ---- an extent without a header ---- */

/* Lists the records of an extent without a header. Only their indexes are known, and at the tail
 * not even those. */
static int examine_lost(struct wal_fault *f)
{
    RGUARD_ASSERT(!is_known_batch(f) && f->records == NULL);
    uint64_t n = f->pub.last_index != 0 ? f->pub.last_index - f->pub.first_index + 1 : 0;
    f->pub.offset = f->pub.lsn - f->segment.first_lsn;
    f->pub.damaged_bytes = f->pub.bytes;
    f->records = calloc(n + 1, sizeof *f->records);
    if (f->records == NULL) {
        return -ENOMEM;
    }
    for (f->n = 0; f->n < n; f->n++) {
        f->records[f->n].id.index = f->pub.first_index + f->n;
        f->records[f->n].live = f->records[f->n].needed = true;
    }
    return 0;
}

/* ---- every extent ---- */

/* Reconciles the records of @f with the index. A record that was truncated, or that a snapshot
 * covers, is not needed. A record that has survived becomes readable. */
static void match_with_index(struct wal_scan *s, struct wal_fault *f, uint32_t id)
{
    for (size_t i = 0; i < f->n; i++) {
        struct wal_lost_record *r = &f->records[i];
        struct wal_locator *e = rguard__wal_index_get(&s->index, r->id.index);
        bool mine = e != NULL && e->fault == id;
        r->live = mine && r->id.index > s->base_index;
        r->needed = r->live && !r->intact;
        if (mine && r->known) {
            e->term = r->id.term;
            e->type = r->id.type;
            e->len = r->id.len;
            e->crc = r->id.crc;
            e->lsn = f->h.lsn + r->offset;
            e->fault = r->intact ? 0 : id;
        }
    }
}

int rguard__wal_examine(struct wal_scan *s)
{
    struct nearby near = {.buf = NULL};
    int rc = 0;
    for (size_t i = 0; i < s->faults.n && rc == 0; i++) {
        struct wal_fault *f = &s->faults.v[i];
        if (rguard__wal_find_misplaced(s, f->pub.lsn, f->pub.bytes) != NULL) {
            f->pub.kind = RGUARD_WAL_FAULT_MISDIRECTED;
        }
        rc = is_known_batch(f) ? examine_known(s, f, &near) : examine_lost(f);
        if (rc == 0) {
            match_with_index(s, f, (uint32_t)i + 1);
        }
        rguard__wal_fault_narrow(f);
        rguard__wal_fault_text(f);
    }
    free(near.buf);
    return rc;
}
