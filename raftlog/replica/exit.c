/* SPDX-License-Identifier: Apache-2.0 */
/* This file lists the open replicas, and lets exit() wait until they are at rest (exit.h). */
#include "guard/fault/exit_handler.h"
#include "guard/support/support.h"
#include "raftlog/replica/replica.h"

#include <errno.h>
#include <limits.h>
#include <pthread.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

/* A handler stands still if it uses less than this part of a processor, so it may poll. */
#define STILL_PART 10u
/* A handler WORKS after this many periods in which it has not stood still. */
#define BUSY_PERIODS 5u

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static LIST_HEAD(rguard_exits, rguard_exit) replicas;

/* This is known about the handler that exit() is running. The mutex protects it. */
static struct watch
{
    /* A handler is WATCHED once on_handler_end() is to follow it, and SERVED once a loop has gone on
     * for it. */
    enum { UNWATCHED, WATCHED, SERVED } stage;
    enum rguard_exit_pace pace;
    /* The present period began at this time, and with this processor time of the exiting thread. */
    uint64_t since_ms, used_ns;
    unsigned busy_periods;
} watch;
/* True if the exiting thread has slept in the library since the watch last looked. */
static atomic_bool has_awaited;
/* The marks from 1 to this number have yet to be passed. exit() passes the newest first. */
static atomic_uint marks;

static uint64_t now_ms(void)
{
    return rguard__clock_ns(CLOCK_MONOTONIC) / 1000000u;
}

/* Returns true if the thread @tid cannot be running a loop: it is the caller, or has ended. */
static bool runs_no_loop(uint32_t tid)
{
    return tid == rguard__tid() || (syscall(SYS_tgkill, getpid(), tid, 0) != 0 && errno == ESRCH);
}

/* The exiting thread may be in a signal handler, and hold the mutex itself. */
static bool are_at_rest(bool is_last)
{
    bool are = true;
    if (pthread_mutex_trylock(&mutex) != 0) {
        return false;
    }
    for (struct rguard_exit *e = LIST_FIRST(&replicas); e != NULL; e = LIST_NEXT(e, link)) {
        are &= e->hold != NULL ? e->hold(e->user, is_last)
                               : rguard__engine_is_dying() || runs_no_loop(e->tid);
    }
    pthread_mutex_unlock(&mutex);
    return are;
}

static void bring_to_rest(void)
{
    const uint64_t until_ms = now_ms() + RGUARD__EXIT_WAIT_MS;
    while (!are_at_rest(false) && rguard__exit_await(until_ms)) {
    }
    (void)are_at_rest(true);
    rguard__exit_end_vouching();
}

/* The library's handler calls this once, before any handler of the program. */
static void begin_exit(void)
{
    if (pthread_mutex_trylock(&mutex) == 0) {
        for (struct rguard_exit *e = LIST_FIRST(&replicas); e != NULL; e = LIST_NEXT(e, link)) {
            rguard__note_exit(
                (rguard_replica *)(void *)((char *)e - offsetof(rguard_replica, exit)));
        }
        pthread_mutex_unlock(&mutex);
    }
    bring_to_rest();
}

/* The child of a fork has none of its parent's loops. */
static void forget_all(void)
{
    if (pthread_mutex_trylock(&mutex) == 0) {
        for (struct rguard_exit *e = LIST_FIRST(&replicas); e != NULL; e = LIST_NEXT(e, link)) {
            e->is_listed = false;
        }
    }
    mutex = (pthread_mutex_t)PTHREAD_MUTEX_INITIALIZER;
    LIST_INIT(&replicas);
    watch = (struct watch){.stage = UNWATCHED};
}

static void prepare(void)
{
    pthread_atfork(NULL, NULL, forget_all);
    rguard__exit_calls(begin_exit);
}

void rguard__exit_add(rguard_replica *rep)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, prepare);
    rep->exit.tid = rguard__tid();
    pthread_mutex_lock(&mutex);
    rep->exit.is_listed = true;
    LIST_INSERT_HEAD(&replicas, &rep->exit, link);
    pthread_mutex_unlock(&mutex);
}

void rguard__exit_remove(rguard_replica *rep)
{
    pthread_mutex_lock(&mutex);
    if (rep->exit.is_listed) {
        rep->exit.is_listed = false;
        LIST_REMOVE(&rep->exit, link);
    }
    pthread_mutex_unlock(&mutex);
}

