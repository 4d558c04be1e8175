/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_VIOLATION_H
#define RGUARD_GUARD_VIOLATION_H

/* violation: who hears of a violation, whoever has found it.
 *
 *     detected   at once, while the class may still change    probe, trace, hooks
 *     recorded   when the class is final                      the ring
 *     fatal      the process is about to end                  both, and the crash file */
#include "guard/support/support.h"

#pragma GCC visibility push(hidden)

/* Fills in the time, the thread, and the entry that it is applying. Signal-safe. */
void rguard__violation_now(struct rguard_violation *v);

/* Signal-safe, as hooks have to be. */
void rguard__detected(const struct rguard_violation *v);

/* Signal-safe. */
void rguard__record(const struct rguard_violation *v);

/* Both, for a violation whose class is final from the start. Copies it to @out, if not NULL. */
void rguard__report(const struct rguard_violation *v, struct rguard_violation *out);

/* Makes @v FATAL and tells everybody. @fp: of the frame that @v->pc is in. Signal-safe. */
void rguard__fatal(struct rguard_violation *v, int signo, uintptr_t fp);

/* The same, and then abort(). */
__attribute__((noreturn)) void rguard__die(struct rguard_violation *v);

/* ---- the crash file -------------------------------------------------------------------------- */

#define RGUARD__CRASH_PATH_MAX 4096u               /* with its NUL */
#define RGUARD__CRASH_MAGIC    0x3148534152434752u /* "RGCRASH1" */
#define RGUARD__CRASH_VERSION  3u

struct rguard__crash
{
    uint64_t magic;
    uint32_t version;
    uint32_t size;
    struct rguard_violation v;
    uint32_t crc; /* CRC32C of everything before it */
    uint32_t reserved;
};

/* Where rguard__fatal() writes it; "" for nowhere. Copied. */
void rguard__crash_path(const char *path);

#pragma GCC visibility pop

#endif
