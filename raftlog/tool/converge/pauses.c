/* SPDX-License-Identifier: Apache-2.0 */
/* Sums up how long clients could not write, and orders the cases by that for report.html.
 *
 * The pause of a run is its longest time without an acknowledged write. The time from the fault to
 * the next write cannot compare faults: writes go on while a flipped bit waits to be found, and a
 * follower may disturb them only when it comes back. */
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "converge.h"

/* Returns the pause of @run in ms, infinity if writes never resumed, or NaN if it has none. */
static double pause_of(const struct cv_row *row, const struct cv_run *run)
{
    /* Pauses are measured from the fault on, and a node may fail before that. */
    if (run->times.fault == 0) {
        return NAN;
    }
    /* A poisoned entry at the leader is required to stop the cluster for good. */
    if (run->judgement.quiet && row->role == CV_LEADER) {
        return NAN;
    }
    /* A fault that nothing has noticed has no recovery, although writes may have gone on. */
    if (run->times.unnoticed && !isnan(run->longest_gap_ms)) {
        return run->longest_gap_ms;
    }
    /* The gaps between the last few acknowledgements say nothing of an outage that has no end. */
    return isnan(run->write_recovery_ms) ? (double)INFINITY : run->longest_gap_ms;
}

static void add_pauses(const struct cv_row *row, struct cv_samples *all, struct cv_pauses *p)
{
    for (const struct cv_run *run = row->runs; run < row->runs + row->n_runs; run++) {
        const double ms = pause_of(row, run);
        if (isnan(ms)) {
            continue;
        }
        cv_samples_add(all, ms);
        if (p->worst_row == NULL || ms > p->worst) {
            p->worst = ms;
            p->worst_row = row;
        }
    }
}

/* Sums up the runs of @system in the @n @rows. */
static struct cv_pauses pauses_of(const struct cv_row *rows, size_t n, int system)
{
    struct cv_pauses p = {.worst = NAN};
    struct cv_samples all = {0};
    for (const struct cv_row *row = rows; row < rows + n; row++) {
        if (row->system == system) {
            add_pauses(row, &all, &p);
        }
    }
    p.median = cv_summarise(&all).p50;
    cv_samples_free(&all);
    return p;
}

struct cv_pauses cv_row_pauses(const struct cv_row *row)
{
    return pauses_of(row, 1, row->system);
}

struct cv_pauses cv_pauses(const struct cv_row *rows, size_t n)
{
    return pauses_of(rows, n, CV_RAFTGUARD);
}

/* Holds the @n @rows of a case, with the worst verdict and pause of raftguard's runs in them. */
struct ranked
{
    const struct cv_row *rows;
    size_t n;
    int verdict;
    double pause;
};

static struct ranked rank(const struct cv_row *rows, size_t n)
{
    /* A case without a pause comes after all that have one. */
    struct ranked c = {rows, n, CV_CORRECT, fmax(cv_pauses(rows, n).worst, -1)};
    for (const struct cv_row *row = rows; row < rows + n; row++) {
        if (cv_row_failed(row) && c.verdict != CV_UNSAFE) {
            c.verdict = row->unsafe != 0 ? CV_UNSAFE : CV_UNAVAILABLE;
        }
    }
    return c;
}

static int worst_first(const void *left, const void *right)
{
    const struct ranked *a = left, *b = right;
    if (a->verdict != b->verdict) {
        return b->verdict - a->verdict;
    }
    if (a->pause > b->pause) {
        return -1;
    }
    if (a->pause < b->pause) {
        return 1;
    }
    /* Equal cases keep their order, which qsort() does not promise. */
    return (a->rows > b->rows) - (a->rows < b->rows);
}

struct cv_row *cv_worst_first(const struct cv_report *r)
{
    struct ranked *cases = cv_grow(NULL, r->n_rows * sizeof *cases);
    struct cv_row *rows = cv_grow(NULL, r->n_rows * sizeof *rows);
    size_t n = 0;
    for (size_t i = 0; i < r->n_rows; i += cv_case_rows(r, i)) {
        cases[n++] = rank(&r->rows[i], cv_case_rows(r, i));
    }
    qsort(cases, n, sizeof *cases, worst_first);
    for (size_t i = 0, at = 0; i < n; at += cases[i++].n) {
        memcpy(&rows[at], cases[i].rows, cases[i].n * sizeof *rows);
    }
    free(cases);
    return rows;
}
