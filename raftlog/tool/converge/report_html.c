/* SPDX-License-Identifier: Apache-2.0 */
/* Writes report.html: one file without scripts or external resources, in one column that fits a
 * phone. It shows the verdict and one chart, and folds everything else away.
 *
 *     PASSED tally-test
 *     0 writes lost      21 ms median pause      1840 ms worst pause
 *
 *     > Leader hit by a partition     ##########::::::::   1105 ms  1840 ms
 *     > Leader hit by kill -9         #:                     21 ms    48 ms
 *
 *     > All figures
 *     > Machine and settings
 *
 * Each line of the chart unfolds to the details of its case. Text that can come from the user or
 * from a node reaches the page only through quote(). */
#include <inttypes.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "charts.h"
#include "load.h"

static const char page_style[] =
    ":root{color-scheme:light dark;--bg:#ffffff;--fg:#1c2026;--dim:#59626d;--line:#dde1e6;"
    "--panel:#f3f5f7;--grey:#c9d1db;--good:#17703c;--warn:#8a5a00;--bad:#b5303a}\n"
    "@media(prefers-color-scheme:dark){:root{--bg:#14171b;--fg:#e4e8ed;--dim:#a5afba;"
    "--line:#2d333b;--panel:#1e232a;--grey:#434c58;--good:#5fd08a;--warn:#f0c05a;--bad:#ff7b80}}\n"
    "body{background:var(--bg);color:var(--fg);font:15px/1.5 system-ui,'DejaVu Sans',sans-serif;"
    "max-width:820px;margin:24px auto;padding:0 16px;overflow-wrap:break-word}\n"
    "h1{font-size:clamp(20px,4vw,28px);line-height:1.25;margin:0 0 6px}\n"
    "h2{font-size:17px;margin:28px 0 0}h3{font-size:14px;margin:20px 0 2px}\n"
    "p{margin:6px 0}pre{white-space:pre-wrap}summary{cursor:pointer}\n"
    ".note{color:var(--dim)}.note,pre,code,table,details details{font-size:13px}\n"
    ".PASSED{color:var(--good)}.PARTIAL{color:var(--warn)}.FAILED,.bad{color:var(--bad)}\n"
    ".figures{display:flex;flex-wrap:wrap;gap:8px;margin:14px 0}\n"
    ".figures p{flex:1 1 130px;margin:0;padding:10px 14px;background:var(--panel)}\n"
    ".figures b{display:block;font-size:24px;line-height:1.3}.figures .note{display:block}\n"
    ".why{border-left:3px solid var(--bad);padding-left:12px}.why pre{margin:0}\n"
    ".fold{border-top:1px solid var(--line);padding:8px 0}.chart{margin-bottom:28px}\n"
    /* The chart. A line has a name, a bar, one or two times, and perhaps a note below. */
    ".case>summary{display:block;position:relative;padding:3px 0 3px 16px;font-size:14px}\n"
    ".case>summary:hover,.case[open]>summary{background:var(--panel)}\n"
    ".case>summary:before{content:'';position:absolute;left:4px;top:9px;"
    "border:4px solid transparent;border-left:6px solid var(--dim);border-right:0}\n"
    ".case[open]>summary:before{transform:rotate(90deg)}\n"
    ".case>div{margin:0 0 16px 6px;padding:2px 0 2px 10px;border-left:1px solid var(--line)}\n"
    ".line{display:flex;flex-wrap:wrap;align-items:center;justify-content:flex-end}\n"
    ".name{width:24em}b~.line "
    ".name{width:18em}.line>.note{width:100%}.line>.bad{color:var(--bad)}\n"
    ".time{width:84px;text-align:right;white-space:nowrap;font-variant-numeric:tabular-nums}\n"
    ".bar{flex:1;position:relative;height:10px}\n"
    ".bar i{position:absolute;height:100%;min-width:1px;background:currentColor}\n"
    "@media(max-width:700px){.name{flex:1}.time{width:70px}.bar{flex:100%;order:1;height:6px;"
    "margin-bottom:4px}.bar:empty{display:none}.line>.note{order:2}}\n";

