/* SPDX-License-Identifier: Apache-2.0 */
/* librguard-checks, which every program or library that is compiled with checks links. It maps the
 * shadow, and passes each check that fails on to the guarded heap.
 *
 * It is a library of its own for two reasons. The heap keeps no shadow in a process that has not
 * loaded it, and the names that the compiler calls are also those of AddressSanitizer.
 *
 * Invariant: the shadow is mapped before any checked code runs. The constructor of an unchecked
 * library may call a checked copy of an inline function, so this library's runs first of all. */
#include "guard/heap/checks/runtime.h"

#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sysexits.h>
#include <unistd.h>

#pragma weak rguard_heap_checks
/* The process's first stack begins here, above all other mappings. */
extern void *__libc_stack_end __attribute__((visibility("default")));
/* Only AddressSanitizer defines this function. */
extern int __asan_address_is_poisoned(const volatile void *p)
    __attribute__((weak, visibility("default")));

/* This is NULL in a process without the guarded heap, whose shadow stays zero. */
static const struct rguard__heap_checks *heap;

__attribute__((noreturn)) static void refuse(const char *why)
{
    dprintf(STDERR_FILENO,
            "raftguard: this code is compiled with checks, and cannot map their shadow: %s\n", why);
    _exit(EX_OSERR);
}

/* The shadow covers all addresses, so it takes an eighth of them: 16 TiB on x86-64. While it cannot be
 * written, no overcommit policy counts it. It has no access at first, because after
 * mlockall(MCL_FUTURE) the kernel would fill in all of its page tables. */
static void map_shadow(void)
{
    const uintptr_t top = (uintptr_t)1 << (64 - __builtin_clzl((uintptr_t)__libc_stack_end));
    const uintptr_t from = (uintptr_t)RGUARD__SHADOW(0) & ~((uintptr_t)getpagesize() - 1);
    const size_t len = (uintptr_t)RGUARD__SHADOW(top) - from;
    /* An emulator betrays itself by accepting advice that does not exist. */
    if (madvise(NULL, 0, -1) == 0) {
        refuse("an emulator such as qemu-user would run out of memory");
    }
    void *p = mmap((void *)from, len, PROT_NONE,
                   MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE | MAP_FIXED_NOREPLACE, -1, 0);
    if (p == MAP_FAILED && errno != EEXIST && errno != EINVAL) {
        refuse(errno == EAGAIN ? "it exceeds the limit on locked memory (ulimit -l)"
                               : "it needs an eighth of all addresses; lift ulimit -v");
    }
    if (p != (void *)from) {
        refuse("its addresses are taken, as they are under Valgrind or another sanitizer");
    }
    (void)munlock(p, len);
    (void)madvise(p, len, MADV_DONTDUMP);
    (void)madvise(p, len, MADV_NOHUGEPAGE);
    if (mprotect(p, len, PROT_READ) != 0) {
        refuse("the kernel does not let it be read");
    }
}

/* On x86-64 AddressSanitizer has its shadow at the same place, and answers the checks itself. */
__attribute__((constructor)) static void start(void)
{
#if defined(__x86_64__)
    if (__asan_address_is_poisoned != NULL) {
        return;
    }
#endif
    const int saved_errno = errno;
    map_shadow();
    heap = rguard_heap_checks != NULL ? rguard_heap_checks() : NULL;
    if (heap == NULL) {
        dprintf(STDERR_FILENO,
                "raftguard: this code is compiled with checks, but finds no guarded "
                "heap: nothing is checked\n");
    } else if (!heap->begin()) {
        refuse("there is not enough memory");
    }
    errno = saved_errno;
}

/* ---- what the compiler calls ----------------------------------------------------------------- */

#define REPORT(name, parameters, len, stores)                                 \
    RGUARD_API void __asan_report_##name##_noabort parameters;                \
    void __asan_report_##name##_noabort parameters                            \
    {                                                                         \
        heap->access(p, len, stores, (uintptr_t)__builtin_return_address(0)); \
    }
#define REPORTS(size, parameters, len)         \
    REPORT(load##size, parameters, len, false) \
    REPORT(store##size, parameters, len, true)

REPORTS(1, (const void *p), 1)
REPORTS(2, (const void *p), 2)
REPORTS(4, (const void *p), 4)
REPORTS(8, (const void *p), 8)
REPORTS(16, (const void *p), 16)
REPORTS(_n, (const void *p, size_t len), len)

/* From version 16 on, clang calls these for a block copy. The heap's own have bounds. */
RGUARD_API void *__asan_memcpy(void *to, const void *from, size_t len);
void *__asan_memcpy(void *to, const void *from, size_t len)
{
    return memcpy(to, from, len);
}

RGUARD_API void *__asan_memmove(void *to, const void *from, size_t len);
void *__asan_memmove(void *to, const void *from, size_t len)
{
    return memmove(to, from, len);
}

RGUARD_API void *__asan_memset(void *to, int byte, size_t len);
void *__asan_memset(void *to, int byte, size_t len)
{
    return memset(to, byte, len);
}

/* The stack has no checks, so a longjmp() needs no care. */
RGUARD_API void __asan_handle_no_return(void);
void __asan_handle_no_return(void)
{
}

#define IGNORED(name) RGUARD_API void name(void) __attribute__((alias("__asan_handle_no_return")));

/* g++ calls these around the constructors of global variables, which have no checks either. */
IGNORED(__asan_before_dynamic_init)
IGNORED(__asan_after_dynamic_init)

/* Code that asks clang directly is told that it has AddressSanitizer, so an allocator or a container
 * may announce its unused bytes. The heap knows only whole blocks. */
IGNORED(__asan_poison_memory_region)
IGNORED(__asan_unpoison_memory_region)
IGNORED(__sanitizer_annotate_contiguous_container)
IGNORED(__sanitizer_annotate_double_ended_contiguous_container)
