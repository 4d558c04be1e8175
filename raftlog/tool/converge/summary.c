/* SPDX-License-Identifier: Apache-2.0 */
/* The result in one picture: at the top of the page, and by itself as summary.svg.
 *
 *     Leader hit by kill -9
 *     raftguard      232 ms
 *     ###########---|                          the median, and a line to the slowest run
 *     libraft alone  436 ms
 *     #####################---|
 *
 * A bar never stands alone for a row in which something went wrong: that is said in words. */
#include "load.h"
#include "svg.h"

#define WIDTH  380 /* of summary.svg: a telephone shows it at about its size */
#define MARGIN 14
#define FIGURE 112 /* where the words behind a system's name begin */
#define LINE   17

/* Each of these draws from @y down and returns where it has ended. */

static int alarm_line(unsigned n, const char *what, const struct cv_row *row, int y,
                      struct cv_text *out)
{
    if (n == 0) {
        return y;
    }
    cv_text_add(out, "<text class='alarm' x='%d' y='%d'>%s in %u/%zu runs</text>\n", FIGURE,
                y + LINE, what, n, row->n_runs);
    return y + LINE;
}

static int median_bar(struct cv_scale s, const struct cv_row *row, int y, struct cv_text *out)
{
    struct cv_summary w = cv_summarise(&row->write_recovery);
    const char *color = cv_row_color(row);
    cv_text_add(out, "<text x='%d' y='%d'><tspan class='strong %s'>%s ms</tspan>", FIGURE, y + LINE,
                color, cv_figure(w.p50).text);
    if (row->role == CV_FOLLOWER) {
        cv_text_add(out, "<tspan class='dim'>, longest pause %s ms</tspan>",
                    cv_figure(cv_summarise(&row->longest_gap).max).text);
    } else if (cv_row_found_late(row)) {
        cv_text_add(out, "<tspan class='dim'>, found after %s ms</tspan>",
                    cv_figure(cv_summarise(&row->detect).p50).text);
    }
    cv_text_add(out, "</text>\n");
    y += LINE + 4;
    cv_svg_bar(s, 0, s.end, "track", y, out);
    cv_text_add(out, "<line class='tick' x2='%.2f%%' y1='%d' y2='%d'/>\n", cv_percent(s, w.max),
                y + 5, y + 5);
    cv_svg_bar(s, 0, w.p50, color, y, out);
    return y + 10;
}

static int draw_row(struct cv_scale s, const struct cv_row *row, int y, struct cv_text *out)
{
    cv_text_add(out, "<text y='%d'>%s</text>\n", y + LINE, cv_row_words(row));
    if (row->write_recovery.n != 0 && row->unnoticed < row->n_runs) {
        y = median_bar(s, row, y, out);
    }
    y = alarm_line(row->unnoticed, "not noticed", row, y, out);
    y = alarm_line(row->diverged, "replicas differ", row, y, out);
    y = alarm_line(row->unsafe - row->diverged, "unsafe", row, y, out);
    y = alarm_line(row->quiet, "stopped, as required,", row, y, out);
    return alarm_line(row->unavailable - row->quiet, "unavailable", row, y, out);
}

static int draw_rows(const struct cv_report *r, struct cv_scale s, int y, struct cv_text *out)
{
    for (size_t i = 0; i < r->n_rows; i++) {
        if (cv_begins_case(r, i)) {
            y += i == 0 ? LINE : LINE + 12;
            cv_text_add(out, "<text class='strong' y='%d'>", y);
            cv_say_case(&r->rows[i], out);
            cv_text_add(out, "</text>\n");
        }
        y = draw_row(s, &r->rows[i], y + 1, out);
    }
    cv_svg_axis(s, y + 10, out);
    return y + 10 + CV_AXIS_HEIGHT;
}

void cv_svg_summary(const struct cv_report *r, struct cv_text *out)
{
    struct cv_text body = {0};
    cv_svg_open(draw_rows(r, cv_scale_of(r), 0, &body), "Time until clients could write again",
                out);
    cv_text_add(out, "%s</svg>\n", body.data);
    cv_text_free(&body);
}

/* A picture that travels alone carries its circumstances with it. */
static int draw_footer(const struct cv_report *r, int y, struct cv_text *out)
{
    const struct cv_options *o = r->options;
    cv_text_add(out, "<text class='dim' y='%d'>", y + LINE);
    if (cv_runs_done(r) < r->planned) {
        cv_text_add(out, "PARTIAL. Bar: median.");
    } else {
        cv_text_add(out, "Bar: median of ");
        cv_say_runs(r, out);
        cv_text_add(out, ".");
    }
    cv_text_add(out,
                " Line: the slowest.</text>\n"
                "<text class='dim' y='%d'>%u nodes on one machine, election timeout %u ms,</text>\n"
                "<text class='dim' y='%d'>a fixed %u writes/s offered to each%s.</text>\n",
                y + 2 * LINE, o->nodes, o->election_ms, y + 3 * LINE, CV_RATE_PER_NODE,
                o->baseline_etcd ? "; fewer to etcd" : "");
    return y + 3 * LINE;
}

void cv_report_svg(const struct cv_report *r, struct cv_text *out)
{
    struct cv_text body = {0};
    int height = draw_footer(r, draw_rows(r, cv_scale_of_writes(r), 38, &body), &body) + MARGIN;
    cv_text_add(out,
                "<svg xmlns='http://www.w3.org/2000/svg' width='%d' height='%d' "
                "viewBox='0 0 %d %d' role='img'>\n<title>",
                WIDTH * 5 / 4, height * 5 / 4, WIDTH, height);
    cv_report_headline(r, out);
    cv_text_add(out,
                "</title>\n<style>\n%s</style>\n"
                "<rect class='paper' width='100%%' height='100%%' rx='6'/>\n"
                "<svg x='%d' width='%d' overflow='visible'>\n"
                "<text class='strong' style='font-size:16px' y='27'>"
                "Time until clients could write again</text>\n%s</svg>\n</svg>\n",
                cv_svg_style, MARGIN, WIDTH - 2 * MARGIN, body.data);
    cv_text_free(&body);
}