/* This is the style of what is folded away: the tables, and the charts of charts.h. */
static const char detail_style[] =
    "table{border-collapse:collapse;width:100%}td,th{padding:3px 2px 3px 11px;text-align:right}\n"
    "td{border-top:1px solid var(--line)}tr>:first-child{text-align:left;padding-left:0}\n"
    "th{font-weight:400;color:var(--dim);vertical-align:bottom;line-height:1.2}"
    "th[colspan]{font-weight:700;color:inherit;"
    "padding-top:10px}\n"
    "svg{display:block;overflow:visible}path{fill:none;vector-effect:non-scaling-stroke}\n"
    "path.curve{stroke-width:2;stroke:currentColor;fill:none}\n"
    ".timeout{stroke:var(--dim);stroke-dasharray:3 3}.ack{stroke:#2fa36a;stroke-width:1.5}\n"
    ".leader{--c:var(--fg)}.follower{--c:var(--grey)}.candidate{--c:#e3c218}"
    ".contained{--c:#dc4a52}.probation{--c:#f3a9ad}.down{--c:#8c1c24}.starting{--c:#f0e2a0}"
    ".blocked{--c:#e07b27}.saving{--c:#7a5cd6}\n"
    ".leader,.follower,.candidate,.contained,.probation,.down,.starting,.blocked,.saving{fill:var(-"
    "-c)}\n"
    "@media(max-width:430px){svg text{font-size:11px}svg .dim{font-size:10px}}\n"
    ".scroll{overflow-x:auto}.grid{stroke:var(--line)}\n"
    ".swatch{display:inline-block;width:10px;height:10px;margin-right:4px;"
    "background:currentColor}\n"
    ".key{white-space:nowrap;margin-right:6px}.key .state{background:var(--c)}\n";

/* Appends the plain @text, if there is any, escaped and between two tags. It frees the text. */
static void quote(const char *open, struct cv_text *text, const char *close, struct cv_text *out)
{
    if (text->len != 0) {
        cv_text_add(out, "%s", open);
        cv_text_html(out, text->data);
        cv_text_add(out, "%s\n", close);
    }
    cv_text_free(text);
}

static struct cv_figure pause_figure(double ms)
{
    struct cv_figure f = {"-"};
    if (isinf(ms)) {
        snprintf(f.text, sizeof f.text, "no end");
    } else if (!isnan(ms)) {
        snprintf(f.text, sizeof f.text, "%.30s ms", cv_figure(ms).text);
    }
    return f;
}

/* ---- the verdict ----------------------------------------------------------------------------- */

/* Returns the command of --node without the directory of its program. */
static const char *without_directory(const char *command)
{
    const size_t len = strcspn(command, " \t\n");
    const char *slash = memrchr(command, '/', len);
    /* Only the shell knows where the program is named after an assignment or within quotes. */
    if (slash == NULL || strcspn(command, "='\"\\(`") < len) {
        return command;
    }
    return slash + 1;
}

/* Appends the names of the programs that the verdict is about. */
static void say_programs(const struct cv_report *r, struct cv_text *out)
{
    const char *between = "";
    for (const struct cv_row *row = r->rows; row < r->rows + r->n_rows; row++) {
        if (row == cv_row_find(r->rows, r->n_rows, CV_RAFTGUARD, row->engine)) {
            cv_text_add(
                out, "%s%s", between,
                row->engine == CV_OWN ? without_directory(r->options->node) : cv_row_engine(row));
            between = ", ";
        }
    }
    if (between[0] == '\0') {
        cv_text_add(out, "only baselines have run");
    }
}

