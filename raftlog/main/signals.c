/* SPDX-License-Identifier: Apache-2.0 */
/* The signals of a node. A handler only wakes the loop, which does the rest. It is not libuv's,
 * because a second SIGTERM must end the process also while an apply holds that loop. The first one sets
 * a timer of the kernel to send that second one, so no thread has to run for the node to end. */
#include "guard/violation/ending.h"
#include "parts.h"
#include "raftlog/main/log_lines.h"

#include <errno.h>
#include <poll.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

/* This stands for a SIGHUP after which the keys have been read. No signal has that number. */
#define KEYS_ARE_READ 0
/* A node has this many seconds to close. That covers the longest drain, and is less than a supervisor allows. */
#define MOST_CLOSING_S 30

static struct
{
    _Atomic enum { UNUSED, OPEN, CLOSED } state;
    uv_async_t wake;
    rguard_service *svc;
    void (*cb)(void *user, int signum);
    void *user;
    /* This many handlers are running, on any thread. */
    atomic_int handlers;
    /* This is the first SIGTERM or SIGINT, or 0. */
    atomic_int ending;
    /* This has a bit for each signal that the loop has yet to pass on. */
    atomic_uint pending;
    /* This sends SIGTERM when the time to close is over. */
    timer_t deadline;
} signals;

/* Has the loop pass @signum on. This is signal-safe, and any thread may call it. */
static void post(int signum)
{
    signals.handlers++;
    signals.pending |= 1u << signum;
    if (signals.state == OPEN) {
        (void)uv_async_send(&signals.wake);
    }
    signals.handlers--;
}

/* Ends the process by @signum itself, which a supervisor takes for a clean stop. Process 1 cannot end so. */
static void end_by(int signum)
{
    sigaction(signum, &(struct sigaction){.sa_handler = SIG_DFL}, NULL);
    sigset_t one;
    sigemptyset(&one);
    sigaddset(&one, signum);
    pthread_sigmask(SIG_UNBLOCK, &one, NULL);
    (void)raise(signum);
    _exit(128 + signum);
}

/* A reader that has stalled must not hold the end up. */
static void say_overdue(void)
{
    static const char line[] =
        "raftguard: the node has not closed in time, so the process ends at once\n";
    if (poll(&(struct pollfd){.fd = STDERR_FILENO, .events = POLLOUT}, 1, 0) == 1) {
        (void)!write(STDERR_FILENO, line, sizeof line - 1);
    }
}

/* Acts on SIGTERM or SIGINT, and returns only if the node is to close. */
static void begin_to_end(int signum, bool is_overdue)
{
    if (is_overdue) {
        say_overdue();
    }
    rguard_restart_forgo(EXIT_FAILURE);
    /* A node that is starting has nothing to close. */
    if (signals.state == UNUSED) {
        end_by(signum);
    }
    if (atomic_exchange(&signals.ending, signum) != 0 || signals.state == CLOSED) {
        _exit(128 + signum);
    }
    (void)timer_settime(signals.deadline, 0,
                        &(struct itimerspec){.it_value.tv_sec = MOST_CLOSING_S}, NULL);
}

static void on_signal(int signum, siginfo_t *info, void *context)
{
    const int saved = errno;
    (void)context;
    if (signum != SIGHUP) {
        begin_to_end(signum, info->si_code == SI_TIMER && signals.ending != 0);
    }
    post(signum);
    errno = saved;
}

static int reload_keys(void *user, rguard_replica *rep)
{
    char errmsg[512] = "";
    (void)user;
    if (rguard_replica_reload_keys(rep, errmsg, sizeof errmsg) != 0) {
        log_say(RGUARD_LOG_ERROR, "SIGHUP: %s; what was read before stays in use", errmsg);
    } else {
        log_say(RGUARD_LOG_INFO, "SIGHUP: any keys and certificates were read again");
    }
    return 0;
}

static void on_keys_read(void *user, int status)
{
    (void)user, (void)status;
    post(KEYS_ARE_READ);
}

static void on_wake(uv_async_t *wake)
{
    unsigned pending = atomic_exchange(&signals.pending, 0);
    (void)wake;
    if ((pending & 1u << SIGHUP) != 0 &&
        rguard_service_call_async(signals.svc, reload_keys, on_keys_read, NULL) != 0) {
        pending |= 1u << KEYS_ARE_READ; /* There is no service, or it has been stopped. */
    }
    if ((pending & 1u << KEYS_ARE_READ) != 0) {
        signals.cb(signals.user, SIGHUP);
    }
    if ((pending & (1u << SIGTERM | 1u << SIGINT)) != 0 && signals.state == OPEN) {
        log_say(RGUARD_LOG_INFO, "signal %d: closing", signals.ending);
        signals.cb(signals.user, signals.ending);
    }
}

/* Go requires SA_ONSTACK of every handler in its process, because the stack of a goroutine is small. */
static const struct sigaction action = {.sa_sigaction = on_signal,
                                        .sa_flags = SA_SIGINFO | SA_RESTART | SA_ONSTACK};

void rguard__signals_take(void)
{
    sigaction(SIGTERM, &action, NULL);
    sigaction(SIGINT, &action, NULL);
    sigaction(SIGHUP, &action, NULL);
}

int rguard_signals_open(uv_loop_t *loop, rguard_service *svc, void (*cb)(void *user, int signum),
                        void *user)
{
    if (loop == NULL || cb == NULL) {
        return -EINVAL;
    }
    if (signals.state != UNUSED) {
        return -EBUSY;
    }
    struct sigevent overdue = {.sigev_notify = SIGEV_SIGNAL, .sigev_signo = SIGTERM};
    if (timer_create(CLOCK_MONOTONIC, &overdue, &signals.deadline) != 0) {
        return -errno;
    }
    const int rc = uv_async_init(loop, &signals.wake, on_wake);
    if (rc != 0) {
        (void)timer_delete(signals.deadline);
        return rc;
    }
    signals.svc = svc;
    signals.cb = cb;
    signals.user = user;
    signals.state = OPEN;
    rguard__signals_take();
    if (signals.pending != 0) {
        (void)uv_async_send(&signals.wake);
    }
    rguard__systemd_ready(loop, svc);
    return 0;
}

void rguard_signals_close(void)
{
    if (signals.state != OPEN) {
        return;
    }
    signals.state = CLOSED;
    while (signals.handlers > 0) {
        sched_yield(); /* A handler on another thread may still use the handle. */
    }
    rguard__systemd_stopping();
    uv_close((uv_handle_t *)&signals.wake, NULL);
}
