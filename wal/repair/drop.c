/* SPDX-License-Identifier: Apache-2.0 */
/* Remedies that need no peer: dropping the tail, dropping what a snapshot covers, and new metadata.
 *
 * Dropping the tail cuts the log before its first damage. Invariant: before a byte is dropped, a
 * copy of it is durable in "quarantine-<lsn>", and the metadata allows the log to end at the cut.
 * Files are removed last to first, so that a crash leaves no gap, and then the rest is zeroed after
 * the cut. Until all of that is done, the log is either as damaged as it was, or cut. */
#include "guard/support/testing.h"
#include "wal/disk/data_dir.h"
#include "wal/repair/repair.h"

#include <errno.h>
#include <stdio.h>
#include <string.h>

/* ---- what a cut would cost ---- */

/* Returns true if a lost tail of unknown length follows the known records. */
static bool more_than_known(const struct wal_scan *s)
{
    for (size_t i = 0; i < s->faults.n; i++) {
        if (is_lost_tail(&s->faults.v[i])) {
            return true;
        }
    }
    return false;
}

/* Says in the report @r which records the cut would drop, and which it would leave. */
static void report_cut(const struct wal_scan *s, const struct wal_cut *cut,
                       struct rguard_wal_report *r)
{
    uint64_t last = s->last_index > r->damage_last_index ? s->last_index : r->damage_last_index;
    uint64_t left = cut->last_index > s->base_index ? cut->last_index : s->base_index;
    if (r->verdict == RGUARD_WAL_TORN_TAIL && last < left + s->gap_records) {
        last = left + s->gap_records;
    }
    r->dropped_records = last > left ? last - left : 0;
    bool more = more_than_known(s);
    r->damage_first_index = r->dropped_records > 0 || more ? left + 1 : 0;
    r->damage_last_index = r->dropped_records > 0 && !more ? last : 0;
    r->last_index = left;
    r->last_term = cut->last_index == left ? cut->last_term : s->base_term;
    r->first_index = r->first_index <= left ? r->first_index : 0;
    char where[sizeof r->message];
    (void)snprintf(where, sizeof where, "%s", r->message);
    /* The verdict's advice is for a log that stays as it is. */
    char *advice = strstr(where, "; nothing was changed");
    if (advice != NULL) {
        *advice = '\0';
    }
    if (r->damage_first_index != 0) {
        char range[64];
        rguard__wal_range(r->damage_first_index, r->damage_last_index, range, sizeof range);
        (void)snprintf(r->message, sizeof r->message, "a cut drops %s: %.160s", range, where);
    } else {
        (void)snprintf(r->message, sizeof r->message, "a cut drops no record that is known: %.180s",
                       where);
    }
}

/* Returns true if the intact prefix that would be left holds the last compacted record (the base)
 * itself, or ends in that record's term. */
static bool follows_base(const struct wal_scan *s)
{
    return s->cut.last_term == s->base_term ||
           (s->cut.has_meta_base && s->base_lsn == s->meta.base_lsn);
}

/* Returns true if the cut could revive truncated records. That is so when the base is later than
 * the cut and a truncation may lie between them: records of another history would then follow a
 * base that they do not belong to. Truncating them again takes a write after the cut, and a crash
 * may come between the two. */
static bool may_revive(const struct wal_scan *s)
{
    const struct wal_cut *cut = &s->cut;
    if (cut->last_index <= s->base_index || cut->end >= s->base_lsn || follows_base(s)) {
        return false;
    }
    return s->last.cut_lsn >= cut->end || s->last.type == WAL_RESET || s->end <= s->base_lsn;
}

/* Returns 0 if the log may be cut or needs no cut, and otherwise the error that forbids it. */
static int may_cut(const struct wal_scan *s, bool accept, struct rguard_wal_report *r)
{
    int rc = rguard__wal_scan_result(s);
    if (s->error == 0 && s->empty) {
        return rguard__wal_report_no_log(r);
    }
    bool first_gone = s->segments.n == 0 || (s->cut.end == 0 && s->meta.first_segment != 0 &&
                                             s->segments.v[0].sequence != s->meta.first_segment);
    if (rc != 0 && (s->error != 0 || s->aborted || first_gone ||
                    (s->conditions & (WAL_C_META | WAL_C_STALE_META)) != 0)) {
        return rc; /* No cut would help. */
    }
    if (s->conditions == 0 || r->verdict == RGUARD_WAL_CLEAN_END) {
        return 0;
    }
    if (may_revive(s)) {
        char range[64];
        rguard__wal_range(s->base_index + 1, s->cut.last_index, range, sizeof range);
        (void)snprintf(r->message, sizeof r->message,
                       "a cut would bring back %s, which a snapshot may have made void", range);
        return RGUARD_ECORRUPT;
    }
    report_cut(s, &s->cut, r);
    bool acked = r->verdict == RGUARD_WAL_CORRUPT || r->verdict == RGUARD_WAL_UNREADABLE;
    return acked && !accept ? RGUARD_EREFUSED : 0;
}

