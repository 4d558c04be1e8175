/* SPDX-License-Identifier: Apache-2.0 */
/* The scrubber finds corruption in a log that is in use, before a restart does.
 *
 * It follows the chain of batches: each must be valid at its position and name the one before it.
 * So a lost batch is noticed although the zeros in its place look like the end of a segment.
 *
 * Invariant: only acknowledged batches are examined, so no write is ever in flight there. The
 * in-memory index supplies the identity of a record, even when nothing of it is left on disk. */
#include "guard/support/testing.h"
#include "wal/disk/data_dir.h"
#include "wal/repair/repair.h"

#include <raftguard/failpoint.h>

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>

#define READ_BYTES (256u * 1024u)

struct scrub
{
    rguard_wal *w;
    const struct wal_segment *g;
    /* The open file of segment `g`, or NULL. */
    struct rguard_file *file;
    /* The buffer holds `have` bytes of the log from the LSN `from` on. */
    uint8_t *buf;
    size_t capacity, have;
    uint64_t from;
    /* The scrubber stops at this log offset (LSN). Every byte below it has been reported
     * durable. */
    uint64_t limit;
};

static void close_file(struct scrub *s)
{
    if (s->file != NULL) {
        s->w->disk->ops->close(s->w->disk, s->file);
        s->file = NULL;
    }
}

/* Verifies both copies of the header of @g, and rewrites a damaged one from memory. */
static int check_headers(rguard_wal *w, struct rguard_file *file, const struct wal_segment *g)
{
    struct wal_segment bad = *g;
    uint8_t *block = aligned_alloc(WAL_BLOCK, WAL_BLOCK);
    if (block == NULL) {
        return -ENOMEM;
    }
    bad.bad_headers = 0;
    for (int i = 0; i < 2; i++) {
        uint64_t at = i == 0 ? 0 : bad.bytes - WAL_BLOCK;
        uint8_t unreadable[WAL_BLOCK / WAL_SECTOR] = {0};
        size_t n_bad = 0;
        struct wal_segment_header h = {0};
        int64_t n = rguard__disk_salvage(w->disk, file, block, WAL_BLOCK, at, unreadable, &n_bad);
        bool good = n >= (int64_t)sizeof h &&
                    rguard__wal_segment_check(block, &h) == WAL_HEADER_OK &&
                    h.sequence == bad.sequence && h.salt == bad.salt;
        bad.bad_headers |= good ? 0 : i == 0 ? WAL_BAD_FIRST : WAL_BAD_LAST;
    }
    free(block);
    bool may = !w->options.read_only && w->poisoned == 0;
    return may ? rguard__wal_repair_headers(w, &bad) : 0;
}

static int open_segment(struct scrub *s, const struct wal_segment *g)
{
    if (s->file != NULL && s->g == g) {
        return 0;
    }
    close_file(s);
    s->g = g;
    s->have = 0;
    int rc = rguard__wal_segment_open(s->w->disk, g->sequence, O_RDONLY, &s->file);
    if (rc != 0) {
        return rc;
    }
    return check_headers(s->w, s->file, g);
}

/* Makes sure that the buffer holds @need bytes from @lsn on. Returns -EIO if they cannot be
 * read. */
