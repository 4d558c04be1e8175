/* SPDX-License-Identifier: Apache-2.0 */
/* The vote floor: the one rule for who may vote after a loss of data. Logs compare as in Raft
 * 5.4.1, by the term and then the index of their last entry.
 *
 *  1. A node that gives up entries, or may have lost some, first notes where its log ended. That is
 *     its floor. If the end is not known, the floor is the end of the node's term.
 *  2. It votes only for a log that reaches the floor.
 *  3. It stands for election only when its own log reaches the floor, and then has no floor.
 *  4. The floor sinks to the end of a log that holds whatever the node has helped to commit: that
 *     of a leader of its term or a later one, or the longest among all other voters.
 *  5. A node that has also lost its term and vote has a floor that no log reaches, and counts for
 *     no commit. That ends when the others have committed an entry that announces its return.
 *
 * So every leader has every committed entry. tests/model/vote_floor.pml checks that, and shows that
 * each rule is needed. protocol/vote_floor.c has the messages for rules 4 and 5. */
#ifndef RGUARD_RAFTLOG_VOTE_FLOOR_H
#define RGUARD_RAFTLOG_VOTE_FLOOR_H

#include <stdbool.h>
#include <stdint.h>

/* The marker has this index after a crash that left no sign of a loss. Otherwise its index is
 * greater. */
#define RGUARD_NO_SIGN_OF_LOSS 1u

struct rguard_node;

/* A log's end is the term and the index of its last entry. */
struct rguard_log_end
{
    uint64_t term, index;
};

/* This is a node's vote floor, and what is known about the file that stores it. */
struct rguard_vote_floor
{
    struct rguard_log_end end; /* This is the floor. Its index is 0 if the directory notes none. */
    bool in_file;              /* True if the file holds the floor. */
    /* Unlike in_file, this is also true of an outdated file or a failed write. */
    bool file_may_exist;
    bool is_tied; /* True if the file names the loss that it was written for. */
    /* True if the floor's only reason is a crash that left no sign of a loss. */
    bool is_precaution;
};

/* Tells whether a log that ends at @end is at least as up to date as one that ends at @other. */
bool rguard__log_reaches(struct rguard_log_end end, struct rguard_log_end other);
/* Returns where the node's log on disk ends. The term is 0 if damage hides it. */
struct rguard_log_end rguard__log_end(const struct rguard_node *node);

/* Reads the floor from the directory. The log and node->member must have been loaded. */
int rguard__floor_load(struct rguard_node *node);
/* Ties a loaded floor to node->member.returning, or drops it if nothing was given up after all.
 * Then a later cut by a tool or an older release cannot inherit a floor that is too low. */
int rguard__floor_tie(struct rguard_node *node);
/* Notes the end of the log as the floor, durably (rule 1). Call it before any entry is given up. */
int rguard__floor_raise(struct rguard_node *node);
/* Deletes the noted floor. While node->member.returning is set, the node then has the floor that
 * no log reaches (rule 5). */
int rguard__floor_forget(struct rguard_node *node);
/* Replaces the floor that no log reaches by the end of the term, for a node that has kept its
 * term and vote. */
int rguard__floor_bound_by_term(struct rguard_node *node);
/* Ends the floor durably, and clears node->member.returning. Call it before the node acknowledges
 * an entry beyond the floor, because a floor that came back would promise too little. */
int rguard__floor_lift(struct rguard_node *node);

/* Tells whether a vote floor, known or unknown, restricts this node. */
bool rguard__has_floor(const struct rguard_node *node);
/* Tells whether the node has lost data and does not know how much, so that no log reaches its
 * floor (rule 5). */
bool rguard__floor_is_unknown(const struct rguard_node *node);
/* Tells whether a log that ends at @end reaches this node's floor. */
bool rguard__floor_is_reached(const struct rguard_node *node, struct rguard_log_end end);

/* Tells whether the floor allows a vote for a log that ends at @candidate (rule 2). */
bool rguard__may_vote_for(const struct rguard_node *node, struct rguard_log_end candidate);
/* Tells whether the node may stand for election, which it may only without a floor (rule 3). */
bool rguard__floor_allows_campaign(const struct rguard_node *node);
/* Tells whether this node's acknowledgements may count towards a commit (rule 5). */
bool rguard__counts_for_commit(const struct rguard_node *node);

#endif
