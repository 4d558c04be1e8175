/* SPDX-License-Identifier: Apache-2.0 */
/* The last words of a process, and how the next one reads them.
 *
 * Invariant: a crash file is believed only when it is whole and its checksum passes. */
#include "guard/violation/violation.h"

#include <raftguard/crc32c.h>
#include <raftguard/trace.h>

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <unistd.h>

static char crash_path[RGUARD__CRASH_PATH_MAX];

void rguard__crash_path(const char *path)
{
    memcpy(crash_path, path, strlen(path) + 1);
}

static void write_crash_file(const struct rguard_violation *v)
{
    if (crash_path[0] == '\0') {
        return;
    }
    struct rguard__crash crash;
    memset(&crash, 0, sizeof crash);
    crash.magic = RGUARD__CRASH_MAGIC;
    crash.version = RGUARD__CRASH_VERSION;
    crash.size = sizeof crash;
    crash.v = *v;
    crash.crc = rguard_crc32c(0, &crash, offsetof(struct rguard__crash, crc));
    int fd = open(crash_path, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
    if (fd >= 0) {
        ssize_t n = write(fd, &crash, sizeof crash);
        (void)n;
        close(fd);
    }
}

/* Hooks first: nobody waits for a backtrace to tell the peers. */
void rguard__fatal(struct rguard_violation *v, int signo, uintptr_t fp)
{
    v->class_ = RGUARD_CLASS_FATAL;
    rguard__detected(v);
    v->n_frames = rguard__backtrace(v->frames, RGUARD_VIOLATION_FRAMES, v->pc, fp, 0);
    if (!rguard__thread.private_) {
        rguard_trace(RGUARD_TRACE_DIED, v->term, v->index, (uint64_t)signo, 0);
        rguard__record(v);
        write_crash_file(v);
    }
}

void rguard__die(struct rguard_violation *v)
{
    rguard__fatal(v, SIGABRT, (uintptr_t)__builtin_frame_address(0));
    rguard__default_action(SIGABRT, false);
    abort();
}

int rguard_crash_read(const char *path, struct rguard_violation *out)
{
    if (path == NULL || out == NULL) {
        return -EINVAL;
    }
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0) {
        return -errno;
    }
    struct rguard__crash crash;
    ssize_t n = read(fd, &crash, sizeof crash);
    int rv = n < 0 ? -errno : 0;
    close(fd);
    if (rv != 0) {
        return rv;
    }
    if (n != (ssize_t)sizeof crash || crash.magic != RGUARD__CRASH_MAGIC ||
        crash.version != RGUARD__CRASH_VERSION || crash.size != sizeof crash ||
        crash.crc != rguard_crc32c(0, &crash, offsetof(struct rguard__crash, crc))) {
        return RGUARD_ECHECKSUM;
    }
    *out = crash.v;
    return 0;
}
