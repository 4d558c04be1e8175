/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_REPORT_H
#define RGUARD_GUARD_REPORT_H

/* The report of a fatal violation, for a person to read. */
#include <raftguard/guard.h>

/* A violation's field `what` has this word if checked code has read a byte that it must not use, and has
 * then written it. The heap finds that write later, and fills in the stack of the read. */
#define RGUARD__UPDATE "update"

static inline bool rguard__is_update(const struct rguard_violation *v)
{
    return __builtin_memcmp(v->what, RGUARD__UPDATE, sizeof RGUARD__UPDATE) == 0;
}

/* Returns true if @v is an access through a null pointer, or to a member of what that points to.
 * The kind of such a violation is RGUARD_V_WILD. A signal handler may call this. */
bool rguard__is_null_dereference(const struct rguard_violation *v);

/* Returns what the fatal signal @signo means, as in "arithmetic error (SIGFPE)". */
const char *rguard__signal_words(int signo);

/* Writes a report of @v to standard error: what happened, in which entry, the stack, and where the
 * block was allocated. Call it on the thread that found @v. It takes no lock, does not allocate,
 * and returns also if the stack is smashed, so a signal handler may call it.
 *
 * @wait: if false, the slow part, which finds files and lines, is finished by another process
 *        after the call has returned. That process holds no descriptor but standard error, and
 *        begins at the caller's execve(2), by releasing its memory. A caller that is about
 *        to exit should wait, because a container ends with its first process. */
void rguard__print_report(const struct rguard_violation *v, bool wait);

#endif
