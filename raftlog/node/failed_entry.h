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
 * A state that is loaded at an index from 17 to 19 counts as having the command, unless its snapshot
 * says that it obeys the rejections up to 20. Only a
 * blocked replica takes one, for a peer that waits. A database says the same in its applied position
 * (apply/durable.c). */
#ifndef RGUARD_RAFTLOG_UTIL_FAILED_ENTRY_H
#define RGUARD_RAFTLOG_UTIL_FAILED_ENTRY_H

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
    /* That state obeyed the rejections whose control entries are at this index or before. */
    uint64_t obeyed;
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
/* Returns the highest index after @index with a rejection that the engine's state obeys, or 0. That
 * state is the one after the entry at @index, and must contain no rejected entry. */
uint64_t rguard__rejections_obeyed(const struct rguard_rejections *all, uint64_t index);
/* Returns true if the engine's state had already skipped the entry of @r when it was loaded or kept. */
bool rguard__rejection_was_obeyed(const struct rguard_rejections *all,
                                  const struct rguard_rejection *r);
/* Returns a committed rejection whose entry the engine's state contains, or NULL. That state is the
 * one after the entry at @index. */
const struct rguard_rejection *rguard__rejection_in_state(const struct rguard_rejections *all,
                                                          uint64_t index);

#endif
