/* SPDX-License-Identifier: Apache-2.0 */
/* The library packs, links and unpacks an engine's files with system calls, and not through its disk
 * interface. The linker sends those calls here (--wrap in sim.mk), so that the code that ships runs on
 * the simulated disk. A call with any other path or descriptor goes on to the C library.
 *
 * A folder is only a prefix of names, so it exists without being made.
 *
 * Invariant: a node's descriptors and locks end with its process. */
#include "sim.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <ftw.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/sendfile.h>
#include <sys/stat.h>
#include <unistd.h>

#include "guard/support/testing.h"

#define FIRST_FD    (1 << 20) /* No real descriptor is this high. */
#define DESCRIPTORS 64
#define MOST_LOCKS  8
#define NAME_BYTES  128

static struct descriptor
{
    struct node *n;           /* The slot is free if this is NULL. */
    struct rguard_file *file; /* This is NULL for a folder. */
    char prefix[NAME_BYTES];  /* The names in a folder begin with this text. */
    size_t at;                /* This is the offset in a file, or the next name to look at. */
    struct dirent entry;
} descriptors[DESCRIPTORS];

/* The running node holds these locks. */
static pthread_mutex_t *locks[MOST_LOCKS];
static unsigned n_locks;

static struct world *world;

/* ---- paths and descriptors ------------------------------------------------------------------- */

static struct descriptor *descriptor_of(int fd)
{
    return fd >= FIRST_FD && fd < FIRST_FD + DESCRIPTORS ? &descriptors[fd - FIRST_FD] : NULL;
}

/* Returns true, and sets @name, if @path in the folder @at lies on the running node's disk. */
static bool resolve(int at, const char *path, char name[NAME_BYTES])
{
    const struct descriptor *folder = descriptor_of(at);
    const size_t len = strlen(SIM_DIRECTORY);
    if (folder == NULL) {
        if (world == NULL || world->current == NULL || strncmp(path, SIM_DIRECTORY, len) != 0 ||
            (path[len] != '/' && path[len] != '\0')) {
            return false;
        }
        path += len + (path[len] == '/');
    }
    const int needed =
        snprintf(name, NAME_BYTES, "%s%s", folder != NULL ? folder->prefix : "", path);
    RGUARD_ASSERT(needed < NAME_BYTES);
    return true;
}

static struct rguard_disk *mount(void)
{
    struct node *n = world->current;
    if (n->files == NULL) {
        RGUARD_ASSERT(node_mount(n, false, &n->files) == 0);
    }
    return n->files;
}

/* Turns a count or a negative error into what a system call returns. */
static int returned(int64_t rv)
{
    node_disk_status(world->current, rv);
    errno = rv < 0 ? (int)-rv : errno;
    return rv < 0 ? -1 : (int)rv;
}

static int open_name(const char *name, int flags)
{
    struct descriptor *d = descriptors;
    while (d->n != NULL) {
        RGUARD_ASSERT(++d < descriptors + DESCRIPTORS);
    }
    *d = (struct descriptor){.n = NULL};
    int rv = world->current->shortage ? -EMFILE : 0;
    if ((flags & O_DIRECTORY) == 0) {
        rv = mount()->ops->open(mount(), name, flags, &d->file);
    } else if (name[0] != '\0') {
        RGUARD_ASSERT(snprintf(d->prefix, sizeof d->prefix, "%s/", name) < NAME_BYTES);
    }
    d->n = rv == 0 ? world->current : NULL;
    return returned(rv != 0 ? rv : FIRST_FD + (d - descriptors));
}

/* Returns the next name in the folder @d, without its prefix, or NULL. */
static const char *next_name(struct descriptor *d)
{
    const size_t len = strlen(d->prefix);
    for (const char *name; (name = sim_file_name(d->n->disk, d->at)) != NULL;) {
        d->at++;
        if (strncmp(name, d->prefix, len) == 0) {
            return name + len;
        }
    }
    return NULL;
}

/* ---- files ----------------------------------------------------------------------------------- */

static mode_t mode_of(int flags, va_list args)
{
    return (flags & O_CREAT) != 0 || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(args, mode_t) : 0;
}

WRAP(int, openat, int at, const char *path, int flags, ...)
{
    char name[NAME_BYTES];
    va_list args;
    va_start(args, flags);
    const mode_t mode = mode_of(flags, args);
    va_end(args);
    return resolve(at, path, name) ? open_name(name, flags) : __real_openat(at, path, flags, mode);
}

WRAP(int, open, const char *path, int flags, ...)
{
    va_list args;
    va_start(args, flags);
    const mode_t mode = mode_of(flags, args);
    va_end(args);
    return __wrap_openat(AT_FDCWD, path, flags, mode);
}

