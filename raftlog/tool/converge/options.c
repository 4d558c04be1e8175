/* SPDX-License-Identifier: Apache-2.0 */
/* Parses the command line, and builds the command that repeats the invocation. */
#include <errno.h>
#include <getopt.h>
#include <inttypes.h>
#include <limits.h>
#include <raftguard/version.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>
#include <unistd.h>

#include "converge.h"
#include "guard/support/words.h"
#include "load.h"
#include "raftlog/tool/converge/usage.h"

#define MAX_STATE_MIB 1000u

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

static const char help[] =
    "usage: rguard-converge [options]\n"
    "Runs real clusters, injects faults, times convergence and judges it.\n\n"
    "  --fault NAME[,NAME...]|all  what to inject (--list); default all\n"
    "  --role leader|follower|both where; default leader\n"
    "  --runs N                    runs of each row, default 12\n"
    "  --strikes N                 runs on one cluster while it heals; default 1, in a soak 100\n"
    "  --resume                    keep a journal in --out, and go on from the runs that it has\n"
    "  --soak 90s|30m|2h           random faults for so long instead of --runs; writes "
    "history.edn\n"
    "  --nodes N                   3 to 7, default 3\n"
    "  --engine NAME[,NAME...]     sqlite (examples/sqlite), or arena, lmdb or both (rguard-kv);\n"
    "                              default arena, with --node none\n"
    "  --node CMD                  your own program, see docs/testing/measuring-recovery.md\n"
    "  --state SIZE                fill each cluster with so much state first, such as 1GB or\n"
    "                              64MiB; for --engine sqlite and --node, without etcd\n"
    "  --rate N                    writes a second for each node; default 1000, or with --node\n"
    "                              at most half of what its engine is measured to carry\n"
    "  --defaults                  give SQLite only the options of rguard_main(), and so timeouts\n"
    "                              of 1000 and 100; a row that needs another names it\n"
    "  --election MS               election timeout, default 150, or more for a slow engine; a\n"
    "                              service keeps its own\n"
    "  --heartbeat MS              default 15, with the same exceptions\n"
    "  --seed S                    decides keys, jitter, victims and order; default random\n"
    "  --baseline none|libraft|etcd|all  interleaved: SQLite or the arena engine on libraft\n"
    "                              without raftguard; Debian's etcd-server\n"
    "  --handover gasp|timeout     timeout: a failing leader tells nobody\n"
    "  --key-file F                TLS among raftguard's nodes (rguard-kv keygen F)\n"
    "  --out DIR                   report.html, report.txt, run.json, summary.svg, table.md,\n"
    "                              outage.svg, junit.xml; default build/converge\n"
    "  --keep                      keep the data of every run, not only of failed ones\n"
    "  --json                      print run.json instead of the table\n"
    "  --list                      print the faults (with --json as JSON) and stop\n"
    "  -h, --help, --version\n\n"
    "Progress and a summary go to standard error. The table of report.txt goes to standard\n"
    "output, unless that is a terminal.\n"
    "rguard-kv is taken from RGUARD_KV or from the directory of this program, and\n"
    "example-sqlite from the directory of rguard-kv.\n"
    "exit: 0 every raftguard run as required, 3 a process died that should not, 4 no convergence\n"
    "in time, 5 unsafe, 64 usage, 1 could not run, 130 interrupted: nodes stopped, the report has\n"
    "the runs that were complete\n";

static void list_faults(FILE *to)
{
    for (const struct cv_fault *f = cv_faults; f->name != NULL; f++) {
        fprintf(to, "%-23s %-16s %s\n", f->name,
                cv_hits_all(f)   ? "every node"
                : f->leader_only ? "leader"
                                 : "leader, follower",
                f->description);
    }
}

static void list_json(FILE *to)
{
    json_object *faults = json_array();
    for (const struct cv_fault *f = cv_faults; f->name != NULL; f++) {
        json_object *roles = json_array();
        for (int role = CV_LEADER; role <= (f->leader_only ? CV_LEADER : CV_FOLLOWER); role++) {
            json_append(roles, json_text(cv_role_name(role)));
        }
        json_append(faults, JSON_OBJECT({"name", json_text(f->name)}, {"roles", roles},
                                        {"description", json_text(f->description)}));
    }
    json_print(to, JSON_OBJECT({"faults", faults}), JSON_INDENTED);
}

