/* SPDX-License-Identifier: Apache-2.0 */
/* A group on a multi-Raft host has its snapshots in HOST/groups/ID, and its log inside the shared
 * log in HOST/log. These functions make that folder look like a lone replica's directory, so that
 * backup, restore and recovery work on either. */
#ifndef RGUARD_RAFTLOG_STORAGE_GROUP_H
#define RGUARD_RAFTLOG_STORAGE_GROUP_H

#include "raftlog/storage/storage.h"

#include <limits.h>

/* The member state has this value in `returning` until a restore has written the whole log. A
 * group's log is not in its folder, so it would outlast the marker file there. */
#define RGUARD_RETURNING_RESTORE 3u

/* This error text tells what to do about a damaged group that no peer repairs. */
#define RGUARD_GROUP_WAY_OUT \
    "Without a peer, stop the host and run rguard-recover on this folder, or delete the group"

/* This result, beside 0 and the errors, says that a directory is not a group's folder. */
#define RGUARD_NO_GROUP 1

/* Returns the id of the group whose folder is @dir, and sets @log_dir to the shared log's. Returns
 * 0 unless @dir is named HOST/groups/ID and has no log, and HOST/log has one or is empty. */
uint64_t rguard__group_of_folder(const char *dir, char log_dir[PATH_MAX]);
/* Calls @fn with the id of each group that has a folder beside the shared log @log_dir, until it
 * returns something else than 0. Returns that, or an error. */
int rguard__host_each_folder(const char *log_dir, int (*fn)(void *user, uint64_t id), void *user);
/* Tells whether groups have folders beside @log_dir, although that has no metadata. */
bool rguard__host_has_lost_log(const char *log_dir);

/* Tells whether a process has opened @dir, which is a lone replica's directory or a group's folder. The @test is
 * rguard__wal_is_locked() or rguard__wal_shows_writer(). */
bool rguard__member_runs(const char *dir, bool (*test)(const char *log_dir));
/* Works like rguard__wal_open_live(), for a lone replica's directory or a group's folder. *@disk
 * has the snapshots. */
int rguard__member_log_live(const char *dir, rguard_wal **out, struct rguard_disk **disk,
                            struct rguard_wal_report *report);
/* Opens the log of the group's folder @dir for rguard-recover. It ends before the first missing
 * entry that no snapshot covers. With @look nothing is written. It returns RGUARD_NO_GROUP if @dir
 * may be a lone replica's directory. */
int rguard__group_log_survivor(const char *dir, bool look, rguard_wal **out,
                               struct rguard_wal_report *report);
/* Returns 0 if a backup may be restored into @dir. That is not so if it is the folder of a group
 * that exists, or whose host is running or is not node @node_id. What an interrupted restore has
 * written to the shared log is deleted. */
int rguard__group_make_way(const char *dir, uint64_t node_id, char *errmsg, size_t cap);
/* Creates the log of a lone replica's directory or of a group's folder, like rguard_wal_open(). */
int rguard__member_log_create(const char *dir, const struct rguard_wal_options *options,
                              rguard_wal **out);

/* Gives a recovering group the term of its newest snapshot, if that is later than its own, and the
 * snapshot's cluster id if it has none. A salvage may have taken its log back to before both. */
int rguard__group_follow_snapshot(struct rguard_disk *disk, rguard_wal *wal);

#endif
