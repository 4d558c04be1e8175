/* SPDX-License-Identifier: Apache-2.0 */
/* archive_add.c decides what an archive gets, and archive_write.c writes its files.
 *
 * Invariant: a file gets its name only once it is durable and has been read back, and a snapshot only after the files
 * that it links. */
#ifndef RGUARD_RAFTLOG_ARCHIVE_WRITE_H
#define RGUARD_RAFTLOG_ARCHIVE_WRITE_H

#include "raftlog/storage/archive.h"
#include "raftlog/storage/backup_source.h"

struct rguard_archive_writer
{
    struct rguard_archive *archive; /* Its field `why` explains an error. */
    const struct rguard_source *from;
    uint64_t taken_at; /* The files get this date. */
    uint64_t reserve;  /* So many bytes must stay free. */
    bool follows;      /* True in a run that goes on. */
};

/* Fails before the node would, if the archive is to grow by @bytes. */
int rguard__archive_check_space(const struct rguard_archive_writer *w, uint64_t bytes);
/* Writes the entries that follow @after, up to @last, as a piece or as the tail. */
int rguard__archive_write_log(const struct rguard_archive_writer *w, enum rguard_archive_kind kind,
                              struct rguard_log_end after, uint64_t last);
/* Writes the snapshot of @offer, and those of its linked files that the archive lacks. */
int rguard__archive_write_snapshot(const struct rguard_archive_writer *w,
                                   const struct rguard_offer *offer);

#endif
