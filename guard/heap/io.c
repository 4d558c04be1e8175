/* SPDX-License-Identifier: Apache-2.0 */
/* The system calls that take buffers or paths, with bounds. The kernel raises no signal at a guard
 * page: it stops short, or fails with EFAULT. So without these a bad buffer would go unreported, and
 * a call that works with glibc would fail here.
 *
 *     what the kernel reads     is checked before the call, which goes ahead if the read is survived
 *     what the kernel writes    is checked after it, since a program may offer more room than it has
 *                               and never get that much
 *
 * Invariant: with a good buffer nothing here takes a lock or changes errno. */
#undef _FILE_OFFSET_BITS
#undef _TIME_BITS
#include "guard/heap/heap.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdarg.h>
#include <stdio.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <unistd.h>

/* These are the buffers of one call. */
struct buffers
{
    const struct iovec *each;
    size_t n;
};
#define ONE(p, len) ((struct buffers){&(const struct iovec){(void *)(uintptr_t)(p), len}, 1})

/* The kernel refuses a list that is missing or too long. */
RGUARD__HOT struct buffers listed(const struct iovec *each, size_t n)
{
    return (struct buffers){each, each != NULL && n <= IOV_MAX ? n : 0};
}

RGUARD__HOT struct buffers of_message(const struct msghdr *m)
{
    return m != NULL ? listed(m->msg_iov, m->msg_iovlen) : listed(NULL, 0);
}

RGUARD__HOT bool leaves_its_block(const struct iovec *b)
{
    return RGUARD__UNLIKELY(b->iov_len > rguard__room_at(b->iov_base)) && !RGUARD__HEAP_OFF(bounds);
}

/* The kernel would stop at a trap in the padding of a block, too. */
RGUARD__HOT void lift_trap(const struct iovec *b)
{
    if (RGUARD__UNLIKELY(RGUARD__LOAD(rguard__heap_mitigates))) {
        rguard__trap_lift_within(b->iov_base, b->iov_len);
    }
}

RGUARD__HOT void check_sources(struct buffers all, const char *what, uintptr_t caller)
{
    for (size_t i = 0; i < all.n; i++) {
        lift_trap(&all.each[i]);
        if (leaves_its_block(&all.each[i])) {
            (void)rguard__heap_bad_read(all.each[i].iov_base, all.each[i].iov_len, what, caller);
        }
    }
}

/* A path is only checked for lying in a live block. */
RGUARD__HOT void check_path(const char *path, const char *what, uintptr_t caller)
{
    check_sources(ONE(path, 1), what, caller);
}

/* With MSG_TRUNC the result may count bytes that the kernel has dropped. */
RGUARD__HOT struct buffers unless_dropped(struct buffers all, int flags)
{
    return (flags & MSG_TRUNC) == 0 ? all : listed(NULL, 0);
}

void rguard__open_guard_at(const void *p)
{
    if (rguard__region_has(&rguard__guarded_region, p)) {
        (void)rguard__guarded_open(rguard__span_at(p));
    }
}

/* Finds the first buffer that leaves its block, and takes a guard page out of the kernel's way.
 * Returns that buffer, or none, and in *@before the bytes of those that the kernel fills first. */
RGUARD__HOT struct iovec prepare_targets(struct buffers all, size_t *before)
{
    for (size_t i = 0; i < all.n; *before += all.each[i++].iov_len) {
        lift_trap(&all.each[i]);
        if (leaves_its_block(&all.each[i])) {
            rguard__open_guard_at(all.each[i].iov_base);
            return all.each[i];
        }
    }
    return (struct iovec){NULL, 0};
}

/* Ends the process if a call with the @result has filled the buffer @b beyond its block. */
static void check_target(struct iovec b, size_t before, ssize_t result, const char *what,
                         uintptr_t caller)
{
    if (result > 0 && (size_t)result > before) {
        b.iov_len = rguard__min(b.iov_len, (size_t)result - before);
    } else if (result >= 0 || errno != EFAULT) {
        return;
    }
    if (leaves_its_block(&b)) {
        rguard__heap_bad_write(b.iov_base, b.iov_len, RGUARD_V_IO, what, caller);
    }
}

