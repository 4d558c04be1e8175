/* SPDX-License-Identifier: Apache-2.0 */
/* Waits until a point has been hit, has fired, or has paused or released a thread a given number of
 * times.
 *
 * Invariant: a waiter increments point->waiters before it first reads the counters, and a hit reads
 * point->waiters after it has updated them. So at least one of the two sees the other. */
#include "failpoints/sites/hazard.h"
#include "failpoints/sites/registry.h"
#include "failpoints/sites/sleep.h"

#ifndef RGUARD_NO_FAILPOINTS

#include <errno.h>
#include <string.h>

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

/* Returns the state of a wait, by the counters of the arming that it began in. A newer arming
 * cancels it. The caller holds the registry's lock. */
static int state(struct fp_waiting *w)
{
    struct fp_point *point = w->point;
    rguard__fp_expire(point);
    if (point->armings != w->arming) {
        return RGUARD_ECANCELED;
    }
    if (count_of(rguard__fp_counts_of_arming(point), w->event) >= w->n) {
        return 0;
    }
    w->expires_ns = point->program == NULL ? INT64_MAX : point->program->expires_ns;
    /* Threads that were paused when the point was disarmed have yet to count as released. */
    bool leaving = point->newest != NULL && w->event == RGUARD_FP_EVENT_RELEASED &&
                   __atomic_load_n(&point->paused_now, __ATOMIC_SEQ_CST) > 0;
    return point->program != NULL || leaving ? FP_PENDING : RGUARD_ECANCELED;
}

/* Registers @w as a waiter at @name, and returns its state. The caller holds the registry's
 * lock. */
static int join(struct fp_waiting *w, const char *name)
{
    w->point = rguard__fp_find_point(name);
    bool armed = w->point != NULL && w->point->program != NULL;
    if (strlen(name) > FP_MAX_NAME || (!armed && !rguard__fp_site_exists(name))) {
        return RGUARD_EUNKNOWN;
    }
    if (w->point == NULL) {
        return RGUARD_ECANCELED;
    }
    w->arming = w->point->armings;
    __atomic_add_fetch(&w->point->waiters, 1, __ATOMIC_SEQ_CST);
    rguard__fp_hazards_barrier();
    int rv = state(w);
    if (rv != FP_PENDING) {
        rguard__fp_wait_end(w);
    }
    return rv;
}

int rguard__fp_wait_begin(struct fp_waiting *w, const char *name, enum rguard_fp_event event,
                          uint64_t n)
{
    *w = (struct fp_waiting){.event = event, .n = n};
    rguard__fp_lock();
    int rv = join(w, name);
    rguard__fp_unlock();
    return rv;
}

int rguard__fp_wait_state(struct fp_waiting *w)
{
    rguard__fp_lock();
    int rv = state(w);
    rguard__fp_unlock();
    return rv;
}

void rguard__fp_wait_end(struct fp_waiting *w)
{
    __atomic_sub_fetch(&w->point->waiters, 1, __ATOMIC_SEQ_CST);
}

static int wait_until(struct fp_waiting *w, int64_t end)
{
    for (;;) {
        uint32_t seen = __atomic_load_n(&w->point->event, __ATOMIC_SEQ_CST);
        int rv = rguard__fp_wait_state(w);
        if (rv != FP_PENDING) {
            return rv;
        }
        if (rguard__fp_now_ns() >= end) {
            return -ETIMEDOUT;
        }
        (void)rguard__fp_futex_wait(&w->point->event, seen,
                                    end < w->expires_ns ? end : w->expires_ns);
    }
}

int rguard_fp_wait(const char *name, enum rguard_fp_event event, uint64_t n, int64_t timeout_ms)
{
    if (name == NULL || event >= FP_EVENTS || timeout_ms < 0) {
        return -EINVAL;
    }
    int64_t ns = timeout_ms < FP_MAX_SLEEP_NS / 1000000 ? timeout_ms * 1000000 : FP_MAX_SLEEP_NS;
    int64_t end = rguard__fp_now_ns() + ns;
    struct fp_waiting w;
    int rv = rguard__fp_wait_begin(&w, name, event, n);
    if (rv == FP_PENDING) {
        rv = wait_until(&w, end);
        rguard__fp_wait_end(&w);
    }
    return rv;
}

int rguard_fp_release(const char *name, uint32_t n)
{
    if (name == NULL) {
        return RGUARD_EUNKNOWN;
    }
    rguard__fp_lock();
    struct fp_point *point = rguard__fp_find_point(name);
    int rv = rguard__fp_site_exists(name) ? 0 : RGUARD_EUNKNOWN;
    if (point != NULL && point->program != NULL) {
        rv = (int)rguard__fp_permit(point->program, n);
    }
    rguard__fp_unlock();
    return rv;
}

#endif
