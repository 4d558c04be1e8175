/* SPDX-License-Identifier: Apache-2.0 */
/* A disk that holds no file descriptor, for a host with thousands of groups. It opens its directory
 * anew for each operation, and has only the synchronous operations. */
#include "wal/disk/posix.h"

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

struct disk_folder
{
    /* The base struct comes first. It serves the operations that need no directory. */
    struct disk_posix posix;
    /* True once the directory's own name has been synced in its parent. */
    atomic_bool name_synced;
    char path[];
};

static void without_reserve(struct disk_posix *d, int dirfd)
{
    d->dirfd = dirfd;
    for (size_t i = 0; i < DISK_RESERVE; i++) {
        atomic_init(&d->reserve[i], -1);
    }
}

static bool enter(const struct rguard_disk *d, struct disk_posix *in)
{
    const struct disk_folder *f = (const struct disk_folder *)d;
    in->base.ops = d->ops;
    without_reserve(in, open(f->path, O_RDONLY | O_DIRECTORY | O_CLOEXEC));
    return in->dirfd >= 0;
}

static int leave(struct disk_posix *in, int rc)
{
    rguard__posix_fini(in);
    return rc;
}

static int folder_open(struct rguard_disk *d, const char *name, int flags, struct rguard_file **out)
{
    struct disk_posix in;
    return enter(d, &in) ? leave(&in, rguard__posix_open(&in.base, name, flags, out)) : -errno;
}

static int folder_rename(struct rguard_disk *d, const char *from, const char *to)
{
    struct disk_posix in;
    return enter(d, &in) ? leave(&in, rguard__posix_rename(&in.base, from, to)) : -errno;
}

static int folder_unlink(struct rguard_disk *d, const char *name)
{
    struct disk_posix in;
    return enter(d, &in) ? leave(&in, rguard__posix_unlink(&in.base, name)) : -errno;
}

static int folder_unlink_slowly(struct rguard_disk *d, const char *name)
{
    struct disk_posix in;
    return enter(d, &in) ? leave(&in, rguard__posix_unlink_slowly(&in.base, name)) : -errno;
}

static int folder_list(struct rguard_disk *d, int (*fn)(void *user, const char *name), void *user)
{
    struct disk_posix in;
    return enter(d, &in) ? leave(&in, rguard__posix_list(&in.base, fn, user)) : -errno;
}

int rguard__sync_dir_at(int dirfd, const char *path)
{
    int fd = openat(dirfd, path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0) {
        return -errno;
    }
    int rc = fsync(fd) != 0 ? -errno : 0;
    close(fd);
    return rc;
}

static int folder_sync_dir(struct rguard_disk *d)
{
    struct disk_folder *f = (struct disk_folder *)d;
    struct disk_posix in;
    if (!enter(d, &in)) {
        return -errno;
    }
    int rc = f->name_synced ? 0 : rguard__sync_dir_at(in.dirfd, "..");
    f->name_synced = rc == 0;
    return leave(&in, rc != 0 ? rc : rguard__posix_sync_dir(&in.base));
}

static uint64_t folder_free_bytes(struct rguard_disk *d)
{
    struct disk_posix in;
    if (!enter(d, &in)) {
        return UINT64_MAX;
    }
    uint64_t free_bytes = rguard__posix_free_bytes(&in.base);
    rguard__posix_fini(&in);
    return free_bytes;
}

static void folder_destroy(struct rguard_disk *d)
{
    free(d);
}

int rguard__disk_folder(const char *dir, struct rguard_disk **out)
{
    static const struct rguard_disk_ops ops = {.name = "folder",
                                               POSIX_FILE_OPS,
                                               .open = folder_open,
                                               .rename = folder_rename,
                                               .unlink = folder_unlink,
                                               .unlink_slowly = folder_unlink_slowly,
                                               .list = folder_list,
                                               .sync_dir = folder_sync_dir,
                                               .free_bytes = folder_free_bytes,
                                               .destroy = folder_destroy};
    struct disk_folder *f = calloc(1, sizeof *f + strlen(dir) + 1);
    if (f == NULL) {
        return -ENOMEM;
    }
    strcpy(f->path, dir);
    without_reserve(&f->posix, -1);
    f->posix.base.ops = &ops;
    *out = &f->posix.base;
    return 0;
}
