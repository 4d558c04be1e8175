/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_HEAP_BASE_H
#define RGUARD_GUARD_HEAP_BASE_H

/* Every file of the heap uses these: its macros, its way to the C library, and its settings. */
#include "guard/memory/heap.h"
#include "guard/memory/padding.h"
#include "guard/support/support.h"

#include <pthread.h>

#pragma GCC visibility push(hidden)

#define RGUARD__LIKELY(x)   __builtin_expect(!!(x), 1)
#define RGUARD__UNLIKELY(x) __builtin_expect(!!(x), 0)
/* This is for the few functions that every malloc(), free() and memcpy() runs through. */
#define RGUARD__HOT static inline __attribute__((always_inline))
/* These read and write a variable that other threads use without a lock. */
#define RGUARD__LOAD(x)         __atomic_load_n(&(x), __ATOMIC_ACQUIRE)
#define RGUARD__STORE(x, value) __atomic_store_n(&(x), (value), __ATOMIC_RELEASE)

/* These are the C library's memmove() and memset(), under names that copy.c does not replace. Pass
 * SIZE_MAX for @room. */
#pragma GCC visibility push(default)
void *rguard__libc_move(void *to, const void *from, size_t len,
                        size_t room) __asm__("__memmove_chk");
void *rguard__libc_set(void *to, int byte, size_t len, size_t room) __asm__("__memset_chk");
/* The process's first stack begins here, with the number of its arguments. */
extern void *__libc_stack_end;
#pragma GCC visibility pop

/* This marks a function of the C library that the heap wraps. A program may have one of its own. */
#define RGUARD__WRAPPER RGUARD_API __attribute__((weak))

/* These are the wrapped functions that the C library has under no second name. */
/* clang-format off */
#define RGUARD__WRAPPED(X) \
    X(read) X(pread) X(pread64) X(recv) X(recvfrom) X(readv) X(preadv) X(preadv64) X(recvmsg) \
    X(write) X(pwrite) X(pwrite64) X(send) X(sendto) X(writev) X(pwritev) X(pwritev64) X(sendmsg) \
    X(open) X(open64) X(openat) X(openat64) X(fopen) X(fopen64) X(stat) X(stat64) X(access) \
    X(lstat) X(lstat64) X(opendir) X(rmdir) X(unlink) X(rename) X(mkdir) X(fwrite) \
    X(memcmp) X(sigaction) X(signal) X(__sysv_signal) X(sigprocmask) X(pthread_sigmask)
/* clang-format on */
#define RGUARD__NEXT_ENUM(name) RGUARD__NEXT_##name,
enum rguard__next { RGUARD__WRAPPED(RGUARD__NEXT_ENUM) RGUARD__NEXT_FUNCTIONS };

/* RGUARD__NEXT(name) is the function that the heap's one of that name wraps. */
extern uintptr_t rguard__next[RGUARD__NEXT_FUNCTIONS];
uintptr_t rguard__next_find(enum rguard__next which);
RGUARD__HOT uintptr_t rguard__next_of(enum rguard__next which)
{
    const uintptr_t known = __atomic_load_n(&rguard__next[which], __ATOMIC_RELAXED);
    return RGUARD__LIKELY(known != 0) ? known : rguard__next_find(which);
}
#define RGUARD__NEXT(name) ((__typeof__(&name))rguard__next_of(RGUARD__NEXT_##name))

/* ---- settings -------------------------------------------------------------------------------- */

struct rguard__heap_settings
{
    /* True with RGUARD_HEAP=thorough. */
    bool thorough;
    /* True if every finding ends the process, a bad read too. */
    bool stops;
    /* True if a replica's engine keeps its state in arenas, and not in the heap. */
    bool has_arenas;
    /* At most this many blocks of the sample are live at a time. It is 0 until the heap has its
     * signal handler. */
    size_t most_sampled;
    /* At most this many guards may be PROT_NONE mappings, of which a process has few. */
    size_t hard_guards;
    /* Each of these is true if a test has switched that detector off. */
    struct
    {
        bool edges, reuse, delay, frees, bounds, guards, apply, written, sweep, release, fork,
            sample, holds, holds_engine;
    } off;
};
extern struct rguard__heap_settings rguard__heap_settings;

#ifdef RGUARD_TESTING
#define RGUARD__HEAP_OFF(name) (rguard__heap_settings.off.name)
#else
#define RGUARD__HEAP_OFF(name) false
#endif

#pragma GCC visibility pop

#endif
