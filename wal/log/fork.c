/* SPDX-License-Identifier: Apache-2.0 */
/* What a forked child may do with a log that its parent has opened, as after daemon().
 *
 * Invariant: whoever lacks the lock writes nothing. A child has none (disk/lock.c), and gets it only
 * if its copy of the handle still describes the directory.
 *
 * Tests: tests/unit/test_wal_fork.c. */
#include "wal/log/log.h"

#include <string.h>

static bool read_block(rguard_wal *w, struct rguard_file *f, uint64_t offset)
{
    return w->disk->ops->read(w->disk, f, w->meta_block, WAL_BLOCK, offset) == WAL_BLOCK;
}

static bool has_newer_meta(rguard_wal *w)
{
    for (uint32_t slot = 0; slot < WAL_META_SLOTS; slot++) {
        struct wal_meta m;
        if (read_block(w, w->meta_file, (uint64_t)slot * WAL_BLOCK) &&
            rguard__wal_meta_check(w->meta_block, slot, &m) == WAL_HEADER_OK &&
            m.generation > w->meta.generation) {
            return true;
        }
    }
    return false;
}

/* Only the current segment counts, because no batch of a later one is acknowledged before the metadata names that. */
static bool has_further_batch(rguard_wal *w)
{
    const struct wal_segment *g = current_segment(w);
    struct wal_batch_header h;
    if (!read_block(w, w->file, w->end - g->first_lsn)) {
        return false;
    }
    memcpy(&h, w->meta_block, sizeof h);
    return h.salt == g->salt && h.lsn == w->end;
}

/* A writer of release 0.9 leaves no trace in the lock, so the log itself is asked too. */
static bool has_changed(void *wal)
{
    rguard_wal *w = wal;
    return has_newer_meta(w) || (!w->damaged && has_further_batch(w));
}

void rguard__wal_settle(rguard_wal *w)
{
    while (worker_is_busy(w) && w->disk->ops->process(w->disk, 1) > 0) {
        /* The job's callback ends the wait. */
    }
}

int rguard__wal_claim(rguard_wal *w)
{
    if (w->lock == NULL || rguard__wal_lock_is_held(w->lock)) {
        return 0;
    }
    /* Only the parent learns how the writes end that it has begun, and it may have written what is queued. */
    if (w->in_flight || worker_is_busy(w) || w->queue.head != NULL) {
        return RGUARD_ELOCKED;
    }
    /* A failed repair may have cost the handle its files, and it then writes nothing anyway. */
    if (w->poisoned != 0) {
        return RGUARD_ELOCKED;
    }
    return rguard__wal_inherit_lock(w->lock, has_changed, w);
}
