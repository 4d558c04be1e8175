/* SPDX-License-Identifier: Apache-2.0 */
/* openat() and opendir() for builds with ThreadSanitizer, by way of open().
 *
 * TSan sees neither of them, nor libuv's close, which is a bare system call. A file that a worker
 * opens would inherit the access history of the socket that had the same descriptor, and seem to
 * race with the loop. This way TSan learns that it is new, and still finds real races for a
 * descriptor. */
#undef _FORTIFY_SOURCE /* it defines an openat() of its own */
#include "guard/support/sanitizers.h"

#if RGUARD__TSAN
#include <dirent.h>
#include <fcntl.h>
#include <limits.h>
#include <stdarg.h>
#include <stdio.h>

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
