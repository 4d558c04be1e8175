/* SPDX-License-Identifier: Apache-2.0 */
#ifndef CV_CONVERGE_H
#define CV_CONVERGE_H

#include "stats.h"
#include "text.h"
#include "trial.h"

/* What the parts of rguard-converge share: the command line, the faults, one run, one row, the
 * whole report. */

/* @source Figures that others published for the same kind of fault, a footnote of every report. */
#define CV_PUBLISHED_ETCD_MS 127.0
#define CV_PUBLISHED_TIKV_MS 89.0

/* How a cluster has to be started for a fault. */
enum cv_needs {
    CV_NEEDS_QUARANTINE = 1, /* these three: optional detectors of the engine */
    CV_NEEDS_SEAL = 2,
    CV_NEEDS_AUDIT = 4,
    CV_NEEDS_RELAY = 8,      /* relay.h */
    CV_NEEDS_THREAD = 16,    /* the back end of the log whose writes a failpoint can hold up */
    CV_NEEDS_SNAPSHOTS = 32, /* early ones */
    CV_NEEDS_BALLAST = 64,
    CV_NEEDS_DEFAULTS = 128 /* these timeouts, whatever the options say: */
};
#define CV_DEFAULT_ELECTION_MS  1000u
#define CV_DEFAULT_HEARTBEAT_MS 100u

struct cv_session;
struct cv_fault
{
    const char *name;
    const char *words; /* "a double free" */
    int fault_class;   /* enum cv_fault_class */
    const char *description;
    void (*script)(struct cv_session *s);
    const char *failpoint, *program; /* for the script; NULL: it arms none */
    int how;                         /* for the script: enum cv_damage or cv_weather */
    unsigned needs;
    bool leader_only;
    bool dies;    /* the victim may end by itself and come back once: rung R3 */
    bool mild;    /* a leader may stay */
    bool teaches; /* nodes grow more patient by it: each run that is timed needs a new cluster */
    bool final;   /* the cluster is not meant to heal */
    bool libraft, etcd; /* has a row of that baseline */
};

/* The faults of this version, ended by a NULL name. */
extern const struct cv_fault cv_faults[];
const struct cv_fault *cv_fault_find(const char *name, size_t len);

enum cv_system { CV_RAFTGUARD = 0, CV_LIBRAFT, CV_ETCD };
enum cv_role { CV_LEADER = 0, CV_FOLLOWER };
enum cv_engine { CV_ARENA = 0, CV_LMDB, CV_OWN /* the program of --node */, CV_ENGINES };
const char *cv_engine_name(int engine); /* "-" for CV_ENGINES */
const char *cv_system_name(int system);
const char *cv_role_name(int role);

#define CV_ETCD_PATH  "/usr/bin/etcd" /* of Debian's etcd-server */
#define CV_MAX_FAULTS 64

struct cv_options
{
    const struct cv_fault *faults[CV_MAX_FAULTS];
    size_t n_faults;
    bool all_faults; /* none was asked for by name */
    bool engines[CV_ENGINES];
    bool roles[2]; /* by enum cv_role */
    unsigned runs, nodes, election_ms, heartbeat_ms;
    unsigned strikes; /* runs on one cluster, at most */
    unsigned soak_s;  /* 0: no soak */
    uint64_t seed;
    bool baseline_libraft, baseline_etcd, resume, timeout_handover, keep, json;
    const char *engine, *out, *kv; /* kv: path of rguard-kv */
    const char *key_file;          /* absolute; NULL: plain text */
    const char *node;              /* a line of sh; NULL: none */
    char command[4096];            /* the line that repeats this */
};

/* Phases of one run in ms, NaN where not applicable. A new leader was told (handover) or found out
 * by a timeout (election): never both. */
struct cv_phases
{
    double detect, contain, verify, rollback, handover, election;
};

struct cv_run
{
    unsigned number;
    struct cv_times times;
    struct cv_judgement judgement;
    double write_recovery_ms, convergence_ms;
    double longest_gap_ms;  /* without any acknowledgement, from the fault to the end of the load */
    double after_notice_ms; /* write recovery, from the notice on */
    double level_ms;        /* convergence, from the end of the cause on */
    double fall_percent;    /* of the acknowledged writes in that time, against those offered */
    double load_s;
    struct cv_phases phases;
    bool fast;  /* beat every timer, and by notice */
    bool fired; /* the fault was carried out on the node and in the role that were meant */
    bool died;  /* a process ended that should not have */
    unsigned victim;
    uint64_t trace_lost;
    unsigned logs_checked; /* replicas whose log was searched for the acknowledged writes */
    char violation[400];
    char kept[512]; /* directory that was left behind, "" for none */
};

/* What the timeline of one run is drawn from; small enough to keep the worst of each row. */
struct cv_timeline
{
    unsigned nodes, victim, leader0, number;
    uint64_t end_ns; /* of the load */
    struct cv_times times;
    struct cv_events ev[CV_MAX_NODES]; /* all but the single applications, from the fault on */
    struct cv_history acks;            /* acknowledged writes from the fault on */
};

struct cv_row
{
    int system, engine, role;
    const struct cv_fault *fault;
    struct cv_run *runs;
    size_t n_runs, cap_runs;
    unsigned correct, unavailable, unsafe, redone, fast, died;
    unsigned unnoticed, diverged, unread, quiet; /* runs; see cv_times and cv_judgement */
    uint64_t acked, lost;
    double load_s; /* for how long load was offered, all runs together */
    struct cv_samples write_recovery, convergence, longest_gap, after_notice, level, fall;
    struct cv_samples detect, contain, verify, rollback, handover, election, rejoin, first_ack;
    struct cv_timeline worst; /* by write recovery; a run that was not correct is worse than any */
    double worst_rank;
};

