/* SPDX-License-Identifier: Apache-2.0 */
/* Opens and closes a handle. A handle takes over what a scan has found. If there is no log, one is
 * created. An intact log is tidied up: a torn tail and unfinished files are removed, and a header
 * or a vote with one bad copy is rewritten. A damaged log is taken as it is.
 *
 * Invariant: no byte of a log changes unless the verdict is CLEAN_END or TORN_TAIL, and even then
 * no byte of a batch that belongs to the log. */
#include "guard/support/testing.h"
#include "wal/disk/data_dir.h"
#include "wal/recovery/recovery.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

/* Removes the unfinished and obsolete segment files that a crash has left. */
static int remove_leftovers(rguard_wal *w, const struct wal_scan *s)
{
    for (size_t i = 0; i < s->leftovers.n; i++) {
        int rc = rguard__wal_segment_unlink(w->disk, s->leftovers.v[i].sequence);
        if (rc != 0) {
            return rc;
        }
    }
    return s->leftovers.n > 0 ? w->disk->ops->sync_dir(w->disk) : 0;
}

/* Moves the results of the scan into the handle. */
static void inherit(rguard_wal *w, struct wal_scan *s)
{
    w->meta = s->meta;
    rguard__wal_fingerprints_forget(w, UINT64_MAX);
    rguard__wal_index_free(&w->index);
    w->index = s->index;
    memset(&s->index, 0, sizeof s->index);
    w->segments = s->segments;
    memset(&s->segments, 0, sizeof s->segments);
    w->base_index = s->base_index;
    w->base_term = s->base_term;
    w->tail_index = s->last_index;
    w->tail_term = s->last_term;
    w->last = s->last;
    w->last_prev = s->last_prev;
    w->end = w->completed_lsn = w->acked_lsn = s->end;
    w->recorded_lsn = s->last.acked_lsn;
    w->high_water =
        (struct wal_high_water){.committed = s->meta.commit.index, .block = w->high_water.block};
}

/* ---- no log ---- */

static int allocate_buffers(rguard_wal *w);

/* Segment 1 is written first and `meta` last, so that the next open recognises a crash in between
 * and starts over. */
int rguard__wal_create(rguard_wal *w, const struct wal_scan *s)
{
    RGUARD_ASSERT(s->empty);
    rguard__wal_random(w, w->meta.uuid, WAL_UUID);
    w->meta.node_id = w->options.node_id;
    w->meta.first_segment = 1;
    rguard__wal_index_clear(&w->index, 1);
    int rc = allocate_buffers(w);
    if (rc != 0) {
        return rc;
    }
    rc = remove_leftovers(w, s);
    if (rc != 0) {
        return rc;
    }
    rc = rguard__wal_segment_first(w);
    if (rc != 0) {
        return rc;
    }
    return rguard__wal_meta_create(w);
}

/* ---- an intact log ---- */

/* Zeroes what follows the last valid batch, because batches must be written over blank sectors. Files after
 * the last used segment are removed whole: at most they hold parts of the torn batch. */
static int wipe_gap(rguard_wal *w, struct wal_scan *s)
{
    RGUARD_ASSERT(!w->options.read_only && !w->damaged);
    int rc = rguard__wal_segment_wipe(w->disk, &w->segments.v[s->last_segment], w->end);
    while (rc == 0 && w->segments.n > s->last_segment + 1) {
        rc = rguard__wal_segments_push(&s->leftovers, &w->segments.v[--w->segments.n]);
    }
    return rc;
}

/* Opens the current segment. An empty segment after it becomes the spare, and any further one is
 * removed. */
static int open_segments(rguard_wal *w, struct wal_scan *s)
{
    const size_t found = w->segments.n, used = s->last_segment + 1;
    w->segments.n = used;
    for (size_t k = used; k < found; k++) {
        const struct wal_segment *g = &w->segments.v[k];
        int rc = k == used ? rguard__wal_prealloc_adopt(w, g)
                           : rguard__wal_segments_push(&s->leftovers, g);
        if (rc != 0) {
            return rc;
        }
    }
    return rguard__wal_segment_open(w->disk, current_segment(w)->sequence, O_RDWR, &w->file);
}

