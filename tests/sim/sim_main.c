/* SPDX-License-Identifier: Apache-2.0 */
/* This file is the command line of rguard-sim. It runs seeds in parallel and prints the summary. */
#include "sim.h"

#include <errno.h>
#include <getopt.h>
#include <limits.h>
#include <raftguard/guard.h>
#include <raftguard/version.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

#ifndef RGUARD_SIM_COMMIT
#define RGUARD_SIM_COMMIT "unknown"
#endif

#define MAX_JOBS       64
#define SHRINK_SECONDS 60
#define INTERRUPTED    130
#define MOST_EVENTS    20000000

struct options
{
    uint64_t seed, seeds;
    uint64_t events; /* A run fails if it takes more events. */
    unsigned nodes, jobs;
    unsigned shrink;  /* Shrinking may take this many seconds. */
    unsigned seconds; /* No seed is started after this many seconds; 0 means no limit. */
    const char *schedule, *save, *profile;
    struct schedule given; /* This schedule was read from the file of --schedule. */
    bool seeded;           /* --seed, --seeds or --seconds was given. */
    bool verbose, json, print, keep_going, twice, calm, as_shipped, default_path;
};

struct slot
{
    pid_t pid; /* The slot is free if this is 0. */
    uint64_t seed;
};

struct totals
{
    struct counters count;
    uint64_t seeds, events, failures;
    uint64_t traces;  /* This combines the digests of all runs, whatever their order. */
    uint64_t slowest; /* The longest liveness phase took this many ms. */
    enum outcome outcome;
    double seconds;
};

static void usage(FILE *to)
{
    fprintf(
        to,
        "usage: rguard-sim [--seeds N] [--seed S] [--nodes N] [--jobs J] [--keep-going] [--json]\n"
        "       rguard-sim --seed S [--verbose] [--print]\n"
        "       rguard-sim --schedule FILE [--seed S] [--seeds N] [--verbose]\n"
        "\n"
        "Runs clusters of real replicas on a simulated network, clock and disk, under faults.\n"
        "  --seed S        the first seed (default: 1)\n"
        "  --seeds N       how many from there on (default: 100, or 1 when --seed is given)\n"
        "  --seconds T     as many as T seconds allow\n"
        "  --events N      a run that takes more events fails (default: 20 million)\n"
        "  --nodes N       1 to 7 voters (default: the seed decides)\n"
        "  --jobs J        1 to 64 processes (default: one per processor)\n"
        "  --calm          no faults\n"
        "  --default-path  of the seeds, run only those with the options of rguard_main()\n"
        "  --profile P     schedules that aim at one kind of defect; --profile list names them\n"
        "  --twice         every seed twice: the same trace?\n"
        "  --schedule F    the steps in F instead of those that the seed would make, and the seed "
        "in F\n"
        "                  unless another one is asked for; - is stdin\n"
        "  --as-shipped    with --schedule: early_commits, whatever F says\n"
        "  --print         the schedule of a seed, and nothing else\n"
        "  --shrink T      look for a shorter schedule that fails in the same way, for T seconds\n"
        "                  (default: 60 when one seed is run, else 0: no); an interrupt ends it\n"
        "  --save F        write the schedule that fails to the file F\n"
        "  --refuse E      do without the excuse E; --refuse list names them all\n"
        "  --keep-going    name every seed that fails, and go on\n"
        "  --verbose       every event\n"
        "  --json          the summary as JSON\n"
        "exit codes: 0 everything held, 127 a crash, 128 no progress, 129 a safety property was\n"
        "violated, 130 interrupted before any of that, 1 it could not run, 64 bad usage\n");
}

/* ---- one run, in a process of its own -------------------------------------------------------- */

static int make_schedule(const struct options *o, uint64_t seed, struct schedule *s)
{
    if (o->profile != NULL) {
        return schedule_profile(s, o->profile, seed, o->nodes);
    }
    if (o->schedule == NULL) {
        schedule_general(s, seed, o->nodes, !o->calm);
        return 0;
    }
    *s = o->given;
    s->seed = o->seeded ? seed : s->seed;
    s->steps = NULL;
    s->n = s->capacity = 0;
    for (size_t i = 0; i < o->given.n; i++) {
        schedule_add(s, &o->given.steps[i]);
    }
    return 0;
}

