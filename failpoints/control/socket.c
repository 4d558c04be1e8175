/* SPDX-License-Identifier: Apache-2.0 */
/* Creates and removes the file of the control socket.
 *
 * Invariant: the file's mode is never more permissive than 0600. A file is removed only if it is
 * stale (connect() is refused) or is the very inode that was created here. */
#include "failpoints/control/control.h"

#ifndef RGUARD_NO_FAILPOINTS

#include <errno.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <unistd.h>

/* Returns a socket bound to @addr, or -errno. Setting the mode before bind() keeps the file private
 * from the start, without changing the umask. */
static int bind_private(const struct sockaddr_un *addr)
{
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (fd < 0) {
        return -errno;
    }
    if (fchmod(fd, 0600) != 0 || bind(fd, (const struct sockaddr *)addr, sizeof *addr) != 0) {
        int rv = -errno;
        close(fd);
        return rv;
    }
    return fd;
}

/* Removes a socket that nobody listens on. Anything else at that path stays. */
static int remove_stale(const struct sockaddr_un *addr)
{
    struct stat before;
    struct stat after;
    if (lstat(addr->sun_path, &before) != 0) {
        return errno == ENOENT ? 0 : -errno;
    }
    if (!S_ISSOCK(before.st_mode)) {
        return -EEXIST;
    }
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (fd < 0) {
        return -errno;
    }
    int rv = connect(fd, (const struct sockaddr *)addr, sizeof *addr) == 0 ? 0 : errno;
    close(fd);
    if (rv != ECONNREFUSED) {
        return -EADDRINUSE;
    }
    if (lstat(addr->sun_path, &after) == 0 && after.st_dev == before.st_dev &&
        after.st_ino == before.st_ino && unlink(addr->sun_path) != 0) {
        return -errno;
    }
    return 0;
}

int rguard__fp_socket_open(struct fp_socket *s, const char *path, int backlog)
{
    RGUARD_ASSERT(strlen(path) < sizeof s->addr.sun_path);
    struct sockaddr_un addr = {.sun_family = AF_UNIX};
    memcpy(addr.sun_path, path, strlen(path) + 1);
    int fd = bind_private(&addr);
    if (fd == -EADDRINUSE) {
        int rv = remove_stale(&addr);
        if (rv != 0) {
            return rv;
        }
        fd = bind_private(&addr);
    }
    if (fd < 0) {
        return fd;
    }
    struct stat st;
    if (listen(fd, backlog) != 0 || lstat(path, &st) != 0) {
        int rv = -errno;
        unlink(path);
        close(fd);
        return rv;
    }
    *s = (struct fp_socket){fd, addr, st.st_dev, st.st_ino};
    return 0;
}

void rguard__fp_socket_unlink(const struct fp_socket *s)
{
    struct stat st;
    if (lstat(s->addr.sun_path, &st) == 0 && st.st_dev == s->dev && st.st_ino == s->ino) {
        unlink(s->addr.sun_path);
    }
}

#endif
