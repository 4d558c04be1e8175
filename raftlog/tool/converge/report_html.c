/* SPDX-License-Identifier: Apache-2.0 */
/* Writes report.html: one file without scripts or external resources, in one column that fits a
 * phone. A sentence and a chart give the result. Then come the tables, each fault in detail, and
 * the machine. */
#include <inttypes.h>
#include <math.h>
#include <stdio.h>
#include <string.h>

#include "charts.h"
#include "load.h"

/* A report with more rows gets an overview table instead of one chart, and a scale for each
 * case. */
#define FEW_ROWS 20

static const char style[] =
    ":root{color-scheme:light dark;--bg:#ffffff;--fg:#1c2026;--dim:#59626d;--line:#dde1e6;"
    "--good:#cfe9d6;--warn:#fbe3b3;--bad:#f6c1bd;--grey:#c9d1db}\n"
    "@media(prefers-color-scheme:dark){:root{--bg:#14171b;--fg:#e4e8ed;--dim:#a5afba;"
    "--line:#2d333b;--good:#1d4a2f;--warn:#57431a;--bad:#632723;"
    "--grey:#434c58}}\n"
    "body{background:var(--bg);color:var(--fg);font:15px/1.5 system-ui,'DejaVu Sans',sans-serif;"
    "max-width:760px;margin:20px auto;padding:0 16px;overflow-wrap:break-word}\n"
    "h1{font-size:clamp(17px,3vw,21px);line-height:1.35;margin:0 0 8px}\n"
    "h2{font-size:16px;margin:28px 0 4px;padding-top:12px;border-top:1px solid var(--line)}\n"
    "h3{font-size:14px;margin:20px 0 2px}p{margin:6px 0}pre{white-space:pre-wrap}\n"
    ".note{color:var(--dim)}.note,summary,pre,code,table{font-size:13px}summary{cursor:pointer}\n"
    "details[open]{border:1px solid var(--line);border-radius:6px;padding:8px}\n"
    "table{border-collapse:collapse;width:100%}td,th{padding:3px 2px 3px 11px;text-align:right}\n"
    "td{border-top:1px solid var(--line)}tr>:first-child{text-align:left;padding-left:0}\n"
    "th{font-weight:400;color:var(--dim);vertical-align:bottom;line-height:1.2}"
    "th[colspan]{font-weight:700;color:inherit;"
    "padding-top:10px}\n"
    ".bad{background:var(--bad)}.good{background:var(--good)}.warn{background:var(--warn)}\n"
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

/* ---- tables: several narrow ones, with the figure that matters first ------------------------- */

/* A column of a table. It is left out, with its note, if no row has a figure for it. */
struct column
{
    const char *head;
    /* Returns the row's figure, or "-" if it has none. */
    struct cv_figure (*figure)(const struct cv_row *row);
    /* This sentence below the table explains the column. It may be NULL. */
    const char *note;
};

/* A table with a line for each row of the report. Its columns end with a NULL head. */
struct table
{
    const char *title, *note;
    struct column columns[7];
};

static struct cv_figure share_of_runs(const struct cv_row *row, unsigned n)
{
    struct cv_figure f;
    snprintf(f.text, sizeof f.text, "%u/%u", n, (unsigned)row->n_runs);
    return f;
}

static struct cv_figure correct_runs(const struct cv_row *row)
{
    return share_of_runs(row, row->correct + row->quiet);
}

static struct cv_figure fast_runs(const struct cv_row *row)
{
    return row->role == CV_LEADER ? share_of_runs(row, row->fast) : cv_figure((double)NAN);
}

static struct cv_figure throughput_fall(const struct cv_row *row)
{
    return cv_figure(round(cv_summarise(&row->fall).p50));
}

/* This time differs from convergence only if the fault lasts, so only then is it shown. */
static struct cv_figure level_median(const struct cv_row *row)
{
    const double ms = cv_summarise(&row->level).p50;
    return cv_figure(ms < cv_summarise(&row->convergence).p50 ? ms : (double)NAN);
}

