/* SPDX-License-Identifier: Apache-2.0 */
/* Putting damaged records back.
 *
 *     put --> judged by what has survived of it --> journal --> ... the last one of its place:
 *     the batch is built anew --> proved by its header --> journal (COMMIT) --> written in place
 *     --> read from the device and checked --> journal (RESOLVED)
 *
 * Invariant: nothing is written over a damaged place but bytes that are committed in the journal.
 * Where the header of the batch has survived, here or in its successor, they are the bytes that
 * were there before, to the last bit: their header must come out the same, and that has the CRCs
 * of the table and of the data. Where it is lost, or where records that nobody can provide had
 * become void, a batch stands in (log/format.h) that takes the whole place. */
#include "wal/repair/repair.h"

#include <raftguard/crc32c.h>
#include <raftguard/failpoint.h>
#include <raftguard/testing.h>

#include <errno.h>
#include <stdlib.h>
#include <string.h>

static int complete(rguard_wal *w, struct wal_fault *f);
static int finish(rguard_wal *w);

/* ---- is it the record that stood there? ---- */

static bool lost_tail(const struct wal_fault *f)
{
    return f->tail && f->pub.first_index != 0;
}

static int judge(const struct wal_fault *f, const struct wal_lost_record *r,
                 const struct rguard_wal_record *record, uint32_t crc, uint64_t committed)
{
    if (f->segment.bytes == 0) {
        return RGUARD_ENOTSUP;
    }
    if (r != NULL && r->known) {
        bool same = record->term == r->id.term && record->type == r->id.type &&
                    record->len == r->id.len && crc == r->id.crc;
        return same || RGUARD_TEST_OFF("repair_identity") ? 0 : RGUARD_ECHECKSUM;
    }
    if (record->index > committed && !RGUARD_TEST_OFF("repair_identity")) {
        return RGUARD_EREFUSED;
    }
    bool fits = record->term >= f->least_term && record->term <= f->most_term &&
                (r == NULL || r->id.term == 0 || r->id.term == record->term);
    return fits ? 0 : RGUARD_ECHECKSUM;
}

/* Term of the record before @index; 0: not known, or there is none. */
static uint64_t term_before(const rguard_wal *w, const struct wal_fault *f, uint64_t index)
{
    for (size_t i = 0; i < f->n; i++) {
        const struct rguard_wal_record *id = &f->records[i].id;
        if (id->index + 1 == index && id->term != 0) {
            return id->term;
        }
    }
    if (lost_tail(f) && f->least_term != 0) {
        return index == f->pub.first_index ? f->least_term : 0;
    }
    const struct wal_locator *loc = rguard__wal_index_get(&w->index, index - 1);
    return loc != NULL ? loc->term : index - 1 == w->base_index ? w->base_term : 0;
}

/* Raft's own check: logs that have the same term at one index are the same up to there. */
static int judge_place(const rguard_wal *w, const struct wal_fault *f,
                       const struct wal_lost_record *r, const struct rguard_wal_record *record,
                       uint64_t prev_term)
{
    uint64_t before = r != NULL && r->known ? 0 : term_before(w, f, record->index);
    if (before == 0 || RGUARD_TEST_OFF("repair_prev")) {
        return 0;
    }
    return before != prev_term ? RGUARD_ECORRUPT : record->term < before ? RGUARD_ECHECKSUM : 0;
}

static bool keep(struct wal_lost_record *r, const struct rguard_wal_record *record, uint32_t crc,
                 const void *data)
{
    void *copy = malloc(record->len + 1u);
    if (copy == NULL) {
        return false;
    }
    if (record->len > 0) {
        memcpy(copy, data, record->len);
    }
    free((void *)(uintptr_t)r->id.data);
    r->id = *record;
    r->id.crc = crc;
    r->id.data = copy;
    return true;
}

static uint64_t record_bytes(uint32_t len)
{
    return sizeof(struct wal_table_row) + ((len + 7ULL) & ~7ULL);
}

/* How many of the records from @from on go into @piece, each in its order. */
static size_t take(const struct wal_fault *f, const struct wal_piece *piece, size_t from)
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

static bool all_fit(const struct wal_fault *f)
{
    size_t n = 0;
    for (size_t i = 0; i < f->n_pieces; i++) {
        n += take(f, &f->pieces[i], n);
    }
    return n == f->n;
}

