/* SPDX-License-Identifier: Apache-2.0 */
#ifndef CV_CHARTS_H
#define CV_CHARTS_H

#include "converge.h"

/* The pictures. All of a page have one linear scale of time, so that equal lengths are equal
 * times wherever they stand. Only on a page of many cases does each case have its own.
 *
 * A picture is as wide as the page. Its x are percentages and its y pixels: on a telephone the bars
 * get shorter and the letters keep their size. Words stand above what they name, never beside it. */

#define CV_AXIS_HEIGHT 26

/* From the fault at the left edge to @end at the right one, with a tick every @step; in ms. */
struct cv_scale
{
    double end, step;
};

/* The shortest scale of round numbers that holds @ms; every write recovery (summary.svg);
 * the timelines as well (the page). */
struct cv_scale cv_scale_for(double ms);
struct cv_scale cv_scale_of_writes(const struct cv_report *r);
struct cv_scale cv_scale_of(const struct cv_report *r);

/* The election timeout that a row was measured with. */
unsigned cv_election_ms(const struct cv_report *r, const struct cv_row *row);

/* Where @ms lies: 0 to 100. */
double cv_percent(struct cv_scale s, double ms);

/* The CSS of what summary.svg and the page share, light and dark. */
extern const char cv_svg_style[];
const char *cv_row_color(const struct cv_row *row); /* a class of it */

void cv_svg_open(int height, const char *label, struct cv_text *out);
void cv_svg_bar(struct cv_scale s, double from_ms, double to_ms, const char *color, int y,
                struct cv_text *out);
void cv_svg_axis(struct cv_scale s, int y, struct cv_text *out);

/* For curves, which know no percentages: between the two, the d of a path whose x go to 100. */
void cv_svg_path_begin(const char *color, int y, int height, struct cv_text *out);
void cv_svg_path_end(struct cv_text *out);

/* Pieces of the page. cv_svg_cdf() draws the case that begins at row @first. */
void cv_svg_summary(const struct cv_report *r, struct cv_text *out);
void cv_svg_cdf(const struct cv_report *r, size_t first, struct cv_text *out);
void cv_svg_lanes(const struct cv_report *r, const struct cv_row *row, struct cv_text *out);
void cv_svg_phases(const struct cv_report *r, const struct cv_row *row, struct cv_text *out);

#endif
