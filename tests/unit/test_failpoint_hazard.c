/* SPDX-License-Identifier: Apache-2.0 */
/* Counting without locked instructions: whoever owns a program gives way to others without a hit being
 * lost or counted twice, and threads that can own nothing count as exactly. */
#include "failpoints/sites/hazard.h"
#include "failpoints/sites/registry.h"
#include "fp_util.h"

#include <sys/syscall.h>

#include "common.h"
#include "unit.h"

static bool site(void)
{
    return RGUARD_FP_IF("visitor/site", "hit by many threads");
}

static uint64_t hits(void)
{
    return stat_of("visitor/site").hits;
}

/* ---- an owner gives way ---------------------------------------------------------------------- */

#define ROUNDS 4000u
#define HITS   300u

static pthread_barrier_t line;

struct hitter
{
    uint32_t late; /* how long it lets the other one be alone, at most */
    uint64_t fired;
};

static void *hit_in_rounds(void *arg)
{
    struct hitter *h = arg;
    for (uint32_t round = 0; round < ROUNDS; round++) {
        pthread_barrier_wait(&line); /* armed */
        for (volatile uint32_t i = 0; i < (h->late == 0 ? 0 : round % h->late); i++) {
        }
        for (uint32_t i = 0; i < HITS; i++) {
            h->fired += site();
        }
        pthread_barrier_wait(&line); /* done */
    }
    return NULL;
}

TEST_WITH(owned_counters_become_shared, NULL, off_all)
{
    struct hitter h[2] = {{0, 0}, {3000, 0}};
    pthread_t threads[2];
    assert_int_equal(pthread_barrier_init(&line, NULL, 3), 0);
    for (int i = 0; i < 2; i++) {
        threads[i] = start_thread(hit_in_rounds, &h[i]);
    }
    uint64_t before = hits();
    uint32_t wrong = 0;
    for (uint32_t round = 0; round < ROUNDS; round++) {
        set("visitor/site", round % 2 == 0 ? "250*return" : "@at(1,2,3,300,301,302,599,600)return");
        pthread_barrier_wait(&line);
        pthread_barrier_wait(&line);
        uint64_t now = hits();
        wrong += now - before != 2 * HITS;
        before = now;
    }
    for (int i = 0; i < 2; i++) {
        pthread_join(threads[i], NULL);
    }
    pthread_barrier_destroy(&line);
    assert_int_equal(wrong, 0);
    assert_int_equal(h[0].fired + h[1].fired, ROUNDS / 2 * (250 + 8));
}

static void *hit_once(void *done)
{
    site();
    __atomic_store_n((uint32_t *)done, 1, __ATOMIC_SEQ_CST);
    return NULL;
}

/* The test is the owner, in the middle of counting: it has read the ordinal and not yet written it. */
TEST_WITH(nobody_counts_beside_an_owner, NULL, off_all)
{
    static struct fp_hazard owner;
    pthread_t thread;
    uint32_t done = 0;
    uint64_t before = hits();
    set("visitor/site", "2*return");
    struct fp_point *point = rguard__fp_find_point("visitor/site");
    struct fp_program *program = point->program;
    owner.inside = (uintptr_t)point | FP_COUNTING;
    __atomic_store_n(&program->owner, (uintptr_t)&owner, __ATOMIC_SEQ_CST);
    uint64_t ordinal = __atomic_load_n(&program->ordinal, __ATOMIC_SEQ_CST);
    thread = start_thread(hit_once, &done);
    for (int i = 0; i < 50; i++) {
        usleep(1000);
        assert_int_equal(__atomic_load_n(&done, __ATOMIC_SEQ_CST), 0);
    }
    __atomic_store_n(&program->ordinal, ordinal + 1, __ATOMIC_SEQ_CST);
    __atomic_store_n(&owner.inside, 0, __ATOMIC_SEQ_CST);
    pthread_join(thread, NULL);
    assert_int_equal(hits() - before, 2);
    assert_int_equal(program->owner, FP_SHARED);
}

/* ---- more threads than slots ----------------------------------------------------------------- */

#define CROWD 300

static void *hit_in_a_crowd(void *owns)
{
    uint64_t fired = 0;
    pthread_barrier_wait(&line);
    for (int i = 0; i < 10; i++) {
        fired += site();
    }
    *(bool *)owns = rguard__fp_thread.hazard != NULL;
    pthread_barrier_wait(&line); /* nobody ends before all have hit */
    return (void *)(uintptr_t)fired;
}

/* How many of them have a slot. */
static int gather(int n)
{
    pthread_t threads[CROWD];
    bool owns[CROWD] = {false};
    uint64_t fired = 0;
    uint64_t before = hits();
    int slots = 0;
    char program[32];
    snprintf(program, sizeof program, "%d*return", 7 * n);
    set("visitor/site", program);
    assert_int_equal(pthread_barrier_init(&line, NULL, (unsigned)n), 0);
    for (int i = 0; i < n; i++) {
        threads[i] = start_thread(hit_in_a_crowd, &owns[i]);
    }
    for (int i = 0; i < n; i++) {
        void *f;
        pthread_join(threads[i], &f);
        fired += (uintptr_t)f;
        slots += owns[i];
    }
    pthread_barrier_destroy(&line);
    assert_int_equal(fired, 7 * n);
    assert_int_equal(hits() - before, 10 * n);
    return slots;
}

TEST_WITH(threads_without_a_hazard_slot_count_too, NULL, off_all)
{
    int slots = gather(CROWD);
    assert_in_range(slots, 200, 256);
    /* Those of threads that have ended are given away again. */
    assert_int_equal(gather(100), 100);
}

/* ---- a kernel that has no barriers ----------------------------------------------------------- */

/* In a child; what fails there ends it with another status. */
TEST_WITH(without_barriers, NULL, off_all)
{
    for (int late = 0; late < 2; late++) {
        pid_t child = fork();
        if (child == 0) {
            if (!refuse_call(SYS_membarrier, ENOSYS)) {
                _exit(77);
            }
            if (!late) {
                rguard__fp_hazards_init();
            }
            _exit((gather(20) == 0) == !late ? 7 : 1);
        }
        int code = ended(child);
        if (code == 77) {
            skip();
        }
        assert_int_equal(code, 7);
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