static struct wal_lost_record *grow(struct wal_fault *f)
{
    struct wal_lost_record *v = realloc(f->records, (f->n + 2) * sizeof *v);
    if (v == NULL) {
        return NULL;
    }
    f->records = v;
    memset(&v[f->n], 0, sizeof *v);
    v[f->n].live = v[f->n].needed = true;
    return &v[f->n];
}

static int journal_put(rguard_wal *w, const struct wal_fault *f,
                       const struct rguard_wal_record *record)
{
    struct wal_journal_item e = {.kind = WAL_JOURNAL_PUT,
                                 .type = record->type,
                                 .lsn = f->pub.lsn,
                                 .index = record->index,
                                 .term = record->term,
                                 .data_bytes = record->len};
    return rguard__wal_journal_append(w, &e, record->data);
}

/* The next record of a tail of which nothing is known. */
static int put_at_tail(rguard_wal *w, struct wal_fault *f, const struct rguard_wal_record *record,
                       uint32_t crc, bool *fits)
{
    struct wal_lost_record *r = grow(f);
    if (r == NULL) {
        return -ENOMEM;
    }
    r->id.len = record->len;
    f->n++;
    *fits = all_fit(f);
    f->n--;
    if (!*fits) {
        return 0; /* larger than the place: it cannot have stood there, nor can any behind it */
    }
    int rc = journal_put(w, f, record);
    if (rc != 0) {
        return rc;
    }
    if (!keep(r, record, crc, record->data)) {
        return -ENOMEM;
    }
    f->n++;
    return 0;
}

static bool all_put(const struct wal_fault *f)
{
    for (size_t i = 0; i < f->n; i++) {
        if (f->records[i].needed && f->records[i].id.data == NULL) {
            return false;
        }
    }
    return f->segment.bytes != 0;
}

static struct wal_fault *find_tail(rguard_wal *w, uint64_t index)
{
    for (size_t i = 0; i < w->damage->faults.n; i++) {
        struct wal_fault *f = &w->damage->faults.v[i];
        if (lost_tail(f) && !f->whole && index >= f->pub.first_index) {
            return f;
        }
    }
    return NULL;
}

/* A truncation is queued. The index has no record any more that it is going to void; on disk they
 * are part of the log until it is durable, so nothing may be written that leaves them out. */
static bool voiding(const rguard_wal *w)
{
    const struct wal_request *r = w->queue.head;
    while (r != NULL && r->type != WAL_TRUNC && r->type != WAL_RESET) {
        r = r->next;
    }
    return r != NULL;
}

int rguard_wal_repair_put(rguard_wal *w, const struct rguard_wal_record *record, uint64_t prev_term,
                          uint64_t committed)
{
    if (w->poisoned != 0) {
        return RGUARD_EPOISONED;
    }
    if (w->options.read_only) {
        return -EROFS;
    }
    RGUARD_FP_POINT("wal/repair", "a record for a damaged place has come from a peer");
    int rc = rguard__wal_mend_in_use(w);
    if (rc != 0) {
        return rc;
    }
    if (record->type > UINT16_MAX || (record->len > 0 && record->data == NULL)) {
        return -EINVAL;
    }
    if (record->len > WAL_RECORD_MAX) {
        return RGUARD_ETOOBIG;
    }
    struct wal_fault *f = NULL;
    struct wal_lost_record *r = rguard__wal_fault_find(&w->damage->faults, record->index, &f);
    if (r == NULL) {
        f = find_tail(w, record->index);
    }
    if (f == NULL) {
        return -ENOENT;
    }
    uint32_t crc = rguard_crc32c(0, record->data, record->len);
    rc = judge(f, r, record, crc, committed);
    rc = rc == 0 ? judge_place(w, f, r, record, prev_term) : rc;
    bool last, fits = true;
    if (rc != 0) {
        return rc;
    }
    if (r == NULL) {
        if (record->index != f->pub.first_index + f->n) {
            return -EINVAL;
        }
        rc = put_at_tail(w, f, record, crc, &fits);
        last = !fits || record->index >= committed;
    } else {
        rc = journal_put(w, f, record);
        if (rc == 0 && !keep(r, record, crc, record->data)) {
            rc = -ENOMEM;
        }
        last = lost_tail(f) ? record->index >= committed : all_put(f);
    }
    bool later = f->in_use && voiding(w); /* heal_live() does it */
    return rc == 0 && last && !later ? complete(w, f) : rc;
}

