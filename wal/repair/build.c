/* SPDX-License-Identifier: Apache-2.0 */
/* Building what goes into a damaged place, from the records that were brought and those that have
 * survived. If its header is known and every record can be had, it is the batch that was there. If
 * the header is lost, or records that nobody has any more had become void, a batch stands in
 * (log/format.h) that takes the whole place.
 *
 * Invariant: the batch that was there must come out with the same header, and that has the CRCs of
 * the table and of the data. Nothing is written here. */
#include "wal/repair/repair.h"

#include <raftguard/crc32c.h>
#include <raftguard/testing.h>

#include <errno.h>
#include <stdlib.h>
#include <string.h>

/* What is put of record @r: what was brought, or what has survived in @old. */
static int encode_record(struct wal_encoder *e, const struct wal_lost_record *r, const uint8_t *old)
{
    struct rguard_wal_record record = r->id;
    if (record.data == NULL) {
        record.data = old + r->offset;
        if (rguard_crc32c(0, record.data, record.len) != record.crc) {
            return RGUARD_ECHECKSUM; /* it was intact a while ago */
        }
    }
    rguard__wal_encode_put(e, &record);
    return 0;
}

/* ---- the batch that was there ---- */

bool rguard__wal_is_exact(const struct wal_fault *f)
{
    for (size_t i = 0; i < f->n; i++) {
        if (!f->records[i].intact && f->records[i].id.data == NULL) {
            return false;
        }
    }
    return true;
}

int rguard__wal_build_exact(const struct wal_fault *f, const uint8_t *old, struct wal_patch *p)
{
    struct wal_place place = {f->h.uuid, f->h.segment, f->h.salt, f->h.lsn, f->h.length};
    struct wal_encoder e;
    p->h = f->h;
    rguard__wal_encode_start(&e, p->buf, &p->h);
    if (f->prev.lsn == f->h.prev_lsn && f->prev.header_crc == f->h.prev_header_crc &&
        f->prev.lsn != 0) {
        memcpy(p->buf + sizeof f->prev, &f->prev, sizeof f->prev);
    }
    uint64_t payload = 0;
    for (size_t i = 0; i < f->n; i++) {
        payload += padded_len(f->records[i].id.len);
    }
    if (payload != f->h.payload_length) {
        return RGUARD_ECHECKSUM;
    }
    for (size_t i = 0; i < f->n; i++) {
        int rc = encode_record(&e, &f->records[i], old);
        if (rc != 0) {
            return rc;
        }
    }
    rguard__wal_encode_finish(&e, &place);
    bool proved = p->h.header_crc == f->h.header_crc;
    return proved || RGUARD_TEST_OFF("repair_identity") ? 0 : RGUARD_ECHECKSUM;
}

/* ---- a batch that stands in ---- */

static void stand_in_header(const rguard_wal *w, const struct wal_fault *f,
                            const struct wal_batch_header *prev, bool last, struct wal_patch *p)
{
    struct wal_batch_header h = {.type = WAL_DATA,
                                 .flags = WAL_STANDS_IN,
                                 .length = (uint32_t)p->piece->bytes,
                                 .acked_lsn = p->piece->lsn,
                                 .meta_generation = f->h.meta_generation};
    memcpy(h.uuid, w->meta.uuid, WAL_UUID);
    if (is_known_batch(f)) {
        h.stands_lsn = f->h.lsn;
        h.stands_crc = f->h.header_crc;
    } else if (last) {
        h.stands_lsn = f->stands_lsn;
        h.stands_crc = f->stands_crc;
    }
    for (size_t i = p->from; i < p->from + p->n; i++) {
        if (f->records[i].live) {
            h.n_records++;
            h.payload_length += (uint32_t)padded_len(f->records[i].id.len);
        }
    }
    /* Between what is before it and its own first record everything is void, up to the base when it
     * has none: a RESET may have been here. */
    bool follows = is_lost_tail(f) && prev->lsn != 0;
    if (p->n > 0) {
        h.first_index = follows ? prev->tail_index + 1 : f->records[p->from].id.index;
        h.last_index = f->records[p->from + p->n - 1].id.index;
    } else if (follows && p->from == 0 && f->pub.first_index > prev->tail_index + 1) {
        h.first_index = prev->tail_index + 1;
        h.last_index = f->pub.first_index - 1;
    }
    p->h = h;
}

