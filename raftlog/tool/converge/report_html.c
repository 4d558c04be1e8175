/* SPDX-License-Identifier: Apache-2.0 */
/* report.html: one file, no script, nothing fetched, one column that fits a telephone. A sentence
 * and a picture give the result; then come the figures, each fault in detail, and what it was all
 * measured on. */
#include <inttypes.h>
#include <math.h>
#include <stdlib.h>

#include "charts.h"
#include "load.h"

#define FEW_ROWS 16 /* more are too many for one picture, and too unlike for one scale */

static const char style[] =
    ":root{color-scheme:light dark;--bg:#ffffff;--fg:#1c2026;--dim:#59626d;--line:#dde1e6;"
    "--good:#cfe9d6;--warn:#fbe3b3;--bad:#f6c1bd;--own:#1f6fd0;--grey:#c9d1db}\n"
    "@media(prefers-color-scheme:dark){:root{--bg:#14171b;--fg:#e4e8ed;--dim:#a5afba;"
    "--line:#2d333b;--good:#1d4a2f;--warn:#57431a;--bad:#632723;--own:#6cb0ff;"
    "--grey:#434c58}}\n"
    "body{background:var(--bg);color:var(--fg);font:15px/1.5 system-ui,'DejaVu Sans',sans-serif;"
    "max-width:760px;margin:20px auto;padding:0 16px;overflow-wrap:break-word}\n"
    "h1{font-size:clamp(17px,3vw,21px);line-height:1.35;margin:0 0 8px}\n"
    "h2{font-size:16px;margin:28px 0 4px;padding-top:12px;border-top:1px solid var(--line)}\n"
    "h3{font-size:14px;margin:20px 0 2px}p{margin:6px 0}ul{padding-left:18px}\n"
    ".note{color:var(--dim)}.note,summary,li,code,table{font-size:13px}summary{cursor:pointer}\n"
    "details[open]{border:1px solid var(--line);border-radius:6px;padding:8px}\n"
    "table{border-collapse:collapse;width:100%}td,th{padding:3px;text-align:right}\n"
    "td{border-top:1px solid var(--line)}tr>:first-child{text-align:left;padding-left:0}\n"
    "th{font-weight:400;color:var(--dim)}th[colspan]{font-weight:700;color:inherit;"
    "padding-top:10px}\n"
    ".bad{background:var(--bad)}.good{background:var(--good)}.warn{background:var(--warn)}\n"
    "svg{display:block;overflow:visible}path{fill:none;vector-effect:non-scaling-stroke}\n"
    "path.curve{stroke-width:2;stroke:currentColor;fill:none}\n"
    ".timeout{stroke:var(--dim);stroke-dasharray:3 3}.ack{stroke:#2fa36a;stroke-width:1.5}\n"
    ".blue{--c:var(--own)}.grey{--c:var(--grey)}.ink{--c:var(--fg)}.red{--c:#dc4a52}"
    ".yellow{--c:#dba514}.green{--c:#2fa36a}.violet{--c:#8a78e8}.pink{--c:#cc62b8}"
    ".teal{--c:#22aab4}rect{fill:var(--c)}\n"
    ".key{white-space:nowrap;margin-right:6px}.key:before{content:'';display:inline-block;"
    "width:10px;height:10px;margin-right:4px;background:var(--c)}\n";

/* ---- tables: several narrow ones, with the figure that matters first ------------------------- */

static void cell(struct cv_text *out, double ms)
{
    cv_text_add(out, "<td>%s</td>", cv_figure(ms).text);
}

static void verdict_cells(const struct cv_row *row, struct cv_text *out)
{
    cv_text_add(out,
                "<td class='%s'>%u/%zu</td><td>%s</td><td>%" PRIu64 " in %.1f s</td><td>%u</td>",
                cv_row_grade(row), row->correct + row->quiet, row->n_runs, cv_lost_figure(row).text,
                row->acked, row->load_s, row->redone);
}

static void recovery_cells(const struct cv_row *row, struct cv_text *out)
{
    struct cv_summary w = cv_summarise(&row->write_recovery);
    cell(out, w.p50);
    cell(out, w.p95);
    cell(out, w.p99);
    cell(out, w.max);
    cell(out, cv_summarise(&row->longest_gap).max);
}

