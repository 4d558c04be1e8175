/* SPDX-License-Identifier: Apache-2.0 */
/* Writes the verdict: a closing screen for a person, and junit.xml for CI. Only raftguard's rows are
 * judged. The screen shows a baseline beside them for comparison, and junit.xml leaves it out. */
#include <stdio.h>

#include "converge.h"

/* Says in a few words what has come of @row, which may be NULL: its two times, if it has them. */
static struct cv_figure outcome(const struct cv_row *row)
{
    if (row == NULL) {
        return (struct cv_figure){""};
    }
    const size_t n = row->n_runs, down = row->unavailable - row->quiet;
    const char *word = row->quiet == n                                   ? "stops quietly"
                       : row->write_recovery.n == 0 && row->crash.n == n ? "keeps crashing"
                       : row->unsafe != 0                                ? "wrong data"
                       : row->unnoticed == n && down == 0                ? "not noticed, goes on"
                       : row->write_recovery.n == 0                      ? "no recovery"
                       : row->survived == n                              ? "reported, goes on"
                                                                         : NULL;
    struct cv_figure f;
    if (word != NULL) {
        snprintf(f.text, sizeof f.text, "%s",
                 row->system == CV_RAFTGUARD && row->unsafe != 0 ? "unsafe" : word);
    } else {
        const bool is_back = down == 0 && row->caught_up.n != 0;
        snprintf(f.text, sizeof f.text, is_back ? "%5.9s ms %7.9s ms" : "%5.9s ms %10.10s",
                 cv_figure(cv_summarise(&row->write_recovery).p50).text,
                 down != 0 ? "degraded" : cv_figure(cv_summarise(&row->caught_up).p50).text);
    }
    return f;
}

static void say_remark(const struct cv_report *r, const struct cv_row *row, struct cv_text *out)
{
    struct cv_text remark = {0};
    cv_say_remark(r->options, row, &remark);
    if (remark.len != 0) {
        cv_text_add(out, "  (%s)\n", remark.data);
    }
    cv_text_free(&remark);
}

/* Appends the table for the engine of the row @first. */
static void engine_table(const struct cv_report *r, const struct cv_row *first, struct cv_text *out)
{
    const int baseline = first->system == CV_ETCD ? CV_ETCD : CV_LIBRAFT;
    const bool compared = cv_row_find(r->rows, r->n_rows, baseline, first->engine) != NULL;
    const int width = compared ? 21 : 0;
    const char *times = "  writes  caught up";
    cv_text_add(out, "\n%-46s %-*s| with raftguard\n", cv_row_engine(first), width,
                compared ? "without raftguard" : "");
    cv_text_add(out, "%-46s %-*s| %-20s verdict\n", "", width, compared ? times : "", times);
    for (size_t i = 0, n; i < r->n_rows; i += n) {
        n = cv_case_rows(r, i);
        const struct cv_row *with = cv_row_find(&r->rows[i], n, CV_RAFTGUARD, first->engine);
        const struct cv_row *without = cv_row_find(&r->rows[i], n, baseline, first->engine);
        if (with != NULL || without != NULL) {
            struct cv_text title = {0};
            cv_say_case(&r->rows[i], &title);
            cv_text_add(out, "%-46s %-*s| %-20s %s\n", title.data, width, outcome(without).text,
                        outcome(with).text,
                        with == NULL                ? "-"
                        : cv_failed_runs(with) != 0 ? "FAILED"
                                                    : "correct");
            cv_text_free(&title);
            if (with != NULL) {
                say_remark(r, with, out);
            }
        }
    }
}

