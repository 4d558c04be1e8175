/* SPDX-License-Identifier: Apache-2.0 */
/* Blocks a thread inside a point: for sleep, pause and hang, and for the second name of an order
 * line.
 *
 * Invariants
 *   - Every wait is on a futex word that changes after the thing that is waited for: a change
 *     between the test and the sleep makes the sleep return at once.
 *   - gate = threads in pause << 32 | permits, permits <= threads: unused permits vanish as paused
 *     threads leave, so a release never frees a thread that pauses later.
 *   - Deadlines are absolute: signals do not stretch them. */
#include "failpoints/sites/sleep.h"

#ifndef RGUARD_NO_FAILPOINTS

#include <errno.h>
#include <linux/futex.h>
#include <sys/eventfd.h>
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
    __atomic_add_fetch(word, 1, __ATOMIC_SEQ_CST);
    syscall(SYS_futex, word, FUTEX_WAKE_PRIVATE, INT32_MAX, NULL, NULL, 0);
}

/* Returns the time @ns from now, but no later than @limit. */
static int64_t later(int64_t ns, int64_t limit)
{
    int64_t end = rguard__fp_now_ns() + ns;
    return end < limit ? end : limit;
}

/* ---- sleep and pause ------------------------------------------------------------------------- */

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

/* Ends this thread's pause by using up a permit in @gate (fp_program.gate). Returns false if there
 * is none. */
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

/* Takes this thread out of the count of paused threads in @gate without using a permit, and drops
 * one if there would be more permits than threads. */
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
    __atomic_add_fetch(&program->released, 1, __ATOMIC_SEQ_CST);
    rguard__fp_notify(point);
}

uint32_t rguard__fp_permit(struct fp_program *program, uint32_t n)
{
    uint64_t g = __atomic_load_n(&program->gate, __ATOMIC_SEQ_CST);
    uint64_t give;
    do {
        RGUARD_TEST_ASSERT((uint32_t)g <= g >> 32); /* no more permits than paused threads */
        uint64_t free = (g >> 32) - (uint32_t)g;
        give = n < free ? n : free;
    } while (!__atomic_compare_exchange_n(&program->gate, &g, g + give, true, __ATOMIC_SEQ_CST,
                                          __ATOMIC_SEQ_CST));
    rguard__fp_futex_wake(&program->wakeups);
    return (uint32_t)give;
}

/* ---- order lines ----------------------------------------------------------------------------- */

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
    rguard__fp_futex_wake(&point->passed);
}

/* ---- threads that wait for a point's counters ------------------------------------------------ */

/* This atomic variable is the control thread's eventfd, or -1. */
static int notify_fd = -1;

void rguard__fp_notify_through(int fd)
{
    __atomic_store_n(&notify_fd, fd, __ATOMIC_SEQ_CST);
}

void rguard__fp_notify(struct fp_point *point)
{
    if (__atomic_load_n(&point->waiters, __ATOMIC_SEQ_CST) == 0) {
        return;
    }
    rguard__fp_futex_wake(&point->event);
    int fd = __atomic_load_n(&notify_fd, __ATOMIC_SEQ_CST);
    if (fd >= 0) {
        (void)eventfd_write(fd, 1); /* it fails only if it is readable anyway */
    }
}

#endif
