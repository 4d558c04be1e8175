/* SPDX-License-Identifier: Apache-2.0 */
/* The decisions about a failed entry, on all their inputs. Each property is a promise of
 * docs/concepts/repeating-bugs.md, or of the options on_repeat, policy and apply_timeout_ms. */

#include "raftlog/replica/failed_entry/failed_entry.h"

#include <limits.h>

#include "unit.h"

#define IMPLIES(a, b) assert_true(!(a) || (b))

typedef void property(struct rguard_failure f, enum rguard_next_step step,
                      enum rguard_rollback how);

/* Takes the next digit, in the base @n, off *@number. */
static unsigned digit(unsigned *number, unsigned n)
{
    const unsigned d = *number % n;
    *number /= n;
    return d;
}

static void holds_for_all_inputs(property *holds)
{
    static const unsigned counts[] = {0, 1, 2, 3, 0xffff, UINT_MAX};
    for (unsigned i = 0;; i++) {
        unsigned n = i;
        struct rguard_failure f = {.callback = RGUARD__CALLBACK_NONE};
        f.kind = digit(&n, RGUARD_FAILURE_KINDS);
        f.tolerates = digit(&n, 2);
        f.count = counts[digit(&n, sizeof counts / sizeof counts[0])];
        f.is_of_old_build = digit(&n, 2);
        f.site_repeats = digit(&n, 2);
        f.proves_bug = digit(&n, 2);
        f.cannot_mitigate = digit(&n, 2);
        f.extent = digit(&n, RGUARD_EXTENTS);
        f.policy = digit(&n, RGUARD_POLICY_ALWAYS_ABORT + 1);
        f.needs_snapshot = digit(&n, 2);
        f.can_restart = digit(&n, 2);
        if (n != 0) {
            return;
        }
        const enum rguard_next_step step = rguard__next_step(f);
        holds(f, step, rguard__choose_rollback(f, step));
    }
}

/* Defines a case whose body must hold for all inputs. */
#define TEST_PROPERTY(name)                                                      \
    static property name##_holds;                                                \
    TEST(name)                                                                   \
    {                                                                            \
        holds_for_all_inputs(name##_holds);                                      \
    }                                                                            \
    static void name##_holds(__attribute__((unused)) struct rguard_failure f,    \
                             __attribute__((unused)) enum rguard_next_step step, \
                             __attribute__((unused)) enum rguard_rollback how)

static bool gives_up(enum rguard_next_step step)
{
    return step == RGUARD_NEXT_BLOCK || step == RGUARD_NEXT_POISON;
}

static bool repeats(struct rguard_failure f)
{
    return f.count > 1 && !f.is_of_old_build;
}

static bool is_entrys_fault(struct rguard_failure f)
{
    return f.kind == RGUARD_FAILURE_ERROR || f.kind == RGUARD_FAILURE_VIOLATION ||
           f.kind == RGUARD_FAILURE_CRASH || f.kind == RGUARD_FAILURE_CRASH_BESIDE ||
           ((f.kind == RGUARD_FAILURE_TIMEOUT || f.kind == RGUARD_FAILURE_KILLED) && f.tolerates);
}

/* ---- the step -------------------------------------------------------------------------------- */

TEST_PROPERTY(a_single_failure_is_only_retried_or_mitigated)
{
    const bool is_single = f.count < 2 && !f.site_repeats;
    IMPLIES(is_single && !(f.proves_bug && f.tolerates), step == RGUARD_NEXT_RETRY);
    IMPLIES(is_single, !gives_up(step));
}

TEST_PROPERTY(a_new_build_gets_its_try)
{
    IMPLIES(f.is_of_old_build, step == RGUARD_NEXT_RETRY);
}

TEST_PROPERTY(no_bug_is_retried_unchanged_for_ever)
{
    const bool is_bug = is_entrys_fault(f) || f.kind == RGUARD_FAILURE_BAD_RELOAD;
    IMPLIES(is_bug && repeats(f), step != RGUARD_NEXT_RETRY);
    IMPLIES(f.cannot_mitigate, step != RGUARD_NEXT_MITIGATE);
}

TEST_PROPERTY(the_mode_stop_neither_mitigates_nor_blocks)
{
    IMPLIES(!f.tolerates, step == RGUARD_NEXT_RETRY || step == RGUARD_NEXT_POISON);
}

TEST_PROPERTY(other_modes_poison_only_where_no_entry_is_to_blame)
{
    IMPLIES(f.tolerates && step == RGUARD_NEXT_POISON, f.kind == RGUARD_FAILURE_BAD_RELOAD);
}

TEST_PROPERTY(only_an_entry_that_has_failed_twice_itself_blocks)
{
    IMPLIES(step == RGUARD_NEXT_BLOCK, is_entrys_fault(f) && repeats(f));
}