/* ---- building the batch ---- */

struct image
{
    const struct wal_piece *piece;
    uint8_t *buf;
    struct wal_batch_header h;
    size_t from, n; /* records of the fault that are in it */
};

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

/* Every record of the batch can be had. */
static bool is_exact(const struct wal_fault *f)
{
    for (size_t i = 0; i < f->n; i++) {
        if (!f->records[i].intact && f->records[i].id.data == NULL) {
            return false;
        }
    }
    return f->h.lsn != 0;
}

static int build_exact(const struct wal_fault *f, const uint8_t *old, struct image *m)
{
    struct wal_place place = {f->h.uuid, f->h.segment, f->h.salt, f->h.lsn, f->h.length};
    struct wal_encoder e;
    int rc = 0;
    m->n = f->n;
    m->h = f->h;
    rguard__wal_encode_start(&e, m->buf, &m->h);
    if (f->prev.lsn == f->h.prev_lsn && f->prev.header_crc == f->h.prev_header_crc &&
        f->prev.lsn != 0) {
        memcpy(m->buf + sizeof f->prev, &f->prev, sizeof f->prev);
    }
    uint64_t payload = 0;
    for (size_t i = 0; i < f->n; i++) {
        payload += (f->records[i].id.len + 7ULL) & ~7ULL;
    }
    if (payload != f->h.payload_length) {
        return RGUARD_ECHECKSUM;
    }
    for (size_t i = 0; i < f->n && rc == 0; i++) {
        rc = encode_record(&e, &f->records[i], old);
    }
    if (rc != 0) {
        return rc;
    }
    rguard__wal_encode_finish(&e, &place);
    bool proved = m->h.header_crc == f->h.header_crc;
    return proved || RGUARD_TEST_OFF("repair_identity") ? 0 : RGUARD_ECHECKSUM;
}

static void stand_in_header(const rguard_wal *w, const struct wal_fault *f,
                            const struct wal_batch_header *prev, bool last, struct image *m)
{
    struct wal_batch_header h = {.type = WAL_DATA,
                                 .flags = WAL_STANDS_IN,
                                 .length = (uint32_t)m->piece->bytes,
                                 .acked_lsn = m->piece->lsn,
                                 .meta_generation = f->h.meta_generation};
    memcpy(h.uuid, w->meta.uuid, WAL_UUID);
    if (f->h.lsn != 0) {
        h.stands_lsn = f->h.lsn;
        h.stands_crc = f->h.header_crc;
    } else if (last) {
        h.stands_lsn = f->stands_lsn;
        h.stands_crc = f->stands_crc;
    }
    for (size_t i = m->from; i < m->from + m->n; i++) {
        if (f->records[i].live) {
            h.n_records++;
            h.payload_length += (uint32_t)((f->records[i].id.len + 7ULL) & ~7ULL);
        }
    }
    /* Between what is before it and its own first record everything is void, up to the base when it
     * has none: a RESET may have been here. */
    bool follows = lost_tail(f) && prev->lsn != 0;
    if (m->n > 0) {
        h.first_index = follows ? prev->tail_index + 1 : f->records[m->from].id.index;
        h.last_index = f->records[m->from + m->n - 1].id.index;
    } else if (follows && m->from == 0 && f->pub.first_index > prev->tail_index + 1) {
        h.first_index = prev->tail_index + 1;
        h.last_index = f->pub.first_index - 1;
    }
    m->h = h;
}

