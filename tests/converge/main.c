/* SPDX-License-Identifier: Apache-2.0 */
/* rguard-converge: the command line, the order of the runs, the exit code.
 *
 * Rows are (system, fault, role). Round by round every row gets one run, in an order that the seed
 * decides, so that a slow minute of the machine hurts all of them alike. */
#include <errno.h>
#include <getopt.h>
#include <inttypes.h>
#include <limits.h>
#include <math.h>
#include <raftguard/version.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/random.h>
#include <sys/stat.h>
#include <unistd.h>

#include "../lib/options.h"
#include "converge.h"

#define MAX_REDONE 5u /* in a row, for one run */

__attribute__((format(printf, 1, 2), noreturn)) static void usage_error(const char *fmt, ...)
{
    va_list ap;
    va_start(ap, fmt);
    fputs("rguard-converge: ", stderr);
    vfprintf(stderr, fmt, ap);
    fputs(" (see rguard-converge --help)\n", stderr);
    va_end(ap);
    exit(EX_USAGE);
}

/* ---- options --------------------------------------------------------------------------------- */

static const char help[] =
    "usage: rguard-converge [options]\n"
    "Runs real clusters of rguard-kv, injects faults, times convergence and judges it.\n\n"
    "  --fault NAME[,NAME...]|all  what to inject (--list); default all\n"
    "  --role leader|follower|both where; default leader\n"
    "  --runs N                    runs of each row, default 12\n"
    "  --nodes N                   3 to 7, default 3\n"
    "  --engine arena|lmdb|both    state machine of rguard-kv; default arena, with --node none\n"
    "  --node CMD                  your own program, see docs/converge.md\n"
    "  --election MS               election timeout, default 150\n"
    "  --heartbeat MS              default 15\n"
    "  --seed S                    decides keys, jitter, victims and order; default random\n"
    "  --baseline none|libraft|all the same engine on libraft without raftguard, interleaved\n"
    "  --handover gasp|timeout     timeout: a failing leader tells nobody\n"
    "  --key-file F                TLS among raftguard's nodes (rguard-kv keygen F)\n"
    "  --out DIR                   report.html, report.txt, run.json, summary.svg;\n"
    "                              default build/converge\n"
    "  --keep                      keep the data of every run, not only of failed ones\n"
    "  --json                      print run.json instead of the table\n"
    "  --list                      print the faults (with --json as JSON) and stop\n"
    "  -h, --help, --version\n\n"
    "rguard-kv is taken from RGUARD_KV or from the directory of this program.\n"
    "exit: 0 every raftguard run correct, 3 a process died that should not, 4 no convergence in\n"
    "time, 5 unsafe, 64 usage, 1 could not run, 130 interrupted: nodes stopped, the report has\n"
    "the runs that were complete\n";

static void list_faults(FILE *to)
{
    for (const struct cv_fault *f = cv_faults; f->name != NULL; f++) {
        fprintf(to, "%-16s %-16s %s\n", f->name, f->roles, f->description);
    }
}

static void list_json(FILE *to)
{
    struct cv_text t = {0};
    struct cv_json j = {.out = &t};
    cv_json_open(&j, NULL, '{');
    cv_json_open(&j, "faults", '[');
    for (const struct cv_fault *f = cv_faults; f->name != NULL; f++) {
        cv_json_open(&j, NULL, '{');
        cv_json_string(&j, "name", f->name);
        cv_json_open(&j, "roles", '[');
        for (int role = CV_LEADER; role <= CV_FOLLOWER; role++) {
            if (strstr(f->roles, cv_role_name(role)) != NULL) {
                cv_json_string(&j, NULL, cv_role_name(role));
            }
        }
        cv_json_close(&j, ']');
        cv_json_string(&j, "description", f->description);
        cv_json_close(&j, '}');
    }
    cv_json_close(&j, ']');
    cv_json_close(&j, '}');
    fputs(t.data, to);
    cv_text_free(&t);
}

