/* SPDX-License-Identifier: Apache-2.0 */
/* This file decides what follows a failure of the engine (failed_entry.h). It reads nothing but its
 * arguments and changes nothing, so tests/unit/test_failed_entry.c tries it on all inputs. */
#include "raftlog/replica/failed_entry/failed_entry.h"

#include "guard/support/testing.h"

#define RETRY  RGUARD_NEXT_RETRY
#define BLOCK  RGUARD_NEXT_BLOCK
#define POISON RGUARD_NEXT_POISON

static const struct
{
    /* True if a mitigation may cure such a failure. */
    bool may_mitigate;
    /* This follows if it repeats and no mitigation helps: with RGUARD_REPEAT_STOP, and otherwise. */
    enum rguard_next_step stopping, tolerating;
} kinds[RGUARD_FAILURE_KINDS] = {
    [RGUARD_FAILURE_ERROR] = {false, POISON, BLOCK},
    [RGUARD_FAILURE_VIOLATION] = {true, POISON, BLOCK},
    [RGUARD_FAILURE_BAD_ROLLBACK] = {false, RETRY, RETRY},
    /* No entry is to blame, so there is none that the replica could wait at. */
    [RGUARD_FAILURE_BAD_RELOAD] = {true, POISON, POISON},
    [RGUARD_FAILURE_CRASH] = {true, POISON, BLOCK},
    /* An entry that is only slow must not poison a replica. Each retry gets twice the time. */
    [RGUARD_FAILURE_TIMEOUT] = {true, RETRY, BLOCK},
    [RGUARD_FAILURE_CRASH_ELSEWHERE] = {true, RETRY, RETRY},
    [RGUARD_FAILURE_CRASH_BESIDE] = {false, POISON, BLOCK},
    [RGUARD_FAILURE_KILLED] = {false, RETRY, BLOCK},
};

/* This follows instead if the callback is not needed for an entry. Loads and queries go on with other snapshots
 * and other queries (recovery/stateless.h, deadly_query.c). */
static const enum rguard_next_step tasks[RGUARD__TASKS] = {
    [RGUARD__TASK_SAVE] = RGUARD_NEXT_POSTPONE,
    [RGUARD__TASK_BACKGROUND] = RGUARD_NEXT_POSTPONE,
    [RGUARD__TASK_HINT] = RGUARD_NEXT_OMIT,
    [RGUARD__TASK_LOAD] = RETRY,
    [RGUARD__TASK_OPEN] = RETRY,
    [RGUARD__TASK_QUERY] = RETRY,
};

static enum rguard_next_step last_resort(struct rguard_failure f)
{
    RGUARD_ASSERT(f.kind < RGUARD_FAILURE_KINDS);
    const enum rguard__task task = rguard__callback_task(f.callback);
    if (task != RGUARD__TASK_NONE && task != RGUARD__TASK_ENTRY) {
        return tasks[task];
    }
    return f.tolerates ? kinds[f.kind].tolerating : kinds[f.kind].stopping;
}

bool rguard__failure_counts(struct rguard_failure f)
{
    return last_resort(f) != RETRY;
}

/* Returns true if @f is taken for a bug, and not for a flipped bit. */
static bool is_bug(struct rguard_failure f)
{
    /* A flipped bit strikes only once. */
    if (f.count >= 2 || f.site_repeats) {
        return true;
    }
    /* A proof serves only to mitigate sooner, and RGUARD_REPEAT_STOP allows no mitigation. */
    return f.proves_bug && f.tolerates;
}

enum rguard_next_step rguard__next_step(struct rguard_failure f)
{
    const enum rguard_next_step last = last_resort(f);
    /* The new program may have the bug fixed. */
    if (f.is_of_old_build) {
        return RETRY;
    }
    if (!is_bug(f)) {
        return RETRY;
    }
    if (!f.tolerates) {
        return last;
    }
    if (kinds[f.kind].may_mitigate && !f.cannot_mitigate) {
        return RGUARD_NEXT_MITIGATE;
    }
    /* A blocked entry may be rejected, so it must have failed twice itself. */
    return f.count < 2 ? RETRY : last;
}

bool rguard__snapshot_waits(unsigned count)
{
    const struct rguard_failure f = {RGUARD_FAILURE_KILLED, RGUARD__CALLBACK_SNAPSHOT,
                                     .count = count};
    return rguard__next_step(f) == RGUARD_NEXT_POSTPONE;
}

enum rguard_rollback rguard__choose_rollback(struct rguard_failure f, enum rguard_next_step step)
{
    /* Nothing is brought back if the state is intact, or will not be used any more. */
    if (f.extent == RGUARD_EXTENT_NONE || step == POISON) {
        return RGUARD_ROLLBACK_NONE;
    }
    /* A rewind or a reload repairs only the state, and the policy has to allow it. */
    if (f.extent == RGUARD_EXTENT_PROCESS || f.policy != RGUARD_POLICY_REWIND) {
        return f.can_restart ? RGUARD_ROLLBACK_RESTART : RGUARD_ROLLBACK_EXIT;
    }
    return f.extent == RGUARD_EXTENT_ENTRY && !f.needs_snapshot ? RGUARD_ROLLBACK_REWIND
                                                                : RGUARD_ROLLBACK_RELOAD;
}
