/* SPDX-License-Identifier: Apache-2.0 */
/* Snapshot files one by one, for this room. Any thread. */
#ifndef RGUARD_RAFTLOG_STORAGE_SNAPSHOT_H
#define RGUARD_RAFTLOG_STORAGE_SNAPSHOT_H

#include "raftlog/storage/storage.h"

#define MAX_FILES 64

struct found
{
    uint64_t index, term;
    uint64_t cluster; /* that it names, once it has been read */
};

struct listing
{
    struct found files[MAX_FILES];
    int n;
};

void rguard__snapshot_name(char name[64], uint64_t index, uint64_t term);
/* Newest first. */
int rguard__snapshots_list(struct rguard_disk *d, struct listing *l);
/* @whole: with the data verified. @out may be NULL. */
int rguard__snapshot_read(struct rguard_disk *d, struct found *f,
                          const struct rguard_wal_member *own, bool whole,
                          struct raft_snapshot **out);

#endif
