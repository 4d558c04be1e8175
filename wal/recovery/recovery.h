/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_RECOVERY_RECOVERY_H
#define RGUARD_WAL_RECOVERY_RECOVERY_H

/* The module recovery turns a directory into an open log.
 *
 *     scan.c, walk.c          verdict.c             open.c
 *     what is there     -->   what that means  -->  a handle takes the log over, intact or damaged
 *
 * Take a flipped bit in a segment. The batch fails its checksum, and its sector is neither zero nor
 * stale (walk.c). A valid batch follows it, and tells what it held (faults.c). So it was
 * acknowledged, and the verdict is CORRUPT: the log is refused, or opened for the module repair. */
#include "wal/log/log.h"
#include "wal/recovery/journal.h"
#include "wal/recovery/scan.h"

/* The part of a handle that tracks damage, its repair and the scrubber. */
struct wal_damage
{
    struct wal_fault_list faults;
    struct wal_journal journal;
    /* The number of faults that the open found. */
    size_t at_open;
    /* True if something is lost that no repair can bring back. The log can then only be read. */
    bool unrepairable;
    /* True if this unrepairable log has also lost its latest term and vote. */
    bool vote_lost;
    /* True if this unrepairable log may have had records after the last one that is known. */
    bool end_lost;
    /* True if the device has failed to open a segment of this unrepairable log. No record is known
     * then, although the other segments may be intact. */
    bool scan_aborted;
    /* The byte offset in the log (LSN) at which the scrubber continues, or 0 for the start of the
     * log. */
    uint64_t scrub_lsn;
    /* The present pass ends at this LSN, or with the log if that is 0. */
    uint64_t scrub_end;
    /* The header of the batch before `scrub_lsn`. */
    struct wal_batch_header scrub_prev;
    /* The scrubber has read this many bytes of batches since the log was opened. */
    uint64_t scrub_bytes;
};

/* ---- scan.c ---- */

/* Scans the directory once, and fills in @s. The caller has set s->disk and s->options. */
void rguard__wal_scan(struct wal_scan *s);
/* Frees everything that the scan @s still owns. */
void rguard__wal_scan_free(struct wal_scan *s);
/* Returns true if the directory belongs to another program, and sets *@empty if it holds no log. It
 * only lists the directory, so it can be called before the lock file is created. */
bool rguard__wal_foreign(struct rguard_disk *disk, bool *empty);

/* Scans the directory for an open, and fills in @report. An open for writing first completes an
 * interrupted repair. A read-only open repeats the scan until its result is stable, because a
 * writer may be at work. */
void rguard__wal_scan_stable(struct wal_scan *s, struct rguard_wal_report *report);

/* ---- verdict.c ---- */

/* Returns the verdict for a set of WAL_C_* @conditions. Unless @advice is NULL, it gets the advice
 * for the operator. */
enum rguard_wal_verdict rguard__wal_verdict(uint32_t conditions, const char **advice);
/* Copies out row @i of the verdict table, counted from 0, for tests. *@outranks gets the conditions
 * of later rows that would give another verdict. Returns false if there is no such row. */
bool rguard__wal_verdict_row(size_t i, uint32_t *condition, uint32_t *verdict, uint32_t *outranks);
/* Returns 0 if the scanned log can be used as it is. Otherwise it returns the scan's error, or the
 * error for its verdict. */
int rguard__wal_scan_result(const struct wal_scan *s);
/* Returns true if the damaged log can be opened for repair. It cannot if the scan failed or listed
 * no fault, the log is another node's or has another version, its term and vote are lost or stale,
 * valid batches contradict each other, or a segment is lost that does not lie between two surviving
 * ones. */
bool rguard__wal_openable(const struct wal_scan *s);
/* Returns true if records of the damaged log can be read, provided that nothing is ever written. */
bool rguard__wal_readable(const struct wal_scan *s);
/* Fills in @report with the verdict and the findings of the scan @s. */
void rguard__wal_report(const struct wal_scan *s, struct rguard_wal_report *report);
/* Says in @report that the directory holds no log, and returns RGUARD_EFOREIGN. */
int rguard__wal_report_no_log(struct rguard_wal_report *report);
/* Formats a range of indexes: "record 3", "records 3 to 5", "records from 3 on" if @last is 0, or
 * "" if @first is 0. */
void rguard__wal_range(uint64_t first, uint64_t last, char *text, size_t len);

/* ---- open.c: the caller's structs ---- */

/* Checks the caller's options @in, and copies them to @out with the defaults filled in. On -EINVAL,
 * @report says what is wrong. */
int rguard__wal_resolve(const struct rguard_wal_options *in, struct rguard_wal_options *out,
                        struct rguard_wal_report *report);
/* Returns true if the caller's @report is NULL or has a plausible size. */
bool rguard__wal_report_usable(const struct rguard_wal_report *report);
/* Copies @r to the caller's report @out, as far as out->size goes. @out may be NULL. */
void rguard__wal_report_out(const struct rguard_wal_report *r, struct rguard_wal_report *out);
/* Writes "@what: <error>" into @report, for a failure before any scan. Returns @rc. */
int rguard__wal_explain(struct rguard_wal_report *report, int rc, const char *what);

/* ---- open.c: handles ---- */

/* Allocates a handle that has no log yet. It takes ownership of @disk, also when it fails. */
int rguard__wal_new(struct rguard_disk *disk, const struct rguard_wal_options *options,
                    rguard_wal **out, struct rguard_wal_report *report);
/* Closes the metadata file and the segment files that are open for writing and reading. */
void rguard__wal_close_files(rguard_wal *w);
/* Frees the handle with its disk and its lock, and writes nothing. */
void rguard__wal_release(rguard_wal *w);

/* ---- open.c: from a scan to a handle ---- */

/* Creates a new log in a directory where the scan @s has found none. */
int rguard__wal_create(rguard_wal *w, const struct wal_scan *s);
/* Takes over the intact log that the scan @s has found. Unless the handle is read-only, this drops
 * a torn tail, removes unfinished files and rewrites bad copies of headers and metadata. */
int rguard__wal_adopt(rguard_wal *w, struct wal_scan *s);
/* Takes over the damaged log that the scan @s has found, with its faults, and writes nothing. */
int rguard__wal_adopt_damaged(rguard_wal *w, struct wal_scan *s);
/* Scans the log again after a repair, and takes it over. Afterwards w->damaged says whether damage
 * is left. An error poisons the log. */
int rguard__wal_rescan(rguard_wal *w, struct rguard_wal_report *r);
/* Rewrites the copies of the header of segment @g that g->bad_headers names, if there are any. */
int rguard__wal_repair_headers(rguard_wal *w, const struct wal_segment *g);

#endif
