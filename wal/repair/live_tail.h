/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_REPAIR_LIVE_TAIL_H
#define RGUARD_WAL_REPAIR_LIVE_TAIL_H

/* A tail goes on where a live read (live_read.c) has ended, and reads each further batch once, while the owner keeps
 * writing. It holds no file between two calls, and judges no damage: it just finds no more batches then. The header is
 * not installed. */
#include "wal/log/commit_mark.h"

struct rguard_wal_tail;

/* An error from the sink ends the reading. */
struct rguard_wal_tail_sink
{
    void *user;
    /* The record's data is valid only during the call. */
    int (*append)(void *user, const struct rguard_wal_record *record);
    /* Reports that the records from @index on are removed. */
    int (*truncate)(void *user, uint64_t index);
};

/* Opens the tail of @view, which is a live read of @dir. Returns RGUARD_ENOTSUP for the log of a group. */
int rguard__wal_tail_open(const rguard_wal *view, const char *dir, struct rguard_wal_tail **out);
/* Sets *@mark to the commit mark on disk, and then gives @sink what has been written since the last call. Returns
 * -ESTALE if the log has been reset or replaced, or its member state has changed. */
int rguard__wal_tail_read(struct rguard_wal_tail *t, const struct rguard_wal_tail_sink *sink,
                          struct rguard_commit_mark *mark);
/* @t may be NULL. */
void rguard__wal_tail_close(struct rguard_wal_tail *t);

#endif
