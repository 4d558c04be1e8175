/* SPDX-License-Identifier: Apache-2.0 */
#ifndef CV_CONVERGE_H
#define CV_CONVERGE_H

#include "stats.h"
#include "text.h"
#include "trial.h"

/* The types that all parts of rguard-converge share.
 *
 *     run      one fault, injected once and judged; --strikes N allows N runs on one cluster
 *     victim   the node that the fault hits; if it hits all, the leader, which meets it first
 *     row      all runs of one system, engine, fault and role
 *     case     the rows of one fault and role: SQLite and its baseline, the other engines, and then
 *              their baselines
 *     report   all rows
 *
 * A baseline is a system to compare with: stock libraft, or etcd. "Notice" is the trace's and
 * run.json's name for the handover message of a failing leader. */

/* @source Others published these times for the same kinds of fault. Reports footnote them. */
#define CV_PUBLISHED_ETCD_MS 127.0
#define CV_PUBLISHED_TIKV_MS 89.0

/* These flags say how a cluster has to be started for a fault. */
enum cv_needs {
    /* The engine quarantines freed memory, which detects a use after free. */
    CV_NEEDS_QUARANTINE = 1,
    /* The engine seals its settings against writes. */
    CV_NEEDS_SEAL = 2,
    /* The engine is checked for writes that it has not declared. */
    CV_NEEDS_AUDIT = 4,
    /* Traffic between the nodes passes through the relay of relay.h. */
    CV_NEEDS_RELAY = 8,
    /* The log uses its thread back end, whose writes a failpoint can delay. */
    CV_NEEDS_THREAD = 16,
    /* The nodes take a snapshot every few hundred entries. */
    CV_NEEDS_SNAPSHOTS = 32,
    /* Each node fills 1 GiB of extra memory when it starts. */
    CV_NEEDS_BALLAST = 64,
    /* The nodes use the default timeouts, whatever the command line says. */
    CV_NEEDS_DEFAULTS = 128,
    /* A node stops at an entry that keeps failing, instead of tolerating the bug. */
    CV_NEEDS_STOP = 256,
    /* A node tolerates a memory bug that repeats. */
    CV_NEEDS_TOLERATE = 512,
    /* The cluster rejects an entry on which every node has failed. */
    CV_NEEDS_REJECT = 1024,
    /* A watchdog hands over for the leader. Every node has one, unless handovers are off. */
    CV_NEEDS_WATCH = 2048
};
/* A cluster with CV_NEEDS_DEFAULTS uses these timeouts. */
#define CV_DEFAULT_ELECTION_MS  1000u
#define CV_DEFAULT_HEARTBEAT_MS 100u

struct cv_supervisor;

/* Describes one kind of fault and how to inject it. */
struct cv_fault
{
    /* --fault selects the fault by this name. */
    const char *name;
    /* These words name the fault in a sentence, such as "a double free". */
    const char *words;
    /* The class is an enum cv_fault_class. */
    int fault_class;
    const char *description;
    /* This function injects the fault. For a lasting one, such as a partition, it returns when it
     * has ended the fault. */
    void (*script)(struct cv_supervisor *s);
    /* This title stands above the fault's rows. If it is NULL, one is made of @words. */
    const char *title;
    /* The fault needs this failpoint armed with this program. Both are NULL if it needs none. */
    const char *failpoint, *program;
    /* This tells @script which damage or network fault to cause: an enum cv_damage or an enum
     * cv_net_fault. */
    int how;
    /* The cluster is started with these flags of enum cv_needs. */
    unsigned needs;
    /* True if the fault cannot be injected into a follower. */
    bool leader_only;
    /* True if the victim may exit once and recover by a restart. */
    bool dies;
    /* True if a leader may keep leading, so that recovery needs no new term. */
    bool leader_may_stay;
    /* True if the fault raises the nodes' stall timeout. Each timed run then gets a new cluster. */
    bool raises_stall_timeout;
    /* True if the fault must be the only one that its cluster meets. A soak leaves it out. */
    bool alone;
    /* True if the cluster is not expected to recover from the fault. */
    bool permanent;
    /* These are true if the fault is also measured, for comparison, on stock libraft and on
     * etcd. */
    bool libraft, etcd;
    /* True if the fault is an error that SQLite can commit on its heap (plant.h). The guarded heap
     * must find it before the client is answered, and the process must not exit. */
    bool heap;
    /* True if the victim only takes a snapshot. The run's write recovery is then the longest pause
     * of writes until that is stored. */
    bool takes_snapshot;
    /* True if every node must start again from a snapshot. */
    bool loads_snapshot;
    /* This enum cv_repeat says how the cluster must get past a bug that every node has. */
    int repeat;
    /* True if one command overruns, on every node, a block that an earlier command has allocated.
     * Writes go on until a node finds that, so the run's write recovery is their longest pause. */
    bool older_block;
};

