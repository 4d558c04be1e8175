/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_THREAD_H
#define RGUARD_GUARD_THREAD_H

/* The library's per-thread state. The signal handler uses it to decide what to do about a fault. */
#include "guard/support/callback.h"
#include "guard/support/sanitizers.h"

#include <raftguard/guard.h>

#pragma GCC visibility push(hidden)

/* This declares a thread-local variable that a signal handler may use. The initial-exec model
 * avoids __tls_get_addr, which may allocate. */
#define RGUARD__PER_THREAD __thread __attribute__((tls_model("initial-exec")))

/* This struct describes what the engine of an apply guard (fault/apply_guard.h) is doing, and above all
 * the log entry that it is applying. */
struct rguard__entry
{
    uint64_t term, index;
    /* A fatal fault in the apply is recorded in this file, unless it is NULL. */
    char *crash_file;
    /* True if a fatal fault in the apply restarts the process. */
    bool restarts;
    /* True if the entry has never been applied here, so that no client has seen a result of it. */
    bool never_applied;
    /* True if the entry is tried only a few times, so that restarts for it need no pause. */
    bool is_bounded;
    /* True if the entry has made a memory error on another member. */
    bool erred_elsewhere;
    /* This is 0, except while the engine is asked what its state on disk has, before any entry. Then it
     * is 1, or 2 if that question has ended the last process. */
    uint8_t opening;
    /* The engine is loading the snapshot at this index, or none for 0. It has come from the member with the id
     * @sender, unless that is 0. */
    uint64_t snapshot, sender;
    /* True if a load has ended an earlier process, and none has succeeded since. */
    bool load_has_crashed;
    /* True if the owner keeps its engine's files after a fault that shows no damage. */
    bool keeps_files;
    struct rguard__calls calls;
    /* The entry has this time, in ms since 1970, or 0 for none. */
    int64_t time_ms;
};

struct rguard__thread
{
    /* This is the entry that this thread is applying under an apply guard, or NULL. */
    const struct rguard__entry *volatile applying;
    /* True while this thread reads the engine's state for the program, or acts on a fault in that. */
    volatile bool reading;
    /* This thread is in that other callback of this engine, unless the pointer is NULL. */
    const struct rguard__entry *volatile calling;
    volatile enum rguard__callback callback;
    /* This apply guard surrounds the read that this thread runs. It is NULL outside one. */
    const struct rguard__apply_guard *volatile reader;
    /* This is the fingerprint of the query that this thread answers, or 0 if that is not known. */
    volatile uint64_t query;
    /* True if the fatal violation of this thread shows a bug for certain (rguard__proves_bug()). */
    volatile bool proves_bug;
    /* This is the window that is open on this thread, or NULL. */
    rguard_window *volatile window;
    /* These identify the log entry that the window was opened for. */
    uint64_t term, index;
    /* This is above 0 while the library works on an arena. The fault handler must not _longjmp out
     * of that. */
    volatile uint32_t in_library;
    /* This is 1 while the fault handler is describing or reporting a violation on this thread. */
    volatile uint32_t in_handler;
    /* This is 1 during the self-test, whose violation is kept from hooks and records. */
    volatile uint32_t in_selftest;
    /* True while the process is ending on purpose, or by a signal from outside. */
    volatile bool no_fault;
    /* This function, unless it is NULL, prints more about the thread's fatal violation. */
    void (*explain)(void);
    /* This caches gettid(2). It is 0 until the first use. */
    uint32_t tid;
    /* True once rguard__thread_init() has given this thread an alternate signal stack and unblocked
     * the fault signals. */
    bool ready;
    /* These are the bounds of the thread's stack, or 0 if they are unknown. */
    uintptr_t stack_low, stack_high;
    /* These are the bounds of the thread's alternate signal stack. */
    uint8_t *alt_lo, *alt_hi;
};
extern RGUARD__PER_THREAD struct rguard__thread rguard__thread;

/* Returns the calling thread's state. The address is forced through a register, because UBSan's
 * check for NULL would otherwise look at the flags of an addition that the linker turns into a lea,
 * which sets none. */
static inline struct rguard__thread *rguard__self(void)
{
    struct rguard__thread *t = &rguard__thread;
    __asm__("" : "+r"(t));
    return t;
}

/* Marks the start of the library's own work on an arena. A fault before rguard__leave() is fatal,
 * because jumping out would leave that work half done. */
static inline void rguard__enter(void)
{
    rguard__thread.in_library++;
    __atomic_signal_fence(__ATOMIC_SEQ_CST);
    if (__builtin_expect(rguard__valgrind, 0)) {
        rguard__memcheck_quiet(true);
    }
}

/* Marks the end of the work that rguard__enter() began. */
static inline void rguard__leave(void)
{
    if (__builtin_expect(rguard__valgrind, 0)) {
        rguard__memcheck_quiet(false);
    }
    __atomic_signal_fence(__ATOMIC_SEQ_CST);
    rguard__thread.in_library--;
}

/* Prepares the calling thread for the fault handler, before its first window: gives it an alternate
 * signal stack and unblocks the fault signals. Returns 0 or -errno. */
int rguard__thread_init(void);

/* Returns gettid(2), cached per thread and refreshed after a fork. This is signal-safe. */
uint32_t rguard__tid(void);

#pragma GCC visibility pop

#endif
