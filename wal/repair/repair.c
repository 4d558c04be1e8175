/* SPDX-License-Identifier: Apache-2.0 */
/* Mending a damaged log, one place after the other.
 *
 *   1. Collect: the records that a place misses come from a peer. Each is judged by what has
 *      survived of it, and kept in the journal (collect.c).
 *   2. Mend: when none is missing, the batch is built again (build.c), written over the damage and
 *      read back (rewrite.c).
 *   3. Finish: when no place is left, the journal goes, and a log that was opened damaged is
 *      scanned again. If it is whole, it takes appends.
 *
 * For example, a bit has flipped in record 8, in a batch that holds 7 to 9. A peer's record 8 is
 * put, and has the term, length and CRC that the table of the batch remembers (1). With 7 and 9
 * from the disk the batch comes out with the header that it had, so it is the same to the bit, and
 * is written (2). There was no other damage, and the scan finds a clean log (3).
 *
 * Had the bit flipped in the header, no record would be missing. Such places wait for nobody: they
 * start at step 2, after an open or when the scrubber has found them.
 *
 * Invariant: nothing is written over a damaged place but bytes that are committed in the journal,
 * and only a scan declares a damaged log whole. */
#include "wal/repair/repair.h"

#include <raftguard/failpoint.h>

#include <errno.h>
#include <stdlib.h>

/* A result beside 0 and errors: the scan has found damage that was hidden behind the mended one. */
#define MORE_DAMAGE 1

static int mend(rguard_wal *w, struct wal_fault *f);
static int finish(rguard_wal *w);

static int mend_and_finish(rguard_wal *w, struct wal_fault *f)
{
    int rc = mend(w, f);
    return rc != 0 ? rc : finish(w);
}

/* ---- 1. collect ---- */

/* The index has already lost the records that such a truncation is going to void; on disk they
 * are part of the log until it is durable, so nothing may be written that leaves them out. */
static bool truncation_queued(const rguard_wal *w)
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
    int rc = rguard__wal_mend_in_use(w); /* the record may not be missed any more */
    if (rc != 0) {
        return rc;
    }
    struct wal_fault *complete;
    rc = rguard__wal_collect(w, record, prev_term, committed, &complete);
    if (rc != 0 || complete == NULL) {
        return rc;
    }
    if (complete->in_use && truncation_queued(w)) {
        return 0; /* the next put, or the scrubber, comes back to it */
    }
    rc = mend_and_finish(w, complete);
    return rc == MORE_DAMAGE ? rguard__wal_mend_damaged(w) : rc;
}

/* ---- 2. mend ---- */

static bool wrong_records(int rc)
{
    return rc == RGUARD_ECHECKSUM || rc == RGUARD_ETOOBIG;
}

static int mend(rguard_wal *w, struct wal_fault *f)
{
    struct wal_patch patches[2] = {{0}};
    int rc = is_strays(f) ? 0 : rguard__wal_build(w, f, patches);
    if (rc == 0) {
        rc = rguard__wal_rewrite(w, f, patches);
    } else if (wrong_records(rc)) {
        int failed = rguard__wal_reject(w, f);
        rc = failed != 0 ? failed : rc;
    }
    free(patches[0].buf);
    free(patches[1].buf);
    return rc;
}

/* ---- 3. finish ---- */

/* The first place that is not whole, or NULL. Strays come last: one of them may be all that is
 * known of the place that it was meant for. */
static struct wal_fault *first_left(const rguard_wal *w)
{
    struct wal_fault *strays = NULL;
    for (size_t i = 0; i < w->damage->faults.n; i++) {
        struct wal_fault *f = &w->damage->faults.v[i];
        if (f->whole) {
            continue;
        }
        if (!is_strays(f)) {
            return f;
        }
        strays = f;
    }
    return strays;
}

/* Does nothing while a place waits for records. Else the list of faults is a new one afterwards. */
static int finish(rguard_wal *w)
{
    struct wal_fault *left;
    while ((left = first_left(w)) != NULL) {
        if (!is_strays(left) || !rguard__wal_collected(left)) {
            return 0;
        }
        int rc = mend(w, left);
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
    rc = rguard__wal_readopt(w, &report);
    if (rc != 0) {
        return rc;
    }
    return w->damaged ? MORE_DAMAGE : 0;
}

/* ---- places that wait for nobody: after an open ---- */

#define PASSES 8 /* under way at once: a device may bring forth new damage for ever */

static bool waits_for_nobody(const rguard_wal *w, const struct wal_fault *f)
{
    if (f->whole || is_lost_tail(f)) {
        return false; /* where a lost tail ends, somebody has to say */
    }
    return rguard__wal_collected(f) && (!is_strays(f) || first_left(w) == f);
}

/* One pass over the list of faults. When more damage comes to light, the new list gets a pass of
 * its own first. A place whose records turn out wrong stays as damaged as it is. */
static int mend_ready(rguard_wal *w)
{
    size_t next[PASSES] = {0}; /* of each pass: the fault whose turn it is */
    for (int pass = 0; pass >= 0 && w->damaged;) {
        if (next[pass] >= w->damage->faults.n) {
            pass--;
            continue;
        }
        struct wal_fault *f = &w->damage->faults.v[next[pass]++];
        int rc = waits_for_nobody(w, f) ? mend_and_finish(w, f) : 0;
        if (rc < 0 && !wrong_records(rc)) {
            return rc;
        }
        if (rc == MORE_DAMAGE && pass + 1 < PASSES) {
            next[++pass] = 0;
        }
    }
    return 0;
}

int rguard__wal_mend_damaged(rguard_wal *w)
{
    int rc = rguard__wal_recollect(w);
    return rc != 0 ? rc : mend_ready(w);
}

int rguard__wal_mend_offered(rguard_wal *w)
{
    if (w->poisoned != 0 || w->options.read_only) {
        return w->poisoned != 0 ? RGUARD_EPOISONED : -EROFS;
    }
    if (!w->damaged) {
        return rguard__wal_mend_in_use(w);
    }
    int rc = rguard__wal_mend_runs(w);
    if (rc == 0) {
        rc = finish(w);
    }
    return rc < 0 ? rc : mend_ready(w);
}

/* ---- ... and in a log that is in use, which is never scanned again ---- */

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

static bool file_is_gone(const rguard_wal *w, const struct wal_fault *f)
{
    const struct wal_segment *g = rguard__wal_segments_find(&w->segments, f->pub.lsn);
    return g == NULL || g->salt != f->segment.salt;
}

/* The first place that misses no record by now, or NULL. */
static struct wal_fault *first_ready(const rguard_wal *w)
{
    for (size_t i = 0; i < w->damage->faults.n; i++) {
        struct wal_fault *f = &w->damage->faults.v[i];
        if (f->whole || !f->in_use) {
            continue;
        }
        forget_void(w, f);
        if (file_is_gone(w, f) || rguard__wal_collected(f)) {
            return f;
        }
    }
    return NULL;
}

int rguard__wal_mend_in_use(rguard_wal *w)
{
    struct wal_fault *f;
    while (!truncation_queued(w) && (f = first_ready(w)) != NULL) {
        f->whole = file_is_gone(w, f);
        int rc = f->whole ? finish(w) : mend_and_finish(w, f);
        if (rc != 0) {
            return rc;
        }
    }
    return 0;
}