/* This table lists all faults. It ends with a NULL name. */
extern const struct cv_fault cv_faults[];
/* Returns the fault whose name is the @len bytes at @name, or NULL. */
const struct cv_fault *cv_fault_find(const char *name, size_t len);

/* Returns true if the fault is a bug that strikes on every node. */
static inline bool cv_hits_all(const struct cv_fault *f)
{
    return f->repeat != CV_ONCE || f->older_block;
}

enum cv_system { CV_RAFTGUARD = 0, CV_LIBRAFT, CV_ETCD };
enum cv_role { CV_LEADER = 0, CV_FOLLOWER };
/* The first two are engines of rguard-kv. CV_OWN stands for the user's program, given with --node,
 * and CV_SQLITE for examples/sqlite. CV_ENGINES also means "no engine". */
enum cv_engine { CV_ARENA = 0, CV_LMDB, CV_OWN, CV_SQLITE, CV_ENGINES };
/* Returns the name of an engine in run.json, or "-" for CV_ENGINES. */
const char *cv_engine_name(int engine);
/* Returns the name of a system in run.json. */
const char *cv_system_name(int system);
/* Returns "leader" or "follower". */
const char *cv_role_name(int role);

/* Debian's package etcd-server installs etcd here. */
#define CV_ETCD_PATH  "/usr/bin/etcd"
#define CV_MAX_FAULTS 64

/* Says where the election timeout and the heartbeat come from. */
enum cv_timeouts {
    /* The tool chooses them: short ones, unless the engine is slow. */
    CV_TIMEOUTS_CHOSEN = 0,
    /* The command line has set one, or the program of --node overrules its flags. */
    CV_TIMEOUTS_GIVEN,
    /* The program of --node gets no flag for them, and runs with those that it ships with. */
    CV_TIMEOUTS_SHIPPED
};

/* Holds the parsed command line, as the preflight has adapted it to the program of --node. */
struct cv_options
{
    const struct cv_fault *faults[CV_MAX_FAULTS];
    size_t n_faults;
    /* True if no fault was asked for by name. */
    bool all_faults;
    bool engines[CV_ENGINES];
    /* For each enum cv_role, this is true if faults are to hit a node in that role. */
    bool roles[2];
    unsigned runs, nodes, election_ms, heartbeat_ms;
    /* Each node is offered this many writes a second. */
    unsigned rate;
    /* True if the command line has set the rate. Otherwise pace.c may lower it. */
    bool is_rate_given;
    enum cv_timeouts timeouts;
    /* True if the followers of --node take writes too, as those of a service do. */
    bool followers_forward;
    /* The engine of --node takes this long for a write and for a read. They are 0 without it. */
    unsigned write_us, read_us;
    /* One cluster is used for at most this many runs. */
    unsigned strikes;
    /* A soak, which injects random faults one after another, lasts this many seconds. It is 0
     * without --soak. */
    unsigned soak_s;
    uint64_t seed;
    /* Each cluster is filled with a state of this many bytes, which the command line has spelled as
     * @state. They are 0 and NULL without --state. */
    uint64_t state_bytes;
    const char *state;
    /* True if SQLite gets only the options of rguard_main(), and those that a fault needs. */
    bool defaults;
    bool baseline_libraft, baseline_etcd, resume, timeout_handover, keep, json;
    const char *engine, *out;
    /* This is the absolute path of rguard-kv. */
    const char *kv;
    /* For CV_RAFTGUARD and CV_LIBRAFT, this is the absolute path of the SQLite program, or NULL if
     * no row needs it. */
    const char *sqlite[2];
    /* This is the absolute path of the TLS key, or NULL for plain text between the nodes. */
    const char *key_file;
    /* This shell command starts the user's own node. It is NULL without --node. */
    const char *node;
    /* This command line repeats the invocation, with its seed. */
    char command[4096];
};

