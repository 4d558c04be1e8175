/* SPDX-License-Identifier: Apache-2.0 */
/* Writes report.txt, and the sentences that it shares with the other files. Only those on failed
 * runs and on the settings can hold a character that HTML needs escaped. */
#include <inttypes.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "converge.h"

const struct cv_check_words cv_checks[] = {
    [CV_CHECK_PASSED] = {"passed", NULL, "A restart from snapshots was correct."},
    [CV_CHECK_NO_SNAPSHOTS] = {"skipped", "skipped", "The engine has no snapshots to check."},
    [CV_CHECK_NOT_RUN] = {"not_run", "error",
                          "Snapshots were NOT checked: no restart from them was made."},
    [CV_CHECK_CANNOT_SAVE] = {"failed", "failure", "Saving a snapshot FAILED."},
    [CV_CHECK_FAILED] = {"failed", "failure", "A restart from snapshots FAILED."}};

struct cv_figure cv_figure(double ms)
{
    struct cv_figure f = {"-"};
    double size = fabs(ms);
    if (size < 0.0005) {
        f.text[0] = '0';
    } else if (isfinite(ms)) {
        int decimals = size >= 100 ? 0 : size >= 1 ? 1 : size >= 0.1 ? 2 : 3;
        snprintf(f.text, sizeof f.text, "%.*f", decimals, ms);
    }
    return f;
}

struct cv_figure cv_lost_figure(const struct cv_row *row)
{
    struct cv_figure f = {"?"};
    if (row->lost != 0 || row->unread == 0) {
        snprintf(f.text, sizeof f.text, "%" PRIu64, row->lost);
    }
    return f;
}

const char *cv_row_engine(const struct cv_row *row)
{
    static const char *const names[] = {"rguard-kv", "rguard-kv on LMDB", "your node", "SQLite",
                                        "etcd"};
    return names[row->engine];
}

const char *cv_row_side(const struct cv_row *row)
{
    return row->system == CV_RAFTGUARD ? "with raftguard" : "without raftguard";
}

struct cv_figure cv_row_words(const struct cv_row *row)
{
    struct cv_figure f;
    const bool has_pair = row->system != CV_ETCD && row->engine != CV_OWN;
    snprintf(f.text, sizeof f.text, has_pair ? "%s %s" : "%s", cv_row_engine(row),
             cv_row_side(row));
    return f;
}

const char *cv_row_role(const struct cv_row *row)
{
    return cv_hits_all(row->fault) ? "all" : cv_role_name(row->role);
}

void cv_say_case(const struct cv_row *row, struct cv_text *out)
{
    if (row->fault->title != NULL) {
        cv_text_add(out, "%s", row->fault->title);
        return;
    }
    cv_text_add(out, row->fault->takes_snapshot ? "%s takes %s" : "%s hit by %s",
                cv_hits_all(row->fault)  ? "All nodes"
                : row->role == CV_LEADER ? "Leader"
                                         : "Follower",
                row->fault->words);
}

/* Appends what the fault cost the row's clients. @again is true if the sentence already has the
 * words "clients could write again". Returns true if it has now given such a time. */