/* ---- the cut ---- */

/* Points *@v at the numbers of the segment files after the cut, with good headers or not, and
 * returns their count. */
static size_t files_after_cut(const struct wal_scan *s, const struct wal_cut *cut,
                              const uint64_t **v)
{
    size_t i = 0;
    while (i < s->n_sequences && s->sequences[i] <= cut->segment) {
        i++;
    }
    *v = s->sequences + i;
    return s->n_sequences - i;
}

/* Who asks for a cut: a re-sync gets the records back from a leader, and an operator gives them up. */
enum asker { RESYNC, OPERATOR };

/* Writes metadata that allows the log to end at the cut. If the dropped records may have been
 * @acked, it also marks the node as a recovering member. */
static int allow_cut(rguard_wal *w, const struct wal_cut *cut, enum asker asker, bool acked)
{
    struct wal_meta next = w->meta;
    next.clean = 0;
    /* Only an operator takes back what is known to be committed. */
    if (asker == OPERATOR && next.commit.index > cut->last_index) {
        next.commit = (struct rguard_commit_mark){};
    }
    if (acked && next.node_id != 0) {
        rguard__wal_random(w, &next.returning, sizeof next.returning);
        next.returning |= 1;
        /* Without a cluster id it is not known whether there were other members, so assume it. */
        next.company |= next.cluster == 0;
    }
    next.base_lsn = next.base_lsn > cut->end ? cut->end : next.base_lsn;
    w->acked_lsn = cut->end;
    return rguard__wal_meta_write(w, &next);
}

static int drop(rguard_wal *w, struct wal_scan *s, enum asker asker, bool acked)
{
    RGUARD_ASSERT(!w->options.read_only);
    RGUARD_TEST_ASSERT(s->cut.known && s->cut.k < s->segments.n);
    struct wal_cut cut = s->cut;
    const struct wal_segment segment = s->segments.v[cut.k];
    const uint64_t *files;
    size_t n = files_after_cut(s, &cut, &files);
    if (cut.end == 0) {
        cut.end = segment.first_lsn + WAL_FIRST_BATCH; /* No batch is left. */
    }
    int rc = rguard__wal_adopt_damaged(w, s);
    if (rc != 0) {
        return rc;
    }
    const char *copy = asker == RESYNC ? RGUARD_PREFIX_QUARANTINE_TAIL : RGUARD_PREFIX_QUARANTINE;
    rc = rguard__wal_quarantine(w, copy, &segment, cut.end, files, n);
    if (rc != 0) {
        return rc;
    }
    rc = rguard__wal_journal_remove(w); /* No record is going to be put back. */
    if (rc != 0) {
        return rc;
    }
    rc = allow_cut(w, &cut, asker, acked);
    if (rc != 0) {
        return rc;
    }
    while (n > 0) {
        rc = rguard__wal_segment_unlink(w->disk, files[--n]);
        if (rc != 0) {
            return rc;
        }
        rc = w->disk->ops->sync_dir(w->disk);
        if (rc != 0) {
            return rc;
        }
    }
    return rguard__wal_segment_wipe(w->disk, &segment, cut.end);
}

/* Writes a TRUNC batch at the cut, to record it. If a snapshot covers more than is left, it writes
 * a RESET, so that the log continues after the snapshot. */
static int record_cut(rguard_wal *w, uint64_t left, uint64_t base_index, uint64_t base_term)
{
    int rc = left < base_index ? rguard__wal_control(w, WAL_RESET, base_index, base_term)
                               : rguard__wal_control(w, WAL_TRUNC, left + 1, 0);
    if (rc == 0 && rguard_wal_flush(w) != 0) {
        rc = w->poisoned != 0 ? w->poisoned : RGUARD_EPOISONED;
    }
    return rc;
}