static int fetch(struct scrub *s, uint64_t lsn, size_t need)
{
    RGUARD_ASSERT(s->file != NULL);
    if (s->have > 0 && lsn >= s->from && lsn + need <= s->from + s->have) {
        return 0;
    }
    size_t want = need > READ_BYTES ? need : READ_BYTES;
    uint64_t end = rguard__wal_segment_limit(s->g);
    want = lsn + want > end ? (size_t)(end - lsn) : want;
    int rc = grow_buffer(&s->buf, &s->capacity, want);
    if (rc != 0) {
        return rc;
    }
    s->have = 0;
    rc = RGUARD_FP_NEGERR("wal/scrub", "before the scrubber reads a stretch of the log");
    if (rc != 0) {
        return rc;
    }
    int64_t n = s->w->disk->ops->read(s->w->disk, s->file, s->buf, want, lsn - s->g->first_lsn);
    if (n == -EIO && want > need) {
        want = need; /* The unreadable sector may lie in the read-ahead. */
        n = s->w->disk->ops->read(s->w->disk, s->file, s->buf, want, lsn - s->g->first_lsn);
    }
    if (n < 0) {
        return (int)n;
    }
    s->w->damage->scrub_bytes += (uint64_t)n;
    memset(s->buf + n, 0, want - (size_t)n); /* The missing end of a short file reads as zeros. */
    (void)RGUARD_FP_DAMAGE("wal/scrub.data", "what the scrubber has read, before it is checked", 0,
                           s->buf, want);
    s->from = lsn;
    s->have = want;
    return 0;
}

/* Returns 0 if a valid batch lies at @lsn and follows the previous one, -EIO if not, or another
 * error. */
static int check(struct scrub *s, const struct wal_segment *g, uint64_t lsn,
                 struct wal_batch_header *h)
{
    RGUARD_TEST_ASSERT(lsn < s->limit);
    int rc = open_segment(s, g);
    if (rc != 0) {
        return rc;
    }
    struct wal_batch_pos pos = {s->w->meta.uuid, s->g->sequence, s->g->salt, lsn,
                                rguard__wal_segment_limit(s->g) - lsn};
    const struct wal_batch_header *prev = &s->w->damage->scrub_prev;
    rc = pos.space == 0 ? -EIO : fetch(s, lsn, WAL_BLOCK);
    if (rc != 0) {
        return rc;
    }
    memcpy(h, s->buf + (lsn - s->from), sizeof *h);
    bool sane = rguard__wal_header_sane(h, pos.space);
    rc = sane ? fetch(s, lsn, h->length) : -EIO;
    if (rc != 0) {
        return rc;
    }
    bool good = rguard__wal_batch_check(s->buf + (lsn - s->from), &pos, h) == WAL_VALID &&
                (prev->lsn == 0 || rguard__wal_follows(h, prev));
    return good ? 0 : -EIO;
}

/* ---- damage ---- */

static bool is_listed(const rguard_wal *w, uint64_t lsn)
{
    for (size_t i = 0; i < w->damage->faults.n; i++) {
        if (w->damage->faults.v[i].pub.lsn == lsn && !w->damage->faults.v[i].repaired) {
            return true;
        }
    }
    return false;
}

/* Lists the records of an extent without a header from the in-memory index, which knows where each
 * record lies. */
static int list_from_index(const rguard_wal *w, struct wal_fault *f)
{
    uint64_t first = f->n > 0 ? f->records[0].id.index : UINT64_MAX;
    uint64_t last = f->n > 0 ? f->records[f->n - 1].id.index : 0;
    for (uint64_t i = w->index.first; i < w->index.first + w->index.n; i++) {
        const struct wal_locator *e = rguard__wal_index_get(&w->index, i);
        if (fault_holds(f, e)) {
            first = i < first ? i : first;
            last = i > last ? i : last;
        }
    }
    if (is_known_batch(f) || last < first || last - first + 1 == f->n) {
        return 0;
    }
    size_t n = (size_t)(last - first + 1);
    struct wal_lost_record *records = calloc(n, sizeof *records);
    if (records == NULL) {
        return -ENOMEM;
    }
    for (size_t i = 0; i < n; i++) {
        records[i].id.index = first + i;
    }
    free(f->records);
    f->records = records;
    f->n = n;
    return 0;
}

