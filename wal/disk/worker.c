/* SPDX-License-Identifier: Apache-2.0 */
/* A worker thread that runs one job at a time.
 *
 *     owner    run() --state QUEUED, post--> thread    fn()
 *     owner    take() <--state DONE, then one count in the eventfd-- thread
 *
 * Invariant: each job is announced by exactly one count of the (semaphore) eventfd, added after its
 * state became DONE. So whoever has taken a count finds a worker that is DONE, also when several
 * workers share the eventfd, and the eventfd is readable while a result has not been taken. */
#include "guard/support/testing.h"
#include "wal/disk/posix.h"

#include <errno.h>
#include <signal.h>
#include <string.h>
#include <sys/eventfd.h>
#include <unistd.h>

enum { IDLE, QUEUED, DONE };

static void *work(void *arg)
{
    struct disk_worker *h = arg;
    for (;;) {
        while (sem_wait(&h->wake) != 0) {
            /* A signal has interrupted the wait. */
        }
        if (atomic_load_explicit(&h->state, memory_order_relaxed) != QUEUED) {
            return NULL; /* A wake-up without a job asks the thread to end. */
        }
        h->result = h->fn(h->user);
        atomic_store_explicit(&h->state, DONE, memory_order_release);
        (void)eventfd_write(h->eventfd, 1);
    }
}

/* Creates the thread with all signals blocked except those that its own faults raise. Other signals
 * are for the application's threads. */
static int create(pthread_t *thread, void *arg)
{
    static const int own[] = {SIGSEGV, SIGBUS, SIGILL, SIGFPE, SIGABRT};
    sigset_t block, old;
    sigfillset(&block);
    for (size_t i = 0; i < sizeof own / sizeof own[0]; i++) {
        sigdelset(&block, own[i]);
    }
    pthread_sigmask(SIG_SETMASK, &block, &old);
    int rc = pthread_create(thread, NULL, work, arg);
    pthread_sigmask(SIG_SETMASK, &old, NULL);
    return -rc;
}

/* A forked child has none of its parent's threads. */
static bool runs(const struct disk_worker *h)
{
    return h->pid == getpid();
}

int rguard__worker_start(struct disk_worker *h, int eventfd)
{
    if (runs(h)) {
        return 0;
    }

    memset(h, 0, sizeof *h);
    h->eventfd = eventfd;
    atomic_init(&h->state, IDLE);
    if (sem_init(&h->wake, 0, 0) != 0) {
        return -errno;
    }
    int rc = create(&h->thread, h);
    if (rc != 0) {
        sem_destroy(&h->wake);
        return rc;
    }
    (void)pthread_setname_np(h->thread, "rguard-disk");
    h->pid = getpid();
    return 0;
}

void rguard__worker_stop(struct disk_worker *h)
{
    if (!runs(h)) {
        return;
    }
    (void)sem_post(&h->wake); /* The thread sees this after any job that is still queued. */
    pthread_join(h->thread, NULL);
    sem_destroy(&h->wake);
    h->pid = 0;
}

int rguard__worker_run(struct disk_worker *h, int (*fn)(void *user), void *user)
{
    if (atomic_load_explicit(&h->state, memory_order_relaxed) != IDLE) {
        return -EBUSY;
    }
    h->fn = fn;
    h->user = user;
    atomic_store_explicit(&h->state, QUEUED, memory_order_relaxed);
    return sem_post(&h->wake) != 0 ? -errno : 0;
}

bool rguard__worker_busy(const struct disk_worker *h)
{
    return atomic_load_explicit(&h->state, memory_order_relaxed) != IDLE;
}

bool rguard__worker_done(const struct disk_worker *h)
{
    return atomic_load_explicit(&h->state, memory_order_acquire) == DONE;
}

int rguard__worker_take(struct disk_worker *h)
{
    RGUARD_TEST_ASSERT(rguard__worker_done(h));
    int result = h->result;
    atomic_store_explicit(&h->state, IDLE, memory_order_relaxed);
    return result;
}
