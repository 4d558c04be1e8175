/* SPDX-License-Identifier: Apache-2.0 */
/* Notices an apply that does not return. One thread looks at every open apply guard at short
 * intervals, so an apply pays for no clock reading. An apply that it sees twice is named in the
 * record of kills (kills.h).
 *
 * An overdue apply is reported on standard error. If its guard restarts, its thread gets SIGABRT,
 * so that the violation has the stack at which it is stuck. The new image allows that entry twice
 * the time (restart.h), and so an apply that is only slow succeeds in the end.
 * A read is timed in the same way, but is ended only if the program has set a timeout for reads, or if it
 * runs beside the applies and keeps a load waiting.
 * The thread also makes the restart for a thread whose priority is too low for that.
 *
 * Invariant: only the time that this thread has meant to sleep counts. A process that was stopped,
 * or a machine that was suspended, is not taken for a stuck apply. */
#include "guard/fault/apply_guard.h"
#include "guard/fault/fault.h"
#include "guard/violation/exit.h"
#include "guard/violation/restart.h"
#include "guard/violation/text.h"

#include <pthread.h>
#include <sys/syscall.h>
#include <unistd.h>

/* The thread sleeps this many ms between two looks. An apply can fill some tens of MB meanwhile. */
#define NAP_MS 20u
/* A stuck thread has this many seconds to take its signal, which it may have blocked. */
#define SIGNAL_SECONDS 1

/* The lock guards the list, `stopping` and the records of kills. `users` is held while the thread
 * starts or stops. */
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER, users = PTHREAD_MUTEX_INITIALIZER;
static pthread_cond_t changed = PTHREAD_COND_INITIALIZER;
static struct rguard__apply_guard *guards;
static bool stopping;
static pthread_t thread;

/* The thread with this id has been sent SIGABRT for an overdue apply; 0 if none has. */
static uint32_t signalled;

/* The apply of this entry was the last to be found overdue, after so many ms. The index 0
 * stands for a read. */
static struct
{
    uint64_t index, ms;
} stuck;

/* So many looks have found an apply within its timeout, and an engine that loads its state. */
static uint64_t looks_at_applies, looks_at_loads;

void rguard__apply_timeout_looks(uint64_t *at_applies, uint64_t *at_loads)
{
    *at_applies = __atomic_load_n(&looks_at_applies, __ATOMIC_RELAXED);
    *at_loads = __atomic_load_n(&looks_at_loads, __ATOMIC_RELAXED);
}

/* Says which apply is stuck. This is signal-safe. */
static void say_stuck(void)
{
    char line[96];
    struct rguard__text text = {line, sizeof line, 0};
    const char *const words = line;
    if (stuck.index != 0) {
        rguard__put(&text, "the apply of entry %lu has not returned for %lu ms", stuck.index,
                    stuck.ms);
    } else {
        rguard__put(&text, "a read has not returned for %lu ms", stuck.ms);
    }
    rguard__say_on_stderr(&words, 1);
}

bool rguard__apply_timed_out(void)
{
    if (__atomic_load_n(&signalled, __ATOMIC_ACQUIRE) != rguard__tid()) {
        return false;
    }
    rguard__thread.explain = say_stuck;
    return true;
}

void rguard__apply_guard_set_kills(struct rguard__apply_guard *g, uint64_t index, uint64_t count)
{
    pthread_mutex_lock(&lock);
    g->kills = (struct rguard__kills){.count = count, .index = index};
    rguard__kills_store(g->kills_file, g->kills);
    pthread_mutex_unlock(&lock);
}

/* ---- the timeout thread ---------------------------------------------------------------------- */