/* Fills in, from the in-memory index, the identity of each record whose data lies in the extent. */
static void identify(const rguard_wal *w, struct wal_fault *f)
{
    for (size_t i = 0; i < f->n; i++) {
        struct wal_lost_record *r = &f->records[i];
        const struct wal_locator *e = rguard__wal_index_get(&w->index, r->id.index);
        r->live = e != NULL && fault_holds(f, e);
        r->needed = r->live && !r->intact;
        if (r->live) {
            r->known = true;
            r->id.term = e->term;
            r->id.type = e->type;
            r->id.len = e->len;
            r->id.crc = e->crc;
            r->offset = (uint32_t)(e->lsn - f->pub.lsn);
        }
    }
}

/* Moves the new faults from @scan to the log's list, and adds their number to *@n. */
static int take_faults(rguard_wal *w, struct wal_scan *scan, size_t *n)
{
    int rc = 0;
    for (size_t i = 0; i < scan->faults.n && rc == 0; i++) {
        struct wal_fault *f = &scan->faults.v[i];
        if (is_listed(w, f->pub.lsn)) {
            continue;
        }
        rc = list_from_index(w, f);
        if (rc != 0) {
            break;
        }
        identify(w, f);
        rguard__wal_fault_narrow(f);
        if (f->pub.kind == RGUARD_WAL_FAULT_LOST && f->pub.first_index != 0) {
            /* The index has the identities that the disk has lost. */
            f->pub.kind = RGUARD_WAL_FAULT_PAYLOAD;
        }
        f->online = true;
        rguard__wal_fault_text(f);
        rc = rguard__wal_fault_push(&w->damage->faults, f) == 0 ? -ENOMEM : 0;
        if (rc == 0) {
            f->records = NULL; /* The log's list owns the records now. */
            f->n = 0;
            ++*n;
        }
    }
    return rc;
}

/* Lists the damage up to and including the last batch. That batch has no successor to tell about
 * it, but its header is in memory. */
static void list_last_batch(struct wal_scan *scan, rguard_wal *w)
{
    uint8_t head[WAL_BATCH_HEAD] = {0}; /* This becomes the batch's first sector. */
    struct wal_fault f = {
        .pub = {.kind = RGUARD_WAL_FAULT_TABLE,
                .verdict = RGUARD_WAL_CORRUPT,
                .lsn = w->last.lsn,
                .bytes = w->last.length,
                .first_index = w->last.first_index,
                .last_index = w->last.last_index,
                .term = w->last.last_term},
        .segment = w->segments.v[w->segments.n - 1],
        .h = w->last,
        .prev = w->last_prev,
        .pieces = {{w->segments.v[w->segments.n - 1], w->last.lsn, w->last.length}},
        .n_pieces = 1,
        .least_term = w->last.first_term,
        .most_term = w->last.last_term};
    bool next =
        scan->last.lsn != 0 ? rguard__wal_follows(&w->last, &scan->last) : w->last.lsn == scan->end;
    if (!next) {
        memcpy(head, &w->last, sizeof w->last);
        memcpy(head + sizeof w->last, &w->last_prev, sizeof w->last_prev);
        rguard__wal_list_faults(scan, head, &w->last);
    }
    if (scan->error == 0 && rguard__wal_fault_push(&scan->faults, &f) == 0) {
        scan->error = -ENOMEM;
    }
}

/* Lists damage of which only the start is known, as a fault that cannot be repaired. */
static void list_unknown(struct wal_scan *scan, const struct wal_segment *g, uint64_t lsn)
{
    struct wal_fault f = {.pub = {.kind = RGUARD_WAL_FAULT_LOST,
                                  .verdict = RGUARD_WAL_CORRUPT,
                                  .lsn = lsn,
                                  .bytes = rguard__wal_segment_limit(g) - lsn},
                          .segment = *g};
    mark_beyond_repair(&f);
    scan->error = rguard__wal_fault_push(&scan->faults, &f) == 0 ? -ENOMEM : scan->error;
}

