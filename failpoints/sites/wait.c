/* SPDX-License-Identifier: Apache-2.0 */
/* Threads that wait: in a point (sleep, pause, order) and for one (rguard_fp_wait).
 *
 * Invariants
 *   - Every wait is on a futex word that changes after the thing that is waited for: what happens
 *     between looking and sleeping makes the sleep return at once.
 *   - gate = threads in pause << 32 | permits, permits <= threads: a permit that nobody took is gone
 *     when the last of them is, so a release never frees who pauses later.
 *   - Deadlines are absolute: signals do not stretch them. Nothing here locks but rguard_fp_wait(). */
#include "failpoints/sites/registry.h"

#ifndef RGUARD_NO_FAILPOINTS

#include <errno.h>
#include <linux/futex.h>
#include <string.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int64_t rguard__fp_now_ns(void)
{
    struct timespec ts;
    clock_gettime(CLOCK_MONOTONIC, &ts);
    return (int64_t)ts.tv_sec * 1000000000 + ts.tv_nsec;
}

bool rguard__fp_futex_wait(uint32_t *word, uint32_t value, int64_t deadline_ns)
{
    struct timespec deadline = {.tv_sec = (time_t)(deadline_ns / 1000000000),
                                .tv_nsec = (long)(deadline_ns % 1000000000)};
    long rv = syscall(SYS_futex, word, FUTEX_WAIT_BITSET_PRIVATE, value, &deadline, NULL,
                      FUTEX_BITSET_MATCH_ANY);
    return rv == 0 || errno == EINTR || errno == EAGAIN;
}

void rguard__fp_futex_wake(uint32_t *word)
{
    syscall(SYS_futex, word, FUTEX_WAKE_PRIVATE, INT32_MAX, NULL, NULL, 0);
}

static int64_t later(int64_t ns, int64_t limit)
{
    int64_t end = rguard__fp_now_ns() + ns;
    return end < limit ? end : limit;
}

/* ---- in a point ------------------------------------------------------------------------------ */

void rguard__fp_sleep(struct fp_program *program, int64_t ns)
{
    int64_t end = later(ns, program->expires_ns);
    for (;;) {
        uint32_t seen = __atomic_load_n(&program->wakeups, __ATOMIC_SEQ_CST);
        if (__atomic_load_n(&program->revoked, __ATOMIC_SEQ_CST) != 0 ||
            !rguard__fp_futex_wait(&program->wakeups, seen, end)) {
            return;
        }
    }
}

static bool take_permit(uint64_t *gate)
{
    uint64_t g = __atomic_load_n(gate, __ATOMIC_SEQ_CST);
    while ((uint32_t)g > 0) {
        if (__atomic_compare_exchange_n(gate, &g, g - (1ull << 32) - 1, true, __ATOMIC_SEQ_CST,
                                        __ATOMIC_SEQ_CST)) {
            return true;
        }
    }
    return false;
}

/* Without a permit; one that is left over goes with it. */
static void leave_gate(uint64_t *gate)
{
    uint64_t g = __atomic_load_n(gate, __ATOMIC_SEQ_CST);
    uint64_t next;
    do {
        uint64_t in = (g >> 32) - 1;
        uint64_t permits = (uint32_t)g < in ? (uint32_t)g : in;
        next = in << 32 | permits;
    } while (
        !__atomic_compare_exchange_n(gate, &g, next, true, __ATOMIC_SEQ_CST, __ATOMIC_SEQ_CST));
}