static void parse_faults(struct cv_options *o, const char *text)
{
    o->n_faults = 0;
    o->all_faults = strcmp(text, "all") == 0;
    if (o->all_faults) {
        for (const struct cv_fault *f = cv_faults; f->name != NULL; f++) {
            o->faults[o->n_faults++] = f;
        }
        return;
    }
    for (const char *p = text;; p++) {
        size_t len = strcspn(p, ",");
        const struct cv_fault *f = cv_fault_find(p, len);
        if (f == NULL || o->n_faults == sizeof o->faults / sizeof *o->faults) {
            fprintf(stderr, "rguard-converge: --fault: '%.*s' is %s; known:\n", (int)len, p,
                    cv_fault_reserved(p, len) ? "not offered by this version" : "no fault");
            list_faults(stderr);
            exit(EX_USAGE);
        }
        for (size_t i = 0; i < o->n_faults; i++) {
            if (o->faults[i] == f) {
                usage_error("--fault: '%s' is named twice", f->name);
            }
        }
        o->faults[o->n_faults++] = f;
        p += len;
        if (*p == '\0') {
            return;
        }
    }
}

static uint64_t parse_number(const char *option, const char *text, int base, uint64_t low,
                             uint64_t high)
{
    char *end;
    errno = 0;
    unsigned long long v = strtoull(text, &end, base);
    if (errno != 0 || end == text || *end != '\0' || text[0] == '-' || v < low || v > high) {
        usage_error("--%s: '%s' is not a number from %" PRIu64 " to %" PRIu64, option, text, low,
                    high);
    }
    return v;
}

static bool one_of(const char *option, const char *text, const char *a, const char *b)
{
    if (strcmp(text, a) != 0 && strcmp(text, b) != 0) {
        usage_error("--%s: '%s' is neither %s nor %s", option, text, a, b);
    }
    return strcmp(text, b) == 0;
}

static void parse_role(struct cv_options *o, const char *text)
{
    bool both = strcmp(text, "both") == 0;
    o->roles[CV_LEADER] = both || strcmp(text, "leader") == 0;
    o->roles[CV_FOLLOWER] = both || strcmp(text, "follower") == 0;
    if (!o->roles[CV_LEADER] && !o->roles[CV_FOLLOWER]) {
        usage_error("--role: '%s' is none of leader, follower, both", text);
    }
}

static void parse_baseline(struct cv_options *o, const char *text)
{
    if (strcmp(text, "etcd") == 0) {
        usage_error("--baseline: etcd is not offered by this version; none, libraft or all");
    }
    o->baseline_libraft = strcmp(text, "libraft") == 0 || strcmp(text, "all") == 0;
    if (!o->baseline_libraft && strcmp(text, "none") != 0) {
        usage_error("--baseline: '%s' is none of none, libraft, all", text);
    }
}

/* The nodes run in another directory. */
static void parse_key_file(struct cv_options *o, const char *text)
{
    static char path[PATH_MAX];
    o->key_file = realpath(text, path);
    if (o->key_file == NULL) {
        usage_error("--key-file: %s: %s", text, strerror(errno));
    }
}

static void parse_engine(struct cv_options *o, const char *text)
{
    bool both = strcmp(text, "both") == 0;
    o->engines[CV_ARENA] = both || strcmp(text, "arena") == 0;
    o->engines[CV_LMDB] = both || strcmp(text, "lmdb") == 0;
    if (!o->engines[CV_ARENA] && !o->engines[CV_LMDB]) {
        usage_error("--engine: '%s' is none of arena, lmdb, both", text);
    }
    o->engine = text;
}

static void parse_node(struct cv_options *o, const char *text)
{
    if (text[strspn(text, " ")] == '\0' || strlen(text) > 1000) {
        usage_error("--node: a command of 1 to 1000 bytes is needed");
    }
    o->node = text;
    o->engines[CV_OWN] = true;
}

