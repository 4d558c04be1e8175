/* SPDX-License-Identifier: Apache-2.0 */
/* Prints a diagnosis for a person, or as JSON. Names and addresses have been checked by reply.c;
 * all other text from a reply is escaped here. */
#include "guard/support/escape.h"
#include "guard/tool/json.h"
#include "raftlog/tool/status/status.h"

#include <inttypes.h>
#include <string.h>

#define REMEDY_BYTES 8192u
#define CELL_BYTES   (RGUARD_MAX_ADDRESS + 128u)
#define WIDTH        100u /* Prose is wrapped at this column. */

#define FOR_EACH_MEMBER(m, d) \
    for (const struct st_member *m = (d)->members; m < (d)->members + (d)->n_members; m++)
#define FOR_EACH_FINDING(f, d) \
    for (const struct st_finding *f = (d)->findings; f < (d)->findings + (d)->n_findings; f++)

void st_print_escaped(FILE *to, const char *text)
{
    while (*text != '\0') {
        const size_t len = rguard__printable(text);
        if (len == 0) {
            fprintf(to, "\\x%02x", (unsigned char)*text++);
        } else {
            fwrite(text, 1, len, to);
            text += len;
        }
    }
}

int st_complain(const struct st_options *o, int code, const char *what, const char *why)
{
    fflush(stdout);
    fprintf(stderr, "%s: ", o->name);
    st_print_escaped(stderr, what);
    fputs(": ", stderr);
    st_print_escaped(stderr, why);
    fputc('\n', stderr);
    return code;
}

int st_complain_of_silence(const struct st_options *o, const struct st_survey *survey)
{
    const char *advice =
        "start them, or read their logs if they keep ending; otherwise give the peer ports of more "
        "members";
    for (const struct st_node *node = survey->nodes; node < survey->nodes + survey->n; node++) {
        st_complain(o, 0, node->address, node->why);
        if (node->outcome == ST_SILENT) {
            advice =
                "if they have just started, wait until they have loaded their state; otherwise "
                "they are stopped or stuck, or these are not their peer ports";
        } else if (node->outcome == ST_OLD) {
            advice = "use the tools of that release, or upgrade the members";
        } else if (node->outcome == ST_REFUSED) {
            advice = "give the members' peer ports, and their --key-file or certificates";
        }
    }
    return st_complain(o, ST_EXIT_FAILED, "no member has reported", advice);
}

/* ---- the table ------------------------------------------------------------------------------- */

enum { ID, ADDRESS, ROLE, STATE, LAG, APPLY_LAG, DISK, VIOLATION, TOLERATED, UNREACHED, COLUMNS };

struct row
{
    char cells[COLUMNS][CELL_BYTES];
};

#define SET(row, column, ...) snprintf((row)->cells[column], CELL_BYTES, __VA_ARGS__)

static void set_disk(struct row *row, uint64_t bytes)
{
    const char *unit = "KMGTPE";
    for (bytes >>= 10; bytes >= 10240; bytes >>= 10) {
        unit++;
    }
    SET(row, DISK, "%" PRIu64 " %ciB", bytes, *unit);
}

static void set_reported(struct row *row, const struct st_diagnosis *d, const struct st_reply *r)
{
    const uint64_t age = r->violation_age, unit = age < 120 ? 1 : age < 7200 ? 60 : 3600;
    struct rguard_text unreached = {row->cells[UNREACHED], CELL_BYTES, 0};
    if (d->of_hosts) {
        SET(row, LAG, "%" PRIu64, r->groups);
    }
    SET(row, TOLERATED, "%" PRIu64, d->of_hosts ? r->troubled : r->mitigations);
    if (r->disk_free != UINT64_MAX) {
        set_disk(row, r->disk_free);
    }
    if (r->violation_kind[0] != '\0') {
        SET(row, VIOLATION, "%s, %" PRIu64 " %s ago", r->violation_kind, age / unit,
            unit == 1    ? "s"
            : unit == 60 ? "min"
                         : "h");
    }
    for (const struct st_listed *l = r->members; l < r->members + r->n_members; l++) {
        if (!l->reached) {
            rguard__text_add(&unreached, "%s%" PRIu64, unreached.len > 0 ? "," : "", l->id);
        }
    }
}

/* Fills @row for the member @m, or with the headings if @m is NULL. Scripts count the columns, so a new
 * one goes at the end. */
