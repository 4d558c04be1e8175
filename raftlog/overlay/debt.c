/* SPDX-License-Identifier: Apache-2.0 */
/* A node that gives up entries may have acknowledged them. Its peers may be stock raft_uv, and
 * cannot be asked for a permit. So it notes where its log has ended, in the file `owed`:
 *
 *     term u64, index u64
 *
 * Where that is not known, it is the end of the node's term: no entry was of a later one.
 *
 * Invariant: until its own log is as up to date again (Raft 5.4.1), the node stands for no election,
 * and votes only for whom it would have voted for with the log that it had. So every leader has
 * what was committed with this node's help. */
#include "raftlog/overlay/overlay.h"

#include <errno.h>
#include <stdlib.h>

#define OWED_BYTES 16u

bool rguard__debt_open(const struct rguard_overlay *o)
{
    return o->owed.index != 0;
}

bool rguard__debt_covered_by(const struct rguard_overlay *o, struct rguard_log_end end)
{
    return end.term != o->owed.term ? end.term > o->owed.term : end.index >= o->owed.index;
}

static struct rguard_log_end end_of_term(const rguard_wal *wal)
{
    uint64_t term, vote;
    rguard_wal_meta_get(wal, &term, &vote);
    return (struct rguard_log_end){term, UINT64_MAX};
}

int rguard__debt_load(struct rguard_overlay *o)
{
    void *bytes = NULL;
    size_t len = 0;
    int rv = rguard__disk_read_file(o->node.disk, RGUARD_OWED_FILE, OWED_BYTES, &bytes, &len);
    if (rv == -ENOENT) {
        o->owed = (struct rguard_log_end){0, 0};
    } else if (rv == 0 && len == OWED_BYTES) {
        const uint8_t *p = bytes;
        o->owed = (struct rguard_log_end){rguard__get64(p), rguard__get64(p + 8)};
    } else {
        o->owed = end_of_term(o->node.wal);
    }
    free(bytes);
    return rv == -ENOMEM || rv == -EMFILE ? rv : 0;
}

int rguard__debt_incur(struct rguard_overlay *o, bool known)
{
    const uint64_t last = rguard_wal_last_index(o->node.wal);
    struct rguard_log_end end = {rguard__wal_term(o->node.wal, last), last};
    const bool cut_by_hand = o->node.member.returning != 0 && !rguard__debt_open(o);
    if (!known || end.term == 0 || cut_by_hand) {
        end = end_of_term(o->node.wal);
    }
    if (rguard__debt_covered_by(o, end)) {
        o->owed = end;
    }
    uint8_t bytes[OWED_BYTES];
    rguard__put64(rguard__put64(bytes, o->owed.term), o->owed.index);
    return rguard__disk_write_file(o->node.disk, RGUARD_OWED_FILE,
                                   &(struct iovec){bytes, sizeof bytes}, 1);
}

/* Before anything later is acknowledged: a note that came back would promise too little. */
static int forget(struct rguard_overlay *o)
{
    struct rguard_disk *d = o->node.disk;
    o->owed = (struct rguard_log_end){0, 0};
    o->node.member.returning = 0;
    int rv = rguard_wal_member_set(o->node.wal, &o->node.member);
    if (rv == 0) {
        rv = d->ops->unlink(d, RGUARD_OWED_FILE);
    }
    return rv != 0 ? rv : d->ops->sync_dir(d);
}

void rguard__debt_repay(struct rguard_overlay *o, uint64_t index)
{
    const struct rguard_log_end end = {rguard__wal_term(o->node.wal, index), index};
    if (rguard__debt_open(o) && rguard__debt_covered_by(o, end)) {
        rguard__overlay_insist(o, forget(o), "note that the log is whole");
        rguard__say(&o->node, RGUARD_LOG_WARN, "log: whole again at entry %llu",
                    (unsigned long long)index);
    }
}