/* @prev: the batch before it. */
static int build_stand_in(const rguard_wal *w, const struct wal_fault *f,
                          const struct wal_batch_header *prev, const uint8_t *old, bool last,
                          struct image *m)
{
    const struct wal_segment *g = &m->piece->segment;
    struct wal_place place = {w->meta.uuid, g->sequence, g->salt, m->piece->lsn, 0};
    struct wal_encoder e;
    int rc = 0;
    stand_in_header(w, f, prev, last, m);
    if (!rguard__wal_header_sane(&m->h, m->piece->bytes)) {
        return RGUARD_ETOOBIG; /* not the records that stood here: those had room */
    }
    rguard__wal_encode_start(&e, m->buf, &m->h);
    rguard__wal_encode_follow(&e, prev);
    m->h.tail_index = m->h.last_index != 0 ? m->h.last_index : prev->tail_index;
    if (f->h.lsn != 0) {
        m->h.prev_lsn = f->h.prev_lsn;
        m->h.prev_header_crc = f->h.prev_header_crc;
        m->h.cut_lsn = f->h.cut_lsn;
        m->h.tail_index = f->h.tail_index;
        if (prev->header_crc != f->h.prev_header_crc) {
            memset(m->buf + sizeof m->h, 0, sizeof m->h);
        }
    }
    for (size_t i = m->from; i < m->from + m->n && rc == 0; i++) {
        if (f->records[i].live) {
            rc = encode_record(&e, &f->records[i], old);
            m->h.first_term = m->h.first_term == 0 ? f->records[i].id.term : m->h.first_term;
            m->h.last_term = f->records[i].id.term;
        }
    }
    if (rc == 0) {
        rguard__wal_encode_finish(&e, &place);
    }
    return rc;
}

/* ---- writing it ---- */

static bool only_strays(const struct wal_fault *f)
{
    return f->tail && f->pub.first_index == 0;
}

static struct wal_journal_item entry_for(const rguard_wal *w, const struct wal_fault *f,
                                         const struct wal_segment *g, uint64_t lsn)
{
    struct wal_journal_item e = {.kind = WAL_JOURNAL_ZERO,
                                 .lsn = f->pub.lsn,
                                 .segment = g->sequence,
                                 .salt = g->salt,
                                 .offset = lsn - g->first_lsn,
                                 .bytes = rguard__wal_segment_limit(g) - lsn};
    memcpy(e.uuid, w->meta.uuid, WAL_UUID);
    return e;
}

static int commit(rguard_wal *w, const struct wal_fault *f)
{
    struct wal_journal_item e = {.kind = WAL_JOURNAL_COMMIT, .lsn = f->pub.lsn};
    return rguard__wal_journal_append(w, &e, NULL);
}

static struct wal_journal_item write_of(const rguard_wal *w, const struct wal_fault *f,
                                        const struct image *m)
{
    struct wal_journal_item e = entry_for(w, f, &m->piece->segment, m->piece->lsn);
    e.kind = WAL_JOURNAL_WRITE;
    e.bytes = e.data_bytes = m->h.length;
    return e;
}

static int journal_images(rguard_wal *w, const struct wal_fault *f, const struct image m[2])
{
    int rc = 0;
    for (size_t i = 0; i < f->n_pieces && rc == 0; i++) {
        struct wal_journal_item e = write_of(w, f, &m[i]);
        rc = rguard__wal_journal_append(w, &e, m[i].buf);
    }
    rc = rc == 0 ? commit(w, f) : rc;
    for (size_t i = 0; i < f->n_pieces && rc == 0; i++) {
        struct wal_journal_item e = write_of(w, f, &m[i]);
        rc = rguard__wal_journal_apply(w->disk, &e, m[i].buf);
    }
    return rc;
}

/* Everything behind the end, in whatever files there are. */
static int journal_zeros(rguard_wal *w, const struct wal_fault *f)
{
    int rc = 0;
    for (int carry_out = 0; carry_out < 2 && rc == 0; carry_out++) {
        for (size_t k = 0; k < w->segments.n && rc == 0; k++) {
            const struct wal_segment *g = &w->segments.v[k];
            uint64_t first = g->first_lsn + WAL_FIRST_BATCH;
            uint64_t lsn = f->pub.lsn > first ? f->pub.lsn : first;
            if (lsn >= rguard__wal_segment_limit(g)) {
                continue;
            }
            struct wal_journal_item e = entry_for(w, f, g, lsn);
            rc = carry_out ? rguard__wal_journal_apply(w->disk, &e, NULL)
                           : rguard__wal_journal_append(w, &e, NULL);
        }
        if (rc == 0 && carry_out == 0) {
            rc = commit(w, f);
        }
    }
    return rc;
}

