/* SPDX-License-Identifier: Apache-2.0 */
#ifndef TEST_GUARD_UTIL_H
#define TEST_GUARD_UTIL_H

/* What the tests of guard/ share. cmocka replaces SIGSEGV's handler around every test, so whatever
 * faults runs in a forked child with the handlers it would have had, and is judged by its status.
 */
#include <errno.h>
#include <fcntl.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cmocka.h>

#include <raftguard/guard.h>

#include "common.h"
#include "guard/arena/window/window.h"

/* Returns the size that takes as many of this machine's pages as @bytes takes pages of 4 KiB. */
static inline size_t scaled(size_t bytes)
{
    return bytes * ((size_t)getpagesize() / 4096);
}

/* ---- children -------------------------------------------------------------------------------- */

/* cmocka's asserts jump to the parent's stack: a child says where it failed and exits. */
#define CHECK(expr)                                                             \
    do {                                                                        \
        if (!(expr)) {                                                          \
            fprintf(stderr, "# child: %s:%d: %s\n", __FILE__, __LINE__, #expr); \
            _exit(99);                                                          \
        }                                                                       \
    } while (0)

/* Runs @fn in a child; its wait status. @off: RGUARD_TEST_OFF for it, or NULL. Under ASan its
 * handlers stay what they were before cmocka: the sanitizer's. */
static inline int in_child_off(const char *off, void (*fn)(void))
{
    fflush(NULL);
    pid_t pid = fork();
    assert_true(pid >= 0);
    if (pid == 0) {
        struct rlimit none = {0, 0};
        setrlimit(RLIMIT_CORE, &none);
        static const int signals[] = {SIGSEGV, SIGBUS, SIGILL, SIGFPE, SIGABRT};
        for (size_t i = 0; i < sizeof signals / sizeof signals[0]; i++) {
            signal(signals[i], SIG_DFL);
        }
        if (off != NULL) {
            setenv("RGUARD_TEST_OFF", off, 1);
        }
        alarm(60);
        fn();
        _exit(0);
    }
    int status = 0;
    assert_int_equal(waitpid(pid, &status, 0), pid);
    return status;
}

static inline int in_child(void (*fn)(void))
{
    return in_child_off(NULL, fn);
}

#define assert_exits(status, code)                                              \
    do {                                                                        \
        int status_ = (status);                                                 \
        if (WIFSIGNALED(status_)) {                                             \
            fail_msg("the child was killed: %s", strsignal(WTERMSIG(status_))); \
        }                                                                       \
        assert_int_equal(WEXITSTATUS(status_), code);                           \
    } while (0)

#define assert_dies_of(status, signo)               \
    do {                                            \
        int status_ = (status);                     \
        assert_true(WIFSIGNALED(status_));          \
        assert_int_equal(WTERMSIG(status_), signo); \
    } while (0)

/* Runs this test program again with @variable set and @fd silenced; its wait status. */
static inline int run_again(const char *variable, const char *value, int fd, const char *flag,
                            const char *argument)
{
    fflush(NULL);
    pid_t pid = fork();
    assert_true(pid >= 0);
    if (pid == 0) {
        setrlimit(RLIMIT_CORE, &(struct rlimit){0, 0});
        setenv(variable, value, 1);
        dup2(open("/dev/null", O_WRONLY), fd);
        execl("/proc/self/exe", program_invocation_short_name, flag, argument, (char *)NULL);
        _exit(127);
    }
    int status = 0;
    assert_int_equal(waitpid(pid, &status, 0), pid);
    return status;
}

/* All tests of this program pass with RGUARD_FORCE=@what, too. Skips in such a run. */
static inline void assert_passes_forced(const char *what)
{
    if (getenv("RGUARD_FORCE") != NULL) {
        skip();
    }
    print_message("# RGUARD_FORCE=%s\n", what);
    assert_exits(run_again("RGUARD_FORCE", what, STDOUT_FILENO, NULL, NULL), 0);
}

/* In a child, for a child of its own. */
static inline void expect_child_exits(pid_t pid)
{
    int status = 0;
    CHECK(waitpid(pid, &status, 0) == pid && WIFEXITED(status) && WEXITSTATUS(status) == 0);
}

/* Faults are AddressSanitizer's in its builds. */
#define SKIP_UNDER_ASAN(reason)              \
    do {                                     \
        if (RGUARD__ASAN) {                  \
            print_message("# %s\n", reason); \
            skip();                          \
        }                                    \
    } while (0)

/* ---- arenas, windows, slots ------------------------------------------------------------------ */

/* ARENA(.bytes = 4096, .seal = ...): an arena with these options. */
#define ARENA(...) arena_with((struct rguard_arena_options){__VA_ARGS__})

static inline rguard_arena *arena_with(struct rguard_arena_options o)
{
    rguard_arena *a = NULL;
    o.size = sizeof o;
    CHECK(rguard_arena_create(&o, &a) == 0);
    return a;
}

static inline rguard_arena *make_arena(int slots, size_t bytes)
{
    return ARENA(.name = "test", .bytes = bytes, .slots = slots);
}

static inline rguard_window *make_window(rguard_arena **arenas, size_t n, size_t undo_bytes)
{
    struct rguard_window_options o = {
        .size = sizeof o, .arenas = arenas, .n_arenas = n, .undo_bytes = undo_bytes};
    rguard_window *w = NULL;
    if (rguard_window_create(&o, &w) != 0) {
        abort();
    }
    return w;
}

static inline uint8_t *make_slot(rguard_arena *a, size_t len)
{
    void *p = NULL;
    if (rguard_alloc(a, len, &p) != 0) {
        abort();
    }
    return p;
}

static inline struct rguard_arena_stats stats_of(const rguard_arena *a)
{
    struct rguard_arena_stats s = {.size = sizeof s};
    CHECK(rguard_arena_stats(a, &s) == 0);
    return s;
}

static inline struct rguard_owner owner_of(const void *p)
{
    struct rguard_owner o = {.size = sizeof o};
    CHECK(rguard_owner(p, &o) == 0);
    return o;
}

/* ---- the process ----------------------------------------------------------------------------- */

static inline void forget_violations(void)
{
    struct rguard_violation v;
    while (rguard_violation_next(&v, NULL) == 1) {
    }
}

/* Counts them without malloc, which might make one. */
static inline unsigned mappings(void)
{
    char buf[4096];
    unsigned lines = 0;
    int fd = open("/proc/self/maps", O_RDONLY);
    CHECK(fd >= 0);
    for (ssize_t n; (n = read(fd, buf, sizeof buf)) > 0;) {
        for (ssize_t i = 0; i < n; i++) {
            lines += buf[i] == '\n';
        }
    }
    close(fd);
    return lines;
}

/* ---- deeds, and bodies of windows ------------------------------------------------------------ */

/* A store that no instrumentation sees: it reaches the memory, or the page fault. */
__attribute__((noinline, unused)) RGUARD__RAW static void raw_store(volatile uint8_t *p, uint8_t v)
{
    *p = v;
}

__attribute__((noinline, unused)) RGUARD__RAW static uint8_t raw_load(const volatile uint8_t *p)
{
    return *p;
}

static inline void raw_invert(volatile uint8_t *p)
{
    raw_store(p, (uint8_t)~raw_load(p));
}

static inline int nothing(void *user)
{
    (void)user;
    return 0;
}

static __attribute__((noinline, unused)) int descend(volatile uint8_t *above, size_t depth)
{
    volatile uint8_t frame[4096];
    frame[0] = above[0];
    frame[4095] = (uint8_t)depth;
    return depth == 0 ? 0 : descend(frame, depth - 1) + frame[4095];
}

static inline int overflow_stack(void *user)
{
    volatile uint8_t top[1] = {1};
    *(volatile int *)user = descend(top, (size_t)1 << 20);
    return 0;
}

#endif
