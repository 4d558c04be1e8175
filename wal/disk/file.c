/* SPDX-License-Identifier: Apache-2.0 */
/* Atomic writes and checked reads of whole files, such as snapshots.
 *
 *     +-- contents, any length --+-- zeros --+-- trailer: magic, CRC, length --+   whole blocks
 *
 * The last zeros may give way to a note with its own CRC.
 *
 * Invariant: a file that has its final name is complete. It is written as "tmp-<name>" and renamed
 * when it is durable.
 *
 * These files go through the same disk operations as the log, so that a simulated or failing disk
 * sees them too. Those operations take whole blocks, so a trailer has to record the length. */
#include "wal/disk/disk.h"

#include "guard/support/crc32c_combine.h"
#include "guard/support/sanitizers.h"
#include "guard/support/testing.h"
#include "wal/disk/data_dir.h"

#include <raftguard/crc32c.h>
#include <raftguard/error.h>

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define FILE_MAGIC 0x454c494652574752ULL /* "RGWRFILE" */
#define BOUNCE     (256u * 1024u)
/* A large file is synced after each so many bytes. Each sync competes with those of the log, but
 * the log's next sync would also have to wait for all that the device has cached. */
#define SYNC_BYTES (2u << 20)

struct trailer
{
    uint64_t magic;
    /* The CRC32C of the contents. */
    uint32_t crc;
    uint32_t reserved;
    uint64_t length;
};
static_assert(sizeof(struct trailer) == 24, "trailer");

/* A note takes this many bytes together with its CRC32C. */
#define NOTE_SPACE (RGUARD_NOTE_BYTES + sizeof(uint32_t))

struct rguard_draft
{
    struct rguard_disk *disk;
    struct rguard_file *file;
    char tmp[256];
    /* The length and CRC of what has been written so far. */
    struct trailer trailer;
    /* The buffer in which data is gathered. It has one block more than BOUNCE, for the trailer. */
    uint8_t *bounce;
    size_t fill;
    /* A copy of the file's first block, kept for rguard__draft_amend() once that block has been
     * written. */
    uint8_t *first;
    /* These bytes precede the trailer if @has_note. */
    uint8_t note[NOTE_SPACE];
    bool has_note;
    /* True once the file is complete and synced, and only has to be renamed. */
    bool durable;
    /* The file leaves this many bytes of the disk free. */
    uint64_t reserve;
};

/* The address that malloc() has returned is kept just before the buffer. ASan is told that the rest
 * of the slack is out of bounds. */
uint8_t *rguard__blocks_alloc(size_t bytes)
{
    uint8_t *all = malloc(bytes + DISK_BLOCK);
    if (all == NULL) {
        return NULL;
    }
    uint8_t *blocks = all + DISK_BLOCK - (uintptr_t)all % DISK_BLOCK;
    RGUARD_ASSERT((size_t)(blocks - all) >= sizeof all);
    memcpy(blocks - sizeof all, &all, sizeof all);
    rguard__poison(all, (size_t)(blocks - all) - sizeof all);
    rguard__poison(blocks + bytes, (size_t)(all + DISK_BLOCK - blocks));
    return blocks;
}

void rguard__blocks_free(uint8_t *blocks)
{
    uint8_t *all = NULL;
    if (blocks != NULL) {
        memcpy(&all, blocks - sizeof all, sizeof all);
    }
    free(all);
}

/* Returns true if the disk has @bytes free. A file that cannot fit is not begun, because it would
 * for a while take space that the log may need. */
static bool fits(struct rguard_disk *d, uint64_t bytes)
{
    return d->ops->free_bytes == NULL || d->ops->free_bytes(d) >= bytes;
}