static void say_outcome(const struct cv_report *r, struct cv_text *out)
{
    const struct cv_totals t = cv_totals(r);
    const size_t failed = t.runs - t.correct - t.quiet;
    cv_text_add(out, "%zu of %zu run%s %s, on %u nodes", failed != 0 ? failed : t.runs, t.runs,
                t.runs == 1 ? "" : "s", failed != 0 ? "failed" : "passed", r->options->nodes);
    cv_say_state(r->options, out);
    cv_text_add(out, ". The election timeout is %u ms.", r->options->election_ms);
    if (cv_runs_done(r) < r->planned) {
        cv_text_add(out, " Only %zu of the %zu planned runs were made.", cv_runs_done(r),
                    r->planned);
    }
    cv_say_caveats(r, " ", out);
}

static void key_figures(const struct cv_report *r, struct cv_text *out)
{
    const struct cv_totals t = cv_totals(r);
    const struct cv_pauses p = cv_pauses(r->rows, r->n_rows);
    cv_text_add(out, "<div class='figures'><p>Writes lost ");
    if (t.lost != 0) {
        cv_text_add(out, "<b class='bad'>%" PRIu64 "</b>", t.lost);
    } else {
        cv_text_add(out, "<b>%s</b>", t.unread != 0 ? "unknown" : "0");
    }
    if (t.unread != 0) {
        cv_text_add(out, " <span class='note'>Some could not be read back.</span>");
    }
    cv_text_add(out, "</p>\n<p>Median pause <b>%s</b></p>\n", pause_figure(p.median).text);
    cv_text_add(out, "<p>Worst pause <b>%s</b>", pause_figure(p.worst).text);
    if (p.worst_row != NULL && r->n_rows > 1) {
        cv_text_add(out, " <span class='note'>");
        cv_say_case(p.worst_row, out);
        if (cv_compares(r)) {
            cv_text_add(out, " (%s)", cv_row_engine(p.worst_row));
        }
        cv_text_add(out, "</span>");
    }
    cv_text_add(out, "</p></div>\n");
}

/* Gives the reasons of one failed run: the first of those that have the worst verdict. */
static void worst_failure(const struct cv_report *r, struct cv_text *out)
{
    const struct cv_row *worst_row = NULL;
    const struct cv_run *worst = NULL;
    for (const struct cv_row *row = r->rows; row < r->rows + r->n_rows; row++) {
        for (size_t i = 0; i < row->n_runs && cv_row_failed(row); i++) {
            const struct cv_run *run = &row->runs[i];
            if (cv_as_required(run)) {
                continue;
            }
            if (worst == NULL || run->judgement.verdict > worst->judgement.verdict) {
                worst_row = row;
                worst = run;
            }
        }
    }
    if (worst != NULL) {
        struct cv_text text = {0};
        cv_text_add(out, "<div class='why'><b>");
        cv_say_case(worst_row, out);
        cv_say_run(worst_row, worst, &text);
        quote("</b><pre>", &text, "</pre></div>", out);
    }
}

static void verdict(const struct cv_report *r, struct cv_text *out)
{
    struct cv_text text = {0};
    cv_text_add(out, "<h1><span class='%s'>%s</span>", cv_report_verdict(r), cv_report_verdict(r));
    say_programs(r, &text);
    quote(" ", &text, "</h1>", out);
    say_outcome(r, &text);
    quote("<p>", &text, "</p>", out);
    key_figures(r, out);
    worst_failure(r, out);
}

/* ---- the chart ------------------------------------------------------------------------------- */

/* Returns the pause that fills the width of the chart: the longest one that ended. */
static double chart_end(const struct cv_report *r)
{
    double end = 0;
    for (const struct cv_row *row = r->rows; row < r->rows + r->n_rows; row++) {
        const struct cv_pauses p = cv_row_pauses(row);
        end = fmax(end, isfinite(p.median) ? p.median : 0);
        end = fmax(end, isfinite(p.worst) ? p.worst : 0);
    }
    return end;
}

