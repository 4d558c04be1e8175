/* SPDX-License-Identifier: Apache-2.0 */
/* Writes the tables of report.html. There are several narrow ones, so that each fits a phone. */
#include <inttypes.h>
#include <math.h>
#include <stdio.h>
#include <string.h>

#include "converge.h"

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

/* The line is named after its fault, or after its system if the report compares several. */
static void table_line(const struct cv_report *r, const struct cv_row *row,
                       const struct column *columns, size_t n, struct cv_text *out)
{
    const char *option = cv_row_option(r->options, row);
    cv_text_add(out, "<tr><td>");
    if (cv_compares(r)) {
        cv_text_add(out, "%s", cv_row_words(row).text);
    } else {
        cv_say_case(row, out);
    }
    if (option != NULL) {
        cv_text_add(out, ", with the option %s", option);
    }
    cv_text_add(out, "</td>");
    for (const struct column *c = columns; c < columns + n; c++) {
        const bool is_marked = c->figure == correct_runs && cv_row_failed(row);
        cv_text_add(out, "<td%s>%s</td>", is_marked ? " class='bad'" : "", c->figure(row).text);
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
    cv_text_add(out, "<h3>%s</h3>\n<div class='scroll'><table><tr><th></th>", t->title);
    for (size_t k = 0; k < n; k++) {
        cv_text_add(out, "<th>%s</th>", shown[k].head);
    }
    cv_text_add(out, "</tr>\n");
    for (size_t i = 0; i < r->n_rows; i++) {
        if (cv_compares(r) && cv_begins_case(r, i)) {
            cv_text_add(out, "<tr><th colspan='%zu'>", n + 1);
            cv_say_case(&r->rows[i], out);
            cv_text_add(out, "</th></tr>\n");
        }
        table_line(r, &r->rows[i], shown, n, out);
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

void cv_html_tables(const struct cv_report *r, struct cv_text *out)
{
    table(r, &verdicts, out);
    load_note(r, out);
    table(r, &recovery, out);
    table(r, &convergence, out);
}
