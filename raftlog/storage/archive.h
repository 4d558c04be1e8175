/* SPDX-License-Identifier: Apache-2.0 */
/* An archive is a folder with snapshots of a cluster, and the entries between and after them. Each history has a folder
 * of its own in it, cluster-ID, with these files. All but the linked ones have the format of backup_file.c.
 *
 *     snapshot-INDEX   a snapshot without entries. The name ends in -unconfirmed if no peer had confirmed it
 *     linked-HASH      an immutable file of the engine, which any number of snapshots may link
 *     log-AFTER-LAST   a piece of the log, with committed entries. The name ends in -rejects if it has a rejection
 *     log-AFTER-open   a piece that is still growing, and may end in a torn round. It is renamed when it is complete
 *     tail             the entries that are not known to be committed, if any. It has the date of the archive, and
 *                      the mitigations
 *     superseded       an empty file, which says that somebody has confirmed another folder
 *
 *     snapshots             S1            S2                 S3
 *     log           0 [--][----][-][---][---]     a gap      [-----][--][tail]
 *
 * There is no index, so whatever set of these files a kill or a copy leaves is an archive. Pieces may overlap, and any
 * member may have supplied them.
 *
 * Invariant: only the tail is ever replaced, and only by a log that is at least as up to date. Only an open piece
 * changes.
 *
 * Tests: tests/unit/test_archive.c, and tests/integration/test_archive.py and test_backup_network.py. */
#ifndef RGUARD_RAFTLOG_ARCHIVE_H
#define RGUARD_RAFTLOG_ARCHIVE_H

#include "raftlog/storage/backup_file.h"

/* A file that has been found damaged gets this suffix, and is no longer read. */
#define RGUARD_SUFFIX_DAMAGED ".damaged"
/* These patterns match so many hexadecimal digits. */
#define RGUARD_HEX4  "[0-9a-f][0-9a-f][0-9a-f][0-9a-f]"
#define RGUARD_HEX16 RGUARD_HEX4 RGUARD_HEX4 RGUARD_HEX4 RGUARD_HEX4

/* ---- archive_files.c: the files of one history ----------------------------------------------- */

enum rguard_archive_kind { RGUARD_ARCHIVE_PIECE, RGUARD_ARCHIVE_SNAPSHOT, RGUARD_ARCHIVE_TAIL };

struct rguard_archive_file
{
    /* The empty state counts as a snapshot at index 0, whose name is empty. */
    char name[RGUARD_ARCHIVE_NAME_BYTES];
    enum rguard_archive_kind kind;
    bool is_unconfirmed, has_rejections, is_open;
    /* The file has the entries after @after, up to @last. For a snapshot, both are its index. */
    uint64_t after, last;
    struct rguard_backup_info info;
    bool is_followed; /* True for a piece that was written by a run that went on. */
    uint64_t bytes;  /* This is its size, with the files that it links, and without a torn round. */
    bool is_checked; /* True once all of it has been read. */
    int error;       /* A reading has failed with this error, so the file is not used. */
};

/* The caller sets the first four fields, and zeroes the others. */
struct rguard_archive
{
    char path[PATH_MAX];
    const struct rguard_backup_observer *observer; /* This may be NULL. */
    /* True if the open piece and the tail are left out, because they are being written. */
    bool omits_newest;
    /* Unless this is NULL, a sink finds the round of its entry here. A file without rounds gives only its date. */
    struct rguard_round *round;

    /* The files are in the order of their last entries, and a piece precedes a snapshot. The tail comes last. */
    struct rguard_archive_file *files;
    size_t n, capacity;
    struct rguard_rejection_list rejections;
    uint64_t cluster;
    /* This is the last committed entry. Its term is 0 if no file that has it can be read. */
    struct rguard_log_end committed;
    /* This is the tail if it has that entry or follows it. Otherwise it is stale or premature, and this is NULL. */
    struct rguard_archive_file *tail;
    struct rguard__mitigations mitigations; /* These are the tail's, whether it joins or not. */
    struct rguard_reading reading;          /* So is this. */
    size_t n_set_aside;                     /* So many files have RGUARD_SUFFIX_DAMAGED. */
    char why[2 * PATH_MAX];                 /* This explains the last error. */
};

#define FOR_EACH_FILE(f, a) \
    for (struct rguard_archive_file *f = (a)->files; f < (a)->files + (a)->n; f++)

/* Sets f->name from the fields that follow it. */
void rguard__archive_name(struct rguard_archive_file *f);
/* Writes the path of the file @name into @path, and returns that. */
const char *rguard__archive_path(const struct rguard_archive *a, const char *name,
                                 char path[PATH_MAX]);
/* Calls @fn with each name in the folder @path that matches the extended @pattern, in the order of their numbers. It
 * ends at a result that is not 0, and returns that, or -errno. */
int rguard__each_name(const char *path, const char *pattern,
                      int (*fn)(void *user, const char *name), void *user);
/* Lists the files of a->path anew, and reads their heads and their rejections. */
int rguard__archive_load(struct rguard_archive *a);
void rguard__archive_close(struct rguard_archive *a);
/* Reads @f into @sink, which may be NULL, and describes it in @b, which has at most a verb. */
int rguard__archive_read_file(struct rguard_archive *a, const struct rguard_archive_file *f,
                              struct rguard_backup *b, const struct rguard_backup_sink *sink);