/* What lies behind the end is copied before it goes. */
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
    int rc = rguard__wal_quarantine(w, &f->segment, f->pub.lsn, others, n);
    free(others);
    return rc;
}

/* From the device, not from memory. */
static int verify(rguard_wal *w, const struct image *m)
{
    const struct wal_segment *g = &m->piece->segment;
    struct wal_fault place = {.segment = *g, .h = m->h};
    struct wal_place at = {w->meta.uuid, g->sequence, g->salt, m->h.lsn, m->h.length};
    struct wal_batch_header h;
    size_t n_bad = 0;
    uint8_t *bad = calloc(1, m->h.length / WAL_SECTOR + 1u);
    if (bad == NULL) {
        return -ENOMEM;
    }
    int rc = rguard__wal_read_place(w->disk, &place, m->buf, bad, &n_bad);
    if (rc == 0 && n_bad > 0) {
        rc = -EIO;
    }
    if (rc == 0 && (rguard__wal_batch_check(m->buf, &at, &h) != WAL_VALID ||
                    h.header_crc != m->h.header_crc)) {
        rc = RGUARD_ECHECKSUM;
    }
    free(bad);
    return rc;
}

/* The records can be read again. */
static void settle_index(rguard_wal *w, const struct wal_fault *f, const struct image *m)
{
    const struct wal_table_row *t = rguard__wal_batch_table(m->buf, &m->h);
    for (uint32_t i = 0; i < m->h.n_records; i++) {
        struct wal_locator *loc = rguard__wal_index_get(&w->index, t[i].index);
        const struct wal_lost_record *r = &f->records[t[i].index - f->records[0].id.index];
        if (loc != NULL && r->live) {
            struct wal_locator whole = {
                t[i].term, m->h.lsn + t[i].offset, t[i].len, t[i].crc, t[i].type, 0};
            *loc = whole;
        }
    }
}

/* What was put was not what stood there; what is known of the place is not changed by that. */
static int forget(rguard_wal *w, struct wal_fault *f, int why)
{
    struct wal_journal_item e = {.kind = WAL_JOURNAL_FORGET, .lsn = f->pub.lsn};
    for (size_t i = 0; i < f->n; i++) {
        if (!f->records[i].known) {
            free((void *)(uintptr_t)f->records[i].id.data);
            f->records[i].id.data = NULL;
        }
    }
    f->n = lost_tail(f) ? 0 : f->n;
    int rc = rguard__wal_journal_append(w, &e, NULL);
    return rc != 0 ? rc : why;
}

/* What is dropped is copied, and the metadata lets the log end in another batch than CLOSE. That it
 * ends below what was acknowledged still stands there. */
static int prepare_tail(rguard_wal *w, const struct wal_fault *f)
{
    if (!f->tail) {
        return 0;
    }
    int rc = quarantine_tail(w, f);
    if (rc == 0 && w->meta.clean != 0 && !only_strays(f)) {
        struct wal_meta next = w->meta;
        next.clean = 0;
        rc = rguard__wal_meta_write(w, &next);
    }
    return rc;
}

/* Before anything is written: what each place is owed. What is written over may be all that tells of
 * another place, and after a crash that must not pass for whole. */
static int owe(rguard_wal *w)
{
    int rc = 0;
    for (size_t i = 0; i < w->damage->faults.n && rc == 0 && !w->damage->journal.owed; i++) {
        const struct wal_fault *f = &w->damage->faults.v[i];
        struct wal_journal_item e = {.kind = WAL_JOURNAL_OWED,
                                     .lsn = f->pub.lsn,
                                     .bytes = f->pub.bytes,
                                     .data_bytes = f->h.lsn != 0 ? sizeof f->h : 0};
        if (!f->whole && !f->in_use && !only_strays(f)) {
            rc = rguard__wal_journal_append(w, &e, &f->h);
        }
    }
    w->damage->journal.owed = rc == 0;
    return rc;
}

static int build_known(rguard_wal *w, const struct wal_fault *f, struct image *m)
{
    size_t n_bad = 0, bytes = f->h.length;
    uint8_t *old = aligned_alloc(WAL_BLOCK, bytes), *bad = calloc(1, bytes / WAL_SECTOR + 1);
    int rc = old == NULL || bad == NULL ? -ENOMEM : 0;
    if (rc == 0) {
        rc = rguard__wal_read_place(w->disk, f, old, bad, &n_bad);
    }
    if (rc == 0) {
        m->n = f->n;
        rc = is_exact(f) ? build_exact(f, old, m) : build_stand_in(w, f, &f->prev, old, true, m);
    }
    free(old);
    free(bad);
    return rc;
}