static void parse_one(struct cv_options *o, int which, const char *arg)
{
    switch (which) {
        case 'f':
            parse_faults(o, arg);
            break;
        case 'r':
            parse_role(o, arg);
            break;
        case 'n':
            o->runs = (unsigned)parse_number("runs", arg, 10, 1, 1000000);
            break;
        case 'N':
            o->nodes = (unsigned)parse_number("nodes", arg, 10, 3, CV_MAX_NODES);
            break;
        case 'e':
            parse_engine(o, arg);
            break;
        case 'c':
            parse_node(o, arg);
            break;
        case 'E':
            o->election_ms = (unsigned)parse_number("election", arg, 10, 20, 60000);
            break;
        case 'H':
            o->heartbeat_ms = (unsigned)parse_number("heartbeat", arg, 10, 1, 20000);
            break;
        case 's':
            o->seed = parse_number("seed", arg, 0, 0, UINT64_MAX);
            break;
        case 'b':
            parse_baseline(o, arg);
            break;
        case 'h':
            o->timeout_handover = one_of("handover", arg, "gasp", "timeout");
            break;
        case 'K':
            parse_key_file(o, arg);
            break;
        case 'o':
            o->out = arg;
            break;
        case 'k':
            o->keep = true;
            break;
        default:
            o->json = true;
    }
}

static const struct option long_options[] = {{"fault", required_argument, NULL, LONG('f')},
                                             {"role", required_argument, NULL, LONG('r')},
                                             {"runs", required_argument, NULL, LONG('n')},
                                             {"nodes", required_argument, NULL, LONG('N')},
                                             {"engine", required_argument, NULL, LONG('e')},
                                             {"node", required_argument, NULL, LONG('c')},
                                             {"election", required_argument, NULL, LONG('E')},
                                             {"heartbeat", required_argument, NULL, LONG('H')},
                                             {"seed", required_argument, NULL, LONG('s')},
                                             {"baseline", required_argument, NULL, LONG('b')},
                                             {"handover", required_argument, NULL, LONG('h')},
                                             {"key-file", required_argument, NULL, LONG('K')},
                                             {"out", required_argument, NULL, LONG('o')},
                                             {"keep", no_argument, NULL, LONG('k')},
                                             {"json", no_argument, NULL, LONG('j')},
                                             {"list", no_argument, NULL, LONG('l')},
                                             {"help", no_argument, NULL, LONG('?')},
                                             {"version", no_argument, NULL, LONG('v')},
                                             {0}};

static void parse(struct cv_options *o, int argc, char **argv)
{
    bool list = false;
    opterr = 0;
    for (int which; (which = getopt_long(argc, argv, ":h", long_options, NULL)) != -1;) {
        if (which == ':' || which == '?') {
            exit(refuse_option("rguard-converge", which, argv));
        } else if (which == 'h' || which == LONG('?')) {
            fputs(help, stdout);
            exit(0);
        } else if (which == LONG('v')) {
            printf("rguard-converge %s\n", rguard_version());
            exit(0);
        } else if (which == LONG('l')) {
            list = true;
        } else {
            parse_one(o, which - LONG(0), optarg);
        }
    }
    if (optind < argc) {
        usage_error("'%s' is not an option", argv[optind]);
    }
    if (list) {
        (o->json ? list_json : list_faults)(stdout);
        exit(0);
    }
    if (o->engine == NULL) {
        o->engines[CV_ARENA] = o->node == NULL;
        o->engine = cv_engine_name(o->node == NULL ? CV_ARENA : CV_OWN);
    }
    if (o->election_ms < 3 * o->heartbeat_ms) {
        usage_error("--election %u must be at least three times --heartbeat %u", o->election_ms,
                    o->heartbeat_ms);
    }
}

/* " --name value", quoted for sh where it must be; nothing for NULL. */
static void replay_option(struct cv_text *t, const char *name, const char *value)
{
    if (value == NULL) {
        return;
    }
    const char *quote = strpbrk(value, " \t\n'\"\\$`&|;<>()*?[#~") != NULL ? "'" : "";
    cv_text_add(t, " --%s %s", name, quote);
    for (; *value != '\0'; value++) {
        cv_text_add(t, *value == '\'' ? "'\\'%c" : "%c", *value);
    }
    cv_text_add(t, "%s", quote);
}