void cv_report_screen(const struct cv_report *r, struct cv_text *out)
{
    cv_text_add(out,
                "\nTime until clients could write again, and until the faulty node had rolled back "
                "and caught up\n%s",
                cv_is_single(r) ? "" : "Median of ");
    cv_say_runs(r, out);
    cv_text_add(out, "%s, %u nodes", cv_is_single(r) ? " of each" : "", r->options->nodes);
    cv_say_state(r->options, out);
    cv_text_add(out, ", election timeout %u ms\n", r->options->election_ms);
    if (r->options->defaults) {
        cv_text_add(out, "Options: ");
        cv_say_defaults(r->options, out);
        cv_text_add(out, "\n");
    }
    cv_say_node_options(r, CV_OWN, out);
    for (const struct cv_row *row = r->rows; row < r->rows + r->n_rows; row++) {
        if (cv_begins_engine(r->rows, row)) {
            engine_table(r, row, out);
        }
    }
    cv_say_problems(r, false, out);
    cv_text_add(out, "\n%s. ", cv_report_verdict(r));
    cv_say_totals(r, "\n", out);
    cv_text_add(out, "\nreport: %s/report.html\n", r->options->out);
}

static void test_case(const struct cv_row *row, struct cv_text *out)
{
    struct cv_text why = {0};
    for (const struct cv_run *run = row->runs; run < row->runs + row->n_runs; run++) {
        if (!cv_as_required(run)) {
            cv_say_run(row, run, &why);
        }
    }
    cv_text_add(out, "  <testcase classname=\"converge.%s\" name=\"%s/%s\" time=\"%.3f\">",
                cv_engine_name(row->engine), cv_row_role(row), row->fault->name, row->load_s);
    if (why.len != 0) {
        cv_text_add(out, "<failure message=\"%zu of %zu runs failed\">", cv_failed_runs(row),
                    row->n_runs);
        cv_text_html(out, why.data);
        cv_text_add(out, "</failure>");
    }
    cv_text_add(out, "</testcase>\n");
    cv_text_free(&why);
}

/* Appends the test case for the check of snapshots, if no row stands for it. */
static void snapshot_case(const struct cv_check_words *check, struct cv_text *out)
{
    cv_text_add(out, "  <testcase classname=\"converge.own\" name=\"leader/snapshot_restart\">");
    if (check->junit != NULL) {
        cv_text_add(out, "<%s message=\"%s\"/>", check->junit, check->sentence);
    }
    cv_text_add(out, "</testcase>\n");
}

void cv_report_junit(const struct cv_report *r, struct cv_text *out)
{
    struct cv_text cases = {0};
    const bool is_partial = r->n_rows == 0 || cv_runs_done(r) < r->planned;
    unsigned tests = is_partial, failures = 0, errors = is_partial;
    bool is_check_told = r->snapshots == CV_CHECK_UNASKED;
    for (const struct cv_row *row = r->rows; row < r->rows + r->n_rows; row++) {
        if (row->system == CV_RAFTGUARD) {
            test_case(row, &cases);
            tests++;
            failures += cv_failed_runs(row) != 0;
            is_check_told |= row->fault->loads_snapshot && row->engine == CV_OWN;
        }
    }
    if (!is_check_told) {
        snapshot_case(&cv_checks[r->snapshots], &cases);
        tests++;
        failures += r->snapshots == CV_CHECK_CANNOT_SAVE;
        errors += r->snapshots == CV_CHECK_NOT_RUN;
    }
    if (is_partial) {
        cv_text_add(&cases,
                    "  <testcase classname=\"converge\" name=\"complete\"><error message=\"it "
                    "ended after %zu runs\"/></testcase>\n",
                    cv_runs_done(r));
    }
    if (r->n_rows != 0) {
        cv_text_add(&cases, "  <system-out>");
        cv_say_node_options(r, CV_ENGINES, &cases);
        cv_say_totals(r, "\n", &cases);
        cv_text_add(&cases, "</system-out>\n");
    }
    cv_text_add(&cases, "</testsuite>");
    cv_text_add(out,
                "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n"
                "<testsuite name=\"converge\" tests=\"%u\" failures=\"%u\" errors=\"%u\">\n%s\n",
                tests, failures, errors, cases.data);
    cv_text_free(&cases);
}