/* Reads segment @k into the scan and walks it. */
static int walk(rguard_wal *w, struct wal_scan *scan, size_t k, uint64_t offset)
{
    const struct wal_segment *g = &scan->segments.v[k];
    struct rguard_file *f;
    int rc = rguard__wal_segment_open(scan->disk, g->sequence, O_RDONLY, &f);
    if (rc != 0) {
        return rc;
    }
    rc = check_headers(w, f, g);
    if (rc == 0) {
        int64_t n = rguard__wal_load_file(scan, "a segment", f, g->bytes, 0);
        rc = n < 0 ? (int)n : 0;
    }
    scan->disk->ops->close(scan->disk, f);
    if (rc != 0) {
        return rc;
    }
    rguard__wal_walk(scan, k, offset);
    return scan->error;
}

/* Walks the segment with the damage at @lsn, and the following ones until a valid batch tells what
 * was there. */
static int find_faults(const struct scrub *s, struct wal_scan *scan, uint64_t lsn)
{
    rguard_wal *w = s->w;
    for (size_t k = 0; k < scan->segments.n && scan->batches == 0; k++) {
        int rc = walk(w, scan, k, k == 0 ? lsn - s->g->first_lsn : WAL_FIRST_BATCH);
        if (rc != 0) {
            return rc;
        }
    }
    bool last_known = w->last.lsn >= lsn && w->last.lsn + w->last.length <= s->limit;
    if (scan->batches == 0 && last_known) {
        list_last_batch(scan, w);
        scan->end = w->last.lsn + w->last.length;
        scan->last = w->last;
    } else if (scan->batches == 0) {
        list_unknown(scan, s->g, lsn);
        scan->end = s->g->first_lsn + s->g->bytes + WAL_FIRST_BATCH;
        memset(&scan->last, 0, sizeof scan->last);
    }
    return scan->error != 0 ? scan->error : rguard__wal_examine(scan);
}

/* Examines the damage at @lsn as recovery would, from the last good batch on, and moves the
 * scrubber past it. */
static int examine(struct scrub *s, uint64_t lsn, size_t *n)
{
    RGUARD_ASSERT(!s->w->damaged);
    rguard_wal *w = s->w;
    size_t k = (size_t)(s->g - w->segments.v);
    struct wal_scan scan = {.disk = w->disk,
                            .options = &w->options,
                            .meta = w->meta,
                            .have_meta = true,
                            .segments = {w->segments.v + k, w->segments.n - k, 0},
                            .last = w->damage->scrub_prev,
                            .last_index = w->damage->scrub_prev.tail_index,
                            .index_started = w->damage->scrub_prev.lsn != 0,
                            .end = lsn};
    rguard__wal_index_clear(&scan.index, scan.last_index + 1);
    rguard__wal_fingerprints_forget(w, UINT64_MAX); /* The files are not as they were written. */
    int rc = find_faults(s, &scan, lsn);
    if (rc == 0) {
        rc = take_faults(w, &scan, n);
    }
    w->damage->scrub_lsn = scan.end;
    w->damage->scrub_prev = scan.last;
    memset(&scan.segments, 0, sizeof scan.segments);
    rguard__wal_scan_free(&scan);
    return rc;
}

/* ---- one step ---- */

#define GO_ON 1

/* Checks the batch at the scrubber's cursor. Returns GO_ON if it is good, 0 at the end of the pass,
 * -EIO for damage, or another error. */
