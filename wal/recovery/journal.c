/* SPDX-License-Identifier: Apache-2.0 */
/* The repair journal, in the file "repair": the records that a repair has been given, and the bytes
 * that it is about to write. These are its items:
 *
 *     DAMAGED      the extent at `lsn` is damaged; the data is its header, if that is known
 *     PUT          a peer's copy of a record that was in the extent
 *     FORGET       the records that were put for the extent have turned out wrong
 *     WRITE, ZERO  bytes for a segment file; they count once a COMMIT follows them
 *     COMMIT       the extent at `lsn` will be as the items since the last COMMIT say
 *     RESOLVED     the extent has been written and verified
 *
 * Invariant: items are appended one durable write after the other, and the journal ends before the
 * first item that is not good. So a crash leaves either the damage, or a COMMIT that the next open
 * performs again, with the same bytes at the same offsets. Recovery treats a DAMAGED item like an
 * acknowledged LSN, so a half-repaired log is still damaged. */
#include "guard/support/testing.h"
#include "wal/disk/data_dir.h"
#include "wal/recovery/recovery.h"

#include <raftguard/crc32c.h>
#include <raftguard/failpoint.h>

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>

#define JOURNAL_MAGIC 0x52504552574c4757ULL /* "WGLWREPR" */

struct journal_header
{
    uint64_t magic;
    uint32_t version;
    /* The CRC32C of these 128 bytes, computed with this field 0. */
    uint32_t crc;
    /* The number of the item in the journal, counted from 0. */
    uint64_t number;
    struct wal_journal_item e;
    uint32_t data_crc;
    uint32_t reserved[2];
};
static_assert(sizeof(struct journal_header) == 128, "journal item");

static size_t padded(uint64_t len)
{
    return (size_t)((len + WAL_BLOCK - 1) / WAL_BLOCK * WAL_BLOCK);
}

/* ---- writing ---- */

static int begin(rguard_wal *w)
{
    struct wal_journal *j = &w->damage->journal;
    if (j->file != NULL) {
        return 0;
    }
    int rc = w->disk->ops->open(w->disk, RGUARD_FILE_JOURNAL, O_RDWR | O_CREAT, &j->file);
    if (rc != 0) {
        return rc;
    }
    return w->disk->ops->sync_dir(w->disk);
}

int rguard__wal_journal_append(rguard_wal *w, const struct wal_journal_item *e, const void *data)
{
    RGUARD_ASSERT(!w->options.read_only);
    RGUARD_ASSERT(e->kind >= WAL_JOURNAL_PUT && e->kind <= WAL_JOURNAL_DAMAGED);
    struct wal_journal *j = &w->damage->journal;
    struct journal_header h = {.magic = JOURNAL_MAGIC,
                               .version = WAL_VERSION,
                               .number = j->n,
                               .e = *e,
                               .data_crc = rguard_crc32c(0, data, e->data_bytes)};
    memcpy(h.e.uuid, w->meta.uuid, WAL_UUID);
    h.crc = rguard_crc32c(0, &h, sizeof h);
    size_t bytes = WAL_BLOCK + padded(e->data_bytes);
    uint8_t *buf = aligned_alloc(WAL_BLOCK, bytes);
    int rc = buf == NULL ? -ENOMEM : begin(w);
    if (rc == 0) {
        memset(buf, 0, bytes);
        memcpy(buf, &h, sizeof h);
        if (e->data_bytes > 0) {
            memcpy(buf + WAL_BLOCK, data, e->data_bytes);
        }
        struct rguard_fp_io io = INJECT_IO(buf, bytes, j->end);
        int fired = RGUARD_FP_IO("wal/journal", "an entry of the repair journal", 0, &io);
        rc = rguard__inject_write(w->disk, j->file, &io, buf, fired);
    }
    free(buf);
    if (rc == 0) {
        j->end += bytes;
        j->n++;
    }
    return rc;
}

int rguard__wal_journal_remove(rguard_wal *w)
{
    rguard__wal_journal_close(w);
    int rc = w->disk->ops->unlink(w->disk, RGUARD_FILE_JOURNAL);
    if (rc != 0) {
        return rc == -ENOENT ? 0 : rc;
    }
    return w->disk->ops->sync_dir(w->disk);
}

void rguard__wal_journal_close(rguard_wal *w)
{
    if (w->damage->journal.file != NULL) {
        w->disk->ops->close(w->disk, w->damage->journal.file);
    }
    memset(&w->damage->journal, 0, sizeof w->damage->journal);
}

/* ---- reading ---- */

