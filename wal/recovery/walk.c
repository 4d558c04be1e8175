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

#include <errno.h>
#include <stdlib.h>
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

static void gap_widen(struct wal_scan *s, uint32_t condition, size_t k, uint64_t offset,
                      uint64_t bytes);

static void gap_forget(struct wal_scan *s);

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
        gap_widen(s, WAL_C_TORN, k, offset, h->length);
        return;
    } else {
        rguard__wal_mark_cut(s);
        rguard__wal_hole(s, batch, h);
    }
    if (h->acked_lsn > h->lsn) {
        rguard__wal_contradiction(s, h, "a batch claims that later ones were acknowledged");
    }
    rguard__wal_check_generation(s, h, offset);
    gap_forget(s);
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

static uint64_t gap_note(struct wal_scan *s, size_t k, uint64_t offset, enum wal_found found,
                         const struct wal_batch_header *h);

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
            offset += gap_note(s, k, offset, found, &h);
        }
    }
}

/* ==== the gap ================================================================================ */

/* The gap is what lies behind the last valid batch so far, and is not zero. Each part of it is
 *
 *     torn        what an interrupted write leaves: sectors that are zero, or as they were before
 *     stale       a whole batch of an earlier use of the file
 *     misplaced   a batch of another place, or of another log
 *     rotten      anything else
 *
 * Invariant: in doubt it is rotten, because what is torn may be dropped. */

static bool epoch_in_use(const struct wal_scan *s, const struct wal_batch_header *h)
{
    for (size_t i = 0; i < s->segments.n; i++) {
        if (s->segments.v[i].salt == h->salt) {
            return true;
        }
    }
    return false;
}

/* Of another epoch of this log. Another log's blocks are not stale: nothing of ours put them here.
 * A misdirected write passes for stale only if the file that it was meant for is gone or has lost
 * both headers: a second fault, which is refused by itself while that file is in use. */
static bool is_stale(const struct wal_scan *s, const struct wal_batch_header *h)
{
    return memcmp(h->uuid, s->meta.uuid, WAL_UUID) == 0 && !epoch_in_use(s, h);
}

/* Sectors of the batch at @buf that hold a stale batch of an earlier epoch are no rot: they are
 * what was there before. */
static void forgive_stale(struct wal_scan *s, size_t k, uint64_t offset, uint32_t length,
                          uint8_t *states)
{
    for (uint32_t at = WAL_BLOCK; at < length; at += WAL_BLOCK) {
        struct wal_batch_header old;
        struct wal_place place = place_at(s, k, offset + at);
        const uint8_t *buf = s->buf + offset + at;
        if (rguard__wal_batch_check(buf, &place, &old) != WAL_MISPLACED || !is_stale(s, &old) ||
            old.length > place.room) {
            continue;
        }
        uint8_t *old_states = malloc(old.length / WAL_SECTOR);
        if (old_states == NULL) {
            return; /* stays rotten: the careful answer */
        }
        rguard__wal_batch_sectors(buf, &old, old_states);
        uint32_t first = at / WAL_SECTOR, n = old.length / WAL_SECTOR;
        for (uint32_t i = 0; i < n && first + i < length / WAL_SECTOR; i++) {
            if (old_states[i] == WAL_SECTOR_GOOD && states[first + i] == WAL_SECTOR_ROTTEN) {
                states[first + i] = WAL_SECTOR_ZEROED;
            }
        }
        free(old_states);
    }
}

/* A batch whose header is good: torn when every damaged sector is zero or stale. */
static uint32_t judge_body(struct wal_scan *s, size_t k, uint64_t offset,
                           const struct wal_batch_header *h)
{
    uint32_t n = h->length / WAL_SECTOR, condition = WAL_C_ROTTEN;
    uint8_t *states = malloc(n);
    if (states == NULL) {
        return condition;
    }
    rguard__wal_batch_sectors(s->buf + offset, h, states);
    forgive_stale(s, k, offset, h->length, states);
    for (uint32_t i = 0; i < n && s->n_bad > 0; i++) {
        states[i] = s->bad[offset / WAL_SECTOR + i] ? (uint8_t)WAL_SECTOR_ROTTEN : states[i];
    }
    bool torn = false, rotten = false;
    for (uint32_t i = 0; i < n; i++) {
        torn = torn || states[i] == WAL_SECTOR_ZEROED;
        rotten = rotten || states[i] == WAL_SECTOR_ROTTEN;
    }
    if (torn && !rotten) {
        condition = WAL_C_TORN;
    }
    free(states);
    return condition;
}

/* A batch that is not of this place. *skip is its length when all of it is here. Parts of a stale
 * one: something was written over it that did not arrive as a whole. */
static uint32_t judge_stranger(struct wal_scan *s, size_t k, uint64_t offset,
                               const struct wal_batch_header *h, uint64_t *skip)
{
    struct wal_place place = place_at(s, k, offset);
    struct wal_place own = {h->uuid, h->segment, h->salt, h->lsn, h->length};
    struct wal_batch_header again;
    bool whole = h->length <= place.room &&
                 rguard__wal_batch_check(s->buf + offset, &own, &again) == WAL_VALID;
    *skip = whole ? h->length : WAL_BLOCK;
    if (!is_stale(s, h)) {
        return WAL_C_MISPLACED;
    }
    return whole ? WAL_C_STALE : WAL_C_TORN;
}

