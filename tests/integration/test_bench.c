/* SPDX-License-Identifier: Apache-2.0 */
/* rguard-bench as a user runs it: its rows, the file it leaves, its exit codes, and
 * that it leaves nothing else, however it ends. What the figures are is no matter here. */
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/inotify.h>
#include <sys/wait.h>

#include <poll.h>
#include <signal.h>
#include <time.h>
#include <unistd.h>

#include "sh.h"
#include "unit.h"

static int setup(void **state)
{
    static char dir[128];
    sh_make_dir(dir, sizeof dir);
    *state = dir;
    return 0;
}

static int teardown(void **state)
{
    char path[200];
    snprintf(path, sizeof path, "%s/bench.json", (char *)*state);
    unlink(path);
    return rmdir(*state); /* fails the test when anything else was left behind */
}

/* Runs `PREFIX BIN/rguard-bench ARGS`, both streams into sh_output; its exit code. */
static int bench(const char *prefix, const char *args)
{
    int code = sh_run("%s \"${RGUARD_BIN:?}/rguard-bench\" %s", prefix, args);
    assert_int_not_equal(code, 255);
    return code;
}

TEST(test_the_list_has_each_row_with_its_anchor)
{
    assert_int_equal(bench("", "--list"), 0);
    sh_printed("wal.append_4k_qd1               raw durable write of 4 KiB\n");
    sh_printed("raftlog.idle_cost ");
}

TEST(test_usage)
{
    assert_int_equal(bench("", "--help"), 0);
    sh_printed("--seconds");
    assert_int_equal(bench("", "-h"), 0);
    sh_printed("--seconds");
    assert_int_equal(bench("", "--version"), 0);
    assert_memory_equal(sh_output, "rguard-bench 0.", 15);
    static const char *const bad[] = {"--seconds 0",  "--seconds -1",  "--seconds 5x",
                                      "--seconds ''", "--only nosuch", "--nosuch",
                                      "extra"};
    for (size_t i = 0; i < sizeof bad / sizeof bad[0]; i++) {
        assert_int_equal(bench("", bad[i]), 64);
    }
    bench("", "--json -xh");
    assert_string_equal(sh_output, "rguard-bench: -x: no such option (see rguard-bench --help)\n");
}

TEST_WITH(test_json_is_what_the_file_holds, setup, teardown)
{
    char args[300];
    static char printed[sizeof sh_output];
    snprintf(args, sizeof args, "--json --only 'wal.c*' --seconds 0.05 --dir '%s'", (char *)*state);
    assert_int_equal(bench("", args), 0);
    strcpy(printed, sh_output);
    assert_string_equal(printed, sh_read(*state, "bench.json"));
    static const char *const keys[] = {"name",         "value", "unit", "anchor",
                                       "anchor_value", "ratio", "ok"};
    for (size_t i = 0; i < sizeof keys / sizeof keys[0]; i++) {
        char key[40];
        snprintf(key, sizeof key, "\"%s\":", keys[i]);
        sh_printed(key);
    }
    assert_int_equal(sh_output[0], '[');
    sh_printed("\"wal.cpu_per_512B_record\"");
    sh_printed("\"wal.crc32c_4k\"");
    assert_null(strstr(sh_output, "\"wal.scan_hot\""));
}

TEST_WITH(test_a_real_log_on_a_real_disk, setup, teardown)
{
    char args[300];
    snprintf(args, sizeof args, "--only append_4k_qd1 --seconds 0.1 --dir '%s'", (char *)*state);
    assert_int_equal(bench("", args), 0);
    sh_printed("raw durable write of 4 KiB");
    sh_printed(" load ");
    assert_false(sh_count_names(*state, "tmp-"));
}

TEST_WITH(test_a_row_that_cannot_run, setup, teardown)
{
    char args[300];
    snprintf(args, sizeof args, "--only append_64x512 --seconds 0.1 --dir '%s'", (char *)*state);
    assert_int_equal(bench("ulimit -f 4096;", args), 1);
    sh_printed("rguard-bench: wal.append_64x512: ");
    sh_printed("FAILED");
    assert_false(sh_count_names(*state, "tmp-"));
    assert_int_equal(bench("ulimit -f 64;", args), 1);
    assert_false(sh_count_names(*state, "calibration"));
    assert_int_equal(bench("", "--only crc32c_4k --seconds 0.1 --dir /dev/null/x"), 1);
}

/* Returns true once the inotify descriptor @fd reports a name with @prefix, however short its life. */
static bool was_created(int fd, const char *prefix)
{
    alignas(struct inotify_event) char events[4096];
    while (poll(&(struct pollfd){.fd = fd, .events = POLLIN}, 1, 30000) == 1) {
        const ssize_t n = read(fd, events, sizeof events);
        for (ssize_t at = 0; at < n;) {
            const struct inotify_event *e = (const void *)(events + at);
            if (e->len > 0 && strncmp(e->name, prefix, strlen(prefix)) == 0) {
                return true;
            }
            at += (ssize_t)(sizeof *e + e->len);
        }
    }
    return false;
}

/* Starts a row of an hour, interrupts when a name with @prefix appears, and waits for the end. */
static void interrupt_at(const char *dir, const char *prefix)
{
    char program[300];
    snprintf(program, sizeof program, "%s/rguard-bench", getenv("RGUARD_BIN"));
    const int watch = inotify_init1(IN_CLOEXEC);
    assert_true(inotify_add_watch(watch, dir, IN_CREATE) >= 0);
    pid_t pid = fork();
    if (pid == 0) {
        (void)!freopen("/dev/null", "w", stdout);
        execl(program, program, "--only", "wal.append_64x512", "--seconds", "3600", "--dir", dir,
              (char *)NULL);
        _exit(127);
    }
    struct timespec pause = {.tv_nsec = 1000000};
    const bool seen = was_created(watch, prefix);
    close(watch);
    int status = 0;
    pid_t ended = 0;
    assert_int_equal(kill(pid, SIGINT), 0);
    for (int i = 0; i < 20000 && ended == 0; i++) {
        nanosleep(&pause, NULL);
        ended = waitpid(pid, &status, WNOHANG);
    }
    if (ended == 0) {
        kill(pid, SIGTERM);
        waitpid(pid, &status, 0);
        fail_msg("it went on measuring");
    }
    assert_true(seen);
    assert_true(WIFSIGNALED(status) && WTERMSIG(status) == SIGINT);
    assert_false(sh_count_names(dir, "tmp-"));
    assert_false(sh_count_names(dir, "bench.json")); /* half a run is no result */
}

TEST_WITH(test_interrupt_cleans_up, setup, teardown)
{
    interrupt_at(*state, "tmp-");
}

TEST_WITH(test_interrupt_before_the_first_row, setup, teardown)
{
    interrupt_at(*state, "calibration");
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
