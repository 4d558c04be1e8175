/* SPDX-License-Identifier: Apache-2.0 */
/* This file puts a failpoint at the beginning of each of the engine's callbacks, and of a query. The text of
 * return() says how the callback fails:
 *
 *     rguard-fp set raftlog/engine/snapshot '1*return(null)'
 *
 * A failpoint forgets its count when its process is killed, and a forked child counts by itself. So
 * `rguard-chaos matrix` keeps the counts in a file, which the variable RGUARD_MATRIX_FILE names. An armed
 * failpoint then acts only while that file has faults left for it. */
#include <dlfcn.h>
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sysexits.h>
#include <unistd.h>

#include "parts.h"

/* A slow callback computes for WORK_NS and then sleeps for REST_US, which takes a tenth of a processor. */
#define WORK_NS        2000000u
#define REST_US        18000u
#define SLOW_MS        3000u
#define MOST_CALLBACKS 32u

/* failpoints/matrix/member.py maps the same file. The tool writes the two times and @left. */
static struct shared
{
    uint64_t apply_timeout_ms, slow_ms;
    /* This counts the starts of the program, those in place too. The last fault has followed the start
     * with the number @faulty_start. */
    _Atomic uint64_t starts, faulty_start;
    /* Each callback of this engine has an element, and the others have no name. */
    struct counts
    {
        char name[16];
        _Atomic uint64_t left, fired;
    } of[MOST_CALLBACKS];
} *shared;

static struct rguard_engine inner;

/* ---- the ways to fail ------------------------------------------------------------------------ */

static void read_null(void)
{
    static const volatile char *volatile nowhere;
    (void)*nowhere;
}

/* A program in C has no C++ runtime, so this loads one, and calls std::__throw_runtime_error(). */
static void throw_exception(void)
{
    void (*thrower)(const char *what);
    void *runtime = dlopen("libstdc++.so.6", RTLD_NOW);
    void *found = runtime != NULL ? dlsym(runtime, "_ZSt21__throw_runtime_errorPKc") : NULL;
    if (found == NULL) {
        errx(EX_CONFIG, "a failpoint cannot throw: %s", dlerror());
    }
    memcpy(&thrower, &found, sizeof thrower);
    thrower("thrown by a failpoint");
}

static void call_exit(void)
{
    exit(EXIT_FAILURE);
}

static void kill_process(void)
{
    (void)raise(SIGKILL);
}

static void overrun_block(void)
{
    enum { BYTES = 64, EXCESS = 16 };
    volatile char *volatile block = malloc(BYTES);
    for (size_t i = 0; block != NULL && i < BYTES + EXCESS; i++) {
        block[i] = 'x';
    }
    free((void *)(uintptr_t)block);
}

static void hang(void)
{
    for (;;) {
        pause();
    }
}

static uint64_t now_ns(clockid_t clock)
{
    struct timespec t = {0};
    (void)clock_gettime(clock, &t);
    return (uint64_t)t.tv_sec * 1000000000 + (uint64_t)t.tv_nsec;
}

static void work_slowly(void)
{
    const uint64_t ms = shared != NULL ? shared->slow_ms : SLOW_MS;
    const uint64_t end = now_ns(CLOCK_MONOTONIC) + ms * 1000000;
    while (now_ns(CLOCK_MONOTONIC) < end) {
        const uint64_t rest_at = now_ns(CLOCK_THREAD_CPUTIME_ID) + WORK_NS;
        while (now_ns(CLOCK_THREAD_CPUTIME_ID) < rest_at) {
        }
        usleep(REST_US);
    }
}

/* Returns true if the callback @name is to fail now, and counts that. */
static bool take_fault(const char *name)
{
    for (size_t i = 0; shared != NULL && i < MOST_CALLBACKS; i++) {
        struct counts *c = &shared->of[i];
        for (uint64_t left = c->left; left > 0 && strcmp(c->name, name) == 0;) {
            if (atomic_compare_exchange_weak(&c->left, &left, left - 1)) {
                c->fired++;
                shared->faulty_start = shared->starts;
                return true;
            }
        }
    }
    return shared == NULL;
}

/* Has the callback @name fail in the way @how, unless that is NULL. Returns 0 or the callback's error. */
static int fail(const char *name, const char *how)
{
    static const struct
    {
        const char *name;
        void (*act)(void);
    } ways[] = {{"null", read_null}, {"abort", abort},       {"throw", throw_exception},
                {"exit", call_exit}, {"kill", kill_process}, {"overrun", overrun_block},
                {"hang", hang},      {"slow", work_slowly}};
    if (how == NULL || !take_fault(name)) {
        return 0;
    }
    for (size_t i = 0; i < sizeof ways / sizeof *ways; i++) {
        if (strcmp(how, ways[i].name) == 0) {
            ways[i].act();
            return 0;
        }
    }
    if (strcmp(how, "error") != 0) {
        errx(EX_CONFIG, "raftlog/engine/%s: \"%s\" is no way to fail", name, how);
    }
    return -ENOMEM;
}

