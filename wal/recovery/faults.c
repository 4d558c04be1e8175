/* SPDX-License-Identifier: Apache-2.0 */
/* Damaged places, and what can still be said about the records in them.
 *
 *     P ok | A ??? | B ??? | Y ok          Y holds B's header. B's predecessor is A, by LSN and
 *                                          CRC: if A's own header is good, or B's own first sector
 *     is, A is known too, and so on back to P. What cannot be followed back to P is one stretch of
 *     which nothing is known but the place, and, from the headers around it, which records it held.
 *
 * Invariant: a record's identity is reported only from bytes whose CRC matched. */
#include "wal/recovery/recovery.h"

#include <raftguard/crc32c.h>

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* ---- the API ---- */

int rguard_wal_faults(const rguard_wal *w, struct rguard_wal_fault *out, size_t cap, size_t *n)
{
    size_t found = 0;
    for (size_t i = 0; i < w->damage->faults.n; i++) {
        const struct wal_fault *f = &w->damage->faults.v[i];
        if (f->whole) {
            continue;
        }
        if (found < cap && out != NULL) {
            /* The caller's structs may be of another release: all are as long as the first says. */
            size_t stride = out[0].size == 0 ? sizeof f->pub : out[0].size;
            size_t size = stride < sizeof f->pub ? stride : sizeof f->pub;
            char *to = (char *)out + found * stride;
            memcpy(to, &f->pub, size);
            memcpy(to, &size, sizeof size);
        }
        found++;
    }
    *n = found;
    return 0;
}

struct wal_lost_record *rguard__wal_fault_find(const struct wal_fault_list *l, uint64_t index,
                                               struct wal_fault **fault)
{
    for (size_t i = 0; i < l->n; i++) {
        struct wal_fault *f = &l->v[i];
        for (size_t k = 0; k < f->n && !f->whole; k++) {
            if (f->records[k].id.index == index && f->records[k].needed) {
                *fault = f;
                return &f->records[k];
            }
        }
    }
    return NULL;
}

int rguard_wal_fault_record(const rguard_wal *w, uint64_t index, struct rguard_wal_record *out)
{
    struct wal_fault *f;
    const struct wal_lost_record *r = rguard__wal_fault_find(&w->damage->faults, index, &f);
    if (r == NULL || !r->known) {
        return -ENOENT;
    }
    *out = r->id;
    out->data = NULL;
    return 0;
}

void rguard__wal_faults_free(struct wal_fault_list *l)
{
    for (size_t i = 0; i < l->n; i++) {
        for (size_t k = 0; k < l->v[i].n; k++) {
            free((void *)(uintptr_t)l->v[i].records[k].id.data);
        }
        free(l->v[i].records);
    }
    free(l->v);
    memset(l, 0, sizeof *l);
}

/* Returns its number, from 1 on; 0: out of memory. */
uint32_t rguard__wal_fault_push(struct wal_fault_list *l, const struct wal_fault *f)
{
    if (l->n == l->capacity) {
        size_t capacity = l->capacity == 0 ? 8 : 2 * l->capacity;
        struct wal_fault *v = realloc(l->v, capacity * sizeof *v);
        if (v == NULL) {
            return 0;
        }
        l->v = v;
        l->capacity = capacity;
    }
    l->v[l->n] = *f;
    struct rguard_wal_fault *pub = &l->v[l->n].pub;
    pub->size = sizeof *pub;
    if (f->segment.sequence != 0) {
        rguard__wal_segment_name(f->segment.sequence, pub->file);
    }
    return (uint32_t)++l->n;
}

/* ---- holes: something valid lies behind ---- */

static uint32_t push(struct wal_scan *s, const struct wal_fault *f)
{
    uint32_t id = rguard__wal_fault_push(&s->faults, f);
    s->error = id == 0 ? -ENOMEM : s->error;
    return id;
}