/* Formats a count of the rows whose bug is on every node. The other rows get a dash. */
static struct cv_figure count_after_bug(const struct cv_row *row, bool applies, uint64_t n)
{
    struct cv_figure f = {"-"};
    if (row->fault->repeat != CV_ONCE && applies) {
        snprintf(f.text, sizeof f.text, "%" PRIu64, n);
    }
    return f;
}

static struct cv_figure further_writes(const struct cv_row *row)
{
    return count_after_bug(row, true, row->further);
}

static struct cv_figure tolerated_errors(const struct cv_row *row)
{
    return count_after_bug(row, row->tolerated != 0, row->tolerated);
}

/* Defines a column's function that returns one @quantile of a row's @samples. */
#define QUANTILE(name, samples, quantile)                       \
    static struct cv_figure name(const struct cv_row *row)      \
    {                                                           \
        return cv_figure(cv_summarise(&row->samples).quantile); \
    }
QUANTILE(recovery_median, write_recovery, p50)
QUANTILE(recovery_p95, write_recovery, p95)
QUANTILE(recovery_p99, write_recovery, p99)
QUANTILE(recovery_max, write_recovery, max)
QUANTILE(gap_max, longest_gap, max)
QUANTILE(snapshot_median, snapshot, p50)
QUANTILE(caught_up_median, caught_up, p50)
QUANTILE(caught_up_max, caught_up, max)
QUANTILE(convergence_median, convergence, p50)

static const struct table verdicts = {
    "How did the runs end?",
    "A run is correct if writes went on, no acknowledged write is lost, no read was stale and the "
    "replicas agree. After a poisoned entry they have to stop quietly instead.",
    {{"correct runs", correct_runs, NULL},
     {"writes lost", cv_lost_figure, NULL},
     {"fast handovers", fast_runs,
      "A fast handover is a run in which the failing leader sent a handover message, and writes "
      "resumed before any election timeout could expire."},
     {"further writes", further_writes,
      "After a bug that every node has, at least so many further writes were acknowledged in each "
      "run. With raftguard they must pass without an election."},
     {"errors tolerated", tolerated_errors,
      "Each node has counted at least so many errors as tolerated."}}};

static const struct table recovery = {
    "Until writes resume, in ms",
    "Lower is better. The time runs from the fault until a write that was sent after it is "
    "acknowledged, by a new leader if the old one had to go. A dash means that this never "
    "happened. For an overrun of an older block it is the longest pause of writes.",
    {{"median", recovery_median, NULL},
     {"p95", recovery_p95, NULL},
     {"p99", recovery_p99, "p99 is given from 1000 runs on."},
     {"max", recovery_max, NULL},
     {"longest pause", gap_max,
      "A pause is a time without any acknowledged write, between the fault and the end of the "
      "load."},
     {"snapshot stored", snapshot_median,
      "For a snapshot, the time is the longest pause until it is stored, and the last column is "
      "the median of how long that took."}}};

static const struct table convergence = {
    "Until the faulty node has caught up, in ms",
    "Lower is better. The time runs from the fault until the faulty node has rolled back to the "
    "last applied entry, and applies new writes in step with the others.",
    {{"median", caught_up_median, NULL},
     {"max", caught_up_max, NULL},
     {"replicas agree", convergence_median,
      "Replicas agree, at the median, as soon as all hold the same content at the same index."},
     {"from the fault's end", level_median,
      "For a fault that lasts, such as a hang, that is also given from its end."},
     {"fall %", throughput_fall, "Fall is the throughput that was lost while catching up."}}};

static bool has_figures(const struct cv_report *r, const struct column *c)
{
    for (size_t i = 0; i < r->n_rows; i++) {
        if (strcmp(c->figure(&r->rows[i]).text, "-") != 0) {
            return true;
        }
    }
    return false;
}

