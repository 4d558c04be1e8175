/* SPDX-License-Identifier: Apache-2.0 */
/* The digest of another build is no evidence against a replica. That build may lack a fix, or this one may
 * have a regression, and no node can tell which. So a replica that only other builds contradict gives up
 * nothing, provided that a rebuild gives it the same result again. It stays on probation, where it stores
 * entries and votes, until a majority has its digest.
 *
 * For example, a fix changes the result of entry 17, and node 1 gets it first. Nodes 2 and 3 outvote it. It
 * rebuilds its state, gets the same digest, and waits. When node 2 has the fix, node 1 goes on, and node 3 waits.
 * If node 2 keeps a database or a snapshot with the old result, node 1 waits on.
 *
 * The same holds if the majority may consist of one state and its copies (snapshot/unconfirmed.c).
 *
 * Invariant: while divergence.other_build is set, the replica's state reaches no client and no peer. */
#ifndef RGUARD_RAFTLOG_REPLICA_OTHER_BUILD_H
#define RGUARD_RAFTLOG_REPLICA_OTHER_BUILD_H

#include "raftlog/node/node.h"

enum rguard_repetition {
    /* The result has come again, or cannot be computed again. The replica waits for a majority. */
    RGUARD_RESULT_STANDS,
    /* The result has been computed only once. The replica rebuilds its state. */
    RGUARD_RESULT_IS_NEW,
    /* The rebuilds disagree, so the replica is at fault whatever its peers run. */
    RGUARD_RESULT_VARIES
};

/* This build has computed @count different results for the entry at which it has diverged. The last one
 * has the checksum @last. */
struct rguard_own_results
{
    unsigned count;
    uint32_t last;
};

/* Judges the checksum @result of the present state at that entry, after the @earlier ones. It is 0 if the state
 * comes from a later snapshot. This does no I/O. */
enum rguard_repetition rguard__own_result_judge(struct rguard_own_results earlier, uint32_t result);

/* Takes over that other builds have contradicted this one in an earlier run. */
void rguard__other_build_load(struct rguard_node *node);
/* Judges the digest @own, which other builds contradict, and keeps it in a marker unless it has come before. Its
 * index is 0 if the state has not passed through the entry at which it has diverged. */
enum rguard_repetition rguard__own_result_add(struct rguard_node *node,
                                              struct rguard_digest_at own);
/* Forgets the results, and that other builds have contradicted them. */
void rguard__other_build_forget(struct rguard_node *node);

#endif
