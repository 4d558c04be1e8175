/* SPDX-License-Identifier: Apache-2.0 */
/* This file shows ThreadSanitizer the calls that open and close descriptors behind its back.
 *
 * libuv closes with a bare system call, and TSan sees neither openat() nor opendir(). Whoever got
 * the number of a closed descriptor would inherit its history of accesses, and seem to race with the
 * thread that had it before. With these functions TSan still finds real races for a descriptor. */
#undef _FORTIFY_SOURCE /* it defines an openat() of its own */
#include "guard/support/sanitizers.h"

#if RGUARD__TSAN
#include <dirent.h>
#include <dlfcn.h>
#include <fcntl.h>
#include <limits.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdio.h>
#include <sys/syscall.h>
#include <unistd.h>

/* This function is exported, so that libuv calls it instead of the C library's. */
__attribute__((visibility("default"))) long syscall(long number, ...)
{
    static _Atomic(void *) found;
    long a[6], (*next)(long, ...);
    va_list ap;
    va_start(ap, number);
    for (size_t i = 0; i < 6; i++) {
        a[i] = va_arg(ap, long);
    }
    va_end(ap);
    if (number == SYS_close) {
        return close((int)a[0]);
    }
    /* A stronger order would tell TSan that all callers are synchronised. */
    if (atomic_load_explicit(&found, memory_order_relaxed) == NULL) {
        atomic_store_explicit(&found, dlsym(RTLD_NEXT, "syscall"), memory_order_relaxed);
    }
    *(void **)&next = atomic_load_explicit(&found, memory_order_relaxed);
    return next(number, a[0], a[1], a[2], a[3], a[4], a[5]);
}

int openat(int dir, const char *name, int flags, ...)
{
    char path[PATH_MAX + 32];
    va_list ap;
    va_start(ap, flags);
    const bool creates = (flags & O_CREAT) != 0 || (flags & O_TMPFILE) == O_TMPFILE;
    const mode_t mode = creates ? va_arg(ap, mode_t) : 0;
    va_end(ap);
    if (dir == AT_FDCWD || name[0] == '/' || name[0] == '\0') {
        return open(name, flags, mode);
    }
    snprintf(path, sizeof path, "/proc/self/fd/%d/%s", dir, name);
    return open(path, flags, mode);
}

DIR *opendir(const char *name)
{
    const int fd = open(name, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    return fd >= 0 ? fdopendir(fd) : NULL;
}
#endif
