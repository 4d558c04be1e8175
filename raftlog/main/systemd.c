/* SPDX-License-Identifier: Apache-2.0 */

/* Supports systemd's Type=notify and WatchdogSec. It sends the datagrams of sd_notify(3), and never
 * waits.
 *
 * READY means that the directory is recovered and the ports are open. It does not wait for a
 * leader: the nodes that could elect one may be waiting for this start to end.
 *
 * A thread of its own feeds the watchdog, because an apply may hold every loop. It does so while the
 * loops turn or the node is busy (liveness.c). It begins before READY, since systemd goes on watching a
 * process that restarts in place. */

#include "parts.h"
#include "raftlog/main/log_lines.h"

#include <errno.h>
#include <semaphore.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/un.h>
#include <unistd.h>

#define RETRY_MS       100u
#define FEEDS_A_PERIOD 4u
/* The feeding thread looks at the node at least every so many ms. */
#define LOOK_MS 250u
/* A start sends no notice for this many ms, and then asks as often for another minute. */
#define START_MS  1000u
#define EXTENSION "EXTEND_TIMEOUT_USEC=60000000"

static struct
{
    /* It is OFF if there is no systemd. */
    _Atomic enum { UNASKED, OFF, STARTING, READY, STOPPED } stage;
    int fd; /* The socket stays open, because clients may use up all other descriptors. */
    struct sockaddr_un address;
    socklen_t address_len;
    uint64_t period_ms; /* This is the timeout of systemd's watchdog, or 0. */
    pthread_t feeder;
    sem_t stop;
    uv_timer_t timer;
    rguard_service *svc;
    /* The loops have turned since the last feeding, and a call to the service is under way. */
    atomic_bool has_turned, is_asking;
} manager;

static bool notify(const char *text)
{
    return sendto(manager.fd, text, strlen(text), MSG_DONTWAIT | MSG_NOSIGNAL,
                  (const struct sockaddr *)&manager.address, manager.address_len) >= 0;
}

/* Returns the timeout of systemd's watchdog, or 0 if there is none for this process. */
static uint64_t watchdog_ms(void)
{
    const char *us = getenv("WATCHDOG_USEC"), *pid = getenv("WATCHDOG_PID");
    bool ours = us != NULL && (pid == NULL || strtol(pid, NULL, 10) == getpid());
    return ours ? strtoull(us, NULL, 10) / 1000 : 0;
}

/* ---- the feeding thread ---------------------------------------------------------------------- */

/* Sleeps for @ms. Returns false if the thread is to end. */
static bool nap(uint64_t ms)
{
    const uint64_t until = uv_hrtime() + ms * 1000000;
    const struct timespec at = {(time_t)(until / 1000000000), (long)(until % 1000000000)};
    return sem_clockwait(&manager.stop, CLOCK_MONOTONIC, &at) != 0;
}

static void *feed(void *unused)
{
    const uint64_t every_ms = manager.period_ms / FEEDS_A_PERIOD;
    struct rguard__work before = rguard__work_now();
    uint64_t feed_at = before.ms, extend_at = before.ms + START_MS;
    const uint64_t quiet_until = extend_at;
    (void)pthread_setname_np(pthread_self(), "rguard-systemd");
    while (nap(manager.period_ms != 0 ? MIN(every_ms / 2 + 1, LOOK_MS) : LOOK_MS)) {
        const struct rguard__work now = rguard__work_now();
        const bool is_starting = manager.stage == STARTING;
        /* A replica whose loop goes on explains no silence, so its applies do not hide a main loop that hangs. */
        const bool is_excused = (is_starting || now.steps == before.steps) &&
                                rguard__is_busy(&before, &now, is_starting);
        const bool is_due =
            manager.period_ms != 0 && now.ms >= (is_starting ? MAX(feed_at, quiet_until) : feed_at);
        if (is_due && (atomic_exchange(&manager.has_turned, false) || is_excused)) {
            (void)notify("WATCHDOG=1");
            feed_at = now.ms + every_ms;
        }
        if (is_starting && now.ms >= extend_at && rguard__work_goes_on(&before, &now, true)) {
            (void)notify(EXTENSION);
            extend_at = now.ms + START_MS;
        }
        before = now;
    }
    return unused;
}

static int start_feeder(void)
{
    sigset_t all, before;
    sem_init(&manager.stop, 0, 0);
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    const int rc = pthread_create(&manager.feeder, NULL, feed, NULL);
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    return rc;
}

/* ---- the loop -------------------------------------------------------------------------------- */

static int nothing(void *user, rguard_replica *rep)
{
    (void)user, (void)rep;
    return 0;
}

static void on_answer(void *user, int status)
{
    (void)user, (void)status;
    manager.has_turned = true;
    manager.is_asking = false;
}

/* A service that has been stopped holds no loop. */
static void on_turn(uv_timer_t *timer)
{
    (void)timer;
    if (manager.svc == NULL ||
        (!atomic_exchange(&manager.is_asking, true) &&
         rguard_service_call_async(manager.svc, nothing, on_answer, NULL) != 0)) {
        on_answer(NULL, 0);
    }
}

static void say_ready(uv_timer_t *timer)
{
    if (notify("READY=1")) {
        manager.stage = READY;
        if (manager.period_ms > 0) {
            uv_timer_start(timer, on_turn, 0, manager.period_ms / FEEDS_A_PERIOD + 1);
        }
    } else if (errno == EAGAIN) {
        uv_timer_start(timer, say_ready, RETRY_MS, 0);
    } else {
        log_say(RGUARD_LOG_WARN, "NOTIFY_SOCKET: %s", strerror(errno));
    }
}

void rguard__systemd_starting(void)
{
    const char *name = getenv("NOTIFY_SOCKET");
    if (manager.stage != UNASKED) {
        return;
    }
    manager.stage = OFF;
    if (name == NULL) {
        return;
    }
    const size_t len = strlen(name);
    if ((name[0] != '/' && name[0] != '@') || len >= sizeof manager.address.sun_path) {
        log_say(RGUARD_LOG_WARN, "NOTIFY_SOCKET: not the name of a Unix socket");
        return;
    }
    manager.address.sun_family = AF_UNIX;
    memcpy(manager.address.sun_path, name, len);
    if (name[0] == '@') {
        manager.address.sun_path[0] = '\0'; /* The name is in the abstract namespace. */
    }
    manager.address_len = (socklen_t)(offsetof(struct sockaddr_un, sun_path) + len);
    manager.period_ms = watchdog_ms();
    manager.fd = socket(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC, 0);
    manager.stage = STARTING;
    const int error = manager.fd < 0 ? errno : start_feeder();
    if (error != 0) {
        log_say(RGUARD_LOG_WARN, "NOTIFY_SOCKET: %s", strerror(error));
        manager.stage = OFF;
    }
}

void rguard__systemd_ready(uv_loop_t *loop, rguard_service *svc)
{
    rguard__systemd_starting();
    if (manager.stage == STARTING) {
        manager.svc = svc;
        uv_timer_init(loop, &manager.timer);
        say_ready(&manager.timer);
    }
}

void rguard__systemd_stopping(void)
{
    if (manager.stage != STARTING && manager.stage != READY) {
        return;
    }
    sem_post(&manager.stop);
    pthread_join(manager.feeder, NULL);
    manager.stage = STOPPED;
    (void)notify("STOPPING=1");
    close(manager.fd);
    if (manager.timer.loop != NULL) {
        uv_close((uv_handle_t *)&manager.timer, NULL);
    }
}
