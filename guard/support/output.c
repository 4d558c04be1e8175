/* SPDX-License-Identifier: Apache-2.0 */
/* Writes to standard error without waiting for its reader. O_NONBLOCK cannot be set there, because
 * other processes share that flag and do not expect it. So the way depends on the kind of file:
 *
 *     a socket                sendmsg() with MSG_DONTWAIT
 *     a pipe or a terminal    a descriptor of its own with O_NONBLOCK, opened through /proc
 *     if that is refused      poll(), and then at most PIPE_BUF bytes, which a pipe with room takes
 *     a file on a disk        an ordinary write, since it has no reader to wait for
 *
 * Invariant: each line is either written to its end or counted, and a line that follows a cut one
 * begins a line of its own. */
#include "guard/support/output.h"

#include "guard/support/escape.h"
#include "guard/support/support.h"
#include "guard/support/syscall.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <poll.h>
#include <stdatomic.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

/* A reader that has made no room for this long counts as stalled, and nothing waits for it. */
#define PATIENCE_MS 1000u
/* Callers that are not to wait do so for a terminal all the same, but for at most this many
 * microseconds in each second. A terminal refuses a write, and does not poll as writable, while
 * another process is writing to it. */
#define TERMINAL_US 20000u
/* This is the device number of /dev/ptmx. Opening that again would create another terminal. */
#define PTMX 0x502u
/* The notice of dropped lines has this many strings. */
#define NOTICE_WORDS 3u
#define MAX_PARTS    (NOTICE_WORDS + RGUARD__OUTPUT_WORDS)

/* This many lines have been dropped in all, and this many since the last notice of that. */
static _Atomic uint64_t dropped, untold;
/* Standard error has refused every write since this time, or it is 0. */
static _Atomic uint64_t full_since_ms;
/* Such callers have waited for this many microseconds in this second of the clock. */
static _Atomic uint64_t waited_us, waited_in;
/* `cut` is true if the last write has ended in the middle of a line. */
static _Atomic bool cut, ending;

static void write_parts(struct iovec *parts, unsigned n, bool waits);

static struct iovec part_of(const char *text)
{
    return (struct iovec){(void *)(uintptr_t)text, strlen(text)};
}

/* Writes @number in decimal so that its NUL is at @end, and returns where it begins. */
static const char *decimal(uint64_t number, char *end)
{
    *end = '\0';
    do {
        *--end = (char)('0' + number % 10);
        number /= 10;
    } while (number > 0);
    return end;
}

void rguard__output(const char *const words[], unsigned n, bool waits)
{
    char digits[24];
    const uint64_t earlier = atomic_exchange(&untold, 0);
    struct iovec parts[MAX_PARTS] = {
        part_of(cut ? "\n" : ""),
        part_of(earlier > 0 ? "raftguard: lines that standard error did not take: " : ""),
        part_of(earlier > 0 ? decimal(earlier, digits + sizeof digits - 2) : "")};
    digits[sizeof digits - 2] = '\n';
    parts[NOTICE_WORDS - 1].iov_len += earlier > 0;
    n = NOTICE_WORDS + (unsigned)rguard__min(n, RGUARD__OUTPUT_WORDS);
    for (unsigned i = NOTICE_WORDS; i < n; i++) {
        parts[i] = part_of(words[i - NOTICE_WORDS]);
    }
    write_parts(parts, n, waits || ending);

    uint64_t lost = 0;
    for (unsigned i = NOTICE_WORDS; i < n; i++) {
        for (size_t at = 0; at < parts[i].iov_len; at++) {
            lost += ((const char *)parts[i].iov_base)[at] == '\n';
        }
    }
    dropped += lost;
    untold += lost + (parts[NOTICE_WORDS - 1].iov_len > 0 ? earlier : 0);
}

/* This is not inlined, so that a line without an escape takes little of a signal handler's stack. */
__attribute__((noinline)) static void output_escaped(const char *const words[], unsigned n,
                                                     bool waits)
{
    char line[RGUARD__LINE_BYTES];
    size_t len = 0;
    for (unsigned i = 0; i < n; i++) {
        len += rguard__escape(line + len, sizeof line - len, words[i]);
    }
    rguard__output((const char *[]){line, "\n"}, 2, waits);
}

void rguard__output_line(const char *const words[], unsigned n, bool waits)
{
    const char *line[RGUARD__OUTPUT_WORDS];
    RGUARD_ASSERT(n < RGUARD__OUTPUT_WORDS);
    for (unsigned i = 0; i < n; i++) {
        if (!rguard__is_printable(words[i])) {
            output_escaped(words, n, waits);
            return;
        }
        line[i] = words[i];
    }
    line[n] = "\n";
    rguard__output(line, n + 1, waits);
}

void rguard__output_ending(void)
{
    ending = true;
}

uint64_t rguard__output_dropped(void)
{
    return dropped;
}

/* ---- writing --------------------------------------------------------------------------------- */

