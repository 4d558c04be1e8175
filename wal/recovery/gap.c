/* SPDX-License-Identifier: Apache-2.0 */
/* The gap is what lies behind the last valid batch so far, and is not zero. Each part of it is
 *
 *     torn        what an interrupted write leaves: sectors that are zero, or as they were before
 *     stale       a whole batch of an earlier use of the file
 *     misplaced   a batch of another place, or of another log
 *     rotten      anything else
 *
 * Invariant: in doubt it is rotten, because what is torn may be dropped. */
#include "wal/recovery/scan.h"

#include <raftguard/testing.h>

#include <stdlib.h>
#include <string.h>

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

uint64_t rguard__wal_gap_note(struct wal_scan *s, size_t k, uint64_t offset, enum wal_found found,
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
        rguard__wal_gap_widen(s, condition, k, offset, skip);
    }
    return skip;
}

void rguard__wal_gap_widen(struct wal_scan *s, uint32_t condition, size_t k, uint64_t offset,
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

void rguard__wal_gap_forget(struct wal_scan *s)
{
    s->gap = 0;
    s->gap_known_end = s->gap_end = s->gap_records = s->gap_segment = s->gap_offset = 0;
}
