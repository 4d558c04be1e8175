/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_DISK_H
#define RGUARD_DISK_H

#include <stdatomic.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/uio.h>

/* The interface through which raftguard does all its disk I/O, so that the simulator can replace
 * it. The header is not installed. The back ends are disk/uring.c, disk/thread.c, disk/sync.c and
 * tests/sim/disk_sim.c. A disk is one directory, and names are plain file names in it. All results
 * are 0, a count or a negated errno. A read is short only at the end of a file; a short write is
 * the error -EIO.
 *
 * Buffers, offsets and lengths of reads and writes are multiples of 4096. There is one exception:
 * when a block cannot be read (-EIO), its 512-byte sectors are requested one by one. A back end
 * reads them, or returns -EINVAL if its device has larger units. */

struct rguard_disk;
struct rguard_file;

/* The completion callback of write_start(). @status 0 means that the write is durable. */
typedef void (*rguard_disk_write_cb)(void *user, int status);

/* The operations of a back end. Most are the system calls of the same name, within the
 * directory. */
struct rguard_disk_ops
{
    const char *name;
    int (*open)(struct rguard_disk *d, const char *name, int flags, struct rguard_file **out);
    void (*close)(struct rguard_disk *d, struct rguard_file *f);
    int64_t (*size)(struct rguard_disk *d, struct rguard_file *f);
    int64_t (*read)(struct rguard_disk *d, struct rguard_file *f, void *buf, size_t len,
                    uint64_t offset);
    /* Starts a durable write, whose @cb runs from process(). At most one such write is in
     * flight. */
    int (*write_start)(struct rguard_disk *d, struct rguard_file *f, const void *buf, size_t len,
                       uint64_t offset, rguard_disk_write_cb cb, void *user);
    /* Writes durably, and blocks until the write is complete. */
    int (*write)(struct rguard_disk *d, struct rguard_file *f, const void *buf, size_t len,
                 uint64_t offset);
    /* Works like write(), but the bytes are durable only after sync(). If this operation is NULL,
     * use write(). */
    int (*write_unsynced)(struct rguard_disk *d, struct rguard_file *f, const void *buf, size_t len,
                          uint64_t offset);
    /* Syncs the file (fsync). It also waits for writes that a dead process has left in flight on
     * the file. */
    int (*sync)(struct rguard_disk *d, struct rguard_file *f);
    int (*rename)(struct rguard_disk *d, const char *from, const char *to);
    int (*unlink)(struct rguard_disk *d, const char *name);
    int (*sync_dir)(struct rguard_disk *d);
    /* Calls @fn for each name in the directory. A nonzero result of @fn ends the listing and is
     * returned. */
    int (*list)(struct rguard_disk *d, int (*fn)(void *user, const char *name), void *user);
    /* Returns the descriptor to poll for completions, or -1 if nothing is asynchronous. */
    int (*fd)(struct rguard_disk *d);
    /* Runs the callbacks of completed writes and background jobs, and returns their number. With
     * @wait it blocks until one completes, unless none is in progress. */
    int (*process)(struct rguard_disk *d, int wait);
    /* Waits for the write and the background job in progress, without running their callbacks, and
     * frees the disk. */
    void (*destroy)(struct rguard_disk *d);
    /* Writes @len bytes of zeros at @offset, which are durable only after sync(). Overwriting them
     * later needs no further disk space. On copy-on-write file systems that holds only for a file
     * whose first write is a zero() at offset 0; @len may be 0 for that purpose. */
    int (*zero)(struct rguard_disk *d, struct rguard_file *f, uint64_t len, uint64_t offset);
    /* Runs the job fn(user) in the background, and then done(user, result of fn) from process(). At
     * most one job runs at a time, beside at most one write_start(). A job is short. It may call
     * this disk's synchronous operations (open to zero, but not list) on files that nobody else
     * uses until @done has been called.
     *
     * The uring and thread back ends run the job on a worker thread, and sync runs it inside
     * process(). A simulated disk runs it as an event of its own in some later process(), before or
     * after a write that is in flight. Each operation in the job can then crash, fail or stay
     * unsynced like any other. Segments are preallocated by such jobs, so the simulator reaches
     * every interleaving of preallocation, appends and crashes.
     *
     * If this operation is NULL, the caller does the work itself. */
    int (*background)(struct rguard_disk *d, int (*fn)(void *user),
                      void (*done)(void *user, int status), void *user);
    /* Returns a monotonic time in milliseconds. If this operation is NULL, CLOCK_MONOTONIC is
     * used. */
    uint64_t (*now_ms)(struct rguard_disk *d);
    /* Returns the free space in bytes, or UINT64_MAX if it is not known. The operation may be
     * NULL. */
    uint64_t (*free_bytes)(struct rguard_disk *d);
    /* Unlinks a file and frees its space piece by piece, because freeing it all at once stalls
     * every write to the device. It sleeps about a millisecond for each MiB. If this operation is
     * NULL, use unlink(). */
    int (*unlink_slowly)(struct rguard_disk *d, const char *name);
    /* Returns true if a reader, such as a backup, relies on the contents of the file, so that it
     * must not be overwritten and reused as a new segment. If this operation is NULL, there are no
     * such readers. */
    bool (*is_pinned)(struct rguard_disk *d, struct rguard_file *f);
    /* Makes is_pinned() true for others until the file is closed. The operation may be NULL. */
    void (*pin)(struct rguard_file *f);
    /* True if the file `meta` may be older than the segments without being damaged, as in the view
     * that rguard__wal_open_live() takes of a log that is being written. */
    bool meta_lags;
};