static void table_line(const struct cv_options *o, const struct cv_row *row,
                       const struct column *columns, size_t n, struct cv_text *out)
{
    const char *option = cv_row_option(o, row);
    cv_text_add(out, "<tr><td>%s%s%s</td>", cv_row_words(row).text,
                option != NULL ? " and the option " : "", option != NULL ? option : "");
    for (const struct column *c = columns; c < columns + n; c++) {
        if (c->figure == correct_runs && row->system == CV_RAFTGUARD) {
            cv_text_add(out, "<td class='%s'>%s</td>", cv_row_grade(row), c->figure(row).text);
        } else {
            cv_text_add(out, "<td>%s</td>", c->figure(row).text);
        }
    }
    cv_text_add(out, "</tr>\n");
}

static void table(const struct cv_report *r, const struct table *t, struct cv_text *out)
{
    struct column shown[sizeof t->columns / sizeof *t->columns];
    size_t n = 0;
    for (const struct column *c = t->columns; c->head != NULL; c++) {
        if (has_figures(r, c)) {
            shown[n++] = *c;
        }
    }
    if (n == 0) {
        return;
    }
    cv_text_add(out, "<h2>%s</h2>\n<div class='scroll'><table><tr><th></th>", t->title);
    for (size_t k = 0; k < n; k++) {
        cv_text_add(out, "<th>%s</th>", shown[k].head);
    }
    cv_text_add(out, "</tr>\n");
    for (size_t i = 0; i < r->n_rows; i++) {
        if (cv_begins_case(r, i)) {
            cv_text_add(out, "<tr><th colspan='%zu'>", n + 1);
            cv_say_case(&r->rows[i], out);
            cv_text_add(out, "</th></tr>\n");
        }
        table_line(r->options, &r->rows[i], shown, n, out);
    }
    cv_text_add(out, "</table></div>\n<p class='note'>%s", t->note);
    for (size_t k = 0; k < n; k++) {
        if (shown[k].note != NULL) {
            cv_text_add(out, " %s", shown[k].note);
        }
    }
    cv_text_add(out, "</p>\n");
}

/* Says how many writes were checked. The page gives only the sum: side by side, the counts of two
 * rows would be taken for their throughput. */
static void load_note(const struct cv_report *r, struct cv_text *out)
{
    uint64_t acked = 0;
    unsigned redone = 0;
    for (size_t i = 0; i < r->n_rows; i++) {
        acked += r->rows[i].acked;
        redone += r->rows[i].redone;
    }
    cv_text_add(out, "<p class='note'>All runs together acknowledged %" PRIu64 " writes. ", acked);
    cv_say_load(r->options, out);
    if (redone != 0) {
        cv_text_add(out, " Runs repeated because the fault missed its target: %u.", redone);
    }
    cv_text_add(out, "</p>\n");
}

/* ---- the page -------------------------------------------------------------------------------- */

static void result(const struct cv_report *r, struct cv_text *out)
{
    cv_text_add(out, "<h1>");
    cv_say_story(r, out);
    cv_text_add(out, "</h1>\n<p>");
    cv_say_totals(r, " ", out);
    if (r->options->defaults) {
        cv_text_add(out, " The options are ");
        cv_say_defaults(r->options, out);
        cv_text_add(out, ", unless a row names another.");
    }
    cv_text_add(out, "</p>\n<h2>Time until clients could write again%s</h2>\n",
                r->n_rows > FEW_ROWS ? "" : ", and until the faulty node had caught up");
    if (r->n_rows > FEW_ROWS) {
        cv_text_add(
            out,
            "<p class='note'>Lower is better. Sqlite, arena, lmdb and own are engines on "
            "raftguard. The "
            "colour tells whether the runs were correct, "
            "not how fast they were. Green: all were. Yellow: the fault went unnoticed, or a node "
            "or the writes "
            "did not recover. Red: a run was unsafe, as when it lost a write or the replicas "
            "differ. "
            "In the pictures below each fault has its own scale.</p>\n<div class='scroll'>");
        cv_overview_html(r, out);
        cv_text_add(out, "</div>\n");
    } else {
        cv_text_add(out,
                    "<p class='note'><b>Shorter is better.</b> %s The pictures below have the same "
                    "scale.</p>\n",
                    cv_is_single(r) ? "Each bar is one run."
                                    : "A bar is the median, and its line ends at the slowest run.");
        cv_svg_summary(r, out);
    }
    static const char *const engines[CV_ENGINES + 1] = {
        [CV_SQLITE] =
            "is the system's library, unchanged. With raftguard it runs on the guarded heap. "
            "Without, it has glibc's heap and stock libraft, where an error may crash the process "
            "later, or go unnoticed for as long as the run lasts",
        [CV_ARENA] =
            "is a key-value store in arenas. Without raftguard it runs on stock libraft. It has "
            "the same guard pages there, so an access to one ends the process",
        [CV_LMDB] = "keeps its state on disk"};
    for (const struct cv_row *row = r->rows; row < r->rows + r->n_rows; row++) {
        if (cv_begins_engine(r->rows, row) && engines[row->engine] != NULL) {
            cv_text_add(out, "<p class='note'>%s %s.</p>\n", cv_row_engine(row),
                        engines[row->engine]);
        }
    }
    if (r->options->baseline_etcd) {
        cv_text_add(out,
                    "<p class='note'>etcd has the same timeouts, and is offered %u writes/s at "
                    "each node through its JSON gateway.</p>\n",
                    CV_ETCD_RATE);
    }
}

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

