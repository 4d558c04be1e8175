/* SPDX-License-Identifier: Apache-2.0 */
/* rguard-doctor as a user runs it: exit codes, output, and that it finds a trap that does not work.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

#include <cmocka.h>

#include "sh.h"

/* Runs `ENV BIN/rguard-doctor ARGS`, both streams into sh_output; its exit code. */
static int doctor(const char *bin_variable, const char *env, const char *args)
{
    int code = sh_run("%s \"${%s:?}/rguard-doctor\" %s", env, bin_variable, args);
    assert_int_not_equal(code, 255);
    return code;
}

static void test_healthy_machine(void **state)
{
    (void)state;
    int rc = doctor("RGUARD_BIN", "", "");
    assert_true(rc == 0 || rc == 1); /* an older kernel is degraded, and that is no failure */
    sh_printed("was trapped, attributed and rolled back");
    sh_printed(rc == 0 ? "verdict: all that is needed works" : "verdict: degraded");
}

static void test_json(void **state)
{
    (void)state;
    int rc = doctor("RGUARD_BIN", "", "--json");
    assert_true(rc == 0 || rc == 1);
    static const char *const keys[] = {"version",    "verdict",        "own_segv",     "madv_guard",
                                       "huge_pages", "userfaultfd_wp", "pagemap_scan", "io_uring",
                                       "pkeys",      "crc32c",         "selftest"};
    for (size_t i = 0; i < sizeof keys / sizeof keys[0]; i++) {
        char key[40];
        snprintf(key, sizeof key, "\"%s\":", keys[i]);
        sh_printed(key);
    }
    assert_int_equal(sh_output[0], '{');
    assert_string_equal(sh_output + strlen(sh_output) - 2, "}\n");
    sh_printed("\"selftest\":true");
}

static void test_forced_fallbacks_are_degraded_and_still_trap(void **state)
{
    (void)state;
    static const char *const forced[][2] = {
        {"no-madv-guard", "\"madv_guard\":false"},
        {"no-uffd", "\"userfaultfd_wp\":false"},
        {"no-memfd", "\"memfd\":false"},
        {"no-vm-readv", "\"vm_readv\":false"},
        {"no-pagemap-scan,no-huge-pages", "\"huge_pages\":false"}};
    for (size_t i = 0; i < sizeof forced / sizeof forced[0]; i++) {
        char env[80];
        snprintf(env, sizeof env, "RGUARD_FORCE=%s", forced[i][0]);
        assert_int_equal(doctor("RGUARD_BIN", env, "--json"), 1);
        sh_printed(forced[i][1]);
        sh_printed("\"verdict\":\"degraded\"");
        sh_printed("\"selftest\":true");
    }
    doctor("RGUARD_BIN", "RGUARD_FORCE=no-uffd", "");
    sh_printed("without it: audit seals do not audit: undeclared writes are not found");
    doctor("RGUARD_BIN", "RGUARD_FORCE=no-uffd,no-ufd", "--json");
    sh_printed("'no-ufd' is unknown and ignored; there are: no-huge-pages");
    assert_null(strstr(sh_output, "'no-uffd'"));
    doctor("RGUARD_BIN", "RGUARD_HAEP=1 RGUARD_FAILPOINT=1 rguard_strict=1", "--json");
    sh_printed("RGUARD_HAEP is unknown and ignored; did you mean RGUARD_HEAP?");
    sh_printed("RGUARD_FAILPOINT is unknown and ignored; did you mean RGUARD_FAILPOINTS?");
    sh_printed("rguard_strict is unknown and ignored; did you mean RGUARD_STRICT?");
    doctor("RGUARD_BIN", "RGUARD_STRICT=0 RGUARD_KV_PORT=1 RGUARD_FAILPOINTS_NODE=n", "--json");
    assert_null(strstr(sh_output, "did you mean"));
}

static void test_a_trap_that_does_not_work_is_found(void **state)
{
    (void)state;
    static const char *const off[][2] = {
        {"guard_pages", "a store into a guard page was not noticed"},
        {"trap", "the fault was not trapped: killed by signal 11"},
        {"undo", "the window was not rolled back"}};
    for (size_t i = 0; i < sizeof off / sizeof off[0]; i++) {
        char env[80];
        snprintf(env, sizeof env, "ulimit -c 0; RGUARD_TEST_OFF=%s", off[i][0]);
        assert_int_equal(doctor("RGUARD_TESTING_BIN", env, ""), 2);
        sh_printed(off[i][1]);
        sh_printed("verdict: unusable");
        assert_int_equal(doctor("RGUARD_TESTING_BIN", env, "--json"), 2);
        sh_printed("\"selftest\":false");
    }
}

static void test_product_build_has_no_switches(void **state)
{
    (void)state;
    int rc = doctor("RGUARD_BIN", "RGUARD_TEST_OFF=guard_pages,trap,undo", "");
    assert_true(rc == 0 || rc == 1);
}

static void test_usage(void **state)
{
    (void)state;
    assert_int_equal(doctor("RGUARD_BIN", "", "--help"), 0);
    assert_memory_equal(sh_output, "usage: rguard-doctor", 20);
    static const char *const codes[] = {"0 all that", "1 degraded", "2 unusable", "64 ", "74 "};
    for (size_t i = 0; i < sizeof codes / sizeof codes[0]; i++) {
        sh_printed(codes[i]);
    }
    assert_int_equal(doctor("RGUARD_BIN", "", "-h"), 0);
    assert_memory_equal(sh_output, "usage: rguard-doctor", 20);
    assert_int_equal(doctor("RGUARD_BIN", "", "--version"), 0);
    assert_memory_equal(sh_output, "rguard-doctor 0.", 16);
    assert_int_equal(doctor("RGUARD_BIN", "", "--nonsense"), 64);
    assert_string_equal(sh_output,
                        "rguard-doctor: --nonsense: no such option (see rguard-doctor --help)\n");
    assert_int_equal(doctor("RGUARD_BIN", "", "extra"), 64);
}

/* A full disk under the answer says nothing about the machine. */
static void test_what_cannot_be_written_is_no_verdict(void **state)
{
    (void)state;
    assert_int_equal(doctor("RGUARD_BIN", "", ">/dev/full"), 74);
    sh_printed("rguard-doctor: standard output: No space left on device");
    assert_int_equal(doctor("RGUARD_BIN", "", "--help >/dev/full"), 74);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_healthy_machine),
        cmocka_unit_test(test_json),
        cmocka_unit_test(test_forced_fallbacks_are_degraded_and_still_trap),
        cmocka_unit_test(test_a_trap_that_does_not_work_is_found),
        cmocka_unit_test(test_product_build_has_no_switches),
        cmocka_unit_test(test_usage),
        cmocka_unit_test(test_what_cannot_be_written_is_no_verdict),
    };
    return cmocka_run_group_tests_name("doctor", tests, NULL, NULL);
}
