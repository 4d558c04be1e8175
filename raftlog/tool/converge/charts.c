/* SPDX-License-Identifier: Apache-2.0 */
/* Draws the charts as SVG: first the scale and the shapes that all share, then each chart in
 * turn. */
#include "charts.h"

#include <math.h>
#include <raftguard/raftlog.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "load.h"

/* An axis has at most this many steps, so that its numbers fit on a phone. */
#define MAX_STEPS   6
#define AXIS_HEIGHT 26

/* The style has no CSS variables, because programs that convert SVG do not support them. */
const char cv_svg_style[] =
    "text{font-family:system-ui,'DejaVu Sans',sans-serif;font-size:13px;fill:#1c2026}\n"
    ".paper{fill:#ffffff}.tick{stroke:#59626d}.strong{font-weight:700}\n"
    ".dim{fill:#59626d;font-size:12px}.alarm{fill:#b5303a}.pale{opacity:.4}.legend{fill:#59626d}\n"
    ".raftguard,.libraft,.rival{fill:currentColor}"
    ".raftguard{color:#1f6fd0}.libraft{color:#b8570a}.rival{color:#a83a86}\n"
    "@media(prefers-color-scheme:dark){text{fill:#e4e8ed}.paper{fill:#14171b}"
    ".tick{stroke:#a5afba}.dim,.legend{fill:#a5afba}.alarm{fill:#ff7b80}"
    ".raftguard{color:#6cb0ff}.libraft{color:#ff9d4d}.rival{color:#f08fd2}}\n";

const char *cv_row_color(const struct cv_row *row)
{
    return row->system == CV_ETCD ? "rival" : cv_system_name(row->system);
}

struct cv_scale cv_scale_for(double ms)
{
    static const double factors[] = {1, 2, 5};
    ms = fmax(ms, 0.1);
    for (double decade = 0.1;; decade *= 10) {
        for (size_t i = 0; i < sizeof factors / sizeof *factors; i++) {
            double step = factors[i] * decade;
            if (ms <= MAX_STEPS * step) {
                return (struct cv_scale){ceil(ms / step) * step, step};
            }
        }
    }
}

/* Returns the scale of summary.svg, which holds both times of every run. */
static struct cv_scale scale_of_summary(const struct cv_report *r)
{
    double most = 0;
    for (size_t i = 0; i < r->n_rows; i++) {
        most = fmax(most, cv_summarise(&r->rows[i].write_recovery).max);
        most = fmax(most, cv_summarise(&r->rows[i].caught_up).max);
    }
    return cv_scale_for(most > 0 ? most : r->options->election_ms);
}

struct cv_scale cv_scale_of(const struct cv_report *r)
{
    double most = scale_of_summary(r).end;
    for (size_t i = 0; i < r->n_rows; i++) {
        most = fmax(most, cv_recovery_end_ms(&r->rows[i].worst.times));
    }
    return cv_scale_for(most);
}

unsigned cv_election_ms(const struct cv_report *r, const struct cv_row *row)
{
    return row->fault->needs & CV_NEEDS_DEFAULTS ? CV_DEFAULT_ELECTION_MS : r->options->election_ms;
}

/* Returns the position of @ms on the scale, from 0 to 100. */
static double percent(struct cv_scale s, double ms)
{
    return fmin(fmax(100 * ms / s.end, 0), 100);
}

static void svg_open(int height, const char *label, struct cv_text *out)
{
    cv_text_add(out, "<svg width='100%%' height='%d' role='img' aria-label='%s'>\n", height, label);
}

static void svg_bar(struct cv_scale s, double from_ms, double to_ms, const char *color, int y,
                    struct cv_text *out)
{
    double left = percent(s, from_ms), width = percent(s, to_ms) - left;
    if (width > 0) {
        cv_text_add(out, "<rect class='%s' width='%.2f%%' x='%.2f%%' y='%d' height='10'/>\n", color,
                    width, left, y);
    }
}