/* Waits for at most @ms, and returns true if a write would now succeed or fail at once. */
static bool has_room(uint64_t ms)
{
    struct pollfd p = {.fd = STDERR_FILENO, .events = POLLOUT};
    struct timespec limit = {(time_t)(ms / 1000), (long)(ms % 1000) * 1000000};
    return RGUARD__SYSCALL(SYS_ppoll, &p, 1, &limit) > 0;
}

/* This is the weakest way. It can still wait if another writer takes the room first, or if a
 * terminal has room for only a part of the line. */
static long write_if_room(const struct iovec *parts, unsigned n)
{
    struct iovec some[MAX_PARTS];
    size_t left = PIPE_BUF;
    for (unsigned i = 0; i < n; i++) {
        some[i] = (struct iovec){parts[i].iov_base, rguard__min(parts[i].iov_len, left)};
        left -= some[i].iov_len;
    }
    return has_room(0) ? RGUARD__SYSCALL(SYS_writev, STDERR_FILENO, some, n) : -EAGAIN;
}

/* Writes what standard error takes now. Returns the number of bytes, or -errno. */
static long write_once(struct iovec *parts, unsigned n)
{
    struct stat st = {.st_mode = 0};
    RGUARD__SYSCALL(SYS_fstat, STDERR_FILENO, &st);
    if (!(S_ISSOCK(st.st_mode) || S_ISFIFO(st.st_mode) || S_ISCHR(st.st_mode))) {
        return RGUARD__SYSCALL(SYS_writev, STDERR_FILENO, parts, n);
    }
    if (S_ISSOCK(st.st_mode)) {
        const struct msghdr m = {.msg_iov = parts, .msg_iovlen = n};
        return RGUARD__SYSCALL(SYS_sendmsg, STDERR_FILENO, &m, MSG_DONTWAIT | MSG_NOSIGNAL);
    }
    /* A descriptor that is not open for writing must not become so. */
    const bool reopens = st.st_rdev != PTMX && (RGUARD__SYSCALL(SYS_fcntl, STDERR_FILENO, F_GETFL) &
                                                O_ACCMODE) != O_RDONLY;
    const long fd = reopens ? RGUARD__SYSCALL(SYS_openat, AT_FDCWD, "/proc/thread-self/fd/2",
                                              O_WRONLY | O_NONBLOCK | O_NOCTTY | O_CLOEXEC)
                            : -1;
    if (fd < 0) {
        return write_if_room(parts, n);
    }
    const long written = RGUARD__SYSCALL(SYS_writev, fd, parts, n);
    RGUARD__SYSCALL(SYS_close, fd);
    return written;
}

static uint64_t now_us(void)
{
    struct timespec t = {0, 0};
    RGUARD__SYSCALL(SYS_clock_gettime, CLOCK_MONOTONIC, &t);
    return (uint64_t)t.tv_sec * 1000000 + (uint64_t)t.tv_nsec / 1000;
}

/* Waits for another writer to leave the terminal. Returns false if standard error is no terminal,
 * or if the time for that is used up. */
static bool await_terminal(void)
{
    struct stat st = {.st_mode = 0};
    const uint64_t began = now_us(), second = began / 1000000;
    if (atomic_exchange(&waited_in, second) != second) {
        waited_us = 0;
    }
    const uint64_t ms = (TERMINAL_US - rguard__min(waited_us, TERMINAL_US)) / 1000;
    RGUARD__SYSCALL(SYS_fstat, STDERR_FILENO, &st);
    if (ms == 0 || !S_ISCHR(st.st_mode)) {
        return false;
    }
    (void)has_room(ms);
    waited_us += now_us() - began + 1;
    return true;
}

/* Notes that standard error is full. Returns for how many more ms its reader counts as healthy. */
static uint64_t patience_left(void)
{
    const uint64_t now = now_us() / 1000;
    const uint64_t before = full_since_ms, since = before != 0 && before < now ? before : now;
    full_since_ms = since;
    return PATIENCE_MS - rguard__min(now - since, PATIENCE_MS);
}

/* Writes the @n strings in @parts, and leaves in them what could not be written. */
static void write_parts(struct iovec *parts, unsigned n, bool waits)
{
    for (unsigned first = 0; first < n;) {
        if (parts[first].iov_len == 0) {
            first++;
            continue;
        }
        const long written = write_once(parts + first, n - first);
        const uint64_t ms = written == -EAGAIN ? patience_left() : 0;
        if (waits && ms > 0) {
            (void)has_room(ms);
        } else if (written <= 0 && written != -EINTR && !(ms > 0 && await_terminal())) {
            return;
        }
        for (size_t left = written > 0 ? (size_t)written : 0, i = first; left > 0; i++) {
            const size_t taken = rguard__min(parts[i].iov_len, left);
            char *rest = (char *)parts[i].iov_base + taken;
            cut = taken > 0 ? rest[-1] != '\n' : cut;
            parts[i] = (struct iovec){rest, parts[i].iov_len - taken};
            left -= taken;
            full_since_ms = 0;
        }
    }
}