/* Reads the schedule file. It is read only once, because it may be a pipe. */
static int read_schedule(struct options *o)
{
    char why[80];
    FILE *f = strcmp(o->schedule, "-") == 0 ? stdin : fopen(o->schedule, "re");
    if (f == NULL) {
        fprintf(stderr, "rguard-sim: %s: %s\n", o->schedule, strerror(errno));
        return -1;
    }
    int rc = schedule_read(&o->given, f, why, sizeof why);
    if (rc != 0) {
        fprintf(stderr, "rguard-sim: %s: %s\n", o->schedule, why);
    }
    if (f != stdin) {
        fclose(f);
    }
    if (rc == 0 && o->as_shipped) {
        o->given.has_late_commits = false;
    }
    return rc;
}

/* ---- results --------------------------------------------------------------------------------- */

static struct run_options run_options(const struct options *o, bool report)
{
    return (struct run_options){
        .most_events = o->events, .verbose = o->verbose && !report, .report = report};
}

/* Prints the command that repeats a failure, including any RGUARD_TEST_OFF switches. */
static void print_again(const struct options *o, const char *arguments)
{
    const char *off = getenv("RGUARD_TEST_OFF");
    printf("again: %s%s%srguard-sim %s%s", off != NULL ? "RGUARD_TEST_OFF=" : "",
           off != NULL ? off : "", off != NULL ? " " : "", arguments, excuse_refusals());
    if (o->events != MOST_EVENTS) {
        printf(" --events %llu", (unsigned long long)o->events);
    }
    printf("\n");
}

static void print_commands(const struct options *o, uint64_t seed)
{
    char text[4200], nodes[32] = "", profile[64] = "";
    if (o->nodes != 0) {
        snprintf(nodes, sizeof nodes, " --nodes %u", o->nodes);
    }
    if (o->profile != NULL) {
        snprintf(profile, sizeof profile, " --profile %s", o->profile);
    }
    const char *as_shipped = o->as_shipped ? " --as-shipped" : "";
    if (o->schedule != NULL && o->seeded) {
        snprintf(text, sizeof text, "--schedule %s%s --seed %llu", o->schedule, as_shipped,
                 (unsigned long long)seed);
    } else if (o->schedule != NULL) {
        snprintf(text, sizeof text, "--schedule %s%s", o->schedule, as_shipped);
    } else {
        snprintf(text, sizeof text, "--seed %llu%s%s%s", (unsigned long long)seed, nodes,
                 o->calm ? " --calm" : "", profile);
    }
    print_again(o, text);
}

static void print_failure(uint64_t seed, const struct result *r)
{
    printf("seed %llu: %s: %s%s\n", (unsigned long long)seed, outcome_name(r->outcome), r->why,
           r->count.default_path ? " (default path)" : "");
}

static void save(const struct options *o, const struct schedule *s)
{
    char text[4200];
    FILE *f = fopen(o->save, "we");
    if (f == NULL) {
        fprintf(stderr, "rguard-sim: %s: %s\n", o->save, strerror(errno));
        return;
    }
    schedule_print(s, f);
    if (fclose(f) == 0) {
        snprintf(text, sizeof text, "--schedule %s", o->save);
        print_again(o, text);
    }
}

/* Shrinks a failing schedule, and runs it again with a full report. One interrupt ends the
 * shrinking and a second one the run; the schedule is printed all the same. Returns false after an
 * interrupt. */
static bool explain(const struct options *o, uint64_t seed, const struct result *r,
                    struct result *shared)
{
    struct schedule s;
    struct run_options run = run_options(o, true);
    printf("\n");
    print_failure(seed, r);
    if (make_schedule(o, seed, &s) != 0) {
        return true;
    }
    bool on = o->shrink == 0 || schedule_shrink(&s, &run, r, o->shrink);
    on = (run_wait(run_launch(&s, &run, shared), shared) || !shared->interrupted) && on;
    printf("commit " RGUARD_SIM_COMMIT "\n");
    print_commands(o, seed);
    schedule_print(&s, stdout);
    if (o->save != NULL) {
        save(o, &s);
    }
    schedule_free(&s);
    return on;
}

