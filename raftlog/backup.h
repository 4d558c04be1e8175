/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_BACKUP_H
#define RGUARD_BACKUP_H

#include <raftguard/raftlog.h>

/* Backups, and other work on a node's directory that needs neither replica nor engine
 * (docs/backup.md). These functions block: call them from any thread or process, but not from the
 * loop of a replica. After an error @errmsg explains. It may be NULL, and so may @info. */

#ifdef __cplusplus
extern "C" {
#endif

struct rguard_backup_info
{
    /* sizeof(struct rguard_backup_info) */
    size_t size;
    /* Where it was taken; after a restore, what has been made. */
    uint64_t cluster, node;
    /* Seconds since 1970. */
    uint64_t taken_at;
    /* It has the state at this entry, or 0, and the entries from there to the last. */
    uint64_t snapshot_index, snapshot_term, snapshot_bytes;
    uint64_t last_index, last_term;
};

/* Writes what the node of @dir, running or not, has on its disk into the new @file, mode 0600. The
 * file gets its name when it is durable and has been read back. The node is not held up. Takes a
 * descriptor for each segment, and memory for four segments.
 *   -EEXIST           @file is there
 *   RGUARD_EREFUSED   the node is a learner, or has no entries
 *   as of rguard_wal_open(), for a directory that is damaged */
RGUARD_API int rguard_backup_save(const char *dir, const char *file,
                                  struct rguard_backup_info *info, char *errmsg, size_t errmsg_cap);

/* Reads all of @file.
 *   RGUARD_EFOREIGN, RGUARD_EUNSUPPORTED   no backup; one of a later release
 *   RGUARD_ECHECKSUM                       damaged, or cut short */
RGUARD_API int rguard_backup_check(const char *file, struct rguard_backup_info *info, char *errmsg,
                                   size_t errmsg_cap);

struct rguard_restore
{
    /* sizeof(struct rguard_restore) */
    size_t size;
    /* Empty or missing. */
    const char *dir;
    uint64_t id;
    /* All members of the new cluster, in any order; they vote. */
    const struct rguard_peer *peers;
    size_t n_peers;
    /* 0 for the member with the lowest id, for which a new one is drawn; for the others the
     * info.cluster of that call. Never twice for one member: it would forget its votes. */
    uint64_t cluster;
};

/* Makes the directory of one member of a new cluster. No node starts on it until it is complete.
 *   -ENOTEMPTY, -EINVAL
 *   RGUARD_EREFUSED   @to->cluster was drawn for another backup, or other peers
 *   as of rguard_backup_check(), before anything is written */
RGUARD_API int rguard_backup_restore(const char *file, const struct rguard_restore *to,
                                     struct rguard_backup_info *info, char *errmsg,
                                     size_t errmsg_cap);

/* For each directory of a cluster that is down, when all addresses change: @peers has every member
 * with its new address. The node goes by them until a leader has put them into the log. It may be
 * repeated. @errmsg does not name the directory.
 *   RGUARD_ELOCKED    the node is running
 *   -EINVAL           a member is missing, or an address is none, or there twice
 *   RGUARD_EREFUSED   it is no member of a cluster that has an id */
RGUARD_API int rguard_readdress(const char *dir, const struct rguard_peer *peers, size_t n_peers,
                                char *errmsg, size_t errmsg_cap);

#ifdef __cplusplus
}
#endif
#endif
