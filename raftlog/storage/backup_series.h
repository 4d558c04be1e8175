/* SPDX-License-Identifier: Apache-2.0 */
/* A series is several backups of one cluster whose logs overlap. It is read as one backup, with the earliest
 * snapshot and the most up-to-date log:
 *
 *     Monday      [snapshot] entries ....
 *     member 2                     [snapshot] entries ...
 *     member 1                       [snapshot] entries ......
 *     the series  [snapshot] entries ...........................
 *
 * A single backup is a series too, and an archive counts as a backup. */
#ifndef RGUARD_RAFTLOG_BACKUP_SERIES_H
#define RGUARD_RAFTLOG_BACKUP_SERIES_H

#include "raftlog/storage/backup_file.h"

/* A part is one of the files. */
struct rguard_series_part
{
    struct rguard_backup backup;
    /* The series takes the entries after the part's snapshot from here, up to this index; 0 if it takes none. */
    uint64_t upto;
    /* These describe each entry, and each rejection among them. They are empty if nothing needs them. */
    struct rguard_entry_sum
    {
        uint64_t term;
        uint32_t crc;
    } *entries;
    size_t n_entries, capacity;
    struct rguard_rejection_list rejections;
};

/* The caller sets whole.observer, and whole.is_bundle if the last file is a bundle, and zeroes the parts. The series
 * then ends with that bundle, whatever the backups have beyond it. It may set the two flags and the round too, and
 * whole.choice for a series of one archive. */
struct rguard_series
{
    /* This describes the series as if it were one file. */
    struct rguard_backup whole;
    /* True if a rejected command is read as RGUARD_BUNDLE_REJECTED, as a replay needs it. */
    bool marks_rejected;
    /* True if the series is refused unless it has backups of a majority of the voters, saved after they stopped. */
    bool needs_stopped;
    /* Unless this is NULL, a sink finds the round of its entry here, or else the earliest date of a file that has it. */
    struct rguard_round *round;
    /* The parts are in the order of their snapshots. The snapshot is that of @first, and @last has the end. */
    struct rguard_series_part *parts, *first, *last;
    size_t n;
};

/* Verifies the @n @files, whose names must outlive @s, and joins their logs. Close @s even after an error. It
 * returns an error of rguard_backup_check(), or RGUARD_EREFUSED for files of different clusters, for a gap
 * between them, and for two logs that disagree on a committed entry. */
int rguard__series_open(struct rguard_series *s, const char *const *files, size_t n, char *errmsg,
                        size_t cap);
/* Returns RGUARD_EREFUSED if there are backups of stopped members, or should be, and they may lack an
 * acknowledged write. */
int rguard__series_check_quorum(const struct rguard_series *s, char *errmsg, size_t cap);
/* Reads the files a second time, into @sink, and reports the progress with @verb unless that is NULL. It returns -ESTALE if
 * one has changed. */
int rguard__series_read(const struct rguard_series *s, const struct rguard_backup_sink *sink,
                        const char *verb, char *errmsg, size_t cap);
void rguard__series_close(struct rguard_series *s);

/* Returns -EINVAL if a field of @to is wrong whatever the backups hold, so that nobody need wait for their check. */
int rguard__restore_check(const struct rguard_restore *to, char *errmsg, size_t errmsg_cap);
/* This is rguard_backup_restore() for the open series @s, and for a @to that has passed that check. */
int rguard__series_restore(const struct rguard_series *s, const struct rguard_restore *to,
                           struct rguard_backup_info *info, char *errmsg, size_t errmsg_cap);
/* Writes the series @s, which ends with a bundle, into the new @file, together with the files that it links. It
 * describes that file in @b, which has at most an observer. */
int rguard__bundle_export(const struct rguard_series *s, const char *file, struct rguard_backup *b,
                          char *errmsg, size_t errmsg_cap);

#endif