static bool say_cost(const struct cv_row *row, bool again, struct cv_text *out)
{
    struct cv_summary w = cv_summarise(&row->write_recovery);
    if (row->unnoticed == row->n_runs) {
        cv_text_add(out, "nothing noticed it%s",
                    row->diverged != 0 ? " and the replicas came to differ" : "");
        return false;
    }
    if (row->quiet == row->n_runs || row->survived == row->n_runs) {
        cv_text_add(out, row->quiet != 0 ? "each replica that met it stopped quietly"
                                         : "it was reported and the node went on");
        return false;
    }
    if (w.n == 0) {
        const bool fell = cv_hits_all(row->fault) && row->crash.n == row->n_runs;
        cv_text_add(out, fell ? "the nodes crashed and the cluster did not recover"
                              : "writes never came back");
        return false;
    }
    if (row->fault->takes_snapshot || row->fault->older_block) {
        cv_text_add(out, "writes paused for %s ms%s", cv_figure(w.p50).text,
                    w.n > 1 ? " (median)" : "");
        return false;
    }
    if (cv_row_found_late(row)) {
        cv_text_add(out, "it was found after %s ms and ",
                    cv_figure(cv_summarise(&row->detect).p50).text);
    } else if (cv_row_crashed_late(row)) {
        cv_text_add(out, "the process crashed %s ms later and ",
                    cv_figure(cv_summarise(&row->crash).p50).text);
    }
    /* Writes went on at first. The pause comes when the fault is detected, or when the follower
     * comes back. */
    bool late = cv_row_found_late(row) || cv_row_crashed_late(row);
    if (w.n == row->n_runs && (late || row->role == CV_FOLLOWER)) {
        cv_text_add(out, "writes paused for at most %s ms",
                    cv_figure(cv_summarise(&row->longest_gap).max).text);
        return false;
    }
    cv_text_add(out, "%safter %s ms", again && !late ? "" : "clients could write again ",
                cv_figure(w.p50).text);
    if (w.n < row->n_runs) {
        cv_text_add(out, " (median of the %zu of %zu runs that recovered)", w.n, row->n_runs);
    } else if (!again && w.n > 1) {
        cv_text_add(out, " (median)");
    }
    return true;
}

void cv_say_state(const struct cv_options *o, struct cv_text *out)
{
    if (o->state != NULL) {
        cv_text_add(out, " with %s of state", o->state);
    }
}

const char *cv_row_option(const struct cv_options *o, const struct cv_row *row)
{
    const unsigned needs = o->defaults && row->system == CV_RAFTGUARD ? row->fault->needs : 0;
    return needs & CV_NEEDS_STOP                            ? "on_repeat = stop"
           : needs & CV_NEEDS_REJECT                        ? "on_repeat = reject"
           : needs & CV_NEEDS_THREAD                        ? "wal_backend = thread"
           : needs & CV_NEEDS_RELAY                         ? "bind"
           : needs & CV_NEEDS_SNAPSHOTS && o->state == NULL ? "snapshot_threshold"
                                                            : NULL;
}

void cv_say_defaults(const struct cv_options *o, struct cv_text *out)
{
    struct cv_text more = {0};
    cv_text_add(&more, "%s%s%s%s", o->election_ms != CV_DEFAULT_ELECTION_MS ? ", election_ms" : "",
                o->heartbeat_ms != CV_DEFAULT_HEARTBEAT_MS ? ", heartbeat_ms" : "",
                o->timeout_handover ? ", no_notice" : "", o->key_file != NULL ? ", key_file" : "");
    cv_text_add(out, "those of rguard_main()%s", more.len != 0 ? more.data : "");
    cv_text_free(&more);
}

static bool ran_alike(const struct cv_row *a, const struct cv_row *b)
{
    return a->system == b->system && a->engine == b->engine &&
           strcmp(a->runs->node_options.text, b->runs->node_options.text) == 0;
}

/* Appends the line for the options of @row, unless an earlier row has had the same. The line names
 * its faults if other rows of the engine have had other options. */
static void say_options_of(const struct cv_report *r, const struct cv_row *row, struct cv_text *out)
{
    const char *said = row->runs->node_options.text;
    const struct cv_fault *last = NULL;
    struct cv_text faults = {0};
    bool is_first = true, is_only = true;
    for (const struct cv_row *other = r->rows; other < r->rows + r->n_rows; other++) {
        const bool alike = ran_alike(other, row);
        is_first &= !alike || other >= row;
        is_only &= alike || other->system != row->system || other->engine != row->engine;
        if (alike && other->fault != last) {
            cv_text_add(&faults, "%s %s", last == NULL ? " for" : ",", other->fault->name);
            last = other->fault;
        }
    }
    if (is_first) {
        cv_text_add(out, "Options of %s%s: %s\n", cv_row_engine(row), is_only ? "" : faults.data,
                    said[0] != '\0' ? said : "unknown");
    }
    cv_text_free(&faults);
}

void cv_say_node_options(const struct cv_report *r, int engine, struct cv_text *out)
{
    for (const struct cv_row *row = r->rows; row < r->rows + r->n_rows; row++) {
        if (row->system == CV_RAFTGUARD && (engine == CV_ENGINES || engine == row->engine)) {
            say_options_of(r, row, out);
        }
    }
}

