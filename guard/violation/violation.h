/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_VIOLATION_H
#define RGUARD_GUARD_VIOLATION_H

/* The violation module reports violations, whichever detector has found them. It has three stages:
 *
 *     detected   at once, while the class may still change    probe, trace, hooks
 *     recorded   when the class is final                      the ring
 *     fatal      the process is about to end                  both, crash files, a restart */
#include "guard/support/support.h"
#include "guard/violation/crash.h"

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

/* ---- fatal.c; all of it is signal-safe ------------------------------------------------------- */

/* Classifies @v as FATAL, runs the hooks, records and reports it, and restarts the process if that
 * is enabled. If it returns, the caller ends the process. @fp is the frame pointer of the function
 * that contains @v->pc. */
void rguard__fatal(struct rguard_violation *v, int signo, uintptr_t fp);

/* The trap calls this for each fault. If the fault is one in a step of rguard__fatal(), that goes
 * on with its next step, and this call does not return. */
void rguard__fatal_skip_step(void);

/* These two work as rguard__fatal() does, and abort the process if it is not restarted. The second
 * is for a violation that the caller has found itself. */
__attribute__((noreturn)) void rguard__die_at(struct rguard_violation *v, uintptr_t fp);
__attribute__((noreturn)) void rguard__die(struct rguard_violation *v);

/* A line on standard error is made of at most this many strings. */
#define RGUARD__MAX_WORDS 6u

/* Writes "raftguard: ", the @n strings in @words, escaped, and a newline to standard error, at once. */
void rguard__say_on_stderr(const char *const words[], unsigned n);

/* Returns what rguard__crash_to_stderr() has set. */
bool rguard__may_use_stderr(void);

#pragma GCC visibility pop

#endif
