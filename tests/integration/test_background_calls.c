/* SPDX-License-Identifier: Apache-2.0 */
/* When background work runs. test_background.py has the work that fails. */
#include <errno.h>
#include <pthread.h>
#include <raftguard/background.h>
#include <semaphore.h>

#include "cluster.h"
#include "unit.h"

static const void *engine;

static void count(void *calls)
{
    ++*(unsigned *)calls;
}

static void count_within(void *calls)
{
    (void)rguard_engine_background(engine, count, calls);
}

/* The test's own thread is no loop's while it does not run the cluster. */
TEST(test_work_runs_only_while_its_engine_has_a_replica)
{
    static struct cluster c;
    unsigned calls = 0;
    assert_int_equal(rguard_engine_background(NULL, count, &calls), RGUARD_ENOTNOW);
    cluster_init(&c, 1);
    cluster_up(&c, 0);
    engine = c.nodes[0].engine.engine.user;
    assert_int_equal(rguard_engine_background(engine, count, &calls), 0);
    assert_int_equal(rguard_engine_background(&calls, count, &calls), RGUARD_ENOTNOW);
    assert_int_equal(rguard_engine_background(engine, NULL, &calls), -EINVAL);
    assert_int_equal(rguard_engine_background(engine, count_within, &calls), 0);
    cluster_destroy(&c);
    assert_int_equal(rguard_engine_background(engine, count, &calls), RGUARD_ENOTNOW);
    assert_int_equal(calls, 2);
}

static sem_t has_begun, may_end;

static void wait_for_test(void *user)
{
    (void)user;
    sem_post(&has_begun);
    while (sem_wait(&may_end) != 0) {
    }
}

static void *work_twice(void *results)
{
    for (int i = 0; i < 2; i++) {
        ((int *)results)[i] = rguard_engine_background(engine, wait_for_test, NULL);
    }
    return NULL;
}

TEST(test_neither_an_entry_nor_a_close_waits_for_work)
{
    static struct cluster c;
    pthread_t thread;
    int results[2];
    sem_init(&has_begun, 0, 0);
    sem_init(&may_end, 0, 0);
    cluster_init(&c, 1);
    cluster_up(&c, 0);
    engine = c.nodes[0].engine.engine.user;
    assert_int_equal(pthread_create(&thread, NULL, work_twice, results), 0);
    while (sem_wait(&has_begun) != 0) {
    }
    cluster_commit(&c, 1, 1);
    cluster_destroy(&c);
    sem_post(&may_end);
    pthread_join(thread, NULL);
    assert_int_equal(results[0], 0);
    assert_int_equal(results[1], RGUARD_ENOTNOW);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