/* Gives the phases of one recovery in ms, or NaN for one that did not happen. The victim detects
 * the fault, stops serving (@contain), verifies its log and rolls its state back. The time until a
 * new leader is elected counts as @handover if the old one's handover message caused the election,
 * and as @election if a timeout did. */
struct cv_phases
{
    double detect, contain, verify, rollback, handover, election;
};

/* Holds a node's own words on its options (RGUARD_TRACE_OPTIONS). The text is "" if it has none. */
struct cv_node_options
{
    char text[640];
};

/* Holds the result of one run. A duration is NaN if its end never came. */
struct cv_run
{
    unsigned number;
    struct cv_node_options node_options;
    struct cv_times times;
    struct cv_judgement judgement;
    /* These run from the fault until a new write is acknowledged, and until all replicas agree. */
    double write_recovery_ms, convergence_ms;
    /* This runs from the fault until the faulty node has rolled back and caught up. */
    double caught_up_ms;
    /* This is the longest time without an acknowledged write, from the fault on. */
    double longest_gap_ms;
    /* This is the time from the failing leader's handover message until a new write is
     * acknowledged. */
    double after_notice_ms;
    /* This is the time until all replicas agree, from the end of a lasting fault or else from the
     * fault itself. */
    double level_ms;
    /* From the end of a lasting fault until all replicas agreed, acknowledged writes fell short of
     * those offered to the leader by this percentage. It is NaN for other faults. */
    double fall_percent;
    /* Load was offered for this many seconds. */
    double load_s;
    struct cv_phases phases;
    /* A baseline's process had exited this long after a memory fault. It is NaN if it lived on. */
    double crash_ms;
    /* True if a handover message brought writes back before any election timeout could expire. */
    bool fast;
    /* True if the run counts: the fault hit its target, or raftguard failed even without it. A run
     * that is repeated because of @stall does not count either. */
    bool fired;
    /* This pause of the machine's scheduler or disk explains an election that has made the run
     * fail. It is all zero if there was none. */
    struct cv_stall stall;
    /* True if a process exited that should not have. */
    bool died;
    unsigned victim;
    /* This many elections were won between the fault and the end of the load. */
    unsigned elections;
    /* This many nodes have neither restarted nor reloaded their state since the fault. It is -1 if
     * the nodes write no trace. */
    int never_reloaded;
    /* After a bug that every node has, this many further writes were acknowledged, and each node
     * has counted at least this many errors as tolerated. */
    uint64_t further, tolerated;
    /* This many trace records were overwritten before they were read. */
    uint64_t trace_lost;
    /* The logs of this many replicas were searched for the acknowledged writes. */
    unsigned logs_checked;
    /* This is the line in which the victim reported a memory violation, or "". */
    char violation[400];
    /* The run's files were kept in this directory. It is "" if they were removed. */
    char kept[512];
};

/* Holds just enough of a run to draw its timeline, so that each row can keep its worst run. */
struct cv_timeline
{
    /* Node @leader0 led before the fault, and @number is the run's number. */
    unsigned nodes, victim, leader0, number;
    /* True if the fault hit every node, and not only the victim. */
    bool all_hit;
    /* The load ended at this time. */
    uint64_t end_ns;
    struct cv_times times;
    /* These are each node's events from the fault on, without those of single entries. */
    struct cv_events ev[CV_MAX_NODES];
    /* These are the writes that were acknowledged from the fault on. */
    struct cv_history acks;
};