void rguard__fp_pause(struct fp_point *point, struct fp_program *program, int64_t ns, bool hang)
{
    int64_t start = rguard__fp_now_ns();
    int64_t end = later(ns, program->expires_ns);
    if (!hang) {
        __atomic_add_fetch(&program->gate, 1ull << 32, __ATOMIC_SEQ_CST);
    }
    __atomic_add_fetch(&point->paused_now, 1, __ATOMIC_SEQ_CST);
    __atomic_add_fetch(&point->paused, 1, __ATOMIC_SEQ_CST);
    __atomic_add_fetch(&program->paused, 1, __ATOMIC_SEQ_CST);
    rguard__fp_notify(point);
    bool permitted = false;
    for (bool waiting = true; waiting;) {
        uint32_t seen = __atomic_load_n(&program->wakeups, __ATOMIC_SEQ_CST);
        permitted = !hang && take_permit(&program->gate);
        waiting = !permitted && __atomic_load_n(&program->revoked, __ATOMIC_SEQ_CST) == 0 &&
                  rguard__fp_futex_wait(&program->wakeups, seen, end);
    }
    if (!hang && !permitted) {
        leave_gate(&program->gate);
    }
    __atomic_sub_fetch(&point->paused_now, 1, __ATOMIC_SEQ_CST);
    __atomic_add_fetch(&point->paused_ns, (uint64_t)(rguard__fp_now_ns() - start),
                       __ATOMIC_RELAXED);
    __atomic_add_fetch(&point->released, 1, __ATOMIC_SEQ_CST);
    __atomic_add_fetch(&program->released, 1, __ATOMIC_SEQ_CST);
    rguard__fp_notify(point);
}

uint32_t rguard__fp_permit(struct fp_program *program, uint32_t n)
{
    uint64_t g = __atomic_load_n(&program->gate, __ATOMIC_SEQ_CST);
    uint64_t give;
    do {
        uint64_t free = (g >> 32) - (uint32_t)g;
        give = n < free ? n : free;
    } while (!__atomic_compare_exchange_n(&program->gate, &g, g + give, true, __ATOMIC_SEQ_CST,
                                          __ATOMIC_SEQ_CST));
    __atomic_add_fetch(&program->wakeups, 1, __ATOMIC_SEQ_CST);
    rguard__fp_futex_wake(&program->wakeups);
    return (uint32_t)give;
}

void rguard__fp_wait_for_order(struct fp_order *order)
{
    for (uint32_t i = 0; i < order->n; i++) {
        const struct fp_edge *e = &order->edges[i];
        int64_t end = later(e->timeout_ns, INT64_MAX);
        for (;;) {
            uint32_t seen = __atomic_load_n(&e->before->passed, __ATOMIC_SEQ_CST);
            if (__atomic_load_n(&order->revoked, __ATOMIC_SEQ_CST) != 0) {
                return;
            }
            if (__atomic_load_n(&e->before->passes, __ATOMIC_SEQ_CST) != e->base ||
                !rguard__fp_futex_wait(&e->before->passed, seen, end)) {
                break;
            }
        }
    }
}

void rguard__fp_pass(struct fp_point *point)
{
    __atomic_add_fetch(&point->passes, 1, __ATOMIC_SEQ_CST);
    __atomic_add_fetch(&point->passed, 1, __ATOMIC_SEQ_CST);
    rguard__fp_futex_wake(&point->passed);
}

/* ---- for a point ----------------------------------------------------------------------------- */

void rguard__fp_notify(struct fp_point *point)
{
    if (__builtin_expect(__atomic_load_n(&point->waiters, __ATOMIC_SEQ_CST) != 0, 0)) {
        __atomic_add_fetch(&point->event, 1, __ATOMIC_SEQ_CST);
        rguard__fp_futex_wake(&point->event);
        rguard__fp_control_wake();
    }
}

static uint64_t count_of(struct fp_counts c, enum rguard_fp_event event)
{
    switch (event) {
        case RGUARD_FP_EVENT_HIT:
            return c.hits;
        case RGUARD_FP_EVENT_FIRED:
            return c.fired;
        case RGUARD_FP_EVENT_PAUSED:
            return c.paused;
        default:
            return c.released;
    }
}

/* Under the lock. The counts are of the arming that is waited in: a newer one ends the wait. */
static int state(struct fp_point *point, struct fp_waiting *w)
{
    rguard__fp_expire(point);
    if (point->armings != w->arming) {
        return RGUARD_ECANCELED;
    }
    if (count_of(rguard__fp_counts(point), w->event) >= w->n) {
        return 0;
    }
    w->expires_ns = point->program == NULL ? INT64_MAX : point->program->expires_ns;
    /* A thread that was in the point when it was disarmed is still to be counted out. */
    bool leaving = point->newest != NULL && w->event == RGUARD_FP_EVENT_RELEASED &&
                   __atomic_load_n(&point->paused_now, __ATOMIC_SEQ_CST) > 0;
    return point->program != NULL || leaving ? 1 : RGUARD_ECANCELED;
}

