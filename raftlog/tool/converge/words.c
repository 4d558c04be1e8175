/* SPDX-License-Identifier: Apache-2.0 */
/* The sentences that report.txt, report.html and summary.svg share. None of them holds a character
 * that HTML would want escaped. */
#include <inttypes.h>
#include <math.h>
#include <stdio.h>

#include "converge.h"
#include "load.h"

struct cv_figure cv_figure(double ms)
{
    struct cv_figure f = {"-"};
    double size = fabs(ms);
    if (size < 0.0005) {
        f.text[0] = '0';
    } else if (isfinite(ms)) {
        int decimals = size >= 100 ? 0 : size >= 1 ? 1 : size >= 0.1 ? 2 : 3;
        snprintf(f.text, sizeof f.text, "%.*f", decimals, ms);
    }
    return f;
}

struct cv_figure cv_lost_figure(const struct cv_row *row)
{
    struct cv_figure f = {"?"};
    if (row->lost != 0 || row->unread == 0) {
        snprintf(f.text, sizeof f.text, "%" PRIu64, row->lost);
    }
    return f;
}

const char *cv_row_words(const struct cv_row *row)
{
    static const char *const guarded[] = {"raftguard", "raftguard+lmdb", "your node"};
    return row->system == CV_RAFTGUARD ? guarded[row->engine]
           : row->system == CV_LIBRAFT ? "libraft alone"
                                       : "etcd";
}

void cv_say_case(const struct cv_row *row, struct cv_text *out)
{
    cv_text_add(out, "%s hit by %s", row->role == CV_LEADER ? "Leader" : "Follower",
                row->fault->words);
}

/* @again: the sentence has said "clients could write again" before. Returns whether it has now. */
static bool say_cost(const struct cv_row *row, bool again, struct cv_text *out)
{
    struct cv_summary w = cv_summarise(&row->write_recovery);
    if (row->unnoticed == row->n_runs) {
        cv_text_add(out, "nothing noticed it%s",
                    row->diverged != 0 ? " and the replicas came to differ" : "");
        return false;
    }
    if (row->quiet == row->n_runs) {
        cv_text_add(out, "whoever met it stopped quietly");
        return false;
    }
    if (w.n == 0) {
        cv_text_add(out, "writes never came back");
        return false;
    }
    if (cv_row_found_late(row)) {
        cv_text_add(out, "it was found after %s ms and ",
                    cv_figure(cv_summarise(&row->detect).p50).text);
    }
    /* Writes went on at first: the pause comes when the fault is found, or the follower returns. */
    if (w.n == row->n_runs && (cv_row_found_late(row) || row->role == CV_FOLLOWER)) {
        cv_text_add(out, "writes paused for at most %s ms",
                    cv_figure(cv_summarise(&row->longest_gap).max).text);
        return false;
    }
    cv_text_add(out, "%safter %s ms", again ? "" : "clients could write again ",
                cv_figure(w.p50).text);
    if (w.n < row->n_runs) {
        cv_text_add(out, " (median of the %zu of %zu runs that recovered)", w.n, row->n_runs);
    } else if (!again) {
        cv_text_add(out, " (median)");
    }
    return true;
}

void cv_say_story(const struct cv_report *r, struct cv_text *out)
{
    const struct cv_row *row = &r->rows[0], *baseline = cv_baseline_of(r, 0);
    if (cv_runs_done(r) < r->planned) {
        cv_text_add(out, "PARTIAL, %zu of %zu runs: ", cv_runs_done(r), r->planned);
    }
    cv_text_add(out, "%s%s of %u nodes was hit by %s. With %s, ",
                cv_exit_code(r) != 0 ? "FAILED: " : "",
                row->role == CV_LEADER ? "The leader" : "A follower in a cluster",
                r->options->nodes, row->fault->words, cv_row_words(row));
    bool again = say_cost(row, false, out);
    if (baseline != NULL) {
        cv_text_add(out, "; with %s, ", cv_row_words(baseline));
        say_cost(baseline, again, out);
    }
    cv_text_add(out, ".");
}

void cv_say_totals(const struct cv_report *r, struct cv_text *out)
{
    size_t n = 0, correct = 0, unsafe = 0, quiet = 0;
    uint64_t lost = 0;
    for (size_t i = 0; i < r->n_rows; i++) {
        const struct cv_row *row = &r->rows[i];
        if (row->system == CV_RAFTGUARD) {
            n += row->n_runs;
            correct += row->correct;
            quiet += row->quiet;
            unsafe += row->unsafe;
            lost += row->lost;
        }
    }
    cv_text_add(out, "In all, %zu/%zu raftguard runs correct, ", correct, n);
    if (quiet != 0) {
        cv_text_add(out, "%zu stopped quietly as required, ", quiet);
    }
    if (unsafe != 0) {
        cv_text_add(out, "%zu UNSAFE, ", unsafe);
    }
    cv_text_add(out, "%" PRIu64 " acked writes lost.", lost);
}

void cv_report_headline(const struct cv_report *r, struct cv_text *out)
{
    cv_say_story(r, out);
    cv_text_add(out, " ");
    cv_say_totals(r, out);
}

void cv_say_runs(const struct cv_report *r, struct cv_text *out)
{
    size_t least = SIZE_MAX, most = 0;
    for (const struct cv_row *row = r->rows; row < r->rows + r->n_rows; row++) {
        least = row->n_runs < least ? row->n_runs : least;
        most = row->n_runs > most ? row->n_runs : most;
    }
    if (least < most) {
        cv_text_add(out, "%zu to ", least);
    }
    cv_text_add(out, "%zu run%s", most, most == 1 ? "" : "s");
}

void cv_say_load(struct cv_text *out)
{
    cv_text_add(out,
                "The count of acknowledged writes is no measure of speed. Load is offered at a "
                "fixed rate, %u writes/s\nto each node, and only the leader takes it. A run ends "
                "soon after recovery, so a slower recovery counts\nmore writes. "
                "Lost is \"?\" where they could not be read back.",
                CV_RATE_PER_NODE);
}

void cv_say_published(struct cv_text *out)
{
    cv_text_add(out,
                "Footnote, not measured here: others have published %.0f ms for etcd after an "
                "out-of-bounds access\nand %.0f ms for TiKV after a double free, on their machines "
                "and with their settings.",
                CV_PUBLISHED_ETCD_MS, CV_PUBLISHED_TIKV_MS);
}
