/* SPDX-License-Identifier: Apache-2.0 */
/* Walks over the batches of a segment, and replays them into the index. The walk does not stop at
 * the first bad batch:
 *
 *     valid, valid, valid, X ????????? Y valid ...
 *                          |           +- chained to the batch before X: nothing is missing, the
 *                          |              log just went on in the next segment; else the batch at X
 *                          |              is lost, and Y proves it was complete (WAL_C_VALID_AFTER)
 *                          +- the gap: zeros, parts of a batch, stale blocks, garbage
 *
 * Invariant: a length is used to skip only if it comes from a header whose CRC is good. Everything
 * else is examined block by block. */
#include "guard/support/testing.h"
#include "wal/recovery/scan.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

/* Loads as many bytes as the header at @offset claims. The header has not been checked yet, so its
 * length is capped at the end of the segment. */
static bool load_batch(struct wal_scan *s, size_t k, uint64_t offset)
{
    struct wal_batch_header h;
    if (!rguard__wal_load(s, offset + WAL_BLOCK)) {
        return false;
    }
    memcpy(&h, s->buf + offset, sizeof h);
    uint64_t space = s->segments.v[k].bytes - offset;
    return rguard__wal_load(s, offset + (h.length < space ? h.length : space));
}

/* Returns true if a sector of the @len bytes at @offset of the segment could not be read. */
static bool unreadable(const struct wal_scan *s, uint64_t offset, uint64_t len)
{
    return s->n_bad > 0 &&
           memchr(s->bad + offset / WAL_SECTOR, 1, (size_t)(len / WAL_SECTOR)) != NULL;
}

/* Returns the fingerprints of the sectors from @offset on, or NULL if segment @k is not a reused
 * one. They lie at its end, so all of it is loaded. */
static const uint32_t *fingerprints_at(struct wal_scan *s, size_t k, uint64_t offset)
{
    const struct wal_segment *g = &s->segments.v[k];
    if (g->fingerprint_bytes == 0 || !rguard__wal_load(s, g->bytes)) {
        return NULL;
    }
    const void *table = s->buf + (rguard__wal_segment_limit(g) - g->first_lsn);
    return (const uint32_t *)table + offset / WAL_SECTOR;
}

/* Returns true if the first @n sectors at @offset are blank. */
static bool are_blank(struct wal_scan *s, size_t k, uint64_t offset, size_t n)
{
    const uint32_t *fingerprints = fingerprints_at(s, k, offset);
    for (size_t i = 0; i < n; i++) {
        if (!rguard__wal_is_blank(s->buf + offset, fingerprints, i)) {
            return false;
        }
    }
    return true;
}

/* Returns true if the bad header @h has the salt of segment @k, give or take one bit. The salt is
 * younger than all stale bytes, so the header is not stale even if it matches a fingerprint. */
static bool has_salt(const struct wal_scan *s, size_t k, const struct wal_batch_header *h)
{
    return __builtin_popcountll(h->salt ^ s->segments.v[k].salt) <= 1;
}

/* Returns what lies at @offset. A stale sector is nothing, whatever it looks like. A batch with an unreadable sector is not valid, and if that is its
 * first sector, nothing is known about it. */
static enum wal_found look(struct wal_scan *s, size_t k, uint64_t offset,
                           struct wal_batch_header *h)
{
    struct wal_batch_pos pos = pos_at(s, k, offset);
    enum wal_found found = rguard__wal_batch_check(s->buf + offset, &pos, h);
    bool known = found == WAL_VALID || found == WAL_BODY_BAD;
    if ((found == WAL_GARBAGE || found == WAL_MISPLACED) && !has_salt(s, k, h) &&
        are_blank(s, k, offset, 1)) {
        found = WAL_NOTHING;
    }
    if (!unreadable(s, offset, known ? h->length : WAL_BLOCK)) {
        return found;
    }
    rguard__wal_mark_cut(s);
    rguard__wal_note(s, WAL_C_IO, pos.segment, offset, "the device failed to read it");
    return known ? WAL_BODY_BAD : found == WAL_NOTHING ? WAL_GARBAGE : found;
}

static void gap_widen(struct wal_scan *s, uint32_t condition, size_t k, uint64_t offset,
                      uint64_t bytes);

static void gap_forget(struct wal_scan *s);