static void fill(struct row *row, const struct st_diagnosis *d, const struct st_member *m)
{
    const char *const headings[COLUMNS] = {"ID",
                                           "ADDRESS",
                                           "ROLE",
                                           "STATE",
                                           d->of_hosts ? "GROUPS" : "LAG",
                                           "APPLY LAG",
                                           "DISK FREE",
                                           "LAST VIOLATION",
                                           d->of_hosts ? "IN TROUBLE" : "TOLERATED",
                                           "CANNOT REACH"};
    for (unsigned i = 0; i < COLUMNS; i++) {
        SET(row, i, "%s", m == NULL ? headings[i] : "-");
    }
    if (m == NULL) {
        return;
    }
    SET(row, ID, "%" PRIu64, m->id);
    SET(row, ADDRESS, "%s", m->address);
    SET(row, ROLE, "%s", m->role);
    SET(row, STATE, "%s", m->state);
    if (m->lag != UINT64_MAX) {
        SET(row, LAG, "%" PRIu64, m->lag);
    }
    if (m->apply_lag != UINT64_MAX) {
        SET(row, APPLY_LAG, "%" PRIu64, m->apply_lag);
    }
    if (m->reply != NULL) {
        set_reported(row, d, m->reply);
    }
}

static bool is_member(const struct st_member *m)
{
    return strcmp(m->role, "none") != 0;
}

/* A @brief table ends after the lags, and leaves out the nodes that are no members. */
static void print_members(FILE *to, const struct st_diagnosis *d, bool brief)
{
    struct row row;
    int widths[COLUMNS] = {0};
    const unsigned columns = brief ? APPLY_LAG + 1 : COLUMNS;
    for (unsigned k = 0; k <= d->n_members; k++) {
        fill(&row, d, k > 0 ? &d->members[k - 1] : NULL);
        for (unsigned i = 0; i + 1 < columns; i++) {
            const int width = (int)strlen(row.cells[i]) + 2;
            widths[i] = width > widths[i] ? width : widths[i];
        }
    }
    for (unsigned k = 0; k <= d->n_members; k++) {
        if (brief && k > 0 && !is_member(&d->members[k - 1])) {
            continue;
        }
        fill(&row, d, k > 0 ? &d->members[k - 1] : NULL);
        for (unsigned i = 0; i < columns; i++) {
            if (i != APPLY_LAG || !d->of_hosts) {
                fprintf(to, "%-*s", widths[i], row.cells[i]);
            }
        }
        fputc('\n', to);
    }
}

static void print_summary(FILE *to, const struct st_diagnosis *d)
{
    const unsigned spare = d->survives;
    if (d->of_hosts) {
        fputs("\nThese are multi-Raft hosts. --group shows what one group survives.\n", to);
        return;
    }
    fprintf(to, "\nCluster %016" PRIx64, d->cluster);
    if (d->is_mostly_old) {
        fputs(" has a majority of an old release, which may or may not take writes.\n", to);
        return;
    }
    if (!d->takes_writes) {
        fputs(" takes no writes", to);
    } else if (spare == 0) {
        fputs(" takes writes, but survives no further failure", to);
    } else {
        fprintf(to, " takes writes, and survives %u more failure%s", spare, spare > 1 ? "s" : "");
    }
    fprintf(to, ". Working voters: %u of %u.\n", d->working, d->voters);
}

/* ---- checks that members do without ---------------------------------------------------------- */

static const struct check
{
    const char *word, *text;
} checks[] = {{"digest", "results (no digest)"},
              {"digest_every", "results (comparisons are off)"},
              {"digest_snapshot", "the content of snapshots (no digest_snapshot)"},
              {"guarded_heap", "memory (no guarded heap)"},
              {"scrub", "files at rest (no scrub)"},
              {"apply_timeout", "how long apply runs (no timeout)"}};

#define CHECKS (sizeof checks / sizeof *checks)

static bool lacks(const struct st_reply *r, const struct check *c)
{
    for (const char *at = r != NULL ? r->unchecked : NULL; at != NULL && *at != '\0';) {
        const size_t len = strcspn(at, " ");
        if (len == strlen(c->word) && memcmp(at, c->word, len) == 0) {
            return true;
        }
        at += len + (at[len] != '\0');
    }
    return false;
}

/* Prints one line, unless all members make all checks. It names the members only if some that have answered differ. */
static void print_unchecked(FILE *to, const struct st_diagnosis *d)
{
    bool has_begun = false;
    for (const struct check *c = checks; c < checks + CHECKS; c++) {
        char ids[24 * ST_MAX_NODES];
        struct rguard_text list = {ids, sizeof ids, 0};
        bool by_all = true;
        FOR_EACH_MEMBER (m, d) {
            if (lacks(m->reply, c)) {
                rguard__text_add(&list, "%s%" PRIu64, list.len > 0 ? "," : "", m->id);
            } else if (m->reply != NULL && m->reply->unchecked != NULL) {
                by_all = false;
            }
        }
        if (list.len > 0) {
            fprintf(to, "%s%s%s%s", has_begun ? "; " : "Not checked: ", c->text,
                    by_all ? "" : " on ", by_all ? "" : ids);
            has_begun = true;
        }
    }
    fputs(has_begun ? ".\n" : "", to);
}

