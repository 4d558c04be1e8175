/* SPDX-License-Identifier: Apache-2.0 */
/* Repairs a damaged log, one extent after the other.
 *
 *   1. Collect: the missing records of an extent come from a peer. Each is checked against what
 *      has survived of it, and stored in the journal.
 *   2. Rewrite: when none is missing, the batch is rebuilt, written over the damage and read
 *      back (repair_write.c).
 *   3. Finish: when no fault is left, the journal is removed, and a log that was opened damaged
 *      is scanned again. If it is intact, it takes appends.
 *
 * For example, a bit has flipped in record 8, in a batch that holds 7 to 9. A peer's record 8 is
 * put, and has the term, length and CRC that the batch's table gives (1). With 7 and 9 from the
 * disk, the batch comes out with its original header, so it is identical, and is written (2). There
 * was no other damage, and the scan finds a clean log (3).
 *
 * Had the bit flipped in the header, no record would be missing. Such faults need no peer: they
 * start at step 2, after an open or when the scrubber has found them.
 *
 * Invariant: only bytes that are committed in the journal are written over a damaged extent, and
 * only a scan declares a damaged log intact. */
#include "wal/repair/repair.h"
#include "guard/support/testing.h"

#include <raftguard/crc32c.h>
#include <raftguard/failpoint.h>

#include <errno.h>
#include <stdlib.h>
#include <string.h>

/* This result, beside 0 and the errors, means that the scan after a repair has found further
 * damage. */
#define MORE_DAMAGE 1

static int repair_fault(rguard_wal *w, struct wal_fault *f);
static int finish(rguard_wal *w);

static int repair_and_finish(rguard_wal *w, struct wal_fault *f)
{
    int rc = repair_fault(w, f);
    return rc != 0 ? rc : finish(w);
}

/* ---- 1. collect ---- */

/* Returns true if a truncation is queued. The index has already dropped its records, but on disk
 * they are part of the log until it is durable. So no repair may write a batch that leaves them
 * out. */
static bool truncation_queued(const rguard_wal *w)
{
    const struct wal_request *r = w->queue.head;
    while (r != NULL && r->type != WAL_TRUNC && r->type != WAL_RESET) {
        r = r->next;
    }
    return r != NULL;
}

static int collect_record(rguard_wal *w, const struct rguard_wal_record *record, uint64_t prev_term,
                          uint64_t committed, struct wal_fault **complete);

int rguard_wal_repair_put(rguard_wal *w, const struct rguard_wal_record *record, uint64_t prev_term,
                          uint64_t committed)
{
    const int unclaimed = rguard__wal_claim(w);
    if (unclaimed != 0) {
        return unclaimed;
    }
    if (w->poisoned != 0) {
        return RGUARD_EPOISONED;
    }
    if (w->options.read_only) {
        return -EROFS;
    }
    RGUARD_FP_POINT("wal/repair", "a record for a damaged extent has come from a peer");
    int rc = rguard__wal_repair_online(w); /* The record may not be needed any more. */
    if (rc != 0) {
        return rc;
    }
    struct wal_fault *complete;
    rc = collect_record(w, record, prev_term, committed, &complete);
    if (rc != 0 || complete == NULL) {
        return rc;
    }
    if (complete->online && truncation_queued(w)) {
        return 0; /* The next put, or the scrubber, will repair the fault. */
    }
    rc = repair_and_finish(w, complete);
    return rc == MORE_DAMAGE ? rguard__wal_repair_damaged(w) : rc;
}

/* ---- 2. rewrite ---- */

static bool wrong_records(int rc)
{
    return rc == RGUARD_ECHECKSUM || rc == RGUARD_ETOOBIG;
}

static int reject_records(rguard_wal *w, struct wal_fault *f);

static int repair_fault(rguard_wal *w, struct wal_fault *f)
{
    RGUARD_ASSERT(!f->repaired);
    RGUARD_TEST_ASSERT(rguard__wal_has_all_records(f));
    struct wal_patch patches[2] = {{0}};
    int rc = is_strays(f) ? 0 : rguard__wal_build(w, f, patches);
    if (rc == 0) {
        rc = rguard__wal_rewrite(w, f, patches);
    } else if (wrong_records(rc)) {
        int failed = reject_records(w, f);
        rc = failed != 0 ? failed : rc;
    }
    free(patches[0].buf);
    free(patches[1].buf);
    return rc;
}

/* ---- 3. finish ---- */

/* Returns the first unrepaired fault, or NULL. Misdirected batches after the end of the log
 * (strays) come last, because one of them may be the only evidence of the extent that it was meant
 * for. */
static struct wal_fault *first_left(const rguard_wal *w)
{
    struct wal_fault *strays = NULL;
    for (size_t i = 0; i < w->damage->faults.n; i++) {
        struct wal_fault *f = &w->damage->faults.v[i];
        if (f->repaired) {
            continue;
        }
        if (!is_strays(f)) {
            return f;
        }
        strays = f;
    }
    return strays;
}

