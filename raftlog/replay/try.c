/* SPDX-License-Identifier: Apache-2.0 */
/* This file runs one try (try.h), and the client of a query beside it. replay.c is the try's own side.
 *
 * Invariant: no process of a try outlives it, or the search. */
#include "raftlog/replay/try.h"

#include "guard/support/support.h"
#include "raftlog/storage/bundle.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#define POLL_US 2000u
/* A load may take this many times as long as an entry, and a probe this many times as long as the load. Both
 * walk the whole state. */
#define STATE_FACTOR 10u
/* A client is run again and again for this many ms until it reaches the try, which opens its port after the start. */
#define CLIENT_MS       5000u
#define CLIENT_PAUSE_US 50000u
/* At most this many bytes of a child's output are kept. */
#define OUTPUT_BYTES (256u << 10)

struct child
{
    pid_t pid;
    bool has_ended;
    siginfo_t end;
};

struct watch
{
    struct rguard_try_page *page;
    struct child try;
    int output; /* This memory file has what the try and the client have printed. */
    /* The try has taken so many ms for its load, and has last been seen to move at this time. */
    uint64_t load_ms, moved_ms;
    uint64_t progress;
    enum rguard_try_stage stage;
    char *how;
};

static struct rguard_try_page *own_page;
static sigset_t held; /* These signals are blocked while a try runs. */

struct rguard_try_page *rguard__try_page(void)
{
    return own_page;
}

static uint64_t now_ms(void)
{
    return rguard__clock_ns(CLOCK_MONOTONIC) / 1000000;
}

/* ---- children -------------------------------------------------------------------------------- */

/* A signal that ends the search must wait until the children's groups, which no terminal reaches, are killed. */
static void hold_signals(void)
{
    static const int ending[] = {SIGHUP, SIGINT, SIGQUIT, SIGTERM};
    sigset_t blocked;
    (void)pthread_sigmask(SIG_BLOCK, NULL, &blocked);
    sigemptyset(&held);
    for (size_t i = 0; i < sizeof ending / sizeof ending[0]; i++) {
        struct sigaction action;
        (void)sigaction(ending[i], NULL, &action);
        if (action.sa_handler == SIG_DFL && !sigismember(&blocked, ending[i])) {
            sigaddset(&held, ending[i]);
        }
    }
    (void)pthread_sigmask(SIG_BLOCK, &held, NULL);
}

static bool is_interrupted(void)
{
    sigset_t pending;
    (void)sigpending(&pending);
    (void)sigandset(&pending, &pending, &held);
    return !sigisemptyset(&pending);
}

/* Works as fork(). The child gets a process group of its own, no input, and @output for all that it prints. */
static pid_t spawn(struct child *c, int output)
{
    const pid_t parent = getpid();
    *c = (struct child){.pid = fork()};
    if (c->pid != 0) {
        return c->pid;
    }
    (void)setpgid(0, 0);
    (void)pthread_sigmask(SIG_UNBLOCK, &held, NULL);
    if (prctl(PR_SET_PDEATHSIG, SIGKILL) != 0 || getppid() != parent) {
        _exit(RGUARD_REPLAY_IMPOSSIBLE);
    }
    const int nothing = open("/dev/null", O_RDONLY | O_CLOEXEC);
    (void)dup2(nothing, STDIN_FILENO);
    (void)dup2(output, STDOUT_FILENO);
    (void)dup2(output, STDERR_FILENO);
    return 0;
}

/* The child is not reaped yet, so that its id still names its group. */
static bool has_ended(struct child *c)
{
    if (!c->has_ended) {
        c->end.si_pid = 0;
        c->has_ended = waitid(P_PID, (id_t)c->pid, &c->end, WEXITED | WNOHANG | WNOWAIT) != 0 ||
                       c->end.si_pid != 0;
    }
    return c->has_ended;
}

