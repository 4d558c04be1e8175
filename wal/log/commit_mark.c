/* SPDX-License-Identifier: Apache-2.0 */
/* The commit mark lives in the handle's metadata, so every write of a term or a vote carries it on.
 * In between, the high-water marks do (high_water.c), or for a group a STATE record (shared/shared.c).
 *
 * Invariant: the mark on disk sinks only by rguard__wal_commit_mark_store(), or by an operator's cut
 * (repair/drop.c). */
#include "wal/log/commit_mark.h"
#include "guard/support/testing.h"
#include "wal/log/log.h"

#include <errno.h>

struct rguard_commit_mark rguard__wal_commit_mark(const rguard_wal *w)
{
    return w->meta.commit;
}

void rguard__wal_commit_mark_raise(rguard_wal *w, uint64_t index, uint64_t term, uint64_t leader)
{
    RGUARD_ASSERT(index > w->meta.commit.index);
    if (w->shared_log == NULL) {
        rguard__wal_high_water_expect(w);
    } else if (w->shared_log->group_marks_due_ms == 0 && !rguard__wal_commit_mark_is_volatile(w)) {
        w->shared_log->group_marks_due_ms =
            rguard__wal_now_ms(w->shared_log) + RGUARD_COMMIT_MARK_MS;
    }
    w->meta.commit.index = index;
    w->meta.commit.term = term;
    w->meta.commit.leader = leader;
}

int rguard__wal_commit_mark_store(rguard_wal *w, struct rguard_commit_mark mark)
{
    if (w->poisoned != 0) {
        return RGUARD_EPOISONED;
    }
    if (w->options.read_only) {
        return -EROFS;
    }
    struct wal_meta next = w->meta;
    next.commit = mark;
    return rguard__wal_meta_write(w, &next);
}

bool rguard__wal_commit_mark_is_volatile(const rguard_wal *w)
{
    return w->shared_log != NULL && w->shared_log->meta.groups_mark_commits == 0;
}

int rguard__wal_upgrade_shared_log(rguard_wal *shared_log)
{
    if (shared_log->poisoned != 0) {
        return RGUARD_EPOISONED;
    }
    struct wal_meta next = shared_log->meta;
    next.groups_mark_commits = 1;
    /* The groups may have marks already. */
    shared_log->group_marks_due_ms = rguard__wal_now_ms(shared_log) + RGUARD_COMMIT_MARK_MS;
    return rguard__wal_meta_write(shared_log, &next);
}

int rguard__wal_commit_mark_persist(rguard_wal *w)
{
    return rguard__wal_commit_mark_is_volatile(w) ? rguard__wal_upgrade_shared_log(w->shared_log)
                                                  : 0;
}
