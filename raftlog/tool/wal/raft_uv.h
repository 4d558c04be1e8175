/* SPDX-License-Identifier: Apache-2.0 */
/* The room migrate: rguard-wal import and export with --raft-uv. Not in the library.
 *
 *     import.c, export.c   the two ways
 *     survey.c             what a directory of raft_uv holds, and whether it is whole
 *     state.c              a snapshot's data, with and without LZ4
 *     stage.c              a new directory that appears whole or not at all
 *     guests.c             the program's own files
 *     report.c, files.c    what is said; plain reading and writing
 *     format.c             raft_uv's bytes
 *
 * Invariant: the source is only read. A function that returns int returns an exit code, and has
 * said what was wrong. */
#ifndef RGUARD_RAFTLOG_MIGRATE_H
#define RGUARD_RAFTLOG_MIGRATE_H

#include "raftlog/storage/storage.h"
#include "raftlog/tool/wal/raft_uv_format.h"
#include "raftlog/tool/wal/tool.h"

#include <limits.h>
#include <stdio.h>
#include <sys/stat.h>

int migrate_import(const struct tool_args *a);
int migrate_export(const struct tool_args *a);

struct sentences
{
    size_t n;
    char each[16][400];
};

struct migration
{
    const struct tool_args *args;
    const char *from, *to;
    int source, stage; /* directories */
    char stage_path[PATH_MAX];

    /* What is carried over. */
    uint64_t id, term, vote;
    uint64_t first, last;          /* entries; none if first is last + 1 */
    struct raft_snapshot snapshot; /* without data; index 0: none */
    uint64_t guests;
    struct sentences notes, unchecked;
};

/* ---- survey.c -------------------------------------------------------------------------------- */

struct survey
{
    /* Sorted. Of a segment, first and last have become the entries that are taken from it. */
    struct ruv_name *files;
    size_t n_files, n_segments;
    struct ruv_name snapshot;
    struct raft_configuration members; /* the last ones */
    bool lossy;                        /* entries are left out that may have been acknowledged */
};

/* Reads all but the snapshot's data, and fills in @m. @s is to be freed in any case. */
int survey_take(struct migration *m, struct survey *s);
void survey_free(struct survey *s);

/* ---- state.c --------------------------------------------------------------------------------- */

int state_import(struct migration *m, const char *name, struct rguard_snapshot_writer *to);
int state_export(struct migration *m, struct rguard_snapshot_reader *from, FILE *to);

/* ---- stage.c --------------------------------------------------------------------------------- */

struct direction
{
    /* A file that keeps whoever would use such a directory from starting. It is there first. */
    const char *bolt;
    const char *bolt_becomes; /* the file that replaces it in the end, or NULL */
    int (*fill)(struct migration *m);
    bool (*source_owns)(const char *name);
    bool (*target_owns)(const char *name);
};

int stage_run(struct migration *m, const struct direction *d);

/* ---- guests.c -------------------------------------------------------------------------------- */

bool is_raft_uvs(const char *name);
bool is_raftguards(const char *name);
/* Of those: it tells of something that the node has yet to finish. */
bool is_unsettled(const char *name);
int guests_copy(struct migration *m, const struct direction *d);

/* ---- files.c --------------------------------------------------------------------------------- */

/* Until @visit returns another code than 0. */
typedef int (*file_visitor)(struct migration *m, const char *name, void *user);
int files_each(struct migration *m, int dir, file_visitor visit, void *user);
/* Of the source. @out->base is to be freed in any case. */
int file_open(struct migration *m, const char *name, FILE **out);
int file_read(struct migration *m, const char *name, struct raft_buffer *out);
/* In the stage. finish() closes it, durably; a @code other than 0 is passed on. */
int file_create(struct migration *m, const char *name, FILE **out);
int file_add(struct migration *m, FILE *f, const void *data, size_t len);
int file_finish(struct migration *m, FILE *f, int code);
int file_write(struct migration *m, const char *name, const void *data, size_t len);
/* To the owner of @like, if we may. False: see errno. */
bool file_give(const struct migration *m, const char *name, const struct stat *like);

/* ---- report.c -------------------------------------------------------------------------------- */

void report_add(struct sentences *to, const char *fmt, ...) __attribute__((format(printf, 2, 3)));
/* What is wrong with the source. Returns @code. */
int report_refusal(const struct migration *m, int code, const char *fmt, ...)
    __attribute__((format(printf, 3, 4)));
/* Of errno. */
int report_unreadable(const struct migration *m, const char *name);
/* After each step of writing, which has returned 0 or a negative error. Sees interrupts, too. */
int report_step(const struct migration *m, int rv);
void report_end(const struct migration *m, int code);

#endif
