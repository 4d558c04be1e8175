/* SPDX-License-Identifier: Apache-2.0 */
/* Reads records back from disk. Only durable records can be read. Reads go to the device (with
 * O_DIRECT where the file system has it), and each is verified, because a good checksum at start-up
 * says nothing about today. */
#include "wal/log/read.h"
#include "guard/support/testing.h"
#include "wal/log/log.h"

#include <raftguard/crc32c.h>
#include <raftguard/failpoint.h>

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>

#define READ_AHEAD (256u * 1024u)

int rguard_wal_stat(const rguard_wal *w, uint64_t index, struct rguard_wal_record *out)
{
    if (w->group_ops != NULL) {
        return w->group_ops->stat(w, index, out);
    }
    const struct wal_locator *loc = rguard__wal_index_get(&w->index, index);
    if (loc == NULL) {
        return -ENOENT;
    }
    if (loc->fault != 0 || loc->lsn == 0) {
        return RGUARD_ECORRUPT;
    }
    struct rguard_wal_record record = {
        .index = index, .term = loc->term, .type = loc->type, .len = loc->len, .crc = loc->crc};
    *out = record;
    return 0;
}

/* Opens the file of @segment as w->read_file, where it stays open until another one is needed. */
static int open_for_read(rguard_wal *w, const struct wal_segment *segment)
{
    if (w->read_file != NULL && w->read_sequence == segment->sequence) {
        return 0;
    }
    struct rguard_file *f;
    int rc = rguard__wal_segment_open(w->disk, segment->sequence, O_RDONLY, &f);
    if (rc != 0) {
        return rc;
    }
    if (w->read_file != NULL) {
        w->disk->ops->close(w->disk, w->read_file);
    }
    w->read_file = f;
    w->read_sequence = segment->sequence;
    return 0;
}

/* Repeats a read that met EIO sector by sector. It succeeds if none of the bad sectors holds data
 * of the record at @loc. */
static int64_t fetch_sectors(rguard_wal *w, const struct wal_locator *loc, uint64_t from,
                             size_t len, const struct wal_segment *segment)
{
    size_t n_bad = 0, sectors = len / WAL_SECTOR;
    uint8_t *bad = calloc(1, sectors);
    if (bad == NULL) {
        return -ENOMEM;
    }
    int64_t got = rguard__disk_salvage(w->disk, w->read_file, w->read_buf, len,
                                       from - segment->first_lsn, bad, &n_bad);
    for (size_t i = (loc->lsn - from) / WAL_SECTOR;
         got >= 0 && i * WAL_SECTOR < loc->lsn + loc->len - from; i++) {
        got = bad[i] ? -EIO : got;
    }
    free(bad);
    /* The bytes after the record are not kept, because some may be zeros in place of a bad
     * sector. */
    int64_t wanted = (int64_t)(loc->lsn + loc->len - from);
    return got > wanted ? wanted : got;
}

/* Reads the blocks that hold the record into read_buf. A sequential read, as in a replay, reads
 * ahead and may be served from the buffer. Every other read goes to the device, even for the same
 * record again. */
static int fetch(rguard_wal *w, uint64_t index, const struct wal_locator *loc)
{
    bool forward = index == w->read_next && w->read_next != 0;
    if (forward && loc->lsn >= w->read_from && loc->lsn + loc->len <= w->read_until) {
        return 0;
    }
    const struct wal_segment *segment = rguard__wal_segments_find(&w->segments, loc->lsn);
    if (segment == NULL && w->poisoned != 0) {
        return RGUARD_EPOISONED; /* A failed repair has left the handle without segments. */
    }
    RGUARD_ASSERT(segment != NULL);
    uint64_t from = loc->lsn / WAL_BLOCK * WAL_BLOCK;
    uint64_t until = (loc->lsn + loc->len + WAL_BLOCK - 1) / WAL_BLOCK * WAL_BLOCK;
    uint64_t limit = segment->first_lsn + segment->bytes;
    if (!w->damaged && w->end < limit) {
        limit = w->end; /* A write may be in flight beyond the end. */
    }
    if (forward && until < from + READ_AHEAD) {
        until = from + READ_AHEAD < limit ? from + READ_AHEAD : limit;
    }
    w->read_until = 0;
    int rc = RGUARD_FP_NEGERR("wal/read", "before a record is read back from the disk");
    if (rc != 0) {
        return rc;
    }
    rc = grow_buffer(&w->read_buf, &w->read_bytes, (size_t)(until - from));
    if (rc != 0) {
        return rc;
    }
    rc = open_for_read(w, segment);
    if (rc != 0) {
        return rc;
    }
    int64_t got = w->disk->ops->read(w->disk, w->read_file, w->read_buf, (size_t)(until - from),
                                     from - segment->first_lsn);
    if (got == -EIO && forward) {
        w->read_next = 0; /* The bad block may lie in the read-ahead, not in this record. */
        return fetch(w, index, loc);
    }
    if (got == -EIO) {
        got = fetch_sectors(w, loc, from, (size_t)(until - from), segment);
    }
    if (got < 0) {
        return (int)got;
    }
    int64_t wanted = (int64_t)(loc->lsn + loc->len - from);
    if (got < wanted) {
        /* The file is cut short. As in recovery, the rest reads as zeros, and the checksum
         * decides. */
        memset(w->read_buf + got, 0, (size_t)(wanted - got));
        got = wanted;
    }
    (void)RGUARD_FP_DAMAGE("wal/read.data", "blocks that were read back, before they are checked",
                           0, w->read_buf, (size_t)got);
    w->read_from = from;
    w->read_until = from + (uint64_t)got;
    return 0;
}

