/* SPDX-License-Identifier: Apache-2.0 */
/* librguard-foreign.so is a preload library that intercepts malloc, locks and I/O, and reports each
 * call to rguard_foreign_call().
 *
 *     LD_PRELOAD=librguard-foreign.so program      RGUARD_FOREIGN=abort: die at the first one
 *
 * It is for debugging only. rguard_foreign_call() is looked up in the program or in
 * libraftguard.so, and does nothing unless a window is running on the calling thread.
 *
 * Invariant: every function here calls its original with the same arguments and returns what that
 * returned; malloc's originals are reached without dlsym(), which may allocate. */
#include <dlfcn.h>
#include <poll.h>
#include <pthread.h>
#include <stddef.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#define EXPORT __attribute__((visibility("default")))

extern void rguard_foreign_call(const char *what, const void *pc) __attribute__((weak));

static void report(const char *what, const void *pc)
{
    if (rguard_foreign_call != NULL) {
        rguard_foreign_call(what, pc);
    }
}

/* ---- memory: glibc's own names --------------------------------------------------------------- */

extern void *__libc_malloc(size_t size);
extern void *__libc_calloc(size_t n, size_t size);
extern void *__libc_realloc(void *p, size_t size);
extern void __libc_free(void *p);

EXPORT void *malloc(size_t size)
{
    report("malloc", __builtin_return_address(0));
    return __libc_malloc(size);
}

EXPORT void *calloc(size_t n, size_t size)
{
    report("calloc", __builtin_return_address(0));
    return __libc_calloc(n, size);
}

EXPORT void *realloc(void *p, size_t size)
{
    report("realloc", __builtin_return_address(0));
    return __libc_realloc(p, size);
}

EXPORT void free(void *p)
{
    if (p != NULL) {
        report("free", __builtin_return_address(0));
    }
    __libc_free(p);
}

/* ---- locks and I/O --------------------------------------------------------------------------- */

/* This defines a function @name that reports the call and forwards it. The original is found by
 * dlsym() at the first call; a race only looks it up twice. */
#define INTERPOSE(result, name, params, ...)                       \
    EXPORT result name params                                      \
    {                                                              \
        static result(*original) params;                           \
        if (original == NULL) {                                    \
            *(void **)(void *)&original = dlsym(RTLD_NEXT, #name); \
        }                                                          \
        report(#name, __builtin_return_address(0));                \
        return original(__VA_ARGS__);                              \
    }

INTERPOSE(int, pthread_mutex_lock, (pthread_mutex_t * m), m)
INTERPOSE(int, pthread_rwlock_rdlock, (pthread_rwlock_t * l), l)
INTERPOSE(int, pthread_rwlock_wrlock, (pthread_rwlock_t * l), l)
INTERPOSE(int, pthread_cond_wait, (pthread_cond_t * c, pthread_mutex_t *m), c, m)
INTERPOSE(ssize_t, read, (int fd, void *buf, size_t n), fd, buf, n)
INTERPOSE(ssize_t, write, (int fd, const void *buf, size_t n), fd, buf, n)
INTERPOSE(ssize_t, pread, (int fd, void *buf, size_t n, off_t at), fd, buf, n, at)
INTERPOSE(ssize_t, pwrite, (int fd, const void *buf, size_t n, off_t at), fd, buf, n, at)
INTERPOSE(int, close, (int fd), fd)
INTERPOSE(int, fsync, (int fd), fd)
INTERPOSE(int, fdatasync, (int fd), fd)
INTERPOSE(ssize_t, send, (int fd, const void *buf, size_t n, int flags), fd, buf, n, flags)
INTERPOSE(ssize_t, recv, (int fd, void *buf, size_t n, int flags), fd, buf, n, flags)
INTERPOSE(int, poll, (struct pollfd * fds, nfds_t n, int ms), fds, n, ms)
INTERPOSE(int, nanosleep, (const struct timespec *t, struct timespec *rest), t, rest)