int cv_svg_axis(struct cv_scale s, int y, struct cv_text *out)
{
    int steps = (int)lround(s.end / s.step);
    cv_text_add(out, "<line class='tick' x2='100%%' y1='%d' y2='%d'/>\n", y, y);
    for (int i = 0; i <= steps; i++) {
        double x = 100.0 * i / steps;
        const char *anchor = i == 0 ? "start" : i == steps ? "end" : "middle";
        cv_text_add(out,
                    "<line class='tick' x1='%.2f%%' x2='%.2f%%' y1='%d' y2='%d'/>"
                    "<text class='dim' x='%.2f%%' y='%d' text-anchor='%s'>%g%s</text>\n",
                    x, x, y, y + 4, x, y + 18, anchor, i * s.step, i == 0 ? " ms" : "");
    }
    return y + AXIS_HEIGHT;
}

void cv_svg_file(struct cv_sheet sheet, const char *title, const char *body, struct cv_text *out)
{
    cv_text_add(out,
                "<svg xmlns='http://www.w3.org/2000/svg' width='%d' height='%d' "
                "viewBox='0 0 %d %d' role='img'>\n<title>%s</title>\n<style>\n%s</style>\n"
                "<rect class='paper' width='100%%' height='100%%' rx='6'/>\n"
                "<svg x='%d' width='%d' overflow='visible'>\n%s</svg>\n</svg>\n",
                sheet.width * sheet.zoom / 100, sheet.height * sheet.zoom / 100, sheet.width,
                sheet.height, title, cv_svg_style, sheet.margin, sheet.width - 2 * sheet.margin,
                body);
}

struct cv_row_result cv_result_of(const struct cv_row *row)
{
    if (row->write_recovery.n == 0 && row->crash.n == row->n_runs) {
        return (struct cv_row_result){
            .troubles = {{(unsigned)row->crash.n, "keeps crashing"}, {row->unsafe, "wrong data"}}};
    }
    if (row->correct == row->n_runs && row->survived + row->unnoticed == row->n_runs) {
        return (struct cv_row_result){.goes_on = row->survived != 0 ? "reported" : "not noticed"};
    }
    return (struct cv_row_result){
        .has_time = row->write_recovery.n != 0 && row->unnoticed < row->n_runs,
        .troubles = {{row->unnoticed, "not noticed"},
                     {row->diverged, "replicas differ"},
                     {row->unsafe - row->diverged, "unsafe"},
                     {row->quiet, "stopped as required"},
                     {row->unavailable - row->quiet, "unavailable"}}};
}

/* Appends how many of the runs in @row went wrong, and how: "unsafe in 1/13 runs". */
static void say_trouble(const struct cv_row *row, struct cv_trouble trouble, struct cv_text *out)
{
    cv_text_add(out, row->n_runs > 1 ? "%s in %u/%zu runs" : "%s", trouble.words, trouble.runs,
                row->n_runs);
}

void cv_say_notes(const struct cv_options *o, const struct cv_row *row, struct cv_text *out)
{
    const struct cv_row_result result = cv_result_of(row);
    if (result.goes_on != NULL) {
        cv_text_add(out, "the fault is %s, and the node keeps running", result.goes_on);
    }
    for (size_t i = 0; i < CV_TROUBLES; i++) {
        if (result.troubles[i].runs != 0) {
            cv_text_add(out, "%s", out->len != 0 ? "; " : "");
            say_trouble(row, result.troubles[i], out);
        }
    }
    if (cv_row_option(o, row) != NULL) {
        cv_text_add(out, "%s", out->len != 0 ? "; " : "");
        cv_say_remark(o, row, out);
    }
}

/* Opens a path whose x runs from 0 to 100, since SVG paths know no percentages. The caller
 * appends the path data and calls svg_path_end(). */
static void svg_path_begin(const char *color, int y, int height, struct cv_text *out)
{
    cv_text_add(out,
                "<svg y='%d' height='%d' viewBox='0 0 100 %d' preserveAspectRatio='none'>"
                "<path class='%s' d='",
                y, height, height, color);
}

