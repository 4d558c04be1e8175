/* SPDX-License-Identifier: Apache-2.0 */
/* This file lists the faults of the library that the simulator finds, and that are yet to be mended. A run
 * that meets one ends there, is counted, and passes, so that only a new fault is red. Unlike an excuse, a
 * known failure rests on no stated limit.
 *
 * Invariant: no failure of safety is listed. Each kind has the schedule known_NAME.sched, which a test runs
 * with `--refuse NAME`, so a row goes when its fault is mended. */
#include "tests/sim/sim.h"

#include <string.h>

/* A failure is of a kind if its text has the @words, and the schedule has the @step. */
static const struct
{
    const char *name, *words;
    enum step_kind step;
} kinds[] = {
    {"misuse_repeats", "one misuse of a block", STEP_MISUSE},
    {"deadly_queries", "deadly queries take", STEP_DEADLY_QUERIES},
};

#define KINDS (sizeof kinds / sizeof kinds[0])
_Static_assert(KINDS <= MOST_KNOWN, "each kind has a counter");

static bool refused[KINDS];

bool known_failure(struct world *w, const char *why)
{
    for (size_t i = 0; i < KINDS; i++) {
        if (!refused[i] && strstr(why, kinds[i].words) != NULL &&
            (kinds[i].step == STEP_KINDS || schedule_has(w->schedule, kinds[i].step))) {
            w->count.known[i] = 1;
            return true;
        }
    }
    return false;
}

bool known_refuse(const char *name)
{
    bool is_known = false;
    for (size_t i = 0; i < KINDS; i++) {
        const bool is_named = strcmp(name, kinds[i].name) == 0 || strcmp(name, "known") == 0;
        refused[i] = refused[i] || is_named;
        is_known = is_known || is_named;
    }
    return is_known;
}

void known_report(const uint64_t seeds[MOST_KNOWN], bool json, FILE *to)
{
    for (size_t i = 0; i < KINDS; i++) {
        const unsigned long long n = seeds[i];
        if (json) {
            fprintf(to, "%s\"%s\":%llu", i == 0 ? "" : ",", kinds[i].name, n);
        } else if (n > 0) {
            fprintf(to, "%8llu %-23sa known failure\n", n, kinds[i].name);
        }
    }
}
