/* SPDX-License-Identifier: Apache-2.0 */
/* The high-water mark. A log whose last batches are gone looks like a log that ended earlier, so
 * the file `meta` records how far the log went. Recovery reports a log that ends below the mark.
 *
 *     segment N        | batch | batch | batch |          segment N + 1    | batch | batch |
 *     mark                             ^ 100 ms later                              ^ at once
 *
 * A mark is written by the disk's worker thread, 100 ms after the first batch that it does not
 * cover. Appends do not wait for it, and an idle log writes none. The exception is the first batch
 * of a segment: it is acknowledged only when the mark has passed it, so a missing file is always
 * seen. No batch is in flight meanwhile, so that mark is written as batches are, without the worker.
 *
 * A mark also carries the commit mark (commit_mark.h), and is written for that alone if no batch follows.
 *
 * A mark counts only while the metadata has the generation that the mark names. Every later
 * generation has an acked_lsn that is at least as high, unless the log was cut on purpose. So a cut
 * invalidates the mark.
 *
 * Invariant: a mark never names an LSN that is not durable, so no crash puts it above the log. */
#include "guard/support/testing.h"
#include "wal/log/log.h"

#include <errno.h>
#include <limits.h>
#include <sys/param.h>

#define INTERVAL_MS RGUARD_COMMIT_MARK_MS

static bool lags(const rguard_wal *w);
static bool is_behind(const rguard_wal *w);
static void postpone(rguard_wal *w);
static void start(rguard_wal *w);

void rguard__wal_high_water_raise(rguard_wal *w, uint64_t lsn)
{
    RGUARD_ASSERT(lsn >= w->high_water.wanted);
    rguard__wal_high_water_expect(w);
    w->high_water.wanted = lsn;
}

void rguard__wal_high_water_expect(rguard_wal *w)
{
    if (!lags(w)) {
        postpone(w);
    }
}

bool rguard__wal_high_water_is_urgent(const rguard_wal *w)
{
    if (w->high_water.blocks_batches) {
        return true; /* A vote may have proved as much meanwhile, but the write goes on. */
    }
    if (!is_behind(w)) {
        return false;
    }
    /* The metadata names the first segment, so its absence is noticed without a mark. */
    const struct wal_segment *g = current_segment(w);
    const uint64_t begin = g->first_lsn + WAL_FIRST_BATCH;
    return w->high_water.wanted > begin && w->high_water.durable <= begin &&
           g->sequence > w->meta.first_segment && !RGUARD_TEST_OFF("newest_segment");
}

void rguard__wal_high_water_step(rguard_wal *w)
{
    if (rguard__wal_high_water_timeout_ms(w) == 0) {
        start(w);
    }
}

int rguard__wal_high_water_timeout_ms(const rguard_wal *w)
{
    if (!is_behind(w) || worker_is_busy(w)) {
        return -1;
    }
    if (rguard__wal_high_water_is_urgent(w)) {
        return 0;
    }
    if (RGUARD_TEST_OFF("high_water")) {
        return -1;
    }
    const uint64_t now = rguard__wal_now_ms(w), due = w->high_water.due_ms;
    return now >= due ? 0 : due - now > INT_MAX ? -1 : (int)(due - now);
}

int rguard__wal_high_water_sync(rguard_wal *w)
{
    return is_behind(w) ? rguard__wal_meta_write(w, &w->meta) : 0;
}

void rguard__wal_high_water_wait(rguard_wal *w)
{
    while (w->high_water.running && w->disk->ops->process(w->disk, 1) > 0) {
        /* The worker uses the file until its result has been taken. */
    }
}

static bool lags(const rguard_wal *w)
{
    const struct wal_high_water *m = &w->high_water;
    return m->wanted > m->durable || w->meta.commit.index > m->committed;
}

static bool is_behind(const rguard_wal *w)
{
    return lags(w) && w->poisoned == 0 && !w->options.read_only && !w->damaged;
}

static void postpone(rguard_wal *w)
{
    const unsigned idle = w->options.mark_idle_ms;
    w->high_water.due_ms = rguard__wal_now_ms(w) + (idle > INTERVAL_MS ? idle : INTERVAL_MS);
}

static uint64_t slot_offset(const struct wal_high_water *m)
{
    return WAL_META_BYTES + m->slot * WAL_BLOCK;
}

/* Writes the high-water mark to the file `meta`. This function runs on the worker thread. */
static int write_mark(void *user)
{
    const rguard_wal *w = user;
    return w->disk->ops->write(w->disk, w->meta_file, w->high_water.block, WAL_BLOCK,
                               slot_offset(&w->high_water));
}

static void on_written(void *user, int status)
{
    rguard_wal *w = user;
    struct wal_high_water *m = &w->high_water;
    RGUARD_ASSERT(m->running);
    m->running = m->blocks_batches = false;
    if (status != 0) {
        /* A file from before 0.3 has no blocks for marks, and the disk may be full. A new
         * generation of the metadata proves as much as a mark, and its blocks exist. */
        (void)rguard__wal_high_water_sync(w);
        m->has_failed |= status == -EIO;
        return;
    }
    m->durable = MAX(m->durable, m->writing);
    m->committed = MAX(m->committed, m->writing_commit);
    m->slot = (m->slot + 1) % WAL_HIGH_WATER_SLOTS;
}

static void start(rguard_wal *w)
{
    RGUARD_ASSERT(!worker_is_busy(w));
    struct wal_high_water *m = &w->high_water;
    RGUARD_ASSERT(m->wanted <= w->end + (w->batch_waits ? w->batch.length : 0));
    rguard__wal_high_water_encode(m->block, &w->meta, m->wanted);
    m->writing = m->wanted;
    m->writing_commit = w->meta.commit.index;
    m->running = true;
    postpone(w);
    const struct rguard_disk_ops *ops = w->disk->ops;
    if (w->batch_waits && ops->write_start(w->disk, w->meta_file, m->block, WAL_BLOCK,
                                           slot_offset(m), on_written, w) == 0) {
        m->blocks_batches = true;
        return;
    }
    if (ops->background == NULL || ops->background(w->disk, write_mark, on_written, w) != 0) {
        on_written(w, write_mark(w));
    }
}