static int check_next(struct scrub *s, struct wal_batch_header *h)
{
    rguard_wal *w = s->w;
    const struct wal_segment *g = rguard__wal_segments_find(&w->segments, w->damage->scrub_lsn);
    if ((g == NULL || w->damage->scrub_lsn == 0) && w->damage->scrub_lsn < s->limit) {
        /* The pass begins, or the cursor's segment has been compacted away. */
        g = &w->segments.v[0];
        w->damage->scrub_lsn = g->first_lsn + WAL_FIRST_BATCH;
        memset(&w->damage->scrub_prev, 0, sizeof w->damage->scrub_prev);
    }
    if (w->damage->scrub_lsn >= s->limit ||
        (w->damage->scrub_end != 0 && w->damage->scrub_lsn >= w->damage->scrub_end)) {
        return 0;
    }
    int rc = check(s, g, w->damage->scrub_lsn, h);
    if (rc == 0) {
        return GO_ON;
    }
    const struct wal_segment *next = g + 1;
    if (rc != -EIO || next == w->segments.v + w->segments.n) {
        return rc;
    }
    /* A segment may end early, and the chain then continues in the next one. */
    uint64_t first = next->first_lsn + WAL_FIRST_BATCH;
    if (w->damage->scrub_prev.lsn == 0 || first >= s->limit) {
        return rc;
    }
    int other = check(s, next, first, h);
    if (other == 0) {
        w->damage->scrub_lsn = first;
        return GO_ON;
    }
    (void)open_segment(s, g); /* The damage is in the earlier segment. */
    return other == -EIO ? rc : other;
}

int rguard_wal_scrub_step(rguard_wal *w, size_t max_bytes, int *done)
{
    struct scrub s = {.w = w, .limit = w->acked_lsn < w->end ? w->acked_lsn : w->end};
    size_t bytes = 0, found = 0;
    int rc = 0;
    *done = 0;
    const int unclaimed = rguard__wal_claim(w);
    if (unclaimed != 0) {
        return unclaimed;
    }
    if (w->damaged) {
        return RGUARD_ECORRUPT; /* The open has examined this log, and its chain is broken. */
    }
    do {
        struct wal_batch_header h;
        rc = check_next(&s, &h);
        if (rc == GO_ON) {
            w->damage->scrub_lsn += h.length;
            w->damage->scrub_prev = h;
            bytes += h.length;
        } else if (rc == -EIO) {
            int error = examine(&s, w->damage->scrub_lsn, &found);
            bytes += s.g->bytes;
            rc = error != 0 ? error : GO_ON;
        }
    } while (rc == GO_ON && found == 0 && bytes < max_bytes);
    if (rc == 0 && w->file != NULL) {
        /* The current segment may have no batch yet, so the pass may not have visited it. */
        rc = check_headers(w, w->file, current_segment(w));
    }
    if (rc == 0 && w->prealloc.state == WAL_SPARE_READY && !w->prealloc.running) {
        rc = check_headers(w, w->prealloc.file, &w->prealloc.segment);
    }
    if (rc == 0) {
        *done = 1;
        w->damage->scrub_lsn = w->damage->scrub_end = 0;
        memset(&w->damage->scrub_prev, 0, sizeof w->damage->scrub_prev);
    }
    close_file(&s);
    free(s.buf);
    if (found > 0 || rc == -ENOENT) {
        (void)rguard__wal_high_water_sync(w); /* The next open must find the same damage. */
    }
    if ((found > 0 || *done) && !w->options.read_only && w->poisoned == 0) {
        (void)rguard__wal_repair_online(w); /* A fault whose repair fails stays listed. */
    }
    return found > 0 ? RGUARD_ECORRUPT : rc < 0 ? rc : 0;
}

uint64_t rguard__wal_scrub_bound(rguard_wal *w)
{
    if (w->damage->scrub_end == 0) {
        w->damage->scrub_end = w->end;
    }
    return w->segments.n > 0 ? w->end - w->segments.v[0].first_lsn : 0;
}

uint64_t rguard__wal_scrub_bytes(const rguard_wal *w)
{
    return w->damage->scrub_bytes;
}

void rguard__wal_scrub_at(rguard_wal *w, uint64_t index)
{
    if (w->group_ops != NULL) {
        index = w->group_ops->holder(w, index);
        w = w->shared_log;
    }
    const struct wal_locator *loc = rguard__wal_index_get(&w->index, index);
    const struct wal_segment *g =
        loc != NULL ? rguard__wal_segments_find(&w->segments, loc->lsn) : NULL;
    if (g != NULL && loc->lsn >= w->damage->scrub_end) {
        w->damage->scrub_end = 0; /* The pass must reach the record. */
    }
    if (g != NULL && (w->damage->scrub_lsn < g->first_lsn || w->damage->scrub_lsn > loc->lsn)) {
        w->damage->scrub_lsn = g->first_lsn + WAL_FIRST_BATCH;
        memset(&w->damage->scrub_prev, 0, sizeof w->damage->scrub_prev);
    }
}

