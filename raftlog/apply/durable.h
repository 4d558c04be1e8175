/* SPDX-License-Identifier: Apache-2.0 */
/* These functions of durable.c deal with a state that this directory has not made: one that the
 * engine brings to its first start, or one that comes with a snapshot. apply.h has the others. All
 * but rguard__refuse_content() do nothing for an engine without durable(). */
#ifndef RGUARD_RAFTLOG_DURABLE_H
#define RGUARD_RAFTLOG_DURABLE_H

#include "raftlog/apply/apply.h"

/* A replica starts on a directory that has taken part in a cluster, or on an empty one. With an
 * empty one it may be about to found a cluster from the engine's state, or to put back a copy of that
 * state, which an interrupted start has left. */
enum rguard_start {
    RGUARD_START_AGAIN,
    RGUARD_START_FIRST,
    RGUARD_START_FROM_STATE,
    RGUARD_START_PUTS_BACK
};

/* These are the indexes and terms of a directory's snapshots. */
struct rguard_positions
{
    const struct rguard_mark *each;
    size_t n;
};

/* Asks the engine for its applied position. Returns RGUARD_EFOREIGN if its state belongs to another
 * data directory, or has content that the first start would destroy. A foreign position that one of the
 * directory's @snapshots may have brought along is no reason for that. */
int rguard__durable_start(struct rguard_apply *ap, enum rguard_start start,
                          struct rguard_positions snapshots, char *errmsg, size_t cap);
/* Tells whether no start on this directory has accepted a state of the engine yet. */
bool rguard__durable_is_new(const struct rguard_apply *ap);
/* Notes on disk that the state is now this directory's to keep or replace. */
void rguard__durable_accept(struct rguard_apply *ap);
/* Writes into @errmsg why a state with content is not emptied, and returns RGUARD_EFOREIGN. */
int rguard__refuse_content(const struct rguard_apply *ap, char *errmsg, size_t cap);
/* Makes the engine's present state this directory's, as of the entry @index of @term. */
int rguard__durable_adopt(struct rguard_apply *ap, uint64_t index, uint64_t term);
/* Has the engine commit last_applied as its applied position, unless it has. Call it before a
 * snapshot is taken, so that a position in the snapshot is that of the snapshot itself. Returns what
 * rguard__commit() does. */
int rguard__durable_before_snapshot(struct rguard_apply *ap);
/* Notes on disk that the state may bear another directory's position at @index and @term. Call it
 * before the snapshot with these is loaded. An error is logged and returned. */
int rguard__durable_expect(struct rguard_apply *ap, uint64_t index, uint64_t term);
/* Does the same for a position that no snapshot of this directory has in its name yet. */
int rguard__durable_expect_unnamed(struct rguard_apply *ap, uint64_t index, uint64_t term);
/* Notes on disk that a start may keep the state that was loaded from the snapshot at @index and @term, if the
 * engine's loads are durable. Call it once the replica has accepted that state, and stored the snapshot. */
void rguard__durable_loaded(struct rguard_apply *ap, uint64_t index, uint64_t term);

#endif
