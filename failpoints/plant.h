/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_PLANT_H
#define RGUARD_PLANT_H

#include <raftguard/failpoint.h>

/* Deliberate bugs, with which to prove that a sanitizer really sees an engine's code.
 *
 *     RGUARD_FP_PLANT();                                  in apply()
 *     rguard-fp set kv/plant '1*return(data_race)'        or use_after_free, leak, bad_shift,
 *                                                         uninitialised
 *
 * The bugs are in this header so that they are compiled with the engine's flags: from inside the
 * library they would be reported even if the engine were not instrumented. None of them touches the
 * engine's state. While it is off, the macro costs as much as any failpoint site.
 *
 * A second macro errs on a block from the engine's own allocator, to show what the guarded heap
 * makes of it. Its failpoints are those that rguard-converge arms.
 *
 *     RGUARD_FP_PLANT_HEAP(sqlite3_malloc, sqlite3_free);          in apply()
 *     rguard-fp set kv/apply '1*overrun(16)'                       or double_free
 *     rguard-fp set kv/stray '1*return(use_after_free)'            or canary_smash, underrun,
 *                                                                  wild_pointer
 *     rguard-fp set kv/stale '1*return(1)'                         a read after free */

#ifndef RGUARD_NO_FAILPOINTS

#include <pthread.h>
#include <sched.h>
#include <stdlib.h>
#include <string.h>

/* This statement is the failpoint site kv/plant. It triggers the bug that return(text) names. */
#define RGUARD_FP_PLANT()                                                               \
    do {                                                                                \
        const char *rguard_fault_ = RGUARD_FP_TEXT("kv/plant", "a command is applied"); \
        if (rguard_fault_ != NULL) {                                                    \
            rguard_plant_(rguard_fault_);                                               \
            __asm__ volatile(""); /* no tail call: a report names the caller */         \
        }                                                                               \
    } while (0)

/* This statement is the failpoint sites kv/apply, kv/stray and kv/stale. When one fires, it takes a
 * block from @allocate(bytes), errs, and gives the block to @release(). Otherwise it calls
 * neither. */
#define RGUARD_FP_PLANT_HEAP(allocate, release)                                                 \
    do {                                                                                        \
        void *rguard_block_ = NULL;                                                             \
        if (RGUARD_FP_MUTATE("kv/apply", "a block of the engine's allocator is filled",         \
                             RGUARD_FP_CAN_DOUBLE_FREE,                                         \
                             rguard_block_ = allocate(RGUARD_PLANT_BYTES_),                     \
                             RGUARD_PLANT_BYTES_) == RGUARD_FP_DOUBLE_FREE) {                   \
            release((void *)(uintptr_t)rguard_plant_hide_(rguard_block_));                      \
        }                                                                                       \
        if (rguard_block_ != NULL) {                                                            \
            release(rguard_block_);                                                             \
        }                                                                                       \
        const char *rguard_fault_ = RGUARD_FP_TEXT("kv/stray", "the engine errs on a block");   \
        if (rguard_fault_ != NULL && (rguard_block_ = allocate(RGUARD_PLANT_BYTES_)) != NULL) { \
            rguard_plant_stray_(rguard_fault_, rguard_block_, release);                         \
        }                                                                                       \
        if (RGUARD_FP_IF("kv/stale", "the engine reads a block that it has freed") &&           \
            (rguard_block_ = allocate(RGUARD_PLANT_BYTES_)) != NULL) {                          \
            rguard_plant_stray_("read_after_free", rguard_block_, release);                     \
        }                                                                                       \
    } while (0)

/* ---- internals of the macros ----------------------------------------------------------------- */

/* A planted block has this many bytes, which no allocator needs to round up. */
#define RGUARD_PLANT_BYTES_ 64

/* Returns @p in a way that keeps compilers and analysers from knowing where it points. */
static __attribute__((unused)) volatile int *rguard_plant_hide_(void *p)
{
    __asm__ volatile("" : "+r"(p));
    return (volatile int *)p;
}

/* Runs the second thread of the data race: it stores to words[0], then sets the flag words[2]. */
static __attribute__((unused)) void *rguard_plant_rival_(void *words)
{
    rguard_plant_hide_(words)[0] = 1;
    __atomic_store_n(&rguard_plant_hide_(words)[2], 1, __ATOMIC_RELAXED);
    return NULL;
}

/* Causes a data race. The two stores come one after the other, with no synchronization between
 * them, because TSan can miss two simultaneous stores. */
static __attribute__((unused)) void rguard_plant_race_(void)
{
    int words[3] = {0, 0, 0};
    pthread_t rival;
    if (pthread_create(&rival, NULL, rguard_plant_rival_, words) != 0) {
        return;
    }
    while (__atomic_load_n(&words[2], __ATOMIC_RELAXED) == 0) {
        sched_yield();
    }
    rguard_plant_hide_(words)[0] = 2;
    pthread_join(rival, NULL);
}

/* Triggers the bug that @fault names. */
static __attribute__((unused, noinline)) void rguard_plant_(const char *fault)
{
    void *block = malloc(sizeof(int));
    volatile int *word = rguard_plant_hide_(block), bits = 64;
    if (block == NULL) {
        return;
    }
    if (strcmp(fault, "uninitialised") == 0 && *word == 1) {
        sched_yield();
    }
    free(block);
    if (strcmp(fault, "use_after_free") == 0) {
        bits = *word;
    } else if (strcmp(fault, "bad_shift") == 0) {
        bits = 1 << *rguard_plant_hide_((void *)(uintptr_t)&bits);
    } else if (strcmp(fault, "data_race") == 0) {
        rguard_plant_race_();
    } else if (strcmp(fault, "leak") == 0) {
        for (int i = 0; i < 64; i++) { /* a stale copy of its address would hide a single one */
            (void)rguard_plant_hide_(malloc(sizeof(int)));
        }
    }
}

/* Misuses the heap block @block on purpose, in the way that @fault names, and frees it with
 * @release. */
static __attribute__((unused, noinline)) void rguard_plant_stray_(const char *fault, void *block,
                                                                  void (*release)(void *))
{
    volatile int *words = rguard_plant_hide_(block);
    if (strcmp(fault, "canary_smash") == 0) {
        ((volatile char *)words)[RGUARD_PLANT_BYTES_] = 0; /* A string's end was forgotten. */
    } else if (strcmp(fault, "underrun") == 0) {
        /* The stores reach past a header that the engine's allocator may add, as SQLite's does.
         * Their byte is even, because an arena fills the space before a slot with a random odd one. */
        for (int i = 1; i <= 16; i++) {
            ((volatile char *)words)[-i] = '\n';
        }
    } else if (strcmp(fault, "wild_pointer") == 0) {
        *rguard_plant_hide_((void *)16) = 1;
    }
    release(block);
    if (strcmp(fault, "use_after_free") == 0) {
        words[0] = 1;
    } else if (strcmp(fault, "read_after_free") == 0) {
        __asm__ volatile("" : : "r"(words[0]));
    }
}

#else
#define RGUARD_FP_PLANT()                       ((void)0)
#define RGUARD_FP_PLANT_HEAP(allocate, release) ((void)0)
#endif

#endif
