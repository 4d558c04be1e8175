/* SPDX-License-Identifier: Apache-2.0 */
/* Each defect of libraft 0.15 that raftlog takes away, as a schedule in tests/sim/schedules/: red on stock
 * libraft, green on a replica, red again on a replica whose cure for it is switched off. A schedule
 * fixes the faults and a seed the rest; a few seeds are tried, because what the rest is changes with
 * every change of the simulator. The generated schedules that aim at a defect are green too. The table
 * in test_sim.c shows that most of those find their defect without its cure. */
#include "sim_run.h"

/* ---- named schedules ------------------------------------------------------------------------- */

TEST(d1)
{
    schedule("d1", 1, "d1", ANY);
}

TEST(d2)
{
    schedule("d2", 63, "", GREEN);
}

TEST(d8)
{
    schedule("d8", 9, "d8", LIVENESS);
}

TEST(d11)
{
    schedule("figure8", 73, "", GREEN);
    schedule("d11", 1, "d11", SAFETY);
}

TEST(d13)
{
    schedule("d13", 5, "d13", SAFETY);
}

TEST(d14)
{
    schedule("d14", 1, "", GREEN);
}

TEST(d15)
{
    schedule("d15-restart", 67, "d15", SAFETY);
    schedule("d15-snapshot", 2, "d15", CRASH);
}

TEST(d16)
{
    schedule("d16", 1, "d16", SAFETY);
}

TEST(d20)
{
    schedule("d20", 1, "d20", SAFETY);
}

/* From a leader's death to the first write there are three syncs in a row, and each overlap saves
 * one. The first batch of a segment costs another. The simulator's segments are so small that this
 * would hit one seed in five, so the count leaves that sync out. */
TEST(three_syncs)
{
    const char *run = "--schedule tests/sim/schedules/three_syncs.sched --seed 1 --seeds 4";
    expect(GREEN, "newest_segment", run);
    assert_int_equal(simulate("vote_first", run), SAFETY);
}

/* ---- by chance --------------------------------------------------------------------------------- */

static void profile(const char *name, const char *off)
{
    char arguments[128];
    if (sh_is_out_of_focus(off)) {
        return;
    }
    (void)snprintf(arguments, sizeof arguments, "--profile %s --seeds %d", name,
                   is_brief() ? 16 : 40);
    expect(GREEN, "", arguments);
    if (off != NULL) {
        (void)snprintf(arguments, sizeof arguments, "--profile %s --seeds 200", name);
        expect(ANY, off, arguments);
    }
}

TEST(found_by_chance)
{
    profile("append", NULL);
    profile("follower", NULL);
    profile("failover", NULL);
    profile("figure8", NULL);
    profile("leftovers", NULL);
    profile("transfer", NULL);
    profile("handover", NULL);
    profile("members", NULL);
    profile("early", NULL);
    profile("churn", "d23");
    profile("roles", "last_voter");
    profile("probation", NULL);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
