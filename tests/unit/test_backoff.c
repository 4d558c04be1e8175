/* SPDX-License-Identifier: Apache-2.0 */
/* These tests try the pauses after a failed snapshot (storage/backoff.h). */

#include "shell.h"

#include <sys/param.h>

#include "unit.h"

static struct shell s;
static struct rguard_storage *const st = &s.rep.storage;

static int set_up(void **state)
{
    (void)state;
    shell_init(&s, 1, 3);
    s.rep.node.opt.election_ms = 100;
    return 0;
}

static int tear_down(void **state)
{
    (void)state;
    shell_fini(&s);
    return 0;
}

/* Lets the pause run out, and returns how many ms that has taken. */
static uint64_t wait_out(void)
{
    const uint64_t began = s.net.now_ms;
    while (rguard__compaction_pauses(st)) {
        s.net.now_ms++;
    }
    return s.net.now_ms - began;
}

static void crash(unsigned crashes, uint64_t ago_ms)
{
    st->backoff.crashes = crashes;
    rguard__backoff_after_crash(st, RGUARD_PAUSE_AFTER_CRASH, ago_ms);
}

TEST_WITH(the_pause_after_an_error_doubles_until_a_snapshot_is_stored, set_up, tear_down)
{
    assert_int_equal(wait_out(), 0);
    for (unsigned i = 0; i < 10; i++) {
        rguard__compaction_failed(st);
        assert_int_equal(wait_out(), MIN(1000u << i, 60000));
    }
    rguard__compaction_failed(st);
    rguard__backoff_stored(st, false);
    assert_int_equal(wait_out(), 0);
}

TEST_WITH(a_member_that_is_needed_waits_one_further_pause_after_a_crash, set_up, tear_down)
{
    for (unsigned i = 0; i < 9; i++) {
        crash(2 + i, 0);
        assert_int_equal(rguard__backoff_left_ms(st), 6000u << MIN(i, 6));
        assert_int_equal(wait_out(), 12000u << MIN(i, 6));
    }
}

TEST_WITH(the_time_before_a_start_counts, set_up, tear_down)
{
    crash(2, 4000);
    assert_int_equal(rguard__backoff_left_ms(st), 2000);
    crash(2, UINT64_MAX);
    assert_int_equal(rguard__backoff_left_ms(st), 1);
    assert_int_equal(wait_out(), 1001);
}

TEST_WITH(only_an_own_snapshot_ends_the_pause_after_a_crash, set_up, tear_down)
{
    crash(2, 0);
    rguard__compaction_failed(st);
    rguard__compaction_retry_soon(st);
    rguard__backoff_stored(st, false);
    assert_int_equal(rguard__backoff_pause(st), RGUARD_PAUSE_AFTER_CRASH);
    assert_int_equal(rguard__backoff_left_ms(st), 6000);
    rguard__backoff_stored(st, true);
    assert_int_equal(wait_out() + st->backoff.crashes, 0);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
