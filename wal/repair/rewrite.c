/* SPDX-License-Identifier: Apache-2.0 */
/* Writing over a damaged place. Each step is durable before the next:
 *
 *   1. the journal notes every place that is damaged (OWED);
 *   2. a tail is copied into quarantine;
 *   3. the journal gets the new bytes and a COMMIT, and then the segment gets them;
 *   4. they are read back and checked;
 *   5. the journal notes that the place is whole (RESOLVED).
 *
 * Invariant: a crash before the COMMIT leaves the damage as it was, and after it the next open
 * writes the same bytes again. */
#include "wal/repair/repair.h"

#include <raftguard/failpoint.h>

#include <errno.h>
#include <stdlib.h>
#include <string.h>

static int note_debts(rguard_wal *w);
static int prepare_tail(rguard_wal *w, const struct wal_fault *f);
static int read_back(rguard_wal *w, const struct wal_fault *f, const struct wal_patch patches[2]);

static int note(rguard_wal *w, const struct wal_fault *f, enum wal_journal_kind kind)
{
    struct wal_journal_item item = {.kind = kind, .lsn = f->pub.lsn};
    return rguard__wal_journal_append(w, &item, NULL);
}

int rguard__wal_rewrite(rguard_wal *w, struct wal_fault *f, const struct wal_patch patches[2])
{
    int rc = note_debts(w);
    if (rc != 0) {
        return rc;
    }
    rc = f->tail ? prepare_tail(w, f) : 0;
    if (rc != 0) {
        return rc;
    }
    rc = rguard__wal_write_through_journal(w, f, patches);
    if (!is_strays(f)) {
        RGUARD_FP_POINT("wal/repair.write",
                        "the repair is in the journal, the place is not checked yet");
        if (rc == 0) {
            rc = read_back(w, f, patches);
        }
    }
    if (rc != 0) {
        return rc;
    }
    rc = note(w, f, WAL_JOURNAL_RESOLVED);
    if (rc != 0) {
        return rc;
    }
    f->whole = true;
    w->read_until = 0; /* what was read ahead may hold the damage */
    return 0;
}

/* ---- before anything is written over ---- */

/* What is written over may be all that tells of another place, and after a crash that one must not
 * pass for whole. */
static int note_debts(rguard_wal *w)
{
    if (w->damage->journal.owed) {
        return 0;
    }
    for (size_t i = 0; i < w->damage->faults.n; i++) {
        const struct wal_fault *f = &w->damage->faults.v[i];
        if (f->whole || f->in_use || is_strays(f)) {
            continue;
        }
        struct wal_journal_item owed = {.kind = WAL_JOURNAL_OWED,
                                        .lsn = f->pub.lsn,
                                        .bytes = f->pub.bytes,
                                        .data_bytes = is_known_batch(f) ? sizeof f->h : 0};
        int rc = rguard__wal_journal_append(w, &owed, &f->h);
        if (rc != 0) {
            return rc;
        }
    }
    w->damage->journal.owed = true;
    return 0;
}

static int quarantine_tail(rguard_wal *w, const struct wal_fault *f)
{
    size_t n = 0;
    uint64_t *others = malloc((w->segments.n + 1) * sizeof *others);
    if (others == NULL) {
        return -ENOMEM;
    }
    for (size_t k = 0; k < w->segments.n; k++) {
        if (w->segments.v[k].sequence > f->segment.sequence) {
            others[n++] = w->segments.v[k].sequence;
        }
    }
    int rc = rguard__wal_quarantine(w, WAL_COPY_TO_KEEP, &f->segment, f->pub.lsn, others, n);
    free(others);
    return rc;
}

/* What is dropped is copied, and the metadata lets the log end in another batch than CLOSE. That it
 * ends below what was acknowledged still stands there. */
static int prepare_tail(rguard_wal *w, const struct wal_fault *f)
{
    int rc = quarantine_tail(w, f);
    if (rc != 0 || is_strays(f)) {
        return rc;
    }
    return rguard__wal_meta_clean(w, false);
}

/* ---- writing ---- */

enum target { TO_JOURNAL, TO_SEGMENT };

