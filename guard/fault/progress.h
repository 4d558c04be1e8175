/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_PROGRESS_H
#define RGUARD_GUARD_PROGRESS_H

/* A long call of an engine either makes progress or stands still. Mere computing may be an endless loop, so a
 * call makes progress only if it moves data:
 *
 *     its thread           touches a new page, reads or writes a file or a stream, or waits for a disk
 *     the other threads    have half a processor or read from a disk, while its own hardly computes
 *
 * Invariant: where /proc does not show a thread's counters, any use of a processor is progress. */
#include <stdint.h>
#include <sys/types.h>

/* The kernel says this about one thread. */
struct rguard__thread_work
{
    char state; /* This is the letter of ps(1). */
    uint64_t page_faults, bytes_read, bytes_written;
};

/* Reads the file @name of the thread @tid in the process @pid, where 0 is this one. If that fails, @text is empty. */
void rguard__read_of_thread(pid_t pid, pid_t tid, const char *name, char *text, size_t cap);
/* Fills @out for that thread. Returns false if a part is not known, which is then 0. It does not allocate. */
bool rguard__thread_work(pid_t pid, pid_t tid, struct rguard__thread_work *out);

/* Returns for how many ns the thread @tid of this process has waited for a processor, or 0 if that is not known. */
uint64_t rguard__thread_queued_ns(uint32_t tid);

/* These counters show whether one running callback of an engine makes progress. Zero them when it begins. */
struct rguard__progress
{
    /* These counters are from the last look. */
    uint64_t thread_ns, process_ns, blocks_read;
    /* These are from the last reading of /proc, which was @unread_ms ago. */
    uint64_t moved, thread_ns_then, unread_ms;
    /* True if the thread had computed since the reading before that. */
    bool computes;
};

/* Returns true if the call on the thread @tid has made progress since the last look, which was @ms ago. Its
 * streams have had @streamed calls so far. /proc is read every @reading_ms. */
bool rguard__has_progressed(struct rguard__progress *p, uint32_t tid, uint64_t streamed,
                            uint64_t ms, uint64_t reading_ms);

#endif
