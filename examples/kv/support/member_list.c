/* SPDX-License-Identifier: Apache-2.0 */

/* Prints and parses the member list and membership changes. Each member has a line like this, to
 * whose end later releases may add fields:
 *
 *     id=1 address=a:7101 announce=a:7201 votes=1 leads=0 alive=1 learns=0 lag=0 */

#include "member_list.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <strings.h>

static const struct verb
{
    const char *name;
    int kind;
    unsigned words;
    const char *expects;
} verbs[] = {
    {"add", RGUARD_CHANGE_ADD, 3, "expected add ID HOST:PORT"},
    {"promote", RGUARD_CHANGE_PROMOTE, 2, "expected promote ID"},
    {"demote", RGUARD_CHANGE_DEMOTE, 2, "expected demote ID"},
    {"remove", RGUARD_CHANGE_REMOVE, 2, "expected remove ID"},
    {"replace", RGUARD_CHANGE_REPLACE, 3, "expected replace OLD-ID NEW-ID"},
    {"move", RGUARD_CHANGE_MOVE, 3, "expected move ID HOST:PORT"},
    {"lead", RGUARD_CHANGE_LEAD, 2, "expected lead ID"},
    {NULL, 0, 0, "expected list, add, promote, demote, remove, replace, move or lead"},
};

const char *kv_change_parse(char *const *words, unsigned n, struct kv_change *change)
{
    struct rguard_change *what = &change->what;
    char last[KV_ADDRESS_CAP + 1] = "";
    const struct verb *verb = verbs;
    while (verb->name != NULL && strcasecmp(words[0], verb->name) != 0) {
        verb++;
    }
    *what = (struct rguard_change){.size = sizeof *what, .kind = verb->kind};
    if (n != verb->words || !kv_number(words[1], 1, UINT64_MAX, &what->id)) {
        return verb->expects;
    }
    if (verb->kind == RGUARD_CHANGE_REPLACE) {
        if (!kv_number(words[2], 1, UINT64_MAX, &what->by)) {
            return verb->expects;
        }
        snprintf(last, sizeof last, " %" PRIu64, what->by);
    } else if (n == 3) {
        if (!kv_address(words[2], change->address)) {
            return KV_NO_ADDRESS;
        }
        what->address = change->address;
        snprintf(last, sizeof last, " %s", change->address);
    }
    snprintf(change->text, sizeof change->text, "%s %" PRIu64 "%s", verb->name, what->id, last);
    return NULL;
}

static const char *printable(const char *address)
{
    char unused[KV_ADDRESS_CAP];
    bool fits = address != NULL && strlen(address) < KV_ADDRESS_CAP;
    return fits && kv_address(address, unused) ? address : "-";
}

void kv_member_list_line(void *out, const struct rguard_member *m)
{
    char line[2 * KV_ADDRESS_CAP + 128];
    snprintf(line, sizeof line,
             "id=%" PRIu64
             " address=%s announce=%s votes=%d leads=%d alive=%d learns=%d "
             "lag=%" PRIu64 "\n",
             m->id, printable(m->address), printable(m->announce), m->votes, m->leads, m->alive,
             m->learns, m->lag);
    resp_raw(out, line, strlen(line));
}

/* Consumes the next word of *@line, and returns what follows @key in it, or "" if it has another
 * key. */
static const char *take(char **line, const char *key)
{
    const char *word = strsep(line, " ");
    return word != NULL && strncmp(word, key, strlen(key)) == 0 ? word + strlen(key) : "";
}

static bool take_flag(char **line, const char *key, bool *flag)
{
    const char *value = take(line, key);
    *flag = strcmp(value, "1") == 0;
    return *flag || strcmp(value, "0") == 0;
}

static bool parse_line(char *line, struct kv_member *m)
{
    if (!kv_number(take(&line, "id="), 1, UINT64_MAX, &m->id)) {
        return false;
    }
    m->state[0] = '\0';
    snprintf(m->address, sizeof m->address, "%s", printable(take(&line, "address=")));
    snprintf(m->announce, sizeof m->announce, "%s", printable(take(&line, "announce=")));
    return take_flag(&line, "votes=", &m->votes) && take_flag(&line, "leads=", &m->leads) &&
           take_flag(&line, "alive=", &m->alive) && take_flag(&line, "learns=", &m->learns) &&
           kv_number(take(&line, "lag="), 0, UINT64_MAX, &m->lag);
}

bool kv_member_list_parse(char *text, struct kv_member_list *list)
{
    list->n = 0;
    list->changing = false;
    while (text != NULL && text[0] != '\0') {
        if (strcmp(text, KV_MEMBER_LIST_CHANGING) == 0) {
            list->changing = true;
            break;
        }
        if (list->n == RGUARD_MAX_MEMBERS ||
            !parse_line(strsep(&text, "\n"), &list->all[list->n])) {
            return false;
        }
        list->n++;
    }
    return true;
}

const struct kv_member *kv_member_list_find(const struct kv_member_list *list, uint64_t id)
{
    for (unsigned i = 0; i < list->n; i++) {
        if (list->all[i].id == id) {
            return &list->all[i];
        }
    }
    return NULL;
}

bool kv_member_list_shows(const struct kv_member_list *list, const struct rguard_change *change)
{
    const struct kv_member *m = kv_member_list_find(list, change->id);
    const struct kv_member *by = kv_member_list_find(list, change->by);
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