static void convergence_cells(const struct cv_row *row, struct cv_text *out)
{
    struct cv_summary c = cv_summarise(&row->convergence);
    cell(out, c.p50);
    cell(out, c.max);
    cell(out, cv_summarise(&row->level).p50);
    cell(out, round(cv_summarise(&row->fall).p50));
    if (row->role == CV_LEADER) {
        cv_text_add(out, "<td>%u/%zu</td>", row->fast, row->n_runs);
    } else {
        cv_text_add(out, "<td>-</td>"); /* nothing was handed over */
    }
}

struct table
{
    const char *title, *heads[7], *note;
    void (*cells)(const struct cv_row *row, struct cv_text *out);
};

static const struct table verdicts = {
    "Was anything lost?",
    {"correct", "lost", "acked", "redone"},
    "Correct: writes went on, none that was acknowledged (acked) is lost, no read was stale, and "
    "the replicas agree; or a poisoned entry has stopped them quietly. Redone: runs in which the "
    "fault missed.",
    verdict_cells};

static const struct table recovery = {
    "Write recovery, ms",
    {"median", "p95", "p99", "max", "gap"},
    "From the fault to the first write that was sent after it and acknowledged; in a newer term, "
    "if the leader was hit. p99 is given from 1000 runs on. Gap: the longest time without any "
    "acknowledged write, from the fault to the end of the load.",
    recovery_cells};

static const struct table convergence = {
    "Convergence, ms",
    {"median", "max", "level", "fall %", "fast"},
    "From the fault until all replicas hold the same content at the same index. Level: the "
    "median from the end of a cause that lasts. Fall: of throughput in that time. Fast: runs in "
    "which the leader handed over, and writes were back before any election timeout could end.",
    convergence_cells};

static void table(const struct cv_report *r, const struct table *t, struct cv_text *out)
{
    size_t columns = 0;
    cv_text_add(out, "<h2>%s</h2>\n<table><tr><th></th><th>engine</th>", t->title);
    while (t->heads[columns] != NULL) {
        cv_text_add(out, "<th>%s</th>", t->heads[columns++]);
    }
    cv_text_add(out, "</tr>\n");
    for (size_t i = 0; i < r->n_rows; i++) {
        if (cv_begins_case(r, i)) {
            cv_text_add(out, "<tr><th colspan='%zu'>", columns + 2);
            cv_say_case(&r->rows[i], out);
            cv_text_add(out, "</th></tr>\n");
        }
        cv_text_add(out, "<tr><td>%s</td><td>%s</td>", cv_system_name(r->rows[i].system),
                    cv_engine_name(r->rows[i].engine));
        t->cells(&r->rows[i], out);
        cv_text_add(out, "</tr>\n");
    }
    cv_text_add(out, "</table>\n<p class='note'>%s</p>\n", t->note);
}

/* ---- the page -------------------------------------------------------------------------------- */

static void result(const struct cv_report *r, struct cv_text *out)
{
    cv_text_add(out, "<h1>");
    cv_say_story(r, out);
    cv_text_add(out, "</h1>\n<p>");
    cv_say_totals(r, out);
    cv_text_add(out, "</p>\n<h2>Time until clients could write again</h2>\n");
    if (r->n_rows > FEW_ROWS) {
        cv_overview_html(r, out);
        cv_text_add(out,
                    "<p class='note'>Unhealed: in some run a node did not come back, or writes did "
                    "not. In the pictures below each fault has its own scale.</p>\n");
    } else {
        cv_svg_summary(r, out);
        cv_text_add(out,
                    "<p class='note'>Bar: the median. Line: the slowest run. The pictures below "
                    "have the same scale.</p>\n");
    }
    if (r->options->baseline_etcd) {
        cv_text_add(out,
                    "<p class='note'>etcd has the same timeouts, and is offered %u writes/s at "
                    "each node through its JSON gateway.</p>\n",
                    CV_ETCD_RATE);
    }
    if (r->options->baseline_libraft) {
        cv_text_add(out,
                    "<p class='note'>Libraft alone is the same key-value store on stock libraft, "
                    "measured in turns with raftguard. Its memory has the same guard pages, so a "
                    "store into one ends the process, which is started again at once.</p>\n");
    }
}