/* The base of every back end's own struct. */
struct rguard_disk
{
    const struct rguard_disk_ops *ops;
    /* The error with which io_uring was refused, if the thread back end is only the fallback; else
     * 0. */
    int uring_error;
    /* Any thread that finds damage in a file which a snapshot shares with the engine sets this. */
    atomic_bool has_damaged_link;
};

/* Opens the directory @dir as a disk. @backend is "uring", "thread" or "sync". NULL means uring, or
 * thread where io_uring is refused. Returns -EINVAL for an unknown back end. */
int rguard__disk_open(const char *dir, const char *backend, struct rguard_disk **out);
/* Opens @dir as a disk that keeps no file descriptor open and has only the synchronous operations.
 * Its first sync_dir() also makes the name of @dir itself durable. */
int rguard__disk_folder(const char *dir, struct rguard_disk **out);
/* Syncs the directory @path, which is relative to @dirfd. */
int rguard__sync_dir_at(int dirfd, const char *path);
/* Tries io_uring, and returns 0 or the error with which it is refused. */
int rguard__disk_uring_refused(void);

struct rguard_wal;
struct rguard_wal_report;
/* Opens a read-only, point-in-time view of the log in @dir while its owner keeps writing (a live
 * read). *@disk belongs to the log, and also holds the files whose names begin with @also. An error
 * may be the result of a race with the owner, so the caller should try again. */
int rguard__wal_open_live(const char *dir, const char *also, struct rguard_wal **out,
                          struct rguard_disk **disk, struct rguard_wal_report *report);

/* Allocates a block-aligned buffer of @bytes, or returns NULL. It is for large buffers that come and
 * go. With aligned_alloc() those fragment the heap (glibc's bug 14581), so that each worker thread
 * keeps a dozen of them. */
uint8_t *rguard__blocks_alloc(size_t bytes);
/* Frees a buffer of rguard__blocks_alloc(). NULL is allowed. */
void rguard__blocks_free(uint8_t *blocks);

/* Atomically writes a whole file of any length, such as a snapshot. It goes to "tmp-<name>",
 * which is synced and renamed, and the directory is synced before the call returns. On disk the
 * contents are followed by padding and a trailer with their length and CRC32C. */
int rguard__disk_write_file(struct rguard_disk *d, const char *name, const struct iovec *iov,
                            int n);
/* Reads a file that rguard__disk_write_file() or a draft has written into *@buf, which the caller
 * frees, and sets *@len. Returns -EFBIG if it has more than @max bytes, and RGUARD_ECHECKSUM if it
 * does not match the length and CRC stored with it. */
int rguard__disk_read_file(struct rguard_disk *d, const char *name, size_t max, void **buf,
                           size_t *len);

/* A draft is a file like those of rguard__disk_write_file() that is written piece by piece. */
struct rguard_draft;
/* Begins to write the file @name piece by piece (a draft), under a temporary name. Returns -ENOSPC
 * if the disk does not have @bytes free. */
int rguard__draft_begin(struct rguard_disk *d, const char *name, uint64_t bytes,
                        struct rguard_draft **out);
/* Has the draft fail with -ENOSPC before it takes the last @reserve bytes of the disk. Returns that error at
 * once if its expected @bytes would. */
int rguard__draft_leave_free(struct rguard_draft *w, uint64_t reserve, uint64_t bytes);
/* Appends @len bytes to the draft. */
int rguard__draft_add(struct rguard_draft *w, const void *data, size_t len);
/* Returns how many more bytes of the disk the draft takes if it ends now. Without a draft @w, it returns the
 * most that this can be. */
uint64_t rguard__draft_unwritten(const struct rguard_draft *w);
/* Replaces the first @len bytes of the draft, at most 4096, by @head. */
int rguard__draft_amend(struct rguard_draft *w, const void *head, size_t len);
/* A file may have a note of this many bytes, which is no part of its contents. */
#define RGUARD_NOTE_BYTES 20u
/* Gives the draft a note. */
void rguard__draft_note(struct rguard_draft *w, const uint8_t note[RGUARD_NOTE_BYTES]);
/* Completes and syncs the draft's file early, so that it can be read under its temporary *@name
 * until rguard__draft_end(). Nothing can be added afterwards. The call is optional. */
int rguard__draft_finish(struct rguard_draft *w, const char **name);
/* Frees the draft, and must always be called. With @status 0 the file durably gets its final
 * name. With an error the file is removed, and that error is returned. */
int rguard__draft_end(struct rguard_draft *w, int status);

/* Opens a file that rguard__disk_write_file() or a draft has written, to be read piece by piece,
 * and sets *@len to the length of its contents. The CRC is not checked, so the contents need a
 * checksum of their own. @note gets zeros if the file has no intact note. */
int rguard__disk_open_file(struct rguard_disk *d, const char *name, struct rguard_file **out,
                           uint64_t *len, uint8_t note[RGUARD_NOTE_BYTES]);

#endif
