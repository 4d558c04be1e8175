/* SPDX-License-Identifier: Apache-2.0 */
/* These functions run the simulator, and require a verdict. A control is a run that must fail, because a
 * rule is switched off or an excuse is refused. It tests the oracles and not the library, so a brief run
 * has none. */
#ifndef TESTS_SIM_RUN_H
#define TESTS_SIM_RUN_H

#include <glob.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>

#include "brief.h"
#include "sh.h"
#include "unit.h"
#include "versions.h"

enum { GREEN = 0, CRASH = 127, LIVENESS = 128, SAFETY = 129, ANY = -1 };

#define GREEN_SEEDS 12u

static inline int simulate(const char *off, const char *arguments)
{
    return sh_run("RGUARD_TEST_OFF=%s %s/rguard-sim --shrink 0 %s", off, sh_testing_bin(),
                  arguments);
}

static inline void expect(int code, const char *off, const char *arguments)
{
    if (code != GREEN && (is_brief() || shows_0_15_only(off))) {
        return;
    }
    char fewer[280];
    const char *seeds = strstr(arguments, "--seeds ");
    /* A brief run appends a smaller --seeds, which wins. A search for a failure needs all its seeds. */
    if (code == GREEN && seeds != NULL && strstr(seeds + 1, "--seeds ") == NULL) {
        (void)snprintf(fewer, sizeof fewer, "%s --seeds %lu", arguments,
                       sh_share_of(strtoul(seeds + strlen("--seeds "), NULL, 10)));
        arguments = fewer;
    }
    int got = simulate(off, arguments);
    if (code == ANY ? got < CRASH : got != code) {
        fail_msg("exit code %d, off '%s': %s\n%s", got, off, arguments, sh_output);
    }
    if (code != GREEN && off[0] != '\0') { /* The very seed that failed passes with the rule on. */
        char again[320];
        (void)snprintf(again, sizeof again, "%s --seed %lu --seeds 1", arguments, sh_failed_seed());
        expect(GREEN, "", again);
    }
}

/* The schedule passes, and ends with the verdict @cut once the cure @off is switched off. GREEN
 * means that only a profile in the table of test_sim.c shows the defect without the cure. */
static inline void schedule(const char *name, unsigned seed, const char *off, int cut)
{
    char red[256], green[256];
    if (sh_is_out_of_focus(off)) {
        return;
    }
    (void)snprintf(red, sizeof red, "--schedule tests/sim/schedules/%s.sched --seed %u --seeds 40",
                   name, seed);
    (void)snprintf(green, sizeof green,
                   "--schedule tests/sim/schedules/%s.sched --seed %u --seeds %u", name, seed,
                   GREEN_SEEDS);
    expect(GREEN, "", green);
    if (cut != GREEN) {
        expect(cut, off, red);
    }
}

/* Requires the schedule @name to pass with the seed in its file, which once showed a fault. */
static inline void passes(const char *name)
{
    char arguments[128];
    (void)snprintf(arguments, sizeof arguments, "--schedule tests/sim/schedules/%s.sched", name);
    expect(GREEN, "", arguments);
}

/* Requires the schedule @name to pass with each seed from 1 to @seeds. */
static inline void seeds_pass(const char *name, unsigned seeds)
{
    char arguments[128];
    (void)snprintf(arguments, sizeof arguments,
                   "--schedule tests/sim/schedules/%s.sched --seeds %u", name, seeds);
    expect(GREEN, "", arguments);
}

/* The schedule's own seed is green, and shows that the rule @off is missing. If a change has shifted
 * that run, other seeds are searched. Store the one that is found, to keep the test short. */
static inline void found(const char *name, const char *off, int cut)
{
    char arguments[128];
    if (is_brief() || sh_is_out_of_focus(off)) {
        return;
    }
    (void)snprintf(arguments, sizeof arguments, "--schedule tests/sim/schedules/%s.sched", name);
    expect(GREEN, "", arguments);
    if (shows_0_15_only(off) || simulate(off, arguments) == cut) {
        return;
    }
    (void)strcat(arguments, " --seeds 1000");
    expect(cut, off, arguments);
}

/* Requires the schedule @name to fail without the stated limit @excuse, and to pass with it. A change
 * of timing can move the stored seed past the situation, so other seeds count too. */
static inline void rests_on(const char *name, const char *excuse)
{
    char arguments[160], more[200];
    (void)snprintf(arguments, sizeof arguments,
                   "--schedule tests/sim/schedules/%s.sched --refuse %s", name, excuse);
    (void)snprintf(more, sizeof more, "%s --seeds 100 --jobs 1", arguments);
    if (simulate("", arguments) < CRASH && simulate("", more) < CRASH) {
        fail_msg("no seed fails: %s\n%s", more, sh_output);
    }
    (void)snprintf(arguments, sizeof arguments,
                   "--schedule tests/sim/schedules/%s.sched --seed %lu", name, sh_failed_seed());
    expect(GREEN, "", arguments);
}

/* Adds a case for each file in tests/sim/schedules/. Its title and its state are the schedule's name. */
static inline void add_test_for_each_schedule(CMUnitTestFunction function)
{
    static glob_t files;
    if (glob("tests/sim/schedules/*.sched", 0, NULL, &files) != 0) {
        fprintf(stderr, "there is no schedule; run this from the top of the checkout\n");
        exit(1);
    }
    for (size_t i = 0; i < files.gl_pathc; i++) {
        char *name = strrchr(files.gl_pathv[i], '/') + 1;
        *strrchr(name, '.') = '\0';
        ADD_TEST(name, function, NULL, NULL, name);
    }
}

#endif
