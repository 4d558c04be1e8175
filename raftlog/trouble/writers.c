/* SPDX-License-Identifier: Apache-2.0 */
/* Runs the chores of all recorders on shared threads (writers.h).
 *
 * Invariant: the mutex is not held while a chore runs, and at most one writer is idle.
 *
 * Tests: tests/unit/test_recorder.c, and tests/integration/test_many_replicas.py. */
#include "raftlog/trouble/writers.h"

#include "guard/support/support.h"
#include "wal/disk/posix.h"

#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <time.h>
#include <unistd.h>

static struct writers
{
    pthread_mutex_t mutex; /* The mutex protects the other fields, and the flags of all chores. */
    pthread_cond_t asked, done;
    unsigned chores; /* So many have joined, and not left. */
    struct rguard_chore *first, *last;
    /* Whoever clears @has_idle, other than that writer itself, must join the thread. */
    bool has_idle;
    pthread_t idle;
    uint64_t begun_ms; /* A writer has last begun a chore at this time. */
    /* This chore keeps the shared descriptor. If it is NULL, @reserve should be open instead. */
    struct rguard_chore *keeper;
    int reserve;
} writers = {.mutex = PTHREAD_MUTEX_INITIALIZER,
             .asked = PTHREAD_COND_INITIALIZER,
             .done = PTHREAD_COND_INITIALIZER,
             .reserve = -1};

static uint64_t now_ms(void)
{
    return rguard__clock_ns(CLOCK_MONOTONIC) / 1000000;
}

/* ---- the queue ------------------------------------------------------------------------------- */

static void append(struct rguard_chore *c)
{
    c->next = NULL;
    *(writers.last != NULL ? &writers.last->next : &writers.first) = c;
    writers.last = c;
}

static void take_out(struct rguard_chore *c)
{
    struct rguard_chore **link = &writers.first, *before = NULL;
    while (*link != c) {
        before = *link;
        link = &before->next;
    }
    *link = c->next;
    if (writers.last == c) {
        writers.last = before;
    }
}

static bool is_queued(const struct rguard_chore *c)
{
    return c->is_due && !c->runs;
}

static void make_due(struct rguard_chore *c)
{
    /* A chore that runs is queued by its writer afterwards. */
    if (!c->is_due && !c->runs) {
        append(c);
        pthread_cond_broadcast(&writers.asked);
    }
    c->is_due = true;
}

static void move_to_head(struct rguard_chore *c)
{
    if (is_queued(c) && writers.first != c) {
        take_out(c);
        c->next = writers.first;
        writers.first = c;
    }
}

/* ---- the descriptor -------------------------------------------------------------------------- */

static bool close_reserve(void)
{
    if (writers.reserve < 0) {
        return false;
    }
    close(writers.reserve);
    writers.reserve = -1;
    return true;
}

/* Opens or closes the reserve. It names the root, so it waits for no data disk and keeps none mounted. */
static void settle_reserve(void)
{
    if (writers.chores == 0 || writers.keeper != NULL) {
        (void)close_reserve();
    } else if (writers.reserve < 0) {
        writers.reserve = rguard__fd_above_streams(open("/", O_PATH | O_CLOEXEC));
    }
}

bool rguard__writers_may_keep(struct rguard_chore *c)
{
    pthread_mutex_lock(&writers.mutex);
    const bool may = writers.chores == 1 && c->has_joined;
    if (may) {
        writers.keeper = c;
    } else if (writers.keeper == c) {
        writers.keeper = NULL;
    }
    pthread_mutex_unlock(&writers.mutex);
    return may;
}

bool rguard__writers_spend_reserve(void)
{
    pthread_mutex_lock(&writers.mutex);
    const bool was_open = close_reserve();
    pthread_mutex_unlock(&writers.mutex);
    return was_open;
}

/* ---- the threads ----------------------------------------------------------------------------- */

/* Runs the first chore of the queue, and releases the mutex meanwhile. */
static void run_first(void)
{
    struct rguard_chore *c = writers.first;
    RGUARD_ASSERT(is_queued(c));
    take_out(c);
    c->is_due = false;
    c->runs = true;
    writers.begun_ms = now_ms();
    pthread_mutex_unlock(&writers.mutex);
    c->run(c->user);
    pthread_mutex_lock(&writers.mutex);
    c->runs = false;
    if (c->is_due) {
        append(c);
    }
    settle_reserve();
    pthread_cond_broadcast(&writers.done);
}

