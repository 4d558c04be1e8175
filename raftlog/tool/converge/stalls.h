/* SPDX-License-Identifier: Apache-2.0 */
#ifndef CV_STALLS_H
#define CV_STALLS_H

#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>

/* Measures stalls of the machine. Two processes, the probes, run beside a cluster and share
 * nothing with it but the machine. One sleeps and notes when it wakes late. The other overwrites a
 * block durably, as a log does, and notes when that takes long. Times are CLOCK_MONOTONIC, in ns. */

enum cv_stall_kind { CV_STALL_SCHEDULER, CV_STALL_DISK, CV_STALL_KINDS };

/* A probe or a node was held up from @from until @to. */
struct cv_stall
{
    uint64_t from, to;
    enum cv_stall_kind kind;
};

/* Holds the probes, and the stalls that they have reported. All zero is a meter that is stopped. */
struct cv_stalls
{
    struct cv_stall *v;
    size_t n, cap;
    pid_t probes[CV_STALL_KINDS];
    /* The probes report through this pipe. */
    int fd;
};

/* Starts the probes, with a file in @dir. They die with the caller. Returns 0 or -errno, and the
 * caller calls cv_stalls_stop() in both cases. */
int cv_stalls_start(struct cv_stalls *s, const char *dir);
/* Appends the stalls that have ended since the last call to s->v. */
void cv_stalls_read(struct cv_stalls *s);
/* Notes a stall if process @pid has waited long for a processor since the last call, which was at
 * most a few ms ago. The scheduler favours a probe that mostly sleeps, so a busy node can wait far
 * longer. *@waited_ns keeps the kernel's count between calls, and is 0 for a new process. */
void cv_stalls_sample(struct cv_stalls *s, pid_t pid, uint64_t *waited_ns);
/* Ends the probes and frees the stalls. */
void cv_stalls_stop(struct cv_stalls *s);

/* Returns "scheduler" or "disk". */
const char *cv_stall_name(enum cv_stall_kind kind);

#endif