WRAP(int, close, int fd)
{
    struct descriptor *d = descriptor_of(fd);
    if (d == NULL) {
        return __real_close(fd);
    }
    RGUARD_ASSERT(d->n == world->current);
    if (d->file != NULL) {
        mount()->ops->close(mount(), d->file);
    }
    d->n = NULL;
    return 0;
}

WRAP(ssize_t, read, int fd, void *buf, size_t len)
{
    struct descriptor *d = descriptor_of(fd);
    if (d == NULL) {
        return __real_read(fd, buf, len);
    }
    const int64_t got = mount()->ops->read(mount(), d->file, buf, len, d->at);
    d->at += got > 0 ? (size_t)got : 0;
    return returned(got);
}

/* With _FORTIFY_SOURCE, a read into a buffer of known size calls this function. */
WRAP(ssize_t, __read_chk, int fd, void *buf, size_t len, size_t room)
{
    RGUARD_ASSERT(len <= room);
    return __wrap_read(fd, buf, len);
}

WRAP(ssize_t, write, int fd, const void *buf, size_t len)
{
    const struct descriptor *d = descriptor_of(fd);
    if (d == NULL) {
        return __real_write(fd, buf, len);
    }
    const int rv = len > 0 ? sim_disk_append(d->n->disk, d->file, buf, len) : 0;
    return returned(rv != 0 ? rv : (int64_t)len);
}

WRAP(ssize_t, sendfile, int out, int in, off_t *offset, size_t len)
{
    char piece[4096];
    if (descriptor_of(in) == NULL) {
        return __real_sendfile(out, in, offset, len);
    }
    const ssize_t got = __wrap_read(in, piece, len < sizeof piece ? len : sizeof piece);
    return got <= 0 ? got : __wrap_write(out, piece, (size_t)got);
}

WRAP(int, fsync, int fd)
{
    const struct descriptor *d = descriptor_of(fd);
    if (d == NULL) {
        return __real_fsync(fd);
    }
    return returned(d->file != NULL ? mount()->ops->sync(mount(), d->file)
                                    : mount()->ops->sync_dir(mount()));
}

WRAP(int, fdatasync, int fd)
{
    return descriptor_of(fd) != NULL ? __wrap_fsync(fd) : __real_fdatasync(fd);
}

WRAP(int, fstat, int fd, struct stat *st)
{
    const struct descriptor *d = descriptor_of(fd);
    if (d == NULL) {
        return __real_fstat(fd, st);
    }
    *st = (struct stat){.st_mode = S_IFREG,
                        .st_ino = sim_disk_inode(d->file),
                        .st_nlink = sim_disk_names(world->current->disk, sim_disk_inode(d->file)),
                        .st_size = mount()->ops->size(mount(), d->file)};
    return 0;
}

WRAP(int, fstatat, int at, const char *path, struct stat *st, int flags)
{
    char name[NAME_BYTES];
    size_t size = 0;
    if (!resolve(at, path, name)) {
        return __real_fstatat(at, path, st, flags);
    }
    (void)sim_file(world->current->disk, name, &size);
    *st = (struct stat){.st_mode = S_IFREG,
                        .st_ino = sim_file_inode(world->current->disk, name),
                        .st_size = (off_t)size};
    return returned(st->st_ino != 0 ? 0 : -ENOENT);
}

/* ---- names ----------------------------------------------------------------------------------- */

WRAP(int, linkat, int from_at, const char *from, int to_at, const char *to, int flags)
{
    char old[NAME_BYTES], new[NAME_BYTES];
    if (!resolve(from_at, from, old) || !resolve(to_at, to, new)) {
        return __real_linkat(from_at, from, to_at, to, flags);
    }
    return returned(world->current->links_fail ? -EXDEV
                                               : sim_disk_link(world->current->disk, old, new));
}

WRAP(int, renameat, int from_at, const char *from, int to_at, const char *to)
{
    char old[NAME_BYTES], new[NAME_BYTES];
    if (!resolve(from_at, from, old) || !resolve(to_at, to, new)) {
        return __real_renameat(from_at, from, to_at, to);
    }
    const uint64_t inode = sim_file_inode(world->current->disk, old);
    if (inode != 0 && inode == sim_file_inode(world->current->disk, new)) {
        return 0; /* POSIX leaves both names of one file. */
    }
    return returned(mount()->ops->rename(mount(), old, new));
}

WRAP(int, unlinkat, int at, const char *path, int flags)
{
    char name[NAME_BYTES];
    return resolve(at, path, name) ? returned(mount()->ops->unlink(mount(), name))
                                   : __real_unlinkat(at, path, flags);
}

WRAP(int, remove, const char *path)
{
    char name[NAME_BYTES];
    return resolve(AT_FDCWD, path, name) ? __wrap_unlinkat(AT_FDCWD, path, 0) : __real_remove(path);
}