int rguard__wal_repair_headers(rguard_wal *w, const struct wal_segment *g)
{
    RGUARD_ASSERT(!w->options.read_only);
    if (g->bad_headers == 0) {
        return 0;
    }
    struct rguard_file *f;
    rguard__wal_segment_header(&w->meta, g, w->meta_block);
    int rc = rguard__wal_segment_open(w->disk, g->sequence, O_RDWR, &f);
    if (rc != 0) {
        return rc;
    }
    if ((g->bad_headers & WAL_BAD_LAST) != 0) {
        rc = w->disk->ops->write(w->disk, f, w->meta_block, WAL_BLOCK, g->bytes - WAL_BLOCK);
    }
    if (rc == 0 && (g->bad_headers & WAL_BAD_FIRST) != 0) {
        rc = w->disk->ops->write(w->disk, f, w->meta_block, WAL_BLOCK, 0);
    }
    w->disk->ops->close(w->disk, f);
    return rc;
}

/* Rewrites every bad copy of the metadata and of the segment headers. */
static int repair_copies(rguard_wal *w, const struct wal_scan *s)
{
    if (s->meta_bad_copy) {
        /* This writes both copies, to the older pair. */
        int rc = rguard__wal_meta_write(w, &s->meta);
        if (rc != 0) {
            return rc;
        }
    }
    for (size_t k = 0; k < w->segments.n; k++) {
        int rc = rguard__wal_repair_headers(w, &w->segments.v[k]);
        if (rc != 0) {
            return rc;
        }
    }
    return w->prealloc.file != NULL ? rguard__wal_repair_headers(w, &w->prealloc.segment) : 0;
}

/* The caller counts every record that it finds as acknowledged, so the high-water mark has to cover
 * them. It may lie in an earlier segment after a crash, or in a log from before 0.3, which has no
 * high-water marks. */
static int adopt_high_water(rguard_wal *w, const struct wal_scan *s)
{
    const struct wal_batch_header *last = changes_the_log(&w->last) ? &w->last : &w->last_prev;
    w->high_water.durable = MIN(MAX(s->meta.acked_lsn, s->high_water), w->end);
    w->high_water.slot = (s->high_water_slot + 1) % WAL_HIGH_WATER_SLOTS;
    rguard__wal_high_water_raise(w, last->lsn + last->length);
    for (uint32_t i = 0; i < WAL_HIGH_WATER_SLOTS; i++) {
        if ((s->bad_marks & 1u << i) != 0) {
            /* If this write fails, the next mark replaces the damaged one. */
            rguard__wal_high_water_encode(w->meta_block, &w->meta, w->high_water.durable);
            (void)w->disk->ops->write(w->disk, w->meta_file, w->meta_block, WAL_BLOCK,
                                      WAL_META_BYTES + i * WAL_BLOCK);
        }
    }
    return rguard__wal_high_water_is_urgent(w) ? rguard__wal_high_water_sync(w) : 0;
}

/* This bug is planted for tests: it silently truncates the log at the first damaged record. */
static void cut_damaged(rguard_wal *w)
{
    for (uint64_t i = w->index.first; i < w->index.first + w->index.n; i++) {
        if (rguard__wal_index_get(&w->index, i)->fault != 0) {
            (void)rguard_wal_truncate_suffix(w, i);
            return;
        }
    }
}

/* Writes a TRUNC batch where the torn one was. It records that the torn batch was dropped, and that
 * all before it is acknowledged. */
static int mark_tear(rguard_wal *w)
{
    int rc = rguard__wal_control(w, WAL_TRUNC, w->tail_index + 1, 0);
    if (rc != 0) {
        return rc;
    }
    return rguard_wal_flush(w) != 0 ? w->poisoned : 0;
}