void cv_say_pace(const struct cv_options *o, struct cv_text *out)
{
    if (o->node != NULL) {
        cv_text_add(out,
                    "Your engine takes %s ms for a write and %s ms for a read. Each node is "
                    "offered %u writes/s.\n",
                    cv_figure(o->write_us / 1e3).text, cv_figure(o->read_us / 1e3).text, o->rate);
    }
}

void cv_say_remark(const struct cv_options *o, const struct cv_row *row, struct cv_text *out)
{
    if (cv_row_option(o, row) != NULL) {
        cv_text_add(out, "with the option %s, not the default", cv_row_option(o, row));
    } else if (row->snapshot.n != 0) {
        cv_text_add(out, "stored after %s ms", cv_figure(cv_summarise(&row->snapshot).p50).text);
    } else if (row->role == CV_FOLLOWER) {
        cv_text_add(out, "longest pause %s ms",
                    cv_figure(cv_summarise(&row->longest_gap).max).text);
    } else if (row->fault->older_block && row->detect.n != 0) {
        cv_text_add(out, "found after %s ms; %d of %u nodes restarted",
                    cv_figure(cv_summarise(&row->detect).p50).text,
                    (int)o->nodes - row->never_reloaded, o->nodes);
    } else if (cv_row_found_late(row)) {
        cv_text_add(out, "found after %s ms", cv_figure(cv_summarise(&row->detect).p50).text);
    } else if (cv_row_crashed_late(row)) {
        cv_text_add(out, "crashed after %s ms", cv_figure(cv_summarise(&row->crash).p50).text);
    } else if (row->crash.n != 0) {
        cv_text_add(out, row->n_runs == 1 ? "crashed" : "crashed in %zu/%zu runs", row->crash.n,
                    row->n_runs);
    }
}

void cv_say_story(const struct cv_report *r, struct cv_text *out)
{
    const struct cv_row *row = &r->rows[0];
    const struct cv_row *baseline = cv_row_find(row, cv_case_rows(r, 0), CV_LIBRAFT, row->engine);
    if (cv_runs_done(r) < r->planned) {
        cv_text_add(out, "PARTIAL, %zu of %zu runs: ", cv_runs_done(r), r->planned);
    }
    cv_text_add(out, "%s%s of %u nodes", cv_exit_code(r) != 0 ? "FAILED: " : "",
                cv_hits_all(row->fault)  ? "Each"
                : row->role == CV_LEADER ? "The leader"
                                         : "A follower in a cluster",
                r->options->nodes);
    cv_say_state(r->options, out);
    cv_text_add(out, " %s %s. With %s, ", row->fault->takes_snapshot ? "took" : "was hit by",
                row->fault->words,
                row->engine == CV_OWN ? "your node" : cv_system_name(row->system));
    bool again = say_cost(row, false, out);
    if (cv_row_option(r->options, row) != NULL) {
        cv_text_add(out, ", given the option %s", cv_row_option(r->options, row));
    }
    if (baseline != NULL && baseline != row) {
        cv_text_add(out, "; without it, ");
        say_cost(baseline, again, out);
    }
    cv_text_add(out, ".");
    if (row->caught_up.n == row->n_runs && row->survived + row->unnoticed == 0 &&
        !row->fault->takes_snapshot) {
        cv_text_add(out, " The faulty node had caught up after %s ms%s.",
                    cv_figure(cv_summarise(&row->caught_up).p50).text,
                    baseline != NULL && baseline != row ? " with raftguard" : "");
    }
}

void cv_say_totals(const struct cv_report *r, const char *between, struct cv_text *out)
{
    const struct cv_totals t = cv_totals(r);
    cv_text_add(out, "In all, %zu/%zu raftguard runs correct, ", t.correct, t.runs);
    if (t.quiet != 0) {
        cv_text_add(out, "%zu stopped quietly as required, ", t.quiet);
    }
    if (t.unsafe != 0) {
        cv_text_add(out, "%zu UNSAFE, ", t.unsafe);
    }
    cv_text_add(out, "%" PRIu64 " acked writes lost.", t.lost);
    cv_say_caveats(r, between, out);
}

