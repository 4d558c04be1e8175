/* SPDX-License-Identifier: Apache-2.0 */
/* Parses a node's reply (net/status.h). A line that is malformed or unknown is skipped, so that a
 * later release can add some. */
#include "raftlog/protocol/protocol.h"
#include "raftlog/tool/status/status.h"
#include "raftlog/util/address.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#define COUNT(array) (sizeof(array) / sizeof((array)[0]))

bool st_number(const char *text, uint64_t *out)
{
    char *end;
    errno = 0;
    const uint64_t value = strtoull(text, &end, 10);
    if (text[0] < '0' || text[0] > '9' || *end != '\0' || errno != 0) {
        return false;
    }
    *out = value;
    return true;
}

const struct st_listed *st_listed(const struct st_reply *reply, uint64_t id)
{
    for (unsigned i = 0; i < reply->n_members; i++) {
        if (reply->members[i].id == id) {
            return &reply->members[i];
        }
    }
    return NULL;
}

/* Cuts the next word off *@rest. At the end of the line the word is empty. */
static char *word(char **rest)
{
    char *start = *rest, *end = strchrnul(start, ' ');
    *rest = end + (*end != '\0');
    *end = '\0';
    return start;
}

/* Tells whether @text is a short name, which needs no escaping and fits into a table. */
static bool is_name(const char *text)
{
    const size_t len = strspn(text, "abcdefghijklmnopqrstuvwxyz0123456789_.+-");
    return len > 0 && len < 32 && text[len] == '\0';
}

static void add_member(struct st_reply *r, struct st_listed m)
{
    struct rguard_endpoints unused;
    bool is_plain = true;
    for (const char *c = m.address; *c != '\0'; c++) {
        is_plain = is_plain && *c > ' ' && *c < 0x7f;
    }
    if (is_plain && m.id != 0 && r->n_members < COUNT(r->members) && st_listed(r, m.id) == NULL &&
        rguard__address_parse(m.address, &unused) == 0) {
        r->members[r->n_members++] = m;
    }
}

static void parse_member(struct st_reply *r, char *rest)
{
    const char *id = word(&rest), *vote = word(&rest), *link = word(&rest), *lag = word(&rest);
    struct st_listed m = {.address = word(&rest),
                          .votes = strcmp(vote, "voter") == 0,
                          .first_release = strcmp(link, "0.1") == 0};
    m.reached = m.first_release || strcmp(link, "ok") == 0;
    if (st_number(id, &m.id) && st_number(lag, &m.lag)) {
        add_member(r, m);
    }
}

static void parse_finding(struct st_reply *r, const char *key, char *rest)
{
    struct st_line line = {.code = word(&rest), .is_note = strcmp(key, "note") == 0};
    if (is_name(line.code) && r->n_lines < COUNT(r->lines) &&
        (strcmp(key, "group") != 0 || st_number(word(&rest), &line.group))) {
        line.text = rest;
        r->lines[r->n_lines++] = line;
    }
}

/* Stores @value if @key is that of a single number or text. */
static void parse_field(struct st_reply *r, const char *key, const char *value)
{
    const struct
    {
        const char *key;
        uint64_t *number;
        const char **text;
        bool is_name;
    } fields[] = {
        {"cluster", .number = &r->cluster},
        {"term", .number = &r->term},
        {"leader", .number = &r->leader},
        {"last", .number = &r->last},
        {"commit", .number = &r->commit},
        {"applied", .number = &r->applied},
        {"blocked", .number = &r->blocked},
        {"rejected", .number = &r->rejected},
        {"tolerated", .number = &r->tolerated},
        {"mitigations", .number = &r->mitigations},
        {"restarts", .number = &r->restarts},
        {"disk_free", .number = &r->disk_free},
        {"groups", .number = &r->groups},
        {"troubled", .number = &r->troubled},
        {"result", .number = &r->result},
        {"said", .text = &r->said},
        {"bundle", .text = &r->bundle},
        {"error", .text = &r->error},
        {"dir", .text = &r->dir},
        {"announce", .text = &r->announce},
        {"release", .text = &r->release, true},
        {"role", .text = &r->role, true},
        {"state", .text = &r->state, true},
    };
    for (size_t i = 0; i < COUNT(fields); i++) {
        if (strcmp(key, fields[i].key) != 0) {
            continue;
        }
        if (fields[i].number != NULL) {
            (void)st_number(value, fields[i].number);
        } else if (!fields[i].is_name || is_name(value)) {
            *fields[i].text = value;
        }
    }
}

static void parse_line(struct st_reply *r, char *rest)
{
    const char *key = word(&rest);
    if (strcmp(key, "member") == 0) {
        parse_member(r, rest);
    } else if (strcmp(key, "trouble") == 0 || strcmp(key, "note") == 0 ||
               strcmp(key, "group") == 0) {
        parse_finding(r, key, rest);
    } else if (strcmp(key, "violation") == 0) {
        const char *age = word(&rest), *kind = word(&rest);
        if (st_number(age, &r->violation_age) && is_name(kind)) {
            r->violation_kind = kind;
            r->violation = rest;
        }
    } else if (strcmp(key, "progress") == 0) {
        if (st_number(word(&rest), &r->done) && st_number(word(&rest), &r->total)) {
            r->unit = rest;
        }
    } else {
        parse_field(r, key, rest);
    }
}

/* Parses the list of members with which release 0.2 replies. */
static bool parse_old(const uint8_t *bytes, size_t len, struct st_reply *r)
{
    struct rguard_membership_msg msg;
    if (rguard__membership_decode(bytes, len, &msg) != 0) {
        return false;
    }
    r->is_old = true;
    r->release = "0.2";
    r->role = msg.final ? "leader" : "";
    r->cluster = msg.cluster;
    r->term = msg.last_term;
    r->last = msg.last_index;
    char *at = r->text; /* The addresses fit, because they took more bytes in the reply. */
    for (unsigned i = 0; i < msg.members.n; i++) {
        const struct raft_server *s = &msg.members.servers[i];
        const struct st_listed m = {.id = s->id, .address = at, .votes = s->role == RAFT_VOTER};
        at = stpcpy(at, s->address) + 1;
        add_member(r, m);
    }
    raft_configuration_close(&msg.members);
    return true;
}

bool st_reply_parse(const uint8_t *bytes, size_t len, struct st_reply *r)
{
    const size_t first = strlen(RGUARD_STATUS_FIRST_LINE);
    *r = (struct st_reply){.disk_free = UINT64_MAX, .result = UINT64_MAX};
    r->release = r->role = r->state = r->dir = r->announce = r->error = "";
    r->violation_kind = r->violation = r->unit = r->said = r->bundle = "";
    if (len >= sizeof r->text) {
        return false;
    }
    if (len < first || memcmp(bytes, RGUARD_STATUS_FIRST_LINE, first) != 0) {
        return parse_old(bytes, len, r);
    }
    memcpy(r->text, bytes, len);
    for (char *rest = r->text + first; rest != NULL;) {
        parse_line(r, strsep(&rest, "\n"));
    }
    return r->state[0] != '\0' || r->error[0] != '\0';
}