static int cut_here(rguard_wal *w, struct wal_scan *s, enum asker asker,
                    struct rguard_wal_report *r)
{
    struct rguard_wal_report again;
    rguard__remove_temp_files(w->disk); /* The copy needs disk space. */
    int rc = drop(w, s, asker, r->verdict != RGUARD_WAL_TORN_TAIL);
    if (rc != 0) {
        goto explain;
    }
    rc = rguard__wal_rescan(w, &again);
    if (rc == 0 && w->damaged) {
        rc = RGUARD_ECORRUPT; /* A write of the cut was lost, or has hit what was to stay. */
    }
    if (rc != 0 && again.message[0] != '\0') {
        memcpy(r->message, again.message, sizeof r->message);
        return rc;
    }
    if (rc != 0) {
        goto explain;
    }
    rc = record_cut(w, s->cut.last_index, s->base_index, s->base_term);
    if (rc != 0) {
        goto explain;
    }
    return 0;

explain:
    (void)snprintf(r->message, sizeof r->message, "cannot cut the log: %s", rguard_strerror(rc));
    return rc;
}

static int drop_tail(struct rguard_disk *disk, const struct rguard_wal_options *options,
                     enum asker asker, bool accept, struct rguard_wal_report *report)
{
    struct rguard_wal_report r;
    rguard_wal *w;
    int rc = rguard__wal_new(disk, options, &w, report);
    if (rc != 0) {
        return rc;
    }
    struct wal_scan s = {.disk = disk, .options = &w->options};
    rguard__wal_scan_stable(&s, &r);
    rc = may_cut(&s, accept, &r);
    bool cuts = rc == 0 && r.verdict != RGUARD_WAL_CLEAN_END && !w->options.read_only;
    if (cuts) {
        rc = cut_here(w, &s, asker, &r);
    }
    rguard__wal_scan_free(&s);
    rguard__wal_report_out(&r, report);
    if (cuts && rc == 0) {
        return rguard_wal_close(w);
    }
    rguard__wal_release(w);
    return rc;
}

int rguard__wal_drop_tail_disk(struct rguard_disk *disk, const struct rguard_wal_options *options,
                               bool accept, struct rguard_wal_report *report)
{
    return drop_tail(disk, options, OPERATOR, accept, report);
}

int rguard__wal_give_up_tail(struct rguard_disk *disk, const struct rguard_wal_options *options)
{
    return drop_tail(disk, options, RESYNC, true, NULL);
}

int rguard_wal_drop_tail(const char *dir, bool accept_data_loss, bool dry_run,
                         struct rguard_wal_report *report)
{
    const struct rguard_wal_options options = {.size = sizeof options, .read_only = dry_run};
    struct rguard_disk *disk;
    struct wal_lock *lock = NULL;
    bool empty;
    if (!rguard__wal_report_usable(report)) {
        return -EINVAL;
    }
    int rc = rguard__disk_open(dir, "sync", &disk);
    if (rc != 0) {
        return rguard__wal_explain(report, rc, dir);
    }
    if (!dry_run && !rguard__wal_foreign(disk, &empty) && !empty) {
        rc = rguard__wal_take_lock(dir, &lock);
        if (rc != 0) {
            disk->ops->destroy(disk);
            return rguard__wal_explain(report, rc, dir);
        }
    }
    rc = rguard__wal_drop_tail_disk(disk, &options, accept_data_loss, report);
    rguard__wal_drop_lock(lock);
    return rc;
}

/* ==== dropping what a snapshot covers ======================================================== */

/* Damage among records that a snapshot covers is no loss: the log drops them, and is intact.
 *
 * Invariant: nothing is written unless the snapshot covers every missing record. The new base
 * becomes durable first. From then on those records are not needed, and after a crash any open
 * finishes the repair. */

static bool covers(const rguard_wal *w, uint64_t index)
{
    for (size_t i = 0; i < w->damage->faults.n; i++) {
        const struct wal_fault *f = &w->damage->faults.v[i];
        if (f->pub.first_index != 0 && (f->tail || f->pub.last_index > index)) {
            return false;
        }
    }
    return true;
}