void cv_say_caveats(const struct cv_report *r, const char *between, struct cv_text *out)
{
    const struct cv_totals t = cv_totals(r);
    if (t.spoilt != 0) {
        cv_text_add(out, "%sRuns repeated because the machine stalled: %zu.", between, t.spoilt);
    }
    if (t.lacks_digest) {
        cv_text_add(out, "%sThe engine has no digest, so replicas were compared only by check().",
                    between);
    }
    if (r->snapshots != CV_CHECK_UNASKED) {
        cv_text_add(out, "%s%s", between, cv_checks[r->snapshots].sentence);
    }
}

void cv_report_headline(const struct cv_report *r, struct cv_text *out)
{
    cv_say_story(r, out);
    cv_text_add(out, " ");
    cv_say_totals(r, " ", out);
}

bool cv_is_single(const struct cv_report *r)
{
    return cv_runs_done(r) == r->n_rows;
}

void cv_say_runs(const struct cv_report *r, struct cv_text *out)
{
    size_t least = SIZE_MAX, most = 0;
    for (const struct cv_row *row = r->rows; row < r->rows + r->n_rows; row++) {
        least = row->n_runs < least ? row->n_runs : least;
        most = row->n_runs > most ? row->n_runs : most;
    }
    if (least < most) {
        cv_text_add(out, "%zu to ", least);
    }
    cv_text_add(out, "%zu run%s", most, most == 1 ? "" : "s");
}

void cv_say_load(const struct cv_options *o, struct cv_text *out)
{
    cv_text_add(out,
                "The count of acknowledged writes is no measure of speed. Load is offered at a "
                "fixed rate, %u writes/s\nto each node, and %s. A run ends "
                "soon after recovery, so a slower recovery counts\nmore writes. "
                "Lost is \"?\" where they could not be read back.",
                o->rate,
                o->followers_forward ? "followers pass it on" : "only the leader takes it");
}

void cv_say_run(const struct cv_row *row, const struct cv_run *run, struct cv_text *out)
{
    cv_text_add(out, "run %u, %s, %s/%s: %s\n", run->number, cv_row_words(row).text,
                cv_row_role(row), row->fault->name, cv_verdict_name(run->judgement.verdict));
    for (unsigned n = 0; n < run->judgement.n_reasons; n++) {
        cv_text_add(out, "    %s\n", run->judgement.reasons[n]);
    }
    cv_text_add(out, run->kept[0] != '\0' ? "    kept: %s\n" : "%s", run->kept);
}

void cv_say_problems(const struct cv_report *r, bool baselines, struct cv_text *out)
{
    const char *title = baselines
                            ? "\nWithout raftguard: baseline runs that failed, one for each row\n"
                            : "\nWith raftguard: runs that FAILED\n";
    for (const struct cv_row *row = r->rows; row < r->rows + r->n_rows; row++) {
        bool wanted = (row->system != CV_RAFTGUARD) == baselines;
        for (size_t k = 0; k < row->n_runs && wanted; k++) {
            if (!cv_as_required(&row->runs[k])) {
                cv_text_add(out, "%s", title);
                cv_say_run(row, &row->runs[k], out);
                title = "";
                wanted = !baselines;
            }
        }
    }
}

