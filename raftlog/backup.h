/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_BACKUP_H
#define RGUARD_BACKUP_H

#include <raftguard/raftlog.h>

/* These functions take and restore backups, and do other work on a node's directory that needs
 * neither replica nor engine (docs/operate/backup.md). They block: call them from any thread or
 * process, but not from the loop of a replica. After an error @errmsg explains. It may be NULL,
 * and so may @info. */

#ifdef __cplusplus
extern "C" {
#endif

/* The info describes a backup file. */
struct rguard_backup_info
{
    size_t size; /* The caller sets this to sizeof(struct rguard_backup_info). */
    /* These ids name the cluster and the node that the backup was taken from. After a restore
     * they name the new cluster and member. */
    uint64_t cluster, node;
    /* The node was last in contact with a quorum at this time, in seconds since 1970. */
    uint64_t taken_at;
    /* The backup holds a snapshot of the state at this index and term, whose data has this many
     * bytes. All three are 0 if it has no snapshot. */
    uint64_t snapshot_index, snapshot_term, snapshot_bytes;
    /* The backup holds the entries after the snapshot, up to and including the one of this index
     * and term. */
    uint64_t last_index, last_term;
    /* rguard_backup_save() has found the node's newest snapshot, at this index, corrupt, and has
     * taken an older one and more entries instead. Otherwise this is 0. */
    uint64_t damaged_snapshot;
};

/* Writes what the node of @dir, running or not, has on its disk into the new @file, mode 0600.
 * The file gets its name once it is durable and has been read back. The node is not held up. The
 * call needs a descriptor for each log segment, and memory for four segments. It returns 0, or:
 *   -EEXIST           @file exists
 *   RGUARD_EREFUSED   the node has no entries, or has lost data and not yet got it back
 *                     (a recovering member, shown as "learner"), or is a program for raft_uv
 *   -ENODATA          @file is written and @info is set, but the node runs without a quorum,
 *                     for which the call waits 3 s, or no peer has confirmed its snapshot
 *   -ESTALE           the node has removed a snapshot of linked files while it was being read,
 *                     because its disk was full or its state was replaced; call again
 *   an error of rguard_wal_open(), if the directory is corrupt */
RGUARD_API int rguard_backup_save(const char *dir, const char *file,
                                  struct rguard_backup_info *info, char *errmsg, size_t errmsg_cap);

/* Works as rguard_backup_save(), but begins as early as the node's log allows. That is at its older
 * snapshot, or at the first entry. So a restore can stop at an earlier entry. */
RGUARD_API int rguard_backup_save_oldest(const char *dir, const char *file,
                                         struct rguard_backup_info *info, char *errmsg,
                                         size_t errmsg_cap);

/* Reads all of the backup @file and verifies it. Here and for a restore, @file may be the folder of
 * an archive, of which only the files that a restore needs are read. It returns 0, or:
 *   RGUARD_EFOREIGN       the file is not a backup
 *   RGUARD_EUNSUPPORTED   a later release wrote it
 *   RGUARD_ECHECKSUM      it is corrupt or cut short */
RGUARD_API int rguard_backup_check(const char *file, struct rguard_backup_info *info, char *errmsg,
                                   size_t errmsg_cap);

/* These options say which member of which new cluster a restore makes. */
struct rguard_restore
{
    size_t size;     /* The caller sets this to sizeof(struct rguard_restore). */
    const char *dir; /* The member's directory must be empty or missing. */
    uint64_t id;     /* This is the member's id, which must be among @peers. */
    /* These are all members of the new cluster, in any order. All become voters. */
    const struct rguard_peer *peers;
    size_t n_peers;
    /* Pass 0 for the member with the lowest id: that call draws a new cluster id. For the other
     * members pass the info.cluster that it returned. Once a member has run, do not restore it
     * again with the same cluster id, because it would forget its votes. */
    uint64_t cluster;
    /* The commands after this index are left out; 0 keeps all. It must lie between the backup's
     * snapshot_index and last_index, and be the same for all members. A command that was rejected
     * later stays rejected. The restore's info.last_index is then that of the rejection. */
    uint64_t last_index;
};

/* Makes the directory of one member of a new cluster from the backup @file. No node starts on
 * the directory until it is complete. It returns 0, or:
 *   -ENOTEMPTY        @to->dir has files
 *   -EINVAL           a field of @to is wrong
 *   -ERANGE           the backup does not allow @to->last_index
 *   RGUARD_EREFUSED   @to->cluster was drawn for another backup, other peers or another last index
 *   an error of rguard_backup_check(), before anything is written */
RGUARD_API int rguard_backup_restore(const char *file, const struct rguard_restore *to,
                                     struct rguard_backup_info *info, char *errmsg,
                                     size_t errmsg_cap);

/* Stores new addresses for all members in @dir. When all addresses change at once, stop the
 * cluster and call this for each directory. @peers lists every member with its new address. The
 * node uses the list until a leader has put it into the log. The call may be repeated. @errmsg
 * does not name the directory. It returns 0, or:
 *   RGUARD_ELOCKED    the node is running
 *   -EINVAL           a member is missing, or an address is malformed or listed twice
 *   RGUARD_EREFUSED   the node is not a member of a cluster that has an id */
RGUARD_API int rguard_readdress(const char *dir, const struct rguard_peer *peers, size_t n_peers,
                                char *errmsg, size_t errmsg_cap);

#ifdef __cplusplus
}
#endif
#endif
