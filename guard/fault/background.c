/* SPDX-License-Identifier: Apache-2.0 */
/* This file lists who allows background work, and who runs it (background.h). A compaction asks for each pair, so
 * a call writes only to its own thread's record. That remembers which guard allows the work, until any guard
 * changes its mind.
 *
 * Invariant: a thread reads a guard only under the lock, while that guard is listed. Its record keeps the
 * address only for comparisons, so a guard that closes waits for nobody.
 *
 * Tests: tests/integration/test_background.py. */
#include "guard/fault/apply_guard.h"
#include "guard/support/support.h"

#include <pthread.h>

/* The lock guards both lists, and what a listed runner knows of its guard. */
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static LIST_HEAD(guard_list, rguard__apply_guard) guards;
static LIST_HEAD(runner_list, rguard__runner) runners;
/* This counts the changes of the list of guards. */
static _Atomic uint64_t changes;

static RGUARD__PER_THREAD struct rguard__runner self;
/* The destructor of this key takes a thread's record off its list. It is made when work is first allowed. */
static pthread_key_t key;
static bool has_key;

static void find_guard(struct rguard__runner *r, const void *engine);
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

struct rguard__runner *rguard__background_runner(const void *engine)
{
    if (self.engine != engine || self.changes != changes) {
        find_guard(&self, engine);
    }
    return self.entry != NULL ? &self : NULL;
}

uint32_t rguard__background_overdue(const struct rguard__apply_guard *g, uint64_t ms)
{
    uint32_t tid = 0;
    pthread_mutex_lock(&lock);
    for (struct rguard__runner *r = LIST_FIRST(&runners); r != NULL; r = LIST_NEXT(r, link)) {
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
static void find_guard(struct rguard__runner *r, const void *engine)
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
}

static void unlist(void *runner)
{
    struct rguard__runner *r = runner;
    pthread_mutex_lock(&lock);
    if (r->is_listed) {
        LIST_REMOVE(r, link);
    }
    *r = (struct rguard__runner){.is_listed = false};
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
