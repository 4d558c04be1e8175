/* SPDX-License-Identifier: Apache-2.0 */
/* Prints a diagnosis for a person, or as JSON. Names and addresses have been checked by reply.c;
 * all other text from a reply is escaped here. */
#include "guard/support/json.h"
#include "raftlog/tool/status/status.h"

#include <raftguard/testing.h>

#include <inttypes.h>
#include <string.h>

#define REMEDY_BYTES 8192u
#define CELL_BYTES   (RGUARD_MAX_ADDRESS + 128u)
#define WIDTH        100u /* Prose is wrapped at this column. */

#define FOR_EACH_MEMBER(m, d) \
    for (const struct st_member *m = (d)->members; m < (d)->members + (d)->n_members; m++)
#define FOR_EACH_FINDING(f, d) \
    for (const struct st_finding *f = (d)->findings; f < (d)->findings + (d)->n_findings; f++)

/* Returns the length of the printable UTF-8 character at @c, or 0 if there is none. */
static size_t printable(const unsigned char *c)
{
    const size_t len = c[0] < 0x80 ? 1 : c[0] < 0xc2 ? 0 : c[0] < 0xe0 ? 2 : c[0] < 0xf0 ? 3 : 4;
    for (size_t i = 1; i < len; i++) {
        if ((c[i] & 0xc0) != 0x80) {
            return 0;
        }
    }
    const bool controls = c[0] < ' ' || c[0] == 0x7f || (c[0] == 0xc2 && c[1] < 0xa0);
    const bool overlong = (c[0] == 0xe0 && c[1] < 0xa0) || (c[0] == 0xf0 && c[1] < 0x90);
    return controls || overlong || c[0] > 0xf4 ? 0 : len;
}

