/* SPDX-License-Identifier: Apache-2.0 */
/* Damage among records that a snapshot has is no loss: the log gives them up, and is whole.
 *
 * Invariant: nothing is written unless the snapshot covers every record that is missing. The new
 * base is durable first; from then on nobody misses them, and every open goes on with what is left
 * to mend, as it does after a crash. */
#include "wal/repair/repair.h"

#include <errno.h>

static bool covers(const rguard_wal *w, uint64_t index)
{
    for (size_t i = 0; i < w->damage->faults.n; i++) {
        const struct wal_fault *f = &w->damage->faults.v[i];
        if (f->pub.first_index != 0 && (f->tail || f->pub.last_index > index)) {
            return false;
        }
    }
    return true;
}

int rguard_wal_cover(rguard_wal *w, uint64_t index, uint64_t term)
{
    if (!w->damaged || w->poisoned != 0) {
        return RGUARD_ESTATE;
    }
    const struct wal_locator *at = rguard__wal_index_get(&w->index, index);
    if (at == NULL || (at->term != 0 && at->term != term)) {
        return -EINVAL;
    }
    if (!covers(w, index)) {
        return RGUARD_ECORRUPT;
    }
    if (w->options.read_only) {
        return -EROFS;
    }
    struct wal_meta next = w->meta;
    next.base_index = index;
    next.base_term = term;
    next.base_lsn = w->end;
    const struct wal_locator *first = rguard__wal_index_get(&w->index, index + 1);
    const struct wal_segment *s =
        first != NULL ? rguard__wal_segments_find(&w->segments, first->lsn) : NULL;
    uint64_t keep = s != NULL ? s->sequence : w->last.lsn != 0 ? w->last.segment : 0;
    if (keep > next.first_segment) {
        next.first_segment = keep; /* a file before it may be damaged as a whole */
    }
    struct rguard_wal_report r;
    int rc = rguard__wal_meta_write(w, &next);
    if (rc != 0) {
        return rc;
    }
    rc = rguard__wal_readopt(w, &r);
    if (rc != 0 || !w->damaged) {
        return rc;
    }
    rc = rguard__wal_mend_damaged(w);
    if (rc != 0) {
        return rc;
    }
    return w->damaged ? RGUARD_ECORRUPT : 0;
}
