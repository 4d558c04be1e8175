/* SPDX-License-Identifier: Apache-2.0 */
/* Decides which runs there are, and in which order. In each round every row gets one cluster, in an
 * order that the seed decides, so that a slow minute of the machine hurts all rows alike. In a soak
 * each cluster gets the faults of many rows instead. */
#include <err.h>
#include <math.h>
#include <raftguard/wal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "converge.h"
#include "reply.h"

/* The program gives up after this many runs in succession whose fault missed. */
#define MAX_REDONE 8u
/* A run that a stall of the machine has spoilt is repeated at most this many times. */
#define MAX_SPOILT 5u
/* A soak ends after this many failed runs, since each of them keeps its data. */
#define MAX_FAILED 10u

struct plan
{
    struct cv_report *report;
    uint64_t rng, until;
    /* These are the runs that are planned for the next cluster. */
    struct cv_strike *strikes;
    unsigned redone, spoilt, failed;
    /* The journal is NULL without --resume. */
    rguard_wal *journal;
    /* The file history.edn is NULL without --soak. */
    FILE *history;
    /* This is all zero without --node. */
    struct cv_own own;
};

/* ---- rows ------------------------------------------------------------------------------------ */

static struct cv_row *add_row(struct cv_report *r, int system, int engine, const struct cv_fault *f,
                              int role)
{
    r->rows[r->n_rows] =
        (struct cv_row){.system = system, .engine = engine, .role = role, .fault = f};
    return &r->rows[r->n_rows++];
}

static void make_case(struct cv_report *r, const struct cv_fault *f, int role, bool own_lacks,
                      bool own_on_heap)
{
    const struct cv_options *o = r->options;
    if (o->engines[CV_SQLITE] && cv_heap_can_have(f)) {
        add_row(r, CV_RAFTGUARD, CV_SQLITE, f, role)->on_heap = true;
        if (o->baseline_libraft && f->libraft) {
            add_row(r, CV_LIBRAFT, CV_SQLITE, f, role);
        }
    }
    for (int engine = CV_ARENA; engine <= CV_OWN; engine++) {
        if (o->engines[engine] && !(engine == CV_OWN ? own_lacks : f->older_block)) {
            add_row(r, CV_RAFTGUARD, engine, f, role)->on_heap = engine == CV_OWN && own_on_heap;
        }
    }
    if (o->baseline_libraft && f->libraft && !f->older_block &&
        (o->engines[CV_ARENA] || o->engines[CV_LMDB] || o->engines[CV_OWN])) {
        add_row(r, CV_LIBRAFT, CV_ARENA, f, role);
    }
    if (o->baseline_etcd && f->etcd) {
        add_row(r, CV_ETCD, CV_ENGINES, f, role);
    }
}

/* Returns true if @f at @role gets rows. A soak leaves out the kills that need 1 GiB of extra
 * memory or the default timeouts: they add nothing new, and would slow every fault on their
 * cluster. It also leaves out the bugs that every node has, since a cluster is started with one. */
static bool is_wanted(const struct cv_options *o, const struct cv_fault *f, int role)
{
    return o->roles[role] && (role == CV_LEADER || !f->leader_only) &&
           (o->soak_s == 0 || (!(f->needs & (CV_NEEDS_BALLAST | CV_NEEDS_DEFAULTS)) &&
                               f->repeat == CV_ONCE && !f->alone));
}

static int make_rows(struct cv_report *r, struct cv_options *o, struct cv_own *own)
{
    int rv = o->node != NULL ? cv_preflight(o, own) : 0;
    r->rows = cv_grow(NULL, (o->n_faults * 2 * (CV_ENGINES + 3) + 1) * sizeof *r->rows);
    for (size_t f = 0; f < o->n_faults; f++) {
        if (o->engines[CV_SQLITE] && !cv_heap_can_have(o->faults[f])) {
            warnx("no %s in SQLite: only rguard-kv has that failpoint", o->faults[f]->name);
        }
        if ((o->engines[CV_ARENA] || o->engines[CV_LMDB]) && o->faults[f]->older_block) {
            warnx("no %s in rguard-kv: only SQLite has that failpoint", o->faults[f]->name);
        }
        for (int role = CV_LEADER; role <= CV_FOLLOWER; role++) {
            if (is_wanted(o, o->faults[f], role)) {
                make_case(r, o->faults[f], role, own->lacks[f], own->on_heap);
            }
        }
    }
    if (r->n_rows == 0) {
        warnx("none of these faults can be injected with these options");
        return -1;
    }
    return rv;
}

