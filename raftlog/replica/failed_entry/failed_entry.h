/* SPDX-License-Identifier: Apache-2.0 */
/* This folder deals with an entry on which the engine fails. A flipped bit strikes once, so the
 * entry is tried again. A bug strikes at every try and on every replica:
 *
 *     first failure ---> RETRY, or MITIGATE if it proves the bug
 *     a later one -----> MITIGATE, while a mitigation helps --> BLOCK, until the entry is passed
 *                   +--> POISON, with RGUARD_REPEAT_STOP
 *
 *     decision.c                 chooses the step and the rollback, without I/O: begin here
 *     failed_entry.c             applies an entry, and carries those choices out
 *     tolerate.c                 the mitigations (tolerate.h), with mitigation_table.c and bug_place.c
 *     fault_message.c            a member tells the others, so that they need not fail (fault_message.h)
 *     mitigation_trial.c         a mitigation is tried after such a fault message
 *     find_site.c                traps find the faulty allocation site
 *     deadly_query.c             queries wait after one has ended a member
 *     blocked.c and the rest     how a blocked replica gets past the entry (blocked.h)
 *     apply/failed_entry.c       the record that counts an entry's failures across restarts
 *     protocol/failed_entry.c    members tell each other what has become of the entry
 *     node/failed_entry.c        the rejections in the log */
#ifndef RGUARD_RAFTLOG_REPLICA_FAILED_ENTRY_H
#define RGUARD_RAFTLOG_REPLICA_FAILED_ENTRY_H

#include "raftlog/apply/apply.h"

/* The engine can fail in these ways. */
enum rguard_failure_kind {
    /* engine.apply() has returned an error. */
    RGUARD_FAILURE_ERROR,
    /* The guard has caught a violation in the apply. */
    RGUARD_FAILURE_VIOLATION,
    /* The retry has made an undeclared write, so the rollback has failed, and not the entry. */
    RGUARD_FAILURE_BAD_ROLLBACK,
    /* A state that was just rebuilt is damaged. */
    RGUARD_FAILURE_BAD_RELOAD,
    /* The last process image has ended by a fault in the apply, by the apply's timeout, or by a
     * fault outside this replica's applies. */
    RGUARD_FAILURE_CRASH,
    RGUARD_FAILURE_TIMEOUT,
    RGUARD_FAILURE_CRASH_ELSEWHERE,
    /* The last process image has ended by a fault on another thread, during the apply, and no mitigation
     * fits that fault. */
    RGUARD_FAILURE_CRASH_BESIDE,
    /* The last process has ended in a callback, and perhaps for another cause: by a kill, an exit() or a
     * supervisor. A fault in a callback outside an apply counts in this way too, if no mitigation fits it. */
    RGUARD_FAILURE_KILLED,
    RGUARD_FAILURE_KINDS
};

/* A failure has left this much damage in the present process image. */
enum rguard_extent {
    /* There is none, because the failure has ended an earlier image. */
    RGUARD_EXTENT_NONE,
    /* The undo log covers all that the entry has written. */
    RGUARD_EXTENT_ENTRY,
    /* The damage is confined to the engine's state. */
    RGUARD_EXTENT_STATE,
    /* Any memory of the process may be wrong. */
    RGUARD_EXTENT_PROCESS,
    RGUARD_EXTENTS
};

/* This is all that the decisions know about a failure. */
struct rguard_failure
{
    enum rguard_failure_kind kind;
    /* This callback has failed. Where that is RGUARD__CALLBACK_NONE, the kind decides alone. */
    enum rguard__callback callback;
    /* False with RGUARD_REPEAT_STOP, and true in the other modes of options.on_repeat. */
    bool tolerates;
    /* So many such failures have followed each other, this one included. */
    unsigned count;
    /* True if the program has been replaced since the failure, so that the bug may be fixed. */
    bool is_of_old_build;
    /* True if this memory error is known to repeat: the guarded heap has found damage at the same
     * allocation site before, or the entry has made one on another member. */
    bool site_repeats;
    /* True if this one finding is enough for a mitigation that the table lacks (rguard__proves_bug()). */
    bool proves_bug;
    /* True if a mitigation was sought for this failure, and there is none. */
    bool cannot_mitigate;
    /* True if the failure leaves a durable engine its state (recovery/database.c). */
    bool keeps_database;
    /* True if the cause may yet pass, so that the entry is not rejected by default (reject.c). */
    bool may_pass;