struct reader
{
    struct rguard_disk *disk;
    struct rguard_file *file;
    uint64_t at, size, number;
    uint8_t *block;
    struct journal_header h;
    /* The data of the current item, `h.e`. */
    uint8_t *data;
};

static int reader_open(struct reader *r, struct rguard_disk *disk)
{
    memset(r, 0, sizeof *r);
    r->disk = disk;
    int rc = disk->ops->open(disk, RGUARD_FILE_JOURNAL, O_RDONLY, &r->file);
    if (rc != 0) {
        return rc;
    }
    int64_t size = disk->ops->size(disk, r->file);
    r->size = size > 0 ? (uint64_t)size : 0;
    r->block = aligned_alloc(WAL_BLOCK, WAL_BLOCK);
    return r->block == NULL ? -ENOMEM : 0;
}

static void reader_close(struct reader *r)
{
    if (r->file != NULL) {
        r->disk->ops->close(r->disk, r->file);
    }
    free(r->block);
    free(r->data);
}

/* Reads the next item. Returns 1 if it is good, 0 at the end of the journal, or -ENOMEM. */
static int reader_next(struct reader *r)
{
    uint32_t crc;
    if (r->size < WAL_BLOCK || r->at > r->size - WAL_BLOCK ||
        r->disk->ops->read(r->disk, r->file, r->block, WAL_BLOCK, r->at) != WAL_BLOCK) {
        return 0;
    }
    memcpy(&r->h, r->block, sizeof r->h);
    crc = r->h.crc;
    r->h.crc = 0;
    if (r->h.magic != JOURNAL_MAGIC || r->h.version != WAL_VERSION || r->h.number != r->number ||
        crc != rguard_crc32c(0, &r->h, sizeof r->h) ||
        r->h.e.data_bytes > r->size - WAL_BLOCK - r->at) {
        return 0;
    }
    free(r->data);
    size_t bytes = padded(r->h.e.data_bytes);
    r->data = aligned_alloc(WAL_BLOCK, bytes + WAL_BLOCK);
    if (r->data == NULL) {
        return -ENOMEM;
    }
    if (bytes > 0 &&
        r->disk->ops->read(r->disk, r->file, r->data, bytes, r->at + WAL_BLOCK) != (int64_t)bytes) {
        return 0;
    }
    if (r->h.data_crc != rguard_crc32c(0, r->data, r->h.e.data_bytes)) {
        return 0;
    }
    r->at += WAL_BLOCK + bytes;
    r->number++;
    return 1;
}

int rguard__wal_journal_read(struct rguard_disk *disk, const uint8_t *uuid, wal_journal_fn fn,
                             void *user, struct wal_journal *j)
{
    struct reader r;
    int rc = reader_open(&r, disk);
    if (rc == 0) {
        while ((rc = reader_next(&r)) == 1) {
            if (memcmp(r.h.e.uuid, uuid, WAL_UUID) == 0) {
                fn(user, &r.h.e, r.data);
            }
        }
        j->end = r.at;
        j->n = r.number;
    }
    reader_close(&r);
    return rc == -ENOENT ? 0 : rc;
}

/* ---- extents that still have to be repaired ---- */

static void note_pending(void *user, const struct wal_journal_item *e, const uint8_t *data)
{
    struct wal_scan *s = user;
    if (e->kind == WAL_JOURNAL_RESOLVED) {
        for (size_t i = 0; i < s->n_pending; i++) {
            s->pending[i].bytes = s->pending[i].lsn == e->lsn ? 0 : s->pending[i].bytes;
        }
    }
    if (e->kind != WAL_JOURNAL_DAMAGED || e->lsn > UINT64_MAX / 2 || e->bytes > UINT64_MAX / 4) {
        return;
    }
    struct wal_pending_repair *v = realloc(s->pending, (s->n_pending + 1) * sizeof *v);
    if (v == NULL) {
        s->error = -ENOMEM;
        return;
    }
    s->pending = v;
    v = &s->pending[s->n_pending++];
    memset(v, 0, sizeof *v);
    v->lsn = e->lsn;
    v->bytes = e->bytes;
    if (e->data_bytes == sizeof v->h) {
        memcpy(&v->h, data, sizeof v->h);
    }
}

void rguard__wal_scan_journal(struct wal_scan *s)
{
    struct wal_journal j;
    int rc = rguard__wal_journal_read(s->disk, s->meta.uuid, note_pending, s, &j);
    if (s->error == 0) {
        s->error = rc;
    }
    for (size_t i = 0; i < s->n_pending && s->error == 0; i++) {
        const struct wal_pending_repair *pending = &s->pending[i];
        if (pending->bytes == 0) {
            continue;
        }
        note_acked(s, pending->lsn + pending->bytes);
        if (pending->h.lsn == pending->lsn) {
            rguard__wal_note_header(s, pending->lsn, &pending->h, NULL);
        }
    }
}