/* Judges what is at @offset instead of a valid batch, and returns how far to go on. */
static uint64_t gap_note(struct wal_scan *s, size_t k, uint64_t offset, enum wal_found found,
                         const struct wal_batch_header *h)
{
    const struct wal_segment *g = &s->segments.v[k];
    bool candidate = is_candidate(s, k, offset);
    uint64_t skip = WAL_BLOCK;
    uint32_t condition = 0;
    switch (found) {
        case WAL_NOTHING:
            /* The first sector of a batch is never zero: if anything else is here, it is the rest
             * of a batch whose beginning did not arrive. */
            if (!rguard__wal_is_zero(s->buf + offset, WAL_BLOCK)) {
                condition = WAL_C_TORN;
            }
            break;
        case WAL_BODY_BAD:
            if (!candidate && !RGUARD_TEST_OFF("acked_lsn")) {
                /* Its header alone proves that whatever preceded it was complete. */
                uint64_t at_segment, at;
                rguard__wal_gap_start(s, &at_segment, &at);
                rguard__wal_mark_cut(s);
                rguard__wal_find(s, WAL_C_BEHIND, at_segment, at,
                                 "a batch is missing before a later one");
            }
            condition = judge_body(s, k, offset, h);
            skip = h->length;
            rguard__wal_sight(s, g->first_lsn + offset, h, s->buf + offset);
            rguard__wal_check_generation(s, h, offset);
            if (s->gap == 0) {
                s->gap_records = h->n_records;
                s->gap_known_end = g->first_lsn + offset + h->length;
            }
            note_acked(s, h->acked_lsn);
            break;
        case WAL_MISPLACED:
            condition = judge_stranger(s, k, offset, h, &skip);
            if (condition == WAL_C_MISPLACED) {
                rguard__wal_sight(s, g->first_lsn + offset, h, s->buf + offset);
            }
            break;
        case WAL_OTHER:
            rguard__wal_find(s, WAL_C_VERSION, g->sequence, offset,
                             "a batch has the format version of another release");
            break;
        default:
            /* Garbage where a header belongs has rotted. Further on it may be the rest of a batch
             * without its beginning, unless the beginning was there and said where it ends. */
            condition = candidate ? WAL_C_ROTTEN : WAL_C_TORN;
            break;
    }
    if (condition == WAL_C_TORN && s->gap_known_end != 0 &&
        g->first_lsn + offset >= s->gap_known_end) {
        condition = WAL_C_ROTTEN; /* one write was in flight, and this is not part of it */
    }
    if (condition != 0) {
        gap_widen(s, condition, k, offset, skip);
    }
    return skip;
}

static void gap_widen(struct wal_scan *s, uint32_t condition, size_t k, uint64_t offset,
                      uint64_t bytes)
{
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

/* What a batch does to the index: DATA adds records, TRUNC and RESET take them away.
 *
 * Invariant: the index has no gaps. A record that is damaged has a locator all the same, without
 * bytes and with the number of its fault, so that those behind it can be found. */

static bool push_lost(struct wal_scan *s, uint64_t n, uint64_t term, uint32_t fault)
{
    if (n > SIZE_MAX / 64 || rguard__wal_index_reserve(&s->index, (size_t)n) != 0) {
        s->error = -ENOMEM;
        return false;
    }
    struct wal_locator lost = {.term = term, .fault = fault};
    for (uint64_t i = 0; i < n; i++) {
        rguard__wal_index_push(&s->index, &lost);
    }
    return true;
}

/* The records of a batch that is as it should be. One that stands in for others leaves locators
 * without bytes where they had become void. */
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
        struct wal_locator loc = locate(&t[i], h->lsn);
        rguard__wal_index_push(ix, &loc);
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
        return; /* stands in for batches without records */
    }
    if (!s->anchored) {
        rguard__wal_index_clear(ix, h->first_index);
        s->anchored = true;
    } else if (h->first_index != ix->first + ix->n) {
        rguard__wal_contradiction(s, h, "record indexes have a gap or repeat");
        return;
    }
    if (h->first_term < s->last_term && !stands_in) {
        rguard__wal_contradiction(s, h, "the term decreases");
    }
    if (fault != 0) {
        /* The header bounds the number by the length, as far as it can be believed. */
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
    if (h->arg_index == 0 || (s->anchored && h->arg_index > ix->first + ix->n)) {
        rguard__wal_contradiction(s, h, "a truncation starts behind the end");
        return;
    }
    if (!s->anchored) {
        rguard__wal_index_clear(ix, h->arg_index);
        s->anchored = true;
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
    switch (h->type) {
        case WAL_DATA:
            replay_data(s, h, batch, fault);
            break;
        case WAL_TRUNC:
            replay_trunc(s, h);
            break;
        case WAL_RESET:
            rguard__wal_index_clear(&s->index, h->arg_index + 1);
            s->anchored = true;
            s->base_index = h->arg_index;
            s->base_term = h->arg_term;
            s->base_lsn = h->lsn;
            s->last_index = h->arg_index;
            s->last_term = h->arg_term;
            break;
        default: /* MARK and CLOSE say what was acknowledged, and how far the log went */
            if (!s->anchored) {
                rguard__wal_index_clear(&s->index, h->tail_index + 1);
                s->anchored = true;
                s->last_index = h->tail_index;
            }
            break;
    }
}

bool rguard__wal_bridge(struct wal_scan *s, uint64_t last, uint64_t bytes, uint32_t fault)
{
    uint64_t next = s->index.first + s->index.n;
    if (!s->anchored && last <= s->meta.base_index) {
        return true;
    }
    if (!s->anchored) {
        next = s->meta.base_index + 1;
        rguard__wal_index_clear(&s->index, next);
        s->anchored = true;
    }
    if (last < next) {
        return true;
    }
    /* A record takes at least its table row, which bounds what a wrong index can make us
     * allocate. */
    if (last - next >= bytes / sizeof(struct wal_table_row)) {
        return false;
    }
    s->last_index = last;
    return push_lost(s, last - next + 1, 0, fault);
}