/* Adds the valid batch @h to the log, after it has listed whatever is missing before it. */
static void accept(struct wal_scan *s, size_t k, uint64_t offset, const struct wal_batch_header *h)
{
    RGUARD_TEST_ASSERT(h->lsn == s->segments.v[k].first_lsn + offset);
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
            s, h, "a batch does not belong after the one before it: a write was lost");
    } else if (RGUARD_TEST_OFF("acked_lsn")) {
        gap_widen(s, WAL_C_TORN, k, offset, h->length);
        return;
    } else {
        rguard__wal_mark_cut(s);
        rguard__wal_list_faults(s, batch, h);
    }
    if (h->acked_lsn > h->lsn) {
        rguard__wal_contradiction(s, h, "a batch claims that later ones were acknowledged");
    }
    rguard__wal_check_generation(s, h, offset);
    gap_forget(s);
    if (!rguard__wal_batch_padding_ok(batch, h, NULL) &&
        !rguard__wal_batch_padding_ok(batch, h, fingerprints_at(s, k, offset))) {
        rguard__wal_warn(s, g->sequence, offset, "the padding of a batch is not zero");
    }
    rguard__wal_replay(s, h, batch, 0);
    if (s->index_started && h->tail_index != s->last_index) {
        rguard__wal_contradiction(s, h, "a batch does not fit the records before it");
    }
    if (!rguard__wal_batch_prev(batch, h, &s->last_prev)) {
        memset(&s->last_prev, 0, sizeof s->last_prev);
    }
    s->last = *h;
    s->last_segment = k;
    s->end = h->lsn + h->length;
    segment_reaches(&s->segments.v[k], s->end);
    note_acked(s, h->acked_lsn);
    s->batches++;
    if (s->visit != NULL) {
        s->visit(s->visit_user, g, offset, batch, h);
    }
}

static uint64_t gap_note(struct wal_scan *s, size_t k, uint64_t offset, enum wal_found found,
                         const struct wal_batch_header *h);

void rguard__wal_walk(struct wal_scan *s, size_t k, uint64_t offset)
{
    RGUARD_ASSERT(k < s->segments.n);
    const struct wal_segment *g = &s->segments.v[k];
    while (g->first_lsn + offset < rguard__wal_segment_limit(g) && load_batch(s, k, offset)) {
        struct wal_batch_header h;
        enum wal_found found = look(s, k, offset, &h);
        if (found == WAL_VALID) {
            accept(s, k, offset, &h);
            offset += h.length;
        } else if (rguard__wal_load(s, g->bytes)) {
            /* What follows in the segment tells what has happened here. */
            offset += gap_note(s, k, offset, found, &h);
        }
    }
}

/* ==== the gap ================================================================================ */

/* The gap is all that is not blank after the last valid batch so far. Each part of it is one of
 * these:
 *
 *     torn        what an interrupted write leaves: sectors that are zero, or as they were before
 *     stale       a whole batch from an earlier use (epoch) of the file that no fingerprint
 *                 explains, because the zeros or the fingerprints were lost
 *     misplaced   a misdirected batch: of another position, or of another log
 *     rotten      anything else, such as bit rot
 *
 * Invariant: in doubt a part is rotten, because what is torn may be dropped. */

static bool epoch_in_use(const struct wal_scan *s, const struct wal_batch_header *h)
{
    for (size_t i = 0; i < s->segments.n; i++) {
        if (s->segments.v[i].salt == h->salt) {
            return true;
        }
    }
    return false;
}

/* Returns true if @h is from an earlier use of a file of this log. Blocks of another log are never
 * stale, because this log did not put them there. A misdirected write passes for stale only if the
 * file that it was meant for is gone or has lost both headers. That is a second fault, for which
 * the log is refused while it needs that file. */
static bool is_stale(const struct wal_scan *s, const struct wal_batch_header *h)
{
    return memcmp(h->uuid, s->meta.uuid, WAL_UUID) == 0 && !epoch_in_use(s, h);
}

/* Counts those sectors of the batch at @offset as torn, not rotten, that still hold a stale batch.
 * They are what was there before the write. */
static void excuse_stale_sectors(struct wal_scan *s, size_t k, uint64_t offset, uint32_t length,
                                 uint8_t *states)
{
    for (uint32_t at = WAL_BLOCK; at < length; at += WAL_BLOCK) {
        struct wal_batch_header old;
        struct wal_batch_pos pos = pos_at(s, k, offset + at);
        const uint8_t *buf = s->buf + offset + at;
        if (rguard__wal_batch_check(buf, &pos, &old) != WAL_MISPLACED || !is_stale(s, &old) ||
            old.length > pos.space) {
            continue;
        }
        uint8_t *old_states = malloc(old.length / WAL_SECTOR);
        if (old_states == NULL) {
            return; /* The sectors stay rotten, which is the safe answer. */
        }
        rguard__wal_batch_sectors(buf, &old, NULL, old_states);
        uint32_t first = at / WAL_SECTOR, n = old.length / WAL_SECTOR;
        for (uint32_t i = 0; i < n && first + i < length / WAL_SECTOR; i++) {
            if (old_states[i] == WAL_SECTOR_GOOD && states[first + i] == WAL_SECTOR_ROTTEN) {
                states[first + i] = WAL_SECTOR_BLANK;
            }
        }
        free(old_states);
    }
}

