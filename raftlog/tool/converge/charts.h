/* SPDX-License-Identifier: Apache-2.0 */
#ifndef CV_CHARTS_H
#define CV_CHARTS_H

#include "converge.h"

/* The SVG charts of report.html and summary.svg. All charts of a case share one linear time scale,
 * so equal lengths are equal times. A system keeps its colour in every chart, and nothing else has
 * that colour.
 *
 * A chart is as wide as the page. Its x coordinates are percentages and its y coordinates pixels,
 * so on a phone the bars get shorter and the letters keep their size. Labels stand above bars. */

/* A time axis runs from the fault at the left edge to @end, with a tick every @step, both in ms. */
struct cv_scale
{
    double end, step;
};

/* Returns the shortest scale of round numbers that reaches @ms. */
struct cv_scale cv_scale_for(double ms);
/* Returns the scale for the rows of @r, which is long enough for every timeline, and for every time
 * from a fault to the next acknowledged write. */
struct cv_scale cv_scale_of(const struct cv_report *r);

/* Returns the election timeout that @row was measured with. */
unsigned cv_election_ms(const struct cv_report *r, const struct cv_row *row);

/* All charts share this CSS, which has a light and a dark theme. */
extern const char cv_svg_style[];
/* Returns the CSS class that gives the colour of the row's system. */
const char *cv_row_color(const struct cv_row *row);
/* Appends the time axis at the height @y. Returns the y coordinate below its numbers. */
int cv_svg_axis(struct cv_scale s, int y, struct cv_text *out);

/* Gives the size of a picture and its side margins in pixels. It is shown at @zoom percent. */
struct cv_sheet
{
    int width, height, margin, zoom;
};
/* Appends a whole SVG file, which has the drawing @body between its margins. */
void cv_svg_file(struct cv_sheet sheet, const char *title, const char *body, struct cv_text *out);

/* Says what went wrong in a row, and in how many of its runs. */
struct cv_trouble
{
    unsigned runs;
    const char *words;
};
#define CV_TROUBLES 5

/* Holds what a bar chart has to say about a row. */
struct cv_row_result
{
    /* True if the row has a time to draw. */
    bool has_time;
    /* This is "reported" or "not noticed" if the node went on in every run, and NULL otherwise. */
    const char *goes_on;
    /* An entry with no runs is to be skipped. */
    struct cv_trouble troubles[CV_TROUBLES];
};
/* Sums up the runs of one fault, which @row holds, for the bar charts. */
struct cv_row_result cv_result_of(const struct cv_row *row);
/* Appends to the empty @out what a bar cannot tell: what went wrong in @row, and an option that it
 * needed. */
void cv_say_notes(const struct cv_options *o, const struct cv_row *row, struct cv_text *out);

/* Appends the cumulative distribution of the time from the fault to the next acknowledged write,
 * for the row @first and the same engine without raftguard. */
void cv_svg_cdf(const struct cv_report *r, size_t first, struct cv_text *out);
/* Appends the timeline of the row's worst run, and the list of its events. */
void cv_svg_timeline(const struct cv_report *r, const struct cv_row *row, struct cv_text *out);
/* Appends the bars that divide the row's recovery into its phases. */
void cv_svg_phases(const struct cv_report *r, const struct cv_row *row, struct cv_text *out);

#endif
