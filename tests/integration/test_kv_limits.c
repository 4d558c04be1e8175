/* SPDX-License-Identifier: Apache-2.0 */

/* rguard-kv where the one who starts it is mean: few descriptors, no standard streams; and so is a client. */

#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <unistd.h>

#include <cmocka.h>
#include <uv.h>

#include "lab.h"

/* Idle clients must not take what the log needs for its next segment. */
static void test_clients_leave_descriptors_for_the_log(void **state)
{
    enum { CLIENTS = 100, VALUE = 100000 };
    static char set[VALUE + 64];
    const struct rlimit limit = {64, 64};
    int fds[CLIENTS];
    char reply[64] = "";
    (void)state;
    int leader = lab_begin(&lab, "guarded", NULL);
    REQUIRE(prlimit(lab.nodes[leader].pid, RLIMIT_NOFILE, &limit, NULL) == 0);
    for (int i = 0; i < CLIENTS; i++) {
        fds[i] = lab_dial(lab.nodes[leader].port);
        REQUIRE(fds[i] >= 0);
    }
    REQUIRE(recv(fds[CLIENTS - 1], reply, sizeof reply - 1, 0) > 0);
    REQUIRE(strcmp(reply, "-ERR max number of clients reached\r\n") == 0);
    size_t len = lab_large_set(set, "k", 'x', VALUE);
    for (int i = 0; i < 100; i++) { /* more than a segment */
        REQUIRE(send(fds[0], set, len, MSG_NOSIGNAL) == (ssize_t)len);
        REQUIRE(recv(fds[0], reply, 5, MSG_WAITALL) == 5 && strncmp(reply, "+OK\r\n", 5) == 0);
    }
    for (int i = 0; i < CLIENTS; i++) {
        close(fds[i]);
    }
    REQUIRE(lab_is_running(&lab, leader));
}

/* Connections that a node has no descriptor for, from clients and from peers, must not keep it from anything else. */
static void test_no_descriptors_at_all(void **state)
{
    struct rlimit enough;
    (void)state;
    int leader = lab_begin(&lab, "guarded", NULL);
    lab_must_set(&lab, &leader, 1);
    pid_t pid = lab.nodes[0].pid;
    REQUIRE(prlimit(pid, RLIMIT_NOFILE, NULL, &enough) == 0);
    const struct rlimit none = {3, enough.rlim_max};
    REQUIRE(prlimit(pid, RLIMIT_NOFILE, &none, NULL) == 0);
    int fd = lab_dial(lab.nodes[0].port);
    lab_kill(&lab, 1);
    lab_start(&lab, 1);
    if (uv_version() < 0x012d00) { /* From 1.45 on, libuv keeps a failed accept() to itself. */
        lab_await_log(&lab, 0, "no connections for", "open files");
        lab_await_log(&lab, 0, "no connections from peers", "open files");
    }
    REQUIRE(prlimit(pid, RLIMIT_NOFILE, &enough, NULL) == 0);
    close(fd);
    lab_require_equal(&lab);
    REQUIRE(prlimit(pid, RLIMIT_NOFILE, &none, NULL) == 0);
    fd = lab_dial(lab.nodes[0].port);
    lab_stop(&lab, 0);
    close(fd);
}

/* What a file or a pipe of libuv would become then, everything that is printed would go into. */
static void test_closed_standard_streams(void **state)
{
    char command[512];
    const char *env[] = {NULL};
    (void)state;
    lab_make(&lab, "guarded");
    snprintf(
        command, sizeof command,
        "exec %s --id 1 --listen 127.0.0.1:%d --peers 1=127.0.0.1:%d --dir %s/1 --election 150 "
        "--heartbeat 30 0<&- 1>&- 2>&-",
        lab_tool("RGUARD_BIN", "rguard-kv"), lab.nodes[0].port, lab.nodes[1].port, lab.dir);
    char *argv[] = {"sh", "-c", command, NULL};
    lab.nodes[0].pid = lab_spawn("/bin/sh", argv, "/dev/null", env);
    (void)lab_leader(&lab);
    for (int fd = 0; fd < 3; fd++) {
        char path[64], target[64] = "";
        snprintf(path, sizeof path, "/proc/%d/fd/%d", (int)lab.nodes[0].pid, fd);
        REQUIRE(readlink(path, target, sizeof target - 1) > 0);
        REQUIRE(strcmp(target, "/dev/null") == 0);
    }
    lab_stop(&lab, 0);
}

static void signal_followers(int leader, int sig)
{
    kill(lab.nodes[(leader + 1) % LAB_NODES].pid, sig);
    kill(lab.nodes[(leader + 2) % LAB_NODES].pid, sig);
}

/* The barrier that is under way is of a client that resets its connection; another read waits for the next. */
static void test_a_read_behind_one_that_is_gone(void **state)
{
    int fds[2];
    char reply;
    (void)state;
    int leader = lab_begin(&lab, "guarded", NULL);
    signal_followers(leader, SIGSTOP);
    for (int i = 0; i < 2; i++) {
        fds[i] = lab_dial(lab.nodes[leader].port);
        REQUIRE(write(fds[i], "GET k\r\n", 7) == 7);
        lab_nap();
    }
    REQUIRE(setsockopt(fds[0], SOL_SOCKET, SO_LINGER, &(struct linger){1, 0},
                       sizeof(struct linger)) == 0);
    close(fds[0]);
    lab_nap();
    signal_followers(leader, SIGCONT);
    REQUIRE(read(fds[1], &reply, 1) == 1);
    close(fds[1]);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_teardown(test_clients_leave_descriptors_for_the_log, lab_tear_down),
        cmocka_unit_test_teardown(test_no_descriptors_at_all, lab_tear_down),
        cmocka_unit_test_teardown(test_closed_standard_streams, lab_tear_down),
        cmocka_unit_test_teardown(test_a_read_behind_one_that_is_gone, lab_tear_down),
    };
    return cmocka_run_group_tests(tests, lab_set_up, NULL);
}
