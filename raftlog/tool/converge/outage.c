/* SPDX-License-Identifier: Apache-2.0 */
/* Draws outage.svg, which fits one screen and shows only how long clients cannot write.
 *
 *     Leader hit by kill -9
 *     with raftguard      | 20 ms
 *     without raftguard   ################ 3168 ms
 *
 * No result decides which rows are drawn. They are those of the report's first engine, for the first
 * MAX_CASES faults that hit the leader alone. A report without such a fault shows its first cases. */
#include <math.h>

#include "charts.h"

#define MAX_CASES 4
#define WIDTH     860
#define MARGIN    20
/* The bars begin this far to the right of the systems' names. */
#define NAMES 140
#define BAR   18
#define LINE  16

/* Holds the cases that are drawn. Each has raftguard's row, and then the baseline's or NULL. */
struct choice
{
    const struct cv_row *pairs[MAX_CASES][2];
    size_t n;
    /* The engine has this many cases in the report. */
    size_t measured;
    bool leader_alone;
};

static bool hits_leader_alone(const struct cv_row *row)
{
    const struct cv_fault *f = row->fault;
    return row->role == CV_LEADER && !cv_hits_all(f) && !f->takes_snapshot && !f->loads_snapshot;
}

static struct choice choose(const struct cv_report *r, bool leader_alone)
{
    struct choice c = {.leader_alone = leader_alone};
    const int engine = r->rows->engine;
    for (size_t i = 0, n; i < r->n_rows; i += n) {
        n = cv_case_rows(r, i);
        /* After an interruption a case may have only a baseline's row. */
        const struct cv_row *ours = cv_row_find(&r->rows[i], n, CV_RAFTGUARD, engine);
        const struct cv_row *other = cv_row_find(&r->rows[i], n, CV_LIBRAFT, engine);
        other = other != NULL ? other : cv_row_find(&r->rows[i], n, CV_ETCD, CV_ENGINES);
        const struct cv_row *first = ours != NULL ? ours : other;
        c.measured += first != NULL;
        if (first != NULL && c.n < MAX_CASES && (!leader_alone || hits_leader_alone(first))) {
            c.pairs[c.n][0] = first;
            c.pairs[c.n++][1] = ours != NULL ? other : NULL;
        }
    }
    return c;
}

/* Returns the median time for which the row's clients could not write, or NaN if it has none. If
 * writes went on at first, the time from the fault would overstate it, so the longest pause counts. */
static double outage_ms(const struct cv_row *row)
{
    if (row == NULL || !cv_result_of(row).has_time) {
        return NAN;
    }
    const bool late =
        row->role == CV_FOLLOWER || cv_row_found_late(row) || cv_row_crashed_late(row);
    return cv_summarise(late ? &row->longest_gap : &row->write_recovery).p50;
}

static struct cv_scale scale_of(const struct choice *c, const struct cv_options *o)
{
    double most = 0;
    for (size_t i = 0; i < c->n; i++) {
        most = fmax(most, fmax(outage_ms(c->pairs[i][0]), outage_ms(c->pairs[i][1])));
    }
    return cv_scale_for(most > 0 ? most : o->election_ms);
}

/* Each function below draws from @y downwards, and returns the y coordinate at which it ended. */

/* The time stands inside a long bar, and to the right of a short one. */
static int draw_bar(struct cv_scale s, double ms, const char *color, int y, struct cv_text *out)
{
    const double end = 100 * ms / s.end;
    const bool inside = end > 50;
    cv_text_add(out,
                "<rect class='%s' width='%.2f%%' y='%d' height='%d'/>"
                "<text class='strong %s' x='%.2f%%' dx='%d' y='%d' text-anchor='%s'>%s ms</text>\n",
                color, end, y, BAR, inside ? "paper" : color, end, inside ? -6 : 6, y + BAR - 4,
                inside ? "end" : "start", cv_figure(ms).text);
    return y + BAR + 2;
}