static void end_child(const struct child *c)
{
    (void)kill(-c->pid, SIGKILL);
    (void)kill(c->pid, SIGKILL);
    (void)TEMP_FAILURE_RETRY(waitpid(c->pid, NULL, 0));
}

static void describe_end(const struct child *c, const char *who, char how[RGUARD_TRY_TEXT])
{
    snprintf(how, RGUARD_TRY_TEXT, "%s has ended with %s %d", who,
             c->end.si_code == CLD_EXITED ? "status" : "signal", c->end.si_status);
}

static int open_output(void)
{
    const int fd = memfd_create("raftguard-try", MFD_CLOEXEC);
    if (fd >= 0) {
        (void)fcntl(fd, F_SETFL, O_APPEND);
    }
    return fd;
}

/* A child that prints in an endless loop must fill no memory, and a write that failed could end it. */
static void bound_output(int output)
{
    if (lseek(output, 0, SEEK_END) > (off_t)OUTPUT_BYTES) {
        (void)!ftruncate(output, 0);
    }
}

static void show_output(int output)
{
    char piece[4096];
    const off_t end = lseek(output, 0, SEEK_END);
    for (ssize_t at = 0, n = 1; at < end && n > 0; at += n) {
        n = pread(output, piece, MIN(sizeof piece, (size_t)(end - at)), at);
        n = n > 0 ? write(STDERR_FILENO, piece, (size_t)n) : n;
    }
}

/* ---- watching a try -------------------------------------------------------------------------- */

static uint64_t patience_ms(const struct watch *w)
{
    const uint64_t ms = w->page->order.timeout_ms;
    switch (w->stage) {
        case RGUARD_TRY_LOADS:
            return STATE_FACTOR * ms;
        case RGUARD_TRY_APPLIES:
            return ms;
        default:
            return MAX(ms, STATE_FACTOR * w->load_ms);
    }
}

/* Waits a moment. Returns false, and says why in w->how, if the try has ended or hangs. It also
 * returns false if a signal is about to end the search. */
static bool goes_on(struct watch *w)
{
    usleep(POLL_US);
    bound_output(w->output);
    /* The page is final once the try has ended, so that is asked first. */
    const bool is_over = has_ended(&w->try);
    const enum rguard_try_stage stage = w->page->stage;
    const uint64_t now = now_ms(), progress = w->page->progress;
    if (stage != w->stage || progress != w->progress) {
        w->load_ms += w->stage == RGUARD_TRY_LOADS ? now - w->moved_ms : 0;
        w->stage = stage;
        w->progress = progress;
        w->moved_ms = now;
    }
    if (is_over && w->page->fault[0] != '\0') {
        snprintf(w->how, RGUARD_TRY_TEXT, "%.*s", (int)RGUARD_TRY_TEXT - 1, w->page->fault);
    } else if (is_over) {
        describe_end(&w->try, "the program", w->how);
    } else if (now - w->moved_ms > patience_ms(w)) {
        snprintf(w->how, RGUARD_TRY_TEXT, "it hangs for %" PRIu64 " ms", patience_ms(w));
    } else {
        return !is_interrupted();
    }
    return false;
}

/* Runs the client once. Returns RGUARD_TRY_IMPOSSIBLE if no query has reached the try meanwhile. */
static enum rguard_try_outcome run_client(struct watch *w)
{
    const uint64_t before = w->page->queries_begun;
    const char *command = rguard__replay_query();
    struct child client;
    if (spawn(&client, w->output) == 0) {
        /* The client may be the same program. */
        (void)unsetenv("RGUARD_REPLAY");
        execl("/bin/sh", "sh", "-c", command, (char *)NULL);
        _exit(127);
    }
    if (client.pid < 0) {
        return RGUARD_TRY_IMPOSSIBLE;
    }
    w->moved_ms = now_ms();
    bool runs = true;
    /* A client may give up on a query that hangs, or that is being reported as a fault. */
    while (runs && !(has_ended(&client) && w->page->queries_ended == w->page->queries_begun)) {
        runs = goes_on(w);
    }
    end_child(&client);
    if (w->page->queries_begun == before) {
        return RGUARD_TRY_IMPOSSIBLE;
    }
    if (!runs) {
        return RGUARD_TRY_FAILS;
    }
    describe_end(&client, "the client", w->how);
    return client.end.si_code == CLD_EXITED && client.end.si_status == 0 ? RGUARD_TRY_PASSES
                                                                         : RGUARD_TRY_FAILS;
}

