/* SPDX-License-Identifier: Apache-2.0 */

/* Prints and parses the member list and membership changes. Each member has a line like this, to
 * whose end later releases may add fields:
 *
 *     id=1 address=a:7101 announce=a:7201 votes=1 leads=0 alive=1 learns=0 lag=0 */

#include "member_list.h"

#include "raftlog/tool/status/change.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

const char *kv_change_parse(char *const *words, unsigned n, struct kv_change *change)
{
    struct rguard_change *what = &change->what;
    const char *wrong = rguard__change_parse(words, n, what);
    if (wrong != NULL) {
        return wrong;
    }
    if (what->address != NULL) {
        if (!address_normalize(what->address, change->address)) {
            return MALFORMED_ADDRESS;
        }
        what->address = change->address;
    }
    rguard__change_format(what, change->text, sizeof change->text);
    return NULL;
}

static const char *printable(const char *address)
{
    char unused[ADDRESS_CAP];
    bool fits = address != NULL && strlen(address) < ADDRESS_CAP;
    return fits && address_normalize(address, unused) ? address : "-";
}

void kv_member_list_line(void *out, const struct rguard_member *m)
{
    char line[2 * ADDRESS_CAP + 128];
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
    if (!decimal_parse(take(&line, "id="), 1, UINT64_MAX, &m->id)) {
        return false;
    }
    m->state[0] = '\0';
    snprintf(m->address, sizeof m->address, "%s", printable(take(&line, "address=")));
    snprintf(m->announce, sizeof m->announce, "%s", printable(take(&line, "announce=")));
    return take_flag(&line, "votes=", &m->votes) && take_flag(&line, "leads=", &m->leads) &&
           take_flag(&line, "alive=", &m->alive) && take_flag(&line, "learns=", &m->learns) &&
           decimal_parse(take(&line, "lag="), 0, UINT64_MAX, &m->lag);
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

bool kv_member_list_shows(const struct kv_member_list *list, const struct rguard_change *change)
{
    struct rguard_member members[RGUARD_MAX_MEMBERS] = {{0}};
    for (unsigned i = 0; i < list->n; i++) {
        const struct kv_member *m = &list->all[i];
        members[i] = (struct rguard_member){
            .id = m->id, .address = m->address, .votes = m->votes, .leads = m->leads};
    }
    return rguard__change_is_shown(change, members, list->n);
}
