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

/* The name of the file that holds a floor. */
#define RGUARD_FLOOR_FILE "owed"
/* The name of the reminder that the last writes before a crash may be missing. */
#define RGUARD_REMINDER_TORN "torn"
/* The index in that name after a crash that has left no sign of a loss. Any other is greater. */
#define RGUARD_NO_SIGN_OF_LOSS 1u

struct rguard_node;

/* The term and the index of a log's last entry. */
struct rguard_log_end
{
    uint64_t term, index;
};

struct rguard_vote_floor
{
    struct rguard_log_end end; /* Its index is 0 if the directory notes no floor. */
    bool in_file;              /* The file holds the floor. */
    bool file_may_exist;       /* Also true if the file is outdated, or writing it has failed. */
    bool is_tied;              /* The file names the loss that it was written for. */
    bool is_precaution;        /* The only reason is a crash, which has left no sign of a loss. */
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
/* Applies rule 1, durably. Call it before any entry is given up. */
int rguard__floor_raise(struct rguard_node *node);
/* Deletes the noted floor, so that rule 5 holds while node->member.returning is set. */
int rguard__floor_forget(struct rguard_node *node);
/* Replaces the floor of rule 5 by the end of the term, for a node that has kept term and vote. */
int rguard__floor_bound_by_term(struct rguard_node *node);
/* Ends the floor durably, and clears node->member.returning. Call it before the node acknowledges
 * an entry beyond the floor, because a floor that came back would promise too little. */
int rguard__floor_lift(struct rguard_node *node);

bool rguard__has_floor(const struct rguard_node *node);
/* Tells whether rule 5 holds for this node. */
bool rguard__floor_is_unknown(const struct rguard_node *node);
bool rguard__floor_is_reached(const struct rguard_node *node, struct rguard_log_end end);

/* These three apply rules 2, 3 and 5. */
bool rguard__may_vote_for(const struct rguard_node *node, struct rguard_log_end candidate);
bool rguard__may_stand(const struct rguard_node *node);
bool rguard__counts_for_commit(const struct rguard_node *node);

#endif
