/* SPDX-License-Identifier: Apache-2.0 */
/* rguard-wal import and export with --raft-uv convert a node's data directory from and to the
 * format of libraft's raft_uv. One such conversion is a "migration".
 *
 *     raft_uv_import.c     from raft_uv's format to ours
 *     raft_uv_export.c     from ours to raft_uv's
 *     raft_uv_scan.c       what a directory of raft_uv holds, and whether it is intact
 *     raft_uv_snapshot.c   the data of a snapshot, with and without LZ4
 *     raft_uv_directory.c  the new directory, which appears complete or not at all
 *     raft_uv_report.c     what is printed
 *     raft_uv_format.c     raft_uv's file formats
 *
 * Invariant: the source directory is only read. Each function here that returns int returns an exit
 * code, and has already printed what was wrong. */
#ifndef RGUARD_WAL_TOOL_RAFT_UV_H
#define RGUARD_WAL_TOOL_RAFT_UV_H

#include "raftlog/storage/storage.h"
#include "raftlog/tool/wal/raft_uv_format.h"
#include "raftlog/tool/wal/tool.h"

#include <limits.h>
#include <stdio.h>
#include <sys/stat.h>

/* Runs import --raft-uv, which makes our directory @a->dir from raft_uv's @a->raft_uv. */
int migrate_import(const struct tool_args *a);

/* Runs export --raft-uv, which makes raft_uv's directory @a->raft_uv from our @a->dir. */
int migrate_export(const struct tool_args *a);

/* This is a list of remarks for the final report. */
struct sentences
{
    size_t n;
    char each[16][400];
};

/* A migration holds the state of one conversion, in either direction. */
struct migration
{
    const struct tool_args *args;
    /* These are the paths of the source directory and of the one to be made. */
    const char *from, *to;
    /* These are descriptors of the source and of the staging directory, in which the result is
     * built before it gets its name. */
    int source, stage;
    /* This is the path of the staging directory. It is empty while there is none to remove. */
    char stage_path[PATH_MAX];

    /* These are the node's id, its current term and its vote. */
    uint64_t id, term, vote;
    /* The entries from @first to @last are converted. There are none if @first is @last + 1. */
    uint64_t first, last;
    /* This describes the converted snapshot, without its data. Its index is 0 if there is none. */
    struct raft_snapshot snapshot;
    /* This counts the application's own files that have been copied. */
    uint64_t other_files;
    /* These lists go into the final report: what the user should know, and what could not be
     * verified. */
    struct sentences notes, unchecked;
};

/* ---- raft_uv_scan.c -------------------------------------------------------------------------- */

/* A uv_scan holds what a directory of raft_uv contains. */
struct uv_scan
{
    /* These are the segments and snapshots in the order of ruv_name_compare(), so the @n_segments
     * segments come first. The scan sets each segment's first and last to the entries read from
     * it. */
    struct ruv_name *files;
    size_t n_files, n_segments;
    /* This names the newest snapshot. */
    struct ruv_name snapshot;
    /* This is the latest configuration, from the log or else from the snapshot. */
    struct raft_configuration members;
    /* This is true if entries are dropped that may have been acknowledged. */
    bool lossy;
};

/* Reads and checks the source directory, except for the snapshot's data, and fills in @m and @s. @s
 * must be freed even after a failure. */
int uv_scan_run(struct migration *m, struct uv_scan *s);

/* Frees what @s holds. */
void uv_scan_free(struct uv_scan *s);

/* ---- raft_uv_snapshot.c ---------------------------------------------------------------------- */

/* Copies the data of raft_uv's snapshot file @name to @to, and decompresses it if it is LZ4. */
int uv_snapshot_import(struct migration *m, const char *name, struct rguard_snapshot_writer *to);

/* Copies the data of our snapshot to @to. It is compressed only where raft_uv would otherwise
 * misread it, because not every libraft is built with LZ4. */
int uv_snapshot_export(struct migration *m, struct rguard_snapshot_reader *from, FILE *to);

/* ---- raft_uv_directory.c --------------------------------------------------------------------- */

/* This holds all that differs between a conversion from raft_uv's format and one to it. */
struct direction
{
    /* This names the blocker, the first file that is created in the new directory. It keeps a node
     * from starting there while the directory is unfinished. */
    const char *blocker;
    /* This names the file that is renamed over the blocker at the end. If it is NULL, the blocker
     * is removed instead. */
    const char *blocker_becomes;
    /* This callback writes the log, the snapshot and the metadata to the staging directory. */
    int (*fill)(struct migration *m);
    /* These callbacks tell whether a file name belongs to the format of the source, or of the
     * target. */
    bool (*source_owns)(const char *name);
    bool (*target_owns)(const char *name);
};

/* Converts the whole directory and prints the result. A failure removes the unfinished new
 * directory. */
int migration_run(struct migration *m, const struct direction *d);

/* Returns true if raft_uv uses this file name in a data directory. */
bool is_raft_uvs(const char *name);

/* Returns true if raftguard uses this file name in a data directory. */
bool is_raftguards(const char *name);

/* Returns true if a raftguard file of this name records work that the node has yet to finish. */
bool is_pending_work(const char *name);

/* files_each() calls @visit for each name in @dir, in alphabetical order, until a call returns a
 * code other than 0. It returns that code. */
typedef int (*file_visitor)(struct migration *m, const char *name, void *user);
int files_each(struct migration *m, int dir, file_visitor visit, void *user);

/* Opens the file @name of the source directory for reading. */
int file_open(struct migration *m, const char *name, FILE **out);

/* Reads a whole file of the source directory. The caller frees @out->base, even after a failure. */
int file_read(struct migration *m, const char *name, struct raft_buffer *out);

/* Creates the file @name in the staging directory. */
int file_create(struct migration *m, const char *name, FILE **out);

/* Appends @len bytes to a file that file_create() has opened. */
int file_add(struct migration *m, FILE *f, const void *data, size_t len);

/* Syncs and closes @f. If @code is not 0, it only closes @f and returns @code. */
int file_finish(struct migration *m, FILE *f, int code);

/* Creates, writes and syncs a small file in the staging directory. */
int file_write(struct migration *m, const char *name, const void *data, size_t len);

/* ---- raft_uv_report.c ------------------------------------------------------------------------ */

/* Adds a remark to the list. Once the list is full, its last remark becomes "and more". */
void report_add(struct sentences *to, const char *fmt, ...) __attribute__((format(printf, 2, 3)));

/* Prints what is wrong with the source directory, and returns @code. */
int report_refusal(const struct migration *m, int code, const char *fmt, ...)
    __attribute__((format(printf, 3, 4)));

/* Prints that the source file @name cannot be read, with errno as the reason. Returns CODE_IO. */
int report_unreadable(const struct migration *m, const char *name);

/* Turns the result @rv of a writing step, 0 or a negative error, into an exit code. After SIGINT or
 * SIGTERM it returns CODE_INTERRUPTED whatever @rv is. */
int report_step(const struct migration *m, int rv);

/* Prints the final report. After a failure there is one only with --json. */
void report_end(const struct migration *m, int code);

#endif