static void svg_path_end(struct cv_text *out)
{
    cv_text_add(out, "'/></svg>\n");
}

/* ---- summary --------------------------------------------------------------------------------- */

/* The result in one picture, which is summary.svg.
 *
 *     SQLite                                   each engine has a part of its own
 *     Leader hit by kill -9
 *     with raftguard     writes 52 ms     caught up 640 ms
 *     ##-|                                     the median, and a line to the slowest run
 *     ::::::::::::::::::::--|                  the same for the second time
 *
 * If anything went wrong in a row, the chart says so in words below the bar. */

/* summary.svg is this wide, so that a phone shows it at about its natural size. */
#define WIDTH  440
#define MARGIN 14
/* The two figures after a system's name, and a remark in smaller letters, begin at these x
 * coordinates. They follow the size of the letters, which is less on a phone. */
#define FIGURE "9.5em"
#define SECOND "20em"
#define REMARK "10.3em"
#define BAR    6
#define LINE   17

/* Each function below draws from @y downwards, and returns the y coordinate at which it ended. */

static int alarm_line(const struct cv_row *row, struct cv_trouble trouble, int y,
                      struct cv_text *out)
{
    if (trouble.runs == 0) {
        return y;
    }
    cv_text_add(out, "<text class='%s' x='%s' y='%d'>",
                row->system == CV_RAFTGUARD ? "alarm" : cv_row_color(row), FIGURE, y + LINE);
    say_trouble(row, trouble, out);
    cv_text_add(out, "</text>\n");
    return y + LINE;
}

/* Draws the median of @times as a bar that is @y from the top, and a line to the slowest run. */
static void median_bar(struct cv_scale s, const struct cv_samples *times, const char *color, int y,
                       struct cv_text *out)
{
    const struct cv_summary w = cv_summarise(times);
    const double slowest = percent(s, w.max), median = percent(s, w.p50);
    cv_text_add(out, "<line class='tick' x1='%.2f%%' x2='%.2f%%' y1='%d' y2='%d'/>", median,
                slowest, y + BAR / 2, y + BAR / 2);
    cv_text_add(out, "<line class='tick' x1='%.2f%%' x2='%.2f%%' y1='%d' y2='%d'/>\n", slowest,
                slowest, y, y + BAR);
    cv_text_add(out, "<rect class='%s' width='%.2f%%' y='%d' height='%d'/>\n", color, median, y,
                BAR);
}

static int two_times(const struct cv_options *o, struct cv_scale s, const struct cv_row *row, int y,
                     struct cv_text *out)
{
    static const char figure[] =
        "<text x='%s' y='%d'>%s <tspan class='strong %s'>%s ms</tspan></text>\n";
    const char *color = cv_row_color(row);
    y += LINE;
    cv_text_add(out, figure, FIGURE, y, row->fault->older_block ? "paused" : "writes", color,
                cv_figure(cv_summarise(&row->write_recovery).p50).text);
    median_bar(s, &row->write_recovery, color, y + 4, out);
    if (row->caught_up.n != 0) {
        char pale[32];
        snprintf(pale, sizeof pale, "%s pale", color);
        cv_text_add(out, figure, SECOND, y, "caught up", color,
                    cv_figure(cv_summarise(&row->caught_up).p50).text);
        median_bar(s, &row->caught_up, pale, (y += BAR + 1) + 4, out);
    }
    y += 4 + BAR;
    struct cv_text remark = {0};
    cv_say_remark(o, row, &remark);
    if (remark.len != 0) {
        cv_text_add(out, "<text class='dim' x='%s' y='%d'>%s</text>\n", REMARK, y += LINE - 3,
                    remark.data);
    }
    cv_text_free(&remark);
    return y;
}

