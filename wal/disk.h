/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_DISK_H
#define RGUARD_DISK_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/uio.h>

/* The seam between raftguard and any byte that touches a disk. Not installed. Back ends:
 * disk/uring.c, disk/thread.c, disk/sync.c and tests/sim/disk_sim.c. A disk is one directory; names
 * are plain file names in it. All results are 0 (or a count) or a negated errno; a short read
 * is only possible at end of file; a short write is an error (-EIO).
 *
 * Buffers, offsets and lengths of read() and of writes are multiples of 4096; but where a block
 * cannot be read (-EIO) its 512-byte sectors are asked for one by one: a back end reads them, or
 * answers -EINVAL when its device has larger units. */

struct rguard_disk;
struct rguard_file;

typedef void (*rguard_disk_write_cb)(void *user, int status);

struct rguard_disk_ops
{
    const char *name;
    int (*open)(struct rguard_disk *d, const char *name, int flags, struct rguard_file **out);
    void (*close)(struct rguard_disk *d, struct rguard_file *f);
    int64_t (*size)(struct rguard_disk *d, struct rguard_file *f);
    int64_t (*read)(struct rguard_disk *d, struct rguard_file *f, void *buf, size_t len,
                    uint64_t offset);
    /* Starts a durable write; cb runs from process(). At most one in flight. */
    int (*write_start)(struct rguard_disk *d, struct rguard_file *f, const void *buf, size_t len,
                       uint64_t offset, rguard_disk_write_cb cb, void *user);
    /* The same, synchronous. */
    int (*write)(struct rguard_disk *d, struct rguard_file *f, const void *buf, size_t len,
                 uint64_t offset);
    /* Also waits for writes that a process which is gone has left in flight on the file. */
    int (*sync)(struct rguard_disk *d, struct rguard_file *f);
    int (*rename)(struct rguard_disk *d, const char *from, const char *to);
    int (*unlink)(struct rguard_disk *d, const char *name);
    int (*sync_dir)(struct rguard_disk *d);
    int (*list)(struct rguard_disk *d, int (*fn)(void *user, const char *name), void *user);
    int (*fd)(struct rguard_disk *d); /* to poll, -1 when nothing is asynchronous */
    /* Runs the callbacks of what is complete, of writes and of background work, and returns how
     * many there were; wait: blocks until there is one, unless nothing was started. */
    int (*process)(struct rguard_disk *d, int wait);
    /* Waits for what was started; its callbacks do not run any more. */
    void (*destroy)(struct rguard_disk *d);
    /* Writes zeros; durable only after sync(). To overwrite them needs no more room. On file
     * systems that write overwrites elsewhere that holds for files whose first write begins with
     * this, at offset 0; no bytes are enough. */
    int (*zero)(struct rguard_disk *d, struct rguard_file *f, uint64_t len, uint64_t offset);
    /* Runs fn(user) off the owner's path, then done(user, what fn returned) from process(). At most
     * one at a time, beside at most one write_start(). fn is a short piece of work: it calls this
     * disk's synchronous operations (open to zero, but not list), on files that nobody else uses
     * until done has been called. uring and thread run it on a helper thread; sync inside
     * process(). A simulated disk runs it, without a thread, as an event of its own in some later
     * process(): before or after a write that is in flight at the same time, each operation in it
     * an operation like any other (to crash at, to fail, to leave unsynced). The segment factory
     * is made of such pieces, so that crashes between them and the appends beside them are all
     * reachable. NULL: the owner does the work itself. */
    int (*background)(struct rguard_disk *d, int (*fn)(void *user),
                      void (*done)(void *user, int status), void *user);
    /* The clock that goes with it; NULL: CLOCK_MONOTONIC. */
    uint64_t (*now_ms)(struct rguard_disk *d);
    /* Bytes for which there is room; NULL, or UINT64_MAX: not known. */
    uint64_t (*room)(struct rguard_disk *d);
    /* unlink(), with the room given back piece by piece: all at once it holds up every write to the
     * device. Sleeps about a millisecond for each MiB. NULL: there is only unlink(). */
    int (*wear_away)(struct rguard_disk *d, const char *name);
    /* Does a reader rely on the file staying as it is? NULL: nobody can. */
    bool (*held)(struct rguard_disk *d, struct rguard_file *f);
    /* The file `meta` may be older than the segments, and nothing is wrong. */
    bool meta_lags;
};

struct rguard_disk
{
    const struct rguard_disk_ops *ops;
    int uring_error; /* why it is a thread and not io_uring, where no back end was asked for */
};

/* Opens directory @dir. @backend "uring", "thread", "sync", or NULL: uring, or thread where
 * io_uring is refused. -EINVAL: no such back end. */
int rguard__disk_open(const char *dir, const char *backend, struct rguard_disk **out);
/* The same without a descriptor, and with synchronous operations only. Its first sync_dir() also
 * makes the name of @dir durable. */
int rguard__disk_folder(const char *dir, struct rguard_disk **out);
int rguard__sync_dir_at(int dirfd, const char *path);
/* 0, or the error with which io_uring is refused now. */
int rguard__disk_uring_refused(void);

/* Opens the log in @dir to be read as it is now, whatever its owner does from then on. *@disk, which
 * is the log's, also has the files whose names begin with @also. An error may be that of a race. */
struct rguard_wal;
struct rguard_wal_report;
int rguard__wal_open_still(const char *dir, const char *also, struct rguard_wal **out,
                           struct rguard_disk **disk, struct rguard_wal_report *report);

/* Whole small files, for snapshots: write goes to "tmp-<name>", is synced, renamed and the
 * directory synced before it returns; read allocates *buf with malloc (at most @max bytes, else
 * -EFBIG). Any contents length. On disk the contents are followed by padding and a trailer with
 * their length and CRC32C; RGUARD_ECHECKSUM when that does not match. */
int rguard__disk_write_file(struct rguard_disk *d, const char *name, const struct iovec *iov,
                            int n);
int rguard__disk_read_file(struct rguard_disk *d, const char *name, size_t max, void **buf,
                           size_t *len);

/* The same file of @bytes, piece by piece. amend() replaces the first bytes that were added, at
 * most 4096. end() is called in any case: with @status 0 the file gets its name, with an error,
 * which is returned, it is removed. */
struct rguard_draft;
int rguard__draft_begin(struct rguard_disk *d, const char *name, uint64_t bytes,
                        struct rguard_draft **out);
int rguard__draft_add(struct rguard_draft *w, const void *data, size_t len);
int rguard__draft_amend(struct rguard_draft *w, const void *head, size_t len);
/* Optional: completes the file, so that it can be read under its temporary *@name until
 * rguard__draft_end(). Nothing can be added afterwards. */
int rguard__draft_finish(struct rguard_draft *w, const char **name);
int rguard__draft_end(struct rguard_draft *w, int status);

/* Opens such a file to be read piece by piece; its contents have *@len bytes. Their CRC is not
 * checked: they need one of their own. */
int rguard__disk_open_file(struct rguard_disk *d, const char *name, struct rguard_file **out,
                           uint64_t *len);

/* Removes what processes that were killed have left of raftlog's files: "tmp-poison", the like, and
 * "tmp-snapshot-<index>-<term>". Nobody may be writing one. */
void rguard__disk_remove_leftovers(struct rguard_disk *d);

#endif
