/* SPDX-License-Identifier: Apache-2.0 */
/* A backup file, written and read from front to back. */
#ifndef RGUARD_RAFTLOG_BACKUP_FILE_H
#define RGUARD_RAFTLOG_BACKUP_FILE_H

#include "raftlog/storage/snapshot.h"

#include <raftguard/backup.h>

#include <stdio.h>

#define RGUARD_BACKUP_MAX_ENTRY (256u << 20) /* the most that a log takes */

struct rguard_backup
{
    FILE *file;
    uint64_t left; /* bytes that have not been read */
    uint32_t crc;  /* of the pieces so far */
    struct rguard_backup_info info;
    struct rguard_form form; /* of the state */
};

/* b->info and the @state that it tells of; then each entry. */
int rguard__backup_put_head(struct rguard_backup *b, rguard_stream *state);
int rguard__backup_put_entry(struct rguard_backup *b, const struct rguard_wal_record *entry);

/* Gets what has been verified, for the time of the call. An error ends the reading. */
struct rguard_backup_sink
{
    void *user;
    int (*state)(void *user, const struct raft_buffer *piece);
    int (*entry)(void *user, const struct rguard_wal_record *entry);
};

/* All of b->file, which has b->left bytes. @sink may be NULL. */
int rguard__backup_read(struct rguard_backup *b, const struct rguard_backup_sink *sink);
/* The same by name; it fills @b. */
int rguard__backup_read_file(struct rguard_backup *b, const char *path,
                             const struct rguard_backup_sink *sink, char *errmsg, size_t cap);
/* As much as the caller has room for. */
void rguard__backup_tell(struct rguard_backup_info info, struct rguard_backup_info *out);
/* Makes the name of @path durable. */
int rguard__sync_name(const char *path);

#endif
