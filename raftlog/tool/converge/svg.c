/* SPDX-License-Identifier: Apache-2.0 */
/* The scale, and the shapes that every picture is made of. */
#include "svg.h"

#include <math.h>

#define MAX_STEPS 6 /* the numbers of an axis still fit on a telephone */

/* No CSS variables: converters of SVG do not know them. */
const char cv_svg_style[] =
    "text{font-family:system-ui,'DejaVu Sans',sans-serif;font-size:13px;fill:#1c2026}\n"
    ".paper{fill:#ffffff}.track{fill:#eef1f4}.tick{stroke:#59626d}.strong{font-weight:700}\n"
    ".dim{fill:#59626d;font-size:12px}.alarm{fill:#b5303a}\n"
    ".raftguard,.lmdb,.own,.libraft,.rival{fill:currentColor}.raftguard{color:#1f6fd0}"
    ".lmdb{color:#0b7d78}.own{color:#7347c9}.libraft{color:#b8570a}.rival{color:#a83a86}\n"
    "@media(prefers-color-scheme:dark){text{fill:#e4e8ed}.paper{fill:#14171b}.track{fill:#242a31}"
    ".tick{stroke:#a5afba}.dim{fill:#a5afba}.alarm{fill:#ff7b80}"
    ".raftguard{color:#6cb0ff}.lmdb{color:#45cfc6}.own{color:#b69cff}.libraft{color:#ff9d4d}"
    ".rival{color:#f08fd2}}\n";

const char *cv_row_color(const struct cv_row *row)
{
    if (row->system == CV_ETCD) {
        return "rival";
    }
    bool by_engine = row->system == CV_RAFTGUARD && row->engine != CV_ARENA;
    return by_engine ? cv_engine_name(row->engine) : cv_system_name(row->system);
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

struct cv_scale cv_scale_of_writes(const struct cv_report *r)
{
    double most = 0;
    for (size_t i = 0; i < r->n_rows; i++) {
        most = fmax(most, cv_summarise(&r->rows[i].write_recovery).max);
    }
    return cv_scale_for(most > 0 ? most : r->options->election_ms);
}

struct cv_scale cv_scale_of(const struct cv_report *r)
{
    double most = cv_scale_of_writes(r).end;
    for (size_t i = 0; i < r->n_rows; i++) {
        most = fmax(most, cv_recovery_end_ms(&r->rows[i].worst.times));
    }
    return cv_scale_for(most);
}

unsigned cv_election_ms(const struct cv_report *r, const struct cv_row *row)
{
    return row->fault->needs & CV_NEEDS_DEFAULTS ? CV_DEFAULT_ELECTION_MS : r->options->election_ms;
}

double cv_percent(struct cv_scale s, double ms)
{
    return fmin(fmax(100 * ms / s.end, 0), 100);
}

void cv_svg_open(int height, const char *label, struct cv_text *out)
{
    cv_text_add(out, "<svg width='100%%' height='%d' role='img' aria-label='%s'>\n", height, label);
}

void cv_svg_bar(struct cv_scale s, double from_ms, double to_ms, const char *color, int y,
                struct cv_text *out)
{
    double left = cv_percent(s, from_ms), width = cv_percent(s, to_ms) - left;
    if (width > 0) {
        cv_text_add(out, "<rect class='%s' width='%.2f%%' x='%.2f%%' y='%d' height='10'/>\n", color,
                    width, left, y);
    }
}

void cv_svg_axis(struct cv_scale s, int y, struct cv_text *out)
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
}

void cv_svg_path_begin(const char *color, int y, int height, struct cv_text *out)
{
    cv_text_add(out,
                "<svg y='%d' height='%d' viewBox='0 0 100 %d' preserveAspectRatio='none'>"
                "<path class='%s' d='",
                y, height, height, color);
}

void cv_svg_path_end(struct cv_text *out)
{
    cv_text_add(out, "'/></svg>\n");
}
