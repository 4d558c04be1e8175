/* SPDX-License-Identifier: Apache-2.0 */
/* This file counts, refuses and prints the excuses that sim_excuse.h lists. */
#include "sim.h"

#include <string.h>

static const struct
{
    const char *name, *limit;
    enum excuse whole;
} excuses[EXCUSE_NAMES] = {
#define EXCUSE_ROW(name, text, limit) [EXCUSE_##name] = {text, limit, EXCUSE_##name},
#define PART_ROW(name, text, whole)   [EXCUSE_##name] = {text, NULL, EXCUSE_##whole},
    EXCUSES(EXCUSE_ROW) EXCUSE_PARTS(PART_ROW)
#undef EXCUSE_ROW
#undef PART_ROW
};

static bool refused[EXCUSE_NAMES];
/* These command-line options repeat the refusals. */
static char refusals[(EXCUSE_NAMES + 1) * 40];

/* Returns true if a step so far has brought in a directory without a cluster id. */
static bool has_directory_without_id(const struct world *w)
{
    for (const struct step *s = w->schedule->steps; s < w->schedule->steps + w->schedule->n; s++) {
        if (s->kind == STEP_FOREIGN && s->arg[1] != 0 && s->at <= w->now) {
            return true;
        }
    }
    return w->began_without_id;
}

bool excused(struct world *w, enum excuse which)
{
    const enum excuse whole = excuses[which].whole;
    /* One fault can make a majority wrong only through a snapshot that no second member could confirm. */
    if (which == EXCUSE_WRONG_MAJORITY && damage_has_one_cause(w)) {
        return w->unconfirmed != 0 && excused(w, EXCUSE_UNCONFIRMED);
    }
    if (refused[which] || refused[whole] ||
        (whole == EXCUSE_OLD_RELEASE && !has_directory_without_id(w))) {
        return false;
    }
    if (w->verbose && w->count.excuses[whole] == 0) {
        printf("%*sexcuse: %s\n", 12, "", excuses[whole].name);
    }
    w->count.excuses[whole] = w->count.excused = 1;
    return true;
}

bool excuse_refuse(const char *name)
{
    const size_t used = strlen(refusals);
    bool exists = false;
    for (size_t i = 0; i < EXCUSE_NAMES; i++) {
        if (i != EXCUSE_KINDS && strcmp(name, excuses[i].name) == 0) {
            refused[i] = exists = true;
        }
    }
    snprintf(refusals + used, sizeof refusals - used, " --refuse %s", name);
    return exists;
}

const char *excuse_refusals(void)
{
    return refusals;
}

void excuse_list(FILE *to)
{
    for (size_t i = 0; i < EXCUSE_KINDS; i++) {
        fprintf(to, "%-23s%s\n", excuses[i].name, excuses[i].limit);
    }
}

void excuse_report(const uint64_t seeds[EXCUSE_KINDS], bool json, FILE *to)
{
    for (size_t i = 0; i < EXCUSE_KINDS; i++) {
        const unsigned long long n = seeds[i];
        if (json) {
            fprintf(to, "%c\"%s\":%llu%s", i == 0 ? '{' : ',', excuses[i].name, n,
                    i + 1 == EXCUSE_KINDS ? "}" : "");
        } else if (n > 0) {
            fprintf(to, "%8llu %-23sdocs/%s\n", n, excuses[i].name, excuses[i].limit);
        }
    }
}