static void add(struct totals *t, const struct result *r)
{
    const uint64_t *from = (const uint64_t *)&r->count;
    uint64_t *to = (uint64_t *)&t->count;
    for (size_t i = 0; i < sizeof r->count / sizeof *from; i++) {
        to[i] += from[i];
    }
    t->slowest = r->count.liveness_ms > t->slowest ? r->count.liveness_ms : t->slowest;
    t->seeds++;
    t->events += r->events;
    t->traces += sim_fork(r->digest, 1);
}

static void summary(const struct options *o, const struct totals *t)
{
    const struct counters *c = &t->count;
    double rate = t->seconds > 0 ? (double)t->seeds / t->seconds : 0;
    double speed = t->seconds > 0 ? (double)c->virtual_ms / 1000.0 / t->seconds : 0;
#define N(field) (unsigned long long)c->field
    if (o->json) {
        printf("{\"schema\":\"raftguard.sim/1\",\"commit\":\"" RGUARD_SIM_COMMIT
               "\",\"seeds\":%llu,\"failures\":%llu,\"outcome\":%d,\"seconds\":%.3f,"
               "\"seeds_per_second\":%.2f,\"simulated_over_wall\":%.2f,\"events\":%llu,\"traces\":"
               "\"%016llx\","
               "\"acknowledged\":%llu,\"reads\":%llu,\"unknown\":%llu,\"elections\":%llu,"
               "\"crashes\":%llu,\"deaths\":%llu,\"refused\":%llu,\"broken\":%llu,"
               "\"frames\":%llu,\"dropped\":%llu,\"flipped\":%llu,\"notices\":%llu,"
               "\"forged\":%llu,\"changes\":%llu,\"unavailable\":%llu,\"excused\":%llu",
               (unsigned long long)t->seeds, (unsigned long long)t->failures, (int)t->outcome,
               t->seconds, rate, speed, (unsigned long long)t->events,
               (unsigned long long)t->traces, N(acked), N(reads), N(unknown), N(elections),
               N(crashes), N(deaths), N(refused), N(broken), N(frames), N(dropped), N(flipped),
               N(handovers), N(forged), N(changes), N(unavailable), N(excused));
        printf(
            ",\"shared_restarts\":%llu,\"with_setup\":%llu,\"bounded\":%llu,\"waived\":{"
            "\"latent_fault\":%llu,\"no_majority\":%llu,\"no_handover\":%llu}",
            N(shared_restarts), N(drawn), N(bounded), N(waivers[WAIVER_LATENT_FAULT]),
            N(waivers[WAIVER_NO_MAJORITY]), N(waivers[WAIVER_NO_HANDOVER]));
        printf(",\"default_path\":%llu,\"excuses\":", N(default_path));
        excuse_report(c->excuses, true, stdout);
        printf("}\n");
        return;
    }
    printf(
        "%llu seeds, %llu failed, %.1f s: %.1f seeds/s, %.0f simulated seconds a second, "
        "%llu events\n",
        (unsigned long long)t->seeds, (unsigned long long)t->failures, t->seconds, rate, speed,
        (unsigned long long)t->events);
    printf(
        "%llu writes and %llu reads acknowledged, %llu unknown; %llu elections, %llu membership "
        "changes, %llu notices (%llu replayed)\n",
        N(acked), N(reads), N(unknown), N(elections), N(changes), N(handovers), N(forged));
    printf(
        "%llu crashes, %llu processes ended by themselves, %llu starts refused, %llu disks given "
        "up, %llu frames (%llu dropped, %llu damaged), %llu runs unavailable\n",
        N(crashes), N(deaths), N(refused), N(broken), N(frames), N(dropped), N(flipped),
        N(unavailable));
    printf(
        "%llu rewinds and %llu reloads in place, %llu snapshots sent; healed in %llu ms at most, "
        "%.0f "
        "on average\n",
        N(rewinds), N(reloads), N(installs), (unsigned long long)t->slowest,
        t->seeds > 0 ? (double)c->liveness_ms / (double)t->seeds : 0);
    printf("%llu entries tolerated, %llu rejected, %llu replicas filled by a peer\n", N(tolerated),
           N(rejected), N(fills));
    printf("%llu processes ended by a bug that all members share\n", N(shared_restarts));
    printf(
        "%llu of %llu seeds with a setup held their calls to a bound; it was waived in %llu for a "
        "latent "
        "fault, in %llu for want of a majority, in %llu for want of a handover\n",
        N(bounded), N(drawn), N(waivers[WAIVER_LATENT_FAULT]), N(waivers[WAIVER_NO_MAJORITY]),
        N(waivers[WAIVER_NO_HANDOVER]));
    printf("%llu seeds ran the default path\n", N(default_path));
    printf("%llu seeds used an excuse\n", N(excused));
    excuse_report(c->excuses, false, stdout);
    printf("traces %016llx\n", (unsigned long long)t->traces);
#undef N
}

