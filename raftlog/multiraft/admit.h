/* SPDX-License-Identifier: Apache-2.0 */
/* The interface between a replica and its multi-Raft host. replica/ knows nothing else of hosts. */
#ifndef RGUARD_RAFTLOG_ADMIT_H
#define RGUARD_RAFTLOG_ADMIT_H

#include "raftlog/node/node.h"

/* Registers group @o->group on @o->host. Overwrites the options in @o that the host decides, and
 * fills @seams, the replica's replaceable I/O functions, so that it uses the host's log and
 * transport. seams->release() undoes it. */
int rguard__host_admit(struct rguard_replica_options *o, struct rguard_seams *seams, char *errmsg,
                       size_t cap);

/* Has the host call @step when its scrub reaches this group, until that returns true. @step gets
 * the user of the channel's events, and takes what it reads off *@budget. The size of the group's
 * snapshot is kept at @bytes. */
void rguard__group_scrubs_with(const struct rguard_node *node,
                               bool (*step)(void *user, size_t *budget), const uint64_t *bytes);
/* Copies the group's log into a new quarantine folder, for rguard__group_discard(). */
int rguard__group_quarantine(const struct rguard_node *node);
/* Does for a group what rguard__discard_log() does for a lone replica. */
int rguard__group_discard(struct rguard_node *node, bool all);

/* The replicas of one directory share this state for their bundles (replica/recovery/bundle.c). */
struct rguard_bundle_share
{
    /* This replica is writing a bundle, and the others wait for it. It is NULL if none is. */
    const rguard_replica *writer;
    /* The logs and the next snapshots of all groups need this many bytes together. */
    uint64_t needs;
};

/* Returns what the groups of @h share for their bundles. */
struct rguard_bundle_share *rguard__host_bundles(struct rguard_host *h);
/* Returns the directory that the program has named for @h, which a replay does not open. */
const char *rguard__host_given_dir(const struct rguard_host *h);

/* The functions below work for any replica, on a host or not. */

/* Tells whether no other group is open on this replica's host. What concerns the whole process is
 * logged only then. */
bool rguard__is_first_group(const struct rguard_node *node);
/* Hands over all groups of this replica's host, if it has one, because the process is about to end. */
void rguard__host_ending(const struct rguard_node *node);
/* Calls @visit with each other open replica on this one's host. It must not open or close one. */
void rguard__each_other_group(const struct rguard_node *node, void (*visit)(void *replica));
/* Tells whether this replica may start to send a snapshot to @peer. A transfer takes memory and
 * descriptors at both ends, so only a few groups of a host send one to the same peer at a time. */
bool rguard__may_send_snapshot(const struct rguard_node *node, uint64_t peer);
/* Counts a snapshot transfer to @peer as begun if @begins is true, and otherwise as ended. */
void rguard__count_snapshot_send(const struct rguard_node *node, uint64_t peer, bool begins);

#endif
