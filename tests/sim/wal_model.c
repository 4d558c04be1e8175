/* SPDX-License-Identifier: Apache-2.0 */
/* This file is the model of a log. It reads the headers of what is written, because they show how
 * the records were divided into batches. The oracle then checks that recovery finds them again. */
#include "wal_model.h"

#include "guard/support/testing.h"

#include <raftguard/crc32c.h>

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

void model_init(struct model *m)
{
    memset(m, 0, sizeof *m);
    m->term = 1;
    m->metas.n = 1; /* A new log has one generation of metadata, without term or vote. */
    m->metas.v[0].durable = 2;
    m->metas.v[0].meta.generation = 1;
}

const struct model_log *model_log(const struct model *m, uint32_t k)
{
    static const struct model_log empty;
    return k == 0 ? &empty : &m->batches[k - 1].after;
}

bool model_same(const struct model *m, uint32_t j, uint32_t k)
{
    const struct model_log *x = model_log(m, j), *y = model_log(m, k);
    bool same = x->base == y->base && x->last == y->last;
    for (uint64_t i = x->base + 1; i <= x->last && same; i++) {
        same = x->serial[i] == y->serial[i];
    }
    return same;
}

static bool present(const struct model_batch *b, const rguard_wal *w)
{
    return (w->last.lsn == b->lsn && w->last.type == b->type) || w->last.prev_lsn == b->lsn;
}

static void adopt_meta(struct model *m, const struct wal_meta *meta, uint32_t n);

void model_adopt(struct model *m, uint32_t k, const rguard_wal *w)
{
    /* The loss of a MARK or CLOSE in flight makes no difference to the records. */
    if (k > m->durable && model_same(m, k, k - 1) && !present(&m->batches[k - 1], w)) {
        k--;
    }
    /* The batches that recovery has written after state k do not change that state. */
    uint32_t n = k, records = k == 0 ? 0 : m->batches[k - 1].records;
    for (uint32_t i = k; i < m->n_batches; i++) {
        /* An earlier recovery may have been interrupted, and its batch lost or overwritten. */
        bool again = i + 1 < m->n_batches && m->batches[i + 1].lsn == m->batches[i].lsn;
        if (m->batches[i].records == UINT32_MAX && present(&m->batches[i], w) && !again) {
            m->batches[n] = m->batches[i];
            m->batches[n].after = *model_log(m, k);
            m->batches[n++].records = records;
        }
    }
    m->n_batches = m->durable = m->acked = n;
    m->n_records = m->written_records = m->acked_records = records;
    adopt_meta(m, &w->meta, n);
    m->recovering = false;
}

static void adopt_meta(struct model *m, const struct wal_meta *meta, uint32_t n)
{
    uint32_t i = m->metas.n;
    while (i > 0 && m->metas.v[i - 1].meta.generation != meta->generation) {
        i--;
    }
    if (i == 0) { /* Recovery has written this generation while the model was not observing. */
        RGUARD_ASSERT(m->metas.n < MODEL_METAS);
        i = ++m->metas.n;
        m->metas.v[i - 1] = (struct model_meta){*meta, 2, 0};
    }
    m->metas.n = i;
    m->metas.acked = i - 1;
    m->metas.v[i - 1].acked = m->metas.v[i - 1].acked < n ? m->metas.v[i - 1].acked : n;
}

static void break_(struct model *m, const char *what)
{
    if (m->broken[0] == '\0') {
        (void)snprintf(m->broken, sizeof m->broken, "%s", what);
    }
}

/* ---- what is written ---- */

static void batch_started(struct model *m, const struct sim_event *e,
                          const struct wal_batch_header *h)
{
    RGUARD_ASSERT(m->n_batches < MODEL_BATCHES);
    struct model_batch *b = &m->batches[m->n_batches];
    memset(b, 0, sizeof *b);
    (void)snprintf(b->file, sizeof b->file, "%s", e->file);
    b->offset = e->offset;
    b->lsn = h->lsn;
    b->length = h->length;
    b->type = h->type;
    b->first = h->first_index;
    b->last = h->last_index;
    b->after = *model_log(m, m->n_batches);
    m->n_batches++;
    b->records = m->written_records;
    if (m->recovering) {
        b->records = UINT32_MAX; /* This marks a batch of recovery for model_adopt(). */
        return;
    }
    if (h->type == WAL_DATA) {
        for (uint64_t i = h->first_index; i <= h->last_index; i++) {
            uint32_t serial = m->written_records++;
            if (serial >= m->n_records || m->records[serial].index != i) {
                break_(m, "a batch holds a record that was not appended");
                return;
            }
            m->records[serial].batch = m->n_batches;
            b->after.serial[i] = (uint16_t)serial;
        }
        b->after.last = h->last_index;
    } else if (h->type == WAL_TRUNC) {
        b->after.last = h->arg_index - 1;
    } else if (h->type == WAL_RESET) {
        b->after.base = b->after.last = h->arg_index;
        b->after.base_term = h->arg_term;
    }
    b->records = m->written_records;
}

