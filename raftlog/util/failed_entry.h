/* SPDX-License-Identifier: Apache-2.0 */
/* A rejection is a control entry which says that an earlier entry is applied as nothing. It takes
 * effect when it is committed. This is the list of the rejections in a node's log.
 *
 *     ... | 17: the command that fails | 18 | 19 | 20: "reject 17" | ...
 *
 * Three rules make all replicas agree, although entry 17 comes first:
 *
 *  1. A replica whose log has the rejection does not apply 17 until 20 is committed or truncated.
 *  2. A leader tells a follower that 17 is committed only in a message that reaches up to 20.
 *  3. A replica that has applied 17 before it learned of 20 gives that state up.
 *
 * No snapshot is taken from 17 to 19 once the log has the rejection. So a state that is loaded at
 * one of those indexes counts as having the command, and one from 20 on does not. */
#ifndef RGUARD_RAFTLOG_UTIL_FAILED_ENTRY_H
#define RGUARD_RAFTLOG_UTIL_FAILED_ENTRY_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct rguard_rejection
{
    /* The control entry at the index @at rejects the entry at @index. */
    uint64_t index, at;
    /* True once the control entry is known to be committed. */
    bool committed;
    /* True if the engine's present state has been brought past the rejected entry without it. */
    bool skipped;
};

struct rguard_rejections
{
    /* The array has @n rejections, in the order of their control entries. */
    struct rguard_rejection *each;
    size_t n;
    /* The engine's present state was loaded, or kept from an earlier run, at this index. */
    uint64_t base;
};

/* Adds that the entry at @at rejects the one at @index, unless an earlier entry does. Those
 * rejections go whose control entry is before @first, where the log begins. Returns 0 or
 * -ENOMEM. */
int rguard__rejections_add(struct rguard_rejections *all, uint64_t index, uint64_t at,
                           uint64_t first);
/* Removes the rejections whose control entries are at the index @from or later. */
void rguard__rejections_truncate(struct rguard_rejections *all, uint64_t from);
/* Notes that the log is committed up to @index. */
void rguard__rejections_commit(struct rguard_rejections *all, uint64_t index);
/* Notes that the engine's state has been replaced by the one at @index. */
void rguard__rejections_loaded(struct rguard_rejections *all, uint64_t index);
/* Frees the list, and leaves it empty. */
void rguard__rejections_free(struct rguard_rejections *all);

/* Returns the rejection of the entry at @index, committed or not, or NULL. */
struct rguard_rejection *rguard__rejection_of(const struct rguard_rejections *all, uint64_t index);
/* Returns the first rejection whose entry is at or before @index and whose control entry is after
 * it, or NULL. A log that ends at @index has that entry, and lacks the decision about it. */
const struct rguard_rejection *rguard__rejection_across(const struct rguard_rejections *all,
                                                        uint64_t index);
/* Returns a committed rejection whose entry the engine's state contains, or NULL. That state is the
 * one after the entry at @index. */
const struct rguard_rejection *rguard__rejection_in_state(const struct rguard_rejections *all,
                                                          uint64_t index);

#endif
