/* SPDX-License-Identifier: Apache-2.0 */
/* New metadata for a log that has lost its own, and is otherwise whole.
 *
 * Term and vote cannot be found again: whoever goes on with them may vote twice in one term. So
 * this is for a node that becomes a cluster of its own (rguard-recover), with a term above the last
 * record's, where no old vote counts.
 *
 * Invariant: the log is looked at as if the new metadata were there already; only if it is whole
 * then they are written. */
#include "wal/repair/repair.h"

#include <errno.h>
#include <string.h>

/* What the log itself says. The records of the first segment that had been given up are back: they
 * are older. */
static void gather(const struct wal_scan *s, struct wal_meta *m)
{
    *m = (struct wal_meta){.node_id = s->meta.node_id,
                           .generation = s->last.meta_generation + 1,
                           .term = s->last_term,
                           .acked_lsn = s->acked_lsn,
                           .first_segment = s->segments.v[0].sequence,
                           .base_index = s->index.first - 1,
                           .base_lsn = s->index.first > 1 ? s->end : 0};
    memcpy(m->uuid, s->meta.uuid, WAL_UUID);
}

static int look(struct rguard_disk *disk, struct wal_meta *m, struct rguard_wal_report *r)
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
        struct wal_scan again = {.disk = disk, .options = &options, .assumed = m};
        gather(&lost, m);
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
    rc = look(w->disk, &w->meta, &r); /* once more: nobody writes now */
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
    rc = rguard__wal_new(disk, &options, &w, report); /* which closes the disk */
    if (rc != 0) {
        return rc;
    }
    rc = look(disk, &m, &r);
    rguard__wal_report_out(&r, report);
    if (rc == 0 && !dry_run) {
        rc = renew(w, dir);
    }
    rguard__wal_release(w);
    return rc;
}
