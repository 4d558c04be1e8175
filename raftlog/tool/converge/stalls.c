/* SPDX-License-Identifier: Apache-2.0 */
/* The probes that measure stalls of the machine. They are processes, because the supervisor must
 * have a single thread to fork the nodes, and because its own work is no stall. */
#include "stalls.h"

#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include "converge.h"
#include "reply.h"

/* A delay of at least this many ns is reported. */
#define LEAST_NS 10000000u

/* Each probe pauses for this many ns between two samples. The disk probe so adds 100 durable writes
 * a second to the thousands of a cluster. */
static const long pause_ns[CV_STALL_KINDS] =
    {[CV_STALL_SCHEDULER] = 2000000, [CV_STALL_DISK] = 10000000};

[[noreturn]] static void probe(enum cv_stall_kind kind, int file, int reports, pid_t parent);

int cv_stalls_start(struct cv_stalls *s, const char *dir)
{
    const pid_t parent = getpid();
    int ends[2];
    if (pipe2(ends, O_CLOEXEC | O_NONBLOCK) != 0) {
        return -errno;
    }
    *s = (struct cv_stalls){.fd = ends[0]};
    const int file = cv_scratch_open(dir);
    int rv = file < 0 ? file : 0;
    for (enum cv_stall_kind kind = 0; kind < CV_STALL_KINDS && rv == 0; kind++) {
        s->probes[kind] = fork();
        if (s->probes[kind] == 0) {
            probe(kind, file, ends[1], parent);
        }
        rv = s->probes[kind] < 0 ? -errno : 0;
    }
    if (file >= 0) {
        close(file);
    }
    close(ends[1]);
    return rv;
}

void cv_stalls_read(struct cv_stalls *s)
{
    for (struct cv_stall stall;
         s->fd > 0 && read(s->fd, &stall, sizeof stall) == (ssize_t)sizeof stall;) {
        s->v = cv_reserve(s->v, s->n, &s->cap, sizeof *s->v);
        s->v[s->n++] = stall;
    }
}

void cv_stalls_sample(struct cv_stalls *s, pid_t pid, uint64_t *waited_ns)
{
    char path[40];
    unsigned long long waited;
    snprintf(path, sizeof path, "/proc/%d/schedstat", (int)pid);
    FILE *f = s->fd > 0 ? fopen(path, "re") : NULL;
    if (f == NULL) {
        return;
    }
    if (fscanf(f, "%*u %llu", &waited) == 1) {
        if (*waited_ns != 0 && waited >= *waited_ns + LEAST_NS) {
            const uint64_t now = cv_now();
            s->v = cv_reserve(s->v, s->n, &s->cap, sizeof *s->v);
            s->v[s->n++] = (struct cv_stall){now - (waited - *waited_ns), now, CV_STALL_SCHEDULER};
        }
        *waited_ns = waited;
    }
    fclose(f);
}

void cv_stalls_stop(struct cv_stalls *s)
{
    for (const pid_t *pid = s->probes; pid < s->probes + CV_STALL_KINDS && *pid > 0; pid++) {
        kill(*pid, SIGKILL);
        waitpid(*pid, NULL, 0);
    }
    if (s->fd > 0) {
        close(s->fd);
    }
    free(s->v);
    *s = (struct cv_stalls){0};
}

const char *cv_stall_name(enum cv_stall_kind kind)
{
    return kind == CV_STALL_DISK ? "disk" : "scheduler";
}

/* A stall that does not fit into the pipe is dropped, so it excuses nothing. */
[[noreturn]] static void probe(enum cv_stall_kind kind, int file, int reports, pid_t parent)
{
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    prctl(PR_SET_NAME, "rguard-probe");
    for (uint64_t now = cv_now(); getppid() == parent;) {
        struct cv_stall stall = {.from = now + (uint64_t)pause_ns[kind], .kind = kind};
        nanosleep(&(struct timespec){.tv_nsec = pause_ns[kind]}, NULL);
        if (kind == CV_STALL_DISK) {
            stall.from = cv_now();
            (void)cv_scratch_write(file, 0);
        }
        stall.to = now = cv_now();
        if (stall.to >= stall.from + LEAST_NS && write(reports, &stall, sizeof stall) < 0 &&
            errno != EAGAIN) {
            break;
        }
    }
    _exit(0);
}