static enum rguard_try_outcome query(struct watch *w)
{
    const uint64_t until_ms = now_ms() + CLIENT_MS;
    const off_t printed = lseek(w->output, 0, SEEK_END);
    enum rguard_try_outcome outcome;
    while ((outcome = run_client(w)) == RGUARD_TRY_IMPOSSIBLE && now_ms() < until_ms &&
           !has_ended(&w->try) && !is_interrupted()) {
        (void)!ftruncate(w->output, printed); /* One complaint of the client is enough. */
        usleep(CLIENT_PAUSE_US);
    }
    if (outcome == RGUARD_TRY_IMPOSSIBLE) {
        snprintf(w->how, RGUARD_TRY_TEXT,
                 "RGUARD_REPLAY_QUERY has caused no call of rguard_query() in this program; check "
                 "that both have the same address for clients");
    }
    return outcome;
}

static enum rguard_try_outcome await_outcome(struct watch *w)
{
    while (goes_on(w)) {
        if (w->stage == RGUARD_TRY_SERVES) {
            return query(w);
        }
    }
    if (w->stage == RGUARD_TRY_HAS_PASSED) {
        return RGUARD_TRY_PASSES;
    }
    /* The program has not reached the entries or its clients, or the library itself has given up. */
    const bool has_given_up = w->try.has_ended && w->try.end.si_code == CLD_EXITED &&
                              w->try.end.si_status == RGUARD_REPLAY_IMPOSSIBLE;
    return w->stage == RGUARD_TRY_LOADS || w->stage == RGUARD_TRY_SERVES || has_given_up
               ? RGUARD_TRY_IMPOSSIBLE
               : RGUARD_TRY_FAILS;
}

enum rguard_try_outcome rguard__try_run(const struct rguard_search_order *order, uint64_t upto,
                                        char how[RGUARD_TRY_TEXT])
{
    struct watch w = {.output = open_output(), .moved_ms = now_ms(), .how = how};
    w.page = mmap(NULL, sizeof *w.page, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    signal(SIGCHLD, SIG_DFL);
    hold_signals();
    if (w.page != MAP_FAILED) {
        w.page->order = *order;
        w.page->upto = upto;
    }
    /* The search ends with this outcome, and its process needs nothing freed. */
    if (w.page == MAP_FAILED || w.output < 0 || spawn(&w.try, w.output) < 0) {
        snprintf(how, RGUARD_TRY_TEXT, "no process for a try: %s", rguard_strerror(-errno));
        (void)pthread_sigmask(SIG_UNBLOCK, &held, NULL);
        return RGUARD_TRY_IMPOSSIBLE;
    }
    if (w.try.pid == 0) {
        own_page = w.page;
        return RGUARD_TRY_IS_HERE;
    }
    const enum rguard_try_outcome outcome = await_outcome(&w);
    end_child(&w.try);
    /* No replay has shown the report of a query's fault. */
    const bool is_first_query = order->probe == RGUARD_PROBE_QUERY && upto == order->last;
    if (outcome == RGUARD_TRY_IMPOSSIBLE || (outcome == RGUARD_TRY_FAILS && is_first_query)) {
        show_output(w.output);
    }
    w.page->scratch[PATH_MAX - 1] = '\0';
    if (w.page->scratch[0] != '\0') {
        rguard__replay_remove(w.page->scratch);
    }
    close(w.output);
    munmap(w.page, sizeof *w.page);
    (void)pthread_sigmask(SIG_UNBLOCK, &held, NULL);
    return outcome;
}