/* ---- progress -------------------------------------------------------------------------------- */

/* Prints the start of a progress line, such as "[3/72] SQLite with raftguard, kill (leader): ". */
static void say_which(const struct cv_row *row, size_t done, size_t total)
{
    fprintf(stderr, total != 0 ? "[%zu/%zu] " : "[%zu] ", done, total);
    fprintf(stderr, "%s, %s (%s): ", cv_row_words(row).text, row->fault->name, cv_row_role(row));
}

/* Prints the result of a run. Only raftguard's runs get a verdict here, so that nobody takes the
 * failure of a baseline for one of the program. */
static void say_result(const struct cv_row *row, const struct cv_run *run)
{
    if (run->stall.to != 0) {
        fprintf(stderr, "the %s stalled for %.0f ms; ", cv_stall_name(run->stall.kind),
                cv_ms(run->stall.from, run->stall.to));
    }
    if (!run->fired) {
        fprintf(stderr, "%sonce more\n", run->stall.to == 0 ? "the fault missed; " : "");
        return;
    }
    if (run->times.unnoticed || run->times.survived) {
        fputs(run->times.survived ? "reported" : "not noticed", stderr);
    } else if (isfinite(run->write_recovery_ms)) {
        fprintf(stderr, "writes back after %s ms", cv_figure(run->write_recovery_ms).text);
        if (isfinite(run->caught_up_ms)) {
            fprintf(stderr, ", caught up after %s ms", cv_figure(run->caught_up_ms).text);
        }
    } else {
        fputs("no recovery", stderr);
    }
    if (row->system == CV_RAFTGUARD) {
        fprintf(stderr, ", %s", cv_verdict_name(run->judgement.verdict));
        for (unsigned i = 0; i < run->judgement.n_reasons; i++) {
            fprintf(stderr, "\n        %s", run->judgement.reasons[i]);
        }
    }
    fputc('\n', stderr);
}

/* ---- runs ------------------------------------------------------------------------------------ */

static int note_history(struct plan *p, const struct cv_strike *k)
{
    struct cv_text t = {0};
    cv_history_text(&k->trial, k->run.number, &t);
    bool written = t.len == 0 || (fputs(t.data, p->history) >= 0 && fflush(p->history) == 0);
    if (!written) {
        warn("history.edn");
    }
    cv_text_free(&t);
    return written ? 0 : -1;
}

static int note(struct plan *p, const struct cv_strike *k)
{
    bool worst = cv_row_add(k->row, &k->run, &k->trial);
    say_which(k->row, cv_runs_done(p->report) + !k->run.fired, p->report->planned);
    say_result(k->row, &k->run);
    p->report->last_number = k->run.number;
    p->failed += k->run.fired && !cv_as_required(&k->run);
    p->redone = k->run.fired || k->run.stall.to != 0 ? 0 : p->redone + 1;
    p->spoilt = k->run.fired ? 0 : p->spoilt + (k->run.stall.to != 0);
    if (p->redone == MAX_REDONE) {
        warnx("%s: was not carried out in %u attempts%s", k->row->fault->name, MAX_REDONE,
              k->row->fault->failpoint != NULL ? "; is the node built with failpoints?" : "");
        return -1;
    }
    if (p->journal != NULL) {
        return cv_journal_add(p->journal, k->row, &k->run, worst);
    }
    return p->history != NULL ? note_history(p, k) : 0;
}

