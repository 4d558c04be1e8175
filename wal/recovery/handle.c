/* SPDX-License-Identifier: Apache-2.0 */
/* The beginning and the end of a handle.
 *
 * Invariant: the clean flag is set only after CLOSE is durable behind everything that was queued.
 * A log that is damaged, or open only to be read, is left as it is. */
#include "wal/recovery/recovery.h"

#include <errno.h>
#include <stdlib.h>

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

int rguard__wal_equip(rguard_wal *w)
{
    const size_t usual = 1024u * 1024u + 32u * 1024u;
    if (w->meta_block != NULL) {
        return 0; /* taken over a second time, after a repair */
    }
    w->meta_block = aligned_alloc(WAL_BLOCK, WAL_BLOCK);
    w->high_water.block = aligned_alloc(WAL_BLOCK, WAL_BLOCK);
    w->buf = aligned_alloc(WAL_BLOCK, usual);
    w->buf_bytes = usual;
    if (w->meta_block == NULL || w->high_water.block == NULL || w->buf == NULL) {
        return -ENOMEM;
    }
    int rc = rguard__wal_factory_open(w);
    if (rc != 0) {
        return rc;
    }
    return rguard__wal_index_reserve(&w->index, 1);
}

/* ---- closing ---- */

static int close_cleanly(rguard_wal *w)
{
    int rc = rguard_wal_flush(w);
    if (rc != 0) {
        return rc;
    }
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
    rguard__wal_factory_finish(w);
    return rguard__wal_meta_clean(w, true);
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
    w->closing = true;
    if (w->lane != NULL) {
        return w->lane->close(w);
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
    const struct rguard_disk_ops *ops = w->disk->ops;
    rguard__wal_factory_stop(w);
    rguard__wal_close_files(w);
    rguard__wal_journal_close(w);
    ops->destroy(w->disk); /* waits for a write in flight: the buffer is still ours */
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
    free(w->factory.block);
    rguard__wal_drop_lock(w->lock);
    free(w);
}