    /* Only the choice of the rollback depends on the remaining fields. */
    enum rguard_extent extent;
    enum rguard_policy policy;
    /* True if the new mitigation is for a block that is older than the entry. That block gets it
     * only when the state is loaded from a snapshot. */
    bool needs_snapshot;
    /* True if the process can get a clean memory by executing its own program again (execve). */
    bool can_restart;
};

/* This is the latest attempt to apply an entry. */
struct rguard_attempt
{
    struct rguard_command c;
    struct rguard_violation v;
    /* The command is in this buffer if it had to be read from the disk; otherwise it is NULL. */
    void *copy;
};

/* One of these steps follows a failure. An entry is given up with BLOCK and POISON. */
enum rguard_next_step {
    RGUARD_NEXT_RETRY,
    RGUARD_NEXT_MITIGATE,
    RGUARD_NEXT_BLOCK,
    RGUARD_NEXT_POISON,
    /* The next snapshot waits. */
    RGUARD_NEXT_POSTPONE,
    /* The replica does without the callback. */
    RGUARD_NEXT_OMIT
};

/* The state before a failed entry is brought back in one of these ways, the cheapest first. */
enum rguard_rollback {
    /* The state is intact, or will not be used any more. */
    RGUARD_ROLLBACK_NONE,
    /* The undo log takes the entry back. A reload follows if the result cannot be trusted. */
    RGUARD_ROLLBACK_REWIND,
    /* The state is rebuilt from an image or a snapshot, and the log. */
    RGUARD_ROLLBACK_RELOAD,
    /* A new process image takes this one's place. */
    RGUARD_ROLLBACK_RESTART,
    /* The process ends, and a supervisor has to start it again. */
    RGUARD_ROLLBACK_EXIT
};

/* ---- decision.c ------------------------------------------------------------------------------ */

/* Returns true if failures like @f can make the replica give up, and so must be counted. It does not
 * read @f.count. */
bool rguard__failure_counts(struct rguard_failure f);
/* Returns the step that follows @f. If that is RGUARD_NEXT_MITIGATE and no mitigation is found, ask
 * again with cannot_mitigate; rguard__tolerate() does both. */
enum rguard_next_step rguard__next_step(struct rguard_failure f);
/* Returns true if the next snapshot waits, after @count ends of the process in snapshots. */
bool rguard__snapshot_waits(unsigned count);
/* Returns how the state is brought back after @f, for the @step that follows. */
enum rguard_rollback rguard__choose_rollback(struct rguard_failure f, enum rguard_next_step step);

/* ---- failed_entry.c -------------------------------------------------------------------------- */

/* Returns true if the replica will stop before the entry @index instead of applying it, because
 * applying it has failed here or on other members. */
bool rguard__is_given_up(const rguard_replica *rep, uint64_t index);
/* Applies @c, with a rollback and a retry after each failure. Returns false if the replica is now
 * blocked or POISONED. It may also end the process. Unless @rv is 0, a first
 * rguard__apply() has just returned it, with @v. */
bool rguard__apply_with_retries(rguard_replica *rep, const struct rguard_command *c, int rv,
                                const struct rguard_violation *v);
/* Acts on the failure @f, which has ended the last process image and left the record @crash. If its
 * entry is given up, the replica is blocked or poisoned when it comes to that entry. Returns true if the
 * failure has led to a new mitigation. */
bool rguard__follow_crash(rguard_replica *rep, struct rguard_failure f,
                          const struct rguard__crash *crash);
/* Counts a failure of the entry that the calling thread is applying for @rep, if any. Call it when that
 * thread has called exit(). */
void rguard__note_exit(rguard_replica *rep);
/* Returns true if the errors on record will have had their time to pass @in_ms from now. */
bool rguard__error_has_had_time(const rguard_replica *rep, uint64_t in_ms);

#endif
