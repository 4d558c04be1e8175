/* SPDX-License-Identifier: Apache-2.0 */
/* Reads from a failing device. A read that meets EIO is repeated block by block, and a block that
 * meets it sector by sector.
 *
 * Invariant: a bad sector costs only its own bytes, and never looks like the end of a file. */
#include "wal/disk/disk.h"

#include <errno.h>
#include <string.h>

#define PIECE (2u * 1024u * 1024u) /* One read has this many bytes while there are no errors. */

/* Reads one block sector by sector, and flags the sectors that fail. */
static int64_t read_sectors(struct rguard_disk *disk, struct rguard_file *f, uint8_t *buf,
                            uint64_t offset, uint8_t *bad, size_t *n_bad)
{
    const size_t per_block = DISK_BLOCK / DISK_SECTOR;
    for (size_t i = 0; i < per_block; i++) {
        uint8_t *to = buf + i * DISK_SECTOR;
        int64_t n = disk->ops->read(disk, f, to, DISK_SECTOR, offset + i * DISK_SECTOR);
        if (n == -EIO || n == -EINVAL) {
            /* -EINVAL means that the device reads only larger units, and this unit has failed. */
            memset(to, 0, DISK_SECTOR);
            bad[i] = 1;
            ++*n_bad;
        } else if (n < 0) {
            return n;
        } else if (n < (int64_t)DISK_SECTOR) {
            return (int64_t)(i * DISK_SECTOR) + n;
        }
    }
    return DISK_BLOCK;
}

int64_t rguard__disk_salvage(struct rguard_disk *disk, struct rguard_file *f, uint8_t *buf,
                             size_t len, uint64_t offset, uint8_t *bad, size_t *n_bad)
{
    size_t done = 0, chunk = PIECE;
    while (done < len) {
        size_t left = len - done, want = left < chunk ? left : chunk;
        int64_t n = disk->ops->read(disk, f, buf + done, want, offset + done);
        if (n == -EIO && want > DISK_BLOCK) {
            chunk = DISK_BLOCK;
            continue;
        }
        if (n == -EIO) {
            n = read_sectors(disk, f, buf + done, offset + done, bad + done / DISK_SECTOR, n_bad);
        }
        if (n < 0) {
            return n;
        }
        done += (size_t)n;
        if ((size_t)n < want) {
            break;
        }
        chunk = (offset + done) % PIECE == 0 ? PIECE : chunk;
    }
    return (int64_t)done;
}
