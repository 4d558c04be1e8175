/* SPDX-License-Identifier: Apache-2.0 */
/* Writes a backup, an exported bundle or a file of an archive under another name first.
 *
 * Invariant: a file that has its final name is complete and durable. One in the format of backups has been read back. */
#include "raftlog/storage/backup_file.h"

#include <raftguard/failpoint.h>

#include <errno.h>
#include <fcntl.h>
#include <libgen.h>
#include <limits.h>
#include <stdlib.h>
#include <unistd.h>

int rguard__sync_name(const char *path)
{
    char copy[PATH_MAX];
    snprintf(copy, sizeof copy, "%s", path);
    int fd = open(dirname(copy), O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0) {
        return -errno;
    }
    int rv = fsync(fd) == 0 ? 0 : -errno;
    close(fd);
    return rv;
}

/* Syncs and closes the new @file, whose writing has ended with @rv. */
static int finish(FILE *file, int rv)
{
    if (rv == 0 && (fflush(file) != 0 || fsync(fileno(file)) != 0)) {
        rv = -errno;
    }
    /* The check must read from the device. */
    (void)posix_fadvise(fileno(file), 0, 0, POSIX_FADV_DONTNEED);
    return fclose(file) != 0 && rv == 0 ? -errno : rv;
}

int rguard__backup_before_change(void)
{
    return RGUARD_FP_NEGERR("raftlog/backup.name", "before a name of a backup is given or removed");
}

int rguard__backup_give_name(const char *draft, const char *file, bool replaces)
{
    int rv = rguard__backup_before_change();
    if (rv != 0) {
        return rv;
    }
    rv = renameat2(AT_FDCWD, draft, AT_FDCWD, file, replaces ? 0 : RENAME_NOREPLACE);
    if (rv != 0 && errno == EINVAL) { /* Some file systems, such as NFS, lack RENAME_NOREPLACE. */
        rv = rename(draft, file);
    }
    return rv == 0 ? rguard__sync_name(file) : -errno;
}

int rguard__backup_draft(const char *file, char draft[PATH_MAX])
{
    if (snprintf(draft, PATH_MAX, "%s" RGUARD_INFIX_DRAFT "XXXXXX", file) >= PATH_MAX) {
        return -ENAMETOOLONG;
    }
    const int fd = mkostemp(draft, O_CLOEXEC);
    return fd >= 0 ? fd : -errno;
}

int rguard__backup_write(const char *file, const struct rguard_backup_filler *filler,
                         struct rguard_backup *again)
{
    char draft[PATH_MAX];
    const int fd = rguard__backup_draft(file, draft);
    if (fd < 0) {
        return fd;
    }
    FILE *out = fdopen(fd, "w");
    if (out == NULL) {
        close(fd);
    }
    int rv = out != NULL ? finish(out, filler->fill(filler->user, out)) : -ENOMEM;
    if (rv == 0 && again != NULL) {
        again->verb = "checked";
        rv = rguard__backup_read_file(again, draft, NULL, NULL, 0);
        again->path = file;
    }
    if (rv == 0) {
        rv = rguard__backup_give_name(draft, file, filler->replaces);
    }
    if (rv != 0) {
        (void)unlink(draft);
    }
    return rv;
}

int rguard__backup_store(const char *file, const struct rguard_saving_options *how,
                         const struct rguard_backup_filler *filler)
{
    if (how->stream == NULL) {
        return rguard__backup_write(file, filler,
                                    &(struct rguard_backup){.observer = how->observer});
    }
    const int rv = filler->fill(filler->user, how->stream);
    if (rv != 0 || fflush(how->stream) != 0) {
        return rv != 0 ? rv : -errno;
    }
    /* A pipe cannot be synced. */
    return fsync(fileno(how->stream)) == 0 || errno == EINVAL ? 0 : -errno;
}
