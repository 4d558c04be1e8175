/* SPDX-License-Identifier: Apache-2.0 */
/* This file lists the faults of a log for all commands, and advises on what to do about them. A
 * fault names its file, offset and records. Where the term, length and checksum of a record have
 * survived, they are listed too, since a peer's copy must match them. */
#include "guard/support/testing.h"
#include "raftlog/tool/wal/tool.h"

#include <errno.h>
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static const char *kind_name(uint32_t kind)
{
    static const char *const names[] = {"?",    "payload",    "table",
                                        "lost", "unreadable", "misdirected"};
    return kind < sizeof names / sizeof names[0] ? names[kind] : names[0];
}

int tool_open(const char *dir, rguard_wal **w, struct rguard_wal_report *r)
{
    const struct rguard_wal_options options = {
        .size = sizeof options, .backend = "sync", .read_only = true, .open_damaged = true};
    return rguard_wal_open(dir, &options, w, r);
}

int tool_faults_get(const rguard_wal *w, struct tool_faults *faults)
{
    size_t n = 0;
    *faults = (struct tool_faults){NULL, 0};
    int rc = rguard_wal_faults(w, NULL, 0, &n);
    if (rc != 0 || n == 0) {
        return rc;
    }
    faults->v = calloc(n, sizeof *faults->v);
    if (faults->v == NULL) {
        return -ENOMEM;
    }
    faults->n = n;
    return rguard_wal_faults(w, faults->v, n, &n);
}

void tool_faults_free(struct tool_faults *faults)
{
    free(faults->v);
    *faults = (struct tool_faults){NULL, 0};
}

int tool_state_open(const char *dir, struct tool_state *s)
{
    *s = (struct tool_state){.r = {.size = sizeof s->r}};
    int rc = tool_open(dir, &s->w, &s->r);
    if (rc == 0) {
        rc = tool_faults_get(s->w, &s->faults);
    }
    for (size_t i = 0; i < s->faults.n && !s->w->damage->unrepairable; i++) {
        s->repairable += s->faults.v[i].first_index == 0;
    }
    return rc;
}

void tool_state_close(struct tool_state *s)
{
    tool_faults_free(&s->faults);
    (void)rguard_wal_close(s->w);
    s->w = NULL;
}

bool tool_damaged(const struct rguard_wal_report *r)
{
    return r->verdict == RGUARD_WAL_SUSPECT_TAIL || r->verdict == RGUARD_WAL_CORRUPT ||
           r->verdict == RGUARD_WAL_UNREADABLE;
}

/* Returns true if both ends of the fault's range of records are known. */
static bool has_known_range(const struct rguard_wal_fault *f)
{
    return f->first_index != 0 && f->last_index >= f->first_index;
}

void tool_faults_text(const char *before, const struct tool_faults *faults)
{
    for (size_t i = 0; i < faults->n; i++) {
        const struct rguard_wal_fault *f = &faults->v[i];
        (void)printf("%s%s offset %" PRIu64 ", %" PRIu64 " bytes: %s\n", before, f->file, f->offset,
                     f->damaged_bytes, f->text);
    }
}

/* Returns the term, type, length and checksum of a fault's record @i, if they have survived. */
static json_object *identity_json(const struct json_generator *g, size_t i)
{
    const struct rguard_wal_fault *f = g->items;
    struct rguard_wal_record r;
    if (rguard_wal_fault_record(g->context, f->first_index + i, &r) != 0) {
        return NULL;
    }
    return JSON_OBJECT({"index", json_uint(f->first_index + i)}, {"term", json_uint(r.term)},
                       {"type", json_uint(r.type)}, {"len", json_uint(r.len)},
                       {"crc", json_uint(r.crc)});
}

static json_object *fault_json(const struct json_generator *g, size_t i)
{
    const struct rguard_wal_fault *f = (const struct rguard_wal_fault *)g->items + i;
    const bool known = g->context != NULL && has_known_range(f);
    const struct json_generator records = {known ? f->last_index - f->first_index + 1 : 0,
                                           identity_json, f, g->context};
    return JSON_OBJECT({"kind", json_text(kind_name(f->kind))},
                       {"verdict", json_text(rguard_wal_verdict_name(f->verdict))},
                       {"file", json_text(f->file)}, {"offset", json_uint(f->offset)},
                       {"damaged_bytes", json_uint(f->damaged_bytes)}, {"lsn", json_uint(f->lsn)},
                       {"bytes", json_uint(f->bytes)}, {"first_index", json_uint(f->first_index)},
                       {"last_index", json_uint(f->last_index)}, {"term", json_uint(f->term)},
                       {"text", json_text(f->text)}, {"records", json_generate(records)});
}

json_object *tool_faults_json(const rguard_wal *w, const struct tool_faults *faults)
{
    return json_generate((struct json_generator){faults->n, fault_json, faults->v, w});
}

