/* SPDX-License-Identifier: Apache-2.0 */
/* This file prints why a migration has stopped, or else what it has converted and what it could not
 * verify. */
#include "raftlog/tool/wal/raft_uv.h"

#include <inttypes.h>
#include <stdarg.h>
#include <string.h>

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

static json_object *sentences_json(const struct sentences *s)
{
    json_object *all = json_array();
    for (size_t i = 0; i < s->n; i++) {
        json_append(all, json_text(s->each[i]));
    }
    return all;
}

static void print_json(const struct migration *m, int code)
{
    json_object *all = JSON_OBJECT({"code", json_int(code)}, {"dir", json_text(m->args->dir)});
    if (code == CODE_CLEAN) {
        JSON_EXTEND(
            all, {"node_id", json_uint(m->id)}, {"term", json_uint(m->term)},
            {"vote", json_uint(m->vote)},
            {"first_index", json_uint(m->first <= m->last ? m->first : 0)},
            {"last_index", json_uint(m->last)}, {"snapshot_index", json_uint(m->snapshot.index)},
            {"other_files", json_uint(m->other_files)}, {"notes", sentences_json(&m->notes)},
            {"unchecked", sentences_json(&m->unchecked)});
    }
    json_print_line(stdout, JSON_EXTEND(all, {"message", json_text(tool_complaint())}));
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