static void *work(void *unused)
{
    const pthread_t self = pthread_self();
    (void)pthread_setname_np(self, "rguard-history");
    pthread_mutex_lock(&writers.mutex);
    while (writers.has_idle && pthread_equal(writers.idle, self)) {
        if (writers.first == NULL) {
            pthread_cond_wait(&writers.asked, &writers.mutex);
            continue;
        }
        writers.has_idle = false;
        while (writers.first != NULL) {
            run_first();
        }
        if (writers.has_idle || writers.chores == 0) {
            pthread_detach(self); /* This writer is spare, and nobody waits for its end. */
            break;
        }
        writers.has_idle = true;
        writers.idle = self;
    }
    pthread_mutex_unlock(&writers.mutex);
    return unused;
}

/* A writer takes none of the program's signals, but its own faults must reach the guard. */
static bool start_writer(void)
{
    sigset_t blocked, before;
    RGUARD_ASSERT(!writers.has_idle);
    sigfillset(&blocked);
    sigdelset(&blocked, SIGSEGV);
    sigdelset(&blocked, SIGBUS);
    pthread_sigmask(SIG_SETMASK, &blocked, &before);
    writers.has_idle = pthread_create(&writers.idle, NULL, work, NULL) == 0;
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    return writers.has_idle;
}

static void relieve(void)
{
    if (writers.first == NULL || writers.has_idle) {
        return;
    }
    if (now_ms() - writers.begun_ms >= RGUARD_WRITERS_STUCK_MS) {
        (void)start_writer(); /* After a failure the next call tries again. */
    }
}

void rguard__writers_ask(struct rguard_chore *c)
{
    pthread_mutex_lock(&writers.mutex);
    make_due(c);
    pthread_mutex_unlock(&writers.mutex);
}

void rguard__writers_relieve(void)
{
    pthread_mutex_lock(&writers.mutex);
    relieve();
    pthread_mutex_unlock(&writers.mutex);
}

void rguard__writers_hurry(struct rguard_chore *c)
{
    pthread_mutex_lock(&writers.mutex);
    move_to_head(c);
    relieve();
    pthread_mutex_unlock(&writers.mutex);
}

/* ---- joining and leaving --------------------------------------------------------------------- */

/* The child of a fork has none of the threads, and the mutex may be held there for ever. The reserve is left
 * to exec(), because its number may have been changing. */
static void forget_all(void)
{
    writers = (struct writers){.mutex = PTHREAD_MUTEX_INITIALIZER,
                               .asked = PTHREAD_COND_INITIALIZER,
                               .done = PTHREAD_COND_INITIALIZER,
                               .reserve = -1};
}

static void watch_forks(void)
{
    (void)pthread_atfork(NULL, NULL, forget_all);
}

bool rguard__writers_join(struct rguard_chore *c)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, watch_forks);
    pthread_mutex_lock(&writers.mutex);
    const bool has_writer = writers.chores > 0 || start_writer();
    if (has_writer) {
        writers.chores++;
        c->has_joined = true;
        if (writers.keeper != NULL) {
            make_due(writers.keeper); /* It is no longer alone, and has to close its file. */
        }
        settle_reserve();
    }
    pthread_mutex_unlock(&writers.mutex);
    return has_writer;
}

/* Waits at most @ms until @c is neither due nor running. */
static void await(struct rguard_chore *c, uint64_t ms)
{
    for (const uint64_t end = now_ms() + ms; (c->is_due || c->runs) && now_ms() < end;) {
        const uint64_t next = now_ms() + RGUARD_WRITERS_STUCK_MS / 2;
        const struct timespec until = {(time_t)(next / 1000), (long)(next % 1000) * 1000000};
        move_to_head(c);
        relieve();
        (void)pthread_cond_clockwait(&writers.done, &writers.mutex, CLOCK_MONOTONIC, &until);
    }
}

bool rguard__writers_leave(struct rguard_chore *c, uint64_t ms)
{
    pthread_mutex_lock(&writers.mutex);
    await(c, ms);
    if (is_queued(c)) {
        take_out(c);
    }
    c->is_due = c->has_joined = false;
    if (writers.keeper == c) {
        writers.keeper = NULL;
    }
    writers.chores--;
    settle_reserve();
    const bool is_over = !c->runs, dismisses = writers.chores == 0 && writers.has_idle;
    const pthread_t idle = writers.idle;
    if (dismisses) {
        writers.has_idle = false;
        pthread_cond_broadcast(&writers.asked);
    }
    pthread_mutex_unlock(&writers.mutex);
    if (dismisses) {
        pthread_join(idle, NULL);
    }
    return is_over;
}