static int draw_row(const struct cv_options *o, struct cv_scale s, const struct cv_row *row, int y,
                    struct cv_text *out)
{
    const struct cv_row_result result = cv_result_of(row);
    cv_text_add(out, "<text y='%d'>%s</text>\n", y + LINE, cv_row_side(row));
    if (result.goes_on != NULL) {
        cv_text_add(out, "<text class='strong %s' x='%s' y='%d'>%s, goes on</text>\n",
                    cv_row_color(row), FIGURE, y += LINE, result.goes_on);
    }
    if (result.has_time) {
        y = two_times(o, s, row, y, out);
    }
    for (size_t i = 0; i < CV_TROUBLES; i++) {
        y = alarm_line(row, result.troubles[i], y, out);
    }
    return y;
}

/* Draws all rows that have the engine of the row @first. */
static int draw_engine(const struct cv_report *r, const struct cv_row *first, struct cv_scale s,
                       int y, struct cv_text *out)
{
    cv_text_add(out, "<text style='font-size:15px' y='%d'>Engine: %s", y += LINE + 4,
                cv_row_engine(first));
    cv_say_state(r->options, out);
    cv_text_add(out, "</text>\n");
    for (const struct cv_row *row = first, *last = NULL; row < r->rows + r->n_rows; row++) {
        if (row->engine != first->engine) {
            continue;
        }
        if (last == NULL || row->fault != last->fault || row->role != last->role) {
            cv_text_add(out, "<text class='strong' y='%d'>", y += LINE + 10);
            cv_say_case(row, out);
            cv_text_add(out, "</text>\n");
        }
        y = draw_row(r->options, s, last = row, y + 1, out);
    }
    return cv_svg_axis(s, y + 10, out);
}

static int draw_rows(const struct cv_report *r, struct cv_scale s, int y, struct cv_text *out)
{
    static const char *const legend[][2] = {
        {"legend", "writes: until clients could write again"},
        {"legend pale", "caught up: until the faulty node was back in step"}};
    for (size_t i = 0; i < 2; i++) {
        y += LINE;
        cv_text_add(
            out, "<rect class='%s' width='14' y='%d' height='%d'/><text x='20' y='%d'>%s</text>\n",
            legend[i][0], y - BAR - 1, BAR, y, legend[i][1]);
    }
    y += 6;
    for (const struct cv_row *row = r->rows; row < r->rows + r->n_rows; row++) {
        y = cv_begins_engine(r->rows, row) ? draw_engine(r, row, s, y, out) : y;
    }
    return y;
}

/* Draws the options of the program of --node, in lines that fit. Returns the y of the last. */
static int draw_own_options(const struct cv_report *r, int y, struct cv_text *out)
{
    const size_t fits = 60;
    struct cv_text said = {0};
    cv_say_node_options(r, CV_OWN, &said);
    for (size_t at = 0, len; at < said.len; at += len + 1) {
        const char *line = said.data + at, *blank = NULL;
        len = strcspn(line, "\n");
        len =
            len > fits && (blank = memrchr(line, ' ', fits)) != NULL ? (size_t)(blank - line) : len;
        cv_text_add(out, "<text class='dim' y='%d'>%.*s</text>\n", y += LINE, (int)len, line);
    }
    cv_text_free(&said);
    return y;
}

/* Draws the legend and the settings, which summary.svg needs because it is shown without the
 * page. */
