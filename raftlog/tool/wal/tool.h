/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_TOOL_TOOL_H
#define RGUARD_WAL_TOOL_TOOL_H

/* rguard-wal inspects and repairs a write-ahead log. It is not part of the library.
 *
 *     main.c      options, and the choice of a command
 *     verify.c    verify and dump
 *     faults.c    the list of faults, and the advice on what to do about them
 *     repair.c    repair
 *     export.c    export
 *     import.c    import
 *     input.c     the parser of the records that import reads
 *     fill.c      fill, and the steps that it shares with import
 *     output.c    diagnostics, progress and exit codes
 *     raft_uv.h   import and export with --raft-uv; it lists their files
 *
 * To "cut" a log is to drop everything from its first damaged record on. */
#include "guard/tool/json.h"
#include "wal/recovery/recovery.h"

#include <signal.h>
#include <stdint.h>
#include <stdio.h>

/* These are the exit codes. Those from 0 to 5 give the verdict on the log, as --help explains. */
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

/* This is the parsed command line. Each field holds the option of the same name. */
struct tool_args
{
    const char *dir;
    bool json;
    /* repair and import --raft-uv drop records only with these two flags. */
    bool drop_tail, accept_data_loss;
    /* export writes this range of indexes, both ends included. 0 stands for the first or the last
     * record. */
    uint64_t from, to;
    const char *out;
    bool binary;
    /* import reads this file, or standard input if it is NULL. */
    const char *in;
    /* fill appends @records records of @size bytes, @batch at a time, made from @seed. */
    uint64_t records, size, seed, batch;
    bool no_close;
    /* This is the directory in raft_uv's format that import reads or export creates. */
    const char *raft_uv;
    uint64_t id;
    bool replica;
};

/* Each of these functions runs the command of its name and returns the exit code. */
int tool_verify(const struct tool_args *a);
int tool_dump(const struct tool_args *a);
int tool_repair(const struct tool_args *a);
int tool_export(const struct tool_args *a);
int tool_import(const struct tool_args *a);
int tool_fill(const struct tool_args *a);

/* tool_append() opens a log with @open_log, lets @append_to write to it, closes it and prints the
 * result. Both callbacks return an exit code, and so does tool_append(). */
typedef int (*tool_open_log)(const struct tool_args *a, rguard_wal **w);
typedef int (*tool_append_to)(rguard_wal *w, const struct tool_args *a);
int tool_append(const struct tool_args *a, tool_open_log open_log, tool_append_to append_to);

/* Prints @why appending has stopped early, and where the log now ends. Returns @code. */
int tool_append_failed(const rguard_wal *w, const struct tool_args *a, const char *why, int code);

/* This header precedes each record in the output of export --binary. */
struct tool_frame
{
    char magic[4];
    /* This is the CRC32C of the 40 bytes of the header, computed with this field as 0. */
    uint32_t header_crc;
    uint64_t index, term;
    uint32_t type, len;
    /* This is the CRC32C of the record's data. */
    uint32_t crc;
    uint32_t reserved;
};
static_assert(sizeof(struct tool_frame) == 40, "what --help says");

/* A tool_input reads the output of export, as JSON or binary. To begin, set only @file. */
struct tool_input
{
    FILE *file;
    /* These count the newlines and the records that have been read so far. */
    uint64_t newlines, records;
    /* This is the line on which the current record begins, or 0 if that record is binary. */
    uint64_t line;
    /* This says why the input was refused. It is empty until then. */
    char why[192];
};
/* Reads the next record into @r and returns its data, which the caller frees. Returns NULL at the
 * end of the input, and also after an error, which @in->why then describes. */
uint8_t *tool_input_next(struct tool_input *in, struct rguard_wal_record *r);

/* Writes the position in the input and the formatted reason to @in->why. Returns false. */
bool tool_input_refuse(struct tool_input *in, const char *fmt, ...)
    __attribute__((format(printf, 2, 3)));

/* A tool_faults holds the faults of a log, as rguard_wal_faults() lists them. */
struct tool_faults
{
    struct rguard_wal_fault *v;
    size_t n;
};

/* Opens the log read-only and without a lock, even if it is damaged. Returns what rguard_wal_open()
 * returns. */
int tool_open(const char *dir, rguard_wal **w, struct rguard_wal_report *r);

/* Allocates the list of the faults of @w. Returns 0 or a negative error. */
int tool_faults_get(const rguard_wal *w, struct tool_faults *faults);