/* A header from a copy has a good CRC; does it also fit the place that it names? */
static bool plausible(const struct wal_scan *s, const struct wal_batch_header *h, uint64_t low,
                      uint64_t high)
{
    const struct wal_segment *g = rguard__wal_segments_find(&s->segments, h->lsn);
    return g != NULL && h->lsn >= low && h->lsn < high && h->lsn % WAL_BLOCK == 0 &&
           h->segment == g->sequence && h->salt == g->salt &&
           memcmp(h->uuid, s->meta.uuid, WAL_UUID) == 0 && h->lsn < rguard__wal_segment_limit(g) &&
           rguard__wal_header_sane(h, rguard__wal_segment_limit(g) - h->lsn) &&
           h->lsn + h->length <= high;
}

/* @h's predecessor, by its own header or by the copy that lies at @h's place. */
static bool predecessor(const struct wal_scan *s, const struct wal_batch_header *h,
                        struct wal_batch_header *out)
{
    for (size_t i = 0; i < s->n_seen; i++) {
        const struct wal_sighting *seen = &s->seen[i];
        if (seen->h.lsn != 0 && seen->h.lsn == h->prev_lsn &&
            seen->h.header_crc == h->prev_header_crc) {
            *out = seen->h;
            return true;
        }
        if (seen->h.lsn == h->lsn && seen->h.header_crc == h->header_crc && seen->prev.lsn != 0) {
            *out = seen->prev;
            return true;
        }
    }
    return false;
}

static bool is_first_lost(const struct wal_scan *s, const struct wal_batch_header *h)
{
    return s->last.lsn != 0 ? rguard__wal_follows(h, &s->last)
                            : h->lsn == s->end || h->prev_lsn == 0;
}

struct chain
{
    struct wal_batch_header *v; /* newest first */
    size_t n, capacity;
    bool complete; /* the oldest one follows s->last */
};

static void chain_push(struct wal_scan *s, struct chain *c, const struct wal_batch_header *h)
{
    if (c->n == c->capacity) {
        size_t capacity = c->capacity == 0 ? 8 : 2 * c->capacity;
        struct wal_batch_header *v = realloc(c->v, capacity * sizeof *v);
        if (v == NULL) {
            s->error = -ENOMEM;
            return;
        }
        c->v = v;
        c->capacity = capacity;
    }
    c->v[c->n++] = *h;
}

static void follow_back(struct wal_scan *s, const uint8_t *batch, const struct wal_batch_header *y,
                        struct chain *c)
{
    struct wal_batch_header cur;
    uint64_t high = y->lsn;
    bool known = rguard__wal_batch_prev(batch, y, &cur);
    while (known && s->error == 0 && plausible(s, &cur, s->end, high)) {
        chain_push(s, c, &cur);
        c->complete = is_first_lost(s, &cur);
        if (c->complete) {
            break;
        }
        high = cur.lsn;
        struct wal_batch_header next = cur;
        known = predecessor(s, &cur, &next);
        cur = next;
    }
}

/* Last index of the log before @h, which has survived. */
static uint64_t tail_before(const struct wal_scan *s, const struct wal_batch_header *h)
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

static void add_piece(struct wal_fault *f, const struct wal_segment *g, uint64_t from, uint64_t to)
{
    uint64_t first = g->first_lsn + WAL_FIRST_BATCH, limit = rguard__wal_segment_limit(g);
    from = from > first ? from : first;
    to = to < limit ? to : limit;
    if (from < to) {
        f->pieces[f->n_pieces++] = (struct wal_piece){*g, from, to - from};
    }
}

/* The place of a stretch from LSN @from to @to: in one segment, or in it and the next one. If it is
 * longer, or if @inside does not lie in it, it cannot be repaired. */
static void place_of_lost(const struct wal_scan *s, struct wal_fault *f, uint64_t from, uint64_t to,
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
        f->segment.bytes = 0;
        return;
    }
    const struct wal_segment *next = g + 1;
    bool joined = next < end && next->first_lsn == g->first_lsn + g->bytes;
    add_piece(f, g, from, to);
    if (joined) {
        add_piece(f, next, from, to);
    }
    uint64_t reach = joined ? next->first_lsn + next->bytes : g->first_lsn + g->bytes;
    bool found = false;
    for (size_t i = 0; i < f->n_pieces; i++) {
        found =
            found || (inside >= f->pieces[i].lsn && inside - f->pieces[i].lsn < f->pieces[i].bytes);
    }
    if (!found || to > reach + WAL_FIRST_BATCH) {
        f->segment.bytes = 0;
    }
}

