/* SPDX-License-Identifier: Apache-2.0 */
/* The model oracle of the log, a minute of it: with fixed seeds it must stay green, and turn red
 * within a stated number of cases for each bug that a test build can plant. `make soak` is the long
 * form. RGUARD_ORACLE_FACTOR=N multiplies the numbers of cases. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "sh.h"

/* Runs the oracle and returns its exit code; what it has printed is in sh_output. */
static int oracle(const char *planted, const char *arguments)
{
    return sh_run("RGUARD_TEST_OFF=%s %s/rguard-wal-oracle %s", planted, sh_testing_bin(),
                  arguments);
}

static void green(const char *classes, unsigned long seed)
{
    char arguments[256];
    (void)snprintf(arguments, sizeof arguments, "--seed %lu %s", seed, classes);
    sh_exited(oracle("", arguments), 0);
}

static unsigned long cases(unsigned long usual)
{
    const char *text = getenv("RGUARD_ORACLE_FACTOR");
    unsigned long n = text != NULL ? strtoul(text, NULL, 10) : 1;
    return sh_share_of(usual * (n > 0 ? n : 1));
}

static void power_failures(void **state)
{
    char classes[128];
    (void)state;
    (void)snprintf(classes, sizeof classes, "--crash %lu --single 0 --double 0 --stale 0 --scrub 0",
                   cases(500));
    for (unsigned long seed = 1; seed <= 3; seed++) {
        green(classes, seed);
    }
}

static void faults_at_rest(void **state)
{
    char classes[128];
    (void)state;
    (void)snprintf(classes, sizeof classes,
                   "--crash 0 --stale 0 --scrub 0 --single %lu --double %lu", cases(40000),
                   cases(20000));
    green(classes, 1);
}

static void earlier_epochs(void **state)
{
    char classes[128];
    (void)state;
    (void)snprintf(classes, sizeof classes, "--crash 0 --single 0 --double 0 --scrub 0 --stale %lu",
                   cases(500));
    green(classes, 1);
}

static void rot_in_use(void **state)
{
    char classes[128];
    (void)state;
    (void)snprintf(classes, sizeof classes, "--crash 0 --single 0 --double 0 --stale 0 --scrub %lu",
                   cases(20000));
    green(classes, 1);
}

/* The bug, the class of cases that finds it, and within how many. */
struct planted
{
    const char *bug, *class;
    unsigned within;
};

static void red(void **state)
{
    static const struct planted *last;
    const struct planted *p = *state;
    /* The cases need not run without a bug again if the test before this one has passed on them. */
    const bool is_known_green =
        last != NULL && strcmp(last->class, p->class) == 0 && last->within == p->within;
    char arguments[256];
    for (unsigned long seed = 1; seed <= 3; seed++) {
        (void)snprintf(arguments, sizeof arguments,
                       "--seed %lu --crash 0 --single 0 --double 0 --stale 0 --scrub 0 --%s %u",
                       seed, p->class, p->within);
        if (!is_known_green) {
            assert_int_equal(oracle("", arguments), 0);
        }
        if (oracle(p->bug, arguments) != 1 || strstr(sh_output, "again: ") == NULL) {
            fail_msg("%s is not found in %u cases of seed %lu: %s", p->bug, p->within, seed,
                     sh_output);
        }
    }
    last = p;
}

/* The same seed, the same case, the same story. */
static void replays(void **state)
{
    char first[sizeof sh_output], arguments[128];
    (void)state;
    assert_int_equal(
        oracle("early_ack", "--seed 7 --crash 100 --single 0 --double 0 --stale 0 --scrub 0"), 1);
    const char *again = strstr(sh_output, "again: rguard-wal-oracle ");
    assert_non_null(again);
    (void)snprintf(arguments, sizeof arguments, "%.*s",
                   (int)strcspn(again + strlen("again: rguard-wal-oracle "), "\n"),
                   again + strlen("again: rguard-wal-oracle "));
    assert_int_equal(oracle("early_ack", arguments), 1);
    memcpy(first, sh_output, sizeof first);
    assert_int_equal(oracle("early_ack", arguments), 1);
    assert_string_equal(first, sh_output);
}

static void usage(void **state)
{
    (void)state;
    assert_int_equal(oracle("", "--nonsense"), 64);
    assert_int_equal(oracle("", "--case 1"), 64);
    assert_int_equal(oracle("", "--seed x"), 64);
    assert_int_equal(oracle("", "--help"), 0);
}

int main(void)
{
    static struct planted bugs[] = {
        {"no_sync", "crash", 20},           {"early_ack", "crash", 100},
        {"second_vote", "crash", 100},      {"ignore_salt", "stale", 100},
        {"drop_corrupt", "single", 100},    {"acked_lsn", "single", 100},
        {"wal_crc", "single", 100},         {"wal_crc", "scrub", 100},
        {"repair_identity", "single", 500}, {"high_water", "single", 5000},
        {"newest_segment", "single", 5000}, {"short_segment", "single", 5000},
        {"stale_is_blank", "crash", 20}};
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(power_failures),
        cmocka_unit_test(faults_at_rest),
        cmocka_unit_test(earlier_epochs),
        cmocka_unit_test(rot_in_use),
        {"planted_no_sync", red, NULL, NULL, &bugs[0]},
        {"planted_early_ack", red, NULL, NULL, &bugs[1]},
        {"planted_second_vote", red, NULL, NULL, &bugs[2]},
        {"planted_ignore_salt", red, NULL, NULL, &bugs[3]},
        {"planted_drop_corrupt", red, NULL, NULL, &bugs[4]},
        {"planted_acked_lsn", red, NULL, NULL, &bugs[5]},
        {"planted_wal_crc", red, NULL, NULL, &bugs[6]},
        {"planted_wal_crc_in_use", red, NULL, NULL, &bugs[7]},
        {"planted_repair_identity", red, NULL, NULL, &bugs[8]},
        {"planted_high_water", red, NULL, NULL, &bugs[9]},
        {"planted_newest_segment", red, NULL, NULL, &bugs[10]},
        {"planted_short_segment", red, NULL, NULL, &bugs[11]},
        {"planted_stale_is_blank", red, NULL, NULL, &bugs[12]},
        cmocka_unit_test(replays),
        cmocka_unit_test(usage),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
