/* SPDX-License-Identifier: Apache-2.0 */
/* A handle takes over what a scan has found. Where there is no log, one is made. A log that is
 * whole is tidied up: a torn tail goes, and so do files that were in the making; a header or a vote
 * of which one copy is bad is written anew. A damaged log is taken as it is.
 *
 * Invariant: no byte of a log changes unless the verdict is CLEAN_END or TORN_TAIL, and then none
 * of a batch that belongs to it. */
#include "wal/recovery/recovery.h"

#include <raftguard/testing.h>

#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

/* What a crash left of files in the making. */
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

/* From the scan to the handle. */
static void inherit(rguard_wal *w, struct wal_scan *s)
{
    w->meta = s->meta;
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
    w->high_water = (struct wal_high_water){.block = w->high_water.block};
}

/* ---- no log ---- */

/* Segment 1 first and `meta` last, so that a crash in between is recognised and started over. */
int rguard__wal_create(rguard_wal *w, const struct wal_scan *s)
{
    rguard__wal_random(w, w->meta.uuid, WAL_UUID);
    w->meta.node_id = w->options.node_id;
    w->meta.first_segment = 1;
    rguard__wal_index_clear(&w->index, 1);
    int rc = rguard__wal_equip(w);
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

/* ---- a log that is whole ---- */

/* Appends are to go over zeros again. Files behind the last used segment go as a whole: if they are
 * not empty, parts of the torn batch are all they hold. */
static int wipe_gap(rguard_wal *w, struct wal_scan *s)
{
    int rc = rguard__wal_segment_wipe(w->disk, &w->segments.v[s->last_segment], w->end);
    while (rc == 0 && w->segments.n > s->last_segment + 1) {
        rc = rguard__wal_segments_push(&s->leftovers, &w->segments.v[--w->segments.n]);
    }
    return rc;
}

/* An empty segment behind the last used one is the spare; anything further is surplus. */
static int open_segments(rguard_wal *w, struct wal_scan *s)
{
    const size_t found = w->segments.n, used = s->last_segment + 1;
    w->segments.n = used;
    for (size_t k = used; k < found; k++) {
        const struct wal_segment *g = &w->segments.v[k];
        int rc = k == used ? rguard__wal_factory_adopt(w, g)
                           : rguard__wal_segments_push(&s->leftovers, g);
        if (rc != 0) {
            return rc;
        }
    }
    return rguard__wal_segment_open(w->disk, current_segment(w)->sequence, O_RDWR, &w->file);
}

int rguard__wal_mend_headers(rguard_wal *w, const struct wal_segment *g)
{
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

/* Whatever is kept twice has two good copies again. */
static int mend_copies(rguard_wal *w, const struct wal_scan *s)
{
    if (s->meta_bad_copy) {
        int rc = rguard__wal_meta_write(w, &s->meta); /* both anew, into the older pair */
        if (rc != 0) {
            return rc;
        }
    }
    for (size_t k = 0; k < w->segments.n; k++) {
        int rc = rguard__wal_mend_headers(w, &w->segments.v[k]);
        if (rc != 0) {
            return rc;
        }
    }
    return w->factory.file != NULL ? rguard__wal_mend_headers(w, &w->factory.segment) : 0;
}

/* The owner counts every record that it finds as acknowledged, so the mark has to cover them. A
 * crash, or a release without marks, may have left it in an earlier segment. */
static int adopt_high_water(rguard_wal *w, const struct wal_scan *s)
{
    const struct wal_batch_header *last = changes_the_log(&w->last) ? &w->last : &w->last_prev;
    w->high_water.durable = MIN(MAX(s->meta.acked_lsn, s->high_water), w->end);
    w->high_water.slot = (s->high_water_slot + 1) % WAL_HIGH_WATER_SLOTS;
    rguard__wal_high_water_raise(w, last->lsn + last->length);
    for (uint32_t i = 0; i < WAL_HIGH_WATER_SLOTS; i++) {
        if ((s->bad_marks & 1u << i) != 0) { /* If this fails, the next mark does it. */
            rguard__wal_high_water_encode(w->meta_block, &w->meta, w->high_water.durable);
            (void)w->disk->ops->write(w->disk, w->meta_file, w->meta_block, WAL_BLOCK,
                                      WAL_META_BYTES + i * WAL_BLOCK);
        }
    }
    return rguard__wal_high_water_is_urgent(w) ? rguard__wal_high_water_sync(w) : 0;
}

/* A planted bug: what is damaged is cut off, and everything behind it. */
static void cut_damaged(rguard_wal *w)
{
    for (uint64_t i = w->index.first; i < w->index.first + w->index.n; i++) {
        if (rguard__wal_index_get(&w->index, i)->fault != 0) {
            (void)rguard_wal_truncate_suffix(w, i);
            return;
        }
    }
}

/* What was here is void, and what precedes it is acknowledged. */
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
    w->random_state ^= s->end + (s->meta.generation << 48); /* a seed must not repeat its salts */
    inherit(w, s);
    if (w->options.read_only) {
        return rguard__wal_equip(w);
    }
    int rc = s->gap != 0 ? wipe_gap(w, s) : 0;
    if (rc != 0) {
        return rc;
    }
    rc = rguard__wal_equip(w);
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
    rc = w->disk->ops->open(w->disk, "meta", O_RDWR, &w->meta_file);
    if (rc != 0) {
        return rc;
    }
    rc = adopt_high_water(w, s);
    if (rc != 0) {
        return rc;
    }
    rc = mend_copies(w, s);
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

/* ---- a log that is damaged ---- */

/* Nothing is written but term and vote, on request. */
int rguard__wal_adopt_damaged(rguard_wal *w, struct wal_scan *s)
{
    int rc = rguard__wal_examine(s);
    inherit(w, s);
    w->damage->faults = s->faults;
    memset(&s->faults, 0, sizeof s->faults);
    w->damaged = true;
    if (w->index.n > 0 && w->index.first > w->base_index + 1) {
        w->base_index = w->index.first - 1; /* the files before it are gone */
        w->base_term = 0;
    }
    w->acked_lsn = s->acked_lsn > s->end ? s->acked_lsn : s->end; /* the evidence stays */
    if (rc != 0) {
        return rc;
    }
    rc = rguard__wal_equip(w);
    if (rc != 0 || w->options.read_only) {
        return rc;
    }
    return w->disk->ops->open(w->disk, "meta", O_RDWR, &w->meta_file);
}

int rguard__wal_readopt(rguard_wal *w, struct rguard_wal_report *r)
{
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
        rc = rguard__wal_adopt_damaged(w, &s); /* something that was hidden behind the damage */
    }
    if (rc != 0) {
        rguard__wal_poison(w, rc); /* the handle has no files, or not all */
    }
    rguard__wal_scan_free(&s);
    return rc;
}
