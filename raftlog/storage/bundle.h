/* SPDX-License-Identifier: Apache-2.0 */
/* Bundles as files in a directory, and what a replica and a host share in a replay. */
#ifndef RGUARD_RAFTLOG_STORAGE_BUNDLE_H
#define RGUARD_RAFTLOG_STORAGE_BUNDLE_H

#include "raftlog/storage/backup_file.h"

/* A directory has at most this many bundles, and a replica owes at most as many. */
#define RGUARD_MOST_BUNDLES 4u
/* The name of an unfinished bundle is this prefix and an index. */
#define RGUARD_PREFIX_DRAFT  RGUARD_PREFIX_TMP RGUARD_PREFIX_BUNDLE
#define RGUARD_PATTERN_DRAFT RGUARD_PREFIX_DRAFT "+([0-9])"

/* Removes the oldest bundles in @dir until at most @n are left, of @bytes together with their linked
 * files. Returns how many it has removed. It also removes the linked files of bundles that are gone,
 * and may run on any thread. */
unsigned rguard__bundles_trim(const char *dir, unsigned n, uint64_t bytes);
/* Links the files of the snapshot @r, whose directory is @dir, into a new folder for the bundle at
 * @path, and makes that durable. */
int rguard__bundle_link(const char *path, const char *dir, const struct rguard_snapshot_reader *r);
/* Removes the folder with the linked files of the bundle at @path, if there is one. */
void rguard__bundle_unlink(const char *path);
/* Renames the bundle at @from, and first the folder with its linked files if it has one. */
int rguard__bundle_rename(const char *from, const char *to);
/* Removes all bundles in @dir, the unfinished ones too, and on a host those of its groups. */
void rguard__bundles_clear(const char *dir);
/* Writes into @text what the bundle with the record @r was made for. */
void rguard__bundle_cause(const struct rguard_bundle_record *r, char *text, size_t cap);
/* Returns true if @dir has a bundle, or the linked files of one. */
bool rguard__bundles_exist(const char *dir);
/* Reads the record with which the bundle at @path begins. The rest may be missing. */
int rguard__bundle_record(const char *path, struct rguard_bundle_record *out);

/* ---- a replay -------------------------------------------------------------------------------- */

/* A replay ends the process with one of these exit codes. */
enum { RGUARD_REPLAY_NO_FAULT = 0, RGUARD_REPLAY_FAULT = 1, RGUARD_REPLAY_IMPOSSIBLE = 2 };

/* Returns the file that the environment variable RGUARD_REPLAY names, or NULL if it is unset or
 * empty. */
const char *rguard__replay_file(void);
/* Returns the shell command in RGUARD_REPLAY_QUERY likewise. */
const char *rguard__replay_query(void);
/* Returns false if that file is a backup, which will do for a query. */
bool rguard__replay_has_bundle(void);
/* Reads that file into @sink. That may be NULL, and so may @observer. */
int rguard__replay_read(const struct rguard_backup_sink *sink,
                        const struct rguard_backup_observer *observer, char *errmsg, size_t cap);
/* Verifies all of that file, or ends the process. Returns a new, empty directory that takes the
 * place of the data directory, and is removed when the program exits. */
const char *rguard__replay_begin(void);
/* Returns the group of the bundle, which is 0 for a replica without a host. */
uint64_t rguard__replay_group(void);
/* Removes the directory @scratch of rguard__replay_begin(). Files in it that are open stay
 * usable. */
void rguard__replay_remove(const char *scratch);
/* Says whether that directory is never to be removed, because it may have the only copy of a database. */
void rguard__replay_keep(bool keeps);
/* Writes one line to standard error. */
void rguard__replay_say(const char *fmt, ...) __attribute__((format(printf, 1, 2)));
/* Writes one line to standard error, removes @scratch unless it is NULL, and ends the process with
 * @code. */
__attribute__((noreturn, format(printf, 3, 4))) void rguard__replay_end(const char *scratch,
                                                                        int code, const char *fmt,
                                                                        ...);

#endif
