/* SPDX-License-Identifier: Apache-2.0 */
/* The crash file: a dying process writes its fatal violation there, and the next one reads it.
 *
 *     crash file = struct rguard__crash; in that of a replica, then the names of the functions
 *
 * Invariant: a record is accepted only if it is complete and its checksum matches. */
#include "guard/violation/crash.h"
#include "guard/violation/violation.h"

#include <raftguard/crc32c.h>
#include <raftguard/trace.h>

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/uio.h>
#include <unistd.h>

static char crash_path[RGUARD__CRASH_PATH_MAX];
/* True if crash_path came from a replica (rguard__crash_default_path()), and not from the program. */
static bool path_is_default;
/* True if a fatal fault is also reported on standard error. */
static bool to_stderr;

void rguard__crash_path(const char *path)
{
    memcpy(crash_path, path, strlen(path) + 1);
    path_is_default = false;
}

bool rguard__crash_default_path(const char *path)
{
    if ((crash_path[0] != '\0' && !path_is_default) || strlen(path) >= sizeof crash_path) {
        return false;
    }
    rguard__crash_path(path);
    path_is_default = true;
    return true;
}

void rguard__crash_to_stderr(bool on)
{
    to_stderr = on;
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

static struct iovec text(const char *s)
{
    return (struct iovec){(void *)(uintptr_t)s, strlen(s)};
}

/* Appends the backtrace's function names to a replica's crash file, and prints them if asked to. */
static void report_symbols(const struct rguard_violation *v)
{
    char names[RGUARD__SYMBOLS_BYTES];
    if (!path_is_default && !to_stderr) {
        return;
    }
    rguard__symbolize_fault(v, names);
    int fd = path_is_default ? open(crash_path, O_WRONLY | O_APPEND | O_CLOEXEC) : -1;
    if (fd >= 0) {
        (void)!write(fd, names, strlen(names));
        close(fd);
    }
    const struct iovec line[] = {text("raftguard: fatal fault ("),
                                 text(rguard_violation_kind_name(v->kind)), text(") in "),
                                 text(names), text("\n")};
    if (to_stderr) {
        (void)!writev(STDERR_FILENO, line, sizeof line / sizeof line[0]);
    }
}

/* The hooks run before the backtrace is taken, so that a leader's handover message is not
 * delayed. */
void rguard__fatal(struct rguard_violation *v, int signo, uintptr_t fp)
{
    v->class_ = RGUARD_CLASS_FATAL;
    rguard__detected(v);
    v->n_frames = rguard__backtrace(v->frames, RGUARD_VIOLATION_FRAMES, v->pc, fp, 0);
    if (!rguard__thread.in_selftest) {
        rguard_trace(RGUARD_TRACE_DIED, v->term, v->index, (uint64_t)signo, 0);
        rguard__record(v);
        write_crash_file(v);
        report_symbols(v);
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

void rguard__crash_symbols(const char *path, char out[RGUARD__SYMBOLS_BYTES])
{
    memset(out, 0, RGUARD__SYMBOLS_BYTES);
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0) {
        return;
    }
    ssize_t n = pread(fd, out, RGUARD__SYMBOLS_BYTES - 1, sizeof(struct rguard__crash));
    close(fd);
    for (ssize_t i = 0; i < n; i++) {
        out[i] = out[i] < ' ' || out[i] > '~' ? '?' : out[i];
    }
}