static void meta_started(struct model *m, const struct wal_meta *meta)
{
    struct model_metas *all = &m->metas;
    if (all->v[all->n - 1].meta.generation == meta->generation) {
        return; /* This is the second copy of the same generation. */
    }
    RGUARD_ASSERT(all->n < MODEL_METAS);
    all->v[all->n++] = (struct model_meta){*meta, 0, meta->clean != 0 ? m->durable : m->acked};
}

static void mark_written(struct model *m, const struct sim_event *e)
{
    struct wal_high_water_mark mark;
    memcpy(&mark, e->buf, sizeof mark);
    uint32_t covered = 0;
    while (covered < m->durable && m->batches[covered].lsn < mark.lsn) {
        covered++;
    }
    const struct model_batch *last = covered > 0 ? &m->batches[covered - 1] : NULL;
    if (!m->recovering && (last == NULL || mark.lsn > last->lsn + last->length)) {
        break_(m, "the high-water mark is above what is durable");
    }
}

void model_event(struct model *m, const struct sim_event *e)
{
    struct wal_batch_header h;
    struct wal_meta meta;
    if (e->op != SIM_WRITE) {
        return;
    }
    if (strcmp(e->file, "meta") == 0 && e->offset >= WAL_META_BYTES) {
        mark_written(m, e);
    } else if (strcmp(e->file, "meta") == 0) {
        memcpy(&meta, e->buf, sizeof meta);
        if (!e->done) {
            meta_started(m, &meta);
        } else if (e->status == 0 && ++m->metas.v[m->metas.n - 1].durable == 2) {
            m->metas.acked = m->metas.n - 1;
        }
    } else if (rguard__wal_segment_parse(e->file) != 0 && e->offset > 0) {
        memcpy(&h, e->buf, sizeof h);
        if (h.magic != WAL_BATCH_MAGIC) {
            return; /* This is a copy of the segment's header. */
        }
        if (!e->done) {
            batch_started(m, e, &h);
        } else if (e->status == 0) {
            m->durable = m->n_batches;
        }
    }
}

void model_reuse(struct model *m, const struct sim_disk *disk, const struct sim_event *e)
{
    struct wal_segment_header h;
    size_t size;
    if (e->op != SIM_WRITE || e->done || e->offset != 0 ||
        rguard__wal_segment_check(e->buf, &h) != WAL_HEADER_OK || h.version != WAL_REUSED ||
        h.sequence == rguard__wal_segment_parse(e->file)) {
        return;
    }
    const uint8_t *data = sim_file(disk, e->file, &size);
    struct model_reused *r = &m->reused[m->n_reused++ % MODEL_REUSED];
    RGUARD_ASSERT(data != NULL && size <= sizeof r->stale);
    r->header = h;
    memcpy(r->stale, data, size);
}

const uint8_t *model_stale(const struct model *m, const uint8_t *file, size_t size)
{
    for (uint32_t i = m->n_reused; i-- > 0 && i + MODEL_REUSED >= m->n_reused;) {
        const struct model_reused *r = &m->reused[i % MODEL_REUSED];
        if (size == r->header.bytes && memcmp(file, &r->header, sizeof r->header) == 0) {
            return r->stale;
        }
    }
    return NULL;
}

/* ---- what is promised ---- */

void model_contents(const struct model *m, uint32_t serial, uint8_t *buf)
{
    const struct model_record *r = &m->records[serial];
    if (serial % 7 == 3) {
        memset(buf, 0, r->len); /* Some records are all zeros, like unwritten space. */
        return;
    }
    if (serial % 7 == 5) {
        memset(buf, 'x', r->len); /* Some sectors are the same as the stale ones below them. */
        return;
    }
    uint64_t state = sim_fork(r->index, serial ^ r->term << 32);
    for (uint32_t i = 0; i < r->len; i += 8) {
        uint64_t x = sim_random(&state);
        memcpy(buf + i, &x, r->len - i < 8 ? r->len - i : 8);
    }
}

uint32_t model_record(struct model *m, uint64_t index, uint32_t len)
{
    RGUARD_ASSERT(m->n_records < MODEL_RECORDS && index < MODEL_INDEXES);
    uint32_t serial = m->n_records++;
    m->records[serial] = (struct model_record){index, m->term, 1 + serial % 3, len, 0, 0};
    return serial;
}

void model_ack(struct model *m, uint32_t serial)
{
    if (serial + 1 <= m->acked_records) {
        break_(m, "an append was acknowledged twice or out of order");
    }
    m->acked_records = serial + 1;
    uint32_t batch = m->records[serial].batch;
    m->acked = batch > m->acked ? batch : m->acked;
}

void model_ack_all(struct model *m)
{
    m->acked = m->n_batches;
}

static bool is_filler(const struct model_batch *b)
{
    return b->type == WAL_MARK || b->type == WAL_CLOSE;
}

static uint32_t last_change(const struct model *m)
{
    uint32_t k = m->acked < m->durable ? m->acked : m->durable;
    while (k > 0 && is_filler(&m->batches[k - 1])) {
        k--;
    }
    return k;
}