/* Ends the repair once only misdirected batches after the end of the log are left: zeroes those,
 * removes the journal, and rescans a log that was opened damaged. That replaces the list of faults.
 * While a fault waits for records, it does nothing. */
static int finish(rguard_wal *w)
{
    struct wal_fault *left;
    while ((left = first_left(w)) != NULL) {
        if (!is_strays(left) || !rguard__wal_has_all_records(left)) {
            return 0;
        }
        int rc = repair_fault(w, left);
        if (rc != 0) {
            return rc;
        }
    }
    int rc = rguard__wal_journal_remove(w);
    if (rc != 0 || !w->damaged) {
        rguard__wal_faults_free(&w->damage->faults);
        return rc;
    }
    struct rguard_wal_report report;
    rc = rguard__wal_rescan(w, &report);
    if (rc != 0) {
        return rc;
    }
    return w->damaged ? MORE_DAMAGE : 0;
}

/* ---- faults that need no peer, after an open ---- */

/* A repair may uncover further damage, which starts a new pass over the faults. Passes nest at most
 * this deep, because a device may produce new damage for ever. */
#define PASSES 8

static bool needs_no_peer(const rguard_wal *w, const struct wal_fault *f)
{
    if (f->repaired || is_lost_tail(f)) {
        return false; /* Only a peer can say where a lost tail ends. */
    }
    return rguard__wal_has_all_records(f) && (!is_strays(f) || first_left(w) == f);
}

/* Repairs, in one pass over the list, every fault that has its records. When further damage comes
 * to light, the new list gets a pass of its own first. A fault whose records turn out wrong stays
 * damaged. */
static int repair_ready(rguard_wal *w)
{
    size_t next[PASSES] = {0}; /* For each pass, this is the next fault to look at. */
    for (int pass = 0; pass >= 0 && w->damaged;) {
        if (next[pass] >= w->damage->faults.n) {
            pass--;
            continue;
        }
        struct wal_fault *f = &w->damage->faults.v[next[pass]++];
        int rc = needs_no_peer(w, f) ? repair_and_finish(w, f) : 0;
        if (rc < 0 && !wrong_records(rc)) {
            return rc;
        }
        if (rc == MORE_DAMAGE && pass + 1 < PASSES) {
            next[++pass] = 0;
        }
    }
    return 0;
}

static int reload_records(rguard_wal *w);

int rguard__wal_repair_damaged(rguard_wal *w)
{
    RGUARD_ASSERT(w->damaged && !w->options.read_only);
    int rc = reload_records(w);
    return rc != 0 ? rc : repair_ready(w);
}

int rguard__wal_repair_offered(rguard_wal *w)
{
    if (w->poisoned != 0 || w->options.read_only) {
        return w->poisoned != 0 ? RGUARD_EPOISONED : -EROFS;
    }
    if (w->group_ops != NULL) {
        return w->group_ops->repair_offered(w);
    }
    if (!w->damaged) {
        return rguard__wal_repair_online(w);
    }
    int rc = rguard__wal_repair_runs(w);
    if (rc == 0) {
        rc = finish(w);
    }
    return rc < 0 ? rc : repair_ready(w);
}

/* ---- faults that need no peer, in a log that is in use and is never scanned again ---- */

/* Stops asking for the records of @f that have been truncated or compacted away since the fault was
 * found. */
static void drop_dead_records(const rguard_wal *w, struct wal_fault *f)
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

static bool file_is_gone(const rguard_wal *w, const struct wal_fault *f)
{
    const struct wal_segment *g = rguard__wal_segments_find(&w->segments, f->pub.lsn);
    return g == NULL || g->salt != f->segment.salt;
}

/* Returns the first fault from the scrubber that needs no record any more, or NULL. */
static struct wal_fault *first_ready(const rguard_wal *w)
{
    for (size_t i = 0; i < w->damage->faults.n; i++) {
        struct wal_fault *f = &w->damage->faults.v[i];
        if (f->repaired || !f->online) {
            continue;
        }
        drop_dead_records(w, f);
        if (file_is_gone(w, f) || rguard__wal_has_all_records(f)) {
            return f;
        }
    }
    return NULL;
}

int rguard__wal_repair_online(rguard_wal *w)
{
    struct wal_fault *f;
    while (!truncation_queued(w) && (f = first_ready(w)) != NULL) {
        f->repaired = file_is_gone(w, f);
        int rc = f->repaired ? finish(w) : repair_and_finish(w, f);
        if (rc != 0) {
            return rc;
        }
    }
    return 0;
}

/* ==== collecting records ===================================================================== */

/* If the identity of a damaged record has survived, only the identical record is accepted. If not,
 * the peer's record must be committed, and its term must agree with those of its neighbours.
 *
 * Invariant: a record that is put is in the journal before it counts, so that no crash loses it. A
 * record that is only offered can be fetched again. */

/* ---- checking a peer's record against @r, which is what is left of ours, or NULL ---- */

