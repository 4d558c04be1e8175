/* SPDX-License-Identifier: Apache-2.0 */
/* Times the program's attempts to repair a fault. A real repair takes microseconds. A handler that
 * takes longer is probably writing a crash report, and may end the process without returning. A
 * thread of this library then reports the fault as fatal while that handler is still running.
 *
 *     FREE --an attempt begins--> RUNNING --it ends--> FREE
 *                                    |
 *                                    +--5 ms of CPU time, or 100 ms--> TAKEN --reported--> FREE
 *
 * A handler may also leave by siglongjmp(), which the trap does not see. That restores the signal
 * mask, so the timeout thread checks whether RGUARD__MARKER_SIGNAL is still blocked.
 *
 * The thread exists only if the program had a handler that can repair faults, and it sleeps until
 * an attempt begins. Timing an attempt costs the signal handler at most two system calls.
 *
 * Invariant: either the faulting thread or the timeout thread moves an attempt out of RUNNING,
 * never both, and only that one may report the fault. */
#include "guard/fault/fault.h"

#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/timerfd.h>
#include <time.h>
#include <unistd.h>

#define MAX_ATTEMPTS 64u
#define TICK_NS      2000000
/* An attempt to repair a fault may use this many ns of processor time. Even an emulated machine
 * repairs within 1 ms. */
#define CPU_NS 5000000u
/* After a stack overflow an attempt may use this many ns of processor time, because a runtime walks
 * the whole stack. */
#define OVERFLOW_CPU_NS 20000000u
/* An attempt to repair a fault may take this many ns of elapsed time in all. */
#define LIMIT_NS 100000000u

enum phase { FREE = 0, FILLING = 1, RUNNING = 2, TAKEN = 3 };
#define PHASE(state) ((enum phase)((state) & 3u))
#define SEQ_STEP     4u

/* This struct describes one repair attempt that is being timed. */
struct rguard__attempt
{
    /* The two low bits hold the phase. The rest counts the uses of this struct, so that a
     * compare-and-swap cannot mistake a later attempt for the one that timed out. */
    uint64_t state;
    /* The attempt began at this time, in ns on CLOCK_MONOTONIC. The timeout thread may read this
     * and the next three fields while a new attempt overwrites them; its compare-and-swap on
     * `state` then fails. */
    uint64_t since;
    uint32_t tid;
    /* This is the CPU-time clock of the faulting thread. */
    clockid_t clock;
    /* The attempt may use this much processor time. */
    uint32_t cpu_ns;
    /* These are the state and the thread's CPU time when the timeout thread first saw the attempt.
     * No other thread uses them. */
    uint64_t seen, used_ns;
    /* These describe the fault. Only the thread that has moved `state` to FILLING or TAKEN accesses
     * them. */
    uintptr_t fp;
    struct rguard_violation v;
};

#define PUT(field, value) __atomic_store_n(&(field), value, __ATOMIC_RELAXED)
#define GET(field)        __atomic_load_n(&(field), __ATOMIC_RELAXED)

static struct rguard__attempt attempts[MAX_ATTEMPTS];
static uint32_t ticking;
static bool stopping;
static int timer = -1;
static pthread_t timeout_thread;
/* This is the fork generation that started the timeout thread, which a forked child lacks. */
static uint32_t started_by;

/* Arms the timer that wakes the timeout thread, unless it is armed already. */
static void tick(void)
{
    const struct itimerspec soon = {.it_value = {0, TICK_NS}};
    if (__atomic_exchange_n(&ticking, 1, __ATOMIC_ACQ_REL) == 0) {
        timerfd_settime(timer, 0, &soon, NULL);
    }
}

static uint64_t state_of(const struct rguard__attempt *p)
{
    return __atomic_load_n(&p->state, __ATOMIC_ACQUIRE);
}

/* Moves @p to the phase @to, if its state is still @state. Returns true on success. */
static bool move(struct rguard__attempt *p, uint64_t state, enum phase to)
{
    uint64_t next = (state & ~(uint64_t)3) + (to == FREE ? SEQ_STEP : 0) + to;
    return __atomic_compare_exchange_n(&p->state, &state, next, false, __ATOMIC_ACQ_REL,
                                       __ATOMIC_RELAXED);
}

/* ---- in the handler -------------------------------------------------------------------------- */

