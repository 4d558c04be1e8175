/* SPDX-License-Identifier: Apache-2.0 */
/* This file prints and parses a setup. */
#include "tests/sim/sim.h"

#include <string.h>

#include "raftlog/node/node.h"

/* A shorter election timeout would leave no room for its heartbeats. */
#define LEAST_ELECTION_MS 100u

static const struct
{
    const char *name;
    size_t offset;
    unsigned most;
} settings[] = {
#define SETTING_ROW(name, most) {#name, offsetof(struct setup, name), most},
    SETTINGS(SETTING_ROW)
#undef SETTING_ROW
};
#define N_SETTINGS (sizeof settings / sizeof settings[0])

unsigned *setup_setting(struct setup *s, size_t i)
{
    return i < N_SETTINGS ? (void *)((char *)s + settings[i].offset) : NULL;
}

bool setup_has_option(const struct setup *s)
{
    struct setup copy = *s;
    bool has = false;
    for (size_t i = 0; i < N_SETTINGS; i++) {
        has = has || (settings[i].offset >= offsetof(struct setup, proposes) &&
                      *setup_setting(&copy, i) != 0);
    }
    return has;
}

bool setup_checks_snapshots(const struct setup *s)
{
    return s->checks_snapshots || (s->saves == SAVES_FILES && !s->no_digest);
}

void setup_print(const struct setup *s, FILE *to)
{
    struct setup copy = *s;
    if (!s->is_drawn) {
        return;
    }
    fputs("setup", to);
    for (size_t i = 0; i < N_SETTINGS; i++) {
        if (*setup_setting(&copy, i) != 0) {
            fprintf(to, " %s %u", settings[i].name, *setup_setting(&copy, i));
        }
    }
    fputc('\n', to);
}

const char *setup_read(struct setup *s, char *words)
{
    static char wrong[80];
    char *rest = NULL;
    s->is_drawn = true;
    for (const char *name = strtok_r(words, " \t", &rest); name != NULL;
         name = strtok_r(NULL, " \t", &rest)) {
        const char *text = strtok_r(NULL, " \t", &rest);
        uint64_t value;
        size_t i = 0;
        while (i < N_SETTINGS && strcmp(name, settings[i].name) != 0) {
            i++;
        }
        if (i == N_SETTINGS) {
            snprintf(wrong, sizeof wrong, "no such setting: %.40s", name);
            return wrong;
        }
        if (text == NULL || !schedule_number(text, &value) || value > settings[i].most) {
            snprintf(wrong, sizeof wrong, "%s needs a number from 0 to %u", name, settings[i].most);
            return wrong;
        }
        *setup_setting(s, i) = (unsigned)value;
    }
    if (s->link_kb != 0 && s->link_kb < VALUE_BYTES / setup_election_ms(s)) {
        return "the largest entry does not cross such a link in an election timeout";
    }
    return setup_election_ms(s) < LEAST_ELECTION_MS ? "the election timeout is under 100 ms" : NULL;
}

unsigned setup_election_ms(const struct setup *s)
{
    return !s->is_drawn ? ELECTION_MS : s->election_ms != 0 ? s->election_ms : RGUARD_ELECTION_MS;
}

unsigned setup_heartbeat_ms(const struct setup *s)
{
    return setup_election_ms(s) / (s->heartbeats != 0 ? s->heartbeats + 2 : 10);
}