/* Returns null for a node that does not say. */
static json_object *unchecked_array(const struct st_reply *r)
{
    json_object *words = r->unchecked != NULL ? json_array() : NULL;
    for (const struct check *c = checks; c < checks + CHECKS; c++) {
        if (lacks(r, c)) {
            json_append(words, json_text(c->word));
        }
    }
    return words;
}

/* ---- troubles -------------------------------------------------------------------------------- */

static void remedy(const struct st_options *o, const struct st_diagnosis *d,
                   const struct st_finding *f, char out[REMEDY_BYTES])
{
    st_remedy(o, d, f, &(struct rguard_text){out, REMEDY_BYTES, 0});
}

static void print_finding(FILE *to, const struct st_finding *f)
{
    const struct st_reply *r = f->member != NULL ? f->member->reply : NULL;
    fprintf(to, "%s %s: ", f->is_note ? "note" : "TROUBLE", f->code);
    fprintf(to, f->member != NULL ? "member %" PRIu64 : "the cluster",
            f->member ? f->member->id : 0);
    if (f->group != 0) {
        fprintf(to, ", group %" PRIu64, f->group);
    }
    fputs(": ", to);
    /* A script that searches this text for the code of a trouble must not find one that is over. */
    const size_t past =
        strcmp(f->code, "healed") == 0 ? strspn(f->text, "abcdefghijklmnopqrstuvwxyz_") : 0;
    for (size_t i = 0; i < past; i++) {
        fputc(f->text[i] != '_' ? f->text[i] : ' ', to);
    }
    st_print_escaped(to, f->text + past);
    if (r != NULL && r->total != 0 &&
        (strcmp(f->code, "receiving") == 0 || strcmp(f->code, "repairing") == 0)) {
        fprintf(to, " (%" PRIu64 " of %" PRIu64 " ", r->done, r->total);
        st_print_escaped(to, r->unit);
        fputc(')', to);
    }
    fputc('\n', to);
}

/* Prints @text indented. Prose is wrapped, and a command stays on one line. */
static void print_remedy(FILE *to, char *text)
{
    while (text != NULL) {
        char *line = strsep(&text, "\n");
        const bool is_command = line[0] == ' ';
        while (line != NULL) {
            char *cut = is_command || strlen(line) <= WIDTH ? NULL : memrchr(line, ' ', WIDTH);
            if (cut != NULL) {
                *cut++ = '\0';
            }
            fputs("    ", to);
            st_print_escaped(to, line);
            fputc('\n', to);
            line = cut;
        }
    }
}

/* Prints the troubles, or the @notes. Those with the same code share the first one's remedy if it is
 * the same text, or if it is a rejection, which concerns the whole cluster. */
static void print_findings(FILE *to, const struct st_options *o, const struct st_diagnosis *d,
                           bool notes)
{
    char first[REMEDY_BYTES], other[REMEDY_BYTES];
    bool printed[sizeof d->findings / sizeof d->findings[0]] = {false};
    FOR_EACH_FINDING (f, d) {
        if (f->is_note != notes || printed[f - d->findings]) {
            continue;
        }
        fputc('\n', to);
        remedy(o, d, f, first);
        for (const struct st_finding *g = f; g < d->findings + d->n_findings; g++) {
            if (printed[g - d->findings] || strcmp(f->code, g->code) != 0 || f->group != g->group) {
                continue;
            }
            remedy(o, d, g, other);
            if (strcmp(first, other) == 0 || strcmp(f->code, "blocked") == 0 || f->group != 0) {
                printed[g - d->findings] = true;
                print_finding(to, g);
            }
        }
        print_remedy(to, first);
    }
}

void st_print_table(FILE *to, const struct st_options *o, const struct st_diagnosis *d)
{
    print_members(to, d, false);
    print_summary(to, d);
    print_unchecked(to, d);
    print_findings(to, o, d, false);
    print_findings(to, o, d, true);
}

/* ---- JSON ------------------------------------------------------------------------------------ */

/* These two return null for a value that is empty or unknown. */
static json_object *text_if_any(const char *text)
{
    return text[0] != '\0' ? json_text(text) : NULL;
}

static json_object *number_if(uint64_t value, bool known)
{
    return known ? json_uint(value) : NULL;
}