/* The records of a stretch of which nothing is left: as many as fit go into its first segment, as
 * many as had been there at least, and the others into the next one. */
static int build_lost(rguard_wal *w, const struct wal_fault *f, struct image m[2])
{
    const struct wal_batch_header *prev = &f->prev;
    size_t from = 0;
    int rc = 0;
    for (size_t i = 0; i < f->n_pieces && rc == 0; i++) {
        bool last = i + 1 == f->n_pieces;
        m[i].from = from;
        m[i].n = last ? f->n - from : take(f, m[i].piece, from);
        rc = build_stand_in(w, f, prev, NULL, last, &m[i]);
        from += m[i].n;
        prev = &m[i].h;
    }
    return rc;
}

static int images_alloc(const struct wal_fault *f, struct image m[2])
{
    for (size_t i = 0; i < f->n_pieces; i++) {
        m[i].piece = &f->pieces[i];
        m[i].buf = aligned_alloc(WAL_BLOCK, m[i].piece->bytes);
        if (m[i].buf == NULL) {
            return -ENOMEM;
        }
    }
    return 0;
}

static int write_images(rguard_wal *w, struct wal_fault *f, struct image m[2])
{
    int rc = journal_images(w, f, m);
    RGUARD_FP_POINT("wal/repair.write",
                    "the repair is in the journal, the place is not checked yet");
    for (size_t i = 0; i < f->n_pieces && rc == 0; i++) {
        rc = verify(w, &m[i]);
    }
    for (size_t i = 0; i < f->n_pieces && rc == 0 && !f->tail; i++) {
        settle_index(w, f, &m[i]);
    }
    return rc;
}

static int complete(rguard_wal *w, struct wal_fault *f)
{
    struct wal_journal_item resolved = {.kind = WAL_JOURNAL_RESOLVED, .lsn = f->pub.lsn};
    struct image m[2] = {{0}};
    bool strays = only_strays(f);
    int rc = strays ? 0 : images_alloc(f, m);
    if (rc == 0 && !strays) {
        rc = f->h.lsn != 0 ? build_known(w, f, m) : build_lost(w, f, m);
    }
    if (rc == RGUARD_ECHECKSUM || rc == RGUARD_ETOOBIG) {
        rc = forget(w, f, rc);
    }
    rc = rc == 0 ? owe(w) : rc;
    rc = rc == 0 ? prepare_tail(w, f) : rc;
    if (rc == 0) {
        rc = strays ? journal_zeros(w, f) : write_images(w, f, m);
    }
    rc = rc == 0 ? rguard__wal_journal_append(w, &resolved, NULL) : rc;
    if (rc == 0) {
        f->whole = true;
        w->read_until = 0;
    }
    free(m[0].buf);
    free(m[1].buf);
    if (rc != 0) {
        return rc;
    }
    return finish(w);
}

/* The first place that is not whole, copies behind the end last: the batch that such a copy is of
 * may be known from it alone. */
static struct wal_fault *next_fault(rguard_wal *w)
{
    struct wal_fault *stray = NULL;
    for (size_t i = 0; i < w->damage->faults.n; i++) {
        struct wal_fault *f = &w->damage->faults.v[i];
        if (!f->whole && !only_strays(f)) {
            return f;
        }
        stray = f->whole ? stray : f;
    }
    return stray;
}

/* When every place is whole, the log is, and it is looked at once more from the start. */
static int finish(rguard_wal *w)
{
    struct wal_fault *left = next_fault(w);
    if (left != NULL) {
        return only_strays(left) && all_put(left) ? complete(w, left) : 0;
    }
    int rc = rguard__wal_journal_remove(w);
    if (rc != 0 || !w->damaged) {
        rguard__wal_faults_free(&w->damage->faults);
        return rc;
    }
    struct rguard_wal_report report;
    rc = rguard__wal_readopt(w, &report);
    return rc == 0 && w->damaged && w->damage->healing < 8 ? rguard__wal_mend_damaged(w) : rc;
}