/* The line that repeats this invocation, seed included. */
static void replay_line(struct cv_options *o)
{
    struct cv_text t = {0};
    cv_text_add(&t, "rguard-converge --fault %s", o->all_faults ? "all" : "");
    for (size_t i = 0; i < o->n_faults && !o->all_faults; i++) {
        cv_text_add(&t, "%s%s", i == 0 ? "" : ",", o->faults[i]->name);
    }
    replay_option(&t, "role", o->roles[0] && o->roles[1] ? "both" : cv_role_name(o->roles[1]));
    cv_text_add(&t, " --runs %u --nodes %u", o->runs, o->nodes);
    replay_option(&t, "engine", o->engines[CV_ARENA] || o->engines[CV_LMDB] ? o->engine : NULL);
    replay_option(&t, "node", o->node);
    cv_text_add(&t, " --election %u --heartbeat %u", o->election_ms, o->heartbeat_ms);
    replay_option(&t, "baseline", o->baseline_libraft ? "libraft" : "none");
    replay_option(&t, "handover", o->timeout_handover ? "timeout" : "gasp");
    cv_text_add(&t, " --seed 0x%" PRIx64, o->seed);
    replay_option(&t, "out", o->out);
    replay_option(&t, "key-file", o->key_file);
    snprintf(o->command, sizeof o->command, "%s%s", t.data, o->keep ? " --keep" : "");
    cv_text_free(&t);
}

/* ---- environment ----------------------------------------------------------------------------- */

static void on_signal(int signo)
{
    if (signo != SIGCHLD) {
        cv_interrupted = 1;
    }
}

/* SIGCHLD is taken only while the run sleeps, so that a death wakes it and nothing else. */
static void set_up_signals(void)
{
    struct sigaction sa = {.sa_handler = on_signal};
    sigaction(SIGINT, &sa, NULL);
    sigaction(SIGTERM, &sa, NULL);
    sigaction(SIGHUP, &sa, NULL);
    sigaction(SIGCHLD, &sa, NULL);
    signal(SIGPIPE, SIG_IGN);
    sigset_t child;
    sigemptyset(&child);
    sigaddset(&child, SIGCHLD);
    sigprocmask(SIG_BLOCK, &child, NULL);
    prctl(PR_SET_TIMERSLACK, 1000);
}

static int find_kv(struct cv_options *o, char *buf, size_t cap)
{
    const char *env = getenv("RGUARD_KV");
    if (env != NULL && env[0] != '\0') {
        snprintf(buf, cap, "%s", env);
    } else {
        ssize_t n = readlink("/proc/self/exe", buf, cap - 16);
        buf[n > 0 ? n : 0] = '\0';
        char *slash = strrchr(buf, '/');
        if (slash == NULL) {
            return -1;
        }
        snprintf(slash, 16, "/rguard-kv");
    }
    o->kv = realpath(buf, NULL);
    if (o->kv == NULL || access(o->kv, X_OK) != 0) {
        fprintf(stderr, "rguard-converge: %s: %s\n", buf, strerror(errno));
        return -1;
    }
    return 0;
}

static int make_dirs(const char *path)
{
    char buf[512];
    if ((size_t)snprintf(buf, sizeof buf, "%s", path) >= sizeof buf || path[0] == '\0') {
        return -ENAMETOOLONG;
    }
    for (char *p = buf + 1;; p++) {
        if (*p == '/' || *p == '\0') {
            char was = *p;
            *p = '\0';
            if (mkdir(buf, 0755) != 0 && errno != EEXIST) {
                return -errno;
            }
            *p = was;
            if (was == '\0') {
                return 0;
            }
        }
    }
}

/* ---- runs ------------------------------------------------------------------------------------ */

static void make_case(struct cv_report *r, const struct cv_fault *f, int role, bool own_lacks)
{
    const struct cv_options *o = r->options;
    for (int engine = 0; engine < CV_ENGINES; engine++) {
        if (o->engines[engine] && !(engine == CV_OWN && own_lacks)) {
            r->rows[r->n_rows++] = (struct cv_row){.engine = engine, .role = role, .fault = f};
        }
    }
    if (o->baseline_libraft && f->baseline) {
        r->rows[r->n_rows++] = (struct cv_row){.system = CV_LIBRAFT, .role = role, .fault = f};
    }
}

