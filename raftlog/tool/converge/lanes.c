/* SPDX-License-Identifier: Apache-2.0 */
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
#include <math.h>
#include <raftguard/raftlog.h>
#include <string.h>

#include "svg.h"

#define LANE       31
#define BAR_AT     19 /* within a lane */
#define MAX_EVENTS 48u
#define MAGNIFY    5 /* from this factor on */

enum state { LEADER, FOLLOWER, CANDIDATE, CONTAINED, PROBATION, DOWN, STARTING, STATES };

static const struct
{
    const char *name, *color;
} states[STATES] = {{"leader", "blue"},   {"follower", "grey"},    {"candidate", "yellow"},
                    {"contained", "red"}, {"probation", "violet"}, {"down", "ink"},
                    {"starting", "teal"}};

static enum state state_after(const struct rguard_trace_record *r, enum state before)
{
    switch (r->event) {
        case RGUARD_TRACE_LADDER:
            return r->b == RGUARD_LADDER_PROBATION ? PROBATION : before;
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

/* Returns a bit for each state that it has drawn. */
static unsigned draw_states(const struct cv_timeline *k, unsigned node, struct cv_scale s, int y,
                            struct cv_text *out)
{
    const struct cv_events *e = &k->ev[node - 1];
    enum state state = node == k->leader0 ? LEADER : FOLLOWER;
    unsigned seen = 1u << state;
    double from = 0;
    for (size_t i = 0; i < e->n; i++) {
        enum state next = state_after(&e->v[i], state);
        if (next != state) {
            double at = cv_ms(k->times.fault, e->v[i].ns);
            cv_svg_bar(s, from, at, states[state].color, y, out);
            from = at;
            state = next;
            seen |= 1u << state;
        }
    }
    cv_svg_bar(s, from, cv_ms(k->times.fault, k->end_ns), states[state].color, y, out);
    return seen;
}

static void draw_acks(const struct cv_timeline *k, struct cv_scale s, int y, struct cv_text *out)
{
    double last = -1;
    cv_svg_path_begin("ack", y, 10, out);
    for (size_t i = 0; i < k->acks.n; i++) {
        double x = cv_percent(s, cv_ms(k->times.fault, k->acks.v[i].reply));
        if (x < 100 && fabs(x - last) >= 0.1) {
            cv_text_add(out, "M%.1f 0v10", x);
            last = x;
        }
    }
    cv_svg_path_end(out);
}

static void draw_lanes(const struct cv_timeline *k, struct cv_scale s, struct cv_text *out)
{
    unsigned seen = 0;
    int y = 0;
    cv_svg_open(((int)k->nodes + 1) * LANE + 4 + CV_AXIS_HEIGHT, "Timeline of the worst run", out);
    for (unsigned n = 1; n <= k->nodes; n++, y += LANE) {
        cv_text_add(out, "<text y='%d'>node %u%s%s</text>\n", y + BAR_AT - 4, n,
                    n == k->victim ? ", hit" : "", n == k->times.winner ? ", new leader" : "");
        seen |= draw_states(k, n, s, y + BAR_AT, out);
    }
    cv_text_add(out, "<text y='%d'>acknowledged writes</text>\n", y + BAR_AT - 4);
    draw_acks(k, s, y + BAR_AT, out);
    cv_svg_axis(s, y + LANE + 4, out);
    cv_text_add(out, "</svg>\n<p class='note'>");
    for (unsigned i = 0; i < STATES; i++) {
        if (seen >> i & 1) {
            cv_text_add(out, "<span class='key %s'>%s</span> ", states[i].color, states[i].name);
        }
    }
    double end = cv_ms(k->times.fault, k->end_ns);
    if (end < s.end) {
        cv_text_add(out, "The load ended at %s ms.", cv_figure(end).text);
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

void cv_svg_lanes(const struct cv_report *r, const struct cv_row *row, struct cv_text *out)
{
    const struct cv_timeline *k = &row->worst;
    const struct cv_times *m = &k->times;
    struct cv_scale s = cv_scale_of(r), near = cv_scale_for(cv_recovery_end_ms(m));
    draw_lanes(k, s, out);
    cv_text_add(out, "<details><summary>Its events, in ms from the fault</summary>\n");
    if (m->first_ack != 0 && near.end * MAGNIFY <= s.end) {
        cv_text_add(out, "<p><b>The first %g ms, magnified %.0f times</b></p>\n", near.end,
                    s.end / near.end);
        draw_lanes(k, near, out);
    }
    for (unsigned n = 1; n <= k->nodes; n++) {
        list_events(k, n, out);
    }
    cv_text_add(out, "<p class='note'><b>cluster</b> writes back %s, converged %s</p></details>\n",
                cv_figure(cv_ms(m->fault, m->first_ack)).text,
                cv_figure(cv_ms(m->fault, m->converged)).text);
}