/* A pause without an end fills the width, whatever the scale. */
static void bar(const char *shade, double ms, double end, struct cv_text *out)
{
    if (!isnan(ms)) {
        cv_text_add(out, "<i%s style='width:%.1f%%'></i>", shade, ms < end ? 100 * ms / end : 100);
    }
}

static void chart_line(const struct cv_report *r, const struct cv_row *row, double end,
                       struct cv_text *out)
{
    const struct cv_pauses p = cv_row_pauses(row);
    struct cv_text notes = {0};
    cv_text_add(out, "<span class='line'><span class='name'>");
    if (cv_compares(r)) {
        cv_text_add(out, "%s", cv_row_words(row).text);
    } else {
        cv_say_case(row, out);
    }
    cv_text_add(out, "</span> <span class='bar %s'>",
                cv_row_failed(row) ? "bad" : cv_row_color(row));
    bar(" class='pale'", p.worst, end, out);
    /* Beside a measured bar, one of the full width would be taken for a time. */
    bar("", isinf(p.median) ? (double)NAN : p.median, end, out);
    cv_text_add(out, "</span>");
    if (!cv_is_single(r)) {
        cv_text_add(out, "<span class='time'>%s</span> ", pause_figure(p.median).text);
    }
    cv_text_add(out, "<span class='time'>%s</span> ", pause_figure(p.worst).text);
    cv_say_notes(r->options, row, &notes);
    if (row->lost != 0) {
        cv_text_add(&notes, "; writes lost: %" PRIu64, row->lost);
    }
    quote(cv_row_failed(row) ? "<span class='note bad'>" : "<span class='note'>", &notes, "</span>",
          out);
    cv_text_add(out, "</span>\n");
}

/* Appends the details of the one case that the rows of @part make up. */
static void case_details(const struct cv_report *part, struct cv_text *out)
{
    const struct cv_row *first = part->rows;
    cv_text_add(out, "<p><code>%s</code>: %s.</p>\n", first->fault->name,
                first->fault->description);
    /* A single run has no distribution. */
    if (!cv_is_single(part)) {
        for (size_t i = 0; i < part->n_rows; i++) {
            if (cv_begins_engine(first, first + i)) {
                cv_svg_cdf(part, i, out);
            }
        }
        const unsigned election_ms = cv_election_ms(part, first);
        cv_text_add(out,
                    "<p class='note'>A curve rises by a step for each run whose writes have "
                    "resumed. %s election timeout: %u ms.</p>\n",
                    election_ms <= cv_scale_of(part).end ? "The dashed line is the" : "The",
                    election_ms);
    }
    for (const struct cv_row *row = first; row < first + part->n_rows; row++) {
        /* etcd writes no trace, so it has no timeline. */
        if (row->system == CV_ETCD) {
            continue;
        }
        cv_text_add(out, "<h3>Run %u%s of %s</h3>\n", row->worst.number,
                    row->n_runs > 1 ? ", the worst" : "", cv_row_words(row).text);
        if (row->worst.times.unnoticed) {
            cv_text_add(out, "<p>Nothing noticed the fault. The node went on with it.</p>\n");
        }
        cv_svg_timeline(part, row, out);
        cv_svg_phases(part, row, out);
    }
}

static void chart(const struct cv_report *r, struct cv_text *out)
{
    const double end = chart_end(r);
    cv_text_add(out,
                "<h2>How long writes paused</h2>\n<p class='note'>A pause is a run's longest "
                "time without an acknowledged write. Open a fault for its timeline.</p>\n"
                "<div class='chart'>\n");
    if (!cv_is_single(r)) {
        cv_text_add(out,
                    "<div class='line note'><span class='time'>median</span> "
                    "<span class='time'>worst</span></div>\n");
    }
    for (struct cv_report part = *r; part.rows < r->rows + r->n_rows; part.rows += part.n_rows) {
        part.n_rows = cv_case_rows(r, (size_t)(part.rows - r->rows));
        cv_text_add(out, "<details class='case'><summary>");
        if (cv_compares(r)) {
            cv_text_add(out, "<b>");
            cv_say_case(part.rows, out);
            cv_text_add(out, "</b>\n");
        }
        for (size_t i = 0; i < part.n_rows; i++) {
            chart_line(r, &part.rows[i], end, out);
        }
        cv_text_add(out, "</summary><div>\n");
        case_details(&part, out);
        cv_text_add(out, "</div></details>\n");
    }
    cv_text_add(out, "</div>\n");
}