static int make_rows(struct cv_report *r)
{
    const struct cv_options *o = r->options;
    bool lacks[CV_MAX_FAULTS] = {false};
    int rv = o->node != NULL ? cv_interview(o, lacks) : 0;
    r->rows = cv_grow(NULL, o->n_faults * 2 * (CV_ENGINES + 2) * sizeof *r->rows);
    for (size_t f = 0; f < o->n_faults; f++) {
        for (int role = CV_LEADER; role <= CV_FOLLOWER; role++) {
            if (o->roles[role]) {
                make_case(r, o->faults[f], role, lacks[f]);
            }
        }
    }
    r->planned = r->n_rows * o->runs;
    return rv;
}

/* Those that an interruption left without any run. */
static void drop_empty_rows(struct cv_report *r)
{
    size_t n = 0;
    for (size_t i = 0; i < r->n_rows; i++) {
        if (r->rows[i].n_runs != 0) {
            r->rows[n++] = r->rows[i];
        }
    }
    r->n_rows = n;
}

static void say_plan(const struct cv_report *r)
{
    const struct cv_options *o = r->options;
    fprintf(stderr, "%zu runs, about 2 s each: ", r->planned);
    for (size_t i = 0; i < o->n_faults; i++) {
        fprintf(stderr, "%s%s", i == 0 ? "" : ", ", o->faults[i]->name);
    }
    fprintf(stderr, ", on raftguard%s\n", o->baseline_libraft ? " and on bare libraft" : "");
}

/* "[3/72] bare libraft, kill at the leader" */
static void say_which(const struct cv_row *row, unsigned done, size_t total)
{
    fprintf(stderr, "[%u/%zu] %s, %s at %s", done, total,
            row->system == CV_LIBRAFT ? "bare libraft" : cv_row_words(row), row->fault->name,
            row->role == CV_LEADER ? "the leader" : "a follower");
}

/* What is under way is for who sits before a terminal; the line of its result takes its place. */
static void say_start(const struct cv_row *row, unsigned done, size_t total)
{
    if (isatty(STDERR_FILENO)) {
        say_which(row, done, total);
        fputs(" ...\r", stderr);
    }
}

/* Why a run was not correct is told of each of raftguard's, and once of each baseline row. */
static void say_result(const struct cv_row *row, const struct cv_run *run, unsigned done,
                       size_t total)
{
    say_which(row, done, total);
    if (!run->fired) {
        fprintf(stderr, ": the fault did not hit what was meant; once more\n");
        return;
    }
    if (run->times.unnoticed) {
        fprintf(stderr, ": not noticed");
    } else if (isfinite(run->write_recovery_ms)) {
        fprintf(stderr, ": writes back after %.1f ms%s", run->write_recovery_ms,
                run->fast ? " by notice" : "");
    } else {
        fprintf(stderr, ": no recovery");
    }
    if (run->judgement.verdict == CV_CORRECT) {
        fprintf(stderr, ", correct\n");
        return;
    }
    fprintf(stderr, ", %s\n", cv_verdict_name(run->judgement.verdict));
    for (unsigned i = 0; i < run->judgement.n_reasons && cv_row_lists(row, row->n_runs - 1); i++) {
        fprintf(stderr, "        %s\n", run->judgement.reasons[i]);
    }
}

/* Runs @row once, again while the fault did not fire. */
static int run_row(const struct cv_report *r, struct cv_row *row, unsigned done, uint64_t seed)
{
    const struct cv_options *o = r->options;
    for (unsigned tries = 0; tries < MAX_REDONE; tries++) {
        struct cv_run run;
        struct cv_trial trial;
        say_start(row, done, r->planned);
        int rv = cv_run_once(o, row, done, cv_random(&seed), &run, &trial);
        if (rv == 0) {
            cv_row_add(row, &run, &trial);
            say_result(row, &run, done, r->planned);
        }
        cv_trial_free(&trial);
        if (rv != 0 || run.fired) {
            return rv;
        }
    }
    fprintf(stderr, "rguard-converge: %s: was not carried out in %u attempts\n", row->fault->name,
            MAX_REDONE);
    return -1;
}

