/* SPDX-License-Identifier: Apache-2.0 */
/* The vote floor: the one rule for who may vote after a loss of data. Logs compare as in Raft
 * 5.4.1, by the term and then the index of their last entry.
 *
 *  1. A node that gives up entries, or may have lost some, first notes where its log ended. That is
 *     its floor. If the end is not known, the floor is the end of the node's term.
 *  2. It votes only for a log that reaches the floor.
 *  3. It stands for election only when its own log reaches the floor, and then has no floor.
 *  4. The floor sinks to the end of a log that holds whatever the node has helped to commit: that
 *     of a leader of its term or a later one, or, if it gave up nothing, the longest of all others.
 *  5. A node that has also lost its term and vote has a floor that no log reaches, and counts for
 *     no commit. That ends when the others have committed an entry that announces its return.
 *
 * So every leader has every committed entry. tests/model/vote_floor.pml checks that, and shows that
 * each rule is needed. protocol/vote_floor.c has the messages for rules 4 and 5. */
#ifndef RGUARD_RAFTLOG_VOTE_FLOOR_H
#define RGUARD_RAFTLOG_VOTE_FLOOR_H

#include <stdint.h>

/* The marker file "torn-<index>" has this index after a crash that left the log with no sign of a
 * loss. If the log was torn or damaged, the index is greater. */
#define RGUARD_NO_SIGN_OF_LOSS 1u

struct rguard_node;

/* A log's end is the term and the index of its last entry. */
struct rguard_log_end
{
    uint64_t term, index;
};

/* A node that may have lost entries votes only for logs that are at least as up to date as its own
 * was. That log end is its vote floor. This struct also says what is known of the floor's file. */
struct rguard_vote_floor
{
    struct rguard_log_end end; /* This is the floor. Its index is 0 if the directory notes none. */
    /* This is the floor that the file holds. A crash may have raised @end above it (RGUARD_TORN_WAIT). */
    struct rguard_log_end noted;
    /* Each state of the floor's file says more than the one before it. */
    enum {
        RGUARD_FLOOR_FILE_NONE,
        RGUARD_FLOOR_FILE_UNUSABLE, /* A file may exist, but is damaged, outdated or half written. */
        RGUARD_FLOOR_FILE_VALID,    /* The file holds the floor. */
        RGUARD_FLOOR_FILE_TIED      /* The file also names its loss of data (member.returning). */
    } file;
    /* True if the floor's only reason is a crash that left no sign of a loss. */
    bool is_precaution;
};

/* Tells whether a log that ends at @end is at least as up to date as one that ends at @other. */
bool rguard__log_reaches(struct rguard_log_end end, struct rguard_log_end other);
/* Returns where the node's log on disk ends. The term is 0 if damage hides it. */
struct rguard_log_end rguard__log_end(const struct rguard_node *node);

/* Reads the vote floor from the directory. The log and node->member must have been loaded. */
int rguard__floor_load(struct rguard_node *node);
/* Records in the vote floor's file which loss of data it is for (node->member.returning), or
 * deletes the file if no entry was given up after all. If a tool cuts the log
 * later, that loss then cannot inherit a floor that is too low. */
int rguard__floor_tie(struct rguard_node *node);
/* Stores the present end of the log durably as the vote floor, so that the node will not vote for a
 * less up-to-date log (rule 1). Call it before any entry is given up. */
int rguard__floor_raise(struct rguard_node *node);
/* Stores @end durably as the vote floor, unless that is higher already. This is for a node that has
 * never had the entries up to @end. */
int rguard__floor_set(struct rguard_node *node, struct rguard_log_end end);
/* Deletes the vote floor's file. While node->member.returning says that data was lost, the node
 * then votes for nobody (rule 5). */
int rguard__floor_forget(struct rguard_node *node);
/* Stores the last possible entry of the node's term as its vote floor, so that it votes only for
 * logs that end in a later term. This is for a node that does not know where its log ended, but has
 * kept its term and vote. */
int rguard__floor_bound_by_term(struct rguard_node *node);
/* Removes the vote floor durably, and clears node->member.returning. Call it before the node
 * acknowledges an entry beyond the floor, because a floor that came back would promise too
 * little. */
int rguard__floor_lift(struct rguard_node *node);

/* Tells whether this node may have lost entries, so that a vote floor, known or unknown, restricts
 * whom it votes for. */
bool rguard__has_floor(const struct rguard_node *node);
/* Tells whether the node has lost data and does not know how much, so that it may vote for nobody
 * (rule 5). */
bool rguard__floor_is_unknown(const struct rguard_node *node);
/* Tells whether a log that ends at @end is at least as up to date as this node's vote floor. That
 * is true if there is no floor, and false if it is unknown. */
bool rguard__floor_is_reached(const struct rguard_node *node, struct rguard_log_end end);

/* Tells whether this node's vote floor allows a vote for a candidate whose log ends at @candidate
 * (rule 2). */
bool rguard__may_vote_for(const struct rguard_node *node, struct rguard_log_end candidate);
/* Tells whether the node may stand for election, which it may only once it has got back all the
 * entries that it may have lost (rule 3). */
bool rguard__floor_allows_campaign(const struct rguard_node *node);
/* Tells whether this node's acknowledgements may count towards committing an entry. They may not
 * while it has lost data and does not know how much (rule 5). */
bool rguard__counts_for_commit(const struct rguard_node *node);

#endif