int rguard_wal_cover(rguard_wal *w, uint64_t index, uint64_t term)
{
    if (w->group_ops != NULL) {
        return w->group_ops->cover(w, index, term);
    }
    const int unclaimed = rguard__wal_claim(w);
    if (unclaimed != 0) {
        return unclaimed;
    }
    if (!w->damaged || w->poisoned != 0) {
        return RGUARD_ESTATE;
    }
    const struct wal_locator *at = rguard__wal_index_get(&w->index, index);
    if (at == NULL || (at->term != 0 && at->term != term)) {
        return -EINVAL;
    }
    if (!covers(w, index)) {
        return RGUARD_ECORRUPT;
    }
    if (w->options.read_only) {
        return -EROFS;
    }
    struct wal_meta next = w->meta;
    next.base_index = index;
    next.base_term = term;
    next.base_lsn = w->end;
    const struct wal_locator *first = rguard__wal_index_get(&w->index, index + 1);
    const struct wal_segment *s =
        first != NULL ? rguard__wal_segments_find(&w->segments, first->lsn) : NULL;
    uint64_t keep = s != NULL ? s->sequence : w->last.lsn != 0 ? w->last.segment : 0;
    if (keep > next.first_segment) {
        next.first_segment = keep; /* An earlier file may be damaged beyond repair. */
    }
    struct rguard_wal_report r;
    int rc = rguard__wal_meta_write(w, &next);
    if (rc != 0) {
        return rc;
    }
    rc = rguard__wal_rescan(w, &r);
    if (rc != 0 || !w->damaged) {
        return rc;
    }
    rc = rguard__wal_repair_damaged(w);
    if (rc != 0) {
        return rc;
    }
    return w->damaged ? RGUARD_ECORRUPT : 0;
}

/* ==== new metadata =========================================================================== */

/* A log that has lost its metadata, and is otherwise intact, can get new metadata.
 *
 * Term and vote cannot be reconstructed, so a node that stays in its cluster might vote twice in
 * one term. This is therefore for a node that becomes a cluster of its own (rguard-recover), with a
 * term above the last record's, in which no old vote counts.
 *
 * Invariant: the log is first scanned as if it had the new metadata, which is written only if the
 * log is then intact. */

/* Derives metadata from the segments. Records in the first segment that had been compacted away are
 * part of the log again; they are older than the rest. */
static void derive_meta(const struct wal_scan *s, struct wal_meta *m)
{
    RGUARD_ASSERT(s->segments.n > 0);
    *m = (struct wal_meta){.node_id = s->meta.node_id,
                           .generation = s->last.meta_generation + 1,
                           .term = s->last_term,
                           .acked_lsn = s->acked_lsn,
                           .first_segment = s->segments.v[0].sequence,
                           .base_index = s->index.first - 1,
                           .base_lsn = s->index.first > 1 ? s->end : 0};
    memcpy(m->uuid, s->meta.uuid, WAL_UUID);
}

static int scan_for_renewal(struct rguard_disk *disk, struct wal_meta *m,
                            struct rguard_wal_report *r)
{
    const struct rguard_wal_options options = {.size = sizeof options, .read_only = true};
    struct wal_scan lost = {.disk = disk, .options = &options};
    rguard__wal_scan(&lost);
    rguard__wal_report(&lost, r);
    int rc = rguard__wal_scan_result(&lost);
    if (rc == 0) {
        rc = RGUARD_ESTATE;
    } else if ((lost.conditions & (WAL_C_META | WAL_C_STALE_META)) != 0 &&
               rguard__wal_readable(&lost) && lost.segments.n > 0) {
        struct wal_scan again = {.disk = disk, .options = &options, .meta_override = m};
        derive_meta(&lost, m);
        rguard__wal_scan(&again);
        rguard__wal_report(&again, r);
        rc = rguard__wal_scan_result(&again);
        rguard__wal_scan_free(&again);
    }
    rguard__wal_scan_free(&lost);
    return rc;
}

static int renew(rguard_wal *w, const char *dir)
{
    struct rguard_wal_report r;
    int rc = rguard__wal_take_lock(dir, &w->lock);
    if (rc != 0) {
        return rc;
    }
    rc = scan_for_renewal(w->disk, &w->meta, &r); /* The scan is repeated under the lock. */
    if (rc != 0) {
        return rc;
    }
    return rguard__wal_meta_create(w);
}

int rguard_wal_renew_meta(const char *dir, bool dry_run, struct rguard_wal_report *report)
{
    const struct rguard_wal_options options = {.size = sizeof options};
    struct rguard_wal_report r = {.size = sizeof r};
    struct rguard_disk *disk;
    struct wal_meta m;
    rguard_wal *w;
    if (!rguard__wal_report_usable(report)) {
        return -EINVAL;
    }
    int rc = rguard__disk_open(dir, "sync", &disk);
    if (rc != 0) {
        return rguard__wal_explain(report, rc, dir);
    }
    rc = rguard__wal_new(disk, &options, &w, report); /* The handle now owns the disk. */
    if (rc != 0) {
        return rc;
    }
    rc = scan_for_renewal(disk, &m, &r);
    rguard__wal_report_out(&r, report);
    if (rc == 0 && !dry_run) {
        rc = renew(w, dir);
    }
    rguard__wal_release(w);
    return rc;
}
