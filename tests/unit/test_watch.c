/* SPDX-License-Identifier: Apache-2.0 */
/* Tests the watchdog beside a program: what it sends, and that the program does not notice it. */
#include <stdint.h>

#include "raftlog/watchdog/shared_page.h"
#include "raftlog/watchdog/watchdog.h"
#include "unit.h"

#include <errno.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>
#include <uv.h>

static uv_loop_t loop;
static struct rguard_node nodes[2];
static int ear, mouth, told;

static int setup(void **state)
{
    union rguard_endpoint at = {
        .v4 = {.sin_family = AF_INET, .sin_addr = {htonl(INADDR_LOOPBACK)}}};
    socklen_t len = sizeof at;
    (void)state;
    alarm(60);
    ear = socket(AF_INET, SOCK_DGRAM, 0);
    mouth = socket(AF_INET, SOCK_DGRAM, 0);
    return bind(ear, &at.any, len) || getsockname(ear, &at.any, &len) ||
           connect(mouth, &at.any, len);
}

static int teardown(void **state)
{
    (void)state;
    return close(ear) | close(mouth);
}

static void count(void *user)
{
    ++*(int *)user;
}

/* The two nodes' handover datagrams begin with a and b. */
static void open_both(unsigned stall_ms)
{
    uv_loop_init(&loop);
    for (int i = 0; i < 2; i++) {
        nodes[i].opt =
            (struct rguard_replica_options){.loop = &loop, .watch = true, .stall_ms = stall_ms};
        rguard__watchdog_open(&nodes[i], count, &told);
        assert_true(rguard__has_watchdog(&nodes[i]));
    }
    uv_run(&loop, UV_RUN_NOWAIT);
    for (int i = 0; i < 2; i++) {
        const uint8_t head[RGUARD_HANDOVER_HEAD] = {(uint8_t)('a' + i)};
        rguard__watchdog_set_datagram(&nodes[i], head, 0, &(struct rguard_receiver){.fd = mouth},
                                      1);
    }
}

static void close_both(void)
{
    rguard__watchdog_close(&nodes[0]);
    rguard__watchdog_close(&nodes[1]);
    uv_run(&loop, UV_RUN_DEFAULT);
    assert_int_equal(uv_loop_close(&loop), 0);
}

static char hear(int flags)
{
    char first = 0;
    (void)recv(ear, &first, 1, flags);
    return first;
}

TEST_WITH(test_one_for_a_loop_and_unseen, setup, teardown)
{
    sigset_t child, pending;
    sigemptyset(&child);
    sigaddset(&child, SIGCHLD);
    sigprocmask(SIG_BLOCK, &child, NULL);
    open_both(600000);
    assert_ptr_equal(nodes[0].env.watchdog, nodes[1].env.watchdog);
    assert_true(wait(NULL) == -1 && errno == ECHILD);
    close_both();
    assert_true(waitpid(-1, NULL, __WALL) == -1 && errno == ECHILD);
    sigpending(&pending);
    assert_false(sigismember(&pending, SIGCHLD));
    assert_int_equal(hear(MSG_DONTWAIT), 0);
}

TEST_WITH(test_a_loop_that_spins, setup, teardown)
{
    open_both(25);
    while (hear(MSG_DONTWAIT) != 'b') {
    }
    uv_run(&loop, UV_RUN_NOWAIT);
    assert_int_equal(told, 2);
    close_both();
}

TEST_WITH(test_a_coarse_pulse_is_renewed_and_ends_an_extension, setup, teardown)
{
    open_both(600000);
    const struct shared_page *page =
        ((const struct starter *)(void *)nodes[0].env.watchdog)->shared_page;
    rguard__watchdog_pulse_coarse(&nodes[0]);
    const uint64_t timeout = page->timeout_ns;
    rguard__watchdog_extend(&nodes[0], 1000);
    rguard__watchdog_pulse_coarse(&nodes[0]);
    assert_int_equal(page->timeout_ns, timeout);
    for (const uint64_t first = page->pulse_ns; page->pulse_ns == first;) {
        rguard__watchdog_pulse_coarse(&nodes[0]);
    }
    close_both();
}

static char first_heard_after(void (*last_deed)(void))
{
    const pid_t pid = fork();
    if (pid == 0) {
        open_both(600000);
        last_deed();
        raise(SIGKILL);
    }
    assert_int_equal(waitpid(pid, NULL, 0), pid);
    return hear(0);
}

static void close_first(void)
{
    rguard__watchdog_close(&nodes[0]);
}

static void damage_first(void)
{
    const struct starter *k = (const void *)nodes[0].env.watchdog; /* its first member */
    k->shared_page->slots[0].datagram.head[9] ^= 1;
}

TEST_WITH(test_a_closed_node_is_not_spoken_for, setup, teardown)
{
    assert_int_equal(first_heard_after(close_first), 'b');
}

TEST_WITH(test_a_damaged_datagram_is_not_sent, setup, teardown)
{
    assert_int_equal(first_heard_after(damage_first), 'b');
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