static int draw_footer(const struct cv_report *r, int y, struct cv_text *out)
{
    const struct cv_options *o = r->options;
    cv_text_add(out, "<text class='dim' y='%d'>", y += LINE);
    if (cv_runs_done(r) < r->planned) {
        cv_text_add(out, "PARTIAL. Bar: median. Line: the slowest run.");
    } else if (cv_is_single(r)) {
        cv_text_add(out, "Each bar is one run.");
    } else {
        cv_text_add(out, "Bar: median of ");
        cv_say_runs(r, out);
        cv_text_add(out, ". Line: the slowest run.");
    }
    cv_text_add(out, "</text>\n");
    for (const struct cv_row *row = r->rows; row < r->rows + r->n_rows; row++) {
        if (row->fault->needs & CV_NEEDS_WATCH) {
            cv_text_add(out,
                        "<text class='dim' y='%d'>A hang is ended once writes are back.</text>\n",
                        y += LINE);
            break;
        }
    }
    if (o->defaults) {
        cv_text_add(out, "<text class='dim' y='%d'>Options: ", y += LINE);
        cv_say_defaults(o, out);
        cv_text_add(out, ".</text>\n");
    }
    if (o->baseline_libraft) {
        cv_text_add(out,
                    "<text class='dim' y='%d'>Without raftguard: the same engine on stock "
                    "libraft.</text>\n",
                    y += LINE);
    }
    cv_text_add(out,
                "<text class='dim' y='%d'>%u nodes on one machine, election timeout %u ms,</text>\n"
                "<text class='dim' y='%d'>a fixed %u writes/s offered to each%s.</text>\n",
                y + LINE, o->nodes, o->election_ms, y + 2 * LINE, o->rate,
                o->baseline_etcd ? "; fewer to etcd" : "");
    y += 2 * LINE;
    y = draw_own_options(r, y, out);
    if (r->snapshots != CV_CHECK_UNASKED) {
        const char *sentence = cv_checks[r->snapshots].sentence;
        cv_text_add(out, "<text class='%s' y='%d'>%.*s.</text>\n",
                    r->snapshots > CV_CHECK_NO_SNAPSHOTS ? "alarm" : "dim", y += LINE,
                    (int)strcspn(sentence, ":."), sentence);
    }
    return y;
}

void cv_report_svg(const struct cv_report *r, struct cv_text *out)
{
    struct cv_text title = {0}, body = {0};
    cv_report_headline(r, &title);
    cv_text_add(&body,
                "<text class='strong' style='font-size:16px' y='27'>"
                "Time to recover from a fault</text>\n<text class='dim' x='100%%' y='27' "
                "text-anchor='end'>Shorter is better.</text>\n");
    int height = draw_footer(r, draw_rows(r, scale_of_summary(r), 32, &body), &body) + MARGIN;
    cv_svg_file((struct cv_sheet){WIDTH, height, MARGIN, 125}, title.data, body.data, out);
    cv_text_free(&title);
    cv_text_free(&body);
}

/* ---- distribution ---------------------------------------------------------------------------- */

/* Cumulative distribution of write recovery for one engine, fault and role.
 *
 *     SQLite with raftguard: median 232 ms
 *     SQLite without raftguard: median 436 ms
 *              :    __/        __/
 *              :  _|        __|
 *     0 ms    150        300        450
 *
 * A curve rises by the share of all runs, so one that ends half way up says that the others never
 * came back. */

#define PLOT 64

static void name_curve(const struct cv_row *row, int y, struct cv_text *out)
{
    struct cv_summary w = cv_summarise(&row->write_recovery);
    cv_text_add(out, "<text class='%s' y='%d'>%s: ", cv_row_color(row), y, cv_row_words(row).text);
    if (w.n == 0 || row->unnoticed == row->n_runs) {
        cv_text_add(out, "%s</text>\n", row->unnoticed == row->n_runs ? "not noticed" : "never");
    } else {
        cv_text_add(out, "median %s ms</text>\n", cv_figure(w.p50).text);
    }
}

static void curve(struct cv_scale s, const struct cv_row *row, int y, struct cv_text *out)
{
    double *v = cv_sorted(&row->write_recovery);
    if (v == NULL) {
        return;
    }
    char style[32];
    snprintf(style, sizeof style, "curve %s", cv_row_color(row));
    svg_path_begin(style, y, PLOT, out);
    cv_text_add(out, "M%.2f %d", percent(s, v[0]), PLOT);
    for (size_t i = 0; i < row->write_recovery.n; i++) {
        double share = (double)(i + 1) / (double)row->n_runs;
        cv_text_add(out, "H%.2fV%.2f", percent(s, v[i]), PLOT * (1 - share));
    }
    svg_path_end(out);
    free(v);
}

