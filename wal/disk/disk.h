/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_DISK_DISK_H
#define RGUARD_WAL_DISK_DISK_H

/* The module disk handles the files of one directory, and knows nothing about their contents.
 *
 * interface.h has a table of operations that the simulator replaces. posix.h
 * has what the three real back ends share. This header has what else the log needs. */
#include <raftguard/error.h>
#include <raftguard/failpoint.h>

#include <errno.h>
#include <stdlib.h>

#include "wal/disk/interface.h"

#define DISK_BLOCK  4096u /* Reads and writes have this unit and alignment. */
#define DISK_SECTOR 512u  /* A device writes, or loses, a sector as a whole. */

/* Grows the block-aligned buffer *@buf, which has *@have bytes, to at least @want bytes. The
 * contents are not preserved. Returns 0 or -ENOMEM. */
static inline int grow_buffer(uint8_t **buf, size_t *have, size_t want)
{
    if (want <= *have) {
        return 0;
    }
    uint8_t *larger = aligned_alloc(DISK_BLOCK, want);
    if (larger == NULL) {
        return -ENOMEM;
    }
    free(*buf);
    *buf = larger;
    *have = want;
    return 0;
}

/* ---- salvage.c ---- */

/* Reads @len bytes at @offset, both multiples of a block, and works around bad sectors. Sectors
 * that cannot be read are zeroed in @buf, flagged in @bad (one byte per 512-byte sector, zeroed by
 * the caller) and counted in *@n_bad. Returns the number of bytes before the end of the file, or a
 * negative error other than -EIO. */
int64_t rguard__disk_salvage(struct rguard_disk *disk, struct rguard_file *f, uint8_t *buf,
                             size_t len, uint64_t offset, uint8_t *bad, size_t *n_bad);

/* ---- lock.c ---- */

struct wal_lock;

/* Takes the exclusive writer's lock on @dir. Returns RGUARD_ELOCKED if another writer has it,
 * perhaps in this process. */
int rguard__wal_take_lock(const char *dir, struct wal_lock **out);
/* Tells whether this process has @lock, and is no forked child of the one that took it. Call it before each write. */
bool rguard__wal_lock_is_held(struct wal_lock *lock);
/* Takes @lock in a forked child. Returns RGUARD_ELOCKED if another process has it, or has used the log since
 * the fork, or if @has_changed says so under the lock. The first call waits up to a second for the parent to end. */
int rguard__wal_inherit_lock(struct wal_lock *lock, bool (*has_changed)(void *user), void *user);
/* Tells whether some process has the lock of @dir. It creates no file, but refuses a writer that starts at that moment. */
bool rguard__wal_is_locked(const char *dir);
/* Does the same without hindering anybody. It misses a writer of release 0.9 in another container. */
bool rguard__wal_shows_writer(const char *dir);
/* Releases and frees @lock, which may be NULL. */
void rguard__wal_drop_lock(struct wal_lock *lock);

/* ---- inject.c: what a failpoint does to a durable write ---- */

/* Describes a write of whole blocks to a failpoint, which may tear it at a sector boundary. */
#define INJECT_IO(buf_, len_, offset_) \
    (struct rguard_fp_io){(buf_), (len_), (offset_), 512, (len_), RGUARD_FP_NONE, 0}

/* Points @io at a copy of its buffer, so that a failpoint damages the copy while the caller goes on
 * using the original. Returns @io, or NULL if memory is short. */
struct rguard_fp_io *rguard__inject_copy(struct rguard_fp_io *io);

/* Changes the write @io as the failpoint's @action demands. Bytes that are not to reach the disk
 * are replaced by what the disk has now, and a misdirected write stays block-aligned and inside
 * @file_bytes. Sets *@status to the result that the write is to report if it succeeds (-EIO for a
 * short write). Returns 0, or the error of reading the old bytes. */
int rguard__inject_shape(struct rguard_disk *d, struct rguard_file *f, struct rguard_fp_io *io,
                         int action, uint64_t file_bytes, int *status);

/* Writes @io durably and synchronously, with the fault @action that its failpoint returned (0 if
 * none fired). If @io holds a copy of the caller's buffer @own, the copy is freed. */
int rguard__inject_write(struct rguard_disk *d, struct rguard_file *f, struct rguard_fp_io *io,
                         const void *own, int action);

#endif
