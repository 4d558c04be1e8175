/* SPDX-License-Identifier: Apache-2.0 */
/* This file counts, refuses and prints the excuses that sim_excuse.h lists. */
#include "sim.h"

#include <string.h>

static const struct
{
    const char *name, *limit;
} excuses[EXCUSE_KINDS] = {
#define EXCUSE_ROW(name, text, limit) {text, limit},
    EXCUSES(EXCUSE_ROW)
#undef EXCUSE_ROW
};

static bool refused[EXCUSE_KINDS];

bool excused(struct world *w, enum excuse which)
{
    if (refused[which]) {
        return false;
    }
    if (w->verbose && w->count.excuses[which] == 0) {
        printf("%*sexcuse: %s\n", 12, "", excuses[which].name);
    }
    w->count.excuses[which] = w->count.excused = 1;
    return true;
}

bool excuse_refuse(const char *name)
{
    for (size_t i = 0; i < EXCUSE_KINDS; i++) {
        if (strcmp(name, excuses[i].name) == 0) {
            refused[i] = true;
            return true;
        }
    }
    return false;
}

const char *excuse_refusals(void)
{
    static char text[EXCUSE_KINDS * 40];
    size_t used = 0;
    for (size_t i = 0; i < EXCUSE_KINDS; i++) {
        if (refused[i]) {
            used +=
                (size_t)snprintf(text + used, sizeof text - used, " --refuse %s", excuses[i].name);
        }
    }
    return text;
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