static void cases(const struct cv_report *r, struct cv_text *out)
{
    for (size_t i = 0; i < r->n_rows; i++) {
        const struct cv_row *row = &r->rows[i];
        if (cv_begins_case(r, i)) {
            cv_text_add(out, "<h2>");
            cv_say_case(row, out);
            cv_text_add(out, "</h2>\n<p><code>%s</code>: %s.</p>\n", row->fault->name,
                        row->fault->description);
            for (size_t k = 0; k < cv_case_rows(r, i); k++) {
                if (cv_begins_engine(row, row + k)) {
                    cv_svg_cdf(r, i + k, out);
                }
            }
            cv_text_add(
                out,
                "<p class='note'>Further left is better: a curve rises by a step for each run "
                "whose writes have resumed. "
                "%s election timeout: %u ms.</p>\n",
                cv_election_ms(r, row) <= cv_scale_of(r).end ? "The dashed line is the" : "The",
                cv_election_ms(r, row));
        }
        if (row->system == CV_ETCD) {
            /* etcd writes no trace, so it has no timeline. */
            continue;
        }
        cv_text_add(out, "<h3>The worst run of %s (run %u)</h3>\n", cv_row_words(row).text,
                    row->worst.number);
        if (row->worst.times.unnoticed) {
            cv_text_add(out, "<p>Nothing noticed the fault. The node went on with it.</p>\n");
        }
        cv_svg_timeline(r, row, out);
        cv_svg_phases(r, row, out);
    }
}

void cv_report_html(const struct cv_report *r, struct cv_text *out)
{
    cv_text_add(out,
                "<!doctype html>\n<html lang='en'><head><meta charset='utf-8'><meta "
                "name='viewport' content='width=device-width,initial-scale=1'><title>");
    cv_report_headline(r, out);
    cv_text_add(out, "</title><style>\n%s%s</style></head><body>\n", style, cv_svg_style);
    result(r, out);
    table(r, &verdicts, out);
    load_note(r, out);
    struct cv_text text = {0};
    cv_say_problems(r, false, &text);
    quote("<pre class='bad'>", &text, "</pre>", out);
    cv_say_problems(r, true, &text);
    quote("<details><summary>What went wrong without raftguard</summary><pre>", &text,
          "</pre></details>", out);
    table(r, &recovery, out);
    table(r, &convergence, out);

    for (struct cv_report part = *r; part.rows < r->rows + r->n_rows; part.rows += part.n_rows) {
        part.n_rows =
            r->n_rows > FEW_ROWS ? cv_case_rows(r, (size_t)(part.rows - r->rows)) : r->n_rows;
        cases(&part, out);
    }
    cv_say_settings(r, &text);
    cv_text_add(&text, "replay: %s", r->options->command);
    quote("<h2>Machine and settings</h2><pre>", &text, "</pre>", out);
    cv_text_add(out, "<p class='note'>");
    cv_say_published(out);
    cv_text_add(out, "</p>\n</body></html>\n");
}
