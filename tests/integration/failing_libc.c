/* SPDX-License-Identifier: Apache-2.0 */
/* With this library preloaded, two files in the working directory make calls fail. While "no-memory" exists, the
 * threads that run an event loop get no memory. "bad-meta" fails the next write to the log's file "meta". */
#define _GNU_SOURCE 1
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

void *__libc_malloc(size_t), *__libc_calloc(size_t, size_t), *__libc_realloc(void *, size_t);

static __thread __attribute__((tls_model("initial-exec"))) bool fails;

int epoll_pwait(int fd, struct epoll_event *events, int n, int ms, const sigset_t *mask)
{
    const int rv = (int)syscall(SYS_epoll_pwait, fd, events, n, ms, mask, 8), error = errno;
    fails = access("no-memory", F_OK) == 0;
    errno = error;
    return rv;
}

int epoll_wait(int fd, struct epoll_event *events, int n, int ms)
{
    return epoll_pwait(fd, events, n, ms, NULL);
}

static void *refuse(void)
{
    errno = ENOMEM;
    return NULL;
}

void *malloc(size_t bytes)
{
    return fails ? refuse() : __libc_malloc(bytes);
}

void *calloc(size_t n, size_t bytes)
{
    return fails ? refuse() : __libc_calloc(n, bytes);
}

void *realloc(void *block, size_t bytes)
{
    return fails ? refuse() : __libc_realloc(block, bytes);
}

ssize_t pwritev2(int fd, const struct iovec *parts, int n, off_t at, int flags)
{
    char link[32], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (readlink(link, path, sizeof path - 1) > 0 && strstr(path, "/meta") != NULL &&
        unlink("bad-meta") == 0) {
        errno = EIO;
        return -1;
    }
    return syscall(SYS_pwritev2, fd, parts, n, at, 0, flags);
}