/* ---- after an open ---- */

static void take_up(void *user, const struct wal_journal_item *e, const uint8_t *data)
{
    rguard_wal *w = user;
    struct wal_fault *f = NULL;
    for (size_t i = 0; i < w->damage->faults.n; i++) {
        f = w->damage->faults.v[i].pub.lsn == e->lsn ? &w->damage->faults.v[i] : f;
    }
    if (f == NULL) {
        return; /* whole, or another damage than the one that it was put for */
    }
    if (e->kind == WAL_JOURNAL_FORGET || e->kind == WAL_JOURNAL_RESOLVED) {
        for (size_t i = 0; i < f->n; i++) {
            free((void *)(uintptr_t)f->records[i].id.data);
            f->records[i].id.data = NULL;
        }
        f->n = lost_tail(f) ? 0 : f->n;
    }
    if (e->kind != WAL_JOURNAL_PUT) {
        return;
    }
    struct rguard_wal_record record = {
        .index = e->index, .term = e->term, .type = e->type, .len = e->data_bytes, .data = data};
    uint32_t crc = rguard_crc32c(0, data, e->data_bytes);
    struct wal_lost_record *r = NULL;
    bool next = lost_tail(f) && e->index == f->pub.first_index + f->n;
    for (size_t i = 0; i < f->n; i++) {
        r = f->records[i].id.index == e->index && f->records[i].needed ? &f->records[i] : r;
    }
    if (r == NULL && next) {
        r = grow(f);
        if (r != NULL) {
            r->id.len = record.len;
            f->n++;
            f->n -= !all_fit(f);
            r = f->n > 0 && r == &f->records[f->n - 1] ? r : NULL;
        }
    }
    /* Committed it was when it was put. */
    if (r != NULL && judge(f, r, &record, crc, UINT64_MAX) == 0) {
        (void)keep(r, &record, crc, data);
    }
}

/* No record is missing. Where nothing is known of what was there, somebody has to vouch for it. */
static bool needs_nobody(rguard_wal *w, const struct wal_fault *f)
{
    return !f->whole && !lost_tail(f) && all_put(f) && (!only_strays(f) || next_fault(w) == f);
}

int rguard__wal_mend_damaged(rguard_wal *w)
{
    int rc = w->damage->healing == 0
                 ? rguard__wal_journal_read(w->disk, w->meta.uuid, take_up, w, &w->damage->journal)
                 : 0;
    w->damage->healing++;
    for (size_t i = 0; i < w->damage->faults.n && rc == 0 && w->damaged; i++) {
        if (!needs_nobody(w, &w->damage->faults.v[i])) {
            continue;
        }
        rc = complete(w, &w->damage->faults.v[i]);
        if (rc == RGUARD_ECHECKSUM || rc == RGUARD_ETOOBIG) {
            rc = 0; /* it stays as damaged as it is */
        }
    }
    w->damage->healing--;
    return rc;
}

/* Records that were truncated, or are behind a snapshot, since the place was found. */
static void forget_void(const rguard_wal *w, struct wal_fault *f)
{
    for (size_t i = 0; i < f->n; i++) {
        struct wal_lost_record *r = &f->records[i];
        const struct wal_locator *e = rguard__wal_index_get(&w->index, r->id.index);
        r->live = r->live && e != NULL && fault_holds(f, e);
        r->needed = r->needed && r->live;
    }
    rguard__wal_fault_narrow(f);
    rguard__wal_fault_text(f);
}

int rguard__wal_mend_in_use(rguard_wal *w)
{
    int rc = 0;
    bool again = !voiding(w);
    while (again && rc == 0) {
        again = false;
        for (size_t i = 0; i < w->damage->faults.n && !again; i++) {
            struct wal_fault *f = &w->damage->faults.v[i];
            const struct wal_segment *g = rguard__wal_segments_find(&w->segments, f->pub.lsn);
            if (f->whole || !f->in_use) {
                continue;
            }
            forget_void(w, f);
            if (g == NULL || g->salt != f->segment.salt) {
                f->whole = again = true;
                rc = finish(w);
            } else if (all_put(f)) {
                again = true;
                rc = complete(w, f);
            }
        }
    }
    return rc;
}