static void progress(const struct totals *t, const struct options *o, bool last)
{
    static struct timespec before;
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    if (isatty(STDERR_FILENO) != 0 && (last || now.tv_sec != before.tv_sec)) {
        before = now;
        fprintf(stderr, "\r%llu", (unsigned long long)t->seeds);
        if (o->seeds != UINT64_MAX) {
            fprintf(stderr, "/%llu", (unsigned long long)o->seeds);
        }
        fprintf(stderr, " seeds, %llu failed%s", (unsigned long long)t->failures, last ? "\n" : "");
    }
}

/* ---- many runs ------------------------------------------------------------------------------- */

struct pool
{
    const struct options *o;
    struct result *shared; /* There is one result for each job, and one for repeated runs. */
    struct slot slots[MAX_JOBS];
    struct timespec began;
    struct totals total;
    uint64_t next;
    bool interrupted;
};

/* Returns true if a seed is left to run. With --default-path it passes over the others. */
static bool has_next(struct pool *p)
{
    for (; p->o->default_path && p->next < p->o->seeds; p->next++) {
        struct schedule s;
        schedule_general(&s, p->o->seed + p->next, p->o->nodes, !p->o->calm);
        const bool is_default = options_are_default(&s);
        schedule_free(&s);
        if (is_default) {
            return true;
        }
    }
    return p->next < p->o->seeds;
}

static void begin(struct pool *p, unsigned i)
{
    struct schedule s;
    if (make_schedule(p->o, p->o->seed + p->next++, &s) != 0) {
        exit(1);
    }
    p->slots[i].seed = s.seed;
    const struct run_options run = run_options(p->o, false);
    p->slots[i].pid = run_launch(&s, &run, &p->shared[i]);
    if (p->slots[i].pid < 0) {
        fprintf(stderr, "rguard-sim: fork: %s\n", strerror(errno));
        exit(1);
    }
    schedule_free(&s);
}

/* With --twice, runs the seed again and fails it if the trace differs. */
static void compare(struct pool *p, unsigned i)
{
    struct schedule s;
    struct result *again = &p->shared[MAX_JOBS], *r = &p->shared[i];
    const struct run_options run = run_options(p->o, false);
    if (!p->o->twice || r->outcome != RUN_OK || make_schedule(p->o, p->slots[i].seed, &s) != 0) {
        return;
    }
    bool ran = run_wait(run_launch(&s, &run, again), again);
    schedule_free(&s);
    p->interrupted = p->interrupted || again->interrupted;
    if (ran && again->digest != r->digest) {
        r->outcome = RUN_CRASH;
        snprintf(r->why, sizeof r->why, "two runs differ: trace %016llx, then %016llx",
                 (unsigned long long)r->digest, (unsigned long long)again->digest);
    }
}