/* Sums up all runs of one system, engine, fault and role. */
struct cv_row
{
    int system, engine, role;
    const struct cv_fault *fault;
    /* True if the nodes run on the guarded heap, and so restart in place after a fault. */
    bool on_heap;
    struct cv_run *runs;
    size_t n_runs, cap_runs;
    /* These count the row's runs: by verdict, those repeated because the fault missed (they are not
     * among @runs), and those with cv_run.fast or cv_run.died. */
    unsigned correct, unavailable, unsafe, redone, fast, died;
    /* This many runs were repeated because a stall had spoilt them. They are not among @runs. */
    unsigned spoilt;
    /* These count the runs in which a memory fault went undetected, digests differed, the
     * acknowledged writes could not be looked for, and replicas stopped as required at an entry
     * that always fails. */
    unsigned unnoticed, diverged, unread, quiet;
    /* In this many runs the victim reported a bad read, and went on. */
    unsigned survived;
    /* These count the acknowledged writes, and those of them that were lost. */
    uint64_t acked, lost;
    /* These are the least values of cv_run.further and cv_run.tolerated in any run. */
    uint64_t further, tolerated;
    /* This is the least value of cv_run.never_reloaded in any run. */
    int never_reloaded;
    /* Load was offered for this many seconds, over all runs. */
    double load_s;
    /* These have a sample from each run that has the figure; see struct cv_run. */
    struct cv_samples write_recovery, convergence, caught_up, longest_gap, after_notice, level,
        fall, crash;
    /* These are the ms from the request for a snapshot until it was stored. */
    struct cv_samples snapshot;
    /* These are the phases of struct cv_phases, in ms, and two more. @rejoin runs from the rollback
     * until the victim has caught up, and @first_ack from the end of the election to the first
     * acknowledged write. */
    struct cv_samples detect, contain, verify, rollback, handover, election, rejoin, first_ack;
    /* The worst run is the one with the worst verdict, and among those the slowest recovery. */
    struct cv_timeline worst;
    double worst_rank;
};

/* Describes the machine, with its latencies of a durable write and of a loopback round trip. */
struct cv_machine
{
    char cpu[128], kernel[128], fs[32];
    double load1;
    unsigned cpus;
    struct cv_samples fsync_us, rtt_us;
};

/* Says what has come of the check that the program of --node saves and loads snapshots. The
 * outcomes are ordered from best to worst. */
enum cv_check {
    CV_CHECK_UNASKED = 0,
    CV_CHECK_PASSED,
    CV_CHECK_NO_SNAPSHOTS,
    CV_CHECK_NOT_RUN,
    CV_CHECK_CANNOT_SAVE,
    /* A run of snapshot_restart has failed, and is among the rows. */
    CV_CHECK_FAILED
};

/* Gives the words for an enum cv_check in each kind of report. */
struct cv_check_words
{
    /* This is the value in run.json: "passed", "skipped", "not_run" or "failed". */
    const char *name;
    /* This is the element within the test case of junit.xml, or NULL for none. */
    const char *junit;
    const char *sentence;
};
/* This table is indexed by enum cv_check. The row of CV_CHECK_UNASKED is all NULL. */
extern const struct cv_check_words cv_checks[];

/* Holds everything that the report's files are written from. */
struct cv_report
{
    const struct cv_options *options;
    const struct cv_machine *machine;
    char commit[64];
    struct cv_row *rows;
    size_t n_rows;
    /* The most recent run had this number. */
    unsigned last_number;
    /* This many runs were planned. A report with fewer is marked PARTIAL. */
    size_t planned;
    enum cv_check snapshots;
};

/* SIGINT, SIGTERM and SIGHUP set this flag. */
extern volatile int cv_interrupted;
/* A function returns this, which is also the exit code, when cv_interrupted has stopped it. */
#define CV_INTERRUPTED 130

/* ---- machine.c ------------------------------------------------------------------------------- */

/* Identifies the machine and measures its latencies, with a file in @dir. Returns 0 or -errno. */
int cv_machine_measure(struct cv_machine *m, const char *dir);
/* Creates a file without a name in @dir, whose writes are durable. Returns it, or -errno. */
int cv_scratch_open(const char *dir);
/* Writes the 4 KiB block number @block of such a file. Returns 0 or -errno. */
int cv_scratch_write(int fd, unsigned block);
/* Writes the git commit of the tree that holds the executable to @buf, or "unknown". */
void cv_commit(char *buf, size_t cap);

/* ---- options.c ------------------------------------------------------------------------------- */

/* Parses the command line. Exits on bad usage, and after --help, --list and --version. */
void cv_options_parse(struct cv_options *o, int argc, char **argv);
/* Sets o->command to the command line that repeats this invocation, with its seed. */
void cv_options_replay(struct cv_options *o);