struct rguard__attempt *rguard__timeout_begin(const struct rguard_violation *v, uintptr_t fp)
{
    if (started_by != rguard__generation) {
        return NULL;
    }
    clockid_t clock = CLOCK_MONOTONIC;
    for (uint32_t i = 0; i < MAX_ATTEMPTS; i++) {
        struct rguard__attempt *p = &attempts[i];
        uint64_t state = state_of(p);
        if (PHASE(state) == FREE && move(p, state, FILLING)) {
            p->fp = fp;
            pthread_getcpuclockid(pthread_self(), &clock);
            PUT(p->clock, clock);
            PUT(p->cpu_ns, v->kind == RGUARD_V_STACK_OVERFLOW ? OVERFLOW_CPU_NS : CPU_NS);
            PUT(p->tid, v->tid);
            PUT(p->since, v->monotonic_ns);
            memcpy(&p->v, v, sizeof p->v);
            (void)move(p, state_of(p), RUNNING);
            tick();
            return p;
        }
    }
    return NULL;
}

bool rguard__timeout_end(struct rguard__attempt *p, uint32_t tid)
{
    uint64_t state = p == NULL ? 0 : state_of(p);
    return p == NULL || (GET(p->tid) == tid && PHASE(state) == RUNNING && move(p, state, FREE));
}

/* ---- the timeout thread ---------------------------------------------------------------------- */

static bool is_late(struct rguard__attempt *p, uint64_t state)
{
    uint64_t used = rguard__clock_ns(GET(p->clock));
    if (p->seen != state) {
        p->seen = state;
        p->used_ns = used;
    }
    return used > p->used_ns + GET(p->cpu_ns) ||
           rguard__clock_ns(CLOCK_MONOTONIC) > GET(p->since) + LIMIT_NS;
}

/* Returns true if the thread @tid still blocks the marker signal, and so is still in the
 * handler. */
static bool in_handler(uint32_t tid)
{
    char text[4096];
    snprintf(text, sizeof text, "/proc/self/task/%u/status", tid);
    int fd = open(text, O_RDONLY | O_CLOEXEC);
    ssize_t n = fd < 0 ? 0 : read(fd, text, sizeof text - 1);
    if (fd >= 0) {
        close(fd);
    }
    text[n > 0 ? n : 0] = '\0';
    const char *blocked = strstr(text, "SigBlk:");
    return blocked != NULL &&
           (strtoull(blocked + strlen("SigBlk:"), NULL, 16) >> (RGUARD__MARKER_SIGNAL - 1) & 1) !=
               0;
}

/* Reports the fault of @p if its attempt has timed out. Returns true if it must be checked
 * again. */
static bool check_attempt(struct rguard__attempt *p)
{
    uint64_t state = state_of(p);
    if (PHASE(state) != RUNNING) {
        return false;
    }
    if (!is_late(p, state)) {
        return true;
    }
    bool still_inside = in_handler(GET(p->tid));
    if (move(p, state, TAKEN)) {
        if (still_inside) {
            rguard__fatal(&p->v, p->v.signo, p->fp);
        }
        (void)move(p, state_of(p), FREE);
    }
    return false;
}

static void *run_timeouts(void *unused)
{
    uint64_t n;
    while (read(timer, &n, sizeof n) == sizeof n && !__atomic_load_n(&stopping, __ATOMIC_ACQUIRE)) {
        bool more = false;
        __atomic_store_n(&ticking, 0, __ATOMIC_RELEASE);
        for (uint32_t i = 0; i < MAX_ATTEMPTS; i++) {
            more |= check_attempt(&attempts[i]);
        }
        if (more) {
            tick();
        }
    }
    return unused;
}

/* A failure to start the thread is tolerated. Faults are then reported later, and not at all if the
 * handler ends the process by _exit(). */
void rguard__timeout_thread_start(void)
{
    sigset_t all, before;
    if (started_by == rguard__generation) {
        return;
    }
    timer = timerfd_create(CLOCK_MONOTONIC, TFD_CLOEXEC);
    if (timer < 0) {
        return;
    }
    memset(attempts, 0, sizeof attempts);
    ticking = 0;
    stopping = false;
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    if (pthread_create(&timeout_thread, NULL, run_timeouts, NULL) == 0) {
        started_by = rguard__generation;
    } else {
        close(timer);
    }
    pthread_sigmask(SIG_SETMASK, &before, NULL);
}

void rguard__timeout_thread_stop(void)
{
    if (started_by != rguard__generation) {
        return;
    }
    started_by = 0;
    __atomic_store_n(&stopping, true, __ATOMIC_RELEASE);
    ticking = 0;
    tick();
    pthread_join(timeout_thread, NULL);
    close(timer);
}
