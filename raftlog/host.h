/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_HOST_H
#define RGUARD_HOST_H

#include <raftguard/raftlog.h>

/* A host carries the replicas of many groups in one process (docs/groups.md). They share its
 * directory, its log, its address and its connections. Each group has its own members, leader,
 * engine and snapshots.
 *
 * A replica is put on a host by options.host and options.group, at any time, and is then used and
 * closed like any other. All members of a group are on hosts. Everything runs on the thread of the
 * host's loop. */

#ifdef __cplusplus
extern "C" {
#endif

typedef struct rguard_host rguard_host;

/* A field means what it means in struct rguard_replica_options. Those from @loop to @ca_file hold
 * for every replica on the host: leave them out of its own options. */
struct rguard_host_options
{
    /* sizeof(struct rguard_host_options) */
    size_t size;
    struct uv_loop_s *loop;
    const char *dir;
    /* Of this node, in each of its groups. */
    uint64_t id;
    const char *address, *announce, *bind;
    /* The same on all hosts. */
    unsigned election_ms, heartbeat_ms;
    size_t max_entry_bytes;
    const char *wal_backend;
    size_t wal_segment_bytes;
    const char *key_file;
    const char *cert_file, *cert_key_file, *ca_file;

    /* A group takes a snapshot when its log has grown by this much and half of its state. Its log
     * is in memory, too. 0 = 256 KiB. */
    size_t group_log_bytes;
    /* For what concerns no single group. */
    void (*log)(void *user, int level, const char *line);
    void *log_user;

    /* One watcher for all groups. */
    bool watch;
    unsigned stall_ms;
};

/* Opens the directory, verifies the log and binds the sockets. The struct is copied; its strings
 * must outlive the host. On failure nothing is left open and @errmsg (may be NULL) explains. */
RGUARD_API int rguard_host_open(const struct rguard_host_options *options, rguard_host **out,
                                char *errmsg, size_t errmsg_cap);

/* @cb (may be NULL) runs from the loop when the host is gone. RGUARD_EBUSY: a replica is open, or
 * its close has not called back yet; RGUARD_ESTATE: it is closing already. */
RGUARD_API int rguard_host_close(rguard_host *host, void (*cb)(void *user), void *user);

/* The lowest group above @after that the directory has, open or not; 0: there is none. */
RGUARD_API uint64_t rguard_host_next_group(const rguard_host *host, uint64_t after);

/* Removes this node's log, vote and snapshots of @group, durably. To its other members that is a
 * lost directory. RGUARD_EBUSY: it is open; -ENOENT: there is no such group; -errno. */
RGUARD_API int rguard_host_delete_group(rguard_host *host, uint64_t group);

struct rguard_host_info
{
    size_t size;
    /* Open ones, and those of them that rest: the host's heartbeat stands for theirs. */
    uint64_t groups, resting;
    uint64_t hosts_connected;
    /* Durable writes to the log since the open, and their bytes. */
    uint64_t log_syncs, log_bytes;
    /* Datagrams that were malformed, forged or out of date. */
    uint64_t notices_ignored;
    /* Of the loop, for which the watcher has handed over. */
    uint64_t stalls;
};

/* Fills as much as @info->size says; -EINVAL when that is no size. */
RGUARD_API int rguard_host_info(const rguard_host *host, struct rguard_host_info *info);

#ifdef __cplusplus
}
#endif
#endif