static int check_record(const struct wal_fault *f, const struct wal_lost_record *r,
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

/* Returns the term of the record before @index, or 0 if it is not known or there is no such
 * record. */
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

/* Applies Raft's consistency check: two logs with the same term at one index are identical up to
 * it. */
static int check_predecessor(const rguard_wal *w, const struct wal_fault *f,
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

/* ---- storing the record ---- */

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
        r->surviving = r->id;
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

/* Adds a record of @len bytes to @f, a lost end of the log whose number of records is unknown.
 * Returns RGUARD_ETOOBIG if the extent has no space for it. */
static int extend_tail(struct wal_fault *f, uint32_t len)
{
    RGUARD_ASSERT(is_lost_tail(f));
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
        if (is_lost_tail(f) && !f->repaired && index >= f->pub.first_index) {
            return f;
        }
    }
    return NULL;
}

/* Checks a peer's record and stores it in the journal. The arguments and errors are those of
 * rguard_wal_repair_put(). Sets *@complete to the record's fault if that now has all its records,
 * and otherwise to NULL. */
static int collect_record(rguard_wal *w, const struct rguard_wal_record *record, uint64_t prev_term,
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
    struct rguard_wal_record received = *record;
    received.crc = rguard_crc32c(0, record->data, record->len);
    int rc = check_record(f, r, &received, committed);
    if (rc != 0) {
        return rc;
    }
    rc = check_predecessor(w, f, r, &received, prev_term);
    if (rc != 0) {
        return rc;
    }
    rc = r != NULL ? keep_durably(w, f, r, &received) : keep_at_tail(w, f, &received);
    if (rc == RGUARD_ETOOBIG) {
        *complete = f; /* This record cannot have been in the tail, nor can any later one. */
        return 0;
    }
    if (rc != 0) {
        return rc;
    }
    bool last = is_lost_tail(f) ? record->index >= committed : rguard__wal_has_all_records(f);
    *complete = last ? f : NULL;
    return 0;
}

int rguard__wal_offer(rguard_wal *w, const struct rguard_wal_record *record, uint64_t prev_term)
{
    if (w->group_ops != NULL) {
        return w->group_ops->offer(w, record, prev_term);
    }
    struct wal_fault *f;
    struct wal_lost_record *r = rguard__wal_fault_find(&w->damage->faults, record->index, &f);
    if (r == NULL || w->options.read_only || record->type > UINT16_MAX || record->data == NULL) {
        return -EINVAL;
    }
    struct rguard_wal_record received = *record;
    received.crc = rguard_crc32c(0, record->data, record->len);
    int rc = check_record(f, r, &received, UINT64_MAX);
    if (rc == 0) {
        rc = check_predecessor(w, f, r, &received, prev_term);
    }
    return rc != 0 ? rc : keep(r, &received);
}

bool rguard__wal_has_all_records(const struct wal_fault *f)
{
    for (size_t i = 0; i < f->n; i++) {
        if (f->records[i].needed && f->records[i].id.data == NULL) {
            return false;
        }
    }
    return !is_beyond_repair(f);
}

/* ---- discarding records ---- */

static void discard_records(struct wal_fault *f, bool known_too)
{
    for (size_t i = 0; i < f->n; i++) {
        if (f->records[i].id.data != NULL && (known_too || !f->records[i].known)) {
            free((void *)(uintptr_t)f->records[i].id.data);
            f->records[i].id = f->records[i].surviving;
        }
    }
    if (is_lost_tail(f)) {
        f->n = 0;
    }
}

/* Discards the records that were accepted for @f on a peer's word and have turned out wrong, so
 * that they are requested again. */
static int reject_records(rguard_wal *w, struct wal_fault *f)
{
    struct wal_journal_item forget = {.kind = WAL_JOURNAL_FORGET, .lsn = f->pub.lsn};
    discard_records(f, false);
    return rguard__wal_journal_append(w, &forget, NULL);
}

/* ---- reloading records from the journal ---- */

/* Returns the entry of @f that @record belongs in, or NULL. A lost tail is extended for it. */
static struct wal_lost_record *entry_for(struct wal_fault *f,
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
    struct wal_lost_record *r = entry_for(f, &record);
    if (r != NULL && check_record(f, r, &record, UINT64_MAX) == 0) {
        /* The record was committed when it was put. */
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

static void reload_item(void *faults, const struct wal_journal_item *item, const uint8_t *data)
{
    struct wal_fault *f = fault_at(faults, item->lsn);
    if (f == NULL) {
        return; /* The item is for an extent that has been repaired, or for other damage. */
    }
    if (item->kind == WAL_JOURNAL_PUT) {
        put_again(f, item, data);
    } else if (item->kind == WAL_JOURNAL_FORGET || item->kind == WAL_JOURNAL_RESOLVED) {
        discard_records(f, true);
    }
}

/* Reloads from the journal the records that were put before the log was opened. */
static int reload_records(rguard_wal *w)
{
    return rguard__wal_journal_read(w->disk, w->meta.uuid, reload_item, &w->damage->faults,
                                    &w->damage->journal);
}
