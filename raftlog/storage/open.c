/* SPDX-License-Identifier: Apache-2.0 */
/* Opening a replica's directory. A damaged log is mended if no record is missing, or if the newest
 * snapshot has all that are. Any other damage is left as it is, and the node refuses to start. */
#include "raftlog/storage/storage.h"

#include <raftguard/testing.h>
#include <raftguard/trace.h>

#include <dirent.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static int open_disk(struct rguard_node *node) /* for snapshots */
{
    return node->disk != NULL ? 0
                              : node->seams.open_disk(node->seams.user, node->opt.dir, &node->disk);
}

/* How many places of the log are damaged, and in how many of them records are missing. */
static size_t damaged_places(const rguard_wal *wal, size_t *missing)
{
    size_t n = 0;
    (void)rguard_wal_faults(wal, NULL, 0, &n);
    struct rguard_wal_fault *faults = calloc(n + 1, sizeof *faults);
    *missing = n;
    if (faults != NULL && rguard_wal_faults(wal, faults, n, &n) == 0) {
        *missing = 0;
        for (size_t i = 0; i < n; i++) {
            *missing += faults[i].first_index != 0;
        }
    }
    free(faults);
    return n;
}

/* The newest snapshot has records that the log has lost: the log begins behind it from now on. */
static int cover(struct rguard_node *node, rguard_wal *opened)
{
    struct rguard_snapshot_note note;
    struct rguard_wal_member own = {.size = sizeof own};
    struct raft_snapshot *s = NULL;
    rguard_wal_member_get(opened, &own);
    if (open_disk(node) != 0 || rguard__snapshot_newest(node->disk, &own, &s, &note) != 0 ||
        s == NULL) {
        return RGUARD_ECORRUPT;
    }
    int rv =
        RGUARD_TEST_OFF("cover") ? RGUARD_ECORRUPT : rguard_wal_cover(opened, s->index, s->term);
    rguard__snapshot_free(s);
    return rv;
}

static int open_mended(struct rguard_node *node, struct rguard_wal_options wal,
                       struct rguard_wal_report *report, int refused)
{
    struct rguard_wal_report look = {.size = sizeof look};
    rguard_wal *opened;
    size_t missing, left, n;
    bool damage = report->verdict == RGUARD_WAL_SUSPECT_TAIL ||
                  report->verdict == RGUARD_WAL_CORRUPT || report->verdict == RGUARD_WAL_UNREADABLE;
    wal.open_damaged = wal.read_only = true;
    if (!damage ||
        node->seams.open_log(node->seams.user, node->opt.dir, &wal, &opened, &look) != 0) {
        return refused;
    }
    n = damaged_places(opened, &missing);
    bool mendable = n != 0 && (missing == 0 || cover(node, opened) == -EROFS);
    rguard_wal_close(opened);
    wal.read_only = false;
    if (!mendable ||
        node->seams.open_log(node->seams.user, node->opt.dir, &wal, &opened, &look) != 0) {
        return refused;
    }
    if ((missing != 0 && cover(node, opened) != 0) || damaged_places(opened, &left) != 0) {
        rguard_wal_close(opened); /* takes no appends */
        return refused;
    }
    node->wal = opened;
    node->mended = n;
    report->last_index = rguard_wal_last_index(opened);
    report->message[0] = '\0'; /* that is what was refused */
    rguard__say(
        node, RGUARD_LOG_WARN, "log: %zu damaged place%s mended: %s", n, n == 1 ? "" : "s",
        missing != 0 ? "the snapshot has what was lost there" : "no record was missing there");
    return 0;
}

