/* SPDX-License-Identifier: Apache-2.0 */
/* What to do about a damaged log: verify says it, repair says it of what it could not mend.
 *
 * Invariant: a cut is named only where records are missing, and with what can be saved before
 * it. Emptying the directory is never advised: on rguard_storage_init() the node would vote as if
 * it had promised nothing. */
#include "wal/tool/tool.h"

#include <raftguard/testing.h>

#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#define MENDS_ITSELF "a member of a cluster mends itself from its peers when it is started"

__attribute__((format(printf, 2, 3))) static void say(struct tool_remedy *m, const char *format,
                                                      ...)
{
    va_list args;
    RGUARD_ASSERT(m->n_lines < sizeof m->lines / sizeof m->lines[0]);
    va_start(args, format);
    (void)vsnprintf(m->lines[m->n_lines], sizeof m->lines[0], format, args);
    va_end(args);
    m->n_lines++;
}

/* Which records of @from..@to can be exported; @to 0: up to the last. */
static void find_intact(struct tool_remedy *m, const rguard_wal *w, uint64_t from, uint64_t to)
{
    struct rguard_wal_record record;
    uint64_t first = 0; /* of the present run */
    uint64_t start = rguard_wal_first_index(w), end = rguard_wal_last_index(w);
    from = from < start ? start : from;
    to = to == 0 || to > end ? end : to;
    for (uint64_t i = from; start != 0 && i <= to; i++) {
        if (rguard_wal_stat(w, i, &record) != 0) {
            first = 0;
            continue;
        }
        if (first == 0) {
            first = i;
            m->n_runs++;
        }
        if (m->n_runs <= TOOL_RUNS) {
            m->runs[m->n_runs - 1].first = first;
            m->runs[m->n_runs - 1].last = i;
        }
        m->intact++;
    }
}

/* ", 5 of them intact: `...` and `...` save them first" */
static void intact_text(const struct tool_remedy *m, const char *dir, char *text, size_t len)
{
    size_t n = m->n_runs < TOOL_RUNS ? m->n_runs : TOOL_RUNS, at = 0;
    text[0] = '\0';
    for (size_t i = 0; i < n && at < len; i++) {
        at += (size_t)snprintf(
            text + at, len - at, "%s`rguard-wal export %.200s --from %" PRIu64 " --to %" PRIu64 "`",
            i == 0 ? "" : ", ", i == 0 ? dir : "...", m->runs[i].first, m->runs[i].last);
    }
    if (m->n_runs > n && at < len) {
        (void)snprintf(text + at, len - at, " and %zu ranges more", m->n_runs - n);
    }
}

static void say_cut(struct tool_remedy *m, const char *dir)
{
    const struct rguard_wal_report *p = &m->plan;
    char range[64], end[64] = "empty", save[512];
    rguard__wal_range(p->damage_first_index, p->damage_last_index, range, sizeof range);
    if (p->last_index != 0) {
        (void)snprintf(end, sizeof end, "whole up to record %" PRIu64, p->last_index);
    }
    intact_text(m, dir, save, sizeof save);
    if (m->intact > 0) {
        say(m, "a cut would drop: %s, %" PRIu64 " of them intact; %s save%s first", range,
            m->intact, save,
            m->intact == 1   ? "s it"
            : m->n_runs == 1 ? "s them"
                             : " them");
    } else {
        say(m, "a cut would drop: %s; the log would be %s",
            range[0] != '\0' ? range : "no record that is known", end);
    }
    if (p->node_id != 0) {
        say(m, "start the node first: if a snapshot covers the damage, it mends that by itself");
    }
    if (p->verdict != RGUARD_WAL_TORN_TAIL) {
        say(m, MENDS_ITSELF
            "; a program that has the records from a peer puts "
            "them back with rguard_wal_repair_put()");
    }
    char back[128] = "";
    if (m->intact > 0 && m->runs[0].first == p->last_index + 1) {
        rguard__wal_range(m->runs[0].first, m->runs[0].last, range, sizeof range);
        (void)snprintf(back, sizeof back, "; `rguard-wal import` then puts back %s", range);
    }
    say(m,
        "a log on its own: `rguard-wal repair %.300s --drop-tail%s` cuts it, and keeps a "
        "copy of what goes in quarantine-<lsn>%s",
        dir,
        p->verdict == RGUARD_WAL_CORRUPT || p->verdict == RGUARD_WAL_UNREADABLE
            ? " --accept-data-loss"
            : "",
        back);
}

static void say_no_cut(struct tool_remedy *m, const char *dir, const char *why)
{
    char save[512];
    intact_text(m, dir, save, sizeof save);
    say(m,
        "%s: " MENDS_ITSELF
        "; if it refuses, keep the directory, remove the member and add a new one under another id",
        why);
    if (m->intact > 0) {
        say(m, "%" PRIu64 " record%s intact: %s", m->intact, m->intact == 1 ? " is" : "s are",
            save);
    }
    if (m->plan.node_id != 0 && rguard_wal_renew_meta(dir, true, NULL) == 0) {
        say(m,
            "a node that was alone, or is the last one left, goes on as a new cluster: "
            "`rguard-recover %.300s`",
            dir);
    }
}

void tool_remedy(const char *dir, const struct tool_state *s, bool mended, struct tool_remedy *out)
{
    memset(out, 0, sizeof *out);
    out->plan.size = sizeof out->plan;
    out->cut = rguard_wal_drop_tail(dir, true, true, &out->plan);
    if (out->cut == 0 && out->plan.verdict == RGUARD_WAL_CLEAN_END) {
        return; /* it has become whole */
    }
    bool missing = s->faults.n == 0 || s->mendable < s->faults.n;
    if (!mended && s->mendable > 0) {
        say(out, "`rguard-wal repair %.300s` %s", dir,
            missing ? "mends the places where no record is missing, and says what to do "
                      "about the others"
                    : "makes the log whole: no record is missing");
        return;
    }
    if (out->cut == 0 && missing) {
        if (s->w != NULL && out->plan.damage_first_index != 0) {
            find_intact(out, s->w, out->plan.damage_first_index, out->plan.damage_last_index);
        }
        say_cut(out, dir);
        return;
    }
    if (s->w != NULL) {
        find_intact(out, s->w, 0, 0);
    }
    say_no_cut(out, dir,
               missing ? "no cut can mend this" : "no record is missing, but it cannot be mended");
}

void tool_remedy_say(const struct tool_remedy *remedy)
{
    for (size_t i = 0; i < remedy->n_lines; i++) {
        (void)tool_complain("what to do", remedy->lines[i], CODE_CLEAN);
    }
}

void tool_remedy_json(const struct tool_remedy *remedy)
{
    (void)printf(",\n \"intact_records\": %" PRIu64 ", \"intact\": [", remedy->intact);
    for (size_t i = 0; i < remedy->n_runs && i < TOOL_RUNS; i++) {
        (void)printf("%s{\"first_index\": %" PRIu64 ", \"last_index\": %" PRIu64 "}",
                     i > 0 ? ", " : "", remedy->runs[i].first, remedy->runs[i].last);
    }
    (void)printf("],\n \"what_to_do\": [");
    for (size_t i = 0; i < remedy->n_lines; i++) {
        (void)printf("%s\n  ", i > 0 ? "," : "");
        tool_json_text(remedy->lines[i]);
    }
    (void)printf("%s]", remedy->n_lines > 0 ? "\n " : "");
}
