/* SPDX-License-Identifier: Apache-2.0 */
/* Builds the batches that replace a damaged extent, and writes them. They are built from the
 * records that peers have sent and those that have survived. If the header is known and every
 * record is available, the result is the original batch. If the header is lost, or if damaged
 * records had been truncated or compacted and nobody has them any more, a stand-in batch
 * (log/format.h) fills the whole extent.
 *
 * Invariant: a rebuilt batch must come out with the original header, which has the CRCs of the
 * table and of the data. Building writes nothing. */
#include "guard/support/testing.h"
#include "wal/disk/data_dir.h"
#include "wal/repair/repair.h"

#include <raftguard/crc32c.h>
#include <raftguard/failpoint.h>

#include <errno.h>
#include <stdlib.h>
#include <string.h>

/* Adds record @r to the batch: the peer's copy if there is one, or else the data that has survived
 * in @old. */
static int encode_record(struct wal_encoder *e, const struct wal_lost_record *r, const uint8_t *old)
{
    RGUARD_TEST_ASSERT(r->id.data != NULL || old != NULL);
    struct rguard_wal_record record = r->id;
    if (record.data == NULL) {
        record.data = old + r->offset;
        if (rguard_crc32c(0, record.data, record.len) != record.crc) {
            return RGUARD_ECHECKSUM; /* The data has been damaged since the scan. */
        }
    }
    rguard__wal_encode_put(e, &record);
    return 0;
}

/* ---- the original batch ---- */

/* Returns true if every record of @f, a batch whose header has survived, is intact or has been
 * supplied, so that the batch can be rebuilt byte for byte. */
static bool is_exact(const struct wal_fault *f)
{
    for (size_t i = 0; i < f->n; i++) {
        if (!f->records[i].intact && f->records[i].id.data == NULL) {
            return false;
        }
    }
    return true;
}

static int build_exact(const struct wal_fault *f, const uint8_t *old, struct wal_patch *p)
{
    RGUARD_TEST_ASSERT(is_known_batch(f) && is_exact(f));
    struct wal_batch_pos pos = {f->h.uuid, f->h.segment, f->h.salt, f->h.lsn, f->h.length};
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
    rguard__wal_encode_finish(&e, &pos);
    bool proved = p->h.header_crc == f->h.header_crc;
    return proved || RGUARD_TEST_OFF("repair_identity") ? 0 : RGUARD_ECHECKSUM;
}

/* ---- a stand-in batch ---- */