/* Returns the ms that the entry at @index may take, or a read if @index is 0. */
static uint64_t timeout_of(const struct rguard__apply_guard *g, uint64_t index)
{
    if (index == 0) {
        return g->read_timeout_ms != 0 ? g->read_timeout_ms : g->timeout_ms;
    }
    const struct rguard__history *h = rguard__history();
    const unsigned doublings = index <= h->slow_index ? (unsigned)rguard__min(h->doublings, 32) : 0;
    return g->timeout_ms > UINT64_MAX >> doublings ? UINT64_MAX : g->timeout_ms << doublings;
}

static bool is_timed(const struct rguard__apply_guard *g)
{
    return g->timeout_ms != UINT64_MAX || timeout_of(g, 0) != UINT64_MAX;
}

static bool may_end(const struct rguard__apply_guard *g)
{
    return __atomic_load_n(&g->entry.restarts, __ATOMIC_RELAXED) && rguard__restarts();
}

/* Ends the process image for an overdue apply or read of @g, from its thread @tid if that responds. */
__attribute__((noreturn)) static void end_apply(struct rguard__apply_guard *g, uint32_t tid)
{
    if (rguard__trap_installed) {
        __atomic_store_n(&signalled, tid, __ATOMIC_RELEASE);
        syscall(SYS_tgkill, getpid(), tid, SIGABRT);
        sleep(SIGNAL_SECONDS);
    }
    struct rguard_violation v = {.kind = RGUARD_V_TIMEOUT};
    rguard__thread.applying = stuck.index != 0 ? &g->entry : NULL;
    rguard__thread.reading = stuck.index == 0;
    rguard__thread.explain = say_stuck;
    rguard__violation_now(&v);
    v.tid = tid;
    rguard__die_at(&v, 0);
}

static void record_applying(struct rguard__apply_guard *g, uint64_t index)
{
    if (g->kills_file != NULL && g->kills.applying != index) {
        g->kills.applying = index;
        rguard__kills_store(g->kills_file, g->kills);
    }
}

void rguard__apply_timeout_exits(void)
{
    struct timespec until;
    clock_gettime(CLOCK_REALTIME, &until);
    until.tv_sec += SIGNAL_SECONDS; /* A thread that ends an apply keeps the lock. */
    if (pthread_mutex_timedlock(&lock, &until) == 0) {
        for (struct rguard__apply_guard *g = guards; g != NULL; g = g->next) {
            record_applying(g, 0);
        }
        pthread_mutex_unlock(&lock);
    }
}

static void look_at(struct rguard__apply_guard *g)
{
    const uint64_t of_apply = __atomic_load_n(&g->serial, __ATOMIC_ACQUIRE);
    const bool applies = of_apply % 2 == 1;
    const uint64_t serial = applies ? of_apply : __atomic_load_n(&g->read_serial, __ATOMIC_ACQUIRE);
    const uint64_t index = applies ? __atomic_load_n(&g->entry.index, __ATOMIC_RELAXED) : 0;
    g->seen_ms = serial == g->seen ? g->seen_ms + NAP_MS : 0;
    g->seen = serial;
    /* An apply without a timeout is left to the supervisor. */
    if (applies && g->overdue != serial && g->timeout_ms != UINT64_MAX) {
        __atomic_add_fetch(&looks_at_applies, 1, __ATOMIC_RELAXED);
    }
    if (__atomic_load_n(&g->entry.snapshot, __ATOMIC_RELAXED) != 0) {
        __atomic_add_fetch(&looks_at_loads, 1, __ATOMIC_RELAXED);
    }
    if (g->watch != NULL && (!applies || g->overdue != serial)) {
        g->watch(g->user, NAP_MS);
    }
    record_applying(g, g->seen_ms > 0 && is_timed(g) && !rguard__exiting() ? index : 0);
    if (serial == 0 || g->seen_ms < timeout_of(g, index) || g->overdue == serial ||
        RGUARD_TEST_OFF("apply_timeout")) {
        return;
    }
    __atomic_store_n(&g->overdue, serial, __ATOMIC_RELAXED);
    stuck.index = index;
    stuck.ms = g->seen_ms;
    if ((applies || g->read_timeout_ms != 0) && may_end(g)) {
        end_apply(g, __atomic_load_n(&g->tid, __ATOMIC_RELAXED));
    }
    if (rguard__may_use_stderr()) {
        say_stuck();
    }
}