void st_print_escaped(FILE *to, const char *text)
{
    for (const unsigned char *c = (const unsigned char *)text; *c != '\0';) {
        const size_t len = RGUARD_TEST_OFF("status_escape") ? 1 : printable(c);
        if (len == 0) {
            fprintf(to, "\\x%02x", *c++);
        } else {
            fwrite(c, 1, len, to);
            c += len;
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
    for (unsigned i = 0; i < survey->n; i++) {
        st_complain(o, 0, survey->nodes[i].address, survey->nodes[i].why);
    }
    return st_complain(o, ST_EXIT_FAILED, "no member has reported",
                       "give the peer ports of more members, and their --key-file or certificates");
}

/* ---- the table ------------------------------------------------------------------------------- */

enum { ID, ADDRESS, ROLE, STATE, LAG, DISK, VIOLATION, TOLERATED, UNREACHED, COLUMNS };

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

/* Fills @row for the member @m, or with the headings if @m is NULL. */
static void fill(struct row *row, const struct st_diagnosis *d, const struct st_member *m)
{
    const char *const headings[COLUMNS] = {"ID",
                                           "ADDRESS",
                                           "ROLE",
                                           "STATE",
                                           d->of_hosts ? "GROUPS" : "LAG",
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
    if (m->reply != NULL) {
        set_reported(row, d, m->reply);
    }
}

static void print_members(FILE *to, const struct st_diagnosis *d)
{
    struct row row;
    int widths[COLUMNS] = {0};
    for (unsigned k = 0; k <= d->n_members; k++) {
        fill(&row, d, k > 0 ? &d->members[k - 1] : NULL);
        for (unsigned i = 0; i + 1 < COLUMNS; i++) {
            const int width = (int)strlen(row.cells[i]) + 2;
            widths[i] = width > widths[i] ? width : widths[i];
        }
    }
    for (unsigned k = 0; k <= d->n_members; k++) {
        fill(&row, d, k > 0 ? &d->members[k - 1] : NULL);
        for (unsigned i = 0; i < COLUMNS; i++) {
            fprintf(to, "%-*s", widths[i], row.cells[i]);
        }
        fputc('\n', to);
    }
}

static void print_summary(FILE *to, const struct st_diagnosis *d)
{
    const unsigned spare = d->working - d->majority;
    if (d->of_hosts) {
        fputs("\nThese are multi-Raft hosts. --group shows what one group survives.\n", to);
        return;
    }
    fprintf(to, "\nCluster %016" PRIx64, d->cluster);
    if (!d->takes_writes) {
        fputs(" takes no writes", to);
    } else if (spare == 0) {
        fputs(" takes writes, but survives no further failure", to);
    } else {
        fprintf(to, " takes writes, and survives %u more failure%s", spare, spare > 1 ? "s" : "");
    }
    fprintf(to, ". Working voters: %u of %u.\n", d->working, d->voters);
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
    st_print_escaped(to, f->text);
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
    print_members(to, d);
    print_summary(to, d);
    print_findings(to, o, d, false);
    print_findings(to, o, d, true);
}

/* ---- JSON ------------------------------------------------------------------------------------ */

/* These two print a member of an object, after a comma. An empty or unknown value is null. */
static void json_text(FILE *to, const char *key, const char *text)
{
    fprintf(to, ",\"%s\":%s", key, text[0] == '\0' ? "null" : "");
    if (text[0] != '\0') {
        rguard__json_print(to, text);
    }
}

static void json_number(FILE *to, const char *key, uint64_t value, bool known)
{
    fprintf(to, known ? ",\"%s\":%" PRIu64 : ",\"%s\":null", key, value);
}

static void json_reported(FILE *to, const struct st_reply *r, bool is_host)
{
    const char *comma = "";
    json_number(to, "disk_free", r->disk_free, r->disk_free != UINT64_MAX);
    json_number(to, "groups", r->groups, is_host);
    json_number(to, "groups_in_trouble", r->troubled, is_host);
    json_number(to, "term", r->term, !is_host);
    json_number(to, "last_index", r->last, !is_host);
    json_number(to, "commit_index", r->commit, !is_host);
    json_number(to, "applied_index", r->applied, !is_host);
    json_number(to, "blocked_index", r->blocked, r->blocked != 0);
    json_number(to, "rejected", r->rejected, !is_host);
    json_number(to, "mitigations", r->mitigations, !is_host);
    json_number(to, "tolerated", r->tolerated, !is_host);
    json_number(to, "bad_reads", r->bad_reads, !is_host);
    json_number(to, "restarts", r->restarts, !is_host);
    json_text(to, "last_violation", r->violation_kind);
    json_number(to, "last_violation_seconds_ago", r->violation_age, r->violation_kind[0] != '\0');
    json_text(to, "last_bundle", r->bundle);
    json_number(to, "progress_done", r->done, r->total != 0);
    json_number(to, "progress_total", r->total, r->total != 0);
    json_text(to, "progress_unit", r->unit);
    fputs(",\"cannot_reach\":[", to);
    for (const struct st_listed *l = r->members; l < r->members + r->n_members; l++) {
        if (!l->reached) {
            fprintf(to, "%s%" PRIu64, comma, l->id);
            comma = ",";
        }
    }
    fputc(']', to);
}

static void json_findings(FILE *to, const struct st_options *o, const struct st_diagnosis *d,
                          bool notes)
{
    char text[REMEDY_BYTES];
    const char *comma = "";
    fprintf(to, ",\"%s\":[", notes ? "notes" : "troubles");
    FOR_EACH_FINDING (f, d) {
        if (f->is_note == notes) {
            fprintf(to, "%s{\"code\":\"%s\"", comma, f->code);
            json_number(to, "member", f->member != NULL ? f->member->id : 0, f->member != NULL);
            json_number(to, "group", f->group, f->group != 0);
            json_text(to, "text", f->text);
            remedy(o, d, f, text);
            json_text(to, "remedy", text);
            fputc('}', to);
            comma = ",";
        }
    }
    fputc(']', to);
}

void st_print_json(FILE *to, const struct st_options *o, const struct st_diagnosis *d)
{
    fprintf(to, "{\"takes_writes\":%s", d->of_hosts ? "null" : d->takes_writes ? "true" : "false");
    fprintf(to, d->cluster != 0 ? ",\"cluster\":\"%016" PRIx64 "\"" : ",\"cluster\":null",
            d->cluster);
    json_number(to, "leader", d->leader != NULL ? d->leader->id : 0, d->leader != NULL);
    json_number(to, "survives", d->working - d->majority, d->takes_writes);
    json_number(to, "voters", d->voters, !d->of_hosts);
    json_number(to, "working_voters", d->working, !d->of_hosts);
    fputs(",\"members\":[", to);
    FOR_EACH_MEMBER (m, d) {
        fprintf(to, "%s{\"id\":%" PRIu64, m > d->members ? "," : "", m->id);
        json_text(to, "address", m->address);
        json_text(to, "role", m->role);
        json_text(to, "state", m->state);
        json_text(to, "release", m->release);
        json_number(to, "lag", m->lag, m->lag != UINT64_MAX);
        if (m->reply != NULL) {
            json_reported(to, m->reply, d->of_hosts);
        }
        fputc('}', to);
    }
    fputc(']', to);
    json_findings(to, o, d, false);
    json_findings(to, o, d, true);
    fputs("}\n", to);
}
