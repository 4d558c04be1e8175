/* SPDX-License-Identifier: Apache-2.0 */
/* This file runs background work (background.h). A compaction calls it for each pair, so a call writes only to
 * its own thread's record. That record remembers which guard allows the work, until any guard changes its mind.
 *
 * Invariant: a thread reads a guard only under the lock, while that guard is listed. Its record keeps the
 * address only for comparisons, so a guard that closes waits for nobody.
 *
 * Tests: tests/integration/test_background.py. */
#include "guard/fault/apply_guard.h"
#include "guard/fault/exit_handler.h"
#include "guard/fault/fault.h"

#include <pthread.h>

/* Each thread that has asked for background work has such a record. */
struct runner
{
    LIST_ENTRY(runner) link;
    bool is_listed;
    uint32_t tid;
    /* After so many @changes, the guard with this @entry and @heap allowed work for @engine, or none for NULL. */
    const void *engine;
    uint64_t changes;
    const struct rguard__entry *entry;
    const struct rguard__heap *heap;
    /* This number rises when a body begins and when it ends, so it is odd during one. */
    _Atomic uint64_t serial;
    uint64_t bodies;
    /* The timeout thread has seen this serial for so many ms. */
    uint64_t seen, seen_ms;
};

/* The lock guards both lists, and what a listed runner knows of its guard. */
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static LIST_HEAD(, rguard__apply_guard) guards;
static LIST_HEAD(, runner) runners;
/* This counts the changes of the list of guards. */
static _Atomic uint64_t changes;

static RGUARD__PER_THREAD struct runner self;
/* The destructor of this key takes a thread's record off its list. It is made when work is first allowed. */
static pthread_key_t key;
static bool has_key;

static void find_guard(struct runner *r, const void *engine);
static void run(struct runner *r, void (*body)(void *user), void *user);
static void unlist(void *runner);
static void forget_all(void);

void rguard__background_allow(struct rguard__apply_guard *g, const void *engine)
{
    RGUARD_ASSERT(g->is_open && !g->background.is_allowed);
    pthread_mutex_lock(&lock);
    if (!has_key && pthread_key_create(&key, unlist) == 0) {
        has_key = true;
        pthread_atfork(NULL, NULL, forget_all);
    }
    g->background = (struct rguard__background){.engine = engine, .is_allowed = true};
    LIST_INSERT_HEAD(&guards, g, background.link);
    changes++;
    pthread_mutex_unlock(&lock);
}

void rguard__background_forbid(struct rguard__apply_guard *g)
{
    if (!g->background.is_allowed) {
        return;
    }
    pthread_mutex_lock(&lock);
    g->background.is_allowed = false;
    LIST_REMOVE(g, background.link);
    changes++;
    pthread_mutex_unlock(&lock);
}

int rguard__background_run(const void *engine, void (*body)(void *user), void *user)
{
    struct runner *r = &self;
    /* A body within another is a part of that one. */
    if (r->serial % 2 != 0) {
        body(user);
        return 0;
    }
    if (r->engine != engine || r->changes != changes) {
        find_guard(r, engine);
    }
    /* A fault during exit() is not recorded, and the program's destructors may be running. */
    if (r->entry == NULL || rguard__exiting()) {
        return RGUARD_ENOTNOW;
    }
    run(r, body, user);
    return 0;
}

uint32_t rguard__background_overdue(const struct rguard__apply_guard *g, uint64_t ms)
{
    uint32_t tid = 0;
    pthread_mutex_lock(&lock);
    for (struct runner *r = LIST_FIRST(&runners); r != NULL; r = LIST_NEXT(r, link)) {
        if (r->entry == &g->entry) {
            const uint64_t serial = r->serial;
            r->seen_ms = serial % 2 != 0 && serial == r->seen ? r->seen_ms + ms : 0;
            r->seen = serial;
            tid = r->seen_ms >= g->timeout_ms ? r->tid : tid;
        }
    }
    pthread_mutex_unlock(&lock);
    return tid;
}

/* ---- on the engine's thread ------------------------------------------------------------------ */

/* A thread that cannot be listed would not be timed, so it finds no guard. */
static void find_guard(struct runner *r, const void *engine)
{
    pthread_mutex_lock(&lock);
    if (!r->is_listed && has_key && pthread_setspecific(key, r) == 0) {
        r->is_listed = true;
        r->tid = rguard__tid();
        LIST_INSERT_HEAD(&runners, r, link);
    }
    const struct rguard__apply_guard *g = r->is_listed ? LIST_FIRST(&guards) : NULL;
    while (g != NULL && g->background.engine != engine) {
        g = LIST_NEXT(g, background.link);
    }
    r->engine = engine;
    r->changes = changes;
    r->entry = g != NULL ? &g->entry : NULL;
    r->heap = g != NULL ? g->heap : NULL;
    pthread_mutex_unlock(&lock);
    if (g != NULL && rguard__trap_installed) {
        (void)rguard__thread_init(); /* Without it only a stack overflow goes unreported. */
    }
}

static void count(struct runner *r)
{
    atomic_store_explicit(&r->serial, r->serial + 1, memory_order_release);
}

/* The thread may be in a query or in another callback, which is not to blame for @body. */
__attribute__((noinline)) static void run(struct runner *r, void (*body)(void *user), void *user)
{
    struct rguard__thread *t = rguard__self();
    const struct rguard__entry *const outer = t->calling;
    const enum rguard__callback outer_callback = t->callback;
    const bool was_reading = t->reading;
    RGUARD__STOP_EXCEPTIONS();
    rguard__exit_renew(&r->bodies);
    t->reading = false;
    t->callback = RGUARD__CALLBACK_BACKGROUND;
    t->calling = r->entry;
    count(r);
    rguard__run_on_heap(r->heap, body, user);
    count(r);
    t->calling = outer;
    t->callback = outer_callback;
    t->reading = was_reading;
    /* The caller may delete data on the word of a body that has read damaged memory. */
    rguard__stop_if_restarting();
}

static void unlist(void *runner)
{
    struct runner *r = runner;
    pthread_mutex_lock(&lock);
    if (r->is_listed) {
        LIST_REMOVE(r, link);
    }
    *r = (struct runner){.is_listed = false};
    pthread_mutex_unlock(&lock);
}

/* The child of a fork has neither its parent's other threads nor the use of its guards. */
static void forget_all(void)
{
    lock = (pthread_mutex_t)PTHREAD_MUTEX_INITIALIZER;
    for (struct rguard__apply_guard *g; (g = LIST_FIRST(&guards)) != NULL;) {
        rguard__background_forbid(g);
    }
    LIST_INIT(&runners);
    self.is_listed = false;
}