int rguard__wal_adopt(rguard_wal *w, struct wal_scan *s)
{
    RGUARD_TEST_ASSERT(rguard__wal_scan_result(s) == 0 && !s->empty);
    /* A seeded log must not repeat its salts after a reopen. */
    w->random_state ^= s->end + (s->meta.generation << 48);
    inherit(w, s);
    if (w->options.read_only) {
        return allocate_buffers(w);
    }
    int rc = s->gap != 0 ? wipe_gap(w, s) : 0;
    if (rc != 0) {
        return rc;
    }
    rc = allocate_buffers(w);
    if (rc != 0) {
        return rc;
    }
    rc = open_segments(w, s);
    if (rc != 0) {
        return rc;
    }
    rc = remove_leftovers(w, s);
    if (rc != 0) {
        return rc;
    }
    rc = w->disk->ops->open(w->disk, RGUARD_FILE_META, O_RDWR, &w->meta_file);
    if (rc != 0) {
        return rc;
    }
    rc = adopt_high_water(w, s);
    if (rc != 0) {
        return rc;
    }
    rc = repair_copies(w, s);
    if (rc != 0) {
        return rc;
    }
    rc = s->have_repair ? rguard__wal_journal_remove(w) : 0;
    if (rc != 0) {
        return rc;
    }
    if (RGUARD_TEST_OFF("drop_corrupt")) {
        cut_damaged(w);
    }
    return rguard__wal_verdict(s->conditions, NULL) == RGUARD_WAL_TORN_TAIL ? mark_tear(w) : 0;
}

/* ---- a damaged log ---- */

/* The metadata is opened for writing, because the caller may still set term and vote. */
int rguard__wal_adopt_damaged(rguard_wal *w, struct wal_scan *s)
{
    int rc = rguard__wal_examine(s);
    inherit(w, s);
    w->damage->faults = s->faults;
    memset(&s->faults, 0, sizeof s->faults);
    w->damaged = true;
    if (w->index.n > 0 && w->index.first > w->base_index + 1) {
        w->base_index = w->index.first - 1; /* The files with the earlier records are gone. */
        w->base_term = 0;
    }
    /* Later metadata must keep this evidence of the damage. */
    w->acked_lsn = s->acked_lsn > s->end ? s->acked_lsn : s->end;
    if (rc != 0) {
        return rc;
    }
    rc = allocate_buffers(w);
    if (rc != 0 || w->options.read_only) {
        return rc;
    }
    return w->disk->ops->open(w->disk, RGUARD_FILE_META, O_RDWR, &w->meta_file);
}

int rguard__wal_rescan(rguard_wal *w, struct rguard_wal_report *r)
{
    RGUARD_ASSERT(!w->in_flight && w->queue.head == NULL);
    struct wal_scan s = {.disk = w->disk, .options = &w->options};
    rguard__wal_close_files(w);
    rguard__wal_faults_free(&w->damage->faults);
    free(w->segments.v);
    memset(&w->segments, 0, sizeof w->segments);
    w->read_until = w->read_next = 0;
    rguard__wal_scan(&s);
    rguard__wal_report(&s, r);
    int rc = rguard__wal_scan_result(&s);
    if (rc == 0 && s.empty) {
        rc = RGUARD_ECORRUPT;
    }
    if (rc == 0) {
        w->damaged = false;
        rc = rguard__wal_adopt(w, &s);
    } else if (rguard__wal_openable(&s)) {
        rc = rguard__wal_adopt_damaged(w, &s); /* The repair has uncovered further damage. */
    }
    if (rc != 0) {
        rguard__wal_poison(w, rc); /* The handle has lost some or all of its files. */
    }
    rguard__wal_scan_free(&s);
    return rc;
}

/* ==== creating and freeing a handle ========================================================== */

/* Invariant: the clean flag is set only after CLOSE is durable, after everything that was queued. A
 * close leaves a damaged or read-only log as it is. */

int rguard__wal_new(struct rguard_disk *disk, const struct rguard_wal_options *options,
                    rguard_wal **out, struct rguard_wal_report *report)
{
    rguard_wal *w = calloc(1, sizeof *w);
    struct wal_damage *damage = calloc(1, sizeof *damage);
    int rc = -ENOMEM;
    if (w == NULL || damage == NULL) {
        goto free_all;
    }
    rc = rguard__wal_resolve(options, &w->options, report);
    if (rc != 0) {
        goto free_all;
    }
    w->disk = disk;
    w->damage = damage;
    w->random_state = w->options.seed;
    *out = w;
    return 0;

free_all:
    free(damage);
    free(w);
    disk->ops->destroy(disk);
    return rc;
}