void cv_say_settings(const struct cv_report *r, struct cv_text *out)
{
    const struct cv_machine *m = r->machine;
    const struct cv_options *o = r->options;
    double *f = cv_sorted(&m->fsync_us);
    double *t = cv_sorted(&m->rtt_us);
    cv_text_add(
        out,
        "%u nodes, engine: %s, election %u ms, heartbeat %u ms, handover by %s, %u writes/s "
        "offered to each node\n",
        o->nodes, o->engine, o->election_ms, o->heartbeat_ms,
        o->timeout_handover ? "timeout" : "message", o->rate);
    cv_say_pace(o, out);
    cv_say_node_options(r, CV_ENGINES, out);
    if (o->defaults) {
        cv_text_add(out, "options: ");
        cv_say_defaults(o, out);
        cv_text_add(out, ", unless a row names another\n");
    }
    cv_text_add(out, "%s, %u cpus, Linux %s, %s, load %.2f; commit %s\n", m->cpu, m->cpus,
                m->kernel, m->fs, m->load1, r->commit);
    cv_text_add(
        out,
        "4 KiB durable write p50 %.0f p99 %.0f us (n=%zu); loopback round trip p50 %.0f p99 "
        "%.0f us (n=%zu)\n",
        cv_quantile(f, m->fsync_us.n, 0.5), cv_quantile(f, m->fsync_us.n, 0.99), m->fsync_us.n,
        cv_quantile(t, m->rtt_us.n, 0.5), cv_quantile(t, m->rtt_us.n, 0.99), m->rtt_us.n);
    free(f);
    free(t);
}

void cv_say_published(struct cv_text *out)
{
    cv_text_add(out,
                "Footnote, not measured here: others have published %.0f ms for etcd after an "
                "out-of-bounds access\nand %.0f ms for TiKV after a double free, on their machines "
                "and with their settings.",
                CV_PUBLISHED_ETCD_MS, CV_PUBLISHED_TIKV_MS);
}

/* ---- report.txt ------------------------------------------------------------------------------ */

static void cell(struct cv_text *out, double ms, int width)
{
    if (isfinite(ms)) {
        cv_text_add(out, " %*.*f", width, ms < 100 ? 1 : 0, ms);
    } else {
        cv_text_add(out, " %*s", width, "-");
    }
}

/* Returns the width of the column of fault names. */
static int name_width(const struct cv_report *r)
{
    size_t most = 12;
    for (size_t i = 0; i < r->n_rows; i++) {
        size_t len = strlen(r->rows[i].fault->name);
        most = len > most ? len : most;
    }
    return (int)most;
}

static void text_remarks(const struct cv_row *row, struct cv_text *out);

static void text_row(const struct cv_options *o, const struct cv_row *row, int width,
                     struct cv_text *out)
{
    struct cv_summary w = cv_summarise(&row->write_recovery);
    struct cv_summary c = cv_summarise(&row->convergence);
    cv_text_add(out, "%-10s %-6s %-*s %-9s %4zu %7u %7u %6u", cv_system_name(row->system),
                cv_engine_name(row->engine), width, row->fault->name, cv_row_role(row), row->n_runs,
                row->correct, row->unavailable, row->unsafe);
    cell(out, w.min, 7);
    cell(out, w.p50, 7);
    cell(out, w.p95, 7);
    if (isfinite(w.p99)) {
        cell(out, w.p99, 7);
    } else {
        cv_text_add(out, " %7s", "n<1000");
    }
    cell(out, w.max, 7);
    cv_text_add(out, "  |");
    cell(out, c.p50, 7);
    cell(out, c.p95, 7);
    cell(out, c.max, 7);
    cv_text_add(out, "  |");
    cell(out, cv_summarise(&row->caught_up).p50, 7);
    cell(out, cv_summarise(&row->caught_up).max, 7);
    cv_text_add(out, "  |");
    cell(out, cv_summarise(&row->longest_gap).max, 7);
    cv_text_add(out, "  | %7" PRIu64 " %4s  ", row->acked, cv_lost_figure(row).text);
    if (row->role == CV_LEADER) {
        cv_text_add(out, "%u/%zu", row->fast, row->n_runs);
    } else {
        /* A follower has no leadership to hand over. */
        cv_text_add(out, "-");
    }
    if (cv_row_option(o, row) != NULL) {
        cv_text_add(out, "  (with the option %s)", cv_row_option(o, row));
    }
    text_remarks(row, out);
}