static int create(struct rguard_draft *w, const char *name, uint64_t bytes)
{
    struct rguard_disk *d = w->disk;
    if (snprintf(w->tmp, sizeof w->tmp, RGUARD_PREFIX_TMP "%s", name) >= (int)sizeof w->tmp) {
        return -ENAMETOOLONG;
    }
    int rc = d->ops->unlink(d, w->tmp);
    if (rc != 0 && rc != -ENOENT) {
        return rc;
    }
    return fits(d, bytes) ? d->ops->open(d, w->tmp, O_RDWR | O_CREAT | O_EXCL, &w->file) : -ENOSPC;
}

static void release(struct rguard_draft *w)
{
    rguard__blocks_free(w->first);
    free(w);
}

int rguard__draft_begin(struct rguard_disk *d, const char *name, uint64_t bytes,
                        struct rguard_draft **out)
{
    struct rguard_draft *w = malloc(sizeof *w);
    if (w == NULL) {
        return -ENOMEM;
    }
    *w = (struct rguard_draft){.disk = d,
                               .trailer.magic = FILE_MAGIC,
                               .first = rguard__blocks_alloc(BOUNCE + 2 * DISK_BLOCK)};
    int rc = w->first != NULL ? create(w, name, bytes) : -ENOMEM;
    if (rc != 0) {
        release(w);
        return rc;
    }
    w->bounce = w->first + DISK_BLOCK;
    *out = w;
    return 0;
}

int rguard__draft_leave_free(struct rguard_draft *w, uint64_t reserve, uint64_t bytes)
{
    w->reserve = reserve;
    return reserve == 0 || fits(w->disk, reserve + bytes) ? 0 : -ENOSPC;
}

static int write_blocks(struct rguard_draft *w, uint8_t *blocks, size_t bytes, uint64_t offset)
{
    RGUARD_ASSERT(bytes % DISK_BLOCK == 0 && offset % DISK_BLOCK == 0);
    struct rguard_fp_io io = INJECT_IO(blocks, bytes, offset);
    int fired = RGUARD_FP_IO("wal/file", "a piece of a small file, a snapshot's for one", 0, &io);
    const struct rguard_disk_ops *ops = w->disk->ops;
    const bool syncs =
        fired != 0 || ops->write_unsynced == NULL || (offset + bytes) % SYNC_BYTES == 0;
    int rc = syncs ? rguard__inject_write(w->disk, w->file, &io, blocks, fired)
                   : ops->write_unsynced(w->disk, w->file, blocks, bytes, offset);
    /* A write that fills the disk half way is short, and the back end reports that as -EIO. */
    return rc == -EIO && !fits(w->disk, bytes) ? -ENOSPC : rc;
}

/* Writes the gathered bytes. A buffer that is not full is the end of the file, and gets the
 * trailer. */
static int write_gathered(struct rguard_draft *w)
{
    struct trailer *t = &w->trailer;
    const uint64_t offset = t->length;
    size_t bytes = w->fill;
    t->crc = rguard_crc32c(t->crc, w->bounce, w->fill);
    t->length += w->fill;
    if (w->fill < BOUNCE) {
        const size_t note = w->has_note ? NOTE_SPACE : 0;
        bytes = (w->fill + note + sizeof *t + DISK_BLOCK - 1) / DISK_BLOCK * DISK_BLOCK;
        memset(w->bounce + w->fill, 0, bytes - w->fill);
        memcpy(w->bounce + bytes - sizeof *t - note, w->note, note);
        memcpy(w->bounce + bytes - sizeof *t, t, sizeof *t);
    } else if (offset == 0) {
        memcpy(w->first, w->bounce, DISK_BLOCK);
    }
    w->fill = 0;
    return w->reserve == 0 || fits(w->disk, w->reserve + bytes)
               ? write_blocks(w, w->bounce, bytes, offset)
               : -ENOSPC;
}

int rguard__draft_add(struct rguard_draft *w, const void *data, size_t len)
{
    RGUARD_ASSERT(!w->durable && w->fill < BOUNCE);
    int rc = 0;
    for (size_t at = 0, take; at < len && rc == 0; at += take) {
        take = len - at < BOUNCE - w->fill ? len - at : BOUNCE - w->fill;
        memcpy(w->bounce + w->fill, (const uint8_t *)data + at, take);
        w->fill += take;
        rc = w->fill == BOUNCE ? write_gathered(w) : 0;
    }
    return rc;
}