/* @data NULL: zeros. */
static int write_piece(rguard_wal *w, const struct wal_fault *f, const struct wal_piece *piece,
                       const uint8_t *data, enum target to)
{
    struct wal_journal_item item = {.kind = data != NULL ? WAL_JOURNAL_WRITE : WAL_JOURNAL_ZERO,
                                    .lsn = f->pub.lsn,
                                    .segment = piece->segment.sequence,
                                    .salt = piece->segment.salt,
                                    .offset = piece->lsn - piece->segment.first_lsn,
                                    .bytes = piece->bytes,
                                    .data_bytes = data != NULL ? (uint32_t)piece->bytes : 0};
    memcpy(item.uuid, w->meta.uuid, WAL_UUID);
    return to == TO_JOURNAL ? rguard__wal_journal_append(w, &item, data)
                            : rguard__wal_journal_apply(w->disk, &item, data);
}

/* Over everything behind the end, in whatever files there are. */
static int write_zeros(rguard_wal *w, const struct wal_fault *f, enum target to)
{
    for (size_t k = 0; k < w->segments.n; k++) {
        const struct wal_segment *g = &w->segments.v[k];
        uint64_t first = g->first_lsn + WAL_FIRST_BATCH, limit = rguard__wal_segment_limit(g);
        uint64_t lsn = f->pub.lsn > first ? f->pub.lsn : first;
        if (lsn >= limit) {
            continue;
        }
        const struct wal_piece rest = {*g, lsn, limit - lsn};
        int rc = write_piece(w, f, &rest, NULL, to);
        if (rc != 0) {
            return rc;
        }
    }
    return 0;
}

static int write_place(rguard_wal *w, const struct wal_fault *f, const struct wal_patch patches[2],
                       enum target to)
{
    if (is_strays(f)) {
        return write_zeros(w, f, to);
    }
    for (size_t i = 0; i < f->n_pieces; i++) {
        const struct wal_patch *p = &patches[i];
        const struct wal_piece batch = {p->piece->segment, p->piece->lsn, p->h.length};
        int rc = write_piece(w, f, &batch, p->buf, to);
        if (rc != 0) {
            return rc;
        }
    }
    return 0;
}

int rguard__wal_write_through_journal(rguard_wal *w, const struct wal_fault *f,
                                      const struct wal_patch patches[2])
{
    int rc = write_place(w, f, patches, TO_JOURNAL);
    if (rc != 0) {
        return rc;
    }
    rc = note(w, f, WAL_JOURNAL_COMMIT);
    if (rc != 0) {
        return rc;
    }
    return write_place(w, f, patches, TO_SEGMENT);
}

/* ---- reading back ---- */

/* From the device, not from memory. */
static int verify(rguard_wal *w, const struct wal_patch *p)
{
    const struct wal_segment *g = &p->piece->segment;
    struct wal_fault place = {.segment = *g, .h = p->h};
    struct wal_place at = {w->meta.uuid, g->sequence, g->salt, p->h.lsn, p->h.length};
    struct wal_batch_header h;
    size_t n_bad = 0;
    uint8_t *bad = calloc(1, p->h.length / WAL_SECTOR + 1u);
    if (bad == NULL) {
        return -ENOMEM;
    }
    int rc = rguard__wal_read_place(w->disk, &place, p->buf, bad, &n_bad);
    free(bad);
    if (rc != 0) {
        return rc;
    }
    if (n_bad > 0) {
        return -EIO;
    }
    bool valid = rguard__wal_batch_check(p->buf, &at, &h) == WAL_VALID;
    return valid && h.header_crc == p->h.header_crc ? 0 : RGUARD_ECHECKSUM;
}

/* The records can be read again. */
void rguard__wal_update_index(rguard_wal *w, const struct wal_fault *f, const struct wal_patch *p)
{
    const struct wal_table_row *t = rguard__wal_batch_table(p->buf, &p->h);
    for (uint32_t i = 0; i < p->h.n_records; i++) {
        struct wal_locator *loc = rguard__wal_index_get(&w->index, t[i].index);
        const struct wal_lost_record *r = &f->records[t[i].index - f->records[0].id.index];
        if (loc != NULL && r->live) {
            *loc = locate(&t[i], p->h.lsn);
        }
    }
}

static int read_back(rguard_wal *w, const struct wal_fault *f, const struct wal_patch patches[2])
{
    for (size_t i = 0; i < f->n_pieces; i++) {
        int rc = verify(w, &patches[i]);
        if (rc != 0) {
            return rc;
        }
    }
    /* The records of a tail enter the index with the next scan. */
    for (size_t i = 0; i < f->n_pieces && !f->tail; i++) {
        rguard__wal_update_index(w, f, &patches[i]);
    }
    return 0;
}