static int draw_row(const struct cv_options *o, struct cv_scale s, const struct cv_row *row, int y,
                    struct cv_text *out)
{
    const char *color = cv_row_color(row);
    const double ms = outage_ms(row);
    struct cv_text notes = {0};
    cv_text_add(out, "<text class='%s' x='%d' y='%d'>%s</text>\n", color, -NAMES, y + BAR - 4,
                row->system == CV_ETCD ? cv_row_engine(row) : cv_row_side(row));
    y = isfinite(ms) ? draw_bar(s, ms, color, y, out) : y;
    cv_say_notes(o, row, &notes);
    if (notes.len != 0) {
        const bool failed = row->system == CV_RAFTGUARD && row->correct < row->n_runs;
        cv_text_add(out, "<text class='%s' x='6' y='%d'>%s</text>\n", failed ? "alarm" : color,
                    y + BAR - 4, notes.data);
    }
    y += notes.len != 0 || !isfinite(ms) ? BAR + 2 : 0;
    cv_text_free(&notes);
    return y;
}

static int draw_cases(const struct cv_options *o, const struct choice *c, int y,
                      struct cv_text *out)
{
    const struct cv_scale s = scale_of(c, o);
    cv_text_add(out, "<svg x='%d' width='%d' overflow='visible'>\n", NAMES,
                WIDTH - 2 * MARGIN - NAMES);
    for (size_t i = 0; i < c->n; i++) {
        cv_text_add(out, "<text class='strong' x='%d' y='%d'>", -NAMES, y += LINE + 6);
        cv_say_case(c->pairs[i][0], out);
        cv_text_add(out, "</text>\n");
        y = draw_row(o, s, c->pairs[i][0], y + 6, out);
        y = c->pairs[i][1] != NULL ? draw_row(o, s, c->pairs[i][1], y, out) : y;
    }
    y = cv_svg_axis(s, y + 6, out);
    cv_text_add(out, "</svg>\n");
    return y;
}

static int draw_footer(const struct cv_report *r, const struct choice *c, int y,
                       struct cv_text *out)
{
    cv_text_add(out, "<text class='dim' y='%d'>%s", y += LINE,
                cv_runs_done(r) < r->planned ? "PARTIAL. " : "");
    if (cv_is_single(r)) {
        cv_text_add(out, "Each bar is one run.");
    } else {
        cv_text_add(out, "Each bar is the median of ");
        cv_say_runs(r, out);
        cv_text_add(out, ".");
    }
    if (r->options->baseline_libraft) {
        cv_text_add(out, " Without raftguard: the same engine on stock libraft.");
    }
    if (c->n < c->measured) {
        cv_text_add(out, " The full report has all %zu faults.", c->measured);
    }
    cv_text_add(out, "</text>\n");
    return y;
}

void cv_report_outage(const struct cv_report *r, struct cv_text *out)
{
    const struct cv_options *o = r->options;
    struct choice c = choose(r, true);
    c = c.n != 0 ? c : choose(r, false);
    const char *title = c.leader_alone ? "How long clients cannot write after a fault in the leader"
                                       : "How long clients cannot write after a fault";
    struct cv_text body = {0};
    cv_text_add(&body,
                "<text class='strong' style='font-size:18px' y='30'>%s</text>\n"
                "<text class='dim' x='100%%' y='30' text-anchor='end'>Shorter is better.</text>\n"
                "<text y='51'>Engine: %s",
                title, cv_row_engine(r->rows));
    cv_say_state(o, &body);
    cv_text_add(&body, ", %u nodes on one machine, election timeout %u ms</text>\n", o->nodes,
                o->election_ms);
    const int height = draw_footer(r, &c, draw_cases(o, &c, 58, &body), &body) + 14;
    cv_svg_file((struct cv_sheet){WIDTH, height, MARGIN, 100}, title, body.data, out);
    cv_text_free(&body);
}