void cv_svg_cdf(const struct cv_report *r, size_t first, struct cv_text *out)
{
    struct cv_scale s = cv_scale_of(r);
    const struct cv_row *row = &r->rows[first];
    const struct cv_row *pair[] = {
        row, cv_row_find(row + 1, cv_case_rows(r, first) - 1, CV_LIBRAFT, row->engine)};
    const int n = pair[1] != NULL ? 2 : 1, top = (n + 1) * LINE + 4;
    svg_open(top + PLOT + AXIS_HEIGHT, "Share of the runs in which writes were back", out);
    cv_text_add(out,
                "<line class='grid' x2='100%%' y1='%d' y2='%d'/><text class='dim' x='100%%' y='%d' "
                "text-anchor='end'>all runs</text>\n",
                top, top, top - 4);
    if (cv_election_ms(r, row) <= s.end) {
        svg_path_begin("timeout", top, PLOT, out);
        cv_text_add(out, "M%.2f 0v%d", percent(s, cv_election_ms(r, row)), PLOT);
        svg_path_end(out);
    }
    for (int i = 0; i < n; i++) {
        name_curve(pair[i], (i + 1) * LINE, out);
        curve(s, pair[i], top, out);
    }
    cv_svg_axis(s, top + PLOT, out);
    cv_text_add(out, "</svg>\n");
}

/* ---- timeline -------------------------------------------------------------------------------- */

/* The timeline of a row's worst run, from the fault to the end of the load: a lane per node,
 * coloured by its state, and a lane with a tick per acknowledged write.
 *
 *     node 1, hit
 *     ####::::::::==================
 *     acknowledged writes
 *          |||||||||||||||||||||||||
 *     0 ms     2        4        6
 *
 * The events are listed below it, folded away. A recovery too short to see on the report's scale is
 * drawn there once more, and says how much it is magnified. */

#define LANE 31
/* A node's bar begins this many pixels below the top of its lane. */
#define BAR_AT     19
#define MAX_EVENTS 48u
/* A recovery is drawn again, magnified, if that enlarges it at least this many times. */
#define MAGNIFY 5

enum state {
    LEADER,
    FOLLOWER,
    CANDIDATE,
    CONTAINED,
    PROBATION,
    DOWN,
    STARTING,
    BLOCKED,
    SAVING,
    STATES
};

/* Each name is also the CSS class that colours the state. */
static const char *const states[STATES] = {"leader",    "follower",  "candidate",
                                           "contained", "probation", "down",
                                           "starting",  "blocked",   "saving"};

static enum state state_after(const struct rguard_trace_record *r, enum state before)
{
    switch (r->event) {
        case RGUARD_TRACE_LADDER:
            return r->b == RGUARD_LADDER_PROBATION                     ? PROBATION
                   : r->b == RGUARD_LADDER_BLOCKED && before != LEADER ? FOLLOWER
                                                                       : before;
        case RGUARD_TRACE_CONTAINED:
            return CONTAINED;
        case RGUARD_TRACE_DIED:
        case RGUARD_TRACE_STOP:
            return DOWN;
        case RGUARD_TRACE_START:
            return STARTING;
        case RGUARD_TRACE_CANDIDATE:
            return CANDIDATE;
        case RGUARD_TRACE_LEADER:
            return LEADER;
        case RGUARD_TRACE_FOLLOWER:
            return before == CONTAINED || before == PROBATION ? before : FOLLOWER;
        case RGUARD_TRACE_SERVING:
            return before == LEADER ? LEADER : FOLLOWER;
        default:
            return before;
    }
}

/* Draws the states of @node over time. Returns a mask with a bit for each state that it has
 * drawn. */
