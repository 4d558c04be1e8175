/* SPDX-License-Identifier: Apache-2.0 */
/* Scratch files, and the standard input and output. A scratch file has no name, so nothing is left of it after a kill. */
#include "raftlog/tool/backup/backup.h"

#include <errno.h>
#include <fcntl.h>
#include <libgen.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

static int scratch_in(const char *folder)
{
    const int fd = open(folder, O_TMPFILE | O_RDWR | O_CLOEXEC, 0600);
    return fd >= 0 ? fd : -errno;
}

int bk_scratch_file(const char *near)
{
    char path[PATH_MAX];
    int fd = near != NULL ? scratch_in(near) : -ENOENT;
    if (fd < 0 && near != NULL) {
        snprintf(path, sizeof path, "%s", near);
        fd = scratch_in(dirname(path));
    }
    const char *folder = getenv("TMPDIR") != NULL ? getenv("TMPDIR") : "/var/tmp";
    fd = fd >= 0 ? fd : scratch_in(folder);
    if (fd != -EOPNOTSUPP) {
        return fd;
    }
    /* Some file systems, such as NFS, have no files without a name. */
    snprintf(path, sizeof path, "%s/rguard-backup.XXXXXX", folder);
    fd = mkostemp(path, O_CLOEXEC);
    return fd >= 0 && unlink(path) == 0 ? fd : -errno;
}

static int copy_input(FILE *to, const struct rguard_backup_observer *observer)
{
    static char bytes[1u << 20];
    uint64_t done = 0;
    for (size_t n; (n = fread(bytes, 1, sizeof bytes, stdin)) > 0;) {
        if (fwrite(bytes, 1, n, to) != n) {
            return -errno;
        }
        observer->progress(observer->user, "read", done += n, 0);
    }
    return ferror(stdin) || fflush(to) != 0 ? -errno : 0;
}

int bk_hold_input(const char *near, const struct rguard_backup_observer *observer)
{
    struct stat st;
    /* Such a file is opened anew, which needs a right to it, and begins at its start. */
    if (fstat(STDIN_FILENO, &st) == 0 && S_ISREG(st.st_mode) &&
        lseek(STDIN_FILENO, 0, SEEK_CUR) == 0 && eaccess(BK_INPUT, R_OK) == 0) {
        return 0;
    }
    const int fd = bk_scratch_file(near);
    FILE *copy = fd >= 0 ? fdopen(fd, "w") : NULL;
    if (copy == NULL) {
        return fd < 0 ? fd : -ENOMEM;
    }
    int rv = copy_input(copy, observer);
    rv = rv != 0 || dup2(fd, STDIN_FILENO) >= 0 ? rv : -errno;
    (void)fclose(copy);
    return rv;
}

FILE *bk_take_output(void)
{
    const int fd = fcntl(STDOUT_FILENO, F_DUPFD_CLOEXEC, STDERR_FILENO + 1);
    return fd >= 0 && dup2(STDERR_FILENO, STDOUT_FILENO) >= 0 ? fdopen(fd, "w") : NULL;
}