uint64_t rguard__draft_unwritten(const struct rguard_draft *w)
{
    return w != NULL && w->durable ? 0 : (w != NULL ? w->fill : BOUNCE) + 2 * DISK_BLOCK;
}

/* The CRC is patched without reading the file again. A CRC is linear, so the change in the first
 * block is carried to the end as if zeros followed it. */
int rguard__draft_amend(struct rguard_draft *w, const void *head, size_t len)
{
    RGUARD_ASSERT(len <= DISK_BLOCK);
    if (w->trailer.length == 0) {
        memcpy(w->bounce, head, len);
        return 0;
    }
    uint32_t change = rguard_crc32c(0, w->first, DISK_BLOCK);
    memcpy(w->first, head, len);
    change ^= rguard_crc32c(0, w->first, DISK_BLOCK);
    w->trailer.crc = rguard__crc32c_combine(change, w->trailer.crc, w->trailer.length - DISK_BLOCK);
    return write_blocks(w, w->first, DISK_BLOCK, 0);
}

void rguard__draft_note(struct rguard_draft *w, const uint8_t note[RGUARD_NOTE_BYTES])
{
    RGUARD_ASSERT(!w->durable);
    const uint32_t crc = rguard_crc32c(0, note, RGUARD_NOTE_BYTES);
    memcpy(mempcpy(w->note, note, RGUARD_NOTE_BYTES), &crc, sizeof crc);
    w->has_note = true;
}

static int make_durable(struct rguard_draft *w)
{
    int rc = write_gathered(w);
    if (rc != 0) {
        return rc;
    }
    rc = RGUARD_FP_NEGERR("wal/file.sync", "a small file becomes durable");
    if (rc != 0) {
        return rc;
    }
    return w->disk->ops->sync(w->disk, w->file);
}

int rguard__draft_finish(struct rguard_draft *w, const char **name)
{
    RGUARD_ASSERT(!w->durable);
    int rc = make_durable(w);
    w->durable = rc == 0;
    *name = w->tmp;
    return rc;
}

int rguard__draft_end(struct rguard_draft *w, int status)
{
    struct rguard_disk *d = w->disk;
    int rc = status != 0 || w->durable ? status : make_durable(w);
    d->ops->close(d, w->file);
    if (rc != 0) {
        goto remove;
    }
    rc = RGUARD_FP_NEGERR("wal/file.rename", "a small file that is durable gets its name");
    if (rc != 0) {
        goto remove;
    }
    rc = d->ops->rename(d, w->tmp, w->tmp + strlen(RGUARD_PREFIX_TMP));
    if (rc != 0) {
        goto remove;
    }
    release(w);
    return d->ops->sync_dir(d);

remove:
    (void)d->ops->unlink(d, w->tmp);
    release(w);
    return rc;
}

int rguard__disk_write_file(struct rguard_disk *d, const char *name, const struct iovec *iov, int n)
{
    struct rguard_draft *w;
    uint64_t bytes = 0;
    for (int i = 0; i < n; i++) {
        bytes += iov[i].iov_len;
    }
    int rc = rguard__draft_begin(d, name, bytes, &w);
    if (rc != 0) {
        return rc;
    }
    for (int i = 0; i < n && rc == 0; i++) {
        rc = rguard__draft_add(w, iov[i].iov_base, iov[i].iov_len);
    }
    return rguard__draft_end(w, rc);
}