static void finish(struct pool *p, unsigned i, int status)
{
    struct result *r = &p->shared[i];
    struct slot *slot = &p->slots[i];
    run_judge(r, status);
    slot->pid = 0;
    compare(p, i);
    add(&p->total, r);
    if (r->outcome == RUN_OK) {
        return;
    }
    p->total.failures++;
    p->total.outcome = r->outcome > p->total.outcome ? r->outcome : p->total.outcome;
    if (p->o->keep_going) {
        print_failure(slot->seed, r);
        return;
    }
    struct result copy = *r;
    if (p->total.failures == 1) {
        p->interrupted = !explain(p->o, slot->seed, &copy, &p->shared[MAX_JOBS]);
    }
    p->next = p->o->seeds; /* Start no more seeds. */
}

static bool over(const struct pool *p)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return p->o->seconds != 0 && now.tv_sec - p->began.tv_sec >= (time_t)p->o->seconds;
}

static void end_all(struct pool *p)
{
    for (unsigned i = 0; i < p->o->jobs; i++) {
        if (p->slots[i].pid > 0) {
            run_kill(p->slots[i].pid);
        }
    }
}

static void run_all(struct pool *p)
{
    clock_gettime(CLOCK_MONOTONIC, &p->began);
    unsigned running = 0;
    for (;;) {
        for (unsigned i = 0; i < p->o->jobs && has_next(p); i++) {
            if (p->slots[i].pid == 0) {
                begin(p, i);
                running++;
            }
        }
        if (running == 0) {
            return;
        }
        int status;
        pid_t pid = run_ended(-1, &status);
        p->interrupted = p->interrupted || pid == 0;
        if (over(p)) {
            p->next = p->o->seeds;
        }
        for (unsigned i = 0; i < p->o->jobs; i++) {
            if (pid > 0 && p->slots[i].pid == pid) {
                finish(p, i, status);
                running--;
            }
        }
        progress(&p->total, p->o, p->interrupted || (running == 0 && p->next >= p->o->seeds));
        if (p->interrupted) {
            fprintf(stderr, "rguard-sim: interrupted\n");
            end_all(p);
            return;
        }
    }
}

static int run_one(const struct options *o, struct pool *p)
{
    struct schedule s;
    const struct run_options run = run_options(o, false);
    struct result *r = &p->shared[0];
    if (make_schedule(o, o->seed, &s) != 0) {
        return 1;
    }
    if (o->print) {
        schedule_print(&s, stdout);
        schedule_free(&s);
        return 0;
    }
    uint64_t seed = s.seed;
    bool ran = run_wait(run_launch(&s, &run, r), r);
    schedule_free(&s);
    if (!ran) {
        return r->interrupted ? INTERRUPTED : 1;
    }
    add(&p->total, r);
    if (r->outcome != RUN_OK) {
        struct result copy = *r;
        p->total.failures++;
        p->total.outcome = r->outcome;
        (void)explain(o, seed, &copy, &p->shared[MAX_JOBS]);
    }
    printf("trace %016llx\n", (unsigned long long)r->digest);
    return 0;
}

/* ---- command line ---------------------------------------------------------------------------- */

static bool number(const char *text, uint64_t *out)
{
    char *end;
    errno = 0;
    *out = strtoull(text, &end, 0);
    return errno == 0 && *text != '\0' && *text != '-' && *end == '\0';
}

static bool numeric(struct options *o, int option, uint64_t n)
{
    switch (option) {
        case 's':
            o->seed = n;
            o->seeded = true;
            return true;
        case 'S':
            o->seeds = n;
            o->seeded = true;
            return n > 0;
        case 'T':
            o->seconds = n < UINT_MAX ? (unsigned)n : UINT_MAX;
            o->seeded = true;
            return n > 0;
        case 'e':
            o->events = n;
            return n > 0;
        case 'k':
            o->shrink = (unsigned)n;
            return n < UINT_MAX;
        case 'n':
            o->nodes = (unsigned)n;
            return n >= 1 && n <= MAX_FOUNDERS;
        default:
            o->jobs = (unsigned)n;
            return n >= 1 && n <= MAX_JOBS;
    }
}

