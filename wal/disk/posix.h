/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_DISK_POSIX_H
#define RGUARD_WAL_DISK_POSIX_H

#include "wal/disk/disk.h"

#include <pthread.h>
#include <semaphore.h>
#include <stdatomic.h>

/* What the real back ends share. posix.c implements every operation except write_start, fd, process
 * and background. worker.c has the worker thread, which the uring back end uses for background
 * jobs, and the thread back end for those and for writes. */

struct rguard_file
{
    int fd;
    bool counts_links; /* Some file systems report 0 links for every file. */
};

/* A disk keeps this many file descriptors in reserve, so that it can still open files when the
 * process has reached its limit. */
#define DISK_RESERVE 4

/* The state that is common to the real back ends. */
struct disk_posix
{
    /* The base comes first, so that a pointer to any back end can be cast to this struct and to an
     * rguard_disk. */
    struct rguard_disk base;
    int dirfd;
    /* Spare descriptors, which are closed to let an open succeed after EMFILE. An empty slot is
     * negative. */
    atomic_int reserve[DISK_RESERVE];
};

/* Opens the directory @dir, and fills the reserve of descriptors. */
int rguard__posix_init(struct disk_posix *d, const char *dir);
/* Closes the directory and the reserve of descriptors. */
void rguard__posix_fini(struct disk_posix *d);

/* The functions below implement the operations of the same names in struct rguard_disk_ops. */
int rguard__posix_open(struct rguard_disk *d, const char *name, int flags,
                       struct rguard_file **out);
void rguard__posix_close(struct rguard_disk *d, struct rguard_file *f);
int64_t rguard__posix_size(struct rguard_disk *d, struct rguard_file *f);
int64_t rguard__posix_read(struct rguard_disk *d, struct rguard_file *f, void *buf, size_t len,
                           uint64_t offset);
int rguard__posix_write(struct rguard_disk *d, struct rguard_file *f, const void *buf, size_t len,
                        uint64_t offset);
int rguard__posix_write_unsynced(struct rguard_disk *d, struct rguard_file *f, const void *buf,
                                 size_t len, uint64_t offset);
int rguard__posix_sync(struct rguard_disk *d, struct rguard_file *f);
int rguard__posix_rename(struct rguard_disk *d, const char *from, const char *to);
int rguard__posix_unlink_slowly(struct rguard_disk *d, const char *name);
int rguard__posix_unlink(struct rguard_disk *d, const char *name);
int rguard__posix_sync_dir(struct rguard_disk *d);
int rguard__posix_list(struct rguard_disk *d, int (*fn)(void *user, const char *name), void *user);
int rguard__posix_zero(struct rguard_disk *d, struct rguard_file *f, uint64_t len, uint64_t offset);
uint64_t rguard__posix_free_bytes(struct rguard_disk *d);
bool rguard__posix_is_pinned(struct rguard_disk *d, struct rguard_file *f);
/* Keeps the log's writer from reusing the file @f as a new segment until @f is closed, with a
 * shared flock(). It has no effect on a file system without locks. */
void rguard__posix_pin(struct rguard_file *f);

/* These macros put the functions above into a back end's table of operations. */
#define POSIX_FILE_OPS                                                                    \
    .close = rguard__posix_close, .size = rguard__posix_size, .read = rguard__posix_read, \
    .write = rguard__posix_write, .sync = rguard__posix_sync, .zero = rguard__posix_zero, \
    .write_unsynced = rguard__posix_write_unsynced, .is_pinned = rguard__posix_is_pinned, \
    .pin = rguard__posix_pin
#define POSIX_OPS                                                               \
    POSIX_FILE_OPS, .open = rguard__posix_open, .rename = rguard__posix_rename, \
        .unlink = rguard__posix_unlink, .sync_dir = rguard__posix_sync_dir,     \
        .list = rguard__posix_list, .free_bytes = rguard__posix_free_bytes

/* Returns -EFBIG if a write would reach beyond RLIMIT_FSIZE, and otherwise 0. Call it before every
 * write, because the kernel answers such a write with SIGXFSZ, which ends the process. */
int rguard__posix_file_limit(uint64_t len, uint64_t offset);
/* Works as that, before a write_start(). It returns -ENOENT if @f has been deleted, since no write to it is durable then. */
int rguard__posix_check_start(const struct rguard_file *f, uint64_t len, uint64_t offset);

/* ---- file descriptors; these are thread-safe ---- */

/* Takes the result @fd of an open(), and moves it above 2 if it has the number of a standard
 * stream. Returns the descriptor, or -1 with errno set. */
int rguard__fd_above_streams(int fd);
/* Occupies those of the descriptors 0 to 2 that are closed, so that the next open cannot get them.
 * Returns how many it has put into @held; the caller closes them. */
int rguard__hold_streams(int held[3]);

/* ---- worker.c ---- */

/* A worker is a thread that runs one job at a time. */
struct disk_worker
{
    pthread_t thread;
    sem_t wake;
    pid_t pid; /* The thread runs in this process, or in none if this is 0. */
    /* The worker adds one count to this EFD_SEMAPHORE eventfd for each job that it finishes. */
    int eventfd;
    atomic_int state;
    int (*fn)(void *user);
    void *user;
    int result;
};

/* Starts the worker's thread, unless it runs in this process. It will announce finished jobs on @eventfd. */
int rguard__worker_start(struct disk_worker *h, int eventfd);
/* Waits for the current job and ends the thread. It does nothing if the worker was never
 * started. */
void rguard__worker_stop(struct disk_worker *h);
/* Hands the job fn(user) to the worker. Returns -EBUSY if it already has one. */
int rguard__worker_run(struct disk_worker *h, int (*fn)(void *user), void *user);
/* Returns true while the worker has a job: from rguard__worker_run() until rguard__worker_take()
 * has collected the result. */
bool rguard__worker_busy(const struct disk_worker *h);
/* Returns true if the job has finished and its result can be taken. */
bool rguard__worker_done(const struct disk_worker *h);
/* Returns the result of the finished job, and makes the worker idle again. */
int rguard__worker_take(struct disk_worker *h);

/* The completion callback of a background() job, with its argument. */
struct disk_job
{
    void (*done)(void *user, int status);
    void *user;
};

/* Opens @dir with the io_uring back end. */
int rguard__disk_uring_open(const char *dir, struct rguard_disk **out);
/* Opens @dir with the back end that writes on a thread. */
int rguard__disk_thread_open(const char *dir, struct rguard_disk **out);
/* Opens @dir with the back end that writes inside process(). */
int rguard__disk_sync_open(const char *dir, struct rguard_disk **out);

#endif
