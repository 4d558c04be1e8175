/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SIM_EXCUSE_H
#define RGUARD_SIM_EXCUSE_H

/* An excuse is a place where an oracle accepts what it would otherwise reject, or where a fault is
 * withheld because raftguard does not promise to survive it. Each one rests on a limit that the
 * manual states, and goes through excused(), so that the summary can count it. The table in
 * docs/internals/simulator.md says what each one accepts; a test keeps the two lists equal. */

#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>

/* The columns are the constant, the printed name, and the section of the manual with the limit. */
#define EXCUSES(X)                                                                           \
    X(WRONG_READ, "wrong_read", "concepts/divergence.md#limits")                             \
    X(UNDECIDED, "undecided", "concepts/divergence.md#a-tie")                                \
    X(OWN_SNAPSHOT, "own_snapshot", "concepts/divergence.md#snapshots")                      \
    X(UNCONFIRMED, "unconfirmed_snapshot", "concepts/divergence.md#limits")                  \
    X(WRONG_MAJORITY, "wrong_majority", "concepts/divergence.md#limits")                     \
    X(SECOND_ERROR, "second_error", "concepts/divergence.md#limits")                         \
    X(NOTE_FAILED, "note_failed", "concepts/divergence.md#limits")                           \
    X(LATENT_DAMAGE, "latent_damage", "concepts/memory-faults.md#not-detected")              \
    X(UNJUDGED_RESULT, "unjudged_result", "concepts/repeating-bugs.md#limits")               \
    X(FORCED_REJECTION, "forced_rejection", "concepts/repeating-bugs.md#rejecting-an-entry") \
    X(MAYBE_APPLIED, "maybe_applied", "concepts/repeating-bugs.md#rejecting-an-entry")       \
    X(POISONED, "poisoned", "concepts/failover.md#what-each-fault-costs")                    \
    X(LOST_WRITE, "lost_write", "reference/log-format.md#limits")                            \
    X(REVERTED_DISK, "reverted_disk", "reference/log-format.md#limits")                      \
    X(NO_MAJORITY, "no_majority", "concepts/disk-repair.md#limits")                          \
    X(NO_PEER, "no_peer", "concepts/disk-repair.md#limits")                                  \
    X(OLD_PEERS, "old_peers", "concepts/disk-repair.md#limits")                              \
    X(OLD_DIRECTORY, "old_directory", "concepts/disk-repair.md#limits")                      \
    X(DOWNGRADE, "downgrade", "operate/upgrading.md#from-01")                                \
    X(NO_CLUSTER_ID, "no_cluster_id", "operate/upgrading.md#from-01")                        \
    X(EMPTY_MAJORITY, "empty_majority", "operate/cluster.md#starting")                       \
    X(ENDS_DISK, "ends_on_disk_error", "concepts/failover.md#what-each-fault-costs")         \
    X(ENDS_FULL, "ends_on_full_disk", "operate/troubleshooting.md#a-full-disk")              \
    X(ENDS_DELETED, "ends_on_deleted_log", "concepts/disk-repair.md#the-scrub")              \
    X(ENDS_RELOAD, "ends_on_failed_reload", "concepts/failover.md#what-each-fault-costs")    \
    X(ENDS_PROBATION, "ends_on_probation", "concepts/failover.md#limits")                    \
    X(ENDS_BUG, "ends_on_bug", "concepts/failover.md#what-each-fault-costs")                 \
    X(ENDS_RESYNC, "ends_to_resync", "concepts/disk-repair.md")                              \
    X(ENDS_TRUNCATION, "ends_to_truncate", "internals/libraft.md")

enum excuse {
#define EXCUSE_ENUM(name, text, limit) EXCUSE_##name,
    EXCUSES(EXCUSE_ENUM)
#undef EXCUSE_ENUM
        EXCUSE_KINDS
};

struct world;

/* Counts the excuse for this run and returns true. Call it last in a condition, when nothing else
 * stands between the run and a failure or a fault. Returns false if the excuse is refused. */
bool excused(struct world *w, enum excuse which);

/* Refuses the excuse @name in all later runs. Returns false if there is no such excuse. */
bool excuse_refuse(const char *name);

/* Returns the command-line options that repeat the refusals, each after a space. */
const char *excuse_refusals(void);

/* Prints the name and the limit of every excuse. */
void excuse_list(FILE *to);

/* Prints how many seeds have used each excuse: a line for each that was used, or a JSON object. */
void excuse_report(const uint64_t seeds[EXCUSE_KINDS], bool json, FILE *to);

#endif