static void stand_in_header(const rguard_wal *w, const struct wal_fault *f,
                            const struct wal_batch_header *prev, bool last, struct wal_patch *p)
{
    struct wal_batch_header h = {.type = WAL_DATA,
                                 .flags = WAL_STANDS_IN,
                                 .length = (uint32_t)p->piece->bytes,
                                 .acked_lsn = p->piece->lsn,
                                 .meta_generation = f->h.meta_generation,
                                 .payload_hash = p->piece->segment.fingerprint_bytes != 0};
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
    /* A stand-in for a lost tail also covers the indexes between its predecessor and its first
     * record, or the base if it has none, because a RESET may have been lost here. */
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

/* Builds a stand-in batch, which replaces batches that cannot be restored byte for byte, to fill
 * p->piece. @prev is the batch before it, and @last says that this is the extent's last piece. */
static int build_stand_in(const rguard_wal *w, const struct wal_fault *f,
                          const struct wal_batch_header *prev, const uint8_t *old, bool last,
                          struct wal_patch *p)
{
    const struct wal_segment *g = &p->piece->segment;
    struct wal_batch_pos pos = {w->meta.uuid, g->sequence, g->salt, p->piece->lsn, 0};
    struct wal_encoder e;
    stand_in_header(w, f, prev, last, p);
    if (!rguard__wal_header_sane(&p->h, p->piece->bytes)) {
        return RGUARD_ETOOBIG; /* These cannot be the original records, which did fit. */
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
    rguard__wal_encode_finish(&e, &pos);
    return 0;
}

/* ---- a whole extent ---- */

static uint64_t record_bytes(uint32_t len)
{
    return sizeof(struct wal_table_row) + padded_len(len);
}

/* Returns how many consecutive records of @f, from position @from on, fit into @piece. */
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
    int rc = old == NULL || bad == NULL ? -ENOMEM
                                        : rguard__wal_read_extent(w->disk, f, old, bad, &n_bad);
    if (rc == 0) {
        p->n = f->n;
        rc = is_exact(f) ? build_exact(f, old, p) : build_stand_in(w, f, &f->prev, old, true, p);
    }
    free(old);
    free(bad);
    return rc;
}

/* Builds the stand-ins for an extent without a header. The first segment takes as many records as
 * fit, which is at least as many as it had, and the next segment takes the rest. */
static int build_lost(rguard_wal *w, const struct wal_fault *f, struct wal_patch p[2])
{
    RGUARD_ASSERT(!is_known_batch(f));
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
    RGUARD_ASSERT(!is_strays(f) && !is_beyond_repair(f));
    for (size_t i = 0; i < f->n_pieces; i++) {
        patches[i].piece = &f->pieces[i];
        patches[i].buf = aligned_alloc(WAL_BLOCK, f->pieces[i].bytes);
        if (patches[i].buf == NULL) {
            return -ENOMEM;
        }
    }
    return is_known_batch(f) ? build_known(w, f, patches) : build_lost(w, f, patches);
}

/* ==== overwriting an extent ================================================================== */

/* A damaged extent is overwritten in five steps, each durable before the next:
 *
 *   1. the journal lists every extent that is damaged (DAMAGED);
 *   2. a tail is copied into quarantine;
 *   3. the journal gets the new bytes and a COMMIT, and then the segment gets them;
 *   4. they are read back and verified;
 *   5. the journal records that the extent is repaired (RESOLVED).
 *
 * Invariant: a crash before the COMMIT leaves the damage as it was. After the COMMIT, the next open
 * writes the same bytes again. */

static int journal_damage(rguard_wal *w);
static int prepare_tail(rguard_wal *w, const struct wal_fault *f);
static int read_back(rguard_wal *w, const struct wal_fault *f, const struct wal_patch patches[2]);

static int note(rguard_wal *w, const struct wal_fault *f, enum wal_journal_kind kind)
{
    struct wal_journal_item item = {.kind = kind, .lsn = f->pub.lsn};
    return rguard__wal_journal_append(w, &item, NULL);
}

static int write_through_journal(rguard_wal *w, const struct wal_fault *f,
                                 const struct wal_patch patches[2]);

int rguard__wal_rewrite(rguard_wal *w, struct wal_fault *f, const struct wal_patch patches[2])
{
    int rc = journal_damage(w);
    if (rc != 0) {
        return rc;
    }
    rc = f->tail ? prepare_tail(w, f) : 0;
    if (rc != 0) {
        return rc;
    }
    rc = write_through_journal(w, f, patches);
    if (!is_strays(f)) {
        RGUARD_FP_POINT("wal/repair.write",
                        "the repair is in the journal, the extent is not checked yet");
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
    f->repaired = true;
    w->read_until = 0; /* The read buffer may still hold the damaged bytes. */
    return 0;
}

/* ---- before anything is overwritten ---- */

/* Lists every damaged extent in the journal, once. The bytes that a repair overwrites may be the
 * only evidence of another fault, which must not pass for intact after a crash. */
static int journal_damage(rguard_wal *w)
{
    if (w->damage->journal.damage_listed) {
        return 0;
    }
    for (size_t i = 0; i < w->damage->faults.n; i++) {
        const struct wal_fault *f = &w->damage->faults.v[i];
        if (f->repaired || f->online || is_strays(f)) {
            continue;
        }
        struct wal_journal_item item = {.kind = WAL_JOURNAL_DAMAGED,
                                        .lsn = f->pub.lsn,
                                        .bytes = f->pub.bytes,
                                        .data_bytes = is_known_batch(f) ? sizeof f->h : 0};
        int rc = rguard__wal_journal_append(w, &item, &f->h);
        if (rc != 0) {
            return rc;
        }
    }
    w->damage->journal.damage_listed = true;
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
    int rc =
        rguard__wal_quarantine(w, RGUARD_PREFIX_QUARANTINE, &f->segment, f->pub.lsn, others, n);
    free(others);
    return rc;
}

/* Copies the tail into quarantine, and clears the clean flag so that the log may end in another
 * batch than CLOSE. The metadata keeps its acked_lsn, so a log that ends below it is still found
 * damaged. */
static int prepare_tail(rguard_wal *w, const struct wal_fault *f)
{
    RGUARD_ASSERT(f->tail && w->damage->journal.damage_listed);
    int rc = quarantine_tail(w, f);
    if (rc != 0 || is_strays(f)) {
        return rc;
    }
    return rguard__wal_meta_clean(w, false);
}

/* ---- writing ---- */

enum target { TO_JOURNAL, TO_SEGMENT };

/* Writes @data over @piece, or zeros if @data is NULL. @to chooses between the journal and the
 * segment. */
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
    for (size_t k = 0; k < w->segments.n && data != NULL; k++) {
        if (w->segments.v[k].sequence == item.segment) {
            /* A stand-in batch may go further than the batches that it replaces. */
            segment_reaches(&w->segments.v[k], piece->lsn + piece->bytes);
        }
    }
    rguard__wal_fingerprints_forget(w, item.segment + 1);
    return to == TO_JOURNAL ? rguard__wal_journal_append(w, &item, data)
                            : rguard__wal_journal_apply(w->disk, &item, data);
}

/* Zeroes everything after the end of the log, in all segments. */
static int write_zeros(rguard_wal *w, const struct wal_fault *f, enum target to)
{
    RGUARD_ASSERT(is_strays(f));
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

static int write_extent(rguard_wal *w, const struct wal_fault *f, const struct wal_patch patches[2],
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

/* Commits the patches in the journal, and then writes them to the segments. */
static int write_through_journal(rguard_wal *w, const struct wal_fault *f,
                                 const struct wal_patch patches[2])
{
    int rc = write_extent(w, f, patches, TO_JOURNAL);
    if (rc != 0) {
        return rc;
    }
    rc = note(w, f, WAL_JOURNAL_COMMIT);
    if (rc != 0) {
        return rc;
    }
    return write_extent(w, f, patches, TO_SEGMENT);
}

/* ---- reading back ---- */

/* Reads the patch back from the device, and checks that it is the batch that was written. */
static int verify(rguard_wal *w, const struct wal_patch *p)
{
    const struct wal_segment *g = &p->piece->segment;
    struct wal_fault extent = {.segment = *g, .h = p->h};
    struct wal_batch_pos at = {w->meta.uuid, g->sequence, g->salt, p->h.lsn, p->h.length};
    struct wal_batch_header h;
    size_t n_bad = 0;
    uint8_t *bad = calloc(1, p->h.length / WAL_SECTOR + 1u);
    if (bad == NULL) {
        return -ENOMEM;
    }
    int rc = rguard__wal_read_extent(w->disk, &extent, p->buf, bad, &n_bad);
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

/* Points the index at the records in the patch @p, so that they can be read again. */
static void update_index(rguard_wal *w, const struct wal_fault *f, const struct wal_patch *p)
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
        update_index(w, f, &patches[i]);
    }
    return 0;
}

/* ==== many batches at once =================================================================== */

/* A run of damaged batches is repaired at the cost of one: the part of the segment that holds them
 * is read, patched in memory, and goes through the journal as a whole.
 *
 * Invariant: every batch of a run comes out identical to the original. So no evidence of other
 * damage is overwritten, and the journal needs no DAMAGED items. */

#define RUN_BYTES (1024u * 1024u)

static bool is_plain(const struct wal_fault *f)
{
    return (f->pub.kind == RGUARD_WAL_FAULT_PAYLOAD || f->pub.kind == RGUARD_WAL_FAULT_TABLE) &&
           !f->repaired && !f->tail && !f->online && is_known_batch(f) &&
           rguard__wal_has_all_records(f) && is_exact(f);
}

static size_t run_length(const struct wal_fault *f, size_t most)
{
    size_t n = 0;
    while (n < most && is_plain(&f[n]) && f[n].segment.sequence == f->segment.sequence &&
           (n == 0 || f[n].h.lsn >= f[n - 1].h.lsn + f[n - 1].h.length) &&
           f[n].h.lsn + f[n].h.length - f->h.lsn <= RUN_BYTES) {
        n++;
    }
    return n;
}

static int read_run(rguard_wal *w, const struct wal_fault *run, uint8_t *buf)
{
    RGUARD_ASSERT(run->h.length <= RUN_BYTES);
    uint8_t bad[RUN_BYTES / WAL_SECTOR] = {0};
    size_t n_bad = 0;
    int rc = rguard__wal_read_extent(w->disk, run, buf, bad, &n_bad);
    return rc == 0 && n_bad > 0 ? -EIO : rc;
}

static bool patch_all(const struct wal_fault *f, size_t n, const uint8_t *old, uint8_t *patched)
{
    for (size_t i = 0; i < n; i++) {
        const size_t at = f[i].h.lsn - f->h.lsn;
        if (build_exact(&f[i], old + at, &(struct wal_patch){.buf = patched + at})) {
            return false;
        }
    }
    return true;
}

/* Repairs the @n faults from @f on, which @run spans. If the run cannot be read or rebuilt, they
 * are left to be repaired one by one. */
static int repair_run(rguard_wal *w, struct wal_fault *f, size_t n, const struct wal_fault *run,
                      uint8_t *old)
{
    const size_t bytes = run->h.length;
    const struct wal_patch all[2] = {{.piece = run->pieces, .buf = old + bytes, .h = run->h}};
    if (read_run(w, run, old) != 0 || !patch_all(f, n, old, memcpy(all->buf, old, bytes))) {
        return 0;
    }
    int rc = write_through_journal(w, run, all);
    if (rc != 0) {
        return rc;
    }
    if (read_run(w, run, old) != 0 || memcmp(old, all->buf, bytes) != 0) {
        return -EIO;
    }
    const struct wal_journal_item resolved = {.kind = WAL_JOURNAL_RESOLVED, .lsn = run->pub.lsn};
    rc = rguard__wal_journal_append(w, &resolved, NULL);
    for (size_t i = 0; i < n && rc == 0; i++) {
        const struct wal_patch p = {.buf = old + (f[i].h.lsn - f->h.lsn), .h = f[i].h};
        update_index(w, &f[i], &p);
        f[i].repaired = true;
    }
    w->read_until = 0;
    return rc;
}

int rguard__wal_repair_runs(rguard_wal *w)
{
    const struct wal_fault_list *l = &w->damage->faults;
    int rc = 0;
    for (size_t i = 0, n; i < l->n && rc == 0; i += n > 0 ? n : 1) {
        struct wal_fault *f = &l->v[i];
        n = run_length(f, l->n - i);
        if (n > 0) {
            struct wal_fault run = *f;
            run.h.length = (uint32_t)(f[n - 1].h.lsn + f[n - 1].h.length - f->h.lsn);
            uint8_t *buf = aligned_alloc(WAL_BLOCK, 2 * (size_t)run.h.length);
            rc = buf != NULL ? repair_run(w, f, n, &run, buf) : -ENOMEM;
            free(buf);
        }
    }
    return rc;
}
