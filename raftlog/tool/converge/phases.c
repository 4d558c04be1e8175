/* SPDX-License-Identifier: Apache-2.0 */
/* Where the time went: one bar for the way to the first write, one for the node that was hit. The
 * words stand above a bar, so that a phase too short to see can still be read. */
#include <math.h>

#include "svg.h"

struct phase
{
    const char *name, *color;
    const struct cv_samples *ms;
};

/* @phases ends with a NULL name. */
static void draw(struct cv_scale s, const char *what, const struct phase *phases,
                 struct cv_text *out)
{
    struct cv_text words = {0}, bars = {0};
    double sum = 0;
    for (const struct phase *p = phases; p->name != NULL; p++) {
        double ms = cv_summarise(p->ms).p50;
        if (isfinite(ms)) {
            cv_text_add(&words, " <span class='key %s'>%s %s</span>", p->color, p->name,
                        cv_figure(ms).text);
            cv_svg_bar(s, sum, sum + ms, p->color, 0, &bars);
            sum += fmax(ms, 0);
        }
    }
    if (bars.data != NULL) {
        cv_text_add(out, "<p class='note'>%s, medians of all runs in ms:%s</p>\n", what,
                    words.data);
        cv_svg_open(10, what, out);
        cv_svg_bar(s, 0, s.end, "track", 0, out);
        cv_text_add(out, "%s</svg>\n", bars.data);
    }
    cv_text_free(&words);
    cv_text_free(&bars);
}

void cv_svg_phases(const struct cv_report *r, const struct cv_row *row, struct cv_text *out)
{
    bool told = row->handover.n != 0 && row->handover.n >= row->election.n;
    const struct phase writes[] = {
        {"detect", "red", &row->detect},
        {"contain", "yellow", &row->contain},
        {told ? "hand over" : "election", "blue", told ? &row->handover : &row->election},
        {"first write", "green", &row->first_ack},
        {0}};
    const struct phase victim[] = {
        {"detect", "red", &row->detect},        {"contain", "yellow", &row->contain},
        {"verify log", "violet", &row->verify}, {"roll back", "pink", &row->rollback},
        {"catch up", "teal", &row->rejoin},     {0}};
    if (row->role == CV_LEADER) {
        draw(cv_scale_of(r), "Until the first write", writes, out);
    }
    draw(cv_scale_of(r), "At the node that was hit", victim, out);
}