/* Performs the first @planned runs of p->strikes on one cluster, and records their results. */
static int run_series(struct plan *p, size_t planned)
{
    size_t n = planned;
    for (unsigned i = 0; i < planned; i++) {
        struct cv_row *row = p->strikes[i].row;
        p->strikes[i] = (struct cv_strike){.row = row,
                                           .earlier_runs = (unsigned)row->n_runs + row->redone + i,
                                           .seed = cv_random(&p->rng),
                                           .repeats_if_spoilt = p->spoilt < MAX_SPOILT,
                                           .run.number = p->report->last_number + 1 + i};
    }
    if (isatty(STDERR_FILENO)) {
        /* The line with the result overwrites this one. */
        say_which(p->strikes->row, cv_runs_done(p->report) + 1, p->report->planned);
        fputs("...\r", stderr);
    }
    int rv = cv_run_series(p->report->options, p->strikes, &n, p->until);
    if (p->strikes->cannot_save && p->strikes->row->engine == CV_OWN) {
        p->report->snapshots = CV_CHECK_CANNOT_SAVE;
    }
    for (size_t i = 0; i < planned; i++) {
        rv = rv == 0 && i < n ? note(p, &p->strikes[i]) : rv;
        cv_trial_free(&p->strikes[i].trial);
    }
    return rv;
}

/* Returns true if a second run on the same cluster would measure something else than the first: a
 * raised stall timeout, the pause with which a process backs off when it restarts again, or a bug
 * that is tolerated already. */
static bool needs_new_cluster(const struct cv_row *row)
{
    const struct cv_fault *f = row->fault;
    return f->alone || f->raises_stall_timeout || f->repeat != CV_ONCE ||
           (row->on_heap && (f->heap || f->dies));
}

static int fill_row(struct plan *p, struct cv_row *row, size_t goal)
{
    int rv = 0;
    while (rv == 0 && row->n_runs < goal) {
        size_t n = needs_new_cluster(row) ? 1 : goal - row->n_runs;
        for (size_t i = 0; i < n; i++) {
            p->strikes[i].row = row;
        }
        rv = run_series(p, n);
    }
    return rv;
}

static int run_rounds(struct plan *p)
{
    struct cv_report *r = p->report;
    const struct cv_options *o = r->options;
    size_t *order = cv_grow(NULL, r->n_rows * sizeof *order);
    int rv = 0;
    for (size_t i = 0; i < r->n_rows; i++) {
        r->planned += r->rows[i].n_runs > o->runs ? r->rows[i].n_runs : o->runs;
    }
    fprintf(stderr, "%zu runs in %zu rows, %zu to do; seed 0x%llx\n", r->planned, r->n_rows,
            r->planned - cv_runs_done(r), (unsigned long long)o->seed);
    for (unsigned goal = 0; goal < o->runs && rv == 0;) {
        goal = goal + o->strikes < o->runs ? goal + o->strikes : o->runs;
        for (size_t i = 0; i < r->n_rows; i++) {
            size_t k = (size_t)(cv_random(&p->rng) % (i + 1));
            order[i] = k < i ? order[k] : i;
            order[k] = i;
        }
        for (size_t i = 0; i < r->n_rows && rv == 0; i++) {
            rv = fill_row(p, &r->rows[order[i]], goal);
        }
    }
    free(order);
    return rv;
}

/* Gives the program of --node one run of snapshot_restart, unless that was asked for, since most
 * other runs end before a snapshot. The run gets a row only if it fails. */
