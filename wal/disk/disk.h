/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_DISK_DISK_H
#define RGUARD_WAL_DISK_DISK_H

/* The room disk: files of one directory, with no idea of what is in them.
 *
 * <raftguard/disk.h> is the seam, a table of operations that the simulator replaces; posix.h is
 * what the three real back ends share. Here is what the log needs beside the seam. */
#include <raftguard/disk.h>
#include <raftguard/error.h>
#include <raftguard/failpoint.h>

#include <errno.h>
#include <stdlib.h>

#define DISK_BLOCK  4096u /* unit and alignment of transfers */
#define DISK_SECTOR 512u  /* what a device writes, or loses, as a whole */

/* Makes *@buf, which has *@have bytes, a buffer for a transfer of @want. Its contents may go. */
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

/* Reads @len bytes at @offset, both whole blocks. Sectors that cannot be read are zeroed, marked
 * in @bad (one byte each, already zero) and added to *@n_bad. Returns the bytes before the end of
 * the file, or a negative error other than -EIO. */
int64_t rguard__disk_salvage(struct rguard_disk *disk, struct rguard_file *f, uint8_t *buf,
                             size_t len, uint64_t offset, uint8_t *bad, size_t *n_bad);

/* ---- lock.c ---- */

struct wal_lock;

/* RGUARD_ELOCKED: somebody else writes there, perhaps in this process. */
int rguard__wal_take_lock(const char *dir, struct wal_lock **out);
/* NULL: nothing happens. */
void rguard__wal_drop_lock(struct wal_lock *lock);

/* ---- inject.c: what a failpoint does to a durable write ---- */

/* A transfer of whole blocks: it is torn at sectors. */
#define INJECT_IO(buf_, len_, offset_)                            \
    (struct rguard_fp_io)                                         \
    {                                                             \
        (buf_), (len_), (offset_), 512, (len_), RGUARD_FP_NONE, 0 \
    }

/* The bytes go on being used by their owner, or are checked again: they are damaged in a copy.
 * @return @io with a copy of its buffer, NULL when memory is short. */
struct rguard_fp_io *rguard__inject_copy(struct rguard_fp_io *io);

/* Makes the write what the fault says: what does not get there is replaced by what is there now, a
 * misdirected one stays inside @file_bytes and on blocks. @return 0 and in *status what the write
 * answers when it succeeds (-EIO for a short one), or the error of looking. */
int rguard__inject_shape(struct rguard_disk *d, struct rguard_file *f, struct rguard_fp_io *io,
                         int action, uint64_t file_bytes, int *status);

/* A synchronous durable write of @io, whose site answered @action (0: nothing fired). Frees the
 * copy of @own, if there is one. */
int rguard__inject_write(struct rguard_disk *d, struct rguard_file *f, struct rguard_fp_io *io,
                         const void *own, int action);

#endif
