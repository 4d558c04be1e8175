/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_TOOL_TOOL_H
#define RGUARD_WAL_TOOL_TOOL_H

/* The room tool: rguard-wal, with which a person looks at a log and mends it. Not in the library.
 * Its main() is in raftlog/tool, because with --raft-uv it deals with snapshots, too.
 *
 *     look.c         verify, dump
 *     faults.c       what is damaged
 *     remedy.c       what to do about it
 *     repair.c       repair
 *     export.c       export
 *     import.c       import
 *     input.c        the records that it reads
 *     fill.c         fill
 *     say.c          what they print in common */
#include "wal/recovery/recovery.h"

#include <signal.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>

enum tool_code {
    CODE_CLEAN = 0,
    CODE_TORN = 1,
    CODE_SUSPECT = 2,
    CODE_CORRUPT = 3,
    CODE_IO = 4,
    CODE_FOREIGN = 5,
    CODE_USAGE = 64,
    CODE_FAILPOINTS = 78,
    CODE_INTERRUPTED = 130
};

struct tool_args
{
    const char *dir;
    bool json;
    bool drop_tail, accept_data_loss; /* repair */
    uint64_t from, to;                /* export; 0: from the first, to the last */
    const char *out;
    bool binary;
    const char *in;                      /* import; NULL: standard input */
    uint64_t records, size, seed, batch; /* fill */
    bool no_close;
    const char *raft_uv; /* import, export: the other directory */
    uint64_t id;
    bool replica;
};

/* One function per command; each returns the exit code. */
int tool_verify(const struct tool_args *a);
int tool_dump(const struct tool_args *a);
int tool_repair(const struct tool_args *a);
int tool_export(const struct tool_args *a);
int tool_import(const struct tool_args *a);
int tool_fill(const struct tool_args *a);

/* Opens a log, lets something append to it, closes it and says what has become of it. Each of the
 * two returns the exit code. */
typedef int (*tool_open_log)(const struct tool_args *a, rguard_wal **w);
typedef int (*tool_append_to)(rguard_wal *w, const struct tool_args *a);
int tool_append(const struct tool_args *a, tool_open_log open_log, tool_append_to append_to);
/* Says @why not everything was appended, and how far the log goes. Returns @code. */
int tool_broke_off(const rguard_wal *w, const struct tool_args *a, const char *why, int code);

/* Before each record of the binary form of export. */
struct tool_frame
{
    char magic[4];
    uint32_t header_crc; /* of these 40 bytes with header_crc = 0 */
    uint64_t index, term;
    uint32_t type, len;
    uint32_t crc; /* of the data */
    uint32_t reserved;
};
_Static_assert(sizeof(struct tool_frame) == 40, "what --help says");

/* What export wrote, in either form. Starts as the file alone. */
struct tool_input
{
    FILE *file;
    uint64_t newlines, records; /* so far */
    uint64_t line;              /* of the last record, or of what is wrong; 0: it is binary */
    char why[192];
};
/* The data of the next record, to be freed. NULL at the end, or with a reason in @in->why. */
uint8_t *tool_input_next(struct tool_input *in, struct rguard_wal_record *r);
/* Puts the place and the reason into @in->why, and returns false. */
bool tool_input_refuse(struct tool_input *in, const char *fmt, ...)
    __attribute__((format(printf, 2, 3)));

/* What is damaged in a log, as rguard_wal_faults() says it. */
struct tool_faults
{
    struct rguard_wal_fault *v;
    size_t n;
};

/* Opens the log to look: without a lock, damaged or not. Result as rguard_wal_open(). */
int tool_open(const char *dir, rguard_wal **w, struct rguard_wal_report *r);
int tool_faults_get(const rguard_wal *w, struct tool_faults *faults);
void tool_faults_free(struct tool_faults *faults);
void tool_faults_text(const char *before, const struct tool_faults *faults); /* a line each */
/* The list @key; @w, which may be NULL, knows what survived of the records. */
void tool_faults_json(const char *key, const rguard_wal *w, const struct tool_faults *faults);
/* The first one that concerns a record of @from..@to, or NULL. */
const struct rguard_wal_fault *tool_faults_in(const struct tool_faults *faults, uint64_t from,
                                              uint64_t to);

/* A log as it is found: open to look, where that is possible, and all that is damaged in it. */
struct tool_state
{
    struct rguard_wal_report r;
    rguard_wal *w; /* NULL: it cannot be opened, not even damaged */
    struct tool_faults faults;
    size_t mendable; /* of the faults: no record is missing there */
};
int tool_state_open(const char *dir, struct tool_state *s); /* as rguard_wal_open() */
void tool_state_close(struct tool_state *s);
/* Ours, and damaged: something can be done, or at least said. */
bool tool_damaged(const struct rguard_wal_report *r);

/* What to do about a damaged log, in the order in which it should be done. */
#define TOOL_RUNS 4
struct tool_remedy
{
    int cut; /* 0: the log can be cut; otherwise no cut would help */
    /* verdict; last_index as a cut leaves it, and the records that go with it in
     * damage_first_index..damage_last_index */
    struct rguard_wal_report plan;
    uint64_t intact; /* records that a cut would drop, or, without one, that are left, ... */
    size_t n_runs;   /* ... in so many ranges, of which these are the first */
    struct
    {
        uint64_t first, last;
    } runs[TOOL_RUNS];
    size_t n_lines;
    char lines[4][640]; /* sentences */
};
/* @mended: what can be mended without anybody's records has been. */
void tool_remedy(const char *dir, const struct tool_state *s, bool mended, struct tool_remedy *out);
/* "what to do: ..." on stderr, a line each. */
void tool_remedy_say(const struct tool_remedy *remedy);
void tool_remedy_json(const struct tool_remedy *remedy);

/* The exit code of what was found; @error: it was not a finding. */
int tool_code(const struct rguard_wal_report *r, int error);
/* Why rguard_wal_open() failed with @rc. */
const char *tool_why(const char *dir, int rc, const struct rguard_wal_report *r);
/* Says it and returns the exit code. */
int tool_open_failed(const char *dir, int rc, const struct rguard_wal_report *r);

/* "rguard-wal: what: why" on stderr, in order with what stdout has. Returns @code. */
int tool_complain(const char *what, const char *why, int code);
const char *tool_complaint(void); /* why, of the last one; "" when there was none */
/* The same for a write that failed, once: what fails again when it is flushed was said before. */
int tool_output_failed(const char *name, int error);
/* On a terminal, for anything that takes more than a second. @verb NULL wipes it. */
void tool_progress(const char *verb, uint64_t n, const char *unit);
void tool_json_text(const char *text); /* in quotes */
/* `"key": "text"` and @after. */
void tool_json_string(const char *key, const char *text, const char *after);
/* "s", or nothing for one. */
const char *tool_plural(uint64_t n);

/* From here on SIGINT and SIGTERM only set the flag, so that a command can leave things in
 * order. */
extern volatile sig_atomic_t tool_interrupted;
void tool_catch_interrupts(void);

#endif