const struct rguard_wal_fault *tool_faults_in(const struct tool_faults *faults, uint64_t from,
                                              uint64_t to)
{
    for (size_t i = 0; i < faults->n; i++) {
        const struct rguard_wal_fault *f = &faults->v[i];
        /* A fault whose last record is unknown may reach to the end of the log. */
        uint64_t last = f->last_index != 0 ? f->last_index : UINT64_MAX;
        if (f->first_index != 0 && f->first_index <= to && last >= from) {
            return f;
        }
    }
    return NULL;
}

/* verify prints the advice below for any damaged log, and repair for the damage that it has left.
 *
 * Invariant: a cut is advised only where records are missing, and together with the commands that
 * save the intact records first. Emptying the directory is never advised: a node that uses
 * rguard_storage_init() would then vote as if it had promised nothing. */

#define REPAIRS_ITSELF "a member of a cluster repairs itself from its peers when it is started"

__attribute__((format(printf, 2, 3))) static void say(struct tool_advice *m, const char *format,
                                                      ...)
{
    va_list args;
    RGUARD_ASSERT(m->n_lines < sizeof m->lines / sizeof m->lines[0]);
    va_start(args, format);
    (void)vsnprintf(m->lines[m->n_lines], sizeof m->lines[0], format, args);
    va_end(args);
    m->n_lines++;
}

/* Collects in @m the ranges of records from @from to @to that can still be exported. A @to of 0
 * stands for the last record. */
static void find_intact(struct tool_advice *m, const rguard_wal *w, uint64_t from, uint64_t to)
{
    struct rguard_wal_record record;
    /* This is the first index of the current range, or 0 between ranges. */
    uint64_t first = 0;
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

/* Writes the export commands that save the intact ranges, separated by commas. */
static void intact_text(const struct tool_advice *m, const char *dir, char *text, size_t len)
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

/* Adds the advice for a log that would be usable once it is cut: truncated at its first damage. */
static void say_cut(struct tool_advice *m, const char *dir)
{
    const struct rguard_wal_report *p = &m->plan;
    char range[64], end[64] = "empty", save[512];
    rguard__wal_range(p->damage_first_index, p->damage_last_index, range, sizeof range);
    if (p->last_index != 0) {
        (void)snprintf(end, sizeof end, "intact up to record %" PRIu64, p->last_index);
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
        say(m, "start the node first: if a snapshot covers the damage, it repairs that by itself");
    }
    if (p->verdict != RGUARD_WAL_TORN_TAIL) {
        say(m, REPAIRS_ITSELF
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

/* Adds the advice for a log that no cut would help, for the reason @why. */
static void say_no_cut(struct tool_advice *m, const char *dir, const char *why)
{
    char save[512];
    intact_text(m, dir, save, sizeof save);
    say(m,
        "%s: " REPAIRS_ITSELF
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

void tool_advise(const char *dir, const struct tool_state *s, bool repaired,
                 struct tool_advice *out)
{
    memset(out, 0, sizeof *out);
    out->plan.size = sizeof out->plan;
    out->cut = rguard_wal_drop_tail(dir, true, true, &out->plan);
    if (out->cut == 0 && out->plan.verdict == RGUARD_WAL_CLEAN_END) {
        /* The log has become intact since @s was taken. */
        return;
    }
    RGUARD_ASSERT(s->repairable <= s->faults.n);
    bool missing = s->faults.n == 0 || s->repairable < s->faults.n;
    if (!repaired && s->repairable > 0) {
        say(out, "`rguard-wal repair %.300s` %s", dir,
            missing ? "repairs the extents where no record is missing, and says what to do "
                      "about the others"
                    : "makes the log intact: no record is missing");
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
    say_no_cut(
        out, dir,
        missing ? "no cut can repair this" : "no record is missing, but it cannot be repaired");
}

void tool_advice_print(const struct tool_advice *advice)
{
    for (size_t i = 0; i < advice->n_lines; i++) {
        (void)tool_complain("what to do", advice->lines[i], CODE_CLEAN);
    }
}

void tool_advice_json(json_object *object, const struct tool_advice *advice)
{
    json_object *intact = json_array(), *lines = json_array();
    for (size_t i = 0; i < advice->n_runs && i < TOOL_RUNS; i++) {
        json_append(intact, JSON_OBJECT({"first_index", json_uint(advice->runs[i].first)},
                                        {"last_index", json_uint(advice->runs[i].last)}));
    }
    for (size_t i = 0; i < advice->n_lines; i++) {
        json_append(lines, json_text(advice->lines[i]));
    }
    JSON_EXTEND(object, {"intact_records", json_uint(advice->intact)}, {"intact", intact},
                {"what_to_do", lines});
}