static void text_remarks(const struct cv_row *row, struct cv_text *out)
{
    if (row->unnoticed != 0) {
        cv_text_add(out, "  (%u not noticed)", row->unnoticed);
    }
    if (row->crash.n != 0) {
        cv_text_add(out, "  (%zu crashed, gone after %s ms)", row->crash.n,
                    cv_figure(cv_summarise(&row->crash).p50).text);
    }
    if (row->snapshot.n != 0) {
        cv_text_add(out, "  (longest pause; stored after %s ms)",
                    cv_figure(cv_summarise(&row->snapshot).p50).text);
    }
    if (row->further != 0) {
        cv_text_add(out, "  (%" PRIu64 " further writes", row->further);
        cv_text_add(out, row->tolerated != 0 ? ", %" PRIu64 " errors tolerated)" : ")",
                    row->tolerated);
    }
    if (cv_hits_all(row->fault) && row->system == CV_RAFTGUARD) {
        cv_text_add(out, "  (nodes that never reloaded: %d)", row->never_reloaded);
    }
    if (row->quiet != 0) {
        cv_text_add(out, "  (%u as required)", row->quiet);
    }
    if (row->spoilt != 0) {
        cv_text_add(out, "  (%u spoilt by a stall)", row->spoilt);
    }
    if (row->redone != 0) {
        cv_text_add(out, "  (%u redone)", row->redone);
    }
    cv_text_add(out, "\n");
}

static void text_table(const struct cv_report *r, struct cv_text *out)
{
    int width = name_width(r);
    cv_text_add(out, "%*s %39s  |%24s  |%16s  |%8s  |\n", 56 + width, "", "write recovery ms",
                "convergence ms", "caught up ms", "gap ms");
    cv_text_add(out,
                "%-10s %-6s %-*s %-9s %4s %7s %7s %6s %7s %7s %7s %7s %7s  | %7s %7s %7s  | %7s "
                "%7s  | %7s  | %7s "
                "%4s  %s\n",
                "system", "engine", width, "fault", "role", "runs", "correct", "unavail", "unsafe",
                "min", "p50", "p95", "p99", "max", "p50", "p95", "max", "p50", "max", "max",
                "acked", "lost", "fast");
    for (size_t i = 0; i < r->n_rows; i++) {
        text_row(r->options, &r->rows[i], width, out);
    }
}

static void text_phases(const struct cv_report *r, struct cv_text *out)
{
    int width = name_width(r);
    cv_text_add(out,
                "\nphases, median ms\n%-10s %-6s %-*s %-9s %8s %8s %8s %8s %8s %8s %8s %8s %8s\n",
                "system", "engine", width, "fault", "role", "detect", "contain", "verify",
                "rollback", "handover", "election", "write", "level", "fall %");
    for (size_t i = 0; i < r->n_rows; i++) {
        const struct cv_row *row = &r->rows[i];
        const struct cv_samples *p[] = {&row->detect,    &row->contain,  &row->verify,
                                        &row->rollback,  &row->handover, &row->election,
                                        &row->first_ack, &row->level,    &row->fall};
        cv_text_add(out, "%-10s %-6s %-*s %-9s", cv_system_name(row->system),
                    cv_engine_name(row->engine), width, row->fault->name, cv_row_role(row));
        for (size_t k = 0; k < sizeof p / sizeof *p; k++) {
            double ms = cv_summarise(p[k]).p50;
            if (isfinite(ms)) {
                cv_text_add(out, " %8.2f", ms);
            } else {
                cv_text_add(out, " %8s", "-");
            }
        }
        cv_text_add(out, "\n");
    }
}

void cv_report_text(const struct cv_report *r, struct cv_text *out)
{
    cv_report_headline(r, out);
    cv_text_add(out, "\n\n");
    text_table(r, out);
    cv_text_add(
        out,
        "\nwrite recovery: from the fault to the first write that was sent after it and "
        "acknowledged, for leader faults in a newer term.\nconvergence: from the fault "
        "until all replicas hold one content digest at one index. caught up: until they also keep "
        "pace with new writes. fast: won by a handover message, "
        "before any election timeout could end. gap: longest time without any "
        "acknowledged write, from the fault to the end of the load. level: from the end of the "
        "fault until convergence.\n");
    cv_say_load(r->options, out);
    cv_text_add(out, "\n");
    text_phases(r, out);
    cv_say_problems(r, false, out);
    cv_say_problems(r, true, out);
    cv_text_add(out, "\n");
    cv_say_settings(r, out);
    cv_say_published(out);
    cv_text_add(out, "\nreplay: %s\n", r->options->command);
}
