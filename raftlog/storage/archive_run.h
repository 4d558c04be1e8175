/* SPDX-License-Identifier: Apache-2.0 */
/* The steps of a run (archive_add.c), for one that writes the log by itself (archive_follow.c). They explain an error in
 * the archive's field `why`. */
#ifndef RGUARD_RAFTLOG_ARCHIVE_RUN_H
#define RGUARD_RAFTLOG_ARCHIVE_RUN_H

#include "raftlog/storage/archive_write.h"

struct rguard_archive_run
{
    const char *top;
    struct rguard_archive_options how;
    struct rguard_archive archive;
    struct rguard_source from;
    struct rguard_offers offers;
    struct rguard_archive_writer writer;
    /* The log that the archive is to get begins after the entry @joint, and is known to have these rejections. */
    uint64_t joint;
    const struct rguard_rejection_list *rejections;
    bool has_forked; /* True if the source has another history than the archive. */
    int status;      /* This is the first failure of the run, or 0. */
};

/* Refuses a source of another cluster than the user has named, or of one without an id. */
int rguard__run_check_cluster(struct rguard_archive_run *r);
/* Returns a descriptor that keeps other runs out of the archive, or an error. */
int rguard__run_lock(struct rguard_archive_run *r);
/* Opens the folder of the source's history, and tidies up after a run that was killed. */
int rguard__run_open_archive(struct rguard_archive_run *r);
/* Refuses a source whose log is less up to date than the archive's. */
int rguard__run_check_not_behind(struct rguard_archive_run *r);
/* Returns the newest snapshot from which the archive's log leads to r->joint, or NULL. It prefers a confirmed one. */
const struct rguard_archive_file *rguard__run_last_snapshot(const struct rguard_archive_run *r);
/* Does all that a run does but the log, in the folder r->archive.path. If there is no last snapshot, it only stores
 * one. It tells the observer of each failure, and returns the first. */
int rguard__run_tend(struct rguard_archive_run *r);

#endif
