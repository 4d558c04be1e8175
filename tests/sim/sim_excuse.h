/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SIM_EXCUSE_H
#define RGUARD_SIM_EXCUSE_H

/* An excuse is a place where an oracle accepts what it would otherwise reject, or where a fault is
 * withheld because raftguard does not promise to survive it. Each one rests on a limit that the
 * manual states, and goes through excused(), so that the summary can count it. The table in
 * README.md says what each one accepts; a test keeps the two lists equal. */

#include <stdint.h>
#include <stdio.h>

/* The columns are the constant, the printed name, and the section of the manual with the limit. */
#define EXCUSES(X)                                                                            \
    X(WRONG_READ, "wrong_read", "concepts/guarantees.md#wrong-results")                       \
    X(UNDECIDED, "undecided", "reference/known-limits.md#waiting-for-an-operator")            \
    X(WRONG_SNAPSHOT, "wrong_snapshot", "reference/known-limits.md#wrong-results")            \
    X(TWO_WRONG, "two_wrong", "concepts/guarantees.md#wrong-results")                         \
    X(LATENT_DAMAGE, "latent_damage", "reference/known-limits.md#damaged-memory")             \
    X(UNJUDGED_RESULT, "unjudged_result", "reference/known-limits.md#wrong-results")          \
    X(FORCED_REJECTION, "forced_rejection", "concepts/guarantees.md#operators-and-attackers") \
    X(DAMAGED_SOURCE, "damaged_source", "reference/known-limits.md#waiting-for-an-operator")  \
    X(MAYBE_APPLIED, "maybe_applied", "reference/known-limits.md#waiting-for-an-operator")    \
    X(POISONED, "poisoned", "reference/known-limits.md#waiting-for-an-operator")              \
    X(LOST_WRITE, "lost_write", "concepts/guarantees.md#lost-disk-writes")                    \
    X(OLD_COPY, "old_copy", "concepts/guarantees.md#lost-disk-writes")                        \
    X(NO_MAJORITY, "no_majority", "concepts/guarantees.md#what-needs-an-operator")            \
    X(NO_PEER, "no_peer", "reference/known-limits.md#waiting-for-an-operator")                \
    X(NO_SPACE, "no_space", "reference/known-limits.md#waiting-for-an-operator")              \
    X(OLD_RELEASE, "old_release", "reference/known-limits.md#operators-and-upgrades")         \
    X(EMPTY_MAJORITY, "empty_majority", "reference/known-limits.md#operators-and-upgrades")   \
    X(NO_POLL, "no_poll", "reference/known-limits.md#delays")                                 \
    X(NO_HANDOVER, "no_handover", "reference/known-limits.md#delays")                         \
    X(BACKLOG, "backlog", "reference/known-limits.md#delays")                                 \
    X(HELD_QUERIES, "held_queries", "reference/known-limits.md#delays")                       \
    X(EXTRA_RESTART, "extra_restart", "reference/known-limits.md#damaged-memory")

/* Some excuses are used under several conditions. These parts are counted with their whole, and each
 * can be refused alone. The columns are the constant, the name and the whole. */
#define EXCUSE_PARTS(P)                                    \
    P(OWN_SNAPSHOT, "own_snapshot", WRONG_SNAPSHOT)        \
    P(UNCONFIRMED, "unconfirmed_snapshot", WRONG_SNAPSHOT) \
    P(WRONG_MAJORITY, "wrong_majority", TWO_WRONG)         \
    P(SECOND_ERROR, "second_error", TWO_WRONG)             \
    P(WRONG_ADDRESS, "wrong_address", NO_MAJORITY)         \
    P(UNFINISHED_CHANGE, "unfinished_change", NO_MAJORITY) \
    P(LATE_FOUNDER, "late_founder", NO_MAJORITY)           \
    P(NO_STATE_LEFT, "no_state_left", NO_PEER)             \
    P(LOG_TAKES_SPACE, "log_takes_space", NO_SPACE)        \
    P(SLOW_MAJORITY, "slow_majority", BACKLOG)             \
    P(REPLAYS, "replays", BACKLOG)                         \
    P(RELOAD_AFTER_SAVE, "reload_after_save", NO_POLL)     \
    P(CLOSING_LEADER, "closing_leader", NO_POLL)           \
    P(LATE_CANDIDATE, "late_candidate", NO_POLL)           \
    P(SOLE_VOTER, "sole_voter", NO_POLL)                   \
    P(NO_NOTICE, "no_notice", NO_HANDOVER)                 \
    P(UNNOTICED_CUT, "unnoticed_cut", NO_HANDOVER)         \
    P(SLOW_PREFERRED, "slow_preferred", NO_HANDOVER)       \
    P(FILLING, "filling", NO_HANDOVER)                     \
    P(PROMOTING, "promoting", NO_HANDOVER)                 \
    P(NO_BETTER_LEADER, "no_better_leader", NO_HANDOVER)   \
    P(UNKNOWN_MEMBERS, "unknown_members", NO_HANDOVER)     \
    P(OLD_DIRECTORY, "old_directory", OLD_RELEASE)         \
    P(NO_CLUSTER_ID, "no_cluster_id", OLD_RELEASE)         \
    P(LOAD_AGAIN, "load_again", EXTRA_RESTART)             \
    P(UNWARNED, "unwarned", EXTRA_RESTART)

enum excuse {
#define EXCUSE_ENUM(name, text, limit) EXCUSE_##name,
    /* clang-format off */
    EXCUSES(EXCUSE_ENUM)
    EXCUSE_KINDS,
    EXCUSE_PARTS(EXCUSE_ENUM)
    EXCUSE_NAMES
/* clang-format on */
#undef EXCUSE_ENUM
};

struct world;

/* Counts the excuse for this run and returns true. Call it last in a condition, when nothing else
 * stands between the run and a failure or a fault. Returns false if the excuse is refused, or
 * if it is for a directory without a cluster id and the run has had none. */
bool excused(struct world *w, enum excuse which);

/* Refuses the excuse or the part @name in all later runs. Returns false if there is
 * none of that name. */
bool excuse_refuse(const char *name);

/* Returns the command-line options that repeat the refusals, each after a space. */
const char *excuse_refusals(void);

/* Prints the name and the limit of every excuse. */
void excuse_list(FILE *to);

/* Prints how many seeds have used each excuse: a line for each that was used, or a JSON object. */
void excuse_report(const uint64_t seeds[EXCUSE_KINDS], bool json, FILE *to);

#endif