void rguard__exit_holds(rguard_replica *rep, bool (*hold)(void *user, bool is_last), void *user)
{
    pthread_mutex_lock(&mutex);
    rep->exit.hold = hold;
    rep->exit.user = user;
    pthread_mutex_unlock(&mutex);
}

bool rguard__exit_tick(rguard_replica *rep)
{
    static thread_local uint64_t ticks;
    if (!rep->exit.is_listed) {
        return false;
    }
    rguard__exit_take_part(RGUARD__PART_LOOP);
    rep->exit.tid = rguard__tid();
    rguard__exit_renew(&ticks);
    /* The exiting thread's own loop runs only because the program has run it again. */
    if (!rguard__exiting() || rguard__exit_part() == RGUARD__PART_EXITS) {
        return false;
    }
    /* A service's loop is held instead, so that it can still serve the exiting thread. */
    if (rep->exit.hold != NULL) {
        return false;
    }
    return !rguard__is_closing(&rep->node);
}

/* ---- a handler that waits for a held loop ---------------------------------------------------- */

bool rguard__exit_await(uint64_t until_ms)
{
    if (rguard__exit_part() == RGUARD__PART_EXITS) {
        has_awaited = true;
    }
    return rguard__exit_nap(until_ms);
}

void rguard__exit_end_vouching(void)
{
    const uint64_t until_ms = now_ms() + RGUARD__EXIT_WAIT_MS;
    rguard__exit_vouch(false);
    while (rguard__exit_vouched_jobs() > 0 && rguard__exit_await(until_ms)) {
    }
}

/* A function that is registered during exit() runs as soon as the present handler has returned. */
static void on_handler_end(void)
{
    pthread_mutex_lock(&mutex);
    const bool was_served = watch.stage == SERVED;
    watch.stage = UNWATCHED;
    pthread_mutex_unlock(&mutex);
    if (was_served) {
        bring_to_rest();
    }
}

static void begin_period(enum rguard_exit_pace pace, unsigned busy_periods)
{
    watch = (struct watch){watch.stage, pace, now_ms(), rguard__exit_used_ns(), busy_periods};
}

static enum rguard_exit_pace measure_pace(void)
{
    const uint64_t ms = now_ms() - watch.since_ms;
    if (watch.stage == UNWATCHED) {
        /* Without on_handler_end(), a loop that went on could not be brought to rest before the next handler. */
        watch.stage = atexit(on_handler_end) == 0 ? WATCHED : UNWATCHED;
        begin_period(watch.stage == WATCHED ? RGUARD_EXIT_MOVES : RGUARD_EXIT_WORKS, 0);
    } else if (atomic_exchange(&has_awaited, false)) {
        /* The handler has waited for the library itself, and not for the request of another thread. */
        begin_period(RGUARD_EXIT_MOVES, 0);
    } else if (ms >= RGUARD_EXIT_STILL_MS) {
        const bool is_still = (rguard__exit_used_ns() - watch.used_ns) / 1000000u < ms / STILL_PART;
        const unsigned busy = watch.busy_periods + 1;
        if (is_still) {
            begin_period(RGUARD_EXIT_WAITS, 0);
        } else {
            begin_period(busy < BUSY_PERIODS ? RGUARD_EXIT_MOVES : RGUARD_EXIT_WORKS, busy);
        }
    }
    return watch.pace;
}

enum rguard_exit_pace rguard__exit_pace(void (*release)(void *user), void *user)
{
    /* The exiting thread may hold the mutex, and need one that the caller holds. */
    if (pthread_mutex_trylock(&mutex) != 0) {
        return RGUARD_EXIT_MOVES;
    }
    const enum rguard_exit_pace pace = measure_pace();
    if (pace == RGUARD_EXIT_WAITS) {
        watch.stage = SERVED;
        release(user);
    }
    pthread_mutex_unlock(&mutex);
    return pace;
}

static void pass_mark(void)
{
    marks--;
    if (rguard__exit_part() == RGUARD__PART_EXITS) {
        bring_to_rest();
    }
}

unsigned rguard__exit_mark(void)
{
    pthread_mutex_lock(&mutex);
    const unsigned mark = !rguard__exiting() && atexit(pass_mark) == 0 ? ++marks : UINT_MAX;
    pthread_mutex_unlock(&mutex);
    return mark;
}

bool rguard__exit_has_passed(unsigned mark)
{
    return marks < mark;
}
