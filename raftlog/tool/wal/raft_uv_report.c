/* SPDX-License-Identifier: Apache-2.0 */
/* This file prints why a migration has stopped, or else what it has converted and what it could not
 * verify. */
#include "raftlog/tool/wal/raft_uv.h"

#include <inttypes.h>
#include <stdarg.h>
#include <string.h>

#include "guard/support/json.h"

void report_add(struct sentences *to, const char *fmt, ...)
{
    va_list ap;
    if (to->n == sizeof to->each / sizeof to->each[0]) {
        strcpy(to->each[to->n - 1], "and more");
        return;
    }
    va_start(ap, fmt);
    vsnprintf(to->each[to->n++], sizeof to->each[0], fmt, ap);
    va_end(ap);
}

int report_refusal(const struct migration *m, int code, const char *fmt, ...)
{
    char why[512];
    va_list ap;
    va_start(ap, fmt);
    vsnprintf(why, sizeof why, fmt, ap);
    va_end(ap);
    return tool_complain(m->from, why, code);
}

int report_unreadable(const struct migration *m, const char *name)
{
    return report_refusal(m, CODE_IO, "%s: %s", name, strerror(errno));
}

int report_step(const struct migration *m, int rv)
{
    if (tool_interrupted) {
        return tool_complain(m->to, "interrupted", CODE_INTERRUPTED);
    }
    return rv != 0 ? tool_complain(m->to, rguard_strerror(rv), CODE_IO) : CODE_CLEAN;
}

static void print_json_list(const char *key, const struct sentences *s)
{
    printf("\"%s\": [", key);
    for (size_t i = 0; i < s->n; i++) {
        printf(i > 0 ? ", " : "");
        rguard__json_print(stdout, s->each[i]);
    }
    printf("], ");
}

static void print_json(const struct migration *m, int code)
{
    printf("{\"code\": %d, ", code);
    tool_json_string("dir", m->args->dir, ", ");
    if (code == CODE_CLEAN) {
        printf("\"node_id\": %" PRIu64 ", \"term\": %" PRIu64 ", \"vote\": %" PRIu64
               ", \"first_index\": %" PRIu64 ", \"last_index\": %" PRIu64
               ", \"snapshot_index\": %llu, \"other_files\": %" PRIu64 ", ",
               m->id, m->term, m->vote, m->first <= m->last ? m->first : 0, m->last,
               m->snapshot.index, m->other_files);
        print_json_list("notes", &m->notes);
        print_json_list("unchecked", &m->unchecked);
    }
    tool_json_string("message", tool_complaint(), "}\n");
}

static void print_text(const struct migration *m)
{
    char range[64] = "no records";
    if (m->first <= m->last) {
        rguard__wal_range(m->first, m->last, range, sizeof range);
    }
    printf("made %s: node %" PRIu64 ", term %" PRIu64 ", vote %" PRIu64 ", %s, ", m->to, m->id,
           m->term, m->vote, range);
    if (m->snapshot.index != 0) {
        printf("a snapshot at %llu, ", m->snapshot.index);
    }
    printf("%" PRIu64 " other file%s\n", m->other_files, tool_plural(m->other_files));
    for (size_t i = 0; i < m->notes.n; i++) {
        printf("note: %s\n", m->notes.each[i]);
    }
    for (size_t i = 0; i < m->unchecked.n; i++) {
        printf("not checked: %s\n", m->unchecked.each[i]);
    }
}

void report_end(const struct migration *m, int code)
{
    if (m->args->json) {
        print_json(m, code);
    } else if (code == CODE_CLEAN) {
        print_text(m);
    }
}