static void flag(struct options *o, int option)
{
    switch (option) {
        case 'v':
            o->verbose = true;
            break;
        case 'J':
            o->json = true;
            break;
        case 'p':
            o->print = true;
            break;
        case 'g':
            o->keep_going = true;
            break;
        case 'd':
            o->default_path = true;
            break;
        case 'a':
            o->as_shipped = true;
            break;
        case 't':
            o->twice = true;
            break;
        default:
            o->calm = true;
    }
}

static void refuse(const char *name)
{
    const bool list = strcmp(name, "list") == 0;
    if (!excuse_refuse(name)) {
        excuse_list(list ? stdout : stderr);
        exit(list ? 0 : 64);
    }
}

static bool parse(int argc, char **argv, struct options *o)
{
    static const struct option longs[] = {
        {"seeds", 1, NULL, 'S'},  {"seed", 1, NULL, 's'},       {"nodes", 1, NULL, 'n'},
        {"jobs", 1, NULL, 'j'},   {"schedule", 1, NULL, 'F'},   {"verbose", 0, NULL, 'v'},
        {"json", 0, NULL, 'J'},   {"print", 0, NULL, 'p'},      {"keep-going", 0, NULL, 'g'},
        {"twice", 0, NULL, 't'},  {"shrink", 1, NULL, 'k'},     {"seconds", 1, NULL, 'T'},
        {"save", 1, NULL, 'o'},   {"calm", 0, NULL, 'c'},       {"profile", 1, NULL, 'P'},
        {"help", 0, NULL, 'h'},   {"version", 0, NULL, 'V'},    {"refuse", 1, NULL, 'R'},
        {"events", 1, NULL, 'e'}, {"as-shipped", 0, NULL, 'a'}, {"default-path", 0, NULL, 'd'},
        {NULL, 0, NULL, 0}};
    int option;
    uint64_t n = 0;
    while ((option = getopt_long(argc, argv, "h", longs, NULL)) != -1) {
        switch (option) {
            case 'h':
                usage(stdout);
                exit(0);
            case 'V':
                printf("rguard-sim %s (" RGUARD_SIM_COMMIT ")\n", rguard_version());
                exit(0);
            case 'F':
                o->schedule = optarg;
                break;
            case 'o':
                o->save = optarg;
                break;
            case 'P':
                o->profile = optarg;
                break;
            case 'R':
                refuse(optarg);
                break;
            case '?':
                return false;
            default:
                if (optarg == NULL) {
                    flag(o, option);
                } else if (!number(optarg, &n) || !numeric(o, option, n)) {
                    return false;
                }
        }
    }
    return optind == argc;
}

/* Returns how many seeds are run if --seeds does not say. */
static uint64_t usual_seeds(const struct options *o)
{
    return o->seconds != 0 ? UINT64_MAX : o->seeded || o->schedule != NULL || o->print ? 1 : 100;
}

static unsigned nodes_of_profile(const struct options *o)
{
    struct schedule s = {0};
    (void)schedule_profile(&s, o->profile, o->seed, o->nodes);
    const unsigned nodes = s.nodes;
    schedule_free(&s);
    return nodes;
}

