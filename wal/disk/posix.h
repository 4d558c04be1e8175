/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_DISK_POSIX_H
#define RGUARD_WAL_DISK_POSIX_H

#include "wal/disk/disk.h"

#include <pthread.h>
#include <semaphore.h>
#include <stdatomic.h>
#include <stdbool.h>

/* What the back ends share: posix.c has everything but write_start, fd, process and
 * background; fd.c the descriptors of its files; helper.c the thread that uring uses for
 * background work, and thread for that and for writes. */

struct rguard_file
{
    int fd;
};

#define DISK_RESERVE 4

struct disk_posix
{
    struct rguard_disk base; /* first: a back end is a disk_posix is an rguard_disk */
    int dirfd;
    atomic_int reserve[DISK_RESERVE]; /* fd.c */
};

int rguard__posix_init(struct disk_posix *d, const char *dir);
void rguard__posix_fini(struct disk_posix *d);

int rguard__posix_open(struct rguard_disk *d, const char *name, int flags,
                       struct rguard_file **out);
void rguard__posix_close(struct rguard_disk *d, struct rguard_file *f);
int64_t rguard__posix_size(struct rguard_disk *d, struct rguard_file *f);
int64_t rguard__posix_read(struct rguard_disk *d, struct rguard_file *f, void *buf, size_t len,
                           uint64_t offset);
int rguard__posix_write(struct rguard_disk *d, struct rguard_file *f, const void *buf, size_t len,
                        uint64_t offset);
int rguard__posix_sync(struct rguard_disk *d, struct rguard_file *f);
int rguard__posix_rename(struct rguard_disk *d, const char *from, const char *to);
int rguard__posix_wear_away(struct rguard_disk *d, const char *name);
int rguard__posix_unlink(struct rguard_disk *d, const char *name);
int rguard__posix_sync_dir(struct rguard_disk *d);
int rguard__posix_list(struct rguard_disk *d, int (*fn)(void *user, const char *name), void *user);
int rguard__posix_zero(struct rguard_disk *d, struct rguard_file *f, uint64_t len, uint64_t offset);
uint64_t rguard__posix_room(struct rguard_disk *d);
bool rguard__posix_held(struct rguard_disk *d, struct rguard_file *f);
/* Until it is closed, where the file system has locks. */
void rguard__posix_hold(struct rguard_file *f);

/* These, for the table of a back end. */
#define POSIX_FILE_OPS                                                                    \
    .close = rguard__posix_close, .size = rguard__posix_size, .read = rguard__posix_read, \
    .write = rguard__posix_write, .sync = rguard__posix_sync, .zero = rguard__posix_zero, \
    .held = rguard__posix_held
#define POSIX_OPS                                                                       \
    POSIX_FILE_OPS, .open = rguard__posix_open, .rename = rguard__posix_rename,         \
                    .unlink = rguard__posix_unlink, .sync_dir = rguard__posix_sync_dir, \
                    .list = rguard__posix_list, .room = rguard__posix_room

/* -EFBIG where the write would reach beyond RLIMIT_FSIZE; else 0. The kernel is not asked, because
 * it answers with SIGXFSZ, which ends the process. To be called before any write. */
int rguard__posix_file_limit(uint64_t len, uint64_t offset);

/* ---- fd.c: thread-safe ---- */

/* What open() returned, moved away from the numbers of the standard streams; -1 and errno. */
int rguard__fd_above_streams(int fd);
/* Occupies those of the three numbers that are free, until the caller closes them; returns how
 * many. */
int rguard__hold_streams(int held[3]);

/* ---- helper.c ---- */

struct disk_helper
{
    pthread_t thread;
    sem_t wake;
    bool started;
    int eventfd; /* EFD_SEMAPHORE; gets one count for each piece of work */
    atomic_int state;
    int (*fn)(void *user);
    void *user;
    int result;
};

int rguard__helper_start(struct disk_helper *h, int eventfd);
void rguard__helper_stop(struct disk_helper *h); /* waits for its work; allowed when not started */
int rguard__helper_run(struct disk_helper *h, int (*fn)(void *user), void *user);
bool rguard__helper_busy(const struct disk_helper *h);
bool rguard__helper_done(const struct disk_helper *h);
int rguard__helper_take(struct disk_helper *h); /* the result; the helper is free again */

/* The callback of background(). */
struct disk_job
{
    void (*done)(void *user, int status);
    void *user;
};

int rguard__disk_uring_open(const char *dir, struct rguard_disk **out);
int rguard__disk_thread_open(const char *dir, struct rguard_disk **out);
int rguard__disk_sync_open(const char *dir, struct rguard_disk **out);

#endif
