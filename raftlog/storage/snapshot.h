/* SPDX-License-Identifier: Apache-2.0 */
/* Lists and verifies single snapshot files, for storage/ and for code that manages such files
 * itself. These functions may run on any thread. */
#ifndef RGUARD_RAFTLOG_STORAGE_SNAPSHOT_H
#define RGUARD_RAFTLOG_STORAGE_SNAPSHOT_H

#include "raftlog/storage/storage.h"

#define MAX_FILES 64 /* A listing holds at most this many snapshots. */

/* This is one snapshot file, as its name describes it. */
struct found
{
    uint64_t index, term;
    /* This is the cluster id in the file's header. It is 0 until the file has been read. */
    uint64_t cluster;
};

/* A listing holds the snapshot files of a directory. */
struct listing
{
    struct found files[MAX_FILES];
    int n;
    bool has_links; /* True if the directory has linked files too. */
};

/* Writes the file name of the snapshot at @index and @term into @name. */
void rguard__snapshot_name(char name[64], uint64_t index, uint64_t term);
/* Lists the snapshot files of @d, newest first, without reading them. */
int rguard__snapshots_list(struct rguard_disk *d, struct listing *l);
/* Takes the snapshots that are being read out of @l, if the directory has linked files. A reader
 * opens those one by one, so it could not finish a snapshot that is removed. */
void rguard__leave_out_pinned(struct rguard_disk *d, struct listing *l);
/* Verifies snapshot @f, with all its data if @with_data is set, and describes it in *@out unless
 * @out is NULL. Returns RGUARD_EFOREIGN if it belongs to another cluster than the one in @own, this
 * node's membership record. */
int rguard__snapshot_read(struct rguard_disk *d, struct found *f,
                          const struct rguard_wal_member *own, bool with_data,
                          struct raft_snapshot **out);

#endif
