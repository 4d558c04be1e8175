/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TEST_FP_UTIL_H
#define RGUARD_TEST_FP_UTIL_H

/* The tests of failpoints share these helpers, for arming sites and running threads and
 * commands. */
#include <raftguard/failpoint.h>

#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include <cmocka.h>

#define assert_has(text, part)                          \
    do {                                                \
        const char *text_ = (text);                     \
        if (strstr(text_, (part)) == NULL) {            \
            fail_msg("%s is not in %s", (part), text_); \
        }                                               \
    } while (0)

/* ---- in this process ------------------------------------------------------------------------- */

static inline void set(const char *name, const char *program)
{
    struct rguard_fp_error err = {0, 0, ""};
    if (rguard_fp_set(name, program, &err) != 0) {
        fail_msg("%s=%s: %s", name, program, err.message);
    }
}

static inline struct rguard_fp_stat stat_of(const char *name)
{
    struct rguard_fp_stat stat = {.size = sizeof stat};
    assert_int_equal(rguard_fp_stat(name, &stat), 0);
    return stat;
}

/* This cmocka teardown disarms all failpoints and clears their context. */
static inline int off_all(void **state)
{
    (void)state;
    rguard_fp_off_all();
    for (enum rguard_fp_key k = 0; k < RGUARD_FP_KEY_MAX; k++) {
        (void)rguard_fp_context(k, 0);
    }
    return 0;
}

static inline pthread_t start_thread(void *(*fn)(void *), void *arg)
{
    pthread_t t;
    assert_int_equal(pthread_create(&t, NULL, fn, arg), 0);
    return t;
}

/* ---- other processes ------------------------------------------------------------------------- */

/* Waits for @child, and returns its exit code or the negated signal number. */
static inline int ended(pid_t child)
{
    int status;
    assert_int_equal(waitpid(child, &status, 0), child);
    return WIFEXITED(status) ? WEXITSTATUS(status) : -WTERMSIG(status);
}

/* This buffer holds the output of the last command. */
static char out[1 << 16];

/* Reads @fd to its end into out, and closes it. */
static inline void read_out(int fd)
{
    size_t n = 0;
    for (ssize_t got; (got = read(fd, out + n, sizeof out - 1 - n)) > 0;) {
        n += (size_t)got;
    }
    out[n] = '\0';
    close(fd);
}

/* Runs a program with its stdout and stderr going to `out`, and returns as ended() does. */
static inline int run_argv(char *const argv[])
{
    int fds[2];
    assert_int_equal(pipe2(fds, O_CLOEXEC), 0);
    pid_t child = fork();
    if (child == 0) {
        dup2(fds[1], STDOUT_FILENO);
        dup2(fds[1], STDERR_FILENO);
        execvp(argv[0], argv);
        _exit(127);
    }
    close(fds[1]);
    read_out(fds[0]);
    return ended(child);
}

__attribute__((format(printf, 1, 2))) static inline int shell(const char *fmt, ...)
{
    char line[8192];
    va_list ap;
    va_start(ap, fmt);
    vsnprintf(line, sizeof line, fmt, ap);
    va_end(ap);
    char sh[] = "sh";
    char c[] = "-c";
    return run_argv((char *const[]){sh, c, line, NULL});
}

static inline void write_file(const char *dir, const char *name, const char *text)
{
    char path[128];
    snprintf(path, sizeof path, "%s/%s", dir, name);
    FILE *f = fopen(path, "w");
    assert_non_null(f);
    fputs(text, f);
    fclose(f);
}

#endif
