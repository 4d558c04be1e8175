/* SPDX-License-Identifier: Apache-2.0 */
/* Fault injection for durable writes.
 *
 * Invariant: the write that is finally made is an ordinary one, of whole blocks inside the file. So
 * the disk, real or simulated, ends up with what a device that tore, lost or misdirected the write
 * would have left. */
#include "wal/disk/disk.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

struct rguard_fp_io *rguard__inject_copy(struct rguard_fp_io *io)
{
    void *copy = aligned_alloc(DISK_BLOCK, (io->len + DISK_BLOCK - 1) / DISK_BLOCK * DISK_BLOCK);
    if (copy == NULL) {
        return NULL;
    }
    memcpy(copy, io->buf, io->len);
    io->buf = copy;
    return io;
}

/* Replaces the buffer from io->intact on by what the disk has there now. */
static int keep_old(struct rguard_disk *d, struct rguard_file *f, struct rguard_fp_io *io)
{
    uint8_t *old = aligned_alloc(DISK_BLOCK, io->len);
    if (old == NULL) {
        return -ENOMEM;
    }
    memset(old, 0, io->len);
    int64_t n = d->ops->read(d, f, old, io->len, io->offset);
    if (n >= 0) {
        memcpy((uint8_t *)io->buf + io->intact, old + io->intact, io->len - io->intact);
    }
    free(old);
    return n < 0 ? (int)n : 0;
}

int rguard__inject_shape(struct rguard_disk *d, struct rguard_file *f, struct rguard_fp_io *io,
                         int action, uint64_t file_bytes, int *status)
{
    *status = action == RGUARD_FP_SHORT ? -EIO : 0;
    if (action == RGUARD_FP_MISDIRECT) {
        uint64_t space = file_bytes > io->len ? file_bytes - io->len : 0;
        io->offset =
            io->offset / DISK_BLOCK * DISK_BLOCK % (space / DISK_BLOCK * DISK_BLOCK + DISK_BLOCK);
    }
    return io->intact < io->len ? keep_old(d, f, io) : 0;
}

int rguard__inject_write(struct rguard_disk *d, struct rguard_file *f, struct rguard_fp_io *io,
                         const void *own, int action)
{
    int status = 0;
    int rc = action < 0 ? action : 0;
    if (action > 0) {
        int64_t size = d->ops->size(d, f);
        rc = size < 0 ? (int)size : rguard__inject_shape(d, f, io, action, (uint64_t)size, &status);
    }
    if (rc == 0) {
        rc = d->ops->write(d, f, io->buf, io->len, io->offset);
        rguard_fp_io_done(io);
    }
    if (io->buf != own) {
        free(io->buf);
    }
    return rc != 0 ? rc : status;
}