/* The part of the hole before @next that cannot be followed back. */
static void note_lost(struct wal_scan *s, const struct wal_batch_header *next)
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
    place_of_lost(s, &f, s->end, next->lsn, next->prev_lsn);
    uint64_t last = tail_before(s, next), bytes = next->lsn - s->end;
    uint64_t first = s->anchored ? s->last_index + 1 : s->meta.base_index + 1;
    if (last >= first) {
        f.pub.first_index = first;
        f.pub.last_index = last;
    }
    if (next->cut_lsn >= s->end) {
        /* Which of the records before it are still part of the log nobody can tell. */
        f.segment.bytes = 0;
        rguard__wal_find(s, WAL_C_LOGIC, next->segment, 0, "a truncation is among what is lost");
    }
    uint32_t id = push(s, &f);
    if (id != 0 && !rguard__wal_bridge(s, last, bytes, id)) {
        rguard__wal_find(s, WAL_C_LOGIC, next->segment, 0,
                         "more records are missing than there was room for");
    }
}

static void note_known(struct wal_scan *s, const struct wal_batch_header *h,
                       const struct wal_batch_header *prev, uint32_t verdict)
{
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
        .least_term = h->first_term,
        .most_term = h->last_term,
    };
    if (prev != NULL) {
        f.prev = *prev;
    }
    add_piece(&f, &f.segment, h->lsn, h->lsn + h->length);
    uint32_t id = push(s, &f);
    if (id != 0) {
        rguard__wal_replay(s, h, NULL, id);
    }
}

static void find_behind(struct wal_scan *s, const struct wal_fault *f)
{
    uint64_t offset = f->pub.lsn - f->segment.first_lsn;
    const struct wal_sighting *other = rguard__wal_stranger(s, f->pub.lsn, f->pub.bytes);
    const struct wal_segment *own =
        other != NULL ? rguard__wal_segments_find(&s->segments, other->h.lsn) : NULL;
    if (own != NULL) {
        rguard__wal_find(s, WAL_C_BEHIND, f->segment.sequence, offset,
                         "a batch of another place lies here, that of segment %" PRIu64
                         ", offset %" PRIu64 ", and valid ones lie behind it",
                         own->sequence, other->h.lsn - own->first_lsn);
    } else {
        rguard__wal_find(s, WAL_C_BEHIND, f->segment.sequence, offset,
                         "a batch is damaged or missing, and a valid one lies behind it");
    }
}

/* A batch that follows @prev, lies below @high and would be at @end or at the start of the next
 * segment: known from its own header, wherever that lies, or from a copy of it. */
static const struct wal_batch_header *next_known(const struct wal_scan *s,
                                                 const struct wal_batch_header *prev, uint64_t end,
                                                 uint64_t high)
{
    const struct wal_segment *g = rguard__wal_segments_find(&s->segments, end);
    uint64_t other = g != NULL ? g->first_lsn + g->bytes + WAL_FIRST_BATCH : end;
    for (size_t i = 0; i < 2 * s->n_seen; i++) {
        const struct wal_sighting *seen = &s->seen[i / 2];
        const struct wal_batch_header *h = i % 2 == 0 ? &seen->h : &seen->prev;
        bool here = h->lsn != 0 && (h->lsn == end || h->lsn == other);
        bool first =
            prev->lsn != 0 ? rguard__wal_follows(h, prev) : h->lsn == end || h->prev_lsn == 0;
        if (here && first && plausible(s, h, end, high)) {
            return h;
        }
    }
    return NULL;
}

/* Batches that follow on the last good one, up to the first that nobody knows. */
static void follow_on(struct wal_scan *s, uint64_t high)
{
    const struct wal_batch_header *h;
    while (s->error == 0 && (h = next_known(s, &s->last, s->end, high)) != NULL) {
        struct wal_batch_header prev = s->last, known = *h;
        note_known(s, &known, &prev, RGUARD_WAL_CORRUPT);
        s->last = known;
        s->end = known.lsn + known.length;
        while (s->last_segment + 1 < s->segments.n &&
               s->segments.v[s->last_segment].sequence != known.segment) {
            s->last_segment++;
        }
    }
}