/* Counts each stale one of the @n sectors of @batch as damaged, even if it matches its CRC. */
static void distrust_stale_sectors(const uint8_t *batch, const uint32_t *fingerprints, uint32_t n,
                                   uint8_t *states)
{
    for (uint32_t i = 0; i < n; i++) {
        if (!rguard__wal_is_blank(batch, NULL, i) && rguard__wal_is_blank(batch, fingerprints, i)) {
            states[i] = WAL_SECTOR_BLANK;
        }
    }
}

/* Returns true if the batch at @offset seems to have a stale sector, but one flipped bit explains
 * its damage as well. */
static bool may_be_flipped(struct wal_scan *s, uint64_t offset, const struct wal_batch_header *h,
                           const uint8_t *states)
{
    uint8_t *batch = s->buf + offset;
    const uint8_t *first = memchr(states, WAL_SECTOR_BLANK, h->length / WAL_SECTOR);
    RGUARD_ASSERT(first != NULL);
    const uint32_t i = (uint32_t)(first - states);
    return !rguard__wal_is_zero(batch + (size_t)i * WAL_SECTOR, WAL_SECTOR) &&
           rguard__wal_batch_one_bit_off(batch, h, i);
}

/* Classifies a damaged batch whose header is good. It is torn if every damaged sector is zero or
 * stale, and otherwise rotten. */
static uint32_t judge_body(struct wal_scan *s, size_t k, uint64_t offset,
                           const struct wal_batch_header *h)
{
    uint32_t n = h->length / WAL_SECTOR, condition = WAL_C_ROTTEN;
    uint8_t *states = malloc(n);
    if (states == NULL) {
        return condition;
    }
    const uint32_t *fingerprints = fingerprints_at(s, k, offset);
    rguard__wal_batch_sectors(s->buf + offset, h, fingerprints, states);
    if (rguard__wal_batch_fails_only_hash(s->buf + offset, h)) {
        distrust_stale_sectors(s->buf + offset, fingerprints, n, states);
    }
    excuse_stale_sectors(s, k, offset, h->length, states);
    for (uint32_t i = 0; i < n && s->n_bad > 0; i++) {
        states[i] = s->bad[offset / WAL_SECTOR + i] ? (uint8_t)WAL_SECTOR_ROTTEN : states[i];
    }
    bool torn = false, rotten = false;
    for (uint32_t i = 0; i < n; i++) {
        torn = torn || states[i] == WAL_SECTOR_BLANK;
        rotten = rotten || states[i] == WAL_SECTOR_ROTTEN;
    }
    if (torn && !rotten && !may_be_flipped(s, offset, h, states)) {
        condition = WAL_C_TORN;
    }
    free(states);
    return condition;
}

/* Classifies a batch that does not belong at this position, and sets *@skip to its length if all of
 * it is here. A stale batch that is incomplete counts as torn: a write over it has arrived only in
 * part. */
static uint32_t judge_misplaced(struct wal_scan *s, size_t k, uint64_t offset,
                                const struct wal_batch_header *h, uint64_t *skip)
{
    struct wal_batch_pos pos = pos_at(s, k, offset);
    struct wal_batch_pos own = {h->uuid, h->segment, h->salt, h->lsn, h->length};
    struct wal_batch_header again;
    bool whole = h->length <= pos.space &&
                 rguard__wal_batch_check(s->buf + offset, &own, &again) == WAL_VALID;
    *skip = whole ? h->length : WAL_BLOCK;
    if (!is_stale(s, h)) {
        return WAL_C_MISPLACED;
    }
    return whole ? WAL_C_STALE : WAL_C_TORN;
}

/* Classifies what lies at @offset instead of a valid batch, and adds it to the gap. Returns the
 * number of bytes to skip. */