int rguard__fp_wait_begin(struct fp_waiting *w, const char *name, enum rguard_fp_event event,
                          uint64_t n)
{
    size_t len = strlen(name);
    struct fp_registry *reg = &rguard__fp_reg;
    int rv = RGUARD_EUNKNOWN;
    if (len > FP_MAX_NAME) {
        return rv;
    }
    pthread_mutex_lock(&reg->lock);
    struct fp_point *point = rguard__fp_find_point(name, len);
    bool known = rguard__fp_site_exists(name) || (point != NULL && point->program != NULL);
    if (point == NULL || !known) {
        rv = known ? RGUARD_ECANCELED : RGUARD_EUNKNOWN;
        goto out;
    }
    *w = (struct fp_waiting){.event = event, .n = n, .arming = point->armings};
    memcpy(w->name, name, len + 1);
    __atomic_add_fetch(&point->waiters, 1, __ATOMIC_SEQ_CST);
    rguard__fp_visitors_barrier(); /* a hit that is not counted yet will see that somebody waits */
    rv = state(point, w);
    if (rv != 1) {
        __atomic_sub_fetch(&point->waiters, 1, __ATOMIC_SEQ_CST);
    }
out:
    pthread_mutex_unlock(&reg->lock);
    return rv;
}

int rguard__fp_wait_state(struct fp_waiting *w)
{
    pthread_mutex_lock(&rguard__fp_reg.lock);
    int rv = state(rguard__fp_find_point(w->name, strlen(w->name)), w);
    pthread_mutex_unlock(&rguard__fp_reg.lock);
    return rv;
}

void rguard__fp_wait_end(struct fp_waiting *w)
{
    pthread_mutex_lock(&rguard__fp_reg.lock);
    struct fp_point *point = rguard__fp_find_point(w->name, strlen(w->name));
    __atomic_sub_fetch(&point->waiters, 1, __ATOMIC_SEQ_CST);
    pthread_mutex_unlock(&rguard__fp_reg.lock);
}

int rguard_fp_wait(const char *name, enum rguard_fp_event event, uint64_t n, int64_t timeout_ms)
{
    struct fp_waiting w;
    if (name == NULL || event > RGUARD_FP_EVENT_RELEASED || timeout_ms < 0) {
        return -EINVAL;
    }
    int64_t ms = timeout_ms < FP_MAX_SLEEP_NS / 1000000 ? timeout_ms : FP_MAX_SLEEP_NS / 1000000;
    int64_t end = later(ms * 1000000, INT64_MAX);
    int rv = rguard__fp_wait_begin(&w, name, event, n);
    if (rv != 1) {
        return rv;
    }
    pthread_mutex_lock(&rguard__fp_reg.lock);
    struct fp_point *point = rguard__fp_find_point(w.name, strlen(w.name));
    pthread_mutex_unlock(&rguard__fp_reg.lock);
    while (rv == 1) {
        uint32_t seen = __atomic_load_n(&point->event, __ATOMIC_SEQ_CST);
        rv = rguard__fp_wait_state(&w);
        if (rv == 1 && rguard__fp_now_ns() >= end) {
            rv = -ETIMEDOUT;
        } else if (rv == 1) {
            (void)rguard__fp_futex_wait(&point->event, seen,
                                        end < w.expires_ns ? end : w.expires_ns);
        }
    }
    rguard__fp_wait_end(&w);
    return rv;
}

int rguard_fp_release(const char *name, uint32_t n)
{
    if (name == NULL) {
        return RGUARD_EUNKNOWN;
    }
    pthread_mutex_lock(&rguard__fp_reg.lock);
    struct fp_point *point = rguard__fp_find_point(name, strlen(name));
    struct fp_program *program = point == NULL ? NULL : point->program;
    int rv = program != NULL                ? (int)rguard__fp_permit(program, n)
             : rguard__fp_site_exists(name) ? 0
                                            : RGUARD_EUNKNOWN;
    pthread_mutex_unlock(&rguard__fp_reg.lock);
    return rv;
}

#endif
