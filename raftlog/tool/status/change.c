/* SPDX-License-Identifier: Apache-2.0 */
/* Parses and prints a membership change, and recognises its result. */
#include "raftlog/tool/status/change.h"
#include "raftlog/tool/status/status.h"

#include <inttypes.h>
#include <string.h>
#include <strings.h>

static const struct
{
    const char *name;
    unsigned words;
    const char *expects;
} verbs[] = {
    {"", 0, "expected list, add, promote, demote, remove, replace, move or lead"},
    [RGUARD_CHANGE_ADD] = {"add", 3, "expected add ID HOST:PORT"},
    [RGUARD_CHANGE_PROMOTE] = {"promote", 2, "expected promote ID"},
    [RGUARD_CHANGE_DEMOTE] = {"demote", 2, "expected demote ID"},
    [RGUARD_CHANGE_REMOVE] = {"remove", 2, "expected remove ID"},
    [RGUARD_CHANGE_REPLACE] = {"replace", 3, "expected replace OLD-ID NEW-ID"},
    [RGUARD_CHANGE_MOVE] = {"move", 3, "expected move ID HOST:PORT"},
    [RGUARD_CHANGE_LEAD] = {"lead", 2, "expected lead ID"},
};

const char *rguard__change_parse(char *const *words, unsigned n, struct rguard_change *out)
{
    int kind = RGUARD_CHANGE_LEAD;
    while (kind > 0 && strcasecmp(words[0], verbs[kind].name) != 0) {
        kind--;
    }
    *out = (struct rguard_change){.size = sizeof *out, .kind = kind};
    if (n != verbs[kind].words || !st_number(words[1], &out->id) || out->id == 0) {
        return verbs[kind].expects;
    }
    if (kind == RGUARD_CHANGE_REPLACE) {
        return st_number(words[2], &out->by) && out->by != 0 ? NULL : verbs[kind].expects;
    }
    out->address = n == 3 ? words[2] : NULL;
    return NULL;
}

void rguard__change_format(const struct rguard_change *change, char *text, size_t cap)
{
    struct rguard_text out = {text, cap, 0};
    rguard__text_add(&out, "%s %" PRIu64, verbs[change->kind].name, change->id);
    if (change->kind == RGUARD_CHANGE_REPLACE) {
        rguard__text_add(&out, " %" PRIu64, change->by);
    } else if (change->address != NULL) {
        rguard__text_add(&out, " %s", change->address);
    }
}

bool rguard__change_is_shown(const struct rguard_change *change,
                             const struct rguard_member *members, unsigned n)
{
    const struct rguard_member *m = NULL, *by = NULL;
    for (unsigned i = 0; i < n; i++) {
        m = members[i].id == change->id ? &members[i] : m;
        by = members[i].id == change->by ? &members[i] : by;
    }
    switch (change->kind) {
        case RGUARD_CHANGE_PROMOTE:
            return m != NULL && m->votes;
        case RGUARD_CHANGE_DEMOTE:
            return m != NULL && !m->votes;
        case RGUARD_CHANGE_REMOVE:
            return m == NULL;
        case RGUARD_CHANGE_REPLACE:
            return m == NULL && by != NULL && by->votes;
        case RGUARD_CHANGE_LEAD:
            return m != NULL && m->leads;
        default:
            return m != NULL && strcmp(m->address, change->address) == 0;
    }
}