static uint64_t gap_note(struct wal_scan *s, size_t k, uint64_t offset, enum wal_found found,
                         const struct wal_batch_header *h)
{
    RGUARD_ASSERT(found != WAL_VALID);
    const struct wal_segment *g = &s->segments.v[k];
    bool candidate = is_candidate(s, k, offset);
    uint64_t skip = WAL_BLOCK;
    uint32_t condition = 0;
    switch (found) {
        case WAL_NOTHING:
            /* The first sector of a batch is never blank. So anything else in this block is the rest
             * of a batch whose beginning did not reach the disk. */
            if (!are_blank(s, k, offset, WAL_BLOCK / WAL_SECTOR)) {
                condition = WAL_C_TORN;
            }
            break;
        case WAL_BODY_BAD:
            if (!candidate && !RGUARD_TEST_OFF("acked_lsn")) {
                /* This batch's header alone proves that the batch before it was complete. */
                uint64_t at_segment, at;
                rguard__wal_gap_start(s, &at_segment, &at);
                rguard__wal_mark_cut(s);
                rguard__wal_note(s, WAL_C_VALID_AFTER, at_segment, at,
                                 "a batch is missing before a later one");
            }
            condition = judge_body(s, k, offset, h);
            skip = h->length;
            rguard__wal_note_header(s, g->first_lsn + offset, h, s->buf + offset);
            rguard__wal_check_generation(s, h, offset);
            if (s->gap == 0) {
                s->gap_records = h->n_records;
                s->gap_known_end = g->first_lsn + offset + h->length;
            }
            note_acked(s, h->acked_lsn);
            break;
        case WAL_MISPLACED:
            condition = judge_misplaced(s, k, offset, h, &skip);
            if (condition == WAL_C_MISPLACED) {
                rguard__wal_note_header(s, g->first_lsn + offset, h, s->buf + offset);
            }
            break;
        case WAL_OTHER:
            rguard__wal_note(s, WAL_C_VERSION, g->sequence, offset,
                             "a batch has the format version of another release");
            break;
        default:
            /* Garbage where a header belongs is bit rot. Further on it may be the rest of a torn
             * batch, unless that batch's header has survived and says that it ends earlier. */
            condition = candidate ? WAL_C_ROTTEN : WAL_C_TORN;
            break;
    }
    if (condition == WAL_C_TORN && s->gap_known_end != 0 &&
        g->first_lsn + offset >= s->gap_known_end) {
        /* Only one write was in flight, and this block is not part of it. */
        condition = WAL_C_ROTTEN;
    }
    if (condition != 0) {
        gap_widen(s, condition, k, offset, skip);
    }
    return skip;
}

static void gap_widen(struct wal_scan *s, uint32_t condition, size_t k, uint64_t offset,
                      uint64_t bytes)
{
    RGUARD_ASSERT(condition != 0);
    if (s->gap == 0) {
        s->gap_segment = s->segments.v[k].sequence;
        s->gap_offset = offset;
    }
    s->gap |= condition;
    s->gap_end = s->segments.v[k].first_lsn + offset + bytes;
}

void rguard__wal_gap_start(const struct wal_scan *s, uint64_t *segment, uint64_t *offset)
{
    *segment = s->gap_segment;
    *offset = s->gap_offset;
    if (*segment == 0 && s->segments.n > 0) {
        const struct wal_segment *g = &s->segments.v[s->last_segment];
        *segment = g->sequence;
        *offset = s->end - g->first_lsn;
    }
}

void rguard__wal_gap_harmless(struct wal_scan *s)
{
    if (s->gap != 0) {
        rguard__wal_warn(s, s->gap_segment, s->gap_offset, "unused space is not zero");
    }
}

static void gap_forget(struct wal_scan *s)
{
    s->gap = 0;
    s->gap_known_end = s->gap_end = s->gap_records = s->gap_segment = s->gap_offset = 0;
}

/* ==== replay into the index ================================================================== */

/* A DATA batch adds records to the index; TRUNC and RESET remove them.
 *
 * Invariant: the index has no gaps. A damaged record still has a locator, without a position and
 * with the number of its fault, so that later records can be found. */

static bool push_lost(struct wal_scan *s, uint64_t n, uint64_t term, uint32_t fault)
{
    if (n > SIZE_MAX / 64 || rguard__wal_index_reserve(&s->index, (size_t)n) != 0) {
        s->error = -ENOMEM;
        return false;
    }
    struct wal_locator lost = {.term = term, .fault = fault};
    for (uint64_t i = 0; i < n; i++) {
        *rguard__wal_index_push(&s->index) = lost;
    }
    return true;
}

/* Adds the records of a valid batch to the index. Records that a stand-in batch has left out,
 * because they had been truncated or compacted, get locators without a position. */
