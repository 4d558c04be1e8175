/* SPDX-License-Identifier: Apache-2.0 */
/* A backup file is written and read from front to back. backup.c shows the format. */
#ifndef RGUARD_RAFTLOG_BACKUP_FILE_H
#define RGUARD_RAFTLOG_BACKUP_FILE_H

#include "raftlog/storage/snapshot.h"

#include <raftguard/backup.h>

#include <stdio.h>

#define RGUARD_BACKUP_MAX_ENTRY (256u << 20) /* No log takes a larger entry. */

/* This is a backup file that is being written or read. */
struct rguard_backup
{
    FILE *file;
    uint64_t left; /* This many bytes have not been read yet. */
    /* This is the running CRC32C of the file's content so far, without the checksums stored in
     * it. */
    uint32_t crc;
    struct rguard_backup_info info;
    struct rguard_form form; /* This is the layout of the snapshot's data. */
};

/* Writes b->info, and then the snapshot's data, which it reads from @state. */
int rguard__backup_put_head(struct rguard_backup *b, rguard_stream *state);
/* Writes one log entry to the backup. Call it after rguard__backup_put_head(), for each entry in
 * order. */
int rguard__backup_put_entry(struct rguard_backup *b, const struct rguard_wal_record *entry);

/* A sink receives the content of a backup as it is read and verified: the snapshot's data piece by
 * piece, then each log entry. The data is valid only during the call. An error from the sink ends
 * the reading. */
struct rguard_backup_sink
{
    void *user;
    int (*state)(void *user, const struct raft_buffer *piece);
    int (*entry)(void *user, const struct rguard_wal_record *entry);
};

/* Reads and verifies all of b->file, which has b->left bytes. @sink may be NULL. */
int rguard__backup_read(struct rguard_backup *b, const struct rguard_backup_sink *sink);
/* Opens @path, reads it like rguard__backup_read(), and fills @b. */
int rguard__backup_read_file(struct rguard_backup *b, const char *path,
                             const struct rguard_backup_sink *sink, char *errmsg, size_t cap);
/* Copies as much of @info into @out as out->size allows. @out may be NULL. */
void rguard__backup_copy_info(struct rguard_backup_info info, struct rguard_backup_info *out);
/* Makes the name of @path durable, by syncing the directory that holds it. */
int rguard__sync_name(const char *path);

#endif
