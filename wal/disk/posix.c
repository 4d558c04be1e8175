/* SPDX-License-Identifier: Apache-2.0 */
/* The synchronous operations of a real disk. Files are opened with O_DIRECT where the file system
 * supports it.
 *
 * Invariant: a durable write is one pwritev2(RWF_DSYNC). A short write is -EIO and is not retried,
 * because after a failed sync nobody knows what the device holds. */
#include "wal/disk/posix.h"
#include "guard/support/testing.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/fs.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/ioctl.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <unistd.h>

#define ZERO_BYTES (256u * 1024u)
#define ZERO_IOV   4

/* This source buffer for zeroing files is never written to, so it stays untouched .bss. */
static alignas(DISK_BLOCK) unsigned char zeros[ZERO_BYTES];

static void reserve_init(struct disk_posix *d);

int rguard__posix_init(struct disk_posix *d, const char *dir)
{
    d->dirfd = open(dir, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (d->dirfd < 0) {
        return -errno;
    }
    reserve_init(d);
    return 0;
}

static void reserve_fini(struct disk_posix *d);

void rguard__posix_fini(struct disk_posix *d)
{
    reserve_fini(d);
    close(d->dirfd);
}

static struct disk_posix *posix_of(struct rguard_disk *d)
{
    return (struct disk_posix *)d;
}

static int dir_of(struct rguard_disk *d)
{
    return posix_of(d)->dirfd;
}

/* Clears O_NONBLOCK, which only the open needs. With the flag set, io_uring may fail a write with
 * -EAGAIN instead of waiting, when the device (encrypted, thin, zram) cannot take it at once. */
static int clear_nonblock(int fd)
{
    int flags = fcntl(fd, F_GETFL);
    return flags < 0 || fcntl(fd, F_SETFL, flags & ~O_NONBLOCK) != 0 ? -errno : 0;
}

static int accept_file(struct rguard_file *f)
{
    struct stat st;
    if (fstat(f->fd, &st) != 0) {
        return -errno;
    }
    if (!S_ISREG(st.st_mode)) {
        return S_ISDIR(st.st_mode) ? -EISDIR : -EINVAL;
    }
    f->counts_links = st.st_nlink > 0;
    return clear_nonblock(f->fd);
}

static int reserve_open(struct disk_posix *d, const char *name, int flags);

static void reserve_close(struct disk_posix *d, int fd);

int rguard__posix_open(struct rguard_disk *d, const char *name, int flags, struct rguard_file **out)
{
    struct rguard_file *f = malloc(sizeof *f);
    if (f == NULL) {
        return -ENOMEM;
    }
    /* The open must neither wait for the other end of a FIFO nor acquire a controlling terminal. */
    flags |= O_NOCTTY | O_NONBLOCK;
    f->fd = reserve_open(posix_of(d), name, flags | O_DIRECT);
    if (f->fd == -EINVAL) {
        /* The file system has no O_DIRECT (tmpfs on older kernels). The first attempt may have
         * created the file already, so O_EXCL is dropped. */
        f->fd = reserve_open(posix_of(d), name, flags & ~O_EXCL);
    }
    int rc = f->fd < 0 ? f->fd : accept_file(f);
    if (rc == 0) {
        *out = f;
        return 0;
    }
    if (f->fd >= 0) {
        reserve_close(posix_of(d), f->fd);
    }
    free(f);
    return rc;
}

void rguard__posix_close(struct rguard_disk *d, struct rguard_file *f)
{
    if (f != NULL) {
        reserve_close(posix_of(d), f->fd);
        free(f);
    }
}

int64_t rguard__posix_size(struct rguard_disk *d, struct rguard_file *f)
{
    (void)d;
    struct stat st;
    return fstat(f->fd, &st) != 0 ? -errno : (int64_t)st.st_size;
}

/* Maps device errors to -EIO. Direct reads return the block layer's own codes (a medium error is
 * ENODATA), whereas reads through the page cache return EIO for all of them. */
static int read_error(int err)
{
    switch (err) {
        case ENODATA:
        case EREMOTEIO:
        case EILSEQ:
        case ENOLINK:
        case ETIMEDOUT:
            return -EIO;
        default:
            return -err;
    }
}

int64_t rguard__posix_read(struct rguard_disk *d, struct rguard_file *f, void *buf, size_t len,
                           uint64_t offset)
{
    (void)d;
    size_t done = 0;
    while (done < len) {
        ssize_t n = pread(f->fd, (char *)buf + done, len - done, (off_t)(offset + done));
        if (n < 0 && errno == EINTR) {
            continue;
        }
        if (n < 0) {
            return read_error(errno);
        }
        done += (size_t)n;
        if (n == 0 || done % DISK_BLOCK != 0) {
            break; /* This is the end of the file: nothing can follow a partial block. */
        }
    }
    return (int64_t)done;
}

int rguard__posix_file_limit(uint64_t len, uint64_t offset)
{
    struct rlimit limit;
    if (getrlimit(RLIMIT_FSIZE, &limit) != 0 || limit.rlim_cur == RLIM_INFINITY ||
        offset + len <= limit.rlim_cur || RGUARD_TEST_OFF("file_limit")) {
        return 0;
    }
    return -EFBIG;
}

/* fstat() would ask for the file's times too, and newer kernels then store a new one with each write. */
int rguard__posix_check_start(const struct rguard_file *f, uint64_t len, uint64_t offset)
{
    struct statx st;
    if (f->counts_links &&
        statx(f->fd, "", AT_EMPTY_PATH | AT_STATX_DONT_SYNC, STATX_NLINK, &st) == 0 &&
        (st.stx_mask & STATX_NLINK) != 0 && st.stx_nlink == 0) {
        return -ENOENT;
    }
    return rguard__posix_file_limit(len, offset);
}

static int write_with(struct rguard_file *f, const void *buf, size_t len, uint64_t offset,
                      int flags)
{
    struct iovec iov = {.iov_base = (void *)(uintptr_t)buf, .iov_len = len};
    ssize_t n;
    int rc = rguard__posix_file_limit(len, offset);
    if (rc != 0) {
        return rc;
    }
    do {
        n = pwritev2(f->fd, &iov, 1, (off_t)offset, flags);
    } while (n < 0 && errno == EINTR);
    if (n < 0) {
        return -errno;
    }
    return (size_t)n == len ? 0 : -EIO;
}

int rguard__posix_write(struct rguard_disk *d, struct rguard_file *f, const void *buf, size_t len,
                        uint64_t offset)
{
    (void)d;
    return write_with(f, buf, len, offset, RWF_DSYNC);
}

int rguard__posix_write_unsynced(struct rguard_disk *d, struct rguard_file *f, const void *buf,
                                 size_t len, uint64_t offset)
{
    (void)d;
    return write_with(f, buf, len, offset, 0);
}

int rguard__posix_sync(struct rguard_disk *d, struct rguard_file *f)
{
    (void)d;
    /* A killed process leaves its direct writes in flight, and fsync does not wait for them. An
     * fallocate() of an allocated block does wait (inode_dio_wait), and changes nothing. A file
     * system without fallocate() has no such writes either. */
    (void)fallocate(f->fd, FALLOC_FL_KEEP_SIZE, 0, DISK_BLOCK);
    return fsync(f->fd) != 0 ? -errno : 0;
}

int rguard__posix_rename(struct rguard_disk *d, const char *from, const char *to)
{
    return renameat(dir_of(d), from, dir_of(d), to) != 0 ? -errno : 0;
}

int rguard__posix_unlink(struct rguard_disk *d, const char *name)
{
    return unlinkat(dir_of(d), name, 0) != 0 ? -errno : 0;
}

int rguard__posix_sync_dir(struct rguard_disk *d)
{
    return fsync(dir_of(d)) != 0 ? -errno : 0;
}

void rguard__posix_pin(struct rguard_file *f)
{
    (void)flock(f->fd, LOCK_SH | LOCK_NB);
}

bool rguard__posix_is_pinned(struct rguard_disk *d, struct rguard_file *f)
{
    (void)d;
    if (flock(f->fd, LOCK_EX | LOCK_NB) != 0) {
        return errno == EWOULDBLOCK;
    }
    (void)flock(f->fd, LOCK_UN);
    return false;
}

/* Returns the size of an unlinked file if nobody else can still see it, and otherwise 0. A backup
 * may have linked the file or be reading it. The kernel grants a write lease only if nobody else
 * has the file open. The lease's signal is set to SIGURG, which ends no process. */
static off_t size_if_unseen(int fd)
{
    struct stat st;
    bool unseen = fstat(fd, &st) == 0 && st.st_nlink == 0 && fcntl(fd, F_SETSIG, SIGURG) == 0 &&
                  fcntl(fd, F_SETLEASE, F_WRLCK) == 0 && fcntl(fd, F_SETLEASE, F_UNLCK) == 0;
    return unseen ? st.st_size : 0;
}

int rguard__posix_unlink_slowly(struct rguard_disk *d, const char *name)
{
    const off_t piece = 2 << 20;
    int fd = openat(dir_of(d), name, O_WRONLY | O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK);
    int rc = rguard__posix_unlink(d, name);
    if (fd < 0) {
        return rc;
    }
    off_t size = size_if_unseen(fd);
    if (size > piece && rguard__posix_sync_dir(d) == 0) {
        /* The unlink is durable now, so no crash brings back a half-truncated file. */
        for (size -= piece; size > 0 && ftruncate(fd, size) == 0; size -= piece) {
            usleep(2000);
        }
    }
    close(fd);
    return rc;
}

/* This avoids opendir(), whose descriptor could not be returned to the reserve. */
int rguard__posix_list(struct rguard_disk *d, int (*fn)(void *user, const char *name), void *user)
{
    alignas(struct dirent64) char buf[8192];
    int fd = reserve_open(posix_of(d), ".", O_RDONLY | O_DIRECTORY);
    int rc = fd < 0 ? fd : 0;
    ssize_t n = 0;
    while (rc == 0 && (n = getdents64(fd, buf, sizeof buf)) > 0) {
        for (ssize_t at = 0; at < n && rc == 0;) {
            const struct dirent64 *entry = (const struct dirent64 *)(const void *)(buf + at);
            if (strcmp(entry->d_name, ".") != 0 && strcmp(entry->d_name, "..") != 0) {
                rc = fn(user, entry->d_name);
            }
            at += entry->d_reclen;
        }
    }
    rc = n < 0 ? -errno : rc;
    if (fd >= 0) {
        reserve_close(posix_of(d), fd);
    }
    return rc;
}

/* Turns copy-on-write off for a file. On btrfs each overwrite goes to new blocks, so zeros reserve
 * no space unless this flag is set. It can be set only on an empty file that is not to be
 * compressed. Other file systems refuse the flag, or do not need it. */
static void overwrite_in_place(int fd)
{
    int flags;
    if (ioctl(fd, FS_IOC_GETFLAGS, &flags) != 0 || (flags & FS_NOCOW_FL) != 0) {
        return;
    }
    if ((flags & (FS_COMPR_FL | FS_NOCOMP_FL)) != 0) {
        flags &= ~(FS_COMPR_FL | FS_NOCOMP_FL);
        (void)ioctl(fd, FS_IOC_SETFLAGS, &flags);
    }
    flags |= FS_NOCOW_FL;
    (void)ioctl(fd, FS_IOC_SETFLAGS, &flags);
}

int rguard__posix_zero(struct rguard_disk *d, struct rguard_file *f, uint64_t len, uint64_t offset)
{
    (void)d;
    int rc = rguard__posix_file_limit(len, offset);
    if (rc != 0) {
        return rc;
    }
    if (offset == 0) {
        overwrite_in_place(f->fd);
    }
    while (len > 0) {
        struct iovec iov[ZERO_IOV];
        uint64_t chunk = 0;
        int n = 0;
        for (; n < ZERO_IOV && chunk < len; n++) {
            iov[n].iov_base = zeros;
            iov[n].iov_len = len - chunk < ZERO_BYTES ? (size_t)(len - chunk) : ZERO_BYTES;
            chunk += iov[n].iov_len;
        }
        ssize_t done = pwritev(f->fd, iov, n, (off_t)offset);
        if (done < 0 && errno == EINTR) {
            continue;
        }
        if (done < 0) {
            return -errno;
        }
        if ((uint64_t)done != chunk) {
            return -ENOSPC; /* A full disk first shows as a short write. */
        }
        len -= chunk;
        offset += chunk;
    }
    return 0;
}

uint64_t rguard__posix_free_bytes(struct rguard_disk *d)
{
    struct statvfs st;
    /* Some file systems, such as ramfs, report no size. */
    bool known = fstatvfs(dir_of(d), &st) == 0 && st.f_blocks > 0;
    return known ? (uint64_t)st.f_bavail * st.f_frsize : UINT64_MAX;
}

/* ==== file descriptors ======================================================================= */

/* Invariant: no file has the descriptor of a standard stream. Otherwise, with that stream closed,
 * whatever the process prints would go into the log.
 *
 * A few descriptors are held in reserve, as duplicates of the directory's, so that a process whose
 * connections have used up its limit can still open the next segment. An open that meets EMFILE
 * closes one of them. The next file that is closed refills the reserve with dup3(), so that its
 * number is never free for another thread to take.
 *
 * The reserve does not help with ENFILE, because closing a duplicate frees no open file. */

#define NONE  (-1)
#define TAKEN (-2) /* Another thread is about to fill this slot of the reserve. */

int rguard__fd_above_streams(int fd)
{
    if (fd < 0 || fd > STDERR_FILENO) {
        return fd;
    }
    int above = fcntl(fd, F_DUPFD_CLOEXEC, STDERR_FILENO + 1);
    int err = errno;
    close(fd);
    errno = err;
    return above;
}

int rguard__hold_streams(int held[3])
{
    int n = 0, fd;
    while ((fd = open("/", O_PATH | O_CLOEXEC)) >= 0 && fd <= STDERR_FILENO) {
        held[n++] = fd;
    }
    if (fd >= 0) {
        close(fd);
    }
    return n;
}

static void reserve_init(struct disk_posix *d)
{
    for (size_t i = 0; i < DISK_RESERVE; i++) {
        atomic_init(&d->reserve[i], fcntl(d->dirfd, F_DUPFD_CLOEXEC, STDERR_FILENO + 1));
    }
}

static void reserve_fini(struct disk_posix *d)
{
    for (size_t i = 0; i < DISK_RESERVE; i++) {
        int fd = atomic_exchange(&d->reserve[i], NONE);
        if (fd >= 0) {
            close(fd);
        }
    }
}

/* Closes one reserved descriptor. Returns false if none is left. */
static bool give_up_one(struct disk_posix *d)
{
    for (size_t i = 0; i < DISK_RESERVE; i++) {
        int fd = atomic_load(&d->reserve[i]);
        if (fd >= 0 && atomic_compare_exchange_strong(&d->reserve[i], &fd, NONE)) {
            close(fd);
            return true;
        }
    }
    return false;
}

/* Opens a file in the directory, and draws on the reserve after EMFILE. Returns the descriptor or
 * -errno. */
static int reserve_open(struct disk_posix *d, const char *name, int flags)
{
    int fd;
    do {
        fd = rguard__fd_above_streams(openat(d->dirfd, name, flags | O_CLOEXEC, 0600));
    } while (fd < 0 && errno == EMFILE && give_up_one(d));
    return fd < 0 ? -errno : fd;
}

static void reserve_close(struct disk_posix *d, int fd)
{
    RGUARD_ASSERT(fd >= 0);
    for (size_t i = 0; i < DISK_RESERVE; i++) {
        int none = NONE;
        if (atomic_compare_exchange_strong(&d->reserve[i], &none, TAKEN)) {
            bool kept = dup3(d->dirfd, fd, O_CLOEXEC) == fd;
            atomic_store(&d->reserve[i], kept ? fd : NONE);
            if (kept) {
                return;
            }
            break;
        }
    }
    close(fd);
}