static void push_records(struct wal_scan *s, const struct wal_batch_header *h, const uint8_t *batch)
{
    struct wal_index *ix = &s->index;
    const struct wal_table_row *t = rguard__wal_batch_table(batch, h);
    uint64_t first = h->n_records > 0 ? t[0].index : h->last_index + 1;
    if (!push_lost(s, first - h->first_index, 0, 0)) {
        return;
    }
    if (rguard__wal_index_reserve(ix, h->n_records) != 0) {
        s->error = -ENOMEM;
        return;
    }
    for (uint32_t i = 0; i < h->n_records; i++) {
        *rguard__wal_index_push(ix) = locate(&t[i], h->lsn);
    }
    if (h->n_records > 0) {
        push_lost(s, h->last_index - t[h->n_records - 1].index, 0, 0);
    }
}

static void replay_data(struct wal_scan *s, const struct wal_batch_header *h, const uint8_t *batch,
                        uint32_t fault)
{
    struct wal_index *ix = &s->index;
    bool stands_in = (h->flags & WAL_STANDS_IN) != 0;
    if (h->first_index == 0) {
        return; /* This is a stand-in for batches that had no records. */
    }
    if (!s->index_started) {
        rguard__wal_index_clear(ix, h->first_index);
        s->index_started = true;
    } else if (h->first_index != ix->first + ix->n) {
        rguard__wal_contradiction(s, h, "record indexes have a gap or repeat");
        return;
    }
    if (h->first_term < s->last_term && !stands_in) {
        rguard__wal_contradiction(s, h, "the term decreases");
    }
    if (fault != 0) {
        /* A sane header cannot claim more records than its length has space for. */
        push_lost(s, h->n_records, h->first_term == h->last_term ? h->first_term : 0, fault);
        struct wal_locator *last = rguard__wal_index_get(ix, h->last_index);
        if (last != NULL) {
            last->term = h->last_term;
        }
    } else {
        push_records(s, h, batch);
    }
    s->last_index = h->last_index;
    s->last_term = h->last_term != 0 ? h->last_term : s->last_term;
}

static void replay_trunc(struct wal_scan *s, const struct wal_batch_header *h)
{
    struct wal_index *ix = &s->index;
    if (h->arg_index == 0 || (s->index_started && h->arg_index > ix->first + ix->n)) {
        rguard__wal_contradiction(s, h, "a truncation starts past the end");
        return;
    }
    if (!s->index_started) {
        rguard__wal_index_clear(ix, h->arg_index);
        s->index_started = true;
    } else {
        rguard__wal_index_drop_from(ix, h->arg_index);
    }
    s->last_index = h->arg_index - 1;
    const struct wal_locator *loc = rguard__wal_index_get(ix, s->last_index);
    s->last_term = loc != NULL ? loc->term : 0;
}

void rguard__wal_replay(struct wal_scan *s, const struct wal_batch_header *h, const uint8_t *batch,
                        uint32_t fault)
{
    RGUARD_ASSERT((batch == NULL) == (fault != 0));
    switch (h->type) {
        case WAL_DATA:
            replay_data(s, h, batch, fault);
            break;
        case WAL_TRUNC:
            replay_trunc(s, h);
            break;
        case WAL_RESET:
            rguard__wal_index_clear(&s->index, h->arg_index + 1);
            s->index_started = true;
            s->base_index = h->arg_index;
            s->base_term = h->arg_term;
            s->base_lsn = h->lsn;
            s->last_index = h->arg_index;
            s->last_term = h->arg_term;
            break;
        default: /* MARK and CLOSE change no record, but tell how far the log went. */
            if (!s->index_started) {
                rguard__wal_index_clear(&s->index, h->tail_index + 1);
                s->index_started = true;
                s->last_index = h->tail_index;
            }
            break;
    }
}

bool rguard__wal_bridge(struct wal_scan *s, uint64_t last, uint64_t bytes, uint32_t fault)
{
    uint64_t next = s->index.first + s->index.n;
    if (!s->index_started && last <= s->meta.base_index) {
        return true;
    }
    if (!s->index_started) {
        next = s->meta.base_index + 1;
        rguard__wal_index_clear(&s->index, next);
        s->index_started = true;
    }
    if (last < next) {
        return true;
    }
    /* A record takes at least its table row. That bounds the memory that a wrong index can make us
     * allocate. */
    if (last - next >= bytes / sizeof(struct wal_table_row)) {
        return false;
    }
    s->last_index = last;
    return push_lost(s, last - next + 1, 0, fault);
}