/* Allocates the handle's buffers, unless it has them already. */
static int allocate_buffers(rguard_wal *w)
{
    const size_t usual = 1024u * 1024u + 32u * 1024u;
    if (w->meta_block != NULL) {
        return 0; /* The log is being taken over a second time, after a repair. */
    }
    w->meta_block = aligned_alloc(WAL_BLOCK, WAL_BLOCK);
    w->high_water.block = aligned_alloc(WAL_BLOCK, WAL_BLOCK);
    w->buf = aligned_alloc(WAL_BLOCK, usual);
    w->buf_bytes = usual;
    if (w->meta_block == NULL || w->high_water.block == NULL || w->buf == NULL) {
        return -ENOMEM;
    }
    int rc = rguard__wal_prealloc_open(w);
    if (rc != 0) {
        return rc;
    }
    return rguard__wal_index_reserve(&w->index, 1);
}

/* ---- closing ---- */

/* Leaves no reused segment, and so no stale bytes of compacted records. */
static int zero_all_stale(rguard_wal *w)
{
    int rc = 0;
    for (size_t k = 0; k < w->segments.n && rc == 0; k++) {
        rc = rguard__wal_segment_zero_stale(w, &w->segments.v[k]);
    }
    if (rc == 0 && rguard__wal_prealloc_ready(w, 0)) {
        rc = rguard__wal_segment_zero_stale(w, &w->prealloc.segment);
    }
    return rc;
}

static int close_cleanly(rguard_wal *w)
{
    int rc = rguard_wal_flush(w);
    if (rc != 0) {
        return rc;
    }
    /* The current segment gains the space of its table. That comes before CLOSE is placed, because
     * recovery expects CLOSE in the next file only if this one is full. If it fails, it is tried
     * again below. */
    (void)rguard__wal_segment_zero_stale(w, &w->segments.v[w->segments.n - 1]);
    if (w->last.type != WAL_CLOSE) {
        rc = rguard__wal_control(w, WAL_CLOSE, 0, 0);
        if (rc != 0) {
            return rc;
        }
        rc = rguard_wal_flush(w);
        if (rc != 0) {
            return rc;
        }
    }
    rguard__wal_high_water_wait(w);
    rguard__wal_prealloc_finish(w);
    RGUARD_TEST_ASSERT(w->last.type == WAL_CLOSE && !w->in_flight);
    rc = rguard__wal_meta_clean(w, true);
    return rc != 0 ? rc : zero_all_stale(w);
}

int rguard_wal_close(rguard_wal *w)
{
    int rc = 0;
    if (w == NULL) {
        return 0;
    }
    if (w->delivering > 0) {
        return RGUARD_ESTATE;
    }
    /* Even to free the handle would remove the parent's files, or wait for its writes. */
    const int unclaimed = rguard__wal_claim(w);
    if (unclaimed != 0) {
        return unclaimed;
    }
    w->closing = true;
    if (w->group_ops != NULL) {
        return w->group_ops->close(w);
    }
    if (!w->options.read_only && !w->damaged) {
        rc = close_cleanly(w);
        rguard__wal_cancel(w);
    }
    rguard__wal_release(w);
    return rc;
}

void rguard__wal_close_files(rguard_wal *w)
{
    struct rguard_file **files[] = {&w->file, &w->meta_file, &w->read_file};
    rguard__wal_high_water_wait(w);
    for (size_t i = 0; i < sizeof files / sizeof files[0]; i++) {
        if (*files[i] != NULL) {
            w->disk->ops->close(w->disk, *files[i]);
            *files[i] = NULL;
        }
    }
}

