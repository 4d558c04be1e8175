/* SPDX-License-Identifier: Apache-2.0 */
/* Starts libuv's thread pool with an empty job, once a trial has shown that its threads can be made. */
#include "raftlog/net/pool.h"

#include "guard/support/environment.h"
#include "guard/violation/exit.h"

#include <errno.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <sys/param.h>
#include <sys/stat.h>
#include <unistd.h>

/* libuv's pool has this many threads by default, and at most. */
#define THREADS      4
#define MOST_THREADS 1024
/* An ended thread of the trial gets this many naps to disappear. A debugger may keep it for longer. */
#define NAPS 1000u

static _Atomic pid_t started_in; /* The child of a fork gets a new pool. */

/* Each thread of the trial starts the next, so that all exist at once. */
struct trial
{
    long missing; /* So many threads have not been made. */
    pid_t ended;  /* This thread was the last to end. */
};

static void *try_threads(void *trial)
{
    struct trial *t = trial;
    pthread_t next;
    if (t->missing-- > 0 && pthread_create(&next, NULL, try_threads, t) == 0) {
        pthread_join(next, NULL);
        /* A thread counts against the limit for a moment after it has been joined. */
        for (unsigned i = 0; i < NAPS && tgkill(getpid(), t->ended, 0) == 0; i++) {
            usleep(50);
        }
    } else {
        t->missing++;
    }
    t->ended = gettid();
    return NULL;
}

static long pool_size(void)
{
    const char *size = rguard__getenv("UV_THREADPOOL_SIZE");
    const long threads = size != NULL ? strtol(size, NULL, 10) : THREADS;
    return MIN(MAX(threads, 1), MOST_THREADS);
}

static bool pool_fits(void)
{
    struct trial t = {.missing = pool_size()};
    (void)try_threads(&t);
    return t.missing == 0;
}

static void do_nothing(uv_work_t *job)
{
    (void)job;
}

int rguard__pool_start(uv_loop_t *loop)
{
    static uv_work_t job;
    const pid_t self = getpid();
    if (started_in != self && pool_fits() && atomic_exchange(&started_in, self) != self) {
        /* A job tells exit() that there are workers, which the child of a fork must not join. */
        const enum rguard__exit_part part = rguard__exit_part();
        rguard__exit_job_begin();
        rguard__exit_job_end();
        rguard__exit_take_part(part);
        (void)uv_queue_work(loop, &job, do_nothing, NULL);
        (void)uv_cancel((uv_req_t *)&job); /* The loop must not wait for the program's own jobs. */
    }
    return started_in == self ? 0 : -EAGAIN;
}

/* libuv does not say whether the program has started the pool. Each thread adds a link to the folder's own two. */
int rguard__pool_admit(uv_loop_t *loop)
{
    struct stat tasks;
    const bool may_run = started_in == getpid() || stat("/proc/self/task", &tasks) != 0 ||
                         (long)tasks.st_nlink - 2 > pool_size();
    return may_run ? 0 : rguard__pool_start(loop);
}
