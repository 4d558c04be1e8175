/* SPDX-License-Identifier: Apache-2.0 */
/* The recorder of the history, on a real directory. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include "raftlog/trouble/recorder.h"
#include "sh.h"

static char dir[256];
static struct rguard_recorder *h;

static int set_up(void **state)
{
    (void)state;
    snprintf(dir, sizeof dir, "%s/recorder-XXXXXX",
             getenv("TMPDIR") != NULL ? getenv("TMPDIR") : "/tmp");
    h = mkdtemp(dir) != NULL ? rguard__recorder_open(dir) : NULL;
    return h == NULL;
}

static int tear_down(void **state)
{
    (void)state;
    rguard__recorder_close(h);
    return sh_run("rm -r %s", dir);
}

static void reopen(void)
{
    rguard__recorder_close(h);
    h = rguard__recorder_open(dir);
}

static void add(const char *code, const char *topic, unsigned number)
{
    struct rguard_trouble_record r = {.member = 1};
    snprintf(r.code, sizeof r.code, "%s", code);
    snprintf(r.text, sizeof r.text, "%s %u", topic, number);
    rguard__recorder_add(h, &r, topic);
}

static unsigned count(const char *text)
{
    unsigned n = 0;
    for (struct rguard_trouble_record r = {.serial = 0}; rguard__recorder_next(h, r.serial, &r);) {
        n += strstr(r.text, text) != NULL;
    }
    return n;
}

static void test_a_storm_displaces_only_its_own_kind_over_restarts(void **state)
{
    (void)state;
    add("crash", "rare", 0);
    add("log", "rare", 1);
    for (unsigned i = 1; i <= 2000; i++) {
        rguard__recorder_start(h);
        add("log", "storm", i);
        if (i % 500 == 0) {
            reopen();
        }
    }
    assert_true(rguard__recorder_was_intact(h));
    assert_int_equal(count("rare"), 2);
    assert_int_equal(count("storm"), RGUARD_RECORDS - 2);
    assert_int_equal(count("storm 2000"), 1);
    assert_int_equal(count("storm 1490"), 0);
    sh_exited(sh_run("test $(cat %s/* | wc -c) = 262144", dir), 0);
}

static void test_the_start_of_this_process_never_gives_way(void **state)
{
    (void)state;
    add("started", "start", 0);
    for (unsigned i = 0; i < 4 * RGUARD_RECORDS; i++) {
        add("starte", "dstart", i); /* This record is of the same kind. */
    }
    assert_int_equal(rguard__recorder_newest(h, "started"), 1);
}

static void test_only_a_logged_line_is_not_repeated(void **state)
{
    (void)state;
    for (unsigned i = 0; i < 3; i++) {
        add("log", "line", 0);
        add("crash", "incident", 0);
    }
    assert_int_equal(count("line"), 1);
    assert_int_equal(count("incident"), 3);
}

static void test_nothing_is_written_before_the_start(void **state)
{
    (void)state;
    add("crash", "incident", 0);
    reopen();
    sh_exited(sh_run("test -z \"$(ls -A %s)\"", dir), 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_a_storm_displaces_only_its_own_kind_over_restarts,
                                        set_up, tear_down),
        cmocka_unit_test_setup_teardown(test_the_start_of_this_process_never_gives_way, set_up,
                                        tear_down),
        cmocka_unit_test_setup_teardown(test_only_a_logged_line_is_not_repeated, set_up, tear_down),
        cmocka_unit_test_setup_teardown(test_nothing_is_written_before_the_start, set_up,
                                        tear_down),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
