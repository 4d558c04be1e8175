/* SPDX-License-Identifier: Apache-2.0 */
/* The model oracle of the log, a minute of it: with fixed seeds it must stay green, and turn red
 * within a stated number of cases for each bug that a test build can plant. `make soak` is the long
 * form. RGUARD_ORACLE_FACTOR=N multiplies the numbers of cases. A brief run plants no bug. */
#include <stdint.h>

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "brief.h"
#include "sh.h"
#include "unit.h"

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

TEST(power_failures)
{
    char classes[128];
    (void)snprintf(classes, sizeof classes, "--crash %lu --single 0 --double 0 --stale 0 --scrub 0",
                   cases(500));
    for (unsigned long seed = 1; seed <= 3; seed++) {
        green(classes, seed);
    }
}

TEST(faults_at_rest)
{
    char classes[128];
    (void)snprintf(classes, sizeof classes,
                   "--crash 0 --stale 0 --scrub 0 --single %lu --double %lu", cases(40000),
                   cases(20000));
    green(classes, 1);
}

TEST(earlier_epochs)
{
    char classes[128];
    (void)snprintf(classes, sizeof classes, "--crash 0 --single 0 --double 0 --scrub 0 --stale %lu",
                   cases(500));
    green(classes, 1);
}

TEST(rot_in_use)
{
    char classes[128];
    (void)snprintf(classes, sizeof classes, "--crash 0 --single 0 --double 0 --stale 0 --scrub %lu",
                   cases(20000));
    green(classes, 1);
}

/* The name of the test, the bug, the class of cases that finds it, and within how many. */
struct planted
{
    const char *bug, *name, *class;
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
TEST(replays)
{
    char first[sizeof sh_output], arguments[128];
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

TEST(usage)
{
    assert_int_equal(oracle("", "--nonsense"), 64);
    assert_int_equal(oracle("", "--case 1"), 64);
    assert_int_equal(oracle("", "--seed x"), 64);
    assert_int_equal(oracle("", "--help"), 0);
}

int main(void)
{
    static struct planted bugs[] = {
        {"no_sync", "no_sync", "crash", 20},
        {"early_ack", "early_ack", "crash", 100},
        {"second_vote", "second_vote", "crash", 100},
        {"ignore_salt", "ignore_salt", "stale", 100},
        {"drop_corrupt", "drop_corrupt", "single", 100},
        {"acked_lsn", "acked_lsn", "single", 100},
        {"wal_crc", "wal_crc", "single", 100},
        {"wal_crc", "wal_crc_in_use", "scrub", 100},
        {"repair_identity", "repair_identity", "single", 500},
        {"high_water", "high_water", "single", 5000},
        {"newest_segment", "newest_segment", "single", 5000},
        {"short_segment", "short_segment", "single", 5000},
        {"stale_is_blank", "stale_is_blank", "crash", 20},
    };
    for (size_t i = 0; !is_brief() && i < sizeof bugs / sizeof *bugs; i++) {
        ADD_TEST(bugs[i].name, red, NULL, NULL, &bugs[i]);
    }
    return run_all_tests(NULL, NULL);
}