struct cv_machine
{
    char cpu[128], kernel[128], fs[32];
    double load1;
    unsigned cpus;
    struct cv_samples fsync_us, rtt_us;
};

struct cv_report
{
    const struct cv_options *options;
    const struct cv_machine *machine;
    char commit[64];
    struct cv_row *rows;
    size_t n_rows;
    unsigned numbered; /* the last run */
    size_t planned;    /* runs; an interruption leaves fewer, and the report is marked PARTIAL */
};

/* ---- machine.c */
int cv_machine_measure(struct cv_machine *m, const char *dir);
void cv_commit(char *buf, size_t cap); /* of the tree that the executable stands in, or "unknown" */

/* ---- options.c: ends the program on bad usage, and after --help, --list and --version. */
void cv_options_parse(struct cv_options *o, int argc, char **argv);

/* ---- plan.c: makes the rows and fills them. Results here and below are 0, whatever the verdicts;
 * CV_INTERRUPTED; or -1, explained on stderr. */
#define CV_INTERRUPTED 130
int cv_plan_and_run(struct cv_report *r);

/* ---- run.c */
struct cv_strike
{
    struct cv_row *row;
    unsigned turn; /* how many runs that has had before */
    uint64_t seed;
    bool missed;
    struct cv_run run;     /* its number is given, and part of the keys */
    struct cv_trial trial; /* the caller's to free */
};

/* Strikes one fresh cluster up to *@n times, as long as it heals and @until has not passed. *@n
 * becomes the number of runs that happened. */
int cv_run_series(const struct cv_options *o, struct cv_strike *strikes, size_t *n, uint64_t until);

/* ---- journal.c: opening adds the runs of earlier invocations to the rows. */
struct rguard_wal;
int cv_journal_open(struct cv_report *r, struct rguard_wal **w);
int cv_journal_add(struct rguard_wal *w, const struct cv_row *row, const struct cv_run *run,
                   bool worst);

/* ---- history.c */
void cv_history_text(const struct cv_trial *t, unsigned run, struct cv_text *out);

/* ---- interview.c: does the program of --node answer as it must? Sets @lacks for each of o->faults
 * whose failpoint it has not. */
int cv_interview(const struct cv_options *o, bool *lacks);

/* ---- rows.c: adding up */
/* true: it is the worst so far. Without a @trial, row->worst is then left empty. */
bool cv_row_add(struct cv_row *row, const struct cv_run *run, const struct cv_trial *trial);
/* Correct, or stopped quietly where it had to. */
bool cv_as_required(const struct cv_run *run);
/* "good", "warn" or "bad" */
const char *cv_row_grade(const struct cv_row *row);
void cv_row_free(struct cv_row *row);
/* Is run number @run, which was not correct, told in full? Of a baseline row only the first is. */
bool cv_row_lists(const struct cv_row *row, size_t run);
/* Did most of the write recovery pass before the fault was found, while writes went on? */
bool cv_row_found_late(const struct cv_row *row);
/* A case is one fault at one role: a row for each engine, and behind them the baselines. */
size_t cv_case_rows(const struct cv_report *r, size_t first);
bool cv_begins_case(const struct cv_report *r, size_t row);
const struct cv_row *cv_baseline_of(const struct cv_report *r, size_t row);
/* Derived figures of one run. */
void cv_run_derive(struct cv_run *run, const struct cv_trial *t, const struct cv_options *o);
size_t cv_runs_done(const struct cv_report *r);
/* 0, 3, 4 or 5 over all raftguard rows. */
int cv_exit_code(const struct cv_report *r);

/* ---- words.c */
struct cv_figure
{
    char text[24];
};
/* "0.040", "3.1", "127": enough digits for the size; "-" for NaN. */
struct cv_figure cv_figure(double ms);
struct cv_figure cv_lost_figure(const struct cv_row *row);
const char *cv_row_words(const struct cv_row *row);
/* "Leader hit by a double free" */
void cv_say_case(const struct cv_row *row, struct cv_text *out);
/* The first line is the story of the first case, then the totals of all. */
void cv_say_story(const struct cv_report *r, struct cv_text *out);
void cv_say_totals(const struct cv_report *r, struct cv_text *out);
void cv_report_headline(const struct cv_report *r, struct cv_text *out);
/* "12 runs", "3 to 5 runs": what a row has. */
void cv_say_runs(const struct cv_report *r, struct cv_text *out);
void cv_say_load(struct cv_text *out);
const char *cv_problems_title(bool baselines);
void cv_say_published(struct cv_text *out);

/* ---- report.c, html.c, summary.c, overview.c: the files. There is a row, and each has a run. */
void cv_report_svg(const struct cv_report *r, struct cv_text *out);
void cv_report_markdown(const struct cv_report *r, struct cv_text *out);
void cv_overview_html(const struct cv_report *r, struct cv_text *out);
void cv_report_json(const struct cv_report *r, struct cv_text *out);
void cv_report_text(const struct cv_report *r, struct cv_text *out);
void cv_report_html(const struct cv_report *r, struct cv_text *out);

/* Set by SIGINT and SIGTERM. */
extern volatile int cv_interrupted;

#endif
