/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_THREAD_H
#define RGUARD_GUARD_THREAD_H

/* What the library knows about the calling thread. The signal handler judges a fault by it. */
#include "guard/support/checkers.h"

#include <raftguard/guard.h>

#pragma GCC visibility push(hidden)

/* initial-exec: the handler must not call __tls_get_addr, which may allocate. */
#define RGUARD__PER_THREAD __thread __attribute__((tls_model("initial-exec")))

struct rguard__thread
{
    rguard_window *volatile window;  /* open on this thread, or NULL */
    uint64_t term, index;            /* the entry that it was opened for */
    volatile uint32_t in_library;    /* > 0: our own code is running; never left by _longjmp */
    volatile uint32_t in_handler;    /* in the signal handler */
    volatile uint32_t in_selftest;   /* self-test: no hooks, no records */
    uint32_t tid;                    /* 0: not asked yet */
    bool ready;                      /* for the trap: rguard__thread_init() */
    uintptr_t stack_low, stack_high; /* its own stack; 0: not known */
    uint8_t *alt_lo, *alt_hi;        /* its alternate stack */
};
extern RGUARD__PER_THREAD struct rguard__thread rguard__thread;

/* Its address, by way of a register: UBSan's check for NULL would otherwise look at the flags of an
 * addition that the linker turns into a lea, which sets none. */
static inline struct rguard__thread *rguard__self(void)
{
    struct rguard__thread *t = &rguard__thread;
    __asm__("" : "+r"(t));
    return t;
}

/* Around our own work on an arena. A fault in between is fatal: the work would stay half done. */
static inline void rguard__enter(void)
{
    rguard__thread.in_library++;
    __atomic_signal_fence(__ATOMIC_SEQ_CST);
    if (__builtin_expect(rguard__valgrind, 0)) {
        rguard__memcheck_quiet(true);
    }
}

static inline void rguard__leave(void)
{
    if (__builtin_expect(rguard__valgrind, 0)) {
        rguard__memcheck_quiet(false);
    }
    __atomic_signal_fence(__ATOMIC_SEQ_CST);
    rguard__thread.in_library--;
}

/* Before a thread's first window: an alternate signal stack, and no fault's signal is blocked. 0 or
 * -errno. */
int rguard__thread_init(void);

/* gettid(2), asked once a thread and again in the child of a fork. Signal-safe. */
uint32_t rguard__tid(void);

#pragma GCC visibility pop

#endif
