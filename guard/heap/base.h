/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_HEAP_BASE_H
#define RGUARD_GUARD_HEAP_BASE_H

/* Every file of the heap uses these: its macros, its way to the C library, and its settings. */
#include "guard/mitigation/heap.h"
#include "guard/mitigation/padding.h"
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

#pragma GCC visibility push(default)
/* With _FORTIFY_SOURCE these stand for memmove() and memset(). They abort if @len exceeds @room. */
void *__memmove_chk(void *to, const void *from, size_t len, size_t room);
void *__memset_chk(void *to, int byte, size_t len, size_t room);
/* The process's first stack begins here, with the number of its arguments. */
extern void *__libc_stack_end;
#pragma GCC visibility pop

/* This marks a function of the C library that the heap wraps. A program may have one of its own. */
#define RGUARD__WRAPPER RGUARD_API __attribute__((weak))

/* These are the wrapped functions that the heap calls in the C library. */
/* clang-format off */
#define RGUARD__WRAPPED(X) \
    X(read) X(pread) X(pread64) X(recv) X(recvfrom) X(readv) X(preadv) X(preadv64) X(recvmsg) \
    X(write) X(pwrite) X(pwrite64) X(send) X(sendto) X(writev) X(pwritev) X(pwritev64) X(sendmsg) \
    X(open) X(open64) X(openat) X(openat64) X(fopen) X(fopen64) X(stat) X(stat64) X(access) \
    X(lstat) X(lstat64) X(opendir) X(rmdir) X(unlink) X(rename) X(mkdir) X(fwrite) \
    X(memcmp) X(sigaction) X(signal) X(__sysv_signal) X(sigprocmask) X(pthread_sigmask) \
    X(__memmove_chk) X(__memset_chk) X(__explicit_bzero_chk) X(__vsprintf_chk) X(__vsnprintf_chk) \
    X(__vswprintf_chk) X(__strlcpy_chk) X(__strlcat_chk) X(__wcslcpy_chk) X(__wcslcat_chk) \
    X(__wmemcpy_chk) X(__wmemmove_chk) X(__wmempcpy_chk) X(__wmemset_chk) X(__wcscpy_chk) \
    X(__wcpcpy_chk) X(__wcsncpy_chk) X(__wcpncpy_chk) X(__wcscat_chk) X(__wcsncat_chk) \
    X(__read_chk) X(__pread_chk) X(__pread64_chk) X(__recv_chk) X(__recvfrom_chk) X(__poll_chk) \
    X(__ppoll_chk) X(__fread_chk) X(__fread_unlocked_chk) X(__fgets_chk) X(__fgets_unlocked_chk) \
    X(__fgetws_chk) X(__fgetws_unlocked_chk) X(__gets_chk) X(__readlink_chk) X(__readlinkat_chk) \
    X(__getcwd_chk) X(__getwd_chk) X(__realpath_chk) X(__confstr_chk) X(__getgroups_chk) \
    X(__ttyname_r_chk) X(__ptsname_r_chk) X(__getlogin_r_chk) X(__gethostname_chk) \
    X(__getdomainname_chk) X(__wctomb_chk) X(__wcrtomb_chk) X(__mbstowcs_chk) X(__mbsrtowcs_chk) \
    X(__mbsnrtowcs_chk) X(__wcstombs_chk) X(__wcsrtombs_chk) X(__wcsnrtombs_chk) \
    X(__inet_ntop_chk) X(__inet_pton_chk) X(__libc_malloc) X(__libc_calloc) X(__libc_realloc) \
    X(__libc_memalign) X(__libc_valloc) X(__libc_pvalloc) X(__libc_free)
/* clang-format on */
#define RGUARD__NEXT_ENUM(name) RGUARD__NEXT_##name,
enum rguard__next { RGUARD__WRAPPED(RGUARD__NEXT_ENUM) RGUARD__NEXT_FUNCTIONS };

/* RGUARD__NEXT(name) is the function that the heap's one of that name wraps. RGUARD__FOUND(name) makes no call,
 * and is NULL until that function has been looked up. */
extern uintptr_t rguard__next[RGUARD__NEXT_FUNCTIONS];
uintptr_t rguard__next_find(enum rguard__next which);
RGUARD__HOT uintptr_t rguard__next_of(enum rguard__next which)
{
    const uintptr_t known = __atomic_load_n(&rguard__next[which], __ATOMIC_RELAXED);
    return RGUARD__LIKELY(known != 0) ? known : rguard__next_find(which);
}
#define RGUARD__NEXT(name) ((typeof(&name))rguard__next_of(RGUARD__NEXT_##name))
#define RGUARD__FOUND(name) \
    ((typeof(&name))__atomic_load_n(&rguard__next[RGUARD__NEXT_##name], __ATOMIC_RELAXED))

/* These are the C library's memmove() and memset(), without the heap's bounds. Pass SIZE_MAX for
 * @room. */
#define rguard__libc_move RGUARD__NEXT(__memmove_chk)
#define rguard__libc_set  RGUARD__NEXT(__memset_chk)

/* ---- settings -------------------------------------------------------------------------------- */

struct rguard__heap_settings
{
    /* True with RGUARD_HEAP=thorough. */
    bool thorough;
    /* True if every finding ends the process, a bad read too. */
    bool stops;
    /* True if a replica's engine keeps its state in arenas, and not in the heap. */
    bool has_arenas;
    /* True if a replica would give room (room.h) to a block that is written to after realloc() has moved it. */
    bool gives_room;
    /* True if freed blocks wait much longer for their reuse, because the engine has crashed. */
    bool has_long_quarantine;
    /* True if dense parts of the heap may become huge pages. */
    bool has_huge_pages;
    /* At most this many blocks of the sample are live at a time. It is 0 until the heap has its
     * signal handler. */
    size_t most_sampled;
    /* At most this many guards may be PROT_NONE mappings, of which a process has few. */
    size_t hard_guards;
    /* The padding of all blocks may take this many bytes. */
    size_t most_padding;
    /* Each of these is true if a test has switched that detector off. */
    struct
    {
        bool edges, reuse, delay, frees, bounds, guards, apply, written, sweep, release, fork,
            sample, holds, holds_engine, checks, updates, grows, blames, traps, next_gap;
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