void rguard__wal_hole(struct wal_scan *s, const uint8_t *batch, const struct wal_batch_header *h)
{
    struct chain c = {0};
    size_t first = s->faults.n;
    struct wal_batch_header last = s->last;
    follow_back(s, batch, h, &c);
    if (!c.complete && s->error == 0) {
        const struct wal_batch_header *next = c.n > 0 ? &c.v[c.n - 1] : h;
        follow_on(s, next->lsn);
        last = s->last;
        if (rguard__wal_follows(next, &last)) {
            c.complete = true;
        } else {
            note_lost(s, next);
        }
    }
    for (size_t i = c.n; i-- > 0 && s->error == 0;) {
        const struct wal_batch_header *prev = i + 1 < c.n ? &c.v[i + 1] : c.complete ? &last : NULL;
        note_known(s, &c.v[i], prev, RGUARD_WAL_CORRUPT);
        s->acked_lsn = c.v[i].acked_lsn > s->acked_lsn ? c.v[i].acked_lsn : s->acked_lsn;
    }
    free(c.v);
    if (s->faults.n > first) {
        find_behind(s, &s->faults.v[first]);
    }
}

/* ---- the tail: nothing valid lies behind ---- */

/* Every block behind @end that is not zero is a copy of a batch that is known from its own place.
 * Then nothing is missing, but nothing may be appended over it either. */
static bool only_strays(const struct wal_scan *s, uint64_t end)
{
    if ((s->gap & (WAL_C_ROTTEN | WAL_C_TORN)) != 0 || (s->conditions & WAL_C_IO) != 0) {
        return false;
    }
    for (size_t i = 0; i < s->n_seen; i++) {
        const struct wal_sighting *seen = &s->seen[i];
        if (seen->at >= s->end && (seen->h.lsn >= end || seen->at == end ||
                                   memcmp(seen->h.uuid, s->meta.uuid, WAL_UUID) != 0)) {
            return false;
        }
    }
    return true;
}

/* The last record of the log: index, and term or 0. */
struct last
{
    uint64_t index, term;
};

static struct last base_of(const struct wal_scan *s)
{
    bool later = s->meta.base_lsn > s->base_lsn;
    return (struct last){later ? s->meta.base_index : s->base_index,
                         later ? s->meta.base_term : s->base_term};
}

static void note_lost_tail(struct wal_scan *s, const struct wal_batch_header *prev, uint64_t end,
                           struct last last, uint32_t verdict)
{
    struct last base = base_of(s);
    last = last.index <= base.index ? base : last; /* what a snapshot covers is not missed */
    uint64_t until = s->acked_lsn > s->gap_end ? s->acked_lsn : s->gap_end;
    bool strays = s->acked_lsn <= end && only_strays(s, end);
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
        place_of_lost(s, &f, end, until, until - 1);
    }
    if (strays) {
        f.segment = s->segments.v[s->last_segment];
    } else if (prev->lsn != 0 && prev->tail_index > last.index) {
        f.segment.bytes = 0; /* no batch can stand in for what cut the log back */
    }
    (void)push(s, &f);
}

/* The metadata had no use for the segments of records that count as far as we can see: whatever
 * voided them is among what is lost, and so is every record that came behind it. */
static void forget_voided(struct wal_scan *s)
{
    struct last base = base_of(s);
    bool whole = (s->conditions & WAL_C_SEGMENT) == 0;
    if (whole && s->anchored && s->index.first > base.index + 1) {
        rguard__wal_index_clear(&s->index, base.index + 1);
        s->last_index = base.index;
        s->last_term = base.term;
    }
}

