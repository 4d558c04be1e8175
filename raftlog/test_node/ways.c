/* SPDX-License-Identifier: Apache-2.0 */
/* The ways in which a failpoint of callbacks.c has an engine fail. Each fault is real: the library learns of it
 * only as it would from a program. docs/testing/matrix.md describes them for users. */
#include <dlfcn.h>
#include <err.h>
#include <errno.h>
#include <pthread.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sysexits.h>
#include <time.h>
#include <unistd.h>

#include "parts.h"

/* A slow callback computes for WORK_NS and then sleeps for REST_US, which takes a tenth of a processor. */
#define WORK_NS     2000000u
#define REST_US     18000u
#define BLOCK_BYTES 64u
/* A way with this prefix happens on a new thread, for which the callback waits. */
#define WORKER "worker_"

uint64_t rguard__test_slow_ms = 3000;

/* The compiler cannot know this value, so it leaves the faults as they are written. */
static volatile uintptr_t zero;

/* ---- crashes --------------------------------------------------------------------------------- */

static void read_at(uintptr_t address)
{
    (void)*(const volatile char *)(zero + address);
}

static void read_null(void)
{
    read_at(0);
}

/* A program finds a header before a null pointer so. */
static void read_below_null(void)
{
    read_at((uintptr_t)-16);
}

/* The address is too far from null for a field of a struct, and far below any mapping. */
static void read_wildly(void)
{
    read_at(0x12345678);
}

/* Some processors give a quotient in place of a signal. */
static void divide_by_zero(void)
{
    static volatile uintptr_t dividend = 7;
    dividend = dividend / zero;
    (void)raise(SIGFPE);
}

static void recurse(const volatile char *above)
{
    static void (*volatile again)(const volatile char *) = recurse;
    volatile char frame[512] = {*above};
    again(frame);
    frame[1] = 0; /* Without this, the call would be a jump. */
}

static void overflow_stack(void)
{
    recurse("");
}

static void trap(void)
{
    __builtin_trap();
}

static void call_exit(void)
{
    exit(EXIT_FAILURE);
}

/* A supervisor does not restart a process that ends with this status. */
static void exit_for_good(void)
{
    exit(EX_SOFTWARE);
}

static void kill_process(void)
{
    (void)raise(SIGKILL);
}

/* ---- exceptions ------------------------------------------------------------------------------ */

/* A program in C has no C++ runtime, so this loads one. It sets the function pointer at @function to what a
 * program in C++ would call by the name @symbol. */
static void find_in_cpp(const char *symbol, void *function)
{
    const bool is_loaded = dlopen("libstdc++.so.6", RTLD_NOW | RTLD_GLOBAL) != NULL;
    void *found = is_loaded ? dlsym(RTLD_DEFAULT, symbol) : NULL;
    if (found == NULL) {
        errx(EX_CONFIG, "a failpoint cannot throw: %s", dlerror());
    }
    memcpy(function, &found, sizeof found);
}

static void throw_exception(void)
{
    void (*throw_runtime_error)(const char *what);
    find_in_cpp("_ZSt21__throw_runtime_errorPKc", &throw_runtime_error);
    throw_runtime_error("thrown by a failpoint");
}

static void allocate_too_much(void)
{
    void *(*operator_new)(size_t bytes);
    find_in_cpp("_Znwm", &operator_new);
    (void)operator_new((size_t)1 << 50);
}

/* ---- errors on the heap ---------------------------------------------------------------------- */

static void overrun_block(void)
{
    enum { EXCESS = 16 };
    volatile char *volatile block = malloc(BLOCK_BYTES);
    for (size_t i = 0; block != NULL && i < BLOCK_BYTES + EXCESS; i++) {
        block[i] = 'x';
    }
    free((void *)(uintptr_t)block);
}

/* The length is -1, as after a subtraction that has wrapped. No padding could hold that. */
static void copy_too_much(void)
{
    static void *(*volatile copy)(void *, const void *, size_t) = memcpy;
    char *to = malloc(BLOCK_BYTES), *from = calloc(1, BLOCK_BYTES);
    copy(to, from, zero - 1);
    free(from);
    free(to);
}

static void free_inside_block(void)
{
    static void (*volatile release)(void *) = free;
    char *volatile block = malloc(BLOCK_BYTES);
    release(block + BLOCK_BYTES / 2);
}

/* ---- calls that take long -------------------------------------------------------------------- */

static uint64_t now_ns(clockid_t clock)
{
    struct timespec t = {0};
    (void)clock_gettime(clock, &t);
    return (uint64_t)t.tv_sec * 1000000000 + (uint64_t)t.tv_nsec;
}

static void work_slowly(void)
{
    const uint64_t end = now_ns(CLOCK_MONOTONIC) + rguard__test_slow_ms * 1000000;
    while (now_ns(CLOCK_MONOTONIC) < end) {
        const uint64_t rest_at = now_ns(CLOCK_THREAD_CPUTIME_ID) + WORK_NS;
        while (now_ns(CLOCK_THREAD_CPUTIME_ID) < rest_at) {
        }
        usleep(REST_US);
    }
}

static void spin(void)
{
    for (;;) {
        work_slowly();
    }
}

static void hang(void)
{
    for (;;) {
        pause();
    }
}

/* ---- on a worker ----------------------------------------------------------------------------- */

struct task
{
    const char *callback, *way;
    int error;
};

static void *run_task(void *task)
{
    struct task *t = task;
    t->error = rguard__test_fail(t->callback, t->way);
    return NULL;
}

static int fail_on_worker(const char *callback, const char *way)
{
    struct task task = {callback, way, 0};
    pthread_t thread;
    if (pthread_create(&thread, NULL, run_task, &task) != 0) {
        errx(EX_OSERR, "raftlog/engine/%s: no thread can be started", callback);
    }
    (void)pthread_join(thread, NULL);
    return task.error;
}

/* ---- the table ------------------------------------------------------------------------------- */

int rguard__test_fail(const char *callback, const char *way)
{
    static const struct
    {
        const char *name;
        void (*act)(void);
        int error;
    } ways[] = {
        {"error", NULL, -ENOMEM},
        {"eio", NULL, -EIO},
        {"enospc", NULL, -ENOSPC},
        {"notnow", NULL, RGUARD_ENOTNOW},
        {"null", read_null, 0},
        {"below", read_below_null, 0},
        {"wild", read_wildly, 0},
        {"division", divide_by_zero, 0},
        {"stack", overflow_stack, 0},
        {"trap", trap, 0},
        {"abort", abort, 0},
        {"exit", call_exit, 0},
        {"exit70", exit_for_good, 0},
        {"kill", kill_process, 0},
        {"throw", throw_exception, 0},
        {"huge", allocate_too_much, 0},
        {"overrun", overrun_block, 0},
        {"copy", copy_too_much, 0},
        {"free", free_inside_block, 0},
        {"slow", work_slowly, 0},
        {"spin", spin, 0},
        {"hang", hang, 0},
    };
    if (strncmp(way, WORKER, strlen(WORKER)) == 0) {
        return fail_on_worker(callback, way + strlen(WORKER));
    }
    for (size_t i = 0; i < sizeof ways / sizeof *ways; i++) {
        if (strcmp(way, ways[i].name) != 0) {
            continue;
        }
        if (ways[i].act != NULL) {
            ways[i].act();
        }
        return ways[i].error;
    }
    errx(EX_CONFIG, "raftlog/engine/%s: \"%s\" is no way to fail", callback, way);
}
