/* SPDX-License-Identifier: Apache-2.0 */
/* The count of ends (guard/fault/ends.h). Each run is a real process, which is killed in a call. */

#include "guard/fault/call.h"
#include "guard/violation/exit.h"

#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "unit.h"

enum { LAST = 100000 };

static char path[64];
static struct rguard__apply_guard g;
static uint64_t build;

static int fresh(void **state)
{
    (void)state;
    snprintf(path, sizeof path, "/tmp/rguard-ends-%d", (int)getpid());
    (void)unlink(path);
    return 0;
}

static struct rguard__end start(bool was_closed)
{
    rguard__ends_open(&g.ends, strdup(path), build, false);
    return rguard__ends_follow(
        &g.ends,
        (struct rguard__last_run){.how = was_closed ? RGUARD__RUN_CLOSED : RGUARD__RUN_VANISHED,
                                  .last_index = LAST,
                                  .may_write_ahead = true});
}

/* Runs a process after an unclean end, and kills it in the call, or after it unless @inside. */
static void killed(enum rguard__callback callback, uint64_t subject, bool inside)
{
    int status;
    if (fork() == 0) {
        (void)start(false);
        const struct rguard__call_scope scope = rguard__call_begin(&g, callback, subject);
        if (!inside) {
            rguard__call_end(&scope);
        }
        raise(SIGKILL);
    }
    assert_true(wait(&status) > 0 && WTERMSIG(status) == SIGKILL);
}

static struct rguard__end last_end(void)
{
    const struct rguard__end end = start(false);
    rguard__ends_close(&g.ends);
    return end;
}

TEST_WITH(a_stop_in_a_load_is_named_and_counts_against_nothing, fresh, fresh)
{
    int status;
    if (fork() == 0) {
        (void)start(false);
        (void)rguard__call_begin(&g, RGUARD__CALLBACK_RESTORE, LAST);
        rguard__exit_spare_load();
        raise(SIGKILL);
    }
    assert_true(wait(&status) > 0);
    assert_int_equal(start(false).count, 0);
    assert_int_equal(g.ends.stopped_in.callback, RGUARD__CALLBACK_RESTORE);
    rguard__ends_close(&g.ends);
    (void)start(false);
    assert_int_equal(g.ends.stopped_in.callback, RGUARD__CALLBACK_NONE);
    rguard__ends_close(&g.ends);
}

TEST_WITH(a_kill_counts_against_each_callback_but_not_after_it, fresh, fresh)
{
    for (enum rguard__callback c = RGUARD__CALLBACK_APPLY; c < RGUARD__CALLBACKS; c++) {
        /* Background work is too frequent to be written down. */
        if (c == RGUARD__CALLBACK_BACKGROUND) {
            continue;
        }
        fresh(state);
        killed(c, LAST, true);
        killed(c, LAST, false);
        killed(c, LAST, true);
        const struct rguard__end end = last_end();
        assert_int_equal(end.callback, c);
        assert_int_equal(end.subject, LAST);
        assert_int_equal(end.count, 2);
    }
}

TEST_WITH(another_entry_begins_another_count, fresh, fresh)
{
    killed(RGUARD__CALLBACK_APPLY, LAST, true);
    killed(RGUARD__CALLBACK_APPLY, LAST + 1, true);
    assert_int_equal(last_end().count, 1);
}

TEST_WITH(one_callback_does_not_repeat_the_end_in_another, fresh, fresh)
{
    killed(RGUARD__CALLBACK_VIEW_PREPARE, LAST, true);
    killed(RGUARD__CALLBACK_GET_SEAT, LAST, true);
    killed(RGUARD__CALLBACK_VIEW_PREPARE, LAST, true);
    assert_int_equal(last_end().repeated, 1u << RGUARD__CALLBACK_VIEW_PREPARE);
}

TEST_WITH(the_tail_grows_until_it_has_the_entry, fresh, fresh)
{
    for (unsigned kills = 1; kills <= 6; kills++) {
        fresh(state);
        for (unsigned i = 0; i < kills; i++) {
            killed(RGUARD__CALLBACK_APPLY, 5, true);
        }
        assert_int_equal(last_end().count, kills > 4 ? kills - 4 : 0);
    }
}

TEST_WITH(a_healthy_run_writes_down_only_its_loads, fresh, fresh)
{
    (void)start(true);
    for (enum rguard__callback c = RGUARD__CALLBACK_APPLY; c < RGUARD__CALLBACKS; c++) {
        const enum rguard__task task = rguard__callback_task(c);
        const struct rguard__call_scope scope = rguard__call_begin(&g, c, LAST);
        assert_int_equal(access(path, F_OK) == 0,
                         task == RGUARD__TASK_LOAD || task == RGUARD__TASK_OPEN);
        rguard__call_end(&scope);
    }
    rguard__ends_close(&g.ends);
}

TEST_WITH(a_snapshots_count_outlasts_a_close_but_not_a_build, fresh, fresh)
{
    killed(RGUARD__CALLBACK_SNAPSHOT, 7, true);
    assert_int_equal(last_end().count, 1);
    killed(RGUARD__CALLBACK_VIEW_WRITE, 8, true);
    assert_int_equal(last_end().count, 2);
    build++;
    killed(RGUARD__CALLBACK_SNAPSHOT, 9, true);
    assert_int_equal(last_end().count, 1);
}

TEST_WITH(a_damaged_file_blames_nothing, fresh, fresh)
{
    for (long at = 0; at < (long)sizeof g.ends.record; at += 7) {
        killed(RGUARD__CALLBACK_APPLY, LAST, true);
        FILE *f = fopen(path, "r+");
        const int byte = fseek(f, at, SEEK_SET) == 0 ? fgetc(f) : 0;
        assert_true(fseek(f, at, SEEK_SET) == 0 && fputc(byte ^ 1, f) != EOF && fclose(f) == 0);
        assert_int_equal(last_end().count, 0);
    }
}

TEST_WITH(kills_outside_calls_bring_a_pause_only_in_a_long_series, fresh, fresh)
{
    for (int number = 0; number < 2 * 2; number++) {
        const bool inside = number % 2 != 0, is_long = number / 2 != 0;
        fresh(state);
        for (int i = 0; i < (is_long ? 12 : 6); i++) {
            killed(RGUARD__CALLBACK_RESTORE, 7, inside);
        }
        (void)start(false);
        assert_int_equal(rguard__ends_pause_ms(&g.ends) > 0, inside || is_long);
        rguard__ends_close(&g.ends);
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
