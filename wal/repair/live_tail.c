/* SPDX-License-Identifier: Apache-2.0 */
/* Follows the chain of batches in a log that is being written (live_tail.h). The next batch lies where the last has
 * ended, or at the start of the next segment (format.h). One that is only half written is not valid yet. */
#include "wal/repair/live_tail.h"

#include "wal/disk/data_dir.h"
#include "wal/log/log.h"

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

/* A step returns this, beside 0 and the errors, if it has found no batch. */
#define NONE 1

struct rguard_wal_tail
{
    struct rguard_disk *disk;
    struct wal_meta meta; /* This is the view's. */
    /* The batch @last ends at the offset @end of the log, in this segment or before it. */
    struct wal_batch_header last;
    struct wal_segment segment;
    uint64_t end;
    uint8_t *buf;
    size_t cap;
};

int rguard__wal_tail_open(const rguard_wal *view, const char *dir, struct rguard_wal_tail **out)
{
    if (view->group_ops != NULL) {
        return RGUARD_ENOTSUP;
    }
    /* The view's last segment may be one that is only ready for use. */
    const struct wal_segment *segment = rguard__wal_segments_find(&view->segments, view->last.lsn);
    if (segment == NULL) {
        return -ESTALE;
    }
    struct rguard_wal_tail *t = calloc(1, sizeof *t);
    if (t == NULL || rguard__disk_folder(dir, &t->disk) != 0) {
        free(t);
        return -ENOMEM;
    }
    t->meta = view->meta;
    t->last = view->last;
    t->segment = *segment;
    t->end = view->last.lsn + view->last.length;
    *out = t;
    return 0;
}

void rguard__wal_tail_close(struct rguard_wal_tail *t)
{
    if (t != NULL) {
        t->disk->ops->destroy(t->disk);
        rguard__blocks_free(t->buf);
        free(t);
    }
}

/* Reads the @len bytes at @offset of @f into t->buf. Those beyond the file's end are zeros. */
static int load(struct rguard_wal_tail *t, struct rguard_file *f, size_t len, uint64_t offset)
{
    if (len > t->cap) {
        rguard__blocks_free(t->buf);
        t->buf = rguard__blocks_alloc(len);
        t->cap = t->buf != NULL ? len : 0;
    }
    const int64_t got =
        t->buf != NULL ? t->disk->ops->read(t->disk, f, t->buf, len, offset) : -ENOMEM;
    if (got < 0) {
        return (int)got;
    }
    memset(t->buf + got, 0, len - (size_t)got);
    return 0;
}

static int read_mark(struct rguard_wal_tail *t, struct rguard_commit_mark *mark)
{
    struct wal_meta newest = {.generation = 0}, m;
    struct wal_high_water_mark high;
    struct rguard_file *f;
    int rv = t->disk->ops->open(t->disk, RGUARD_FILE_META, O_RDONLY, &f);
    if (rv != 0) {
        return rv;
    }
    rv = load(t, f, WAL_META_FILE_BYTES, 0);
    t->disk->ops->close(t->disk, f);
    for (uint32_t i = 0; rv == 0 && i < WAL_META_SLOTS; i++) {
        if (rguard__wal_meta_check(t->buf + i * WAL_BLOCK, i, &m) == WAL_HEADER_OK &&
            m.generation >= newest.generation) {
            newest = m;
        }
    }
    const bool is_same_member = newest.cluster == t->meta.cluster && newest.returning == 0;
    if (rv != 0 || memcmp(newest.uuid, t->meta.uuid, WAL_UUID) != 0 || !is_same_member) {
        return rv != 0 ? rv : -ESTALE;
    }
    *mark = newest.commit;
    for (uint32_t i = 0; i < WAL_HIGH_WATER_SLOTS; i++) {
        (void)rguard__wal_high_water_decode(t->buf + WAL_META_BYTES + i * WAL_BLOCK, &newest,
                                            &high);
        if (high.commit_index > mark->index) {
            mark->index = high.commit_index;
            mark->term = high.commit_term;
        }
    }
    return 0;
}

