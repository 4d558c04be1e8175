/* SPDX-License-Identifier: Apache-2.0 */
/* This file lists the reads that an engine allows beside its applies.
 *
 * Tests: tests/integration/test_concurrent_queries.py. */
#include "guard/fault/apply_guard.h"

#include <pthread.h>

/* The lock guards the lists of all guards, and so outlives each. */
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static pthread_cond_t removed = PTHREAD_COND_INITIALIZER;

/* The child of a fork has none of its parent's other threads. */
static void forget_lock(void)
{
    lock = (pthread_mutex_t)PTHREAD_MUTEX_INITIALIZER;
    removed = (pthread_cond_t)PTHREAD_COND_INITIALIZER;
}

__attribute__((constructor)) static void watch_forks(void)
{
    pthread_atfork(NULL, NULL, forget_lock);
}

void rguard__concurrent_add(struct rguard__apply_guard *g, struct rguard__concurrent_read *read,
                            uint64_t query)
{
    *read = (struct rguard__concurrent_read){.query = query};
    pthread_mutex_lock(&lock);
    LIST_INSERT_HEAD(&g->concurrent, read, link);
    pthread_mutex_unlock(&lock);
}

void rguard__concurrent_remove(struct rguard__concurrent_read *read, void (*then)(void *user),
                               void *user)
{
    pthread_mutex_lock(&lock);
    LIST_REMOVE(read, link);
    if (read->is_awaited) {
        pthread_cond_broadcast(&removed);
    }
    then(user);
    pthread_mutex_unlock(&lock);
}

bool rguard__concurrent_await(struct rguard__apply_guard *g, enum rguard__awaits how)
{
    pthread_mutex_lock(&lock);
    for (struct rguard__concurrent_read *read = LIST_FIRST(&g->concurrent); read != NULL;
         read = LIST_NEXT(read, link)) {
        read->is_awaited = how != RGUARD__AWAITS_NO_MORE;
    }
    while (how == RGUARD__AWAITS_HERE && !LIST_EMPTY(&g->concurrent)) {
        pthread_cond_wait(&removed, &lock);
    }
    const bool is_empty = LIST_EMPTY(&g->concurrent);
    pthread_mutex_unlock(&lock);
    return is_empty;
}

uint64_t rguard__concurrent_overdue_ms(const struct rguard__apply_guard *g)
{
    uint64_t ms = 0;
    pthread_mutex_lock(&lock);
    for (const struct rguard__concurrent_read *read = LIST_FIRST(&g->concurrent); read != NULL;
         read = LIST_NEXT(read, link)) {
        ms = read->is_reported && read->seen_ms > ms ? read->seen_ms : ms;
    }
    pthread_mutex_unlock(&lock);
    return ms;
}

void rguard__concurrent_each(struct rguard__apply_guard *g,
                             void (*look)(struct rguard__apply_guard *g,
                                          struct rguard__concurrent_read *read))
{
    pthread_mutex_lock(&lock);
    for (struct rguard__concurrent_read *read = LIST_FIRST(&g->concurrent); read != NULL;
         read = LIST_NEXT(read, link)) {
        if (__atomic_load_n(&read->tid, __ATOMIC_ACQUIRE) != 0) {
            look(g, read);
        }
    }
    pthread_mutex_unlock(&lock);
}
