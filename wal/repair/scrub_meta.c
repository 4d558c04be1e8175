/* SPDX-License-Identifier: Apache-2.0 */
/* Rot in the metadata of a log that is in use. Memory has all of it, so the file is made anew. */
#include "wal/repair/repair.h"

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>

/* 0, RGUARD_ECORRUPT, or why it cannot be told. */
static int check(const rguard_wal *w, uint8_t *slots)
{
    struct rguard_file *f;
    int rc = w->disk->ops->open(w->disk, "meta", O_RDONLY, &f);
    if (rc != 0) {
        return rc == -ENOENT ? RGUARD_ECORRUPT : rc;
    }
    int64_t got = w->disk->ops->read(w->disk, f, slots, WAL_META_BYTES, 0);
    w->disk->ops->close(w->disk, f);
    if (got != WAL_META_BYTES) {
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
    return 0;
}

int rguard__wal_scrub_meta(rguard_wal *w)
{
    uint8_t *slots = aligned_alloc(WAL_BLOCK, WAL_META_BYTES);
    int rc = slots != NULL ? check(w, slots) : -ENOMEM;
    free(slots);
    if (rc != RGUARD_ECORRUPT || w->poisoned != 0) {
        return rc;
    }
    struct rguard_file *old = w->meta_file;
    const uint64_t generation = w->meta.generation;
    rc = rguard__wal_meta_create(w);
    if (rc == 0) {
        w->disk->ops->close(w->disk, old);
        return 1;
    }
    w->meta.generation = generation;
    return rc;
}
