/* SPDX-License-Identifier: Apache-2.0 */
/* These tests show what the next process and a backup learn of the verdicts on snapshots
 * (storage/snapshot_marks.c), and of a divergence (recovery/digest.c). */
#include "stored_shell.h"

enum { MARKED = 5 };

/* Requires that exactly the snapshots from the index @first on are withheld, or none if that is 0. */
static void assert_withheld_from(uint64_t first)
{
    for (int run = 0; run < 2; run++) {
        assert_int_equal(rguard__first_withheld(&rep->storage), first);
        restart();
        rguard__marks_load(&rep->storage);
    }
    for (uint64_t index = 1; index <= ENTRIES; index++) {
        assert_int_equal(rguard__marked_verdict(stored.dir, index),
                         first != 0 && index >= first ? RGUARD_SNAP_WITHHELD : RGUARD_SNAP_SOUND);
    }
}

TEST_SHELL(snapshots_stay_withheld_from_the_first_mark_on_until_that_is_cleared)
{
    new_shell(3);
    assert_withheld_from(0);
    assert_true(rguard__mark_withheld(&rep->storage, MARKED));
    assert_withheld_from(MARKED);
    assert_true(rguard__mark_withheld(&rep->storage, MARKED + 1));
    assert_false(rguard__mark_withheld(&rep->storage, MARKED - 1));
    assert_withheld_from(MARKED);
    rguard__withheld_clear(&rep->storage);
    assert_withheld_from(0);
}

TEST_SHELL(a_mismatch_marks_its_snapshot_until_one_that_is_as_new_has_loaded)
{
    for (uint64_t loaded = MARKED - 1; loaded <= MARKED + 1; loaded++) {
        new_shell(3);
        rguard__mark_mismatched(&rep->storage, MARKED);
        restart();
        rguard__mismatches_forget(&rep->storage, loaded);
        for (uint64_t index = 1; index <= ENTRIES; index++) {
            assert_int_equal(
                rguard__marked_verdict(stored.dir, index),
                index == MARKED && loaded < MARKED ? RGUARD_SNAP_MISMATCHED : RGUARD_SNAP_SOUND);
        }
    }
}

TEST_SHELL(a_member_that_has_diverged_starts_on_probation_until_a_quorum_has_agreed)
{
    for (int is_cleared = 0; is_cleared <= 1; is_cleared++) {
        new_shell(3);
        rep->node.divergence.index = MARKED;
        rguard__divergence_found(rep);
        if (is_cleared) {
            rguard__divergence_cleared(rep);
        }
        restart();
        rguard__divergence_load(rep);
        rguard__divergence_resume(rep);
        assert_int_equal(rguard__is_trusted(&rep->node), is_cleared);
        assert_int_equal(rguard__may_campaign(rep), is_cleared);
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
