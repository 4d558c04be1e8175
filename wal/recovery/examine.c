/* SPDX-License-Identifier: Apache-2.0 */
/* What is left of each record in a damaged place. A batch whose header is known is read again: a
 * record is known if its row of the table is good, and intact if its bytes match the CRC in that
 * row. One flipped bit in a payload costs one record, and the others can be read as ever.
 *
 * Invariant: a record's identity is reported only from bytes whose CRC matched. */
#include "wal/recovery/scan.h"

#include <raftguard/crc32c.h>

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>

#define NEARBY_BYTES (1024u * 1024u)

/* ---- a known batch ---- */

int rguard__wal_read_place(struct rguard_disk *disk, const struct wal_fault *f, uint8_t *buf,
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
    uint32_t n = f->h.length / WAL_SECTOR, first = 0, damaged = 0, unknown = 0, lost = 0;
    for (uint32_t i = 0; i < n; i++) {
        if (states[i] == WAL_SECTOR_ZEROED || states[i] == WAL_SECTOR_ROTTEN) {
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

/* A stretch of a segment with several damaged batches, read at once. */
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
        rguard__wal_read_place(s->disk, &all, near->buf, bad, &n_bad) == 0 && n_bad == 0;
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
    rc = copy_nearby(s, f, near, buf) ? 0 : rguard__wal_read_place(s->disk, f, buf, bad, &n_bad);
    if (rc != 0) {
        goto free_buffers;
    }
    bool header_good = memcmp(buf, &f->h, sizeof f->h) == 0;
    memcpy(buf, &f->h, sizeof f->h);
    rguard__wal_batch_sectors(buf, &f->h, states);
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

/* ---- a place without a header ---- */

/* Nothing is known but which records there were, and at the tail not even how many. */
static int examine_lost(struct wal_fault *f)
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

/* ---- every place ---- */

/* A record that was truncated, or is covered by a snapshot, is not missed. What survived of a
 * damaged batch can be read like any other. */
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
        if (rguard__wal_stranger(s, f->pub.lsn, f->pub.bytes) != NULL) {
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
