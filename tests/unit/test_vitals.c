/* SPDX-License-Identifier: Apache-2.0 */
/* Tests what a replica concludes from the samples of its ticks. */

#include "raftlog/trouble/vitals.h"
#include "unit.h"

static struct rguard_vitals v;
static struct rguard_vital_sample now;

static int set_up(void **state)
{
    (void)state;
    v = (struct rguard_vitals){0};
    now = (struct rguard_vital_sample){.election_ms = 1000, .heartbeat_ms = 100, .term = 1};
    return 0;
}

/* In each of @n ticks, so many commands are @served, and so many are @late. */
static void ticks(unsigned n, unsigned served, unsigned late)
{
    while (n-- > 0) {
        now.total.ms += now.heartbeat_ms;
        now.total.served += served;
        now.total.late += late;
        now.applied += served;
        rguard__vitals_add(&v, &now);
    }
}

static bool is_overloaded(void)
{
    return rguard__vitals_overloaded(&v, now.total.ms, &(struct rguard_work){0});
}

TEST_WITH(a_follower_is_cut_off_until_its_leader_answers, set_up, NULL)
{
    now.unanswered_ms = 1;
    ticks(20, 0, 0);
    assert_false(rguard__vitals_cut_off(&v, 1));
    ticks(1, 0, 0);
    assert_true(rguard__vitals_cut_off(&v, 1));
    assert_false(rguard__vitals_cut_off(&v, 0));
    rguard__vitals_answered(&v);
    ticks(20, 0, 1);
    assert_false(rguard__vitals_cut_off(&v, 1));
}

TEST_WITH(a_pause_a_full_link_and_a_busy_leader_are_no_partition, set_up, NULL)
{
    now.unanswered_ms = now.total.ms = 60000;
    ticks(1, 0, 0);
    assert_false(rguard__vitals_cut_off(&v, 60000));
    ticks(100, 1, 0);
    assert_false(rguard__vitals_cut_off(&v, 60000));
    now.unheard_ms = 500;
    ticks(100, 0, 0);
    assert_false(rguard__vitals_cut_off(&v, 60000));
}

TEST_WITH(only_an_entry_that_waits_is_overdue, set_up, NULL)
{
    ticks(100, 0, 0);
    now.has_backlog = true;
    ticks(1, 0, 0);
    assert_int_equal(rguard__vitals_overdue_ms(&v, now.applied, now.total.ms), 0);
    ticks(100, 1, 0);
    assert_int_equal(rguard__vitals_overdue_ms(&v, now.applied, now.total.ms), 0);
    ticks(21, 0, 0);
    assert_int_equal(rguard__vitals_overdue_ms(&v, now.applied, now.total.ms), 2100);
    assert_int_equal(rguard__vitals_overdue_ms(&v, now.applied + 1, now.total.ms), 0);
}

TEST_WITH(an_overload_ends_with_its_load, set_up, NULL)
{
    ticks(50, 1, 2);
    assert_true(is_overloaded());
    ticks(80, 0, 0);
    assert_false(is_overloaded());
}

TEST_WITH(an_outage_a_burst_and_rare_timeouts_are_no_overload, set_up, NULL)
{
    ticks(100, 0, 5);
    assert_false(is_overloaded());
    ticks(15, 1, 100);
    assert_false(is_overloaded());
    ticks(100, 20, 1);
    assert_false(is_overloaded());
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