/* ---- redo ---- */

/* Returns true if @f is still the segment that @e was written for, and has space for its bytes. */
static bool same_file(struct rguard_disk *disk, struct rguard_file *f, uint8_t *block,
                      const struct wal_journal_item *e)
{
    struct wal_segment_header h;
    int64_t size = disk->ops->size(disk, f);
    uint64_t copy = size < (int64_t)WAL_SEGMENT_MIN ? 0 : (uint64_t)size / WAL_BLOCK * WAL_BLOCK;
    for (int i = 0; i < 2; i++) {
        uint64_t at = i == 0 ? 0 : copy - WAL_BLOCK;
        uint8_t bad[WAL_BLOCK / WAL_SECTOR] = {0};
        size_t n_bad = 0;
        /* A file that is cut short may lack part of its first block, and a sector of that block
         * other than the header's may be unreadable. */
        if ((i == 0 || copy != 0) &&
            rguard__disk_salvage(disk, f, block, WAL_BLOCK, at, bad, &n_bad) >= (int64_t)sizeof h &&
            rguard__wal_segment_check(block, &h) == WAL_HEADER_OK) {
            bool same = h.sequence == e->segment && h.salt == e->salt &&
                        memcmp(h.uuid, e->uuid, WAL_UUID) == 0;
            if (same || i == 1) {
                return same && e->offset >= WAL_FIRST_BATCH && e->offset < h.bytes &&
                       e->bytes <= h.bytes - WAL_BLOCK - e->offset;
            }
        }
    }
    return false;
}

static int carry_out(struct rguard_disk *disk, struct rguard_file *f,
                     const struct wal_journal_item *e, const uint8_t *data)
{
    if (e->kind == WAL_JOURNAL_WRITE) {
        return disk->ops->write(disk, f, data, e->data_bytes, e->offset);
    }
    int rc = disk->ops->zero(disk, f, e->bytes, e->offset);
    if (rc != 0) {
        return rc;
    }
    return disk->ops->sync(disk, f);
}

int rguard__wal_journal_apply(struct rguard_disk *disk, const struct wal_journal_item *e,
                              const uint8_t *data)
{
    struct rguard_file *f;
    uint8_t *block = aligned_alloc(WAL_BLOCK, WAL_BLOCK);
    if (block == NULL) {
        return -ENOMEM;
    }
    int rc = rguard__wal_segment_open(disk, e->segment, O_RDWR, &f);
    if (rc == 0) {
        rc = same_file(disk, f, block, e) ? carry_out(disk, f, e, data) : 0;
        disk->ops->close(disk, f);
    }
    free(block);
    return rc == -ENOENT ? 0 : rc; /* The segment was compacted away, and needs no repair. */
}

/* Sets *@pending if the last COMMIT has no RESOLVED, and *@from and *@number to its first item. */
static int find_pending(struct reader *r, uint64_t *from, uint64_t *number, bool *pending)
{
    int rc;
    uint64_t start = 0, start_number = 0;
    *pending = false;
    while ((rc = reader_next(r)) == 1) {
        uint64_t begun = r->at - WAL_BLOCK - padded(r->h.e.data_bytes);
        bool part = r->h.e.kind == WAL_JOURNAL_WRITE || r->h.e.kind == WAL_JOURNAL_ZERO;
        if (part && start == 0) {
            start = begun + 1; /* The offset is stored plus 1, because 0 means none. */
            start_number = r->number - 1;
        } else if (r->h.e.kind == WAL_JOURNAL_COMMIT) {
            *pending = start != 0;
            *from = start - 1;
            *number = start_number;
        } else if (!part) {
            *pending = *pending && r->h.e.kind != WAL_JOURNAL_RESOLVED;
            start = 0;
        }
    }
    return rc;
}

int rguard__wal_journal_redo(struct rguard_disk *disk)
{
    struct reader r;
    uint64_t from = 0, number = 0;
    bool pending = false;
    int rc = reader_open(&r, disk);
    if (rc == 0) {
        rc = find_pending(&r, &from, &number, &pending);
    }
    if (rc == 0 && pending) {
        r.at = from;
        r.number = number;
        while ((rc = reader_next(&r)) == 1 && r.h.e.kind != WAL_JOURNAL_COMMIT) {
            rc = rguard__wal_journal_apply(disk, &r.h.e, r.data);
            if (rc != 0) {
                break;
            }
        }
        rc = rc == 1 ? 0 : rc;
    }
    reader_close(&r);
    return rc == -ENOENT ? 0 : rc;
}
