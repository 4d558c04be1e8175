/* SPDX-License-Identifier: Apache-2.0 */
/* Keeps the data of libraft's log within a budget, however long the log on disk is.
 *
 *     on disk only ... | snapshot | evicted ...  | the budget     | not yet stored and committed
 *                        term, type and length     with their data
 *
 * libraft needs a slot for every entry from its snapshot's index on. So a command after that keeps
 * its slot, and only its data is freed: it is evicted. Entries of other types are few and small,
 * and keep their data for as long as their slot. A start evicts too (storage/log.c). A leader
 * evicts only what it has applied, and a follower also what its engine is behind with.
 *
 * Invariant: an evicted entry is durable in the log on disk, or a snapshot covers it.
 *
 * Tests: tests/unit/test_log_on_disk.c. */
#include "guard/support/testing.h"
#include "raftlog/libraft/workarounds.h"

#include <errno.h>
#include <stdlib.h>
#include <sys/param.h>

/* A loop step frees at most this many entries, plus two for each one applied. */
#define STEP_ENTRIES 512u

static uint64_t bytes_of(const struct raft *r, raft_index index)
{
    return RGUARD_ENTRY_COST + rguard__log_entry(r, index)->buf.len;
}

void rguard__log_shed(struct rguard_libraft *lr, uint64_t budget)
{
    struct raft *r = lr->raft;
    struct rguard_resident *w = &lr->resident;
    const raft_index committed = MAX(rguard__committed(r), rguard__follower_may_commit(lr));
    const raft_index done =
        MIN(rguard__leads(r) ? rguard__engine_index(lr->node, r) : committed, rguard__stored(r));
    uint64_t most = STEP_ENTRIES;
    if (w->after < rguard__log_offset(r)) { /* A start or a leader's snapshot has made a new log. */
        *w = (struct rguard_resident){rguard__log_offset(r), rguard__log_offset(r), 0};
    }
    for (; w->last < done; most += 2) {
        w->bytes += bytes_of(r, ++w->last);
    }
    for (uint64_t n = 0; n < most && w->after < w->last &&
                         (w->bytes > budget || w->after < lr->replication.too_old) &&
                         rguard__log_evict(r, w->after + 1);
         n++) {
        w->bytes -= bytes_of(r, ++w->after);
    }
    while (most-- > 0 && rguard__log_offset(r) < w->after &&
           rguard__log_offset(r) + 1 < rguard__snapshot_index(r) && rguard__log_drop_first(r)) {
    }
}

void rguard__log_evicted(struct rguard_libraft *lr, raft_index index)
{
    lr->resident = (struct rguard_resident){index, index, 0};
}

void rguard__log_truncated(struct rguard_libraft *lr, raft_index index)
{
    if (lr->resident.last >= index) { /* Only a start counts entries that are not committed. */
        rguard__log_evicted(lr, index - 1);
    }
}

static int read_data(const struct rguard_libraft *lr, raft_index index, struct raft_buffer buf)
{
    struct rguard_wal_record rec;
    const int rv = rguard_wal_read(lr->node->wal, index, &rec, buf.base, buf.len);
    return rv == 0 && rec.len != buf.len ? RGUARD_ECORRUPT : rv;
}

__attribute__((noreturn)) static void end_unread(struct rguard_libraft *lr, raft_index index,
                                                 int rv)
{
    rguard__say(lr->node, RGUARD_LOG_ERROR, "entry %llu cannot be read from the log: %s", index,
                rguard_strerror(rv));
    rguard__node_end(lr->node, RGUARD_END_NOT_LOADED);
}

/* Describes an entry before libraft's log as an evicted one. */
static struct raft_entry slot_on_disk(struct rguard_libraft *lr, raft_index index)
{
    struct rguard_wal_record rec;
    const int rv = rguard_wal_stat(lr->node->wal, index, &rec);
    if (rv != 0) {
        end_unread(lr, index, rv);
    }
    return (struct raft_entry){
        .term = rec.term, .type = (unsigned short)rec.type, .buf = {NULL, rec.len}};
}

struct raft_entry rguard__log_read(struct rguard_libraft *lr, raft_index index, void **copy)
{
    const struct raft_entry *slot = rguard__log_entry(lr->raft, index);
    RGUARD_ASSERT(slot != NULL || index <= rguard__log_offset(lr->raft));
    struct raft_entry e = slot != NULL ? *slot : slot_on_disk(lr, index);
    *copy = NULL;
    if (!rguard__is_evicted(&e)) {
        return e;
    }
    *copy = e.buf.base = malloc(e.buf.len);
    if (*copy == NULL) {
        rguard__node_end(lr->node, RGUARD_END_NO_MEMORY);
    }
    int rv = rguard__disk_entry_copy(lr, index, &e) ? 0 : read_data(lr, index, e.buf);
    rv = rv == -EIO ? read_data(lr, index, e.buf) : rv; /* A read error may be transient. */
    if (rv != 0) {
        end_unread(lr, index, rv);
    }
    return e;
}