/* ---- the callbacks --------------------------------------------------------------------------- */

#define FAULT(name) fail(#name, RGUARD_FP_TEXT("raftlog/engine/" #name, "the callback begins"))

/* Each row has a callback's result, its name, its parameters, and the same as arguments. */
/* clang-format off */
#define CALLBACKS(X)                                                                               \
    X(STATUS, apply, (void *u, uint64_t i, const void *c, size_t n, void **r), (u, i, c, n, r))    \
    X(NUMBER, digest, (void *u), (u))                                                              \
    X(VOID, prefetch, (void *u, const void *cmd, size_t len), (u, cmd, len))                       \
    X(STATUS, commit, (void *u, const struct rguard_mark *mark), (u, mark))                        \
    X(VOID, rollback, (void *u), (u))                                                              \
    X(STATUS, put_seat, (void *u, uint32_t seat, const void *record), (u, seat, record))           \
    X(STATUS, snapshot, (void *u, void **data, size_t *len), (u, data, len))                       \
    X(STATUS, freeze, (void *u, size_t *len), (u, len))                                            \
    X(STATUS, read_frozen, (void *u, void *buf, size_t len), (u, buf, len))                        \
    X(VOID, thaw, (void *u), (u))                                                                  \
    X(VOID, view_prepare, (void *u), (u))                                                          \
    X(STATUS, view_open, (void *u, uint64_t index, void **view), (u, index, view))                 \
    X(STATUS, view_write, (void *u, void *view, rguard_stream *out), (u, view, out))               \
    X(STATUS, view_files, (void *u, void *view, const char *dir), (u, view, dir))                  \
    X(VOID, view_close, (void *u, void *view), (u, view))                                          \
    X(STATUS, digest_snapshot, (void *u, const struct rguard_load *w, uint64_t *d), (u, w, d))     \
    X(STATUS, restore, (void *u, const void *data, size_t len), (u, data, len))                    \
    X(STATUS, load_begin, (void *u, const struct rguard_load *what), (u, what))                    \
    X(STATUS, load, (void *u, const struct rguard_load *what), (u, what))                          \
    X(VOID, load_end, (void *u, int status), (u, status))                                          \
    X(STATUS, durable, (void *u, struct rguard_mark *mark), (u, mark))                             \
    X(STATUS, get_seat, (void *u, uint32_t seat, void *record), (u, seat, record))

#define DEFINE_STATUS(name, parameters, arguments) \
    static int failing_##name parameters { const int rc = FAULT(name); return rc != 0 ? rc : inner.name arguments; }
#define DEFINE_NUMBER(name, parameters, arguments) \
    static uint64_t failing_##name parameters { (void)FAULT(name); return inner.name arguments; }
#define DEFINE_VOID(name, parameters, arguments) \
    static void failing_##name parameters { (void)FAULT(name); inner.name arguments; }
#define DEFINE(result, name, parameters, arguments) DEFINE_##result(name, parameters, arguments)
/* clang-format on */

CALLBACKS(DEFINE)

int rguard__test_query_fault(void)
{
    return FAULT(query);
}

/* ---- opening --------------------------------------------------------------------------------- */

static void map_shared(const char *path)
{
    const int fd = open(path, O_RDWR | O_CLOEXEC);
    if (fd < 0 || lseek(fd, 0, SEEK_END) != sizeof *shared) {
        errx(EX_CONFIG, "RGUARD_MATRIX_FILE: %s is not a file of this release's matrix", path);
    }
    shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (shared == MAP_FAILED) {
        err(EX_CONFIG, "%s", path);
    }
    close(fd);
}

/* Tells the tool that the engine has the callback @name. */
static void announce(const char *name)
{
    static size_t n;
    if (shared != NULL) {
        strcpy(shared->of[n++].name, name);
    }
}

void rguard__test_add_callback_faults(struct rguard_engine *engine,
                                      struct rguard_replica_options *o)
{
    const char *path = secure_getenv("RGUARD_MATRIX_FILE");
    if (path != NULL) {
        map_shared(path);
    }
    inner = *engine;
#define WRAP(result, name, parameters, arguments) \
    if (inner.name != NULL) {                     \
        engine->name = failing_##name;            \
        announce(#name);                          \
    }
    CALLBACKS(WRAP)
    announce("query");
    if (shared != NULL) {
        o->apply_timeout_ms = shared->apply_timeout_ms;
        shared->starts++;
    }
}