static int copy_out(rguard_wal *w, uint64_t index, void *buf)
{
    const struct wal_locator *loc = rguard__wal_index_get(&w->index, index);
    RGUARD_ASSERT(loc != NULL && loc->fault == 0);
    int rc = fetch(w, index, loc);
    if (rc == 0) {
        RGUARD_TEST_ASSERT(loc->lsn >= w->read_from && loc->lsn + loc->len <= w->read_until);
        memcpy(buf, w->read_buf + (loc->lsn - w->read_from), loc->len);
    }
    return rc;
}

int rguard_wal_read(rguard_wal *w, uint64_t index, struct rguard_wal_record *out, void *buf,
                    size_t cap)
{
    int rc = rguard_wal_stat(w, index, out);
    if (rc != 0) {
        return rc;
    }
    out->data = buf;
    if (out->len > cap) {
        return -ENOSPC;
    }
    if (out->len > 0) {
        rc = w->group_ops != NULL ? w->group_ops->read(w, index, buf) : copy_out(w, index, buf);
        if (rc != 0) {
            return rc;
        }
    }
    w->read_next = index + 1;
    bool good = rguard_crc32c(0, buf, out->len) == out->crc || RGUARD_TEST_OFF("wal_crc");
    return good ? 0 : RGUARD_ECHECKSUM;
}

/* ---- reading on another thread --------------------------------------------------------------- */

/* Two records are fetched by one read if at most this many other bytes lie between them. */
#define MOST_GAP (32u * 1024u)

int rguard__wal_locate(const rguard_wal *w, uint64_t index, struct rguard_wal_record *record,
                       struct rguard_wal_place *place)
{
    int rc = rguard_wal_stat(w, index, record);
    if (rc != 0) {
        return rc;
    }
    if (w->group_ops != NULL) {
        index = w->group_ops->holder(w, index);
        w = w->shared_log;
    }
    const struct wal_locator *loc = rguard__wal_index_get(&w->index, index);
    const struct wal_segment *segment =
        loc != NULL && loc->fault == 0 ? rguard__wal_segments_find(&w->segments, loc->lsn) : NULL;
    if (segment == NULL) {
        return loc == NULL ? -ENOENT : RGUARD_ECORRUPT;
    }
    const uint64_t end = loc->lsn + loc->len - segment->first_lsn;
    *place =
        (struct rguard_wal_place){segment->sequence, end - record->len, record->len, record->crc};
    return 0;
}

struct rguard_disk *rguard__wal_files(const rguard_wal *w)
{
    return w->group_ops != NULL ? w->shared_log->disk : w->disk;
}

/* Returns how many of the @n places at @p are near enough to each other for one read. */
static size_t neighbours(const struct rguard_wal_place *p, size_t n)
{
    size_t k = 1;
    while (k < n && p[k].segment == p->segment &&
           p[k].offset - (p[k - 1].offset + p[k - 1].len) <= MOST_GAP &&
           p[k].offset + p[k].len - p->offset <= READ_AHEAD) {
        k++;
    }
    return k;
}

/* Reads @n neighbouring places of file @f to *@to, and advances that. Returns how many are good. */
static size_t read_neighbours(struct rguard_disk *d, struct rguard_file *f,
                              const struct rguard_wal_place *p, size_t n, uint8_t **to)
{
    const uint64_t from = p->offset / WAL_BLOCK * WAL_BLOCK, end = p[n - 1].offset + p[n - 1].len;
    const size_t bytes = (size_t)((end - from + WAL_BLOCK - 1) / WAL_BLOCK * WAL_BLOCK);
    uint8_t *blocks = rguard__blocks_alloc(bytes);
    const int64_t got = blocks != NULL ? d->ops->read(d, f, blocks, bytes, from) : -ENOMEM;
    size_t good = 0;
    for (; good < n && got >= (int64_t)(p[good].offset + p[good].len - from); good++) {
        memcpy(*to, blocks + (p[good].offset - from), p[good].len);
        if (rguard_crc32c(0, *to, p[good].len) != p[good].crc && !RGUARD_TEST_OFF("wal_crc")) {
            break;
        }
        *to += p[good].len;
    }
    rguard__blocks_free(blocks);
    return good;
}

size_t rguard__wal_read_places(struct rguard_disk *d, const struct rguard_wal_place *places,
                               size_t n, uint8_t *to)
{
    size_t done = 0;
    for (bool good = true; good && done < n;) {
        const uint64_t segment = places[done].segment;
        struct rguard_file *f;
        if (rguard__wal_segment_open(d, segment, O_RDONLY, &f) != 0) {
            break;
        }
        while (good && done < n && places[done].segment == segment) {
            const size_t wanted = neighbours(&places[done], n - done);
            const size_t got = read_neighbours(d, f, &places[done], wanted, &to);
            good = got == wanted;
            done += got;
        }
        d->ops->close(d, f);
    }
    return done;
}
