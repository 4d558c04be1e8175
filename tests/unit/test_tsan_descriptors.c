/* SPDX-License-Identifier: Apache-2.0 */
/* Under ThreadSanitizer, a descriptor that libuv has closed on one thread must pass to another
 * without the report of a race. */
#include <stdint.h>

#include <fcntl.h>
#include <pthread.h>
#include <stdatomic.h>
#include <sys/syscall.h>
#include <unistd.h>
#include <uv.h>

#include "unit.h"

/* This is the descriptor that the other thread has closed, or -1. Its accesses are relaxed, so that
 * they do not order the threads. */
static atomic_int closed = -1;

static void *open_and_close_a_loop(void *user)
{
    uv_loop_t loop;
    const int fd = uv_loop_init(&loop) == 0 ? uv_backend_fd(&loop) : 0;
    (void)uv_loop_close(&loop);
    atomic_store_explicit(&closed, fd, memory_order_relaxed);
    return user;
}

TEST(a_closed_descriptor_has_no_history)
{
    pthread_t thread;
    int fd;
    assert_int_equal(syscall(SYS_getpid), getpid());
    assert_int_equal(pthread_create(&thread, NULL, open_and_close_a_loop, NULL), 0);
    while ((fd = atomic_load_explicit(&closed, memory_order_relaxed)) < 0) {
        usleep(1000);
    }
    assert_int_equal(fcntl(STDERR_FILENO, F_DUPFD_CLOEXEC, fd), fd);
    assert_int_equal(close(fd), 0);
    pthread_join(thread, NULL);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