static unsigned draw_states(const struct cv_timeline *k, unsigned node, struct cv_scale s, int y,
                            struct cv_text *out)
{
    const struct cv_events *e = &k->ev[node - 1];
    const uint64_t saves_until = node == k->victim ? k->times.snapshot : 0;
    enum state role = node == k->leader0 ? LEADER : FOLLOWER;
    enum state state = saves_until != 0 ? SAVING : role;
    unsigned seen = 1u << state;
    bool blocked = false;
    double from = 0;
    for (const struct rguard_trace_record *r = e->v; r < e->v + e->n; r++) {
        /* A node that is blocked or saves keeps its role in Raft, which shows again afterwards. */
        role = state_after(r, role);
        blocked = r->event == RGUARD_TRACE_LADDER ? r->b == RGUARD_LADDER_BLOCKED
                                                  : blocked && role != DOWN;
        const enum state next = blocked ? BLOCKED : r->ns < saves_until ? SAVING : role;
        if (next != state) {
            double at = cv_ms(k->times.fault, r->ns);
            svg_bar(s, from, at, states[state], y, out);
            from = at;
            state = next;
            seen |= 1u << state;
        }
    }
    svg_bar(s, from, cv_ms(k->times.fault, k->end_ns), states[state], y, out);
    return seen;
}

static void draw_acks(const struct cv_timeline *k, struct cv_scale s, int y, struct cv_text *out)
{
    double last = -1;
    svg_path_begin("ack", y, 10, out);
    for (size_t i = 0; i < k->acks.n; i++) {
        double x = percent(s, cv_ms(k->times.fault, k->acks.v[i].reply));
        if (x < 100 && fabs(x - last) >= 0.1) {
            cv_text_add(out, "M%.1f 0v10", x);
            last = x;
        }
    }
    svg_path_end(out);
}

static void draw_lanes(const struct cv_timeline *k, struct cv_scale s, struct cv_text *out)
{
    unsigned seen = 0;
    int y = 0;
    svg_open(((int)k->nodes + 1) * LANE + 4 + AXIS_HEIGHT, "Timeline of the worst run", out);
    for (unsigned n = 1; n <= k->nodes; n++, y += LANE) {
        cv_text_add(out, "<text y='%d'>node %u%s%s</text>\n", y + BAR_AT - 4, n,
                    k->all_hit || (n == k->victim && k->times.snapshot == 0) ? ", hit" : "",
                    n == k->times.winner ? ", new leader" : "");
        seen |= draw_states(k, n, s, y + BAR_AT, out);
    }
    cv_text_add(out, "<text y='%d'>acknowledged writes</text>\n", y + BAR_AT - 4);
    draw_acks(k, s, y + BAR_AT, out);
    cv_svg_axis(s, y + LANE + 4, out);
    cv_text_add(out, "</svg>\n<p class='note'>");
    for (unsigned i = 0; i < STATES; i++) {
        if (seen >> i & 1) {
            cv_text_add(out, "<span class='key'><span class='swatch state %s'></span>%s</span> ",
                        states[i], states[i]);
        }
    }
    double end = cv_ms(k->times.fault, k->end_ns);
    if (end < s.end) {
        cv_text_add(out, "The run ended at %s ms.", cv_figure(end).text);
    }
    cv_text_add(out, "</p>\n");
}

static void list_events(const struct cv_timeline *k, unsigned node, struct cv_text *out)
{
    const struct cv_events *e = &k->ev[node - 1];
    struct cv_figure last_at = {""};
    uint32_t last = 0;
    unsigned listed = 0;
    cv_text_add(out, "<p class='note'><b>node %u</b>", node);
    for (size_t i = 0; i < e->n && listed < MAX_EVENTS; i++) {
        uint32_t event = e->v[i].event;
        struct cv_figure at = cv_figure(cv_ms(k->times.fault, e->v[i].ns));
        if (event == RGUARD_TRACE_LADDER || (event == last && strcmp(at.text, last_at.text) == 0)) {
            continue;
        }
        cv_text_add(out, listed++ == 0 ? " " : ", ");
        for (const char *p = rguard_trace_event_name(event); *p != '\0'; p++) {
            cv_text_add(out, "%c", *p == '_' ? ' ' : *p);
        }
        cv_text_add(out, " %s", at.text);
        last = event;
        last_at = at;
    }
    cv_text_add(out, "%s</p>\n", listed == 0 ? " nothing" : "");
}

