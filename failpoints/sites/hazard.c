/* SPDX-License-Identifier: Apache-2.0 */
/* Hazard pointers for points, and biased counters for programs. A hazard slot shows which point its
 * thread is inside, so that nothing that the thread uses is freed. The first thread to hit a
 * program owns its counters, and updates them without locked instructions until a second thread
 * comes.
 *
 *     thread --plain store--> its slot <--membarrier(), load-- a thread that frees, or counts too
 *
 * A locked instruction costs as much as everything else at an armed site together, and most sites
 * are passed by one thread. So a thread publishes its point with a plain store into its own slot,
 * and the rare reader pays for the barrier on both sides with membarrier(2).
 *
 * Invariants
 *   - A slot belongs to one living thread. A thread writes inside = point before it loads anything
 *     of the point, so after a swap and a membarrier() any thread that is not seen inside will load
 *     the new object.
 *   - program->owner is 0, one hazard slot, or, permanently, FP_SHARED. Only the owner changes
 *     counts with plain loads and stores, and only while its inside has FP_COUNTING; everybody else
 *     waits for the change to FP_SHARED, which is made after the owner has been seen without it.
 *     Nobody blocks while counting.
 *   - A thread that got no slot (no membarrier, more than FP_HAZARD_SLOTS threads) is counted in
 *     point->users and owns nothing: the same answers, more slowly. */
#include "failpoints/sites/hazard.h"

#ifndef RGUARD_NO_FAILPOINTS

#include <errno.h>
#include <linux/membarrier.h>
#include <sched.h>
#include <signal.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define FP_HAZARD_SLOTS 256u

static struct fp_hazard hazards[FP_HAZARD_SLOTS];
/* True if the kernel supports membarrier(2). It is set before threads are started, and in a new
 * child. */
static bool barriers;

thread_local struct fp_thread rguard__fp_thread __attribute__((tls_model("initial-exec")));

/* Runs a memory barrier on all threads. If the process has since been forbidden membarrier(2), it
 * sleeps for 1 ms instead, since no store stays in a processor's buffer that long. */
static void barrier(void)
{
    if (syscall(SYS_membarrier, MEMBARRIER_CMD_PRIVATE_EXPEDITED, 0, 0) != 0) {
        nanosleep(&(struct timespec){.tv_nsec = 1000000}, NULL);
    }
}

void rguard__fp_hazards_init(void)
{
    barriers = syscall(SYS_membarrier, MEMBARRIER_CMD_REGISTER_PRIVATE_EXPEDITED, 0, 0) == 0;
    if (!barriers) {
        rguard__fp_thread.hazard = NULL;
    }
}

void rguard__fp_hazards_barrier(void)
{
    if (barriers) {
        barrier();
    }
}

/* ---- slots ----------------------------------------------------------------------------------- */

/* Claims the slot @v if it is free or, with @look, if its thread has ended. The high half of the
 * owner word counts the slot's owners, so that a reused thread id cannot fool the
 * compare-and-swap. */
static bool take(struct fp_hazard *v, uint32_t tid, bool look)
{
    uint64_t owner = __atomic_load_n(&v->owner, __ATOMIC_ACQUIRE);
    uint32_t old = (uint32_t)owner;
    bool gone = old == 0 || old == tid ||
                (look && syscall(SYS_tgkill, getpid(), old, 0) != 0 && errno == ESRCH);
    uint64_t next = ((owner >> 32) + 1) << 32 | tid;
    return gone && __atomic_compare_exchange_n(&v->owner, &owner, next, false, __ATOMIC_ACQ_REL,
                                               __ATOMIC_RELAXED);
}

struct fp_hazard *rguard__fp_hazard_acquire(void)
{
    if (!barriers || rguard__fp_thread.no_free_slot) {
        return NULL;
    }
    int saved = errno;
    uint32_t tid = (uint32_t)syscall(SYS_gettid);
    struct fp_hazard *self = NULL;
    for (uint32_t i = 0; i < 2 * FP_HAZARD_SLOTS && self == NULL; i++) {
        struct fp_hazard *v = &hazards[i % FP_HAZARD_SLOTS];
        self = take(v, tid, i >= FP_HAZARD_SLOTS) ? v : NULL;
    }
    if (self != NULL) {
        __atomic_store_n(&self->inside, 0, __ATOMIC_RELEASE);
    }
    rguard__fp_thread.hazard = self;
    rguard__fp_thread.no_free_slot = self == NULL;
    errno = saved;
    return self;
}

bool rguard__fp_in_use(const struct fp_point *point)
{
    if (__atomic_load_n(&point->users, __ATOMIC_SEQ_CST) != 0) {
        return true;
    }
    rguard__fp_hazards_barrier();
    for (uint32_t i = 0; barriers && i < FP_HAZARD_SLOTS; i++) {
        uintptr_t at = __atomic_load_n(&hazards[i].inside, __ATOMIC_ACQUIRE);
        if ((at & ~FP_COUNTING) == (uintptr_t)point) {
            return true;
        }
    }
    return false;
}

void rguard__fp_hazards_forked(void)
{
    struct fp_hazard *self = rguard__fp_thread.hazard;
    for (uint32_t i = 0; i < FP_HAZARD_SLOTS; i++) {
        if (&hazards[i] != self) {
            hazards[i].inside = 0;
            hazards[i].owner = hazards[i].owner >> 32 << 32;
        }
    }
    if (self != NULL) {
        self->owner = self->owner >> 32 << 32 | (uint32_t)syscall(SYS_gettid);
    }
    rguard__fp_hazards_init();
}

/* ---- owners ---------------------------------------------------------------------------------- */

/* Takes the counters of @program from @owner, and makes them shared. Several threads may do this at
 * once. */
static void share(struct fp_program *program, uintptr_t owner)
{
    const struct fp_hazard *v = (const struct fp_hazard *)(owner & ~FP_ENDING);
    (void)__atomic_compare_exchange_n(&program->owner, &owner, owner | FP_ENDING, false,
                                      __ATOMIC_SEQ_CST, __ATOMIC_SEQ_CST);
    barrier();
    while (__atomic_load_n(&v->inside, __ATOMIC_ACQUIRE) & FP_COUNTING) {
        sched_yield();
    }
    __atomic_store_n(&program->owner, FP_SHARED, __ATOMIC_RELEASE);
}

bool rguard__fp_own(struct fp_program *program, struct fp_hazard *self)
{
    uintptr_t owner = __atomic_load_n(&program->owner, __ATOMIC_ACQUIRE);
    uintptr_t next = self == NULL ? FP_SHARED : (uintptr_t)self;
    if (owner == 0 && __atomic_compare_exchange_n(&program->owner, &owner, next, false,
                                                  __ATOMIC_SEQ_CST, __ATOMIC_ACQUIRE)) {
        return self != NULL;
    }
    if (owner == (uintptr_t)self) {
        return true;
    }
    if (owner != FP_SHARED) {
        int saved = errno;
        if (self != NULL) { /* another thread may be waiting for this one to stop counting */
            uintptr_t at = __atomic_load_n(&self->inside, __ATOMIC_RELAXED);
            __atomic_store_n(&self->inside, at & ~FP_COUNTING, __ATOMIC_RELEASE);
        }
        share(program, owner);
        errno = saved;
    }
    return false;
}

#endif
