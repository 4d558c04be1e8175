/* SPDX-License-Identifier: Apache-2.0 */
/* Learns that exit() has begun, before any destructor of the program runs.
 *
 * exit() first destroys the thread-local objects of its thread. Then it calls the atexit() functions
 * and the destructors of static objects, the newest first. So the handler has to be the newest, also
 * after the engine has made a static object on first use. It is therefore registered many times:
 *
 *     who calls exit()                          the handler is registered
 *     the main thread, or one that has opened   by a thread-local destructor, within exit()
 *       a replica, runs its loop, or has had
 *       a request canceled by exit()
 *     any other thread                          at the opening, and after the 1st, 2nd, 4th ...
 *                                               apply, read and tick of each loop
 *
 * A thread that merely ends runs its destructors too, and then leaves one more registration.
 *
 * Invariant: the handler waits for nothing without a time limit. */
#include "guard/fault/exit_handler.h"

#include "guard/fault/fault.h"
#include "guard/violation/ending.h"
#include "guard/violation/restart.h"
#include "guard/violation/text.h"

#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

/* A registration takes 32 bytes for good. After so many, only the main thread makes more. */
#define MOST_REGISTRATIONS 32768u

/* The C library has these for C++. It passes the status of exit() to a function of the first. The
 * second keeps the module at @dso loaded while the thread lives. */
extern int __cxa_atexit(void (*fn)(void *, int), void *arg, void *dso);
extern int __cxa_thread_atexit_impl(void (*fn)(void *), void *arg, void *dso);
extern void *__dso_handle __attribute__((visibility("hidden")));

static atomic_bool is_watching;
/* True if exit() was called in a job, which therefore never ends. */
static bool is_in_job;
/* This process has called rguard_exit_fails_in_calls(). The flag is true once that has changed the status. */
static _Atomic pid_t failing_process;
static bool has_other_status;
static void (*_Atomic bring_to_rest)(void);
/* True once this thread has the thread-local destructor. */
static RGUARD__PER_THREAD bool has_destructor;

static void await_jobs(void);

/* Ends the process with the status of its first exit(), and writes out what stdio has buffered. */
static void end_at_once(void)
{
    (void)fcloseall();
    _exit(rguard__exit_status());
}

/* Another thread may answer a canceled request with an exit() of its own. */
static void yield_to_first_exit(enum rguard__exit_part part)
{
    if (part > RGUARD__PART_CANCELED) {
        rguard__exit_set_failed();
    }
    rguard__exit_stand_by();
    end_at_once();
}

static void report_exit(int status, struct rguard__call call)
{
    char line[96];
    const char *const words = line;
    rguard__put(&(struct rguard__text){line, sizeof line, 0},
                "exit(%lu) was called in %s, which is a failure", (unsigned long)(status & 0xff),
                rguard__callback_name(call.callback));
    rguard__say_on_stderr(&words, 1);
}

static void handle_exit(void *unused, int status)
{
    (void)unused;
    if (!is_watching) {
        return;
    }
    rguard__repair_exits(); /* A fault that has led to this exit() still counts. */
    const enum rguard__exit_part part = rguard__exit_part();
    const bool is_failure =
        failing_process == getpid() && rguard__call_here().callback != RGUARD__CALLBACK_NONE;
    if (!rguard__exit_begin(is_failure ? EXIT_FAILURE : status)) {
        if (part != RGUARD__PART_EXITS) {
            yield_to_first_exit(part);
        }
        return;
    }
    is_in_job = part == RGUARD__PART_WORKER;
    if (__atomic_load_n(&rguard__restarting, __ATOMIC_SEQ_CST) != 0) {
        rguard__exit_set_failed();
    }
    rguard__apply_timeout_exits();
    if (is_failure && rguard__may_use_stderr()) {
        report_exit(status, rguard__call_here());
    }
    has_other_status = rguard__exit_status() != status;
    if (bring_to_rest != NULL) {
        bring_to_rest();
    }
    rguard__exit_phase = RGUARD__EXIT_DYING;
    await_jobs();
}

static void await_jobs(void)
{
    const uint64_t until_ms = rguard__clock_ns(CLOCK_MONOTONIC) / 1000000u + RGUARD__EXIT_WAIT_MS;
    while (rguard__exit_jobs() > (is_in_job ? 1u : 0u) && rguard__exit_nap(until_ms)) {
    }
}

bool rguard__exit_nap(uint64_t until_ms)
{
    if (rguard__exit_has_failed() || rguard__clock_ns(CLOCK_MONOTONIC) / 1000000u >= until_ms) {
        return false;
    }
    (void)usleep(1000);
    return true;
}

/* This runs after the program's handlers. libuv's destructor comes next, and joins the workers. It
 * would wait for ever for one that is stuck or parked, abort on one that has called exit(), and
 * fault on those of a parent process. */
static void leave_workers_behind(void)
{
    if (!rguard__exiting()) {
        return;
    }
    /* Two calls of exit() share one list, so the first may have taken the handler of the second. */
    if (rguard__exit_part() != RGUARD__PART_EXITS) {
        yield_to_first_exit(rguard__exit_part());
    }
    await_jobs();
    if (has_other_status || !rguard__exit_can_join_workers()) {
        end_at_once();
    }
}

/* ---- registering ----------------------------------------------------------------------------- */

static void handle_exit_for_tsan(int status, void *unused)
{
    handle_exit(unused, status);
}

static void register_handler(void *unused)
{
    static atomic_uint_fast64_t times;
    (void)unused;
    if (!is_watching || (times++ >= MOST_REGISTRATIONS && gettid() != getpid())) {
        return;
    }
    /* ThreadSanitizer does not pass the status on to a function of __cxa_atexit(). */
    (void)(RGUARD__TSAN ? on_exit(handle_exit_for_tsan, NULL)
                        : __cxa_atexit(handle_exit, NULL, &__dso_handle));
}

static void add_destructor(void)
{
    if (!has_destructor) {
        has_destructor = true;
        (void)__cxa_thread_atexit_impl(register_handler, NULL, &__dso_handle);
    }
}

void rguard__exit_watch(void)
{
    if (!atomic_exchange(&is_watching, true)) {
        pthread_atfork(NULL, NULL, rguard__exit_after_fork);
    }
    add_destructor();
    register_handler(NULL);
}

void rguard__exit_note_canceled(void)
{
    if (rguard__exiting() && rguard__exit_part() == RGUARD__PART_NONE) {
        rguard__exit_take_part(RGUARD__PART_CANCELED);
        add_destructor();
    }
}

void rguard__exit_calls(void (*rest)(void))
{
    bring_to_rest = rest;
}

void rguard_exit_fails_in_calls(void)
{
    failing_process = getpid();
}

void rguard__exit_renew_now(void)
{
    if (!rguard__exiting()) {
        add_destructor();
        register_handler(NULL);
    }
}

/* The main thread need not be one that calls the library. */
__attribute__((constructor(101))) static void watch_main_thread(void)
{
    (void)atexit(leave_workers_behind);
    add_destructor();
}