static int pass_on(const uint8_t *batch, const struct wal_batch_header *h,
                   const struct rguard_wal_tail_sink *sink)
{
    if (h->type == WAL_RESET || (h->flags & WAL_STANDS_IN) != 0) {
        return -ESTALE;
    }
    int rv = h->type == WAL_TRUNC ? sink->truncate(sink->user, h->arg_index) : 0;
    const struct wal_table_row *rows = rguard__wal_batch_table(batch, h);
    for (uint32_t i = 0; i < h->n_records && rv == 0; i++) {
        const struct rguard_wal_record record = {.index = rows[i].index,
                                                 .term = rows[i].term,
                                                 .type = rows[i].type,
                                                 .len = rows[i].len,
                                                 .data = batch + rows[i].offset};
        rv = sink->append(sink->user, &record);
    }
    return rv;
}

/* Takes the batch at the offset @lsn of the log, in the file @f of segment @g, if it follows the last one. */
static int take_batch(struct rguard_wal_tail *t, struct rguard_file *f, const struct wal_segment *g,
                      uint64_t lsn, const struct rguard_wal_tail_sink *sink)
{
    const uint64_t limit = g->first_lsn + g->bytes - WAL_BLOCK;
    struct wal_batch_header h;
    int rv = lsn < limit ? load(t, f, WAL_BLOCK, lsn - g->first_lsn) : NONE;
    if (rv != 0) {
        return rv;
    }
    /* A stale block of a reused segment has another position, and is not worth a longer read. */
    memcpy(&h, t->buf, sizeof h);
    if (h.lsn != lsn || h.salt != g->salt || !rguard__wal_header_sane(&h, limit - lsn)) {
        return NONE;
    }
    const struct wal_batch_pos pos = {t->meta.uuid, g->sequence, g->salt, lsn, h.length};
    rv = h.length > WAL_BLOCK ? load(t, f, h.length, lsn - g->first_lsn) : 0;
    if (rv != 0) {
        return rv;
    }
    if (rguard__wal_batch_check(t->buf, &pos, &h) != WAL_VALID ||
        !rguard__wal_follows(&h, &t->last)) {
        return NONE;
    }
    t->segment = *g;
    t->last = h;
    t->end = lsn + h.length;
    return pass_on(t->buf, &h, sink);
}

/* Takes the further batches of the segment @sequence. Returns NONE if it has none. */
static int take_segment(struct rguard_wal_tail *t, uint64_t sequence,
                        const struct rguard_wal_tail_sink *sink)
{
    struct wal_segment g = t->segment;
    struct wal_segment_header h;
    struct rguard_file *f;
    const uint64_t before = t->end;
    int rv = rguard__wal_segment_open(t->disk, sequence, O_RDONLY, &f);
    if (rv != 0) {
        return rv == -ENOENT ? NONE : rv;
    }
    if (sequence != g.sequence && (rv = load(t, f, WAL_BLOCK, 0)) == 0) {
        const bool is_good = rguard__wal_segment_check(t->buf, &h) == WAL_HEADER_OK &&
                             h.bytes >= WAL_SEGMENT_MIN && h.bytes <= WAL_SEGMENT_MAX;
        g = (struct wal_segment){
            .sequence = sequence, .salt = h.salt, .first_lsn = h.first_lsn, .bytes = h.bytes};
        rv = is_good ? 0 : NONE;
    }
    while (rv == 0) {
        rv = take_batch(t, f, &g, MAX(t->end, g.first_lsn + WAL_FIRST_BATCH), sink);
    }
    t->disk->ops->close(t->disk, f);
    return rv == NONE && t->end != before ? 0 : rv;
}

int rguard__wal_tail_read(struct rguard_wal_tail *t, const struct rguard_wal_tail_sink *sink,
                          struct rguard_commit_mark *mark)
{
    int rv = read_mark(t, mark);
    while (rv == 0) {
        rv = take_segment(t, t->segment.sequence, sink);
        rv = rv < 0 ? rv : take_segment(t, t->segment.sequence + 1, sink);
    }
    return MIN(rv, 0);
}
