/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_HOST_H
#define RGUARD_HOST_H

#include <raftguard/raftlog.h>

/* A multi-Raft host runs the replicas of many groups in one process (docs/guide/multi-raft.md).
 * They share its directory, its log, its address and its connections. Each group has its own
 * members, leader, engine and snapshots.
 *
 * A replica is put on a host by options.host and options.group, at any time, and is then used
 * and closed like any other. All members of a group are on hosts. Everything runs on the thread
 * of the host's loop. */

#ifdef __cplusplus
extern "C" {
#endif

typedef struct rguard_host rguard_host;

/* Each field means what it means in struct rguard_replica_options. The fields from @loop to
 * @ca_file apply to every replica on the host, so leave them out of the replicas' own options. */
struct rguard_host_options
{
    size_t size; /* The caller sets this to sizeof(struct rguard_host_options). */
    struct uv_loop_s *loop;
    const char *dir;
    uint64_t id; /* The node has this id in each of its groups. */
    const char *address, *announce, *bind;
    /* The election timeout and the heartbeat interval must be the same on all hosts. rguard-status
     * says so if they are not. */
    unsigned election_ms, heartbeat_ms;

    size_t max_entry_bytes;
    const char *wal_backend;
    size_t wal_segment_bytes;
    const char *key_file;
    const char *cert_file, *cert_key_file, *ca_file;

    /* A group takes a snapshot when its log has grown, since the last one, by this many bytes plus
     * half the size of its state. It keeps this many bytes of log in memory. 0 means 256 KiB. */
    size_t group_log_bytes;
    /* This callback gets the log messages that concern no single group. */
    void (*log)(void *user, int level, const char *line);
    void *log_user;

    /* If @watch is true, one watchdog process covers all groups. When the host's loop stalls for
     * @stall_ms, it tells the other hosts, so that the groups led here elect new leaders at
     * once. */
    bool watch;
    unsigned stall_ms;

    /* The host reads its shared log and the groups' snapshots at this rate, in search of corruption.
     * Of a group's own option only UINT64_MAX counts, which leaves its snapshots out. */
    uint64_t scrub_bytes_per_second;
    /* With RGUARD_REPAIR_OFF the host does not scrub, and refuses a corrupt shared log. That is
     * then also the setting of all its groups. */
    int repair;

    /* Leave this at 0, as in the options of a replica. */
    uint64_t defaults;
};

/* Opens a multi-Raft host's directory, verifies the log and binds the sockets. A corrupt log is
 * salvaged, and the groups that it has hurt repair themselves when they are started. The struct is
 * copied; its strings must outlive the host. On failure nothing is left open and @errmsg (may be
 * NULL) explains. */
RGUARD_API int rguard_host_open(const struct rguard_host_options *options, rguard_host **out,
                                char *errmsg, size_t errmsg_cap);

/* Starts to close the host. @cb, which may be NULL, runs from the loop when the host is gone.
 * Returns RGUARD_EBUSY if a replica is open or its close has not called back yet, and
 * RGUARD_ESTATE if the host is closing already. */
RGUARD_API int rguard_host_close(rguard_host *host, void (*cb)(void *user), void *user);

/* Returns the lowest group id above @after that the directory holds, open or not, or 0 if there
 * is none. */
RGUARD_API uint64_t rguard_host_next_group(const rguard_host *host, uint64_t after);

/* Removes this node's log, vote and snapshots of @group, durably. The group's other members see
 * that as a lost directory. Returns 0, RGUARD_EBUSY if the group is open, -ENOENT if there is no
 * such group, or another -errno. */
RGUARD_API int rguard_host_delete_group(rguard_host *host, uint64_t group);

/* The info holds a host's gauges and counters. */
struct rguard_host_info
{
    size_t size; /* The caller sets this to sizeof(struct rguard_host_info). */
    /* These count the open groups, and those among them that are quiesced ("resting"). Such a group
     * is idle and sends no heartbeats; the one between the hosts stands in for them. */
    uint64_t groups, resting;
    uint64_t hosts_connected; /* This many other hosts are connected. */
    /* These count the durable writes to the shared log since the open, and their bytes. */
    uint64_t log_syncs, log_bytes;
    /* This counts the received handover messages (datagrams in which another host says that it is
     * failing) that were ignored as malformed, forged or out of date. */
    uint64_t notices_ignored;
    /* This counts the stalls of the host's loop during which the watchdog has told the other hosts
     * to take over the leadership of its groups. */
    uint64_t stalls;
    /* The scrub has read the whole shared log this many times. */
    uint64_t scrub_rounds;
    /* The scrub has found this many corrupt extents in the shared log that are not repaired yet. */
    uint64_t log_damage;
};

/* Describes the host in the first @info->size bytes of @info. Returns -EINVAL if @info->size is
 * less than sizeof(size_t). */
RGUARD_API int rguard_host_info(const rguard_host *host, struct rguard_host_info *info);

#ifdef __cplusplus
}
#endif
#endif