/* ---- folders --------------------------------------------------------------------------------- */

static struct descriptor folder_named(const char *name)
{
    struct descriptor d = {.n = world->current};
    RGUARD_ASSERT(snprintf(d.prefix, sizeof d.prefix, "%s/", name) < NAME_BYTES);
    return d;
}

WRAP(int, mkdir, const char *path, mode_t mode)
{
    char name[NAME_BYTES];
    if (!resolve(AT_FDCWD, path, name)) {
        return __real_mkdir(path, mode);
    }
    struct descriptor d = folder_named(name);
    return returned(next_name(&d) != NULL ? -EEXIST : 0);
}

/* The library walks a tree only to remove it, so each visit must take its file away. */
WRAP(int, nftw, const char *path, __nftw_func_t visit, int most, int flags)
{
    char name[NAME_BYTES], file[2 * NAME_BYTES];
    if (!resolve(AT_FDCWD, path, name)) {
        return __real_nftw(path, visit, most, flags);
    }
    struct descriptor d = folder_named(name);
    int rv = 0;
    for (const char *next; rv == 0 && (next = next_name(&d)) != NULL; d.at = 0) {
        snprintf(file, sizeof file, "%s/%s", path, next);
        rv = visit(file, &(struct stat){.st_mode = S_IFREG}, FTW_F, &(struct FTW){0, 1});
    }
    return rv;
}

static struct descriptor *stream_of(DIR *dir)
{
    return (uintptr_t)dir - (uintptr_t)descriptors < sizeof descriptors ? (void *)dir : NULL;
}

WRAP(DIR *, opendir, const char *path)
{
    char name[NAME_BYTES];
    return resolve(AT_FDCWD, path, name) ? (void *)descriptor_of(open_name(name, O_DIRECTORY))
                                         : __real_opendir(path);
}

WRAP(int, dirfd, DIR *dir)
{
    return stream_of(dir) != NULL ? FIRST_FD + (int)(stream_of(dir) - descriptors)
                                  : __real_dirfd(dir);
}

WRAP(int, closedir, DIR *dir)
{
    return stream_of(dir) != NULL ? __wrap_close(__wrap_dirfd(dir)) : __real_closedir(dir);
}

static struct dirent *next_entry(struct descriptor *d)
{
    const char *name = next_name(d);
    if (name == NULL) {
        return NULL;
    }
    snprintf(d->entry.d_name, sizeof d->entry.d_name, "%s", name);
    return &d->entry;
}

WRAP(struct dirent *, readdir, DIR *dir)
{
    return stream_of(dir) != NULL ? next_entry(stream_of(dir)) : __real_readdir(dir);
}

WRAP(int, scandirat, int at, const char *path, struct dirent ***out,
     int (*keeps)(const struct dirent *),
     int (*compare)(const struct dirent **, const struct dirent **))
{
    if (descriptor_of(at) == NULL) {
        return __real_scandirat(at, path, out, keeps, compare);
    }
    struct descriptor d = *descriptor_of(at);
    struct dirent **all = NULL;
    size_t n = 0, capacity = 0;
    d.at = 0;
    for (const struct dirent *e; (e = next_entry(&d)) != NULL;) {
        if (keeps(e)) {
            all = world_grow(all, n, &capacity, sizeof(struct dirent *));
            size_t i = n++;
            for (; i > 0 && compare(&e, &(const struct dirent *){all[i - 1]}) < 0; i--) {
                all[i] = all[i - 1];
            }
            all[i] = memcpy(world_calloc(1, sizeof *e), e, sizeof *e);
        }
    }
    *out = all;
    return (int)n;
}

/* ---- the end of a process -------------------------------------------------------------------- */

/* All nodes share the library's static locks, and the power may fail while one is held. */
WRAP(int, pthread_mutex_lock, pthread_mutex_t *lock)
{
    if (world != NULL && world->current != NULL) {
        RGUARD_ASSERT(n_locks < MOST_LOCKS);
        locks[n_locks++] = lock;
    }
    return __real_pthread_mutex_lock(lock);
}

WRAP(int, pthread_mutex_unlock, pthread_mutex_t *lock)
{
    for (unsigned i = 0; i < n_locks; i++) {
        if (locks[i] == lock) {
            locks[i] = locks[--n_locks];
        }
    }
    return __real_pthread_mutex_unlock(lock);
}

void posix_init(struct world *w)
{
    world = w;
}

void posix_node_gone(struct node *n)
{
    while (n_locks > 0) {
        (void)__wrap_pthread_mutex_unlock(locks[0]);
    }
    for (struct descriptor *d = descriptors; d < descriptors + DESCRIPTORS; d++) {
        d->n = d->n == n ? NULL : d->n;
    }
    n->files = NULL;
}