void rguard__wal_release(rguard_wal *w)
{
    RGUARD_ASSERT(w->delivering == 0 && w->group_ops == NULL);
    const struct rguard_disk_ops *ops = w->disk->ops;
    rguard__wal_prealloc_stop(w);
    rguard__wal_close_files(w);
    rguard__wal_journal_close(w);
    /* This waits for a write in flight, so its buffer is freed only afterwards. */
    ops->destroy(w->disk);
    rguard__wal_queue_free(w);
    rguard__wal_index_free(&w->index);
    rguard__wal_faults_free(&w->damage->faults);
    free(w->damage);
    free(w->segments.v);
    free(w->buf);
    free(w->injected);
    free(w->read_buf);
    free(w->meta_block);
    free(w->high_water.block);
    free(w->prealloc.block);
    rguard__wal_fingerprints_free(w->prealloc.fingerprints);
    rguard__wal_fingerprints_forget(w, UINT64_MAX);
    rguard__wal_drop_lock(w->lock);
    free(w);
}

/* ==== options and reports ==================================================================== */

/* The caller's options and report may have the layout of another release.
 *
 * Invariant: nothing is read or written beyond the size that the caller's struct gives. */

#define DEFAULT_SEGMENT (8u * 1024u * 1024u)
#define DEFAULT_RECORD  (8u * 1024u * 1024u)
#define DEFAULT_MARK_MS 20u

/* Returns true if @size can be that of a struct. A size of 0
 * was forgotten, and is refused because all other fields would be ignored silently. */
static bool plausible_size(size_t size)
{
    return size >= 2 * sizeof(size_t) && size <= 4096;
}

int rguard__wal_resolve(const struct rguard_wal_options *in, struct rguard_wal_options *out,
                        struct rguard_wal_report *report)
{
    char why[128];
    memset(out, 0, sizeof *out);
    if (in != NULL && (in->size < sizeof *in || !plausible_size(in->size))) {
        (void)snprintf(why, sizeof why,
                       "options.size is %zu, not sizeof(struct rguard_wal_options)", in->size);
        return rguard__wal_explain(report, -EINVAL, why);
    }
    if (in != NULL) {
        *out = *in;
    }
    out->size = sizeof *out;
    out->segment_bytes = out->segment_bytes == 0 ? DEFAULT_SEGMENT : out->segment_bytes;
    out->max_record_bytes = out->max_record_bytes == 0 ? DEFAULT_RECORD : out->max_record_bytes;
    out->mark_idle_ms = out->mark_idle_ms == 0 ? DEFAULT_MARK_MS : out->mark_idle_ms;
    if (out->segment_bytes % WAL_BLOCK != 0 || out->segment_bytes < WAL_SEGMENT_MIN ||
        out->segment_bytes > WAL_SEGMENT_MAX) {
        (void)snprintf(why, sizeof why,
                       "options.segment_bytes is %zu, not a multiple of %u from %zu to %zu",
                       out->segment_bytes, (unsigned)WAL_BLOCK, (size_t)WAL_SEGMENT_MIN,
                       (size_t)WAL_SEGMENT_MAX);
        return rguard__wal_explain(report, -EINVAL, why);
    }
    if (out->max_record_bytes > WAL_RECORD_MAX) {
        (void)snprintf(why, sizeof why, "options.max_record_bytes is %zu, more than %zu",
                       out->max_record_bytes, (size_t)WAL_RECORD_MAX);
        return rguard__wal_explain(report, -EINVAL, why);
    }
    return 0;
}

bool rguard__wal_report_usable(const struct rguard_wal_report *report)
{
    return report == NULL || plausible_size(report->size);
}

void rguard__wal_report_out(const struct rguard_wal_report *r, struct rguard_wal_report *out)
{
    if (out != NULL) {
        size_t size = out->size < sizeof *r ? out->size : sizeof *r;
        memcpy(out, r, size);
        out->size = size;
    }
}

int rguard__wal_explain(struct rguard_wal_report *report, int rc, const char *what)
{
    if (report != NULL) {
        struct rguard_wal_report r = {.size = report->size};
        (void)snprintf(r.message, sizeof r.message, "%s: %s", what, rguard_strerror(rc));
        size_t size = report->size < sizeof r ? report->size : sizeof r;
        memcpy(report, &r, size);
    }
    return rc;
}
