/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_VIOLATION_H
#define RGUARD_GUARD_VIOLATION_H

/* The violation module reports violations, whichever detector has found them. It has three stages:
 *
 *     detected   at once, while the class may still change    probe, trace, hooks
 *     recorded   when the class is final                      the ring
 *     fatal      the process is about to end                  both, and the crash file */
#include "guard/support/support.h"

#pragma GCC visibility push(hidden)

/* Fills in @v's time, its thread, and the log entry that the thread is applying. This is
 * signal-safe. */
void rguard__violation_now(struct rguard_violation *v);

/* Announces @v at once: fires the USDT probe, writes a trace record and calls the program's hooks.
 * This is signal-safe, as hooks have to be. */
void rguard__detected(const struct rguard_violation *v);

/* Adds @v, whose class is final, to the ring that rguard_violation_next() reads. This is
 * signal-safe. */
void rguard__record(const struct rguard_violation *v);

/* Calls rguard__detected() and rguard__record() for a violation whose class is final from the
 * start. Copies it to @out, unless that is NULL. */
void rguard__report(const struct rguard_violation *v, struct rguard_violation *out);

/* Classifies @v as FATAL, runs the hooks, adds it to the violation ring, and writes the crash file.
 * @fp is the frame pointer of the function that contains @v->pc. This is signal-safe. */
void rguard__fatal(struct rguard_violation *v, int signo, uintptr_t fp);

/* Reports @v as rguard__fatal() does, then aborts the process. */
__attribute__((noreturn)) void rguard__die(struct rguard_violation *v);

/* ---- the crash file -------------------------------------------------------------------------- */

/* The path of the crash file has at most this many bytes, with its NUL. */
#define RGUARD__CRASH_PATH_MAX 4096u
/* A crash file starts with this number, which reads "RGCRASH1". */
#define RGUARD__CRASH_MAGIC   0x3148534152434752u
#define RGUARD__CRASH_VERSION 3u

/* A crash file starts with this record. */
struct rguard__crash
{
    uint64_t magic;
    uint32_t version;
    uint32_t size;
    struct rguard_violation v;
    /* This is the CRC32C of all the bytes before it. */
    uint32_t crc;
    uint32_t reserved;
};

/* Sets the path of the file that rguard__fatal() writes; "" means none. The path is copied. */
void rguard__crash_path(const char *path);

#pragma GCC visibility pop

#endif