/* Reads @size bytes (whole blocks) and checks the trailer at their end. */
static int read_contents(struct rguard_disk *d, struct rguard_file *f, size_t size, size_t max,
                         void **buf, size_t *len)
{
    RGUARD_ASSERT(size > 0 && size % DISK_BLOCK == 0);
    uint8_t *all = aligned_alloc(DISK_BLOCK, size);
    if (all == NULL) {
        return -ENOMEM;
    }
    struct trailer t = {0};
    int64_t got = d->ops->read(d, f, all, size, 0);
    int rc = got < 0 ? (int)got : 0;
    if (rc == 0 && (size_t)got == size) {
        memcpy(&t, all + size - sizeof t, sizeof t);
        bool sane = t.magic == FILE_MAGIC && t.length <= size - sizeof t;
        /* The length is checked before it is used, because it may be garbage. */
        bool good =
            sane && (rguard_crc32c(0, all, t.length) == t.crc || RGUARD_TEST_OFF("snapshot_crc"));
        rc = good ? 0 : RGUARD_ECHECKSUM;
    } else if (rc == 0) {
        rc = RGUARD_ECHECKSUM;
    }
    if (rc == 0 && t.length > max) {
        rc = -EFBIG;
    }
    if (rc != 0) {
        free(all);
        return rc;
    }
    *buf = all;
    *len = t.length;
    return 0;
}

int rguard__disk_read_file(struct rguard_disk *d, const char *name, size_t max, void **buf,
                           size_t *len)
{
    struct rguard_file *f;
    int rc = d->ops->open(d, name, O_RDONLY, &f);
    if (rc != 0) {
        return rc;
    }
    int64_t size = d->ops->size(d, f);
    if (size < 0) {
        rc = (int)size;
    } else if (size == 0 || size % DISK_BLOCK != 0) {
        rc = RGUARD_ECHECKSUM;
    } else if ((uint64_t)size > (uint64_t)max + 2 * DISK_BLOCK) {
        rc = -EFBIG;
    } else {
        rc = read_contents(d, f, (size_t)size, max, buf, len);
    }
    d->ops->close(d, f);
    return rc;
}

/* Copies the note at @p, unless its CRC is wrong, as that of mere zeros is. */
static void take_note(const uint8_t *p, uint8_t note[RGUARD_NOTE_BYTES])
{
    const uint32_t crc = rguard_crc32c(0, p, RGUARD_NOTE_BYTES);
    if (memcmp(p + RGUARD_NOTE_BYTES, &crc, sizeof crc) == 0) {
        memcpy(note, p, RGUARD_NOTE_BYTES);
    }
}

static int read_end(struct rguard_disk *d, struct rguard_file *f, uint64_t *len,
                    uint8_t note[RGUARD_NOTE_BYTES])
{
    alignas(DISK_BLOCK) uint8_t last[DISK_BLOCK];
    struct trailer t;
    int64_t size = d->ops->size(d, f);
    if (size <= 0 || size % DISK_BLOCK != 0) {
        return size < 0 ? (int)size : RGUARD_ECHECKSUM;
    }
    int64_t got = d->ops->read(d, f, last, DISK_BLOCK, (uint64_t)size - DISK_BLOCK);
    if (got != DISK_BLOCK) {
        return got < 0 ? (int)got : RGUARD_ECHECKSUM;
    }
    memcpy(&t, last + DISK_BLOCK - sizeof t, sizeof t);
    *len = t.length;
    memset(note, 0, RGUARD_NOTE_BYTES);
    if (t.length <= (uint64_t)size - sizeof t - NOTE_SPACE) {
        take_note(last + DISK_BLOCK - sizeof t - NOTE_SPACE, note);
    }
    return t.magic == FILE_MAGIC && t.length <= (uint64_t)size - sizeof t ? 0 : RGUARD_ECHECKSUM;
}

int rguard__disk_open_file(struct rguard_disk *d, const char *name, struct rguard_file **out,
                           uint64_t *len, uint8_t note[RGUARD_NOTE_BYTES])
{
    struct rguard_file *f;
    int rc = d->ops->open(d, name, O_RDONLY, &f);
    if (rc != 0) {
        return rc;
    }
    rc = read_end(d, f, len, note);
    if (rc != 0) {
        d->ops->close(d, f);
        return rc;
    }
    *out = f;
    return 0;
}