/* ---- files that are gone ---- */

uint64_t rguard__wal_scrub_skip(rguard_wal *w)
{
    const struct wal_segment *g = rguard__wal_segments_find(&w->segments, w->damage->scrub_lsn);
    if (g == NULL || g == current_segment(w)) {
        return 0;
    }
    w->damage->scrub_lsn = g[1].first_lsn + WAL_FIRST_BATCH;
    memset(&w->damage->scrub_prev, 0, sizeof w->damage->scrub_prev);
    return g->sequence;
}

bool rguard__wal_is_unlinked(const rguard_wal *w)
{
    struct rguard_file *f;
    const int rc = rguard__wal_segment_open(w->disk, current_segment(w)->sequence, O_RDONLY, &f);
    if (rc == 0) {
        w->disk->ops->close(w->disk, f);
    }
    return rc == -ENOENT;
}

/* ==== the metadata =========================================================================== */

/* Memory has all of the metadata, so a damaged file `meta` is simply written again. */

/* Returns true if the high-water marks on disk prove less than those that were written. */
static bool mark_is_lost(const rguard_wal *w, const uint8_t *file, int64_t bytes)
{
    uint64_t highest = w->meta.acked_lsn;
    for (int64_t at = WAL_META_BYTES; at + WAL_BLOCK <= bytes; at += WAL_BLOCK) {
        struct wal_high_water_mark m;
        (void)rguard__wal_high_water_decode(file + at, &w->meta, &m);
        highest = m.lsn > highest ? m.lsn : highest;
    }
    return highest < w->high_water.durable;
}

/* Returns 0 if the file `meta` is intact, RGUARD_ECORRUPT if it is not, or the error that prevents
 * the check. */
static int check_meta(const rguard_wal *w, uint8_t *slots)
{
    struct rguard_file *f;
    int rc = w->disk->ops->open(w->disk, RGUARD_FILE_META, O_RDONLY, &f);
    if (rc != 0) {
        return rc == -ENOENT ? RGUARD_ECORRUPT : rc;
    }
    int64_t got = w->disk->ops->read(w->disk, f, slots, WAL_META_FILE_BYTES, 0);
    w->disk->ops->close(w->disk, f);
    if (got < WAL_META_BYTES) {
        return got < 0 && got != -EIO ? (int)got : RGUARD_ECORRUPT;
    }
    for (uint32_t i = 0; i < WAL_META_SLOTS; i++) {
        struct wal_meta m;
        bool newest = i / 2 == w->meta.generation % 2;
        if (rguard__wal_meta_check(slots + i * WAL_BLOCK, i, &m) != WAL_HEADER_OK ||
            (newest && m.generation != w->meta.generation)) {
            return RGUARD_ECORRUPT;
        }
    }
    return mark_is_lost(w, slots, got) ? RGUARD_ECORRUPT : 0;
}

int rguard__wal_scrub_meta(rguard_wal *w)
{
    uint8_t *slots = aligned_alloc(WAL_BLOCK, WAL_META_FILE_BYTES);
    int rc = slots != NULL ? check_meta(w, slots) : -ENOMEM;
    free(slots);
    if (rc != RGUARD_ECORRUPT || w->poisoned != 0) {
        return rc;
    }
    if (w->high_water.running) {
        return 0; /* The worker is using the file. The next pass replaces it. */
    }
    struct rguard_file *old = w->meta_file;
    const struct wal_meta before = w->meta;
    rc = rguard__wal_meta_create(w);
    if (rc == 0) {
        w->disk->ops->close(w->disk, old);
        return 1;
    }
    w->meta = before;
    return rc;
}