int rguard__storage_open(struct rguard_node *node, char *errmsg, size_t cap)
{
    struct rguard_wal_options wal = {.size = sizeof wal,
                                     .node_id = node->opt.id,
                                     .segment_bytes = node->opt.wal_segment_bytes,
                                     .max_record_bytes = node->opt.max_entry_bytes,
                                     .backend = node->opt.wal_backend};
    struct rguard_wal_report report = {.size = sizeof report};
    int rv = node->seams.open_log(node->seams.user, node->opt.dir, &wal, &node->wal, &report);
    if (rv != 0) {
        rv = open_mended(node, wal, &report, rv);
    }
    rguard_trace(RGUARD_TRACE_WAL_VERIFIED, report.term, report.last_index, report.verdict,
                 report.last_index);
    if (rv != 0) {
        const char *why = report.message;
        size_t n = strlen(node->opt.dir);
        if (strncmp(why, node->opt.dir, n) == 0 && why[n] == ':') {
            return rguard__fail(errmsg, cap, rv, "%s", why); /* it names the directory */
        }
        return rguard__fail(errmsg, cap, rv, "%s: %s", node->opt.dir,
                            why[0] != '\0' ? why : rguard_strerror(rv));
    }
    if (report.message[0] != '\0') {
        rguard__say(node, RGUARD_LOG_WARN, "log: %s: %s", rguard_wal_verdict_name(report.verdict),
                    report.message);
    }
    rv = open_disk(node);
    if (rv != 0) {
        return rguard__fail(errmsg, cap, rv, "%s: %s", node->opt.dir, rguard_strerror(rv));
    }
    return 0;
}

void rguard__say_backend(struct rguard_node *node)
{
    const char *name = rguard_wal_backend(node->wal);
    int refused = rguard_wal_uring_error(node->wal);
    if (refused != 0) {
        rguard__say(node, RGUARD_LOG_INFO, "log: back end %s, because io_uring is refused: %s",
                    name, rguard_strerror(refused));
    } else {
        rguard__say(node, RGUARD_LOG_INFO, "log: back end %s%s", name,
                    strcmp(name, "uring") == 0 ? "" : ", as asked for");
    }
}

/* ---- a real directory ------------------------------------------------------------------------ */

/* May stand in a directory that has no log yet: what the file system puts there, and what a first
 * start that was cut short has left, or a log that somebody took away. */
static bool may_precede_a_log(const char *name)
{
    static const char *const exact[] = {".",      "..",    "lost+found", "lock",
                                        "poison", "crash", "repair"};
    static const char *const begin[] = {"tmp-", "snapshot-", "quarantine-"};
    for (size_t i = 0; i < sizeof exact / sizeof exact[0]; i++) {
        if (strcmp(name, exact[i]) == 0) {
            return true;
        }
    }
    for (size_t i = 0; i < sizeof begin / sizeof begin[0]; i++) {
        if (strncmp(name, begin[i], strlen(begin[i])) == 0) {
            return true;
        }
    }
    return false;
}

/* Nobody means to begin a node among other files: the directory was named wrongly. Beside a log
 * that is there they are none of our business. @name: one of them. */
static bool is_somebody_elses(const char *dir, char name[64])
{
    DIR *d = opendir(dir);
    bool log = false;
    name[0] = '\0';
    for (const struct dirent *e; d != NULL && (e = readdir(d)) != NULL;) {
        size_t len = strlen(e->d_name);
        log = log || strcmp(e->d_name, "meta") == 0 ||
              (len > 4 && strcmp(e->d_name + len - 4, ".wal") == 0);
        if (!may_precede_a_log(e->d_name)) {
            snprintf(name, 64, "%.63s", e->d_name);
        }
    }
    if (d != NULL) {
        closedir(d);
    }
    return !log && name[0] != '\0';
}

int rguard__real_log(void *user, const char *dir, const struct rguard_wal_options *options,
                     rguard_wal **out, struct rguard_wal_report *report)
{
    char name[64];
    (void)user;
    if (rguard__half_restored(dir)) {
        return rguard__fail(report->message, sizeof report->message, RGUARD_EREFUSED,
                            RGUARD_HALF_RESTORED);
    }
    if (is_somebody_elses(dir, name)) {
        snprintf(report->message, sizeof report->message,
                 "has no log, but other files (%s): a new node needs an empty directory", name);
        return RGUARD_EFOREIGN;
    }
    return rguard_wal_open(dir, options, out, report);
}

int rguard__real_disk(void *user, const char *dir, struct rguard_disk **out)
{
    (void)user;
    return rguard__disk_open(dir, "sync", out);
}