static void problems(const struct cv_report *r, struct cv_text *out)
{
    bool any = false;
    for (size_t i = 0; i < r->n_rows; i++) {
        const struct cv_row *row = &r->rows[i];
        for (size_t k = 0; k < row->n_runs; k++) {
            const struct cv_run *run = &row->runs[k];
            if (cv_as_required(run) || !cv_row_lists(row, k)) {
                continue;
            }
            cv_text_add(out, any ? "" : "<h2>Runs that were not correct</h2><ul>\n");
            any = true;
            cv_text_add(out, "<li>run %u, %s %s/%s: <b>%s</b>", run->number, cv_row_words(row),
                        cv_role_name(row->role), row->fault->name,
                        cv_verdict_name(run->judgement.verdict));
            for (unsigned n = 0; n < run->judgement.n_reasons; n++) {
                cv_text_add(out, "<br>");
                cv_text_html(out, run->judgement.reasons[n]);
            }
            if (run->kept[0] != '\0') {
                cv_text_add(out, "<br>kept: <code>");
                cv_text_html(out, run->kept);
                cv_text_add(out, "</code>");
            }
            if (row->system != CV_RAFTGUARD && row->unavailable + row->unsafe > 1) {
                cv_text_add(out, "<br>and %u more of this baseline row, see run.json",
                            row->unavailable + row->unsafe - 1);
            }
            cv_text_add(out, "</li>\n");
        }
    }
    cv_text_add(out, any ? "</ul>\n" : "");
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
            cv_svg_cdf(r, i, out);
            cv_text_add(out,
                        "<p class='note'>A curve rises a step for each run whose writes are back. "
                        "%s election timeout: %u ms.</p>\n",
                        cv_election_ms(r, row) <= cv_scale_of(r).end ? "Dashed, the" : "The",
                        cv_election_ms(r, row));
        }
        if (row->system == CV_ETCD) {
            continue; /* it leaves no trace to draw */
        }
        cv_text_add(out, "<h3>The worst run of %s (run %u)</h3>\n", cv_row_words(row),
                    row->worst.number);
        if (row->worst.times.unnoticed) {
            cv_text_add(out, "<p>Nothing noticed the fault. The node went on with it.</p>\n");
        }
        cv_svg_lanes(r, row, out);
        cv_svg_phases(r, row, out);
    }
}

static void circumstances(const struct cv_report *r, struct cv_text *out)
{
    const struct cv_machine *m = r->machine;
    const struct cv_options *o = r->options;
    double *f = cv_sorted(&m->fsync_us);
    double *t = cv_sorted(&m->rtt_us);
    cv_text_add(out, "<h2>Machine and settings</h2><p>");
    cv_text_html(out, m->cpu);
    cv_text_add(out, ", %u cpus, Linux ", m->cpus);
    cv_text_html(out, m->kernel);
    cv_text_add(out,
                ", %s, load %.2f; commit %s. 4 KiB durable write p50 %.0f p99 %.0f &micro;s, "
                "loopback round trip p50 %.0f p99 %.0f &micro;s. %u nodes, engine: %s, election %u "
                "ms, heartbeat %u ms, handover by %s, %u writes/s offered to each node.</p>\n",
                m->fs, m->load1, r->commit, cv_quantile(f, m->fsync_us.n, 0.5),
                cv_quantile(f, m->fsync_us.n, 0.99), cv_quantile(t, m->rtt_us.n, 0.5),
                cv_quantile(t, m->rtt_us.n, 0.99), o->nodes, o->engine, o->election_ms,
                o->heartbeat_ms, o->timeout_handover ? "timeout" : "notice", CV_RATE_PER_NODE);
    cv_text_add(out, "<p>Replay: <code>");
    cv_text_html(out, o->command);
    cv_text_add(out, "</code></p>\n");
    free(f);
    free(t);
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
    cv_text_add(out, "<p class='note'>");
    cv_say_load(out);
    cv_text_add(out, "</p>\n");
    table(r, &recovery, out);
    table(r, &convergence, out);
    problems(r, out);
    for (struct cv_report part = *r; part.rows < r->rows + r->n_rows; part.rows += part.n_rows) {
        part.n_rows =
            r->n_rows > FEW_ROWS ? cv_case_rows(r, (size_t)(part.rows - r->rows)) : r->n_rows;
        cases(&part, out);
    }
    circumstances(r, out);
    cv_text_add(out, "<p class='note'>");
    cv_say_published(out);
    cv_text_add(out, "</p>\n</body></html>\n");
}