static void look_at_read(struct rguard__apply_guard *g, struct rguard__concurrent_read *read)
{
    const bool is_overdue = read->seen_ms >= timeout_of(g, 0);
    const bool must_end =
        (is_overdue && g->read_timeout_ms != 0) || read->awaited_ms >= g->timeout_ms;
    if (must_end || (is_overdue && !read->is_reported)) {
        stuck.index = 0;
        stuck.ms = read->seen_ms;
    }
    if (must_end && may_end(g)) {
        rguard__thread.query = read->query;
        end_apply(g, read->tid);
    }
    if (is_overdue && !read->is_reported && rguard__may_use_stderr()) {
        say_stuck();
    }
    read->is_reported = is_overdue;
    read->seen_ms += NAP_MS;
    read->awaited_ms += read->is_awaited ? NAP_MS : 0;
}

/* Sleeps until the next look is due. Returns false if it was woken before. */
static bool nap(void)
{
    const uint64_t until = rguard__clock_ns(CLOCK_MONOTONIC) + NAP_MS * UINT64_C(1000000);
    const struct timespec t = {(time_t)(until / 1000000000u), (long)(until % 1000000000u)};
    return pthread_cond_clockwait(&changed, &lock, CLOCK_MONOTONIC, &t) != 0;
}

static void *watch(void *unused)
{
    pthread_setname_np(pthread_self(), "rguard-timeout");
    pthread_mutex_lock(&lock);
    while (!stopping) {
        const bool is_due = nap();
        rguard__restart_if_asked();
        for (struct rguard__apply_guard *g = guards; g != NULL && is_due; g = g->next) {
            look_at(g);
            rguard__concurrent_each(g, look_at_read);
        }
    }
    pthread_mutex_unlock(&lock);
    return unused;
}

/* ---- the list -------------------------------------------------------------------------------- */

/* The child of a fork has neither the thread nor the use of its parent's guards. */
static void forget_all(void)
{
    lock = users = (pthread_mutex_t)PTHREAD_MUTEX_INITIALIZER;
    changed = (pthread_cond_t)PTHREAD_COND_INITIALIZER;
    guards = NULL;
}

static int start_thread(void)
{
    static bool forks_watched;
    sigset_t all, before;
    forks_watched = forks_watched || pthread_atfork(NULL, NULL, forget_all) == 0;
    stopping = false;
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    const int rv = pthread_create(&thread, NULL, watch, NULL);
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    return -rv;
}

int rguard__apply_timeout_add(struct rguard__apply_guard *g)
{
    if (!is_timed(g) && !g->restarts && g->watch == NULL) {
        return 0;
    }
    pthread_mutex_lock(&users);
    pthread_mutex_lock(&lock);
    const int rv = guards == NULL ? start_thread() : 0;
    if (rv == 0) {
        g->next = guards;
        guards = g;
    }
    pthread_mutex_unlock(&lock);
    pthread_mutex_unlock(&users);
    return rv;
}

void rguard__apply_timeout_remove(struct rguard__apply_guard *g)
{
    pthread_mutex_lock(&users);
    pthread_mutex_lock(&lock);
    struct rguard__apply_guard **at = &guards;
    while (*at != NULL && *at != g) {
        at = &(*at)->next;
    }
    const bool was_last = *at == g && guards->next == NULL;
    if (*at == g) {
        *at = g->next;
    }
    if (was_last) {
        stopping = true;
        pthread_cond_signal(&changed);
    }
    pthread_mutex_unlock(&lock);
    if (was_last) {
        pthread_join(thread, NULL);
    }
    pthread_mutex_unlock(&users);
}