/* ---- pace.c ---------------------------------------------------------------------------------- */

/* Lowers the rate, and raises the timeouts, as far as o->write_us and o->read_us call for. */
void cv_pace_choose(struct cv_options *o);
/* Returns how many requests of @request_us each may be sent at once, from 1 to @most. */
unsigned cv_pace_at_once(unsigned request_us, unsigned most);
/* Returns how many times a second the probe may read. */
unsigned cv_pace_probe_rate(const struct cv_options *o);
/* Returns how many ms longer so many @writes may take than with a fast engine at the usual rate. */
unsigned cv_pace_extra_ms(const struct cv_options *o, uint64_t writes);

/* ---- plan.c, run.c, journal.c, preflight.c, fill.c ----------------------------------------------
 * Unless noted, these return 0 whatever the verdicts, CV_INTERRUPTED, or -1 after a message on
 * stderr. */

/* Creates the report's rows and performs all their runs. @o is r->options, which it may adapt. */
int cv_plan_and_run(struct cv_report *r, struct cv_options *o);

/* Describes one planned run on a cluster, and receives its outcome. */
struct cv_strike
{
    struct cv_row *row;
    /* This many runs of the same system, engine, fault and role came before this one. */
    unsigned earlier_runs;
    uint64_t seed;
    /* True if the fault was not injected as intended. */
    bool missed;
    /* True if the run was not made, because a node's attempts to save a snapshot have failed. */
    bool cannot_save;
    /* True if the run is to be repeated in case a stall of the machine spoils it. */
    bool repeats_if_spoilt;
    /* The caller sets the run's number, which becomes part of every key that it writes. */
    struct cv_run run;
    /* The caller frees the trial with cv_trial_free(). */
    struct cv_trial trial;
};

/* Performs up to *@n runs on one new cluster, for as long as it recovers and the time @until (in
 * ns, as cv_now() counts) has not passed. Sets *@n to the number of runs that happened. */
int cv_run_series(const struct cv_options *o, struct cv_strike *strikes, size_t *n, uint64_t until);

struct rguard_wal;
/* Opens the journal of --resume, and adds the runs of earlier invocations to the rows. */
int cv_journal_open(struct cv_report *r, struct rguard_wal **w);
/* Stores @run durably in the journal. If @worst says that it is the worst run of @row so far, its
 * timeline is stored too. */
int cv_journal_add(struct rguard_wal *w, const struct cv_row *row, const struct cv_run *run,
                   bool worst);

/* Returns true if a node on the guarded heap can have the fault. Of the failpoints in an engine,
 * whose names begin with "kv/", it has only those for errors on the heap. */
bool cv_heap_can_have(const struct cv_fault *f);

/* The preflight finds this out about the program of --node. */
struct cv_own
{
    /* True at [i] if the program cannot have the fault cv_options.faults[i]. */
    bool lacks[CV_MAX_FAULTS];
    bool on_heap, lacks_snapshots;
};

/* Checks that the program of --node answers as the runs require, fills @own, and adapts the load
 * and the timeouts in @o. Returns 0, CV_INTERRUPTED, or -1 after a message. */
int cv_preflight(struct cv_options *o, struct cv_own *own);

/* Removes the directories that fill.c has kept for further clusters. */
void cv_fill_forget(void);

/* ---- evidence.c ------------------------------------------------------------------------------ */

/* Appends the reads and writes of the run's register key to @out, in the notation of Jepsen. */
void cv_history_text(const struct cv_trial *t, unsigned run, struct cv_text *out);

/* ---- rows.c ---------------------------------------------------------------------------------- */

/* Returns what the first start among the events @e says about its options. */
struct cv_node_options cv_node_options(const struct cv_events *e);
/* Returns true if those options are of an engine without a digest. */
bool cv_lacks_digest(const struct cv_node_options *said);
/* Computes the durations and phases of @run from its times and its judgement. */
void cv_run_derive(struct cv_run *run, const struct cv_trial *t, const struct cv_options *o);
/* Adds @run to @row, and returns true if it is the row's worst so far. row->worst then gets its
 * timeline, or is left empty if @trial is NULL. */
