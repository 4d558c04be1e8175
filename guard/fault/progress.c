/* SPDX-License-Identifier: Apache-2.0 */
/* Tells a call that makes progress from one that stands still. progress.h has the rule.
 *
 * Tests: tests/unit/test_progress.c. */
#include "guard/fault/progress.h"

#include "guard/support/support.h"

#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <sys/resource.h>
#include <unistd.h>

#define MS UINT64_C(1000000) /* A millisecond has this many nanoseconds. */
/* A thread that computes takes at least one part in so many of a processor. One that polls takes far less. */
#define LEAST_SHARE 20u

void rguard__read_of_thread(pid_t pid, pid_t tid, const char *name, char *text, size_t cap)
{
    char path[80];
    if (pid == 0) {
        snprintf(path, sizeof path, "/proc/self/task/%d/%s", tid, name);
    } else {
        snprintf(path, sizeof path, "/proc/%d/task/%d/%s", pid, tid, name);
    }
    const int fd = open(path, O_RDONLY | O_CLOEXEC);
    const ssize_t n = fd >= 0 ? read(fd, text, cap - 1) : 0;
    text[n > 0 ? n : 0] = '\0';
    if (fd >= 0) {
        close(fd);
    }
}

bool rguard__thread_work(pid_t pid, pid_t tid, struct rguard__thread_work *out)
{
    char text[512];
    uint64_t minor = 0, major = 0;
    *out = (struct rguard__thread_work){.state = 0};
    rguard__read_of_thread(pid, tid, "stat", text, sizeof text);
    const char *fields = strrchr(text, ')');
    const bool has_faults =
        fields != NULL && sscanf(fields, ") %c %*d %*d %*d %*d %*d %*u %" SCNu64 " %*u %" SCNu64,
                                 &out->state, &minor, &major) == 3;
    out->page_faults = minor + major;
    rguard__read_of_thread(pid, tid, "io", text, sizeof text);
    const bool has_bytes = sscanf(text, "rchar: %" SCNu64 " wchar: %" SCNu64, &out->bytes_read,
                                  &out->bytes_written) == 2;
    return has_faults && has_bytes;
}

uint64_t rguard__thread_queued_ns(uint32_t tid)
{
    char text[80];
    uint64_t ns;
    rguard__read_of_thread(0, (pid_t)tid, "schedstat", text, sizeof text);
    return sscanf(text, "%*u %" SCNu64, &ns) == 1 ? ns : 0;
}

/* Returns true if the thread @tid itself has moved data since the last reading of /proc. */
static bool has_moved_data(struct rguard__progress *p, uint32_t tid, uint64_t streamed)
{
    struct rguard__thread_work w;
    const bool is_known = rguard__thread_work(0, (pid_t)tid, &w);
    const uint64_t before = p->moved;
    p->moved =
        streamed + (is_known ? w.page_faults + w.bytes_read + w.bytes_written : p->thread_ns);
    p->computes = is_known && (p->thread_ns - p->thread_ns_then) * LEAST_SHARE >= p->unread_ms * MS;
    p->thread_ns_then = p->thread_ns;
    p->unread_ms = 0;
    return p->moved != before || w.state == 'D';
}

bool rguard__has_progressed(struct rguard__progress *p, uint32_t tid, uint64_t streamed,
                            uint64_t ms, uint64_t reading_ms)
{
    const struct rguard__progress last = *p;
    struct timespec own = {0};
    struct rusage all = {0};
    /* The kernel derives the id of a thread's processor clock in this way. */
    (void)clock_gettime((clockid_t)(~tid << 3 | 6), &own);
    (void)getrusage(RUSAGE_SELF, &all);
    p->thread_ns = (uint64_t)own.tv_sec * 1000 * MS + (uint64_t)own.tv_nsec;
    p->process_ns = rguard__clock_ns(CLOCK_PROCESS_CPUTIME_ID);
    p->blocks_read = (uint64_t)all.ru_inblock;
    p->unread_ms += ms;
    const bool process_works =
        p->process_ns - last.process_ns >= ms * MS / 2 || p->blocks_read != last.blocks_read;
    if (p->unread_ms >= reading_ms && has_moved_data(p, tid, streamed)) {
        return true;
    }
    /* Only a call that waits can have left its work to other threads. */
    return process_works && !p->computes;
}
