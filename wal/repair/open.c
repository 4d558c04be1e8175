/* SPDX-License-Identifier: Apache-2.0 */
/* Opens a log: takes the lock, lets recovery scan, and then refuses the log, creates it or adopts
 * it. A damaged log may be adopted with its faults, and those that need no peer are repaired.
 *
 * Invariant: until the verdict is known, nothing is written but a repair that was committed, and an
 * empty `lock` file in a directory that is empty or ours. */
#include "wal/repair/repair.h"

#include "failpoints/control/env.h"
#include "guard/support/environment.h"
#include "guard/support/words.h"
#include "wal/disk/data_dir.h"
#include "wal/repair/member.h"

#include <raftguard/crc32c.h>

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

/* Returns 0 if the scanned log may be opened with these options, or else the error with which it is
 * refused. */
static int admit(const struct wal_scan *s, struct rguard_wal_report *r)
{
    const struct rguard_wal_options *o = s->options;
    int rc = rguard__wal_scan_result(s);
    if (rc == 0) {
        return s->empty && o->read_only ? rguard__wal_report_no_log(r) : 0;
    }
    bool usable = rguard__wal_openable(s) || (o->read_only && rguard__wal_readable(s));
    return o->open_damaged && usable ? 0 : rc;
}

static int adopt_and_repair(rguard_wal *w, struct wal_scan *s)
{
    w->damage->unrepairable = !rguard__wal_openable(s);
    int rc = rguard__wal_adopt_damaged(w, s);
    w->damage->at_open = w->damage->faults.n;
    if (rc != 0 || w->options.read_only) {
        return rc;
    }
    return rguard__wal_repair_damaged(w);
}

static int take_over(rguard_wal *w, struct wal_scan *s, struct rguard_wal_report *r)
{
    int rc = admit(s, r);
    if (rc != 0) {
        return rc;
    }
    if (!w->options.read_only) {
        rguard__remove_temp_files(w->disk); /* They may hold disk space that is needed now. */
    }
    if (rguard__wal_scan_result(s) != 0) {
        rc = adopt_and_repair(w, s);
    } else if (s->empty) {
        rc = rguard__wal_create(w, s);
        r->created = true;
    } else {
        rc = rguard__wal_adopt(w, s);
    }
    if (rc != 0) {
        (void)snprintf(r->message, sizeof r->message, "%s: %s",
                       r->created ? "cannot create the log" : "cannot prepare the log",
                       rguard_strerror(rc));
    }
    return rc;
}

/* Shows the records of a valid batch to the inspection @user, until one fails. */
static void inspect(void *user, const struct wal_segment *segment, uint64_t offset,
                    const uint8_t *batch, const struct wal_batch_header *h)
{
    (void)segment, (void)offset;
    struct rguard_wal_inspection *in = user;
    const struct wal_table_row *rows = rguard__wal_batch_table(batch, h);
    for (uint32_t i = 0; h->last_index >= in->first && i < h->n_records && in->passes != NULL;
         i++) {
        const uint8_t *data = batch + rows[i].offset;
        if (rguard_crc32c(0, data, rows[i].len) != rows[i].crc ||
            !in->passes(in->user, rows[i].type, data, rows[i].len)) {
            in->passes = NULL;
        }
    }
}

static int open_disk(struct rguard_disk *disk, const struct rguard_wal_options *options,
                     struct rguard_wal_inspection in, rguard_wal **out,
                     struct rguard_wal_report *report)
{
    struct rguard_wal_report r;
    rguard_wal *w;
    int rc = rguard__wal_new(disk, options, &w, report);
    if (rc != 0) {
        return rc;
    }
    struct wal_scan s = {.disk = disk, .options = &w->options, .visit = inspect, .visit_user = &in};
    rguard__wal_scan_stable(&s, &r);
    if (in.passes != NULL && rguard__wal_scan_result(&s) == 0) {
        w->inspected_first = in.first;
        w->inspected_end = s.end;
    }
    rc = take_over(w, &s, &r);
    rguard__wal_scan_free(&s);
    rguard__wal_report_out(&r, report);
    if (rc != 0) {
        rguard__wal_release(w);
        return rc;
    }
    *out = w;
    return 0;
}

int rguard__wal_open_disk(struct rguard_disk *disk, const struct rguard_wal_options *options,
                          rguard_wal **out, struct rguard_wal_report *report)
{
    return open_disk(disk, options, (struct rguard_wal_inspection){.passes = NULL}, out, report);
}

int rguard_wal_open(const char *dir, const struct rguard_wal_options *options, rguard_wal **out,
                    struct rguard_wal_report *report)
{
    const struct rguard_wal_inspection none = {.passes = NULL};
    return rguard__wal_open_inspecting(dir, options, none, out, report);
}

bool rguard__wal_has_passed(const rguard_wal *w, uint64_t index)
{
    const struct wal_locator *loc =
        w->inspected_end != 0 ? rguard__wal_index_get(&w->index, index) : NULL;
    return loc != NULL && index >= w->inspected_first && loc->lsn != 0 &&
           loc->lsn < w->inspected_end;
}

int rguard__wal_open_inspecting(const char *dir, const struct rguard_wal_options *options,
                                struct rguard_wal_inspection in, rguard_wal **out,
                                struct rguard_wal_report *report)
{
    struct rguard_wal_options o;
    struct rguard_disk *disk;
    struct wal_lock *lock = NULL;
    bool empty;
    if (!rguard__wal_report_usable(report)) {
        return -EINVAL; /* The report cannot take a message. */
    }
    struct rguard_fp_error unarmed;
    if (rguard__fp_env_check(&unarmed) != 0) {
        return rguard__wal_explain(report, RGUARD_ENOTSUP, unarmed.message);
    }
    int rc = rguard__wal_resolve(options, &o, report);
    if (rc != 0) {
        return rc;
    }
    bool from_env = o.backend == NULL;
    if (from_env && rguard__word(rguard__getenv("RGUARD_WAL_BACKEND")).len > 0) {
        o.backend = rguard__getenv("RGUARD_WAL_BACKEND");
    }
    rc = rguard__disk_open(dir, o.backend, &disk);
    if (rc == -EINVAL && o.backend != NULL) {
        char what[96];
        (void)snprintf(what, sizeof what, "no back end \"%.32s\" (uring, thread or sync)%s",
                       o.backend, from_env ? " in RGUARD_WAL_BACKEND" : "");
        return rguard__wal_explain(report, rc, what);
    }
    if (rc != 0) {
        return rguard__wal_explain(report, rc, dir);
    }
    if (!o.read_only && !rguard__wal_foreign(disk, &empty)) {
        rc = rguard__wal_take_lock(dir, &lock);
        if (rc != 0) {
            disk->ops->destroy(disk);
            return rguard__wal_explain(report, rc, dir);
        }
    }
    rc = open_disk(disk, &o, in, out, report);
    if (rc == 0) {
        (*out)->lock = lock;
        rguard__wal_settle(*out);

    } else {
        rguard__wal_drop_lock(lock);
    }
    return rc;
}
