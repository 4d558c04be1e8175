/* SPDX-License-Identifier: Apache-2.0 */
/* The file "quarantine-<lsn>": a copy of bytes that are about to be dropped, for the operator to
 * keep.
 *
 *     [header][bytes of a segment file]  [header][bytes]  ...    whole blocks; at most 1 MiB each
 *
 * Invariant: a copy that has its final name is complete, and never replaces another. */
#include "guard/support/testing.h"
#include "wal/disk/data_dir.h"
#include "wal/repair/repair.h"

#include <raftguard/crc32c.h>
#include <raftguard/failpoint.h>

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define QUARANTINE_MAGIC 0x4e415551574c4757ULL /* "WGLWQUAN" */
#define CHUNK            (1024u * 1024u)

struct quarantine_header
{
    uint64_t magic;
    uint32_t version;
    /* The CRC32C of this header, computed with this field 0. */
    uint32_t crc;
    uint8_t uuid[WAL_UUID];
    /* The segment and the offset from which the bytes were copied. */
    uint64_t segment, offset;
    uint32_t length;
    uint32_t data_crc;
    /* The number of sectors that the device could not read. They are zeros in the copy. */
    uint64_t unreadable;
};
static_assert(sizeof(struct quarantine_header) == 64, "quarantine header");

struct copying
{
    rguard_wal *w;
    struct rguard_file *to;
    uint64_t at;
    /* The buffer has one block for the header, followed by the chunk. */
    uint8_t *buf;
    /* One byte for each sector of the chunk, which is set if it could not be read. */
    uint8_t *bad;
};

static int put_chunk(struct copying *c, uint64_t segment, uint64_t offset, size_t len, size_t n_bad)
{
    RGUARD_ASSERT(len % WAL_BLOCK == 0 && len <= CHUNK);
    if (rguard__wal_is_zero(c->buf + WAL_BLOCK, len) && n_bad == 0) {
        return 0;
    }
    struct quarantine_header h = {.magic = QUARANTINE_MAGIC,
                                  .version = WAL_VERSION,
                                  .segment = segment,
                                  .offset = offset,
                                  .length = (uint32_t)len,
                                  .data_crc = rguard_crc32c(0, c->buf + WAL_BLOCK, len),
                                  .unreadable = n_bad};
    memcpy(h.uuid, c->w->meta.uuid, WAL_UUID);
    h.crc = rguard_crc32c(0, &h, sizeof h);
    memset(c->buf, 0, WAL_BLOCK);
    memcpy(c->buf, &h, sizeof h);
    struct rguard_fp_io io = INJECT_IO(c->buf, WAL_BLOCK + len, c->at);
    int fired = RGUARD_FP_IO("wal/quarantine", "damaged bytes are put aside", 0, &io);
    int rc = rguard__inject_write(c->w->disk, c->to, &io, c->buf, fired);
    c->at += WAL_BLOCK + len;
    return rc;
}

/* Copies a segment file from @offset on. Chunks that are all zeros are left out. */
static int copy_file(struct copying *c, uint64_t sequence, uint64_t offset)
{
    const struct rguard_disk_ops *ops = c->w->disk->ops;
    struct rguard_file *f;
    int rc = rguard__wal_segment_open(c->w->disk, sequence, O_RDONLY, &f);
    if (rc != 0) {
        return rc;
    }
    int64_t size = ops->size(c->w->disk, f);
    while (rc == 0 && (int64_t)offset < size) {
        size_t n_bad = 0;
        memset(c->bad, 0, CHUNK / WAL_SECTOR);
        memset(c->buf + WAL_BLOCK, 0, CHUNK);
        int64_t n =
            rguard__disk_salvage(c->w->disk, f, c->buf + WAL_BLOCK, CHUNK, offset, c->bad, &n_bad);
        if (n <= 0) {
            rc = (int)n;
            break;
        }
        size_t whole = ((size_t)n + WAL_BLOCK - 1) / WAL_BLOCK * WAL_BLOCK;
        rc = put_chunk(c, sequence, offset, whole, n_bad);
        offset += (uint64_t)n;
    }
    ops->close(c->w->disk, f);
    return rc;
}

struct names
{
    const char *wanted;
    bool taken;
};

static int compare_name(void *user, const char *name)
{
    struct names *n = user;
    n->taken = n->taken || strcmp(name, n->wanted) == 0;
    return 0;
}

/* Finds an unused file name: "<stem><lsn>", or else the same with "-2", "-3" and so on. */
static int free_name(rguard_wal *w, const char *stem, uint64_t lsn, char name[64])
{
    for (unsigned i = 1; i < 1000; i++) {
        struct names n = {name, false};
        if (i == 1) {
            (void)snprintf(name, 64, "%s%" PRIu64, stem, lsn);
        } else {
            (void)snprintf(name, 64, "%s%" PRIu64 "-%u", stem, lsn, i);
        }
        int rc = w->disk->ops->list(w->disk, compare_name, &n);
        if (rc != 0 || !n.taken) {
            return rc;
        }
    }
    return -EEXIST;
}

static int copy_all(struct copying *c, const struct wal_segment *segment, uint64_t lsn,
                    const uint64_t *others, size_t n)
{
    int rc = copy_file(c, segment->sequence, lsn - segment->first_lsn);
    if (rc != 0) {
        return rc;
    }
    for (size_t i = 0; i < n; i++) {
        rc = copy_file(c, others[i], 0);
        if (rc != 0) {
            return rc;
        }
    }
    return c->w->disk->ops->sync(c->w->disk, c->to);
}

int rguard__wal_quarantine(rguard_wal *w, const char *stem, const struct wal_segment *segment,
                           uint64_t lsn, const uint64_t *others, size_t n)
{
    const struct rguard_disk_ops *ops = w->disk->ops;
    struct copying c = {.w = w,
                        .buf = aligned_alloc(WAL_BLOCK, WAL_BLOCK + CHUNK),
                        .bad = malloc(CHUNK / WAL_SECTOR)};
    char name[64];
    int rc = c.buf == NULL || c.bad == NULL ? -ENOMEM : free_name(w, stem, lsn, name);
    if (rc != 0) {
        goto free_buffers;
    }
    rc = ops->open(w->disk, RGUARD_FILE_TMP_QUARANTINE, O_RDWR | O_CREAT | O_TRUNC, &c.to);
    if (rc != 0) {
        goto free_buffers;
    }
    rc = copy_all(&c, segment, lsn, others, n);
    ops->close(w->disk, c.to);
    if (rc != 0) {
        goto remove;
    }
    rc = ops->rename(w->disk, RGUARD_FILE_TMP_QUARANTINE, name);
    if (rc != 0) {
        goto remove;
    }
    rc = ops->sync_dir(w->disk);
remove:
    if (rc != 0) {
        (void)ops->unlink(w->disk, RGUARD_FILE_TMP_QUARANTINE);
    }
free_buffers:
    free(c.buf);
    free(c.bad);
    return rc;
}