/* ---- what is folded away --------------------------------------------------------------------- */

#define FOLD(title) "<details class='fold'><summary>" title "</summary>"

/* Describes each engine and baseline that has run. */
static void legend(const struct cv_report *r, struct cv_text *out)
{
    static const char *const is[CV_ETCD + 1][CV_ENGINES + 1] = {
        [CV_RAFTGUARD][CV_SQLITE] = "is the system's library, unchanged, on the guarded heap",
        [CV_RAFTGUARD][CV_ARENA] = "is a key-value store in arenas",
        [CV_RAFTGUARD][CV_LMDB] = "keeps its state on disk",
        [CV_LIBRAFT][CV_SQLITE] =
            "has glibc's heap and stock libraft. An error may crash the "
            "process later, or go unnoticed for as long as the run lasts",
        [CV_LIBRAFT][CV_ARENA] =
            "runs on stock libraft. Its arenas have guard pages, so an access "
            "to one ends the process"};
    for (const struct cv_row *row = r->rows; row < r->rows + r->n_rows; row++) {
        if (row != cv_row_find(r->rows, r->n_rows, row->system, row->engine)) {
            continue;
        }
        if (row->system == CV_ETCD) {
            cv_text_add(out,
                        "<p class='note'>etcd has the same timeouts, and is offered %u writes/s at "
                        "each node through its JSON gateway.</p>\n",
                        CV_ETCD_RATE);
        } else if (is[row->system][row->engine] != NULL) {
            cv_text_add(out, "<p class='note'>%s %s.</p>\n", cv_row_words(row).text,
                        is[row->system][row->engine]);
        }
    }
}

static void folds(const struct cv_report *r, struct cv_text *out)
{
    struct cv_text text = {0};
    cv_say_problems(r, false, &text);
    quote(FOLD("All failed runs") "<pre>", &text, "</pre></details>", out);
    cv_say_problems(r, true, &text);
    quote(FOLD("What went wrong without raftguard") "<pre>", &text, "</pre></details>", out);
    cv_text_add(out, FOLD("All figures") "\n");
    cv_html_tables(r, out);
    cv_text_add(out, "</details>\n" FOLD("Machine and settings") "\n");
    legend(r, out);
    cv_say_settings(r, &text);
    cv_text_add(&text, "replay: %s", r->options->command);
    quote("<pre>", &text, "</pre>", out);
    cv_text_add(out, "<p class='note'>");
    cv_say_published(out);
    cv_text_add(out, "</p></details>\n");
}

void cv_report_html(const struct cv_report *r, struct cv_text *out)
{
    struct cv_text title = {0};
    struct cv_report sorted = *r;
    sorted.rows = cv_worst_first(r);
    cv_text_add(out,
                "<!doctype html>\n<html lang='en'><head><meta charset='utf-8'><meta "
                "name='viewport' content='width=device-width,initial-scale=1'>");
    cv_text_add(&title, "%s: ", cv_report_verdict(r));
    say_programs(r, &title);
    quote("<title>", &title, "</title>", out);
    cv_text_add(out, "<style>\n%s%s%s</style></head><body>\n", page_style, detail_style,
                cv_svg_style);
    verdict(r, out);
    chart(&sorted, out);
    folds(&sorted, out);
    cv_text_add(out, "</body></html>\n");
    free(sorted.rows);
}