void rguard__wal_tail_hole(struct wal_scan *s)
{
    const uint32_t evidence = WAL_C_ACKED | WAL_C_NOT_CLOSED | WAL_C_MISPLACED;
    bool rotten = (s->gap & WAL_C_ROTTEN) != 0 && (s->conditions & WAL_C_CLOSED) == 0;
    bool unreadable = s->gap != 0 && (s->conditions & WAL_C_IO) != 0;
    if ((s->conditions & evidence) == 0 && !rotten && !unreadable) {
        return;
    }
    uint32_t verdict =
        (s->conditions & evidence) != 0 ? RGUARD_WAL_CORRUPT : RGUARD_WAL_SUSPECT_TAIL;
    struct wal_batch_header prev = s->last;
    const struct wal_batch_header *h;
    uint64_t end = s->end;
    /* They are part of the log like any damaged batch: what is intact in them can be read. */
    while (s->error == 0 && (h = next_known(s, &prev, end, UINT64_MAX)) != NULL) {
        note_known(s, h, &prev, verdict);
        prev = *h;
        end = h->lsn + h->length;
    }
    forget_voided(s);
    const struct wal_locator *loc = rguard__wal_index_get(&s->index, s->last_index);
    struct last last = {s->last_index, loc != NULL ? loc->term : s->last_term};
    bool gone = s->acked_lsn > end || s->gap_end > end || end == s->end;
    if (end != s->end && s->meta.clean != 0 && s->meta.acked_lsn == end + WAL_BLOCK) {
        gone = false; /* behind the batches that are known there was only CLOSE */
    }
    if (s->error == 0 && gone) {
        note_lost_tail(s, &prev, end, last, verdict);
    }
}

/* ---- what is left of which record ---- */

/* Bytes @from to @to of a batch lie in sectors that are as they were written. */
static bool sectors_good(const uint8_t *states, uint64_t from, uint64_t to)
{
    for (uint64_t i = from / WAL_SECTOR; i * WAL_SECTOR < to; i++) {
        if (states[i] != WAL_SECTOR_GOOD) {
            return false;
        }
    }
    return true;
}

/* Table and payload; @buf has the known header in its place already. */
static void examine_records(struct wal_fault *f, const uint8_t *buf, const uint8_t *states)
{
    const struct wal_batch_header *h = &f->h;
    struct wal_place own = {h->uuid, h->segment, h->salt, h->lsn, h->length};
    const struct wal_table_row *t = rguard__wal_batch_table(buf, h);
    size_t table_bytes = h->n_records * sizeof *t;
    bool table_good = rguard_crc32c(rguard__wal_seed(&own), t, table_bytes) == h->table_crc;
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
            r->intact = rguard_crc32c(0, buf + t[i].offset, t[i].len) == t[i].crc;
        }
        r->live = true;
        r->needed = !r->intact;
    }
}

/* What kind of damage it is, and where it begins. */
static void classify(struct wal_fault *f, const uint8_t *states, size_t n_bad)
{
    uint32_t n = f->h.length / WAL_SECTOR, first = n, damaged = 0, unknown = 0, lost = 0;
    for (uint32_t i = 0; i < n; i++) {
        bool bad = states[i] == WAL_SECTOR_ZEROED || states[i] == WAL_SECTOR_ROTTEN;
        first = !bad || first < n ? first : i;
        damaged += bad;
    }
    for (size_t i = 0; i < f->n; i++) {
        unknown += !f->records[i].known;
        lost += !f->records[i].intact;
    }
    f->pub.offset = f->h.lsn - f->segment.first_lsn + (first < n ? first * WAL_SECTOR : 0);
    f->pub.damaged_bytes = (uint64_t)damaged * WAL_SECTOR;
    if (n_bad > 0) {
        f->pub.kind = RGUARD_WAL_FAULT_UNREADABLE;
    } else if (f->pub.kind != RGUARD_WAL_FAULT_MISDIRECTED) {
        f->pub.kind = unknown == 0 && lost > 0 ? RGUARD_WAL_FAULT_PAYLOAD : RGUARD_WAL_FAULT_TABLE;
    }
}