/* Returns why a flag in @o would have no effect beside the others, or NULL. */
static const char *contradiction(const struct options *o)
{
    const bool shrinks = o->shrink != 0 && o->shrink != UINT_MAX;
    const bool runs = o->verbose || o->json || o->twice || o->keep_going || shrinks ||
                      o->save != NULL || excuse_refusals()[0] != '\0';
    if (o->schedule != NULL && (o->profile != NULL || o->nodes != 0 || o->calm)) {
        return "--schedule gives the nodes and the faults, so it goes without --profile, --nodes "
               "and --calm";
    }
    if (o->as_shipped && o->schedule == NULL) {
        return "--as-shipped changes a given schedule, so it needs --schedule";
    }
    if (o->default_path && (o->schedule != NULL || o->profile != NULL || o->seeds == 1)) {
        return "--default-path picks among several seeds, so it goes without --schedule and "
               "--profile";
    }
    if (o->default_path && o->nodes != 0 && o->nodes != 3 && o->nodes != 5) {
        return "the default path has 3 or 5 voters";
    }
    if (o->profile != NULL && o->calm) {
        return "a profile has faults, so it goes without --calm";
    }
    if (o->profile != NULL && (o->nodes == 1 || o->nodes == 2)) {
        return "a profile needs at least 3 voters";
    }
    if (o->profile != NULL && o->nodes != 0 && nodes_of_profile(o) != o->nodes) {
        return "this profile has a fixed number of nodes, so it goes without --nodes";
    }
    if (o->print && (o->seeds != 1 || runs)) {
        return "--print shows the schedule of one seed, and takes no flag for a run";
    }
    if (o->verbose && (o->seeds != 1 || o->twice || o->keep_going)) {
        return "--verbose shows one run of one seed, so it goes without --seeds, --seconds, "
               "--twice and --keep-going";
    }
    if (o->keep_going && (shrinks || o->save != NULL)) {
        return "--keep-going only names the seeds that fail, so it goes without --shrink and "
               "--save";
    }
    return NULL;
}

/* Does the once-per-process initialization before the first fork, so that no run repeats it. */
static int warm_up(void)
{
    struct rguard_guard_options guard = {.size = sizeof guard};
    struct kv_engine *engine;
    int rv = rguard_guard_init(&guard);
    if (rv == 0) {
        rv = kv_engine_open(NULL, &engine);
    }
    if (rv == 0) {
        kv_engine_close(engine);
    }
    return rv;
}

#ifdef SIM_ASAN
/* Turns leak detection off, because the memory of dead nodes is leaked on purpose. */
const char *__asan_default_options(void) __attribute__((visibility("default")));
const char *__asan_default_options(void)
{
    return "detect_leaks=0";
}
#endif

int main(int argc, char **argv)
{
    long processors = sysconf(_SC_NPROCESSORS_ONLN);
    struct options o = {
        .seed = 1,
        .events = MOST_EVENTS,
        .shrink = UINT_MAX,
        .jobs = processors > 0 && processors <= MAX_JOBS ? (unsigned)processors : 1};
    struct timespec start, end;
    if (!parse(argc, argv, &o)) {
        usage(stderr);
        return 64;
    }
    struct schedule none = {0};
    if (o.profile != NULL && schedule_profile(&none, o.profile, 1, 0) != 0) {
        profile_list(strcmp(o.profile, "list") == 0 ? stdout : stderr);
        return strcmp(o.profile, "list") == 0 ? 0 : 64;
    }
    schedule_free(&none);
    o.seeds = o.seeds != 0 ? o.seeds : usual_seeds(&o);
    if (contradiction(&o) != NULL) {
        fprintf(stderr, "rguard-sim: %s\n", contradiction(&o));
        return 64;
    }
    if (o.schedule != NULL && read_schedule(&o) != 0) {
        return 1;
    }
    if (o.shrink == UINT_MAX) {
        o.shrink = o.seeds == 1 ? SHRINK_SECONDS : 0;
    }
    struct pool p = {.o = &o};
    p.shared = run_results(MAX_JOBS + 1);
    int rv = warm_up();
    if (p.shared == NULL || rv != 0) {
        fprintf(stderr, "rguard-sim: %s\n", rv != 0 ? rguard_strerror(rv) : strerror(errno));
        return 1;
    }
    clock_gettime(CLOCK_MONOTONIC, &start);
    if (o.seeds == 1 && !o.twice && !o.keep_going) {
        rv = run_one(&o, &p);
    } else {
        run_all(&p);
    }
    clock_gettime(CLOCK_MONOTONIC, &end);
    if (rv != 0 || o.print) {
        return rv;
    }
    p.total.seconds =
        (double)(end.tv_sec - start.tv_sec) + (double)(end.tv_nsec - start.tv_nsec) / 1e9;
    summary(&o, &p.total);
    return p.interrupted && p.total.outcome == RUN_OK ? INTERRUPTED : (int)p.total.outcome;
}
