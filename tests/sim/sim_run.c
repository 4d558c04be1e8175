/* SPDX-License-Identifier: Apache-2.0 */
/* Each run has its own process. A crash or an endless loop is then the verdict on one schedule, and
 * no state leaks into the next run. No verdict depends on how busy the machine is: a run is limited in
 * events, and one event in processor time and in sleep.
 *
 * From the first run on, SIGINT and SIGTERM only end this program's waiting: it kills the runs and
 * prints what it knows. The signals are blocked and taken by sigwaitinfo(), so none is lost between
 * a check and a wait. A run does not see them, and is killed when this program ends for any
 * reason. */
#include "sim.h"

#include <malloc.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <unistd.h>

#ifdef SIM_COVERAGE
void __gcov_dump(void); /* It writes the counts of lines, which _exit() does not. */
#endif

#define STRIP_LINES 120
#define HUGE_PAGE   ((uintptr_t)2 << 20)
#define HEAP_BYTES  (32u << 20)

/* One event hangs if it takes so many processor seconds, or sleeps through so many alarms. */
#define HANG_SECONDS 10
#define HANG_ALARMS  60

static const struct world *watched;

struct result *run_results(size_t n)
{
    void *p = mmap(NULL, n * sizeof(struct result), PROT_READ | PROT_WRITE,
                   MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    return p == MAP_FAILED ? NULL : p;
}

/* Limits the address space, so that a runaway run cannot exhaust the machine's memory. */
static void limit_memory(void)
{
#ifndef SIM_ASAN
    const struct rlimit limit = {UINT64_C(4) << 30, UINT64_C(4) << 30};
    (void)setrlimit(RLIMIT_AS, &limit);
#endif
}

/* Makes the heap one region of huge pages that is never trimmed. A run reuses freed memory at once
 * and touches most of it, so this saves a quarter of the time. */
static void keep_memory(void)
{
    (void)mallopt(M_TRIM_THRESHOLD, 1 << 30);
    (void)mallopt(M_MMAP_MAX, 0);
    (void)mallopt(M_TOP_PAD, HEAP_BYTES);
    void *volatile all = malloc(HEAP_BYTES); /* The allocation makes the heap grow now. */
    uintptr_t from = ((uintptr_t)all + HUGE_PAGE) & ~(HUGE_PAGE - 1);
    (void)madvise((void *)from, HEAP_BYTES, MADV_HUGEPAGE);
    free(all);
}

/* Drops all variables but RGUARD_*, because each RGUARD_TEST_OFF() searches the environment. A run
 * must not depend on RGUARD_FOUNDING either. */
static void shorten_environment(void)
{
    char **kept = environ;
    for (char **v = environ; *v != NULL; v++) {
        if (strncmp(*v, "RGUARD_", 7) == 0 && strncmp(*v, "RGUARD_FOUNDING=", 16) != 0) {
            *kept++ = *v;
        }
    }
    *kept = NULL;
    environ = kept == environ ? NULL : environ;
}

/* Ends the process by SIGALRM if its event hangs. A process that only waits for a processor neither
 * uses processor time nor goes to sleep. One in a deadlock goes back to sleep after each alarm. */
static void on_alarm(int number)
{
    static uint64_t taken;
    static struct rusage began;
    struct rusage now;
    (void)getrusage(RUSAGE_SELF, &now);
    if (watched->taken != taken) {
        taken = watched->taken;
        began = now;
    }
    const time_t seconds =
        now.ru_utime.tv_sec + now.ru_stime.tv_sec - (began.ru_utime.tv_sec + began.ru_stime.tv_sec);
    if (seconds > HANG_SECONDS || now.ru_nvcsw - began.ru_nvcsw > HANG_ALARMS) {
        (void)signal(number, SIG_DFL);
        (void)raise(number);
    }
}

static void watch_for_hang(const struct world *w)
{
    const struct sigaction action = {.sa_handler = on_alarm, .sa_flags = SA_RESTART};
    const struct itimerval each_second = {.it_interval.tv_sec = 1, .it_value.tv_sec = 1};
    watched = w;
    (void)sigaction(SIGALRM, &action, NULL);
    (void)setitimer(ITIMER_REAL, &each_second, NULL);
}

static void run(const struct schedule *s, const struct run_options *o, struct result *out)
{
    struct world *w = world_calloc(1, sizeof *w);
    watch_for_hang(w);
    limit_memory();
    keep_memory();
    shorten_environment();
    world_run(w, s, o);
    out->outcome = w->outcome;
    out->digest = w->trace.digest;
    out->events = w->trace.events;
    out->ended = w->now;
    out->count = w->count;
    memcpy(out->why, w->why, sizeof out->why);
    if (o->report) {
        trace_strip(w, stdout, STRIP_LINES);
        trace_pending(w, stdout);
    }
    fflush(stdout);
    out->done = true;
}

static void awaited(sigset_t *set)
{
    sigemptyset(set);
    sigaddset(set, SIGCHLD);
    sigaddset(set, SIGINT);
    sigaddset(set, SIGTERM);
}

/* Makes the new process die with its parent, and ignore SIGINT. */
static void belong_to(pid_t parent)
{
    sigset_t set;
    awaited(&set);
    (void)prctl(PR_SET_PDEATHSIG, SIGKILL);
    if (getppid() != parent) {
        _exit(1); /* The parent has ended before prctl(). */
    }
    signal(SIGINT, SIG_IGN); /* A terminal sends SIGINT to the whole process group. */
    sigprocmask(SIG_UNBLOCK, &set, NULL);
}

pid_t run_launch(const struct schedule *s, const struct run_options *o, struct result *out)
{
    sigset_t set;
    pid_t parent = getpid();
    awaited(&set);
    sigprocmask(SIG_BLOCK, &set, NULL);
    memset(out, 0, sizeof *out);
    fflush(stdout);
    pid_t pid = fork();
    if (pid == 0) {
        belong_to(parent);
        if (o->quiet && freopen("/dev/null", "w", stderr) == NULL) {
            _exit(1);
        }
        run(s, o, out);
#ifdef SIM_COVERAGE
        __gcov_dump();
#endif
        _exit(0);
    }
    return pid;
}

void run_judge(struct result *r, int status)
{
    if (!r->done) {
        r->outcome = RUN_CRASH;
        snprintf(r->why, sizeof r->why,
                 WIFSIGNALED(status) && WTERMSIG(status) == SIGALRM ? "it hangs"
                 : WIFSIGNALED(status)                              ? "it crashed, signal %d"
                                                                    : "it ended, code %d",
                 WIFSIGNALED(status) ? WTERMSIG(status) : WEXITSTATUS(status));
    }
}

pid_t run_ended(pid_t pid, int *status)
{
    sigset_t set;
    awaited(&set);
    for (;;) {
        pid_t ended = waitpid(pid, status, WNOHANG);
        if (ended != 0) {
            return ended;
        }
        int signal = sigwaitinfo(&set, NULL);
        if (signal == SIGINT || signal == SIGTERM) {
            return 0;
        }
    }
}

void run_kill(pid_t pid)
{
    kill(pid, SIGKILL);
    (void)waitpid(pid, NULL, 0);
}

bool run_wait(pid_t pid, struct result *r)
{
    int status = 0;
    pid_t ended = pid > 0 ? run_ended(pid, &status) : -1;
    if (ended != pid) {
        r->interrupted = ended == 0;
        if (ended == 0) {
            run_kill(pid);
        }
        return false;
    }
    run_judge(r, status);
    return true;
}

const char *outcome_name(enum outcome outcome)
{
    switch (outcome) {
        case RUN_OK:
            return "ok";
        case RUN_LIVENESS:
            return "liveness";
        case RUN_SAFETY:
            return "SAFETY";
        default:
            return "CRASH";
    }
}
