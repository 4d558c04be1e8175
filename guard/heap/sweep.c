/* SPDX-License-Identifier: Apache-2.0 */
/* The sweep verifies the whole heap. It finds the damage that no allocation, free or apply comes
 * across: that of blocks which stay live, and of slots which stay free.
 *
 * Under a replica a thread sweeps the heap. It begins a pass every second, and takes longer
 * where that would need more than its share of a processor. It leaves a pass out if nothing has
 * run since the last. That thread also prints the reports that no thread of the program should wait
 * for. */
#include "guard/heap/heap.h"
#include "guard/heap/hold.h"

#include <unistd.h>

#define PASS_NS UINT64_C(1000000000)
/* The thread works for this long, and then rests for so many times as long. */
#define WORK_NS 500000u
#define REST    49u
/* Without an apply or a read, a pass waits until the other threads have used so many times the CPU
 * time of the last one. A replica's heartbeats thus cause few passes, and background work many. */
#define IDLE_FACTOR 10u

/* The thread runs in the process with this id. */
static pid_t started_in;
static uint64_t n_passes;
/* The last complete pass began at this time. Before the first, it is when the thread started. */
static uint64_t covered_ns;
/* True if rguard__sweep_wake() has been called since the last pass began. */
static bool is_woken;

/* Verifies each unit, and calls @between after it. */
static void sweep(void (*between)(void))
{
    const struct rguard__region *slabs = &rguard__slab_region, *spans = &rguard__guarded_region;
    for (size_t at = 0; at < RGUARD__LOAD(slabs->used); at += RGUARD__UNIT) {
        rguard__slab_verify(slabs->base + at, slabs->base + at + RGUARD__UNIT, 0);
        between();
    }
    for (size_t at = 0; at < RGUARD__LOAD(spans->used);) {
        const uint8_t *next =
            rguard__guarded_verify(spans->base + at, spans->base + at + RGUARD__UNIT);
        at = (size_t)(next - spans->base);
        between();
    }
    rguard__hold_sweep(between);
}

static void go_on(void)
{
}

void rguard__heap_verify_all(void)
{
    if (!RGUARD__HEAP_OFF(sweep)) {
        sweep(go_on);
    }
}

void rguard__heap_check_all(void)
{
    rguard__heap_sweeping = true;
    rguard__heap_verify_all();
    rguard__heap_sweeping = false;
}

bool rguard__heap_is_intact(void)
{
    jmp_buf here;
    if (_setjmp(here) != 0) {
        rguard__heap_gives_up = NULL;
        return false;
    }
    rguard__heap_gives_up = &here;
    rguard__heap_verify_all();
    rguard__heap_gives_up = NULL;
    return rguard__survived_total(RGUARD_ACCESS_WRITE) == 0;
}

/* Returns the memory of empty slabs to the system once a second, and waits for @ns. */
static void pause_for(uint64_t ns)
{
    static uint64_t aged_at;
    const uint64_t now = rguard__clock_ns(CLOCK_MONOTONIC);
    if (now - aged_at >= PASS_NS) {
        aged_at = now;
        rguard__slabs_age();
    }
    rguard__survived_serve(ns);
}

static void rest_if_due(void)
{
    static uint64_t rested_at;
    const uint64_t worked = rguard__clock_ns(CLOCK_THREAD_CPUTIME_ID) - rested_at;
    if (worked >= WORK_NS) {
        pause_for(REST * rguard__min(worked, (size_t)4 * WORK_NS));
        rested_at = rguard__clock_ns(CLOCK_THREAD_CPUTIME_ID);
    }
}

void rguard__sweep_wake(void)
{
    if (!__atomic_load_n(&is_woken, __ATOMIC_RELAXED)) {
        RGUARD__STORE(is_woken, true);
    }
}

/* The sweep does not rest while a site has a mitigation, because a trial of one waits for a pass. */
static void *run(void *unused)
{
    (void)pthread_setname_np(pthread_self(), "rguard-sweep");
    rguard__heap_sweeping = true;
    pause_for(0);
    /* The next pass is due once the other threads have used this much CPU time. */
    for (uint64_t due_ns = 0;;) {
        const uint64_t began = rguard__clock_ns(CLOCK_MONOTONIC);
        const uint64_t own_ns = rguard__clock_ns(CLOCK_THREAD_CPUTIME_ID);
        const uint64_t others_ns = rguard__clock_ns(CLOCK_PROCESS_CPUTIME_ID) - own_ns;
        if ((__atomic_exchange_n(&is_woken, false, __ATOMIC_SEQ_CST) || others_ns >= due_ns ||
             RGUARD__LOAD(rguard__heap_rules.n) != 0) &&
            !RGUARD__HEAP_OFF(sweep)) {
            sweep(rest_if_due);
            due_ns = others_ns + IDLE_FACTOR * (rguard__clock_ns(CLOCK_THREAD_CPUTIME_ID) - own_ns);
            RGUARD__STORE(covered_ns, began);
            RGUARD__STORE(n_passes, n_passes + 1);
            rguard__huge_pages_collapse();
        }
        rguard__heap_warn_if_unguarded();
        pause_for(PASS_NS - rguard__min(rguard__clock_ns(CLOCK_MONOTONIC) - began, PASS_NS));
    }
    return unused;
}

/* The thread blocks every signal that is meant for the program. */
int rguard__sweep_start(void)
{
    const pid_t self = getpid();
    sigset_t blocked, before;
    pthread_t thread;
    if (__atomic_exchange_n(&started_in, self, __ATOMIC_SEQ_CST) == self) {
        return 0;
    }
    RGUARD__STORE(covered_ns, rguard__clock_ns(CLOCK_MONOTONIC));
    sigfillset(&blocked);
    sigdelset(&blocked, SIGSEGV);
    sigdelset(&blocked, SIGBUS);
    pthread_sigmask(SIG_SETMASK, &blocked, &before);
    const int rv = pthread_create(&thread, NULL, run, NULL);
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    if (rv != 0) {
        RGUARD__STORE(started_in, 0);
        return -rv;
    }
    return -pthread_detach(thread);
}

void rguard__sweep_stats(struct rguard__heap_stats *stats)
{
    const uint64_t covered = RGUARD__LOAD(covered_ns);
    stats->sweeps = RGUARD__LOAD(n_passes);
    stats->sweep_age_ns = covered != 0 ? rguard__clock_ns(CLOCK_MONOTONIC) - covered : 0;
}