bool cv_row_add(struct cv_row *row, const struct cv_run *run, const struct cv_trial *trial);
/* Frees the runs, the samples and the timeline of @row. */
void cv_row_free(struct cv_row *row);
/* Returns true if @run was correct, or its replicas stopped, as they must, at an entry that makes
 * the engine fail at every attempt. */
bool cv_as_required(const struct cv_run *run);
/* Returns how many runs of @row were not as required. */
size_t cv_failed_runs(const struct cv_row *row);
/* Returns true if @row makes the report fail. The row of a baseline never does. */
bool cv_row_failed(const struct cv_row *row);
/* Returns true if most of the row's recovery time passed before detection, while writes went on. */
bool cv_row_found_late(const struct cv_row *row);
/* Returns true if most of the row's recovery time passed before the process crashed, while writes
 * went on. */
bool cv_row_crashed_late(const struct cv_row *row);
/* Returns the number of rows in the case (one fault at one role) that begins at row @first. */
size_t cv_case_rows(const struct cv_report *r, size_t first);
/* Returns true if @row is the first of its fault and role. */
bool cv_begins_case(const struct cv_report *r, size_t row);
/* Returns the first of the @n @rows that has this @system and @engine, or NULL. */
const struct cv_row *cv_row_find(const struct cv_row *rows, size_t n, int system, int engine);
/* Returns true if @row is the first of the @rows that has its engine. */
bool cv_begins_engine(const struct cv_row *rows, const struct cv_row *row);
/* Returns true if the report has a baseline or several engines, so that each row needs a name. */
bool cv_compares(const struct cv_report *r);
/* Returns the number of runs in all rows. */
size_t cv_runs_done(const struct cv_report *r);
/* Returns the exit code for raftguard's rows: 5 if a run was unsafe, else 3 if a process died, else
 * 4 if a run did not recover, else 1 if snapshots could not be checked, else 0. */
int cv_exit_code(const struct cv_report *r);
/* Returns "FAILED" if that code is not 0, else "PARTIAL" if runs are missing, else "PASSED". */
const char *cv_report_verdict(const struct cv_report *r);

/* Sums up the fields of these names in raftguard's rows. */
struct cv_totals
{
    size_t runs, correct, quiet, unsafe, spoilt, unread;
    uint64_t lost;
    /* True if one of their engines has no digest. */
    bool lacks_digest;
};
/* Returns the totals of the report, in which the baselines have no part. */
struct cv_totals cv_totals(const struct cv_report *r);

/* ---- pauses.c -------------------------------------------------------------------------------- */

/* Sums up the pauses of several runs, in ms. A pause is infinite if writes never resumed. Both
 * figures are NaN if no run has a pause. */
struct cv_pauses
{
    double median, worst;
    /* This row has the worst pause. It is NULL if there is none. */
    const struct cv_row *worst_row;
};
/* Returns the pauses of the runs in @row. */
struct cv_pauses cv_row_pauses(const struct cv_row *row);
/* Returns the pauses of all raftguard's runs in the @n @rows. */
struct cv_pauses cv_pauses(const struct cv_row *rows, size_t n);
/* Returns the report's rows with the worst case first: those with an unsafe run, then those that
 * have failed otherwise, and then by the worst pause. The caller frees only the array, since the
 * rows in it share their runs with the report. */
struct cv_row *cv_worst_first(const struct cv_report *r);

/* ---- report_text.c: figures and sentences that the reports share ----------------------------- */

/* Holds a number or a few words as text, so that a function can return it by value. */
struct cv_figure
{
    char text[40];
};
/* Formats @ms with fewer decimals the larger it is: "0.040", "3.1", "127". NaN becomes "-". */
struct cv_figure cv_figure(double ms);
/* Formats the row's lost writes, or "?" if none is known but some could not be read back. */
struct cv_figure cv_lost_figure(const struct cv_row *row);
/* Returns the name of the row's engine for a reader, such as "SQLite". */
const char *cv_row_engine(const struct cv_row *row);
/* Returns "with raftguard" or "without raftguard". */
const char *cv_row_side(const struct cv_row *row);
/* Returns both, as in "SQLite with raftguard". */
struct cv_figure cv_row_words(const struct cv_row *row);
/* Returns whom the row's fault hits: "leader", "follower" or "all". */
const char *cv_row_role(const struct cv_row *row);
/* Appends the title for the row's fault and role, such as "Leader hit by a double free". */
void cv_say_case(const struct cv_row *row, struct cv_text *out);
/* Appends the words that follow "3 nodes" with --state, such as " with 1GB of state". */
void cv_say_state(const struct cv_options *o, struct cv_text *out);
/* Returns the option that @row has needed besides those of --defaults, such as "bind", or NULL. */
const char *cv_row_option(const struct cv_options *o, const struct cv_row *row);
/* Appends the options that raftguard's nodes have under --defaults. */
void cv_say_defaults(const struct cv_options *o, struct cv_text *out);
/* Appends a line for each set of options with which raftguard's nodes of @engine ran, or those of
 * every engine for CV_ENGINES. */