void model_idle(struct model *m)
{
    m->marked = last_change(m);
}

uint32_t model_high_water(const struct model *m)
{
    const uint32_t last = last_change(m);
    const char *file = last > 0 ? m->batches[last - 1].file : "";
    const uint64_t first_segment = m->metas.v[m->metas.n - 1].meta.first_segment;
    if (rguard__wal_segment_parse(file) <= (first_segment > 1 ? first_segment : 1)) {
        return m->marked;
    }
    uint32_t k = 1;
    while (strcmp(m->batches[k - 1].file, file) != 0) {
        k++;
    }
    return k > m->marked ? k : m->marked;
}

uint32_t model_floor(const struct model *m)
{
    if (m->acked_records > 0 && m->records[m->acked_records - 1].batch == 0) {
        /* No state has a record that was acknowledged before it was written. */
        return m->n_batches + 1;
    }
    return m->acked;
}

/* ---- what is there ---- */

/* Returns true if the log matches state @k in everything but the records' contents. */
static bool same_shape(const struct model *m, rguard_wal *w, uint32_t k)
{
    const struct model_log *log = model_log(m, k);
    uint64_t base = w->base_index;
    if (rguard_wal_last_index(w) != log->last || base < log->base || base > log->last ||
        rguard_wal_first_index(w) != (log->last > base ? base + 1 : 0)) {
        return false;
    }
    for (uint64_t i = base + 1; i <= log->last; i++) {
        const struct model_record *want = &m->records[log->serial[i]];
        struct rguard_wal_record got;
        if (rguard_wal_stat(w, i, &got) != 0 || got.term != want->term || got.type != want->type ||
            got.len != want->len || (want->crc != 0 && got.crc != want->crc)) {
            return false;
        }
    }
    return true;
}

static int same_contents(const struct model *m, rguard_wal *w, uint32_t k, char *why, size_t len)
{
    const struct model_log *log = model_log(m, k);
    static thread_local uint8_t want[65536], got[65536];
    for (uint64_t i = w->base_index + 1; i <= log->last; i++) {
        uint32_t serial = log->serial[i];
        struct rguard_wal_record r;
        int rc = rguard_wal_read(w, i, &r, got, sizeof got);
        if (rc != 0) {
            (void)snprintf(why, len, "record %" PRIu64 " cannot be read: %s", i,
                           rguard_strerror(rc));
            return -1;
        }
        model_contents(m, serial, want);
        if (memcmp(want, got, r.len) != 0) {
            (void)snprintf(why, len, "record %" PRIu64 " has other contents than were appended", i);
            return -1;
        }
    }
    return 0;
}

int model_find(const struct model *m, rguard_wal *w, uint32_t low, char *why, size_t why_len)
{
    for (uint32_t k = m->n_batches + 1; k-- > low;) {
        bool recovery = k > 0 && m->batches[k - 1].records == UINT32_MAX;
        if (!recovery && same_shape(m, w, k)) {
            return same_contents(m, w, k, why, why_len) == 0 ? (int)k : -1;
        }
    }
    (void)snprintf(
        why, why_len,
        "records %" PRIu64 " to %" PRIu64 " (base %" PRIu64 ") are not the log after batch %u..%u",
        rguard_wal_first_index(w), rguard_wal_last_index(w), w->base_index, low, m->n_batches);
    return -1;
}

bool model_vote_ok(const struct model *m, const rguard_wal *w, uint32_t from)
{
    uint64_t term, vote;
    rguard_wal_meta_get(w, &term, &vote);
    for (uint32_t i = from; i < m->metas.n; i++) {
        if (m->metas.v[i].meta.term == term && m->metas.v[i].meta.vote == vote) {
            return true;
        }
    }
    return false;
}

void model_print(const struct model *m)
{
    for (uint32_t i = 0; i < m->n_batches; i++) {
        const struct model_batch *b = &m->batches[i];
        printf("  batch %-3u %s +%-6" PRIu64 " %6u bytes  %-5s", i + 1, b->file, b->offset,
               b->length, rguard__wal_type_name(b->type));
        if (b->type == WAL_DATA) {
            printf("  records %" PRIu64 "..%" PRIu64, b->first, b->last);
        }
        printf("  -> %" PRIu64 "..%" PRIu64 "%s\n", b->after.base + 1, b->after.last,
               i < m->acked     ? ""
               : i < m->durable ? "  not acknowledged"
                                : "  in flight");
    }
    for (uint32_t i = m->metas.n > 4 ? m->metas.n - 4 : 0; i < m->metas.n; i++) {
        const struct wal_meta *meta = &m->metas.v[i].meta;
        printf("  meta generation %" PRIu64 ": term %" PRIu64 " vote %" PRIu64 " base %" PRIu64
               "%s%s\n",
               meta->generation, meta->term, meta->vote, meta->base_index,
               meta->clean != 0 ? " clean" : "", i <= m->metas.acked ? "" : "  not acknowledged");
    }
}
