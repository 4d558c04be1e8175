/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_RECOVERY_RECOVERY_H
#define RGUARD_WAL_RECOVERY_RECOVERY_H

/* The room recovery: from a directory to a handle.
 *
 *     scan.c, walk.c          verdict.c             adopt.c
 *     what is there     -->   what that means  -->  the log takes over, whole or with its damage
 *
 * A flipped bit in a segment, for one: the batch fails its checksum (walk.c), its sector is neither
 * zero nor stale (gap.c), and a valid batch lies behind it and tells what it held (faults.c). So it
 * was acknowledged, and the verdict is CORRUPT: the log is refused, or opened for the room
 * repair. */
#include "wal/log/log.h"
#include "wal/recovery/journal.h"
#include "wal/recovery/scan.h"

/* The part of a handle that is about damage. */
struct wal_damage
{
    struct wal_fault_list faults;
    struct wal_journal journal;
    size_t at_open;     /* how many faults there were */
    bool hopeless;      /* what no repair brings back is lost: the log is only to be read */
    bool forgetful;     /* of a ruin: term and vote are among that */
    uint64_t scrub_lsn; /* where the scrubber goes on; 0: at the start */
    struct wal_batch_header scrub_prev; /* the batch before that */
};

/* ---- scan.c ---- */

/* Fills @s, of which disk and options are set. */
void rguard__wal_scan(struct wal_scan *s);
void rguard__wal_scan_free(struct wal_scan *s);
/* Before the lock file is created: is this somebody else's directory, or has it no log? */
bool rguard__wal_foreign(struct rguard_disk *disk, bool *empty);

/* ---- survey.c ---- */

/* A scan that can be relied on, whatever another process has left or is doing, and its report. */
void rguard__wal_survey(struct wal_scan *s, struct rguard_wal_report *report);

/* ---- verdict.c ---- */

enum rguard_wal_verdict rguard__wal_verdict(uint32_t conditions, const char **advice);
/* For the tests of the table: row @i, from 0. false: there is no such row. */
bool rguard__wal_verdict_row(size_t i, uint32_t *condition, uint32_t *verdict, uint32_t *beats);
/* 0 for a log that can be used as it is; else the error of the scan, or of its verdict. */
int rguard__wal_scan_result(const struct wal_scan *s);
/* It can be opened with its damage. */
bool rguard__wal_openable(const struct wal_scan *s);
/* It can, if nothing is ever written. */
bool rguard__wal_readable(const struct wal_scan *s);
void rguard__wal_report(const struct wal_scan *s, struct rguard_wal_report *report);
/* Says that the directory has no log, and returns the error for that. */
int rguard__wal_report_no_log(struct rguard_wal_report *report);
/* "record 3", "records 3 to 5", "records from 3 on" (@last 0), or nothing (@first 0). */
void rguard__wal_range(uint64_t first, uint64_t last, char *text, size_t len);

/* ---- options.c: the caller's structs ---- */

/* Checks @in and fills in the defaults. @report says what is wrong. */
int rguard__wal_resolve(const struct rguard_wal_options *in, struct rguard_wal_options *out,
                        struct rguard_wal_report *report);
bool rguard__wal_report_usable(const struct rguard_wal_report *report);
void rguard__wal_report_out(const struct rguard_wal_report *r, struct rguard_wal_report *out);
/* For failures before there is anything to report about. Returns @rc. */
int rguard__wal_explain(struct rguard_wal_report *report, int rc, const char *what);

/* ---- handle.c ---- */

/* A handle without a log. Takes @disk over, also when it fails. */
int rguard__wal_new(struct rguard_disk *disk, const struct rguard_wal_options *options,
                    rguard_wal **out, struct rguard_wal_report *report);
void rguard__wal_close_files(rguard_wal *w);
/* Frees it, and writes nothing. */
void rguard__wal_release(rguard_wal *w);

/* ---- adopt.c ---- */

/* The scan has found no log, a log that is whole, or one that is damaged. */
int rguard__wal_create(rguard_wal *w, const struct wal_scan *s);
int rguard__wal_adopt(rguard_wal *w, struct wal_scan *s);
int rguard__wal_adopt_damaged(rguard_wal *w, struct wal_scan *s);
/* Scans a log again that should be whole now; w->damaged says whether it is. An error poisons. */
int rguard__wal_readopt(rguard_wal *w, struct rguard_wal_report *r);
/* Writes the copies of a segment's header that g->bad_headers names, if any. */
int rguard__wal_mend_headers(rguard_wal *w, const struct wal_segment *g);

#endif
