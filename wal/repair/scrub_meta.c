/* SPDX-License-Identifier: Apache-2.0 */
/* Rot in the metadata of a log that is in use. Memory has all of it, so the file is made anew. */
#include "wal/repair/repair.h"

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>

/* True if the marks on disk prove less than those that were written. */
static bool mark_is_lost(const rguard_wal *w, const uint8_t *file, int64_t bytes)
{
    uint64_t highest = w->meta.acked_lsn, lsn;
    for (int64_t at = WAL_META_BYTES; at + WAL_BLOCK <= bytes; at += WAL_BLOCK) {
        (void)rguard__wal_high_water_decode(file + at, &w->meta, &lsn);
        highest = lsn > highest ? lsn : highest;
    }
    return highest < w->high_water.durable;
}

/* 0, RGUARD_ECORRUPT, or why it cannot be told. */
static int check(const rguard_wal *w, uint8_t *slots)
{
    struct rguard_file *f;
    int rc = w->disk->ops->open(w->disk, "meta", O_RDONLY, &f);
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
    int rc = slots != NULL ? check(w, slots) : -ENOMEM;
    free(slots);
    if (rc != RGUARD_ECORRUPT || w->poisoned != 0) {
        return rc;
    }
    if (w->high_water.running) {
        return 0; /* The helper is using the file. The next round replaces it. */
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
