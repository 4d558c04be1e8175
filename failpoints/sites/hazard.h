/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FP_HAZARD_H
#define RGUARD_FP_HAZARD_H

/* How a thread marks itself as inside a point, and updates counters there. hazard.c explains
 * why. */
#include "failpoints/sites/point.h"

/* A hazard slot is one thread's hazard pointer. It shows which failpoint the thread is evaluating,
 * so that no other thread frees that failpoint's program. */
struct fp_hazard
{
    /* This atomic word is the address of the fp_point that the thread is evaluating, perhaps with
     * the bit FP_COUNTING, or 0. */
    alignas(64) uintptr_t inside;
    /* This atomic word has the id of the slot's thread in its low 32 bits, 0 if it is free. The
     * high 32 bits count the threads that have had the slot. */
    uint64_t owner;
};
/* This bit of fp_hazard.inside says that the thread may be updating a program's counters without
 * atomic read-modify-write instructions. */
#define FP_COUNTING ((uintptr_t)1)
/* This bit of fp_program.owner says that a second thread is ending the first one's sole right to
 * update the program's counters. */
#define FP_ENDING ((uintptr_t)1)
/* This value of fp_program.owner says that all threads update the counters atomically. */
#define FP_SHARED ((uintptr_t)2)

/* This is the calling thread's failpoint state. It uses the initial-exec TLS model, because a site
 * may be reached in a signal handler, where the first use of a lazy TLS block would allocate. */
extern thread_local struct fp_thread
{
    /* This is the thread's hazard slot, or NULL if it has none. */
    struct fp_hazard *hazard;
    /* True while sites are disabled for this thread: inside another site, or on the control
     * thread. */
    bool masked;
    /* True if the thread found no free hazard slot, and so does not search again. */
    bool no_free_slot;
} rguard__fp_thread __attribute__((tls_model("initial-exec")));

/* Registers the process for membarrier(2). Call it before threads are started. */
void rguard__fp_hazards_init(void);

/* In the child of a fork, frees the hazard slots of all other threads. */
void rguard__fp_hazards_forked(void);
/* Acts as a full memory barrier on this thread and on all others. It takes a few microseconds. */
void rguard__fp_hazards_barrier(void);
/* Claims a hazard slot for the calling thread, or returns NULL if none is available. This is
 * async-signal-safe. */
struct fp_hazard *rguard__fp_hazard_acquire(void);
/* Returns true if a thread is evaluating @point, and so may still use a program, order or callback
 * of it that was replaced. */
bool rguard__fp_in_use(const struct fp_point *point);
/* Tries to make @self the owner of the program's counters, the only thread that updates them.
 * Returns true if it is; otherwise the counters are shared from now on. @self has FP_COUNTING set,
 * or is NULL. */
bool rguard__fp_own(struct fp_program *program, struct fp_hazard *self);

/* Returns true if @self, which may be NULL, owns the counters of @program. */
static inline bool fp_owns(const struct fp_hazard *self, const struct fp_program *program)
{
    return self != NULL && __atomic_load_n(&program->owner, __ATOMIC_ACQUIRE) == (uintptr_t)self;
}

/* Announces that this thread is evaluating @point. Until fp_leave(), nothing of the point is freed,
 * and if the thread owns the program's counters, it may update them non-atomically. @self is the
 * thread's hazard slot, or NULL if it has none. */
static inline void fp_enter(struct fp_hazard *self, struct fp_point *point)
{
    if (self == NULL) {
        __atomic_add_fetch(&point->users, 1, __ATOMIC_SEQ_CST);
    } else {
        __atomic_store_n(&self->inside, (uintptr_t)point | FP_COUNTING, __ATOMIC_RELAXED);
        __atomic_signal_fence(__ATOMIC_SEQ_CST); /* membarrier() on the other side does the rest */
    }
}

/* Announces that this thread updates no more counters non-atomically, though it is still evaluating
 * @point. A thread must do this before it blocks, because another may be waiting for it. */
static inline void fp_stop_counting(struct fp_hazard *self, struct fp_point *point)
{
    if (self != NULL) {
        __atomic_store_n(&self->inside, (uintptr_t)point, __ATOMIC_RELEASE);
    }
}

/* Announces that this thread has finished evaluating @point, and enables sites for it again. */
static inline void fp_leave(struct fp_hazard *self, struct fp_point *point)
{
    if (self == NULL) {
        __atomic_sub_fetch(&point->users, 1, __ATOMIC_SEQ_CST);
    } else {
        __atomic_store_n(&self->inside, 0, __ATOMIC_RELEASE);
    }
    rguard__fp_thread.masked = false;
}

/* Increments a counter, and returns its new value. @alone says that no other thread updates it, so
 * that no locked instruction is needed. */
static inline uint64_t fp_count(uint64_t *word, bool alone)
{
    if (!alone) {
        return __atomic_add_fetch(word, 1, __ATOMIC_SEQ_CST);
    }
    uint64_t n = __atomic_load_n(word, __ATOMIC_RELAXED) + 1;
    __atomic_store_n(word, n, __ATOMIC_RELEASE);
    return n;
}

/* Decrements *left and returns true, or returns false if it is 0 already. */
static inline bool fp_claim(uint64_t *left, bool alone)
{
    uint64_t n = __atomic_load_n(left, __ATOMIC_RELAXED);
    if (alone) {
        __atomic_store_n(left, n - (n > 0), __ATOMIC_RELEASE);
        return n > 0;
    }
    while (n > 0) {
        if (__atomic_compare_exchange_n(left, &n, n - 1, true, __ATOMIC_RELAXED,
                                        __ATOMIC_RELAXED)) {
            return true;
        }
    }
    return false;
}

#endif
