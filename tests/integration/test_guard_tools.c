/* SPDX-License-Identifier: Apache-2.0 */
/* The guard under other tools: valgrind's memcheck must be quiet about a program in order, name a
 * bad store into an arena, and see the trap land. Its machine code must show a signal handler that
 * calls nothing unsafe. The program that both look at is this one. */
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include <raftguard/guard.h>

#include "sh.h"
#include "unit.h"

static rguard_arena *arenas[2];
static rguard_window *window;
static uint8_t *slots[2];

static int in_order(void *user)
{
    void *fresh = NULL;
    (void)user;
    for (int i = 0; i < 2; i++) {
        if (rguard_touch(slots[i], 64) != 0 || rguard_alloc(arenas[i], 100, &fresh) != 0 ||
            rguard_free(arenas[i], fresh) != 0) {
            return 1;
        }
        memset(slots[i], 2, 64);
    }
    return *(int *)user;
}

static int overrun(void *user)
{
    volatile uint8_t *p = user;
    p[64] = 1;
    return 0;
}

static int program(const char *what)
{
    struct rguard_violation v;
    if (rguard_guard_init(NULL) != 0) {
        return 2;
    }
    for (int i = 0; i < 2; i++) {
        struct rguard_arena_options o = {
            .size = sizeof o, .name = "v", .bytes = 1 << 20, .slots = i};
        void *p = NULL;
        if (rguard_arena_create(&o, &arenas[i]) != 0 || rguard_alloc(arenas[i], 64, &p) != 0) {
            return 3;
        }
        slots[i] = p;
        memset(slots[i], 1, 64);
    }
    struct rguard_window_options w = {.size = sizeof w, .arenas = arenas, .n_arenas = 2};
    if (rguard_window_create(&w, &window) != 0) {
        return 4;
    }
    for (int result = 0; result < 20; result++) {
        int fail = result % 2;
        if (rguard_window_run(window, 1, 1, in_order, &fail, &v) != fail ||
            rguard_check(arenas[0], RGUARD_CHECK_FULL, NULL) != 0 || slots[0][5] == 0) {
            return 5;
        }
    }
    if (strcmp(what, "packed") == 0) { /* lands in the canary: memcheck alone sees it at once */
        rguard_window_run(window, 1, 2, overrun, slots[0], &v);
    }
    if (strcmp(what, "guarded") == 0) {
        for (int i = 0; i < 5; i++) {
            if (rguard_window_run(window, 1, 2, overrun, slots[1], &v) != RGUARD_EVIOLATION ||
                v.class_ != RGUARD_CLASS_PRECISE) {
                return 6;
            }
        }
    }
    return 0;
}

#define MEMCHECK    "valgrind --error-exitcode=99"
#define SIGNAL_SAFE "python3 tests/lib/signal-safe.py"

/* @tool with its options, on this program or, if not NULL, on @other beside the folder of this
 * one. */
static int run(const char *tool, const char *other, const char *arguments)
{
    char self[512];
    ssize_t n = readlink("/proc/self/exe", self, sizeof self - 1);
    assert_true(n > 0);
    self[n] = '\0';
    if (other != NULL) {
        *strrchr(self, '/') = '\0';
        *strrchr(self, '/') = '\0';
    }
    return sh_run("%s %s%s %s", tool, self, other != NULL ? other : "", arguments);
}

static void need_valgrind(void)
{
    if (system("valgrind --version >/dev/null 2>&1") != 0) {
        print_message("# valgrind is not installed\n");
        skip();
    }
}

TEST(test_memcheck)
{
    need_valgrind();
#if !__has_include(<valgrind/memcheck.h>)
    print_message("# built without valgrind/memcheck.h\n");
    skip();
#endif
    assert_int_equal(run(MEMCHECK, NULL, "--program nothing"), 0);
    sh_printed("ERROR SUMMARY: 0 errors");
    assert_int_equal(run(MEMCHECK, NULL, "--program packed"), 99);
    sh_printed("Invalid write of size 1");
    sh_printed("overrun (test_guard_tools.c");
    assert_int_equal(run(MEMCHECK, NULL, "--program guarded"), 99);
    sh_printed("Invalid write of size 1");
    assert_null(strstr(sh_output, "Process terminating"));
}

/* Some cells of the detection matrix: each takes half a second here. All of them take minutes, and
 * agree. */
TEST(test_matrix)
{
    need_valgrind();
    int rc = run("RGUARD_FORCE= RGUARD_MATRIX_STEP=37 valgrind -q", "/unit/test_guard_matrix", "");
    if (rc != 0 || strstr(sh_output, "# 18 cells, 0 not as expected") == NULL) {
        fail_msg("exit code %d\n%s", rc, sh_output);
    }
}

TEST(test_handler_is_signal_safe)
{
    if (system("command -v python3 >/dev/null && command -v objdump >/dev/null") != 0) {
        print_message("# python3 or objdump is not installed\n");
        skip();
    }
    sh_exited(run(SIGNAL_SAFE, NULL, ""), 0);
    assert_int_equal(run(SIGNAL_SAFE, NULL, "rguard_arena_create"), 1);
    sh_printed("pthread_mutex_lock");
}

int main(int argc, char **argv)
{
    if (argc == 3 && strcmp(argv[1], "--program") == 0) {
        return program(argv[2]);
    }
    return run_all_tests(NULL, NULL);
}
