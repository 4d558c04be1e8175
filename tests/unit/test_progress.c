/* SPDX-License-Identifier: Apache-2.0 */
/* A call makes progress when it moves data, and not when it only computes or sleeps. A second thread plays
 * the call, and is looked at between two steps of its work. */
#include "guard/fault/progress.h"
#include "tests/lib/unit.h"

#include <fcntl.h>
#include <pthread.h>
#include <semaphore.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

/* A look pretends that this many ms have passed. */
#define LOOK_MS 20u
#define LOOKS   8

static struct
{
    pthread_t thread;
    uint32_t tid;
    sem_t asked, done;
    void (*step)(void);
} call;
static uint64_t streamed;

static void *run_call(void *unused)
{
    call.tid = (uint32_t)gettid();
    for (sem_post(&call.done); sem_wait(&call.asked) == 0 && call.step != NULL;
         sem_post(&call.done)) {
        call.step();
    }
    return unused;
}

static void compute(void)
{
    struct timespec t = {0};
    clock_gettime(CLOCK_THREAD_CPUTIME_ID, &t);
    const int64_t end = t.tv_sec * 1000000000 + t.tv_nsec + LOOK_MS * 600000;
    while (t.tv_sec * 1000000000 + t.tv_nsec < end) {
        clock_gettime(CLOCK_THREAD_CPUTIME_ID, &t);
    }
}

static void poll_once(void)
{
}

static void touch_page(void)
{
    volatile char *page = mmap(NULL, 1, PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    *page = 1;
    munmap((void *)(uintptr_t)page, 1);
}

static void use_stream(void)
{
    streamed++;
}

static void read_file(void)
{
    char byte;
    const int fd = open("/dev/zero", O_RDONLY | O_CLOEXEC);
    (void)!read(fd, &byte, 1);
    close(fd);
}

/* Returns how many looks find progress while the call repeats @step, and another thread @helps. */
static int looks_with_progress(void (*step)(void), bool helps)
{
    struct rguard__progress p = {0};
    int n = 0;
    call.step = step;
    for (int look = -2; look < LOOKS; look++) {
        sem_post(&call.asked);
        sem_wait(&call.done);
        if (helps) {
            compute();
        }
        n += rguard__has_progressed(&p, call.tid, streamed, LOOK_MS, LOOK_MS) && look >= 0;
    }
    return n;
}

static void need_counters(void)
{
    if (!rguard__thread_work(0, (pid_t)call.tid, &(struct rguard__thread_work){0})) {
        print_message("/proc does not show the counters of a thread\n");
        skip();
    }
}

/* The kernel may take a page away at any time, so one look can find a stray fault. */
TEST(a_call_that_only_computes_stands_still_whatever_other_threads_do)
{
    need_counters();
    assert_true(looks_with_progress(compute, false) < LOOKS / 2);
    assert_true(looks_with_progress(compute, true) < LOOKS / 2);
}

TEST(a_call_that_moves_data_makes_progress)
{
    assert_int_equal(looks_with_progress(touch_page, false), LOOKS);
    assert_int_equal(looks_with_progress(use_stream, false), LOOKS);
    assert_int_equal(looks_with_progress(read_file, false), LOOKS);
}

TEST(a_call_that_waits_makes_progress_while_other_threads_work)
{
    need_counters();
    assert_true(looks_with_progress(poll_once, true) > LOOKS / 2);
    assert_true(looks_with_progress(poll_once, false) < LOOKS / 2);
}

int main(void)
{
    sem_init(&call.asked, 0, 0);
    sem_init(&call.done, 0, 0);
    if (pthread_create(&call.thread, NULL, run_call, NULL) != 0) {
        return 1;
    }
    sem_wait(&call.done);
    const int rv = run_all_tests(NULL, NULL);
    call.step = NULL;
    sem_post(&call.asked);
    pthread_join(call.thread, NULL);
    return rv;
}
