/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FP_HAZARD_H
#define RGUARD_FP_HAZARD_H

/* How a thread says that it is inside a point, and counts there. hazard.c has the reasons. */
#include "failpoints/sites/point.h"

struct fp_hazard
{
    _Alignas(64) uintptr_t inside; /* atomic: the point, with FP_COUNTING; 0 outside */
    uint64_t owner;                /* atomic: how many threads have had it << 32 | thread id */
};
#define FP_COUNTING ((uintptr_t)1)
/* In fp_program.owner, beside the address of a visitor. */
#define FP_ENDING ((uintptr_t)1)
#define FP_SHARED ((uintptr_t)2)

/* Initial-exec: a site may be reached in a signal handler, where the first use of a lazy TLS block
 * would allocate. */
extern _Thread_local struct fp_thread
{
    struct fp_hazard *hazard; /* NULL: none yet, or refused */
    bool masked;              /* inside a site, or one of our own threads */
    bool refused;
} rguard__fp_thread __attribute__((tls_model("initial-exec")));

void rguard__fp_hazards_init(void);   /* before threads are started */
void rguard__fp_hazards_forked(void); /* in the child */
/* What other threads did before it is seen after it, and the other way round, as if both sides had
 * a barrier there. A few microseconds. */
void rguard__fp_hazards_barrier(void);
/* A slot for the calling thread, NULL when there is none. Async-signal-safe. */
struct fp_hazard *rguard__fp_hazard_acquire(void);
/* Is, or may soon be, somebody inside who has seen what was there before the last swap? */
bool rguard__fp_in_use(const struct fp_point *point);
/* For a thread that has FP_COUNTING, or NULL: true when it is the owner (now), else the program is
 * shared. */
bool rguard__fp_own(struct fp_program *program, struct fp_hazard *self);

static inline bool fp_owns(const struct fp_hazard *self, const struct fp_program *program)
{
    return self != NULL && __atomic_load_n(&program->owner, __ATOMIC_ACQUIRE) == (uintptr_t)self;
}

/* From here on nothing of the point is freed, and the owner of its program may count. @self is NULL
 * for a thread without a slot. */
static inline void fp_enter(struct fp_hazard *self, struct fp_point *point)
{
    if (self == NULL) {
        __atomic_add_fetch(&point->users, 1, __ATOMIC_SEQ_CST);
    } else {
        __atomic_store_n(&self->inside, (uintptr_t)point | FP_COUNTING, __ATOMIC_RELAXED);
        __atomic_signal_fence(__ATOMIC_SEQ_CST); /* the processor's barrier is the other side's */
    }
}

static inline void fp_stop_counting(struct fp_hazard *self, struct fp_point *point)
{
    if (self != NULL) {
        __atomic_store_n(&self->inside, (uintptr_t)point, __ATOMIC_RELEASE);
    }
}

static inline void fp_leave(struct fp_hazard *self, struct fp_point *point)
{
    if (self == NULL) {
        __atomic_sub_fetch(&point->users, 1, __ATOMIC_SEQ_CST);
    } else {
        __atomic_store_n(&self->inside, 0, __ATOMIC_RELEASE);
    }
    rguard__fp_thread.masked = false;
}

/* One more. @alone: nobody else counts, so that it needs no locked instruction. */
static inline uint64_t fp_count(uint64_t *word, bool alone)
{
    if (!alone) {
        return __atomic_add_fetch(word, 1, __ATOMIC_SEQ_CST);
    }
    uint64_t n = __atomic_load_n(word, __ATOMIC_RELAXED) + 1;
    __atomic_store_n(word, n, __ATOMIC_RELEASE);
    return n;
}

/* One less; false when none is left. */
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