int rguard__wal_read_place(struct rguard_disk *disk, const struct wal_fault *f, uint8_t *buf,
                           uint8_t *bad, size_t *n_bad)
{
    char name[WAL_NAME_MAX];
    struct rguard_file *file;
    rguard__wal_segment_name(f->segment.sequence, name);
    int rc = disk->ops->open(disk, name, O_RDONLY, &file);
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

/* Reads the batch that is damaged and sees what is left of it. */
int rguard__wal_examine_one(struct rguard_disk *disk, struct wal_fault *f)
{
    uint32_t sectors = f->h.length / WAL_SECTOR;
    size_t n_bad = 0;
    uint8_t *buf = aligned_alloc(WAL_BLOCK, f->h.length);
    uint8_t *states = calloc(2, sectors), *bad = states + sectors;
    f->records = calloc(f->h.n_records + 1u, sizeof *f->records);
    f->n = f->h.n_records;
    int rc = buf == NULL || states == NULL || f->records == NULL ? -ENOMEM : 0;
    if (rc == 0) {
        rc = rguard__wal_read_place(disk, f, buf, bad, &n_bad);
    }
    if (rc == 0) {
        bool header_good = memcmp(buf, &f->h, sizeof f->h) == 0;
        memcpy(buf, &f->h, sizeof f->h);
        rguard__wal_batch_sectors(buf, &f->h, states);
        for (uint32_t i = 0; i < sectors; i++) {
            states[i] = bad[i] || (i == 0 && !header_good) ? (uint8_t)WAL_SECTOR_ROTTEN : states[i];
        }
        examine_records(f, buf, states);
        classify(f, states, n_bad);
    }
    free(states);
    free(buf);
    return rc;
}

/* Nothing is known but which records there were, and at the tail not even how many. */
int rguard__wal_examine_lost(struct wal_fault *f)
{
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

/* A record that was truncated, or is covered by a snapshot, is not missed. What survived of a
 * damaged batch can be read like any other. */
static void settle_index(struct wal_scan *s, struct wal_fault *f, uint32_t id)
{
    for (size_t i = 0; i < f->n; i++) {
        struct wal_lost_record *r = &f->records[i];
        struct wal_locator *e = rguard__wal_index_get(&s->index, r->id.index);
        bool mine = e != NULL && e->fault == id;
        r->live = mine;
        r->needed = mine && !r->intact;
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

/* From now on the range is that of the records that have to be put back. */
void rguard__wal_fault_narrow(struct wal_fault *f)
{
    if (f->tail) {
        return; /* nobody knows how far it went */
    }
    f->pub.first_index = f->pub.last_index = 0;
    for (size_t i = 0; i < f->n; i++) {
        const struct wal_lost_record *r = &f->records[i];
        if (r->needed) {
            f->pub.first_index = f->pub.first_index == 0 ? r->id.index : f->pub.first_index;
            f->pub.last_index = r->id.index;
            f->pub.term = r->id.term;
        }
    }
}

void rguard__wal_fault_text(struct wal_fault *f)
{
    static const char *const kinds[] = {"?",
                                        "payload damaged",
                                        "header or record table damaged",
                                        "nothing is left of the batches that were here",
                                        "the device cannot read it",
                                        "a batch of another place lies here"};
    char range[64] = "no record is missing";
    if (f->pub.first_index != 0) {
        rguard__wal_range(f->pub.first_index, f->pub.last_index, range, sizeof range);
    }
    (void)snprintf(f->pub.text, sizeof f->pub.text, "%s: %s%s", kinds[f->pub.kind], range,
                   f->segment.bytes == 0 ? "; its file or place is gone" : "");
}

int rguard__wal_examine(struct wal_scan *s)
{
    int rc = 0;
    for (size_t i = 0; i < s->faults.n && rc == 0; i++) {
        struct wal_fault *f = &s->faults.v[i];
        if (f->records != NULL) {
            continue;
        }
        if (rguard__wal_stranger(s, f->pub.lsn, f->pub.bytes) != NULL) {
            f->pub.kind = RGUARD_WAL_FAULT_MISDIRECTED;
        }
        rc = f->h.lsn != 0 ? rguard__wal_examine_one(s->disk, f) : rguard__wal_examine_lost(f);
        if (rc == 0) {
            settle_index(s, f, (uint32_t)i + 1);
        }
        for (size_t k = 0; k < f->n; k++) {
            struct wal_lost_record *r = &f->records[k];
            r->live = r->live && r->id.index > s->base_index;
            r->needed = r->needed && r->live;
        }
        rguard__wal_fault_narrow(f);
        rguard__wal_fault_text(f);
    }
    return rc;
}
