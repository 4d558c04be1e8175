/* SPDX-License-Identifier: Apache-2.0 */
/* Each behaviour that the groups of a multi-Raft host lack (multiraft/admit.c) has a name here, and the
 * code asks rguard__host_allows() for it. A lone replica has them all, so read such a call as true. */
#ifndef RGUARD_RAFTLOG_NODE_LONE_H
#define RGUARD_RAFTLOG_NODE_LONE_H

#include <raftguard/raftlog.h>

struct rguard_node;

/* A lone replica has all these behaviours. A host takes them from its groups. */
enum rguard_lone_behaviour {
    /* The signal handler of a memory fault sends the handover message. */
    RGUARD_HANDS_OVER_IN_HANDLER,
    /* A leader in a long apply asks its followers to wait. */
    RGUARD_SENDS_KEEPALIVES,
    /* A candidate asks for votes while it still writes its own. */
    RGUARD_ASKS_BEFORE_OWN_VOTE,
    /* A leader sends a heartbeat to a peer that has just connected. */
    RGUARD_HEARTBEAT_ON_CONNECT,
    /* The replica counts every fault of its process, and not only those in its own applies. */
    RGUARD_COUNTS_ALL_FAULTS,
    /* A start by an operator tries again an entry that was given up, also without a clean close. */
    RGUARD_RETRIES_AT_START,
    /* A replica ends its process to repeat a rebuild that has not cured a dispute or a divergence. */
    RGUARD_RESTARTS_TO_REBUILD_AGAIN,
    /* A replica ends its process if its engine still lacks space on a disk with room. */
    RGUARD_RESTARTS_FOR_SPACE,
    /* A blocked replica may try its entry again. */
    RGUARD_RETRIES_BLOCK,
    /* A replica that has started ends its process for a re-sync. */
    RGUARD_RESYNCS_WHILE_RUNNING,
    /* A replica's tick scrubs its log and its snapshots. */
    RGUARD_SCRUBS_ITSELF,
    /* A start leaves the data of old entries on the disk. */
    RGUARD_LEAVES_LOG_ON_DISK,
    /* A voter logs that it has seen the leader's process end. */
    RGUARD_LOGS_LEADERS_END,
    /* The status notes a slow disk and a slow network. */
    RGUARD_NOTES_SLOWNESS,
    /* A slow snapshot holds up only its own replica, so the voters can take turns. */
    RGUARD_PAUSES_ALONE,
    /* The padding in the log's writes belongs to this replica, so it can be counted. */
    RGUARD_OWNS_PADDING,
    /* A few messages at each tick cost little, so digests are compared that often. */
    RGUARD_COMPARES_AT_EACH_TICK,

    RGUARD_LONE_BEHAVIOURS
};

/* The set rguard_env.lacks has this bit for the lone behaviour @what. */
#define RGUARD_LONE_BIT(what) (UINT64_C(1) << (what))
static_assert(RGUARD_LONE_BEHAVIOURS <= 64, "a set of lone behaviours fits into uint64_t");

/* Returns true unless a host has taken the behaviour @what from @node. */
bool rguard__host_allows(const struct rguard_node *node, enum rguard_lone_behaviour what);

#endif
