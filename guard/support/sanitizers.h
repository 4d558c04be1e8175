/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_SANITIZERS_H
#define RGUARD_GUARD_SANITIZERS_H

/* Support for running under AddressSanitizer, ThreadSanitizer and Valgrind.
 *
 * ASan and memcheck are told that everything in an arena but live objects is out of bounds, so that
 * they report a bad store before it happens. The library's own reads of canaries, slack and magic
 * words must not be reported. ASan neither instruments nor intercepts functions marked RGUARD__RAW
 * and the rguard__raw_* helpers; memcheck is kept quiet between rguard__enter() and
 * rguard__leave(). */
#include <stdint.h>
#include <string.h>

#if defined(__SANITIZE_ADDRESS__)
#define RGUARD__ASAN 1
#elif defined(__has_feature)
#if __has_feature(address_sanitizer)
#define RGUARD__ASAN 1
#endif
#if __has_feature(thread_sanitizer)
#define RGUARD__TSAN 1
#endif
#endif
#if defined(__SANITIZE_THREAD__)
#define RGUARD__TSAN 1
#endif
#ifndef RGUARD__TSAN
#define RGUARD__TSAN 0
#endif
#ifndef RGUARD__ASAN
#define RGUARD__ASAN 0
#endif

#if RGUARD__ASAN
#include <sanitizer/asan_interface.h>
#define RGUARD__RAW              __attribute__((no_sanitize("address")))
#define rguard__poison(p, len)   __asan_poison_memory_region(p, len)
#define rguard__unpoison(p, len) __asan_unpoison_memory_region(p, len)
#else
#define RGUARD__RAW
#define rguard__poison(p, len)   ((void)(p), (void)(len))
#define rguard__unpoison(p, len) ((void)(p), (void)(len))
#endif

#pragma GCC visibility push(hidden)

/* True if the process runs under Valgrind; always false in a build without Valgrind's header. */
extern bool rguard__valgrind;

/* Sets rguard__valgrind. */
void rguard__find_valgrind(void);

#if __has_include(<valgrind/memcheck.h>)
#define RGUARD__HAVE_VALGRIND 1

/* Tells memcheck that @len bytes at @p may be accessed, or that they may not. */
void rguard__memcheck(void *p, size_t len, bool access);

/* Turns memcheck's error reports off or on again for the calling thread. */
void rguard__memcheck_quiet(bool quiet);
#else
#define rguard__memcheck(p, len, access) ((void)0)
#define rguard__memcheck_quiet(quiet)    ((void)0)
#endif

/* These three work on memory that ASan may have poisoned: rguard__raw_copy() is memcpy(),
 * rguard__raw_fill() is memset(), and rguard__raw_is() tests whether all @len bytes equal @byte. */
#if RGUARD__ASAN
void rguard__raw_copy(void *to, const void *from, size_t len);
void rguard__raw_fill(void *p, uint8_t byte, size_t len);
bool rguard__raw_is(const void *p, uint8_t byte, size_t len);
#else
static inline void rguard__raw_copy(void *to, const void *from, size_t len)
{
    memcpy(to, from, len);
}

static inline void rguard__raw_fill(void *p, uint8_t byte, size_t len)
{
    memset(p, byte, len);
}

/* rguard__raw_is() compares 16 bytes at a time, and the last piece may overlap the one before. Most
 * calls are for 16 or 128 bytes. */
typedef uint64_t rguard__piece __attribute__((vector_size(16), aligned(1), may_alias));
static inline bool rguard__raw_is(const void *p, uint8_t byte, size_t len)
{
    const uint8_t *b = p;
    uint64_t word = byte * 0x0101010101010101u;
    rguard__piece want = {word, word}, differs = {0, 0};
    if (len < sizeof want) {
        return len == 0 || (b[0] == byte && memcmp(b, b + 1, len - 1) == 0);
    }
#pragma GCC unroll 8
    for (size_t i = 0; i < len - sizeof want; i += sizeof want) {
        differs |= *(const rguard__piece *)(const void *)(b + i) ^ want;
    }
    differs |= *(const rguard__piece *)(const void *)(b + len - sizeof want) ^ want;
    return (differs[0] | differs[1]) == 0;
}
#endif

#pragma GCC visibility pop

#endif