static void add_reported(json_object *member, const struct st_reply *r, bool is_host)
{
    json_object *unreached = json_array();
    for (const struct st_listed *l = r->members; l < r->members + r->n_members; l++) {
        if (!l->reached) {
            json_append(unreached, json_uint(l->id));
        }
    }
    JSON_EXTEND(
        member, {"disk_free", number_if(r->disk_free, r->disk_free != UINT64_MAX)},
        {"groups", number_if(r->groups, is_host)},
        {"groups_in_trouble", number_if(r->troubled, is_host)},
        {"term", number_if(r->term, !is_host)}, {"last_index", number_if(r->last, !is_host)},
        {"commit_index", number_if(r->commit, !is_host)},
        {"applied_index", number_if(r->applied, !is_host)},
        {"blocked_index", number_if(r->blocked, r->blocked != 0)},
        {"rejected", number_if(r->rejected, !is_host)},
        {"mitigations", number_if(r->mitigations, !is_host)},
        {"tolerated", number_if(r->tolerated, !is_host)},
        {"bad_reads", number_if(r->bad_reads, !is_host)},
        {"restarts", number_if(r->restarts, !is_host)},
        {"last_violation", text_if_any(r->violation_kind)},
        {"last_violation_seconds_ago", number_if(r->violation_age, r->violation_kind[0] != '\0')},
        {"last_bundle", text_if_any(r->bundle)},
        {"progress_done", number_if(r->done, r->total != 0)},
        {"progress_total", number_if(r->total, r->total != 0)},
        {"progress_unit", text_if_any(r->unit)}, {"cannot_reach", unreached},
        {"ready", r->unready != NULL ? json_flag(r->unready[0] == '\0') : NULL},
        {"defaults", number_if(r->defaults, r->defaults != UINT64_MAX)},
        {"engine_version", number_if(r->engine, r->engine != UINT64_MAX)},
        {"unchecked", unchecked_array(r)});
}

static json_object *member_object(const struct st_member *m)
{
    return JSON_OBJECT({"id", json_uint(m->id)}, {"address", text_if_any(m->address)},
                       {"role", text_if_any(m->role)}, {"state", text_if_any(m->state)},
                       {"release", text_if_any(m->release)},
                       {"lag", number_if(m->lag, m->lag != UINT64_MAX)},
                       {"apply_lag", number_if(m->apply_lag, m->apply_lag != UINT64_MAX)});
}

void st_print_json(FILE *to, const struct st_options *o, const struct st_diagnosis *d)
{
    char text[REMEDY_BYTES], cluster[24];
    json_object *members = json_array(), *troubles = json_array(), *notes = json_array();
    FOR_EACH_MEMBER (m, d) {
        json_object *member = member_object(m);
        if (m->reply != NULL) {
            add_reported(member, m->reply, d->of_hosts);
        }
        json_append(members, member);
    }
    FOR_EACH_FINDING (f, d) {
        remedy(o, d, f, text);
        json_append(f->is_note ? notes : troubles,
                    JSON_OBJECT({"code", json_text(f->code)},
                                {"member", f->member != NULL ? json_uint(f->member->id) : NULL},
                                {"group", number_if(f->group, f->group != 0)},
                                {"text", text_if_any(f->text)}, {"remedy", text_if_any(text)}));
    }
    snprintf(cluster, sizeof cluster, "%016" PRIx64, d->cluster);
    const bool has_voters = !d->of_hosts && !d->is_blind;
    json_object *all = JSON_OBJECT(
        {"takes_writes", has_voters && !d->is_mostly_old ? json_flag(d->takes_writes) : NULL},
        {"cluster", d->cluster != 0 ? json_text(cluster) : NULL},
        {"leader", d->leader != NULL ? json_uint(d->leader->id) : NULL},
        {"survives", number_if(d->survives, d->takes_writes)},
        {"voters", number_if(d->voters, has_voters)},
        {"working_voters", number_if(d->working, has_voters)}, {"members", members},
        {"troubles", troubles}, {"notes", notes});
    json_print(to, all, JSON_COMPACT);
}

/* ---- the list of rguard-member --------------------------------------------------------------- */

void st_print_list(FILE *to, const struct st_options *o, const struct st_diagnosis *d)
{
    const struct st_member *leader = d->leader;
    const uint64_t changing =
        leader != NULL && leader->reply != NULL ? leader->reply->changing : UINT64_MAX;
    if (!o->json) {
        print_members(to, d, true);
        fputs(changing == 1 ? "A change is under way, and may still be undone.\n" : "", to);
        return;
    }
    json_object *members = json_array();
    FOR_EACH_MEMBER (m, d) {
        if (is_member(m)) {
            json_append(members, member_object(m));
        }
    }
    json_object *all =
        JSON_OBJECT({"leader", leader != NULL ? json_uint(leader->id) : NULL},
                    {"changing", changing != UINT64_MAX ? json_flag(changing != 0) : NULL},
                    {"members", members});
    json_print(to, all, JSON_COMPACT);
}