void cv_say_node_options(const struct cv_report *r, int engine, struct cv_text *out);
/* Appends a line on what the engine of --node carries and is offered, or nothing without --node. */
void cv_say_pace(const struct cv_options *o, struct cv_text *out);
/* Appends a few sentences on the report's first fault and role: what happened, how long clients
 * waited, and when the faulty node had caught up. */
void cv_say_story(const struct cv_report *r, struct cv_text *out);
/* Appends how many of raftguard's runs were correct, how many writes they lost, and then
 * cv_say_caveats(). */
void cv_say_totals(const struct cv_report *r, const char *between, struct cv_text *out);
/* Appends what else bears on the verdict: runs that a stall has spoilt, a missing digest, and the
 * check of snapshots. The text @between comes before each sentence. */
void cv_say_caveats(const struct cv_report *r, const char *between, struct cv_text *out);
/* Appends the first line of a report: cv_say_story() and then cv_say_totals(). */
void cv_report_headline(const struct cv_report *r, struct cv_text *out);
/* Returns true if no row has more than one run, so that there are no medians. */
bool cv_is_single(const struct cv_report *r);
/* Appends how many runs a row has, such as "12 runs" or "3 to 5 runs". */
void cv_say_runs(const struct cv_report *r, struct cv_text *out);
/* Appends what a reader must know beside the two times of @row, in a line of a chart, or nothing. */
void cv_say_remark(const struct cv_options *o, const struct cv_row *row, struct cv_text *out);
/* Appends the warning that the count of acknowledged writes does not measure throughput. */
void cv_say_load(const struct cv_options *o, struct cv_text *out);
/* Appends the verdict on @run, its reasons and where its files are, in several lines. */
void cv_say_run(const struct cv_row *row, const struct cv_run *run, struct cv_text *out);
/* Appends a heading and all failed runs of raftguard, or with @baselines the first failed run of
 * each other row. Appends nothing if there are none. */
void cv_say_problems(const struct cv_report *r, bool baselines, struct cv_text *out);
/* Appends the lines on the settings and the machine. */
void cv_say_settings(const struct cv_report *r, struct cv_text *out);
/* Appends the footnote with the figures that others have published. */
void cv_say_published(struct cv_text *out);

/* ---- report_*.c, charts.c, outage.c: the files. The report must have a row, each row a run. --- */

/* Appends the content of summary.svg to @out. */
void cv_report_svg(const struct cv_report *r, struct cv_text *out);
/* Appends the content of outage.svg to @out. */
void cv_report_outage(const struct cv_report *r, struct cv_text *out);
/* Appends the content of table.md to @out. */
void cv_report_markdown(const struct cv_report *r, struct cv_text *out);
/* Appends the tables of report.html, which have a line for each row. */
void cv_html_tables(const struct cv_report *r, struct cv_text *out);
/* Appends the screen with which the program ends. It has a line for each engine and case. */
void cv_report_screen(const struct cv_report *r, struct cv_text *out);
/* Appends the content of junit.xml to @out. Each row of raftguard is a test case. */
void cv_report_junit(const struct cv_report *r, struct cv_text *out);
/* Appends the content of run.json to @out. */
void cv_report_json(const struct cv_report *r, struct cv_text *out);
/* Appends the content of report.txt to @out. */
void cv_report_text(const struct cv_report *r, struct cv_text *out);
/* Appends the content of report.html to @out. */
void cv_report_html(const struct cv_report *r, struct cv_text *out);

#endif