/* Reads all of @f unless that has been done, and sets and returns f->error. */
int rguard__archive_check_file(struct rguard_archive *a, struct rguard_archive_file *f);
/* Gives the observer a note. */
__attribute__((format(printf, 2, 3))) void rguard__archive_note(const struct rguard_archive *a,
                                                                const char *fmt, ...);

/* Tells whether @f is a part of the log that has the entry after @index. */
bool rguard__archive_follows(const struct rguard_archive *a, const struct rguard_archive_file *f,
                             uint64_t index);
/* Returns the entry up to which the log goes on from @index without a gap, with the tail. */
uint64_t rguard__archive_reach(const struct rguard_archive *a, uint64_t index);
/* Returns the archive's last entry, with the tail. */
uint64_t rguard__archive_end(const struct rguard_archive *a);
/* Tells whether @f is a snapshot with which a restore may begin. */
bool rguard__archive_may_begin(const struct rguard_archive *a, const struct rguard_archive_file *f);
/* Returns the newest or the oldest such snapshot from which the log leads to the entry @index, or NULL. A confirmed one
 * goes before any other. */
struct rguard_archive_file *rguard__archive_base(const struct rguard_archive *a, uint64_t index,
                                                 bool is_oldest);

/* ---- archive_clusters.c: the folders of an archive ------------------------------------------- */

/* Tells whether @path is one of the folders cluster-ID. */
bool rguard__is_history_folder(const char *path);
/* Sets a->path to the folder that a reader of @top means: the only one in it that is not superseded, or @top itself. */
int rguard__archive_find(struct rguard_archive *a, const char *top);
/* Sets a->path to the newest folder of @cluster in @top, which is then not superseded. It is created if there is none,
 * or if the history @has_forked. */
int rguard__archive_enter(struct rguard_archive *a, const char *top, uint64_t cluster,
                          bool has_forked);
/* Returns RGUARD_EREFUSED if @top has another folder than a->path that is not superseded, unless the caller @confirms
 * its own. The others are then marked. */
int rguard__archive_claim(struct rguard_archive *a, const char *top, uint64_t cluster,
                          bool confirms);

/* ---- archive_read.c: reading ----------------------------------------------------------------- */

/* Works as rguard__backup_read_file(), but also reads the part b->choice of an archive, as if that were a backup. */
int rguard__backup_read_any(struct rguard_backup *b, const char *path,
                            const struct rguard_backup_sink *sink, char *errmsg, size_t cap);
/* Tells whether @path is to be read as an archive. */
bool rguard__is_archive(const char *path);
/* Finds and loads the archive @top. */
int rguard__archive_open(struct rguard_archive *a, const char *top);
/* Describes in @info what a restore would take, judging by what has been read so far. */
int rguard__archive_describe(struct rguard_archive *a, struct rguard_backup_info *info);
/* Verifies all files, and that a restore reaches the end. */
int rguard__archive_check(struct rguard_archive *a);
/* Gives each entry to @sink once, in order, also across the gaps. It fails in the end if a file was unreadable. */
int rguard__archive_list(struct rguard_archive *a, const struct rguard_backup_sink *sink);
/* Moves *@first and *@last on to the next span of entries at which a restore can end. Begin with zeros. Returns false
 * after the last. */
bool rguard__archive_next_span(const struct rguard_archive *a, uint64_t *first, uint64_t *last);

/* ---- archive_prune.c: deleting --------------------------------------------------------------- */

/* Removes the unfinished files of a run that was killed. */
int rguard__archive_remove_drafts(struct rguard_archive *a);
/* Renames the files in which a reading has found damage. Returns the error of a file that could not be read for
 * another reason. Load the archive again afterwards. */
int rguard__archive_set_aside(struct rguard_archive *a);
/* Deletes what is not needed to undo the last @keep runs that have added entries, or with 0 only linked files that no
 * snapshot has. It loads the archive anew. */
int rguard__archive_prune(struct rguard_archive *a, uint64_t keep);

/* What was followed in one period of this many seconds counts as one run. The timer has the same period. */
#define RGUARD_ARCHIVE_PERIOD 600u

/* ---- archive_add.c: a run -------------------------------------------------------------------- */

struct rguard_archive_options
{
    uint64_t keep; /* This is for rguard__archive_prune(), and is not 1. */
    /* Unless this is 0, the user confirms that this cluster takes the place of the others. */
    uint64_t cluster;
    const struct rguard_backup_observer *observer; /* This gets a note for each failure. */
};

/* Adds to the archive @top what is new in the node's directory @dir, and describes the result in @info. A run that
 * fails saves what it can. It succeeds only if the archive is then current, and restores from a confirmed state. */
int rguard__archive_add(const char *dir, const char *top, struct rguard_archive_options how,
                        struct rguard_backup_info *info);

/* ---- archive_follow.c: a run that goes on ---------------------------------------------------- */

struct rguard_origin;

/* Works as rguard__archive_add(), with the committed entries of @origin. If it @follows, it goes on for as long as
 * the archive can be written, and then returns the error. It waits for @origin at its beginning for @patience_ms. */
int rguard__archive_fetch(const struct rguard_origin *origin, const char *top,
                          struct rguard_archive_options how, bool follows, uint64_t patience_ms,
                          struct rguard_backup_info *info);

#endif