static int check_snapshots(struct plan *p)
{
    struct cv_report *r = p->report;
    const struct cv_fault *f = cv_fault_find("snapshot_restart", strlen("snapshot_restart"));
    for (const struct cv_row *row = r->rows; row < r->rows + r->n_rows; row++) {
        if (row->fault == f && row->engine == CV_OWN) {
            r->snapshots = row->correct == row->n_runs ? CV_CHECK_PASSED : CV_CHECK_FAILED;
            return 0;
        }
    }
    if (p->own.lacks_snapshots) {
        r->snapshots = CV_CHECK_NO_SNAPSHOTS;
        return 0;
    }
    struct cv_strike k = {.row = add_row(r, CV_RAFTGUARD, CV_OWN, f, CV_LEADER),
                          .seed = cv_random(&p->rng),
                          .run.number = r->last_number + 1};
    int rv = 0;
    for (size_t i = 0, n = 1; rv == 0 && !k.run.fired && i < MAX_REDONE; i++) {
        cv_trial_free(&k.trial);
        rv = cv_run_series(r->options, &k, &n, UINT64_MAX);
    }
    if (rv == 0 && k.run.fired) {
        r->snapshots = cv_as_required(&k.run) ? CV_CHECK_PASSED : CV_CHECK_FAILED;
    } else if (k.cannot_save) {
        r->snapshots = CV_CHECK_CANNOT_SAVE;
    }
    rv = rv == CV_INTERRUPTED ? rv : 0;
    if (r->snapshots == CV_CHECK_FAILED) {
        r->planned++;
        rv = note(p, &k);
    }
    cv_trial_free(&k.trial);
    return rv;
}

/* Chooses the faults for one cluster of a soak. The cluster has one engine and a random half of the
 * cv_needs flags, so that faults are also met without the flags of others. A permanent fault comes
 * last. */
static void draw_faults(struct plan *p)
{
    const struct cv_report *r = p->report;
    const size_t n = r->options->strikes;
    struct cv_row *any = &r->rows[cv_random(&p->rng) % r->n_rows], *last = any;
    unsigned has = (unsigned)cv_random(&p->rng) | any->fault->needs;
    for (size_t i = 0; i + 1 < n;) {
        struct cv_row *row = &r->rows[cv_random(&p->rng) % r->n_rows];
        if (row->engine != any->engine || (row->fault->needs & ~has) != 0) {
            continue;
        }
        last = row->fault->permanent ? row : last;
        if (!row->fault->permanent || row == any) {
            p->strikes[i++].row = row;
        }
    }
    p->strikes[n - 1].row = last;
}

static int run_soak(struct plan *p)
{
    const struct cv_options *o = p->report->options;
    char path[600];
    snprintf(path, sizeof path, "%s/history.edn", o->out);
    p->history = fopen(path, "we");
    if (p->history == NULL) {
        warn("%s", path);
        return -1;
    }
    fprintf(stderr, "replay: %s\nseed 0x%llx; a cluster's runs are listed when it ends\n",
            o->command, (unsigned long long)o->seed);
    int rv = 0;
    p->until = cv_now() + o->soak_s * 1000000000ull;
    while (rv == 0 && p->failed < MAX_FAILED &&
           (cv_now() < p->until || cv_runs_done(p->report) == 0)) {
        draw_faults(p);
        rv = run_series(p, o->strikes);
    }
    p->report->planned = cv_runs_done(p->report) + (rv != 0);
    fclose(p->history);
    p->history = NULL;
    fprintf(stderr, "history: %s\n", path);
    return rv;
}

int cv_plan_and_run(struct cv_report *r, struct cv_options *o)
{
    struct plan p = {.report = r, .until = UINT64_MAX};
    r->snapshots = o->node != NULL ? CV_CHECK_NOT_RUN : CV_CHECK_UNASKED;
    int rv = make_rows(r, o, &p.own);
    if (rv == 0 && o->resume) {
        rv = cv_journal_open(r, &p.journal);
    }
    if (rv == 0) {
        p.rng = o->seed + r->last_number;
        p.strikes = cv_grow(NULL, o->strikes * sizeof *p.strikes);
        rv = o->soak_s != 0 ? run_soak(&p) : run_rounds(&p);
        rv = rv == 0 && o->node != NULL ? check_snapshots(&p) : rv;
        free(p.strikes);
    }
    cv_fill_forget();
    rguard_wal_close(p.journal);
    return rv;
}
