/* SPDX-License-Identifier: Apache-2.0 */
/* The records that peers bring for a damaged place. Where the identity of a record has survived,
 * only the identical one is taken. Where it has not, the peer has to vouch for it: it is committed,
 * and its term goes with those of its neighbours.
 *
 * Invariant: a record that is put is in the journal before it counts, so that no crash loses it.
 * One that is only offered can be fetched again. */
#include "wal/repair/repair.h"

#include <raftguard/crc32c.h>
#include <raftguard/testing.h>

#include <errno.h>
#include <stdlib.h>
#include <string.h>

/* ---- is it the record that stood there? @r: what is left of that one, or NULL ---- */

static int judge(const struct wal_fault *f, const struct wal_lost_record *r,
                 const struct rguard_wal_record *record, uint64_t committed)
{
    if (is_beyond_repair(f)) {
        return RGUARD_ENOTSUP;
    }
    if (r != NULL && r->known) {
        bool same = record->term == r->id.term && record->type == r->id.type &&
                    record->len == r->id.len && record->crc == r->id.crc;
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
    if (is_lost_tail(f) && f->least_term != 0) {
        return index == f->pub.first_index ? f->least_term : 0;
    }
    const struct wal_locator *loc = rguard__wal_index_get(&w->index, index - 1);
    return loc != NULL ? loc->term : index - 1 == w->base_index ? w->base_term : 0;
}

/* Raft's own check: logs that have the same term at one index are the same up to there. */
static int judge_predecessor(const rguard_wal *w, const struct wal_fault *f,
                             const struct wal_lost_record *r,
                             const struct rguard_wal_record *record, uint64_t prev_term)
{
    uint64_t before = r != NULL && r->known ? 0 : term_before(w, f, record->index);
    if (before == 0 || RGUARD_TEST_OFF("repair_prev")) {
        return 0;
    }
    if (before != prev_term) {
        return RGUARD_ECORRUPT;
    }
    return record->term < before ? RGUARD_ECHECKSUM : 0;
}

/* ---- keeping it ---- */

static int keep(struct wal_lost_record *r, const struct rguard_wal_record *record)
{
    void *copy = malloc(record->len + 1u);
    if (copy == NULL) {
        return -ENOMEM;
    }
    if (record->len > 0) {
        memcpy(copy, record->data, record->len);
    }
    if (r->id.data == NULL) {
        r->left = r->id;
    }
    free((void *)(uintptr_t)r->id.data);
    r->id = *record;
    r->id.data = copy;
    return 0;
}

static int keep_durably(rguard_wal *w, const struct wal_fault *f, struct wal_lost_record *r,
                        const struct rguard_wal_record *record)
{
    struct wal_journal_item put = {.kind = WAL_JOURNAL_PUT,
                                   .type = record->type,
                                   .lsn = f->pub.lsn,
                                   .index = record->index,
                                   .term = record->term,
                                   .data_bytes = record->len};
    int rc = rguard__wal_journal_append(w, &put, record->data);
    return rc != 0 ? rc : keep(r, record);
}

/* Makes a lost tail one record of @len bytes longer. RGUARD_ETOOBIG: its place is too small. */
static int extend_tail(struct wal_fault *f, uint32_t len)
{
    struct wal_lost_record *v = realloc(f->records, (f->n + 1) * sizeof *v);
    if (v == NULL) {
        return -ENOMEM;
    }
    f->records = v;
    f->records[f->n++] = (struct wal_lost_record){.id.len = len, .live = true, .needed = true};
    if (!rguard__wal_all_fit(f)) {
        f->n--;
        return RGUARD_ETOOBIG;
    }
    return 0;
}

static int keep_at_tail(rguard_wal *w, struct wal_fault *f, const struct rguard_wal_record *record)
{
    if (record->index != f->pub.first_index + f->n) {
        return -EINVAL;
    }
    int rc = extend_tail(f, record->len);
    if (rc != 0) {
        return rc;
    }
    rc = keep_durably(w, f, &f->records[f->n - 1], record);
    if (rc != 0) {
        f->n--;
    }
    return rc;
}

static struct wal_fault *find_tail(rguard_wal *w, uint64_t index)
{
    for (size_t i = 0; i < w->damage->faults.n; i++) {
        struct wal_fault *f = &w->damage->faults.v[i];
        if (is_lost_tail(f) && !f->whole && index >= f->pub.first_index) {
            return f;
        }
    }
    return NULL;
}

int rguard__wal_collect(rguard_wal *w, const struct rguard_wal_record *record, uint64_t prev_term,
                        uint64_t committed, struct wal_fault **complete)
{
    if (record->type > UINT16_MAX || (record->len > 0 && record->data == NULL)) {
        return -EINVAL;
    }
    if (record->len > WAL_RECORD_MAX) {
        return RGUARD_ETOOBIG;
    }
    struct wal_fault *f;
    struct wal_lost_record *r = rguard__wal_fault_find(&w->damage->faults, record->index, &f);
    if (r == NULL && (f = find_tail(w, record->index)) == NULL) {
        return -ENOENT;
    }
    struct rguard_wal_record brought = *record;
    brought.crc = rguard_crc32c(0, record->data, record->len);
    int rc = judge(f, r, &brought, committed);
    if (rc != 0) {
        return rc;
    }
    rc = judge_predecessor(w, f, r, &brought, prev_term);
    if (rc != 0) {
        return rc;
    }
    rc = r != NULL ? keep_durably(w, f, r, &brought) : keep_at_tail(w, f, &brought);
    if (rc == RGUARD_ETOOBIG) {
        *complete = f; /* it cannot have stood in the tail, nor can any behind it */
        return 0;
    }
    if (rc != 0) {
        return rc;
    }
    bool last = is_lost_tail(f) ? record->index >= committed : rguard__wal_collected(f);
    *complete = last ? f : NULL;
    return 0;
}

int rguard__wal_offer(rguard_wal *w, const struct rguard_wal_record *record, uint64_t prev_term)
{
    struct wal_fault *f;
    struct wal_lost_record *r = rguard__wal_fault_find(&w->damage->faults, record->index, &f);
    if (r == NULL || w->options.read_only || record->type > UINT16_MAX || record->data == NULL) {
        return -EINVAL;
    }
    struct rguard_wal_record brought = *record;
    brought.crc = rguard_crc32c(0, record->data, record->len);
    int rc = judge(f, r, &brought, UINT64_MAX);
    if (rc == 0) {
        rc = judge_predecessor(w, f, r, &brought, prev_term);
    }
    return rc != 0 ? rc : keep(r, &brought);
}

bool rguard__wal_collected(const struct wal_fault *f)
{
    for (size_t i = 0; i < f->n; i++) {
        if (f->records[i].needed && f->records[i].id.data == NULL) {
            return false;
        }
    }
    return !is_beyond_repair(f);
}

/* ---- letting go ---- */

static void let_go(struct wal_fault *f, bool known_too)
{
    for (size_t i = 0; i < f->n; i++) {
        if (f->records[i].id.data != NULL && (known_too || !f->records[i].known)) {
            free((void *)(uintptr_t)f->records[i].id.data);
            f->records[i].id = f->records[i].left;
        }
    }
    if (is_lost_tail(f)) {
        f->n = 0;
    }
}

int rguard__wal_reject(rguard_wal *w, struct wal_fault *f)
{
    struct wal_journal_item forget = {.kind = WAL_JOURNAL_FORGET, .lsn = f->pub.lsn};
    let_go(f, false);
    return rguard__wal_journal_append(w, &forget, NULL);
}

/* ---- the same again, from the journal ---- */

/* Where @record belongs in @f, or NULL. */
static struct wal_lost_record *place_for(struct wal_fault *f,
                                         const struct rguard_wal_record *record)
{
    for (size_t i = f->n; i-- > 0;) {
        if (f->records[i].id.index == record->index && f->records[i].needed) {
            return &f->records[i];
        }
    }
    bool next = is_lost_tail(f) && record->index == f->pub.first_index + f->n;
    return next && extend_tail(f, record->len) == 0 ? &f->records[f->n - 1] : NULL;
}

static void put_again(struct wal_fault *f, const struct wal_journal_item *put, const uint8_t *data)
{
    const struct rguard_wal_record record = {.index = put->index,
                                             .term = put->term,
                                             .type = put->type,
                                             .len = put->data_bytes,
                                             .crc = rguard_crc32c(0, data, put->data_bytes),
                                             .data = data};
    struct wal_lost_record *r = place_for(f, &record);
    if (r != NULL && judge(f, r, &record, UINT64_MAX) == 0) { /* it was committed then */
        (void)keep(r, &record);
    }
}

static struct wal_fault *fault_at(const struct wal_fault_list *l, uint64_t lsn)
{
    for (size_t i = l->n; i-- > 0;) {
        if (l->v[i].pub.lsn == lsn) {
            return &l->v[i];
        }
    }
    return NULL;
}

static void take_up(void *faults, const struct wal_journal_item *item, const uint8_t *data)
{
    struct wal_fault *f = fault_at(faults, item->lsn);
    if (f == NULL) {
        return; /* whole, or another damage than the one that it was put for */
    }
    if (item->kind == WAL_JOURNAL_PUT) {
        put_again(f, item, data);
    } else if (item->kind == WAL_JOURNAL_FORGET || item->kind == WAL_JOURNAL_RESOLVED) {
        let_go(f, true);
    }
}

int rguard__wal_recollect(rguard_wal *w)
{
    return rguard__wal_journal_read(w->disk, w->meta.uuid, take_up, &w->damage->faults,
                                    &w->damage->journal);
}
