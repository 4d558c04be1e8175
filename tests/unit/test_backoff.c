/* SPDX-License-Identifier: Apache-2.0 */
/* These tests try the pauses after a failed snapshot (storage/backoff.h). */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include "shell.h"

#include <cmocka.h>
#include <sys/param.h>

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

static void the_pause_after_an_error_doubles_until_a_snapshot_is_stored(void **state)
{
    (void)state;
    assert_int_equal(wait_out(), 0);
    for (unsigned i = 0; i < 10; i++) {
        rguard__compaction_failed(st);
        assert_int_equal(wait_out(), MIN(1000u << i, 60000));
    }
    rguard__compaction_failed(st);
    rguard__backoff_stored(st, false);
    assert_int_equal(wait_out(), 0);
}

static void a_member_that_is_needed_waits_one_further_pause_after_a_crash(void **state)
{
    (void)state;
    for (unsigned i = 0; i < 9; i++) {
        crash(2 + i, 0);
        assert_int_equal(rguard__backoff_left_ms(st), 6000u << MIN(i, 6));
        assert_int_equal(wait_out(), 12000u << MIN(i, 6));
    }
}

static void the_time_before_a_start_counts(void **state)
{
    (void)state;
    crash(2, 4000);
    assert_int_equal(rguard__backoff_left_ms(st), 2000);
    crash(2, UINT64_MAX);
    assert_int_equal(rguard__backoff_left_ms(st), 1);
    assert_int_equal(wait_out(), 1001);
}

static void only_an_own_snapshot_ends_the_pause_after_a_crash(void **state)
{
    (void)state;
    crash(2, 0);
    rguard__compaction_failed(st);
    rguard__compaction_retry_soon(st);
    rguard__backoff_stored(st, false);
    assert_int_equal(rguard__backoff_pause(st), RGUARD_PAUSE_AFTER_CRASH);
    assert_int_equal(rguard__backoff_left_ms(st), 6000);
    rguard__backoff_stored(st, true);
    assert_int_equal(wait_out() + st->backoff.crashes, 0);
}

#define TEST(f) cmocka_unit_test_setup_teardown(f, set_up, tear_down)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(the_pause_after_an_error_doubles_until_a_snapshot_is_stored),
        TEST(a_member_that_is_needed_waits_one_further_pause_after_a_crash),
        TEST(the_time_before_a_start_counts),
        TEST(only_an_own_snapshot_ends_the_pause_after_a_crash),
    };
    return cmocka_run_group_tests_name("backoff", tests, NULL, NULL);
}