TEST_PROPERTY(a_memory_error_that_repeats_is_mitigated_if_it_can_be)
{
    const bool may_be_memory_error =
        f.kind != RGUARD_FAILURE_ERROR && f.kind != RGUARD_FAILURE_BAD_ROLLBACK &&
        f.kind != RGUARD_FAILURE_CRASH_BESIDE && f.kind != RGUARD_FAILURE_KILLED;
    const bool again = (f.count > 1 || f.site_repeats || f.proves_bug) && !f.is_of_old_build;
    assert_int_equal(step == RGUARD_NEXT_MITIGATE,
                     may_be_memory_error && again && f.tolerates && !f.cannot_mitigate);
}

TEST_PROPERTY(a_second_finding_at_a_site_poisons_in_the_mode_stop)
{
    IMPLIES(!f.tolerates && f.kind == RGUARD_FAILURE_CRASH && f.site_repeats && !f.is_of_old_build,
            step == RGUARD_NEXT_POISON);
}

TEST_PROPERTY(nothing_is_held_against_an_innocent_entry)
{
    const bool is_innocent = !is_entrys_fault(f) && f.kind != RGUARD_FAILURE_BAD_RELOAD;
    assert_int_equal(rguard__failure_counts(f), !is_innocent);
    IMPLIES(is_innocent, !gives_up(step));
}

TEST_PROPERTY(it_does_not_matter_where_a_fault_was_caught)
{
    struct rguard_failure fatal = f;
    fatal.kind = RGUARD_FAILURE_CRASH;
    IMPLIES(f.kind == RGUARD_FAILURE_VIOLATION, rguard__next_step(fatal) == step);
    fatal.cannot_mitigate = true;
    IMPLIES(f.kind == RGUARD_FAILURE_ERROR, rguard__next_step(fatal) == step);
}

TEST_PROPERTY(the_step_does_not_depend_on_the_rollback)
{
    f.extent = RGUARD_EXTENT_NONE;
    f.policy = RGUARD_POLICY_ABORT;
    f.needs_snapshot = f.can_restart = false;
    assert_int_equal(rguard__next_step(f), step);
}

/* ---- the rollback ---------------------------------------------------------------------------- */

TEST_PROPERTY(no_damage_stays_in_a_state_that_is_used)
{
    const bool is_used = step != RGUARD_NEXT_POISON;
    IMPLIES(is_used && how == RGUARD_ROLLBACK_NONE, f.extent == RGUARD_EXTENT_NONE);
    IMPLIES(how == RGUARD_ROLLBACK_REWIND, f.extent == RGUARD_EXTENT_ENTRY && !f.needs_snapshot);
    IMPLIES(how == RGUARD_ROLLBACK_RELOAD, f.extent != RGUARD_EXTENT_PROCESS);
}

TEST_PROPERTY(neither_a_new_image_nor_a_poisoned_replica_ends)
{
    IMPLIES(f.extent == RGUARD_EXTENT_NONE || step == RGUARD_NEXT_POISON,
            how == RGUARD_ROLLBACK_NONE);
}

TEST_PROPERTY(only_the_policy_rewind_rolls_back_in_the_process)
{
    IMPLIES(how == RGUARD_ROLLBACK_REWIND || how == RGUARD_ROLLBACK_RELOAD,
            f.policy == RGUARD_POLICY_REWIND);
}

TEST_PROPERTY(the_cheapest_rollback_is_chosen)
{
    IMPLIES(how == RGUARD_ROLLBACK_RELOAD, f.extent == RGUARD_EXTENT_STATE || f.needs_snapshot);
    IMPLIES(how == RGUARD_ROLLBACK_RESTART || how == RGUARD_ROLLBACK_EXIT,
            f.extent == RGUARD_EXTENT_PROCESS || f.policy != RGUARD_POLICY_REWIND);
    IMPLIES(how == RGUARD_ROLLBACK_EXIT, !f.can_restart);
    IMPLIES(how == RGUARD_ROLLBACK_RESTART, f.can_restart);
}

/* ---- the callback ---------------------------------------------------------------------------- */

TEST_PROPERTY(a_callback_that_keeps_failing_costs_only_its_own_task)
{
    for (f.callback = RGUARD__CALLBACK_APPLY; f.callback < RGUARD__CALLBACKS; f.callback++) {
        const enum rguard__task task = rguard__callback_task(f.callback);
        const enum rguard_next_step next = rguard__next_step(f);
        const bool lasts = repeats(f) && next != RGUARD_NEXT_MITIGATE;
        assert_int_not_equal(task, RGUARD__TASK_NONE);
        IMPLIES(task == RGUARD__TASK_ENTRY, next == step);
        IMPLIES(gives_up(next), task == RGUARD__TASK_ENTRY);
        IMPLIES(next == RGUARD_NEXT_POSTPONE,
                task == RGUARD__TASK_SAVE || task == RGUARD__TASK_BACKGROUND);
        IMPLIES(next == RGUARD_NEXT_OMIT, task == RGUARD__TASK_HINT);
        IMPLIES(lasts && task == RGUARD__TASK_SAVE, next == RGUARD_NEXT_POSTPONE);
        IMPLIES(lasts && task == RGUARD__TASK_HINT, next == RGUARD_NEXT_OMIT);
        IMPLIES(f.is_of_old_build || (f.count < 2 && !f.site_repeats && !f.proves_bug),
                next == RGUARD_NEXT_RETRY);
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
