/* SPDX-License-Identifier: Apache-2.0 */
/* This is the interface between a replica and its multi-Raft host. A group differs from a lone
 * replica in three ways. It lacks some behaviours (node/lone.h), which admit.c lists with their
 * reasons. It has other I/O functions for its log and its network. And it shares what the functions
 * here name. */
#ifndef RGUARD_RAFTLOG_ADMIT_H
#define RGUARD_RAFTLOG_ADMIT_H

#include "raftlog/node/node.h"

/* Registers group @o->group on @o->host. Overwrites the options in @o that the host decides, and
 * fills @env, the replica's replaceable I/O functions, so that it uses the host's log and
 * transport. env->release() undoes it. */
int rguard__host_admit(struct rguard_replica_options *o, struct rguard_env *env, char *errmsg,
                       size_t cap);

/* Has the host call @step when its scrub reaches this group, until that returns true. @step gets
 * the replica, and takes what it reads off *@budget. The size of the group's
 * snapshot is kept at @bytes. */
void rguard__group_scrubs_with(const struct rguard_node *node,
                               bool (*step)(void *user, size_t *budget), const uint64_t *bytes);
/* Does for a group what rguard__discard_log() does for a lone replica. */
int rguard__group_discard(struct rguard_node *node, bool all);

/* The replicas of one directory share this state for their bundles (replay/bundle.c). */
struct rguard_bundle_share
{
    /* This replica is writing a bundle, and the others wait for it. It is NULL if none is. */
    const struct rguard_bundles *writer;
    /* The logs and the next snapshots of all groups need this many bytes together. */
    uint64_t needs;
};

/* The functions below work for any replica, on a host or not. */

/* Returns what this replica shares with other groups for its bundles, or @own if it is on no host. */
struct rguard_bundle_share *rguard__shared_bundles(const struct rguard_node *node,
                                                   struct rguard_bundle_share *own);
/* Works as the channel's work(), but runs @work only after a call of the heap's @check_all that has
 * begun after this call. The groups of a host share those calls. */
int rguard__work_after_heap_check(const struct rguard_node *node, void (*check_all)(void),
                                  void (*work)(void *), void (*done)(void *), void *user);
/* Returns the data directory of the whole process, which is the host's if there is one. It is written
 * into @path, which has PATH_MAX bytes. */
const char *rguard__top_dir(const struct rguard_node *node, char *path);
/* Returns the data directory that the program has named, which the replay of a bundle does not open. */
const char *rguard__given_dir(const struct rguard_node *node);
/* Prepares the quarantine of a re-sync. A lone replica moves its files there later, and needs nothing. A
 * group copies its part of the shared log into a new folder, for rguard__group_discard(). */
int rguard__quarantine_prepare(const struct rguard_node *node);
/* Returns where this replica's host notes that it is founded, or NULL if it is on no host. A group may set
 * that, and the host then stores it. */
bool *rguard__host_is_founded(const struct rguard_node *node);
/* Returns true once for each host, and always for a replica without one. */
bool rguard__is_first_to_wait(const struct rguard_node *node);
/* Calls @check with each started replica on this one's host, and returns the first error, or 0. */
int rguard__check_groups(const struct rguard_node *node,
                         int (*check)(void *replica, char *errmsg, size_t cap), char *errmsg,
                         size_t cap);
/* Returns the key or the certificates of this replica, which are its host's if it has one. */
struct rguard_tls_files rguard__tls_files(const struct rguard_node *node);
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