/* Takes the next item of *@list, even an empty one, and sets *@list to NULL after the last. */
static struct rguard__word take_item(const char **list)
{
    const char *comma = strchr(*list, ',');
    const struct rguard__word item = rguard__trimmed(*list, strcspn(*list, ","));
    *list = comma != NULL ? comma + 1 : NULL;
    return item;
}

static void parse_faults(struct cv_options *o, const char *text)
{
    o->n_faults = 0;
    o->all_faults = rguard__choice(text, "all") == 0;
    if (o->all_faults) {
        for (const struct cv_fault *f = cv_faults; f->name != NULL; f++) {
            o->faults[o->n_faults++] = f;
        }
        return;
    }
    while (text != NULL) {
        const struct rguard__word name = take_item(&text);
        const struct cv_fault *f = cv_fault_find(name.text, name.len);
        if (f == NULL || o->n_faults == sizeof o->faults / sizeof *o->faults) {
            fprintf(stderr, "rguard-converge: --fault: '%.*s' is no fault; known:\n", (int)name.len,
                    name.text);
            list_faults(stderr);
            exit(EX_USAGE);
        }
        for (size_t i = 0; i < o->n_faults; i++) {
            if (o->faults[i] == f) {
                usage_error("--fault: '%s' is named twice", f->name);
            }
        }
        o->faults[o->n_faults++] = f;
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

/* Returns the position of @word among @choices, or ends the program. */
static int one_of(const char *option, struct rguard__word word, const char *choices)
{
    const int position = rguard__word_choice(word, choices);
    if (position < 0) {
        usage_error("--%s: '%.*s' is none of %s", option, (int)word.len, word.text, choices);
    }
    return position;
}

static void parse_role(struct cv_options *o, const char *text)
{
    const int role = one_of("role", rguard__word(text), "leader, follower, both");
    o->roles[CV_LEADER] = role != 1;
    o->roles[CV_FOLLOWER] = role != 0;
}

static void parse_baseline(struct cv_options *o, const char *text)
{
    const int bits = one_of("baseline", rguard__word(text), "none, libraft, etcd, all");
    o->baseline_libraft = (bits & 1) != 0;
    o->baseline_etcd = (bits & 2) != 0;
}

static unsigned parse_duration(const char *text)
{
    char *unit;
    unsigned long n = strtoul(text, &unit, 10);
    if (n == 0 || n > 100000 || strlen(unit) != 1 || strchr("smhSMH", *unit) == NULL) {
        usage_error("--soak: '%s' is no duration such as 90s, 30m or 2h", text);
    }
    return (unsigned)n * (strchr("hH", *unit) != NULL   ? 3600
                          : strchr("mM", *unit) != NULL ? 60
                                                        : 1);
}

static void parse_state(struct cv_options *o, const char *text)
{
    static const uint64_t units[] = {1000, 1000000, 1000000000, 1 << 10, 1 << 20, 1 << 30};
    const struct rguard__word digits = {text, strspn(text, "0123456789")};
    const int unit = rguard__choice(text + digits.len, "kB, MB, GB, KiB, MiB, GiB, k, M, G");
    uint64_t n = 0;
    if (unit < 0 || !rguard__word_number(digits, UINT32_MAX, &n) || n == 0) {
        usage_error("--state: '%s' is no size such as 1GB, 500MB or 64MiB", text);
    }
    o->state = text;
    o->state_bytes = n * units[unit % 6];
    if (o->state_bytes > MAX_STATE_MIB << 20) {
        usage_error("--state: '%s' is more than %uMiB; SQLite holds 1 GiB, and the runs write too",
                    text, MAX_STATE_MIB);
    }
}

/* Makes the path absolute, because the nodes run in another directory. */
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
    o->engines[CV_ARENA] = o->engines[CV_LMDB] = o->engines[CV_SQLITE] = false;
    o->engine = text;
    while (text != NULL) {
        const int engine = one_of("engine", take_item(&text), "sqlite, arena, lmdb, both");
        o->engines[CV_SQLITE] |= engine == 0;
        o->engines[CV_ARENA] |= engine == 1 || engine == 3;
        o->engines[CV_LMDB] |= engine == 2 || engine == 3;
    }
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
        case 'S':
            o->strikes = (unsigned)parse_number("strikes", arg, 10, 1, 1000);
            break;
        case 'R':
            o->resume = true;
            break;
        case 'D':
            o->soak_s = parse_duration(arg);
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
        case 'z':
            parse_state(o, arg);
            break;
        case 'd':
            o->defaults = true;
            break;
        case 'w':
            o->rate = (unsigned)parse_number("rate", arg, 10, 1, 100000);
            o->is_rate_given = true;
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
            o->timeout_handover = one_of("handover", rguard__word(arg), "gasp, timeout") == 1;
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
                                             {"strikes", required_argument, NULL, LONG('S')},
                                             {"resume", no_argument, NULL, LONG('R')},
                                             {"soak", required_argument, NULL, LONG('D')},
                                             {"nodes", required_argument, NULL, LONG('N')},
                                             {"engine", required_argument, NULL, LONG('e')},
                                             {"node", required_argument, NULL, LONG('c')},
                                             {"state", required_argument, NULL, LONG('z')},
                                             {"rate", required_argument, NULL, LONG('w')},
                                             {"defaults", no_argument, NULL, LONG('d')},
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
}

/* Checks that etcd can run. If it cannot, "--baseline all" goes on without it, and "--baseline
 * etcd" is bad usage. */
static void check_etcd(struct cv_options *o)
{
    const char *missing = access(CV_ETCD_PATH, X_OK) != 0 ? "the package etcd-server"
                          : o->election_ms < 5 * o->heartbeat_ms
                              ? "an election timeout of five heartbeats"
                              : NULL;
    if (!o->baseline_etcd || missing == NULL) {
        return;
    }
    if (!o->baseline_libraft) {
        usage_error("--baseline: etcd needs %s", missing);
    }
    fprintf(stderr, "rguard-converge: no rows of etcd: it needs %s\n", missing);
    o->baseline_etcd = false;
}

/* Checks that every row can have the state of --state, and the options of --defaults. */
static void check_state(const struct cv_options *o)
{
    for (int engine = CV_ARENA; engine <= CV_OWN && (o->state != NULL || o->defaults); engine++) {
        if (o->engines[engine] && (o->defaults || engine != CV_OWN)) {
            usage_error(o->state != NULL && engine != CV_OWN
                            ? "--state: only --engine sqlite and --node can be filled, and not %s"
                            : "--defaults: only --engine sqlite takes them, and not %s",
                        engine == CV_OWN ? "a program of --node" : cv_engine_name(engine));
        }
    }
    if (o->state != NULL && o->node != NULL && o->baseline_libraft) {
        usage_error("--state: the baseline of --node is rguard-kv, which cannot be filled");
    }
    if (o->state != NULL && o->baseline_etcd) {
        usage_error("--state: etcd cannot be filled; choose --baseline libraft");
    }
}

/* Checks the options against each other, and fills in defaults that depend on other options. */
static void resolve(struct cv_options *o)
{
    if (o->soak_s != 0 && o->defaults) {
        usage_error("--soak mixes the options of many faults, and so does not go with --defaults");
    }
    if (o->soak_s != 0 && (o->resume || o->baseline_libraft || o->baseline_etcd)) {
        usage_error("--soak goes with neither --resume nor --baseline");
    }
    for (size_t i = 0; i < o->n_faults && !o->all_faults; i++) {
        if (o->faults[i]->leader_only && !o->roles[CV_LEADER]) {
            usage_error("--fault: '%s' strikes %s", o->faults[i]->name,
                        cv_hits_all(o->faults[i]) ? "a leader first" : "only a leader");
        }
        if ((o->faults[i]->repeat != CV_ONCE || o->faults[i]->alone) && o->soak_s != 0) {
            usage_error("--fault: '%s' needs a new cluster, and is no part of a soak",
                        o->faults[i]->name);
        }
    }
    o->timeouts =
        o->election_ms != 0 || o->heartbeat_ms != 0 ? CV_TIMEOUTS_GIVEN : CV_TIMEOUTS_CHOSEN;
    if (o->election_ms == 0) {
        o->election_ms = o->defaults ? CV_DEFAULT_ELECTION_MS : 150;
    }
    if (o->heartbeat_ms == 0) {
        o->heartbeat_ms = o->defaults ? CV_DEFAULT_HEARTBEAT_MS : 15;
    }
    if (o->strikes == 0) {
        o->strikes = o->soak_s != 0 ? 100 : 1;
    }
    if (o->engine == NULL) {
        o->engines[CV_ARENA] = o->node == NULL;
        o->engine = cv_engine_name(o->node == NULL ? CV_ARENA : CV_OWN);
    }
    check_state(o);
    check_etcd(o);
    if (o->election_ms < 3 * o->heartbeat_ms) {
        usage_error("--election %u must be at least three times --heartbeat %u", o->election_ms,
                    o->heartbeat_ms);
    }
}

/* Appends " --name value", quoted for sh if needed. Appends nothing if @value is NULL. */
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

void cv_options_replay(struct cv_options *o)
{
    static const char *const baselines[] = {"none", "libraft", "etcd", "all"};
    struct cv_text t = {0};
    cv_text_add(&t, "rguard-converge --fault %s", o->all_faults ? "all" : "");
    for (size_t i = 0; i < o->n_faults && !o->all_faults; i++) {
        cv_text_add(&t, "%s%s", i == 0 ? "" : ",", o->faults[i]->name);
    }
    replay_option(&t, "role", o->roles[0] && o->roles[1] ? "both" : cv_role_name(o->roles[1]));
    cv_text_add(&t, o->soak_s != 0 ? " --soak %us" : " --runs %u",
                o->soak_s != 0 ? o->soak_s : o->runs);
    cv_text_add(&t, "%s --strikes %u --nodes %u", o->resume ? " --resume" : "", o->strikes,
                o->nodes);
    replay_option(&t, "engine", strcmp(o->engine, "own") != 0 ? o->engine : NULL);
    replay_option(&t, "node", o->node);
    replay_option(&t, "state", o->state);
    if (o->is_rate_given || o->rate != CV_RATE_PER_NODE) {
        cv_text_add(&t, " --rate %u", o->rate);
    }
    if (o->timeouts != CV_TIMEOUTS_SHIPPED) {
        cv_text_add(&t, "%s --election %u --heartbeat %u", o->defaults ? " --defaults" : "",
                    o->election_ms, o->heartbeat_ms);
    }
    replay_option(&t, "baseline", baselines[o->baseline_libraft + 2 * o->baseline_etcd]);
    replay_option(&t, "handover", o->timeout_handover ? "timeout" : "gasp");
    cv_text_add(&t, " --seed 0x%" PRIx64, o->seed);
    replay_option(&t, "out", o->out);
    replay_option(&t, "key-file", o->key_file);
    snprintf(o->command, sizeof o->command, "%s%s", t.data, o->keep ? " --keep" : "");
    cv_text_free(&t);
}

void cv_options_parse(struct cv_options *o, int argc, char **argv)
{
    *o = (struct cv_options){.roles = {true, false},
                             .runs = 12,
                             .nodes = 3,
                             .rate = CV_RATE_PER_NODE,
                             .out = "build/converge"};
    parse_faults(o, "all");
    if (getrandom(&o->seed, sizeof o->seed, 0) != (ssize_t)sizeof o->seed) {
        o->seed = (uint64_t)getpid();
    }
    /* A seed of 32 bits is short enough to type. */
    o->seed &= 0xffffffffu;
    parse(o, argc, argv);
    resolve(o);
    cv_options_replay(o);
}