/* @prev: the batch before it. @last: no other piece of the place follows. */
static int build_stand_in(const rguard_wal *w, const struct wal_fault *f,
                          const struct wal_batch_header *prev, const uint8_t *old, bool last,
                          struct wal_patch *p)
{
    const struct wal_segment *g = &p->piece->segment;
    struct wal_place place = {w->meta.uuid, g->sequence, g->salt, p->piece->lsn, 0};
    struct wal_encoder e;
    stand_in_header(w, f, prev, last, p);
    if (!rguard__wal_header_sane(&p->h, p->piece->bytes)) {
        return RGUARD_ETOOBIG; /* not the records that stood here: those had room */
    }
    rguard__wal_encode_start(&e, p->buf, &p->h);
    rguard__wal_encode_follow(&e, prev);
    p->h.tail_index = p->h.last_index != 0 ? p->h.last_index : prev->tail_index;
    if (is_known_batch(f)) {
        p->h.prev_lsn = f->h.prev_lsn;
        p->h.prev_header_crc = f->h.prev_header_crc;
        p->h.cut_lsn = f->h.cut_lsn;
        p->h.tail_index = f->h.tail_index;
        if (prev->header_crc != f->h.prev_header_crc) {
            memset(p->buf + sizeof p->h, 0, sizeof p->h);
        }
    }
    for (size_t i = p->from; i < p->from + p->n; i++) {
        if (f->records[i].live) {
            int rc = encode_record(&e, &f->records[i], old);
            if (rc != 0) {
                return rc;
            }
            p->h.first_term = p->h.first_term == 0 ? f->records[i].id.term : p->h.first_term;
            p->h.last_term = f->records[i].id.term;
        }
    }
    rguard__wal_encode_finish(&e, &place);
    return 0;
}

/* ---- a whole place ---- */

static uint64_t record_bytes(uint32_t len)
{
    return sizeof(struct wal_table_row) + padded_len(len);
}

/* How many of the records from @from on go into @piece, each in its order. */
static size_t count_fitting(const struct wal_fault *f, const struct wal_piece *piece, size_t from)
{
    uint64_t left = piece->bytes - WAL_BATCH_HEAD - piece->bytes / WAL_SECTOR * sizeof(uint32_t);
    size_t i = from;
    for (; i < f->n; i++) {
        uint64_t bytes = f->records[i].live ? record_bytes(f->records[i].id.len) : 0;
        if (bytes > left) {
            break;
        }
        left -= bytes;
    }
    return i - from;
}

bool rguard__wal_all_fit(const struct wal_fault *f)
{
    size_t n = 0;
    for (size_t i = 0; i < f->n_pieces; i++) {
        n += count_fitting(f, &f->pieces[i], n);
    }
    return n == f->n;
}

static int build_known(rguard_wal *w, const struct wal_fault *f, struct wal_patch *p)
{
    size_t n_bad = 0, bytes = f->h.length;
    uint8_t *old = aligned_alloc(WAL_BLOCK, bytes), *bad = calloc(1, bytes / WAL_SECTOR + 1);
    int rc =
        old == NULL || bad == NULL ? -ENOMEM : rguard__wal_read_place(w->disk, f, old, bad, &n_bad);
    if (rc == 0) {
        p->n = f->n;
        rc = rguard__wal_is_exact(f) ? rguard__wal_build_exact(f, old, p)
                                     : build_stand_in(w, f, &f->prev, old, true, p);
    }
    free(old);
    free(bad);
    return rc;
}

/* The records of a stretch of which nothing is left: as many as fit go into its first segment, as
 * many as had been there at least, and the others into the next one. */
static int build_lost(rguard_wal *w, const struct wal_fault *f, struct wal_patch p[2])
{
    const struct wal_batch_header *prev = &f->prev;
    size_t from = 0;
    int rc = 0;
    for (size_t i = 0; i < f->n_pieces && rc == 0; i++) {
        bool last = i + 1 == f->n_pieces;
        p[i].from = from;
        p[i].n = last ? f->n - from : count_fitting(f, p[i].piece, from);
        rc = build_stand_in(w, f, prev, NULL, last, &p[i]);
        from += p[i].n;
        prev = &p[i].h;
    }
    return rc;
}

int rguard__wal_build(rguard_wal *w, const struct wal_fault *f, struct wal_patch patches[2])
{
    for (size_t i = 0; i < f->n_pieces; i++) {
        patches[i].piece = &f->pieces[i];
        patches[i].buf = aligned_alloc(WAL_BLOCK, f->pieces[i].bytes);
        if (patches[i].buf == NULL) {
            return -ENOMEM;
        }
    }
    return is_known_batch(f) ? build_known(w, f, patches) : build_lost(w, f, patches);
}
