/* SPDX-License-Identifier: Apache-2.0 */
/* A restore, or the recovery of a survivor, puts a mark behind the entries that it has kept. That is a barrier, which
 * no engine sees, and which release 0.9 takes for an empty one. protocol/restored.c says what follows from it. */
#ifndef RGUARD_RAFTLOG_NODE_RESTORE_MARK_H
#define RGUARD_RAFTLOG_NODE_RESTORE_MARK_H

#include "raftlog/node/node.h"

#include <string.h>

/* Returns the mark as the entry @index. It has as many bytes as an empty barrier has zeros. */
static inline struct rguard_wal_record rguard__restore_mark(uint64_t index, uint64_t term)
{
    return (struct rguard_wal_record){
        .index = index, .term = term, .type = RAFT_BARRIER, .len = 8, .data = "RGRESTOR"};
}

/* Tells whether the entry @e is a mark. */
static inline bool rguard__is_restore_mark(const struct raft_entry *e)
{
    const struct rguard_wal_record mark = rguard__restore_mark(0, 0);
    return e->type == mark.type && e->buf.len == mark.len &&
           memcmp(e->buf.base, mark.data, mark.len) == 0;
}

#endif
