/* SPDX-License-Identifier: Apache-2.0 */
/* A piece of an archive's log grows round by round (backup_file.c), under one of these names:
 *
 *     log-AFTER-open.part-*  ---> log-AFTER-open  --->  log-AFTER-LAST
 *     no reader sees it      \-------------------------/
 *
 * Invariant: in an open piece, each round is durable before the next is written, and before the head names it. The head
 * lies in one sector, and has the same length whatever it says. */
#ifndef RGUARD_RAFTLOG_ARCHIVE_GROW_H
#define RGUARD_RAFTLOG_ARCHIVE_GROW_H

#include "raftlog/storage/archive_write.h"

/* A zeroed one has no file. */
struct rguard_growing
{
    FILE *stream;
    char path[PATH_MAX];
    bool is_hidden;
    struct rguard_archive_file file; /* This describes the rounds that are complete. */
};

/* Appends the @round with its @entries to @g, which is begun if it has no file. The entry before them has the @term.
 * A new piece is hidden. */
int rguard__growing_add(struct rguard_growing *g, const struct rguard_archive_writer *w,
                        const struct rguard_round *round, uint64_t term,
                        const struct rguard_wal_record *entries);
/* Makes @g an open piece, unless it is one or has no file. No piece may begin at the same entry. */
int rguard__growing_show(struct rguard_growing *g, struct rguard_archive *a);
/* Makes @g a complete piece if it has a file, and closes it even after an error. */
int rguard__growing_complete(struct rguard_growing *g, struct rguard_archive *a);
/* Closes @g. A hidden piece is removed, and an open one stays as it is. */
void rguard__growing_close(struct rguard_growing *g);
/* Completes the open pieces that a run has left in @a. Load the archive again afterwards. */
int rguard__archive_complete_open(struct rguard_archive *a);

#endif