/* Frees the list and leaves it empty. */
void tool_faults_free(struct tool_faults *faults);

/* Prints one line for each fault, beginning with @before. */
void tool_faults_text(const char *before, const struct tool_faults *faults);

/* Returns the faults as a JSON array, which refers to both arguments. Unless @w is NULL, each fault
 * lists the term, length and checksum of its records, where those have survived. */
json_object *tool_faults_json(const rguard_wal *w, const struct tool_faults *faults);

/* Returns the first fault that affects a record from @from to @to, or NULL. */
const struct rguard_wal_fault *tool_faults_in(const struct tool_faults *faults, uint64_t from,
                                              uint64_t to);

/* A tool_state is one inspection of a log: its verdict, a read-only handle and its faults. */
struct tool_state
{
    struct rguard_wal_report r;
    /* The handle is NULL if the log cannot be opened even as a damaged one. */
    rguard_wal *w;
    struct tool_faults faults;
    /* This many of the faults have lost no record, so they can be repaired without a peer. */
    size_t repairable;
};
/* Inspects the log in @dir. Returns 0 or a negative error; @s must be closed in both cases. */
int tool_state_open(const char *dir, struct tool_state *s);

/* Closes the handle and frees the faults. The report @s->r stays valid. */
void tool_state_close(struct tool_state *s);

/* Returns true if the report is of a raftguard log that has damage beyond a torn tail. */
bool tool_damaged(const struct rguard_wal_report *r);

/* The advice names at most this many ranges of intact records. */
#define TOOL_RUNS 4

/* The advice tells an operator what to do about a damaged log, and in which order. */
struct tool_advice
{
    /* This is 0 if the log can be cut, that is, truncated at its first damaged record. Otherwise it
     * is the error from a dry run of the cut. */
    int cut;
    /* This is the report of a dry run of truncating the log at its first damage. Its last_index is
     * where the log would end, and the records from damage_first_index to damage_last_index would
     * be dropped. */
    struct rguard_wal_report plan;
    /* This counts the intact records among those that truncating the log at its first damage would
     * drop. If that is not advised, it counts all intact records. */
    uint64_t intact;
    /* The intact records that @intact counts form @n_runs ranges of indexes. @runs has the first
     * TOOL_RUNS of them, with both ends inclusive. */
    size_t n_runs;
    struct
    {
        uint64_t first, last;
    } runs[TOOL_RUNS];
    size_t n_lines;
    /* Each line is one piece of advice. */
    char lines[4][640];
};
/* Works out the advice for the log that @s describes. @repaired says that the faults which need no
 * peer have already been repaired, as far as that is possible. */
void tool_advise(const char *dir, const struct tool_state *s, bool repaired,
                 struct tool_advice *out);

/* Prints each line of the advice to standard error, after "what to do: ". */
void tool_advice_print(const struct tool_advice *advice);

/* Adds the advice to the JSON @object, as further members. */
void tool_advice_json(json_object *object, const struct tool_advice *advice);

/* Returns the exit code for the verdict in @r, or CODE_IO if the scan failed with @error. */
int tool_code(const struct rguard_wal_report *r, int error);

/* Returns the reason why rguard_wal_open() failed with @rc, without a leading "@dir: ". */
const char *tool_why(const char *dir, int rc, const struct rguard_wal_report *r);

/* Prints why rguard_wal_open() failed with @rc, and returns the exit code for that. */
int tool_open_failed(const char *dir, int rc, const struct rguard_wal_report *r);

/* Flushes standard output, then prints "rguard-wal: @what: @why" to standard error. Returns
 * @code. */
int tool_complain(const char *what, const char *why, int code);

/* Returns the @why of the last call of tool_complain(), or "" if there was none. */
const char *tool_complaint(void);

/* Reports that a write to @name has failed with the errno value @error, and returns CODE_IO. Only
 * the first call prints, because the final flush would report the same failure again. */
int tool_output_failed(const char *name, int error);

/* Shows a progress line if standard error is a terminal and the work has lasted over a second. A
 * NULL @verb erases the line. */
void tool_progress(const char *verb, uint64_t n, const char *unit);

/* Returns the plural ending for @n things: "s", or "" if @n is 1. */
const char *tool_plural(uint64_t n);

/* This flag is set when SIGINT or SIGTERM arrives after tool_catch_interrupts(). */
extern volatile sig_atomic_t tool_interrupted;
/* Makes SIGINT and SIGTERM only set tool_interrupted, so that a command can clean up. */
void tool_catch_interrupts(void);

#endif