void cv_svg_timeline(const struct cv_report *r, const struct cv_row *row, struct cv_text *out)
{
    const struct cv_timeline *k = &row->worst;
    const struct cv_times *m = &k->times;
    struct cv_scale s = cv_scale_of(r), near = cv_scale_for(cv_recovery_end_ms(m));
    draw_lanes(k, s, out);
    cv_text_add(out, "<details><summary>Events of this run, in ms after the fault</summary>\n");
    if (m->first_ack != 0 && near.end * MAGNIFY <= s.end) {
        cv_text_add(out, "<p><b>The first %g ms, magnified %.0f times</b></p>\n", near.end,
                    s.end / near.end);
        draw_lanes(k, near, out);
    }
    for (unsigned n = 1; n <= k->nodes; n++) {
        list_events(k, n, out);
    }
    cv_text_add(
        out,
        "<p class='note'><b>cluster</b> writes back %s, converged %s, caught up %s</p></details>\n",
        cv_figure(cv_ms(m->fault, m->first_ack)).text,
        cv_figure(cv_ms(m->fault, m->converged)).text,
        cv_figure(cv_ms(m->fault, m->caught_up)).text);
}

/* ---- phases ---------------------------------------------------------------------------------- */

/* The phases of a recovery: one bar up to the first write, and one for the victim. The figures
 * stand above the bar, so that a phase too short to see can still be read. */

struct phase
{
    const char *name;
    const struct cv_samples *ms;
};

/* Draws @phases, which end with a NULL name, as one bar. The bar has the row's colour, and each
 * phase is paler than the one before it. */
static void draw_phases(struct cv_scale s, const char *color, const char *what,
                        const struct phase *phases, struct cv_text *out)
{
    struct cv_text words = {0}, bars = {0};
    double sum = 0, opacity = 1;
    for (const struct phase *p = phases; p->name != NULL; p++) {
        double ms = cv_summarise(p->ms).p50;
        if (isfinite(ms)) {
            cv_text_add(&words,
                        " <span class='key'><span class='swatch %s' style='opacity:%.2f'></span>%s "
                        "%s</span>",
                        color, opacity, p->name, cv_figure(ms).text);
            cv_text_add(&bars, "<g opacity='%.2f'>", opacity);
            svg_bar(s, sum, sum + ms, color, 0, &bars);
            cv_text_add(&bars, "</g>");
            sum += fmax(ms, 0);
            opacity *= 0.72;
        }
    }
    if (sum > 0) {
        cv_text_add(out, "<p class='note'>%s, medians of all runs in ms:%s</p>\n", what,
                    words.data);
        svg_open(10, what, out);
        cv_text_add(out, "%s</svg>\n", bars.data);
    }
    cv_text_free(&words);
    cv_text_free(&bars);
}

void cv_svg_phases(const struct cv_report *r, const struct cv_row *row, struct cv_text *out)
{
    bool handed_over = row->handover.n != 0 && row->handover.n >= row->election.n;
    const struct phase writes[] = {
        {"detect", &row->detect},
        {"contain", &row->contain},
        {handed_over ? "hand over" : "election", handed_over ? &row->handover : &row->election},
        {"first write", &row->first_ack},
        {0}};
    const struct phase victim[] = {{"detect", &row->detect},     {"contain", &row->contain},
                                   {"verify log", &row->verify}, {"roll back", &row->rollback},
                                   {"catch up", &row->rejoin},   {0}};
    if (row->role == CV_LEADER && !row->fault->older_block) {
        draw_phases(cv_scale_of(r), cv_row_color(row), "Until the first write", writes, out);
    }
    draw_phases(cv_scale_of(r), cv_row_color(row),
                row->fault->older_block         ? "At the node that found it first"
                : row->fault->repeat != CV_ONCE ? "At the node that was hit first"
                                                : "At the node that was hit",
                victim, out);
}