static int run_all(struct cv_report *r)
{
    uint64_t rng = r->options->seed;
    size_t *order = cv_grow(NULL, r->n_rows * sizeof *order);
    int rv = 0;
    unsigned done = 0;
    for (unsigned round = 0; round < r->options->runs && rv == 0; round++) {
        for (size_t i = 0; i < r->n_rows; i++) {
            size_t k = (size_t)(cv_random(&rng) % (i + 1));
            order[i] = order[k];
            order[k] = i;
        }
        for (size_t i = 0; i < r->n_rows && rv == 0; i++) {
            rv = run_row(r, &r->rows[order[i]], ++done, cv_random(&rng));
        }
    }
    free(order);
    return rv;
}

/* What an interruption leaves. */
static void say_interrupted(const struct cv_report *r)
{
    size_t done = cv_runs_done(r);
    fprintf(stderr,
            "rguard-converge: interrupted: %zu of %zu runs were complete; the one under way was "
            "stopped, its nodes ended and its data removed%s%s\n",
            done, r->planned, done == 0 ? "; no report was written to " : "",
            done == 0 ? r->options->out : "");
}

static int write_files(const struct cv_report *r)
{
    static void (*const writers[])(const struct cv_report *, struct cv_text *) = {
        cv_report_json, cv_report_text, cv_report_html, cv_report_svg};
    static const char *const names[] = {"run.json", "report.txt", "report.html", "summary.svg"};
    for (size_t i = 0; i < sizeof names / sizeof *names; i++) {
        struct cv_text t = {0};
        char path[600];
        writers[i](r, &t);
        snprintf(path, sizeof path, "%s/%s", r->options->out, names[i]);
        int rv = cv_text_save(&t, path);
        if (rv == 0 && i == (r->options->json ? 0 : 1)) {
            fputs(t.data, stdout);
        }
        cv_text_free(&t);
        if (rv != 0) {
            fprintf(stderr, "rguard-converge: %s: %s\n", path, strerror(-rv));
            return rv;
        }
    }
    fflush(stdout);
    fprintf(stderr, "report: %s/report.html\n", r->options->out);
    return 0;
}

static int converge(struct cv_options *o)
{
    struct cv_machine machine = {0};
    struct cv_report report = {.options = o, .machine = &machine};
    int rv = make_dirs(o->out);
    if (rv == 0) {
        rv = cv_machine_measure(&machine, o->out);
    }
    if (rv != 0) {
        fprintf(stderr, "rguard-converge: %s: %s\n", o->out, strerror(-rv));
        return 1;
    }
    cv_commit(report.commit, sizeof report.commit);
    fprintf(stderr, "replay: %s\n", o->command);
    rv = make_rows(&report);
    if (rv == 0) {
        say_plan(&report);
        rv = run_all(&report);
    }
    int code = rv == 0 ? cv_exit_code(&report) : rv == CV_INTERRUPTED ? CV_INTERRUPTED : 1;
    if (code == CV_INTERRUPTED) {
        say_interrupted(&report);
    }
    /* What was measured is reported, whatever stopped the rest. */
    drop_empty_rows(&report);
    if (report.n_rows != 0 && write_files(&report) != 0) {
        code = rv == 0 ? 1 : code;
    }
    for (size_t i = 0; i < report.n_rows; i++) {
        cv_row_free(&report.rows[i]);
    }
    free(report.rows);
    cv_samples_free(&machine.fsync_us);
    cv_samples_free(&machine.rtt_us);
    return code;
}

int main(int argc, char **argv)
{
    struct cv_options o = {.roles = {true, false},
                           .runs = 12,
                           .nodes = 3,
                           .election_ms = 150,
                           .heartbeat_ms = 15,
                           .out = "build/converge"};
    char kv[600];
    parse_faults(&o, "all");
    if (getrandom(&o.seed, sizeof o.seed, 0) != (ssize_t)sizeof o.seed) {
        o.seed = (uint64_t)getpid();
    }
    o.seed &= 0xffffffffu; /* short enough to type */
    parse(&o, argc, argv);
    replay_line(&o);
    if (find_kv(&o, kv, sizeof kv) != 0) {
        return 1;
    }
    set_up_signals();
    int code = converge(&o);
    free((void *)(uintptr_t)o.kv);
    return code;
}
