/* SPDX-License-Identifier: Apache-2.0 */
/* What a forked child may do with a log that its parent has opened, as after daemon().
 *
 * Invariant: whoever lacks the lock writes nothing. A child has none (disk/lock.c), and gets it only
 * if its copy of the handle still describes the directory.
 *
 * Tests: tests/unit/test_wal_fork.c. */
#include "wal/log/log.h"

int rguard__wal_claim(rguard_wal *w)
{
    if (w->lock == NULL || rguard__wal_lock_is_held(w->lock)) {
        return 0;
    }
    /* Only the parent learns how the writes end that it has begun, and it may have written what is queued. */
    if (w->in_flight || worker_is_busy(w) || w->queue.head != NULL) {
        return RGUARD_ELOCKED;
    }
    return rguard__wal_inherit_lock(w->lock);
}