/* These two define the wrapper of the function @name, which reads or fills the @buffers. */
#define SENDS(name, parameters, arguments, buffers)    \
    RGUARD__WRAPPER ssize_t name parameters            \
    {                                                  \
        check_sources(buffers, #name, RGUARD__CALLER); \
        return RGUARD__NEXT(name) arguments;           \
    }
#define RECEIVES(name, parameters, arguments, buffers)                \
    RGUARD__WRAPPER ssize_t name parameters                           \
    {                                                                 \
        size_t before = 0;                                            \
        const struct iovec bad = prepare_targets(buffers, &before);   \
        const ssize_t result = RGUARD__NEXT(name) arguments;          \
        if (RGUARD__UNLIKELY(bad.iov_len != 0)) {                     \
            check_target(bad, before, result, #name, RGUARD__CALLER); \
        }                                                             \
        return result;                                                \
    }

/* These two define the wrapper of a function that takes a `path`. The second is for those whose last
 * argument is a mode only if the `flags` create a file. */
#define NAMES(type, name, parameters, arguments) \
    RGUARD__WRAPPER type name parameters         \
    {                                            \
        check_path(path, #name, RGUARD__CALLER); \
        return RGUARD__NEXT(name) arguments;     \
    }
#define OPENS(name, parameters, arguments)                                       \
    RGUARD__WRAPPER int name parameters                                          \
    {                                                                            \
        va_list rest;                                                            \
        va_start(rest, flags);                                                   \
        const mode_t mode = __OPEN_NEEDS_MODE(flags) ? va_arg(rest, mode_t) : 0; \
        va_end(rest);                                                            \
        check_path(path, #name, RGUARD__CALLER);                                 \
        return RGUARD__NEXT(name) arguments;                                     \
    }

/* The C library hands a long run of bytes straight to the kernel. */
RGUARD__WRAPPER size_t fwrite(const void *p, size_t each, size_t n, FILE *to)
{
    check_sources(ONE(p, each * n), "fwrite", RGUARD__CALLER);
    return RGUARD__NEXT(fwrite)(p, each, n, to);
}

RGUARD__WRAPPER int rename(const char *from, const char *to)
{
    check_path(from, "rename", RGUARD__CALLER);
    check_path(to, "rename", RGUARD__CALLER);
    return RGUARD__NEXT(rename)(from, to);
}

/* clang-format off */
OPENS(open, (const char *path, int flags, ...), (path, flags, mode))
OPENS(open64, (const char *path, int flags, ...), (path, flags, mode))
OPENS(openat, (int fd, const char *path, int flags, ...), (fd, path, flags, mode))
OPENS(openat64, (int fd, const char *path, int flags, ...), (fd, path, flags, mode))
NAMES(FILE *, fopen, (const char *path, const char *mode), (path, mode))
NAMES(FILE *, fopen64, (const char *path, const char *mode), (path, mode))
NAMES(int, stat, (const char *path, struct stat *out), (path, out))
NAMES(int, stat64, (const char *path, struct stat64 *out), (path, out))
NAMES(int, lstat, (const char *path, struct stat *out), (path, out))
NAMES(int, lstat64, (const char *path, struct stat64 *out), (path, out))
/* cppcheck-suppress CastIntegerToAddressAtReturn */
NAMES(DIR *, opendir, (const char *path), (path))
NAMES(int, rmdir, (const char *path), (path))
NAMES(int, access, (const char *path, int mode), (path, mode))
NAMES(int, unlink, (const char *path), (path))
NAMES(int, mkdir, (const char *path, mode_t mode), (path, mode))

SENDS(write, (int fd, const void *p, size_t len), (fd, p, len), ONE(p, len))
SENDS(pwrite, (int fd, const void *p, size_t len, off_t at), (fd, p, len, at), ONE(p, len))
SENDS(pwrite64, (int fd, const void *p, size_t len, off_t at), (fd, p, len, at), ONE(p, len))
SENDS(send, (int fd, const void *p, size_t len, int flags), (fd, p, len, flags), ONE(p, len))
SENDS(sendto, (int fd, const void *p, size_t len, int flags, __CONST_SOCKADDR_ARG to, socklen_t n),
      (fd, p, len, flags, to, n), ONE(p, len))
SENDS(writev, (int fd, const struct iovec *v, int n), (fd, v, n), listed(v, (size_t)n))
SENDS(pwritev, (int fd, const struct iovec *v, int n, off_t at), (fd, v, n, at), listed(v, (size_t)n))
SENDS(pwritev64, (int fd, const struct iovec *v, int n, off_t at), (fd, v, n, at), listed(v, (size_t)n))
SENDS(sendmsg, (int fd, const struct msghdr *m, int flags), (fd, m, flags), of_message(m))

RECEIVES(read, (int fd, void *p, size_t len), (fd, p, len), ONE(p, len))
RECEIVES(pread, (int fd, void *p, size_t len, off_t at), (fd, p, len, at), ONE(p, len))
RECEIVES(pread64, (int fd, void *p, size_t len, off_t at), (fd, p, len, at), ONE(p, len))
RECEIVES(recv, (int fd, void *p, size_t len, int flags), (fd, p, len, flags),
         unless_dropped(ONE(p, len), flags))
RECEIVES(recvfrom, (int fd, void *p, size_t len, int flags, __SOCKADDR_ARG from, socklen_t *n),
         (fd, p, len, flags, from, n), unless_dropped(ONE(p, len), flags))
RECEIVES(readv, (int fd, const struct iovec *v, int n), (fd, v, n), listed(v, (size_t)n))
RECEIVES(preadv, (int fd, const struct iovec *v, int n, off_t at), (fd, v, n, at), listed(v, (size_t)n))
RECEIVES(preadv64, (int fd, const struct iovec *v, int n, off_t at), (fd, v, n, at), listed(v, (size_t)n))
RECEIVES(recvmsg, (int fd, struct msghdr *m, int flags), (fd, m, flags),
         unless_dropped(of_message(m), flags))
/* clang-format on */
