/* SPDX-License-Identifier: Apache-2.0 */
/* Cumulative distribution of write recovery for one fault at one role.
 *
 *     raftguard: median 232, slowest 286 ms
 *     libraft alone: median 436, slowest 486 ms
 *              :    __/        __/
 *              :  _|        __|
 *     0 ms    150        300        450
 *
 * A curve rises by the share of all runs, so one that ends half way up says that the others never
 * came back. */
#include <stdio.h>
#include <stdlib.h>

#include "svg.h"

#define LINE 17
#define PLOT 64

static void name_curve(const struct cv_row *row, int y, struct cv_text *out)
{
    struct cv_summary w = cv_summarise(&row->write_recovery);
    cv_text_add(out, "<text class='%s' y='%d'>%s: ", cv_row_color(row), y, cv_row_words(row));
    if (w.n == 0) {
        cv_text_add(out, "%s</text>\n", row->unnoticed == row->n_runs ? "not noticed" : "never");
    } else {
        cv_text_add(out, "median %s, slowest %s ms</text>\n", cv_figure(w.p50).text,
                    cv_figure(w.max).text);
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
    cv_svg_path_begin(style, y, PLOT, out);
    cv_text_add(out, "M%.2f %d", cv_percent(s, v[0]), PLOT);
    for (size_t i = 0; i < row->write_recovery.n; i++) {
        double share = (double)(i + 1) / (double)row->n_runs;
        cv_text_add(out, "H%.2fV%.2f", cv_percent(s, v[i]), PLOT * (1 - share));
    }
    cv_svg_path_end(out);
    free(v);
}

void cv_svg_cdf(const struct cv_report *r, size_t first, struct cv_text *out)
{
    struct cv_scale s = cv_scale_of(r);
    const struct cv_row *rows = &r->rows[first];
    int n = (int)cv_case_rows(r, first), top = n * LINE + 8;
    cv_svg_open(top + PLOT + CV_AXIS_HEIGHT, "Share of the runs in which writes were back", out);
    cv_text_add(out, "<rect class='track' width='100%%' y='%d' height='%d'/>\n", top, PLOT);
    if (cv_election_ms(r, rows) <= s.end) {
        cv_svg_path_begin("timeout", top, PLOT, out);
        cv_text_add(out, "M%.2f 0v%d", cv_percent(s, cv_election_ms(r, rows)), PLOT);
        cv_svg_path_end(out);
    }
    for (int i = 0; i < n; i++) {
        name_curve(&rows[i], (i + 1) * LINE, out);
        curve(s, &rows[i], top, out);
    }
    cv_svg_axis(s, top + PLOT, out);
    cv_text_add(out, "</svg>\n");
}
