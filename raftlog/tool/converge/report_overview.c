/* SPDX-License-Identifier: Apache-2.0 */
/* Writes table.md, the overview of all rows for the manual: a line for each fault and role, and a
 * column for each engine and baseline. */
#include <math.h>

#include "converge.h"

static const struct column
{
    const char *head;
    int system, engine;
} columns[] = {{"sqlite", CV_RAFTGUARD, CV_SQLITE}, {"plain sqlite", CV_LIBRAFT, CV_SQLITE},
               {"arena", CV_RAFTGUARD, CV_ARENA},   {"lmdb", CV_RAFTGUARD, CV_LMDB},
               {"own", CV_RAFTGUARD, CV_OWN},       {"libraft", CV_LIBRAFT, CV_ARENA},
               {"etcd", CV_ETCD, CV_ENGINES}};
#define COLUMNS (int)(sizeof columns / sizeof *columns)

/* Returns the first of the @n @rows that belongs in @column, or NULL. */
static const struct cv_row *in_column(const struct cv_row *rows, size_t n, int column)
{
    return cv_row_find(rows, n, columns[column].system, columns[column].engine);
}

static void heads(const struct cv_report *r, const char *format, struct cv_text *out)
{
    for (int column = 0; column < COLUMNS; column++) {
        if (in_column(r->rows, r->n_rows, column) != NULL) {
            cv_text_add(out, format, columns[column].head);
        }
    }
}

/* Returns the word for the row's worst outcome, and sets *@runs to the number of runs that had it.
 * Returns NULL if all went well. */
static const char *trouble(const struct cv_row *row, unsigned *runs)
{
    if ((*runs = row->unsafe) != 0) {
        return "unsafe";
    }
    if ((*runs = row->unavailable - row->quiet) != 0) {
        return "unrecovered";
    }
    return (*runs = row->unnoticed) != 0 ? "unnoticed" : NULL;
}

/* The fall of throughput is shown where a follower repairs files that were damaged at rest. */
static bool shows_fall(const struct cv_row *row)
{
    return row->fault->fault_class == CV_FAULT_DISK && row->fault->failpoint == NULL &&
           row->role == CV_FOLLOWER && row->fall.n != 0;
}

static void markdown_cell(const struct cv_row *row, struct cv_text *out)
{
    unsigned runs;
    const char *word = trouble(row, &runs);
    struct cv_summary w = cv_summarise(&row->write_recovery);
    if (row->quiet != 0) {
        cv_text_add(out, " stops quietly");
    } else if (w.n != 0 && row->unnoticed < row->n_runs) {
        cv_text_add(out, " %s / %s (%s)", cv_figure(w.p50).text,
                    cv_figure(isfinite(w.p99) ? w.p99 : w.max).text,
                    cv_figure(cv_summarise(&row->level).p50).text);
    }
    double noticed = cv_summarise(&row->after_notice).p50;
    if (noticed < w.p50 / 4) {
        cv_text_add(out, ", %s after the handover message", cv_figure(noticed).text);
    }
    if (shows_fall(row)) {
        cv_text_add(out, ", %.0f %%", cv_summarise(&row->fall).p50);
    }
    if (word != NULL) {
        cv_text_add(out, " **%u/%zu %s**", runs, row->n_runs, word);
    }
    if (row->lost != 0) {
        cv_text_add(out, ", %s writes lost", cv_lost_figure(row).text);
    }
    cv_text_add(out, " |");
}

static void lines(const struct cv_report *r, struct cv_text *out)
{
    for (size_t i = 0; i < r->n_rows; i += cv_case_rows(r, i)) {
        cv_text_add(out, "| `%s` | %s |", r->rows[i].fault->name, cv_row_role(&r->rows[i]));
        for (int column = 0; column < COLUMNS; column++) {
            const struct cv_row *row = in_column(&r->rows[i], cv_case_rows(r, i), column);
            if (row != NULL) {
                markdown_cell(row, out);
            } else if (in_column(r->rows, r->n_rows, column) != NULL) {
                cv_text_add(out, " |");
            }
        }
        cv_text_add(out, "\n");
    }
}

void cv_report_markdown(const struct cv_report *r, struct cv_text *out)
{
    cv_text_add(out, "| fault | at |");
    heads(r, " %s |", out);
    cv_text_add(out, "\n|---|---|");
    heads(r, "---|", out);
    cv_text_add(out, "\n");
    lines(r, out);
    cv_text_add(
        out,
        "\nEach cell gives the milliseconds from the fault until writes resume: median / worst, or "
        "median / p99 from %u runs on.\n"
        "In brackets is the median from the end of the fault until all replicas have caught up.\n",
        CV_P99_SAMPLES);
    for (size_t i = 0; i < r->n_rows; i++) {
        if (shows_fall(&r->rows[i])) {
            cv_text_add(out, "A percentage is the fall of throughput while they catch up.\n");
            break;
        }
    }
    for (const struct cv_row *row = r->rows; row < r->rows + r->n_rows; row++) {
        if (cv_row_option(r->options, row) != NULL) {
            cv_text_add(out, "`%s` (%s) has the option `%s`.\n", row->fault->name, cv_row_role(row),
                        cv_row_option(r->options, row));
        }
    }
    cv_text_add(out, "Each row has ");
    cv_say_runs(r, out);
    cv_say_state(r->options, out);
    cv_text_add(
        out,
        ", with an election timeout of %u ms, a heartbeat of %u ms and a load average of %.1f.\n",
        r->options->election_ms, r->options->heartbeat_ms, r->machine->load1);
    cv_say_pace(r->options, out);
    cv_say_node_options(r, CV_OWN, out);
    cv_say_totals(r, " ", out);
    cv_text_add(out, "\n");
}
