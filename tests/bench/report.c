/* SPDX-License-Identifier: Apache-2.0 */
/* The table and bench.json. A row says in the same line what was measured, against what, how far
 * the trials spread, and how busy the machine was. */
#include "bench.h"

#include "raftlog/tool/converge/converge.h"

#include <math.h>
#include <stdio.h>
#include <string.h>

#include <raftguard/crc32c.h>

static const char *const states[] = {"measured", "skipped", "FAILED"};

static bool has_figures(const struct bench_result *r)
{
    return r->state == BENCH_MEASURED;
}

void bench_print_head(const struct cv_machine *m)
{
    printf("%s, %u cpus, Linux %s, %s, load %.1f; durable write of 4 KiB %.0f us, CRC32C by %s\n",
           m->cpu, m->cpus, m->kernel, m->fs, m->load1, bench_median(&m->fsync_us),
           rguard_crc32c_backend());
    printf("medians of trials in turns; spread: quartiles of the ratio over parts of the run\n\n");
    printf("%-29s %10s %10s %-9s %7s %-15s %-8s %s\n", "row", "value", "anchor", "unit", "ratio",
           "spread", "", "load");
}

/* Three or four significant digits, never an exponent. */
static void figure(char *buf, size_t cap, double x)
{
    int decimals = x < 10 ? 2 : x < 1000 ? 1 : 0;
    (void)snprintf(buf, cap, "%.*f", decimals, x);
}

void bench_print_row(const struct bench_result *r)
{
    const struct bench *b = &r->bench;
    const bool has_anchor = r->row->anchor[0] != '\0';
    char value[32] = "-", anchor[32] = "-", ratio[32] = "-", spread[32] = "";
    if (has_figures(r)) {
        figure(value, sizeof value, b->value);
    }
    if (has_figures(r) && has_anchor) {
        figure(anchor, sizeof anchor, b->anchor_value);
        (void)snprintf(ratio, sizeof ratio, "%.3f", r->ratio);
        if (isfinite(b->low)) {
            (void)snprintf(spread, sizeof spread, "[%.2f %.2f]", b->low, b->high);
        }
    }
    printf("%-29s %10s %10s %-9s %7s %-15s %-8s %.1f\n", r->row->name, value, anchor, r->row->unit,
           ratio, spread, states[r->state], r->load1);
    printf("    against %s, %zu trials%s%s\n", has_anchor ? r->row->anchor : "nothing", b->trials,
           b->note[0] != '\0' ? "; " : "", b->note);
    (void)fflush(stdout);
}

void bench_json(const struct bench_result *results, size_t n, struct cv_text *out)
{
    json_object *rows = json_array();
    for (size_t i = 0; i < n; i++) {
        const struct bench_result *r = &results[i];
        const struct bench *b = &r->bench;
        bool measured = has_figures(r);
        double none = (double)NAN;
        json_object *object =
            JSON_OBJECT({"name", json_text(r->row->name)},
                        {"value", json_number(measured ? b->value : none, 4)},
                        {"unit", json_text(r->row->unit)}, {"anchor", json_text(r->row->anchor)},
                        {"anchor_value", json_number(measured ? b->anchor_value : none, 4)},
                        {"ratio", json_number(r->ratio, 4)}, {"ok", json_flag(measured)},
                        {"state", json_text(states[r->state])},
                        {"ratio_low", json_number(measured ? b->low : none, 4)},
                        {"ratio_high", json_number(measured ? b->high : none, 4)},
                        {"trials", json_uint(b->trials)}, {"load", json_number(r->load1, 2)},
                        {"note", json_text(b->note)});
        json_append(rows, object);
    }
    cv_text_json(out, rows, JSON_INDENTED);
    cv_text_add(out, "\n");
}
