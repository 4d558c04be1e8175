/* SPDX-License-Identifier: Apache-2.0 */
/* The C library's copies and comparisons, with bounds. Each looks its arguments up in the heap.
 * Addresses outside the heap pass unchecked.
 *
 *     a write that would leave a live block    is refused before it has written anything
 *     a read that would                        is reported, and goes ahead if it is survived
 *
 * A copy that reads past the end of a block gets zeros from there on, and not what the neighbours
 * hold, so that all replicas copy the same.
 *
 * With _FORTIFY_SOURCE a program calls __memcpy_chk() for memcpy(), and so on. The last argument is the
 * room that the compiler has found at the destination, which counts only outside the heap.
 *
 * Invariant: with good arguments nothing here takes a lock, so these functions stay safe in signal
 * handlers. */
#include "guard/heap/heap.h"

#include <strings.h>

/* This ends the process with the C library's message about a buffer overflow. */
extern void __chk_fail(void) __attribute__((noreturn, visibility("default")));

/* Requires that @len bytes fit at @p, where the compiler has found @room. */
RGUARD__HOT void require_room(const void *p, size_t len, size_t room, const char *what,
                              uintptr_t caller)
{
    if (RGUARD__UNLIKELY(len > rguard__room_at(p)) && !RGUARD__HEAP_OFF(bounds)) {
        rguard__heap_bad_write(p, len, RGUARD_V_BOUNDS, what, caller);
    }
    if (RGUARD__UNLIKELY(len > room) && len > rguard__room_for_libc(p, room)) {
        __chk_fail();
    }
}

/* Returns how many of the @len bytes at @p are to be read, which is fewer if they leave a block. */
RGUARD__HOT size_t readable(const void *p, size_t len, const char *what, uintptr_t caller)
{
    return RGUARD__UNLIKELY(len > rguard__room_at(p)) && !RGUARD__HEAP_OFF(bounds)
               ? rguard__min(len, rguard__heap_bad_read(p, len, what, caller))
               : len;
}

/* Returns true if a call may use the @len bytes at @p without more ado. */
RGUARD__HOT bool fits(const void *p, size_t len)
{
    return RGUARD__LIKELY(len <= rguard__room_at(p));
}

__attribute__((noinline)) static void *copy_slowly(void *to, const void *from, size_t len,
                                                   size_t room, const char *what, uintptr_t caller)
{
    require_room(to, len, room, what, caller);
    const size_t n = readable(from, len, what, caller);
    if (RGUARD__UNLIKELY(n < len)) {
        rguard__libc_move(to, from, n, SIZE_MAX);
        rguard__libc_set((char *)to + n, 0, len - n, SIZE_MAX);
        return to;
    }
    return rguard__libc_move(to, from, len, SIZE_MAX);
}

__attribute__((noinline)) static void *fill_slowly(void *to, int byte, size_t len, size_t room,
                                                   uintptr_t caller)
{
    require_room(to, len, room, "memset", caller);
    return rguard__libc_set(to, byte, len, SIZE_MAX);
}

__attribute__((noinline)) static int compare_slowly(const void *a, const void *b, size_t len,
                                                    uintptr_t caller)
{
    (void)readable(a, len, "memcmp", caller);
    (void)readable(b, len, "memcmp", caller);
    return RGUARD__NEXT(memcmp)(a, b, len);
}

/* These two and memcmp() end in a jump either way, so that they need not save any register. */
RGUARD__HOT void *copy(void *to, const void *from, size_t len, size_t room, const char *what,
                       uintptr_t caller)
{
    typeof(&__memmove_chk) move;
    return len <= room && fits(to, len) && fits(from, len) &&
                   (move = RGUARD__FOUND(__memmove_chk)) != NULL
               ? move(to, from, len, SIZE_MAX)
               : copy_slowly(to, from, len, room, what, caller);
}

RGUARD__HOT void *fill(void *to, int byte, size_t len, size_t room, uintptr_t caller)
{
    typeof(&__memset_chk) set;
    return len <= room && fits(to, len) && (set = RGUARD__FOUND(__memset_chk)) != NULL
               ? set(to, byte, len, SIZE_MAX)
               : fill_slowly(to, byte, len, room, caller);
}

/* This defines the function @name and its fortified form, which both return the @result. That may use
 * the variables `room` and `caller`. */
#define WRITES(type, name, result, ...)                           \
    RGUARD_API type name(__VA_ARGS__)                             \
    {                                                             \
        const uintptr_t caller = RGUARD__CALLER;                  \
        const size_t room = SIZE_MAX;                             \
        return result;                                            \
    }                                                             \
    RGUARD__WRAPPER type __##name##_chk(__VA_ARGS__, size_t room) \
    {                                                             \
        const uintptr_t caller = RGUARD__CALLER;                  \
        return result;                                            \
    }

/* clang-format off */
WRITES(void *, memcpy, copy(to, from, len, room, "memcpy", caller),
       void *to, const void *from, size_t len)
WRITES(void *, memmove, copy(to, from, len, room, "memmove", caller),
       void *to, const void *from, size_t len)
WRITES(void *, mempcpy, (char *)copy(to, from, len, room, "mempcpy", caller) + len,
       void *to, const void *from, size_t len)
WRITES(void *, memset, fill(to, byte, len, room, caller), void *to, int byte, size_t len)
/* clang-format on */

/* The bytes and their tags may both be out of the cache, and are fetched side by side. */
RGUARD__WRAPPER int memcmp(const void *a, const void *b, size_t len)
{
    __builtin_prefetch(a);
    __builtin_prefetch(b);
    typeof(&memcmp) compare;
    return fits(a, len) && fits(b, len) && (compare = RGUARD__FOUND(memcmp)) != NULL
               ? compare(a, b, len)
               : compare_slowly(a, b, len, RGUARD__CALLER);
}

/* clang turns a memcmp() that is only compared with 0 into this. */
RGUARD_API int bcmp(const void *a, const void *b, size_t len)
    __attribute__((weak, alias("memcmp")));

/* ---- strings --------------------------------------------------------------------------------- */

/* Returns the length of the string at @p, but at most @most. A string ends with its block. */
RGUARD__HOT size_t length_of(const char *p, size_t most, const char *what, uintptr_t caller)
{
    const size_t room = RGUARD__HEAP_OFF(bounds) ? SIZE_MAX : rguard__room_at(p);
    const size_t len = strnlen(p, rguard__min(most, room));
    return RGUARD__UNLIKELY(len == room && len < most)
               ? strnlen(p, rguard__min(most, rguard__heap_bad_read(p, len + 1, what, caller)))
               : len;
}

/* Copies the string @from, but at most @most bytes of it, and then writes zeros until @total bytes
 * are written, or one zero if @total is 0. Returns the end of the copied string. */
static char *copy_string(char *to, const char *from, size_t most, size_t total, size_t room,
                         const char *what, uintptr_t caller)
{
    const size_t len = length_of(from, most, what, caller);
    total = total != 0 ? total : len + 1;
    require_room(to, total, room, what, caller);
    rguard__libc_move(to, from, len, SIZE_MAX);
    return rguard__libc_set(to + len, 0, total - len, SIZE_MAX);
}

/* Works as stpncpy(). */
RGUARD__HOT char *copy_padded(char *to, const char *from, size_t n, size_t room, const char *what,
                              uintptr_t caller)
{
    return n > 0 ? copy_string(to, from, n, n, room, what, caller) : to;
}

/* Works as strncat(). */
static char *append(char *to, const char *from, size_t most, size_t room, const char *what,
                    uintptr_t caller)
{
    const size_t len = length_of(to, SIZE_MAX, what, caller);
    (void)copy_string(to + len, from, most, 0, room - rguard__min(len, room), what, caller);
    return to;
}

/* clang-format off */
WRITES(char *, strcpy, (copy_string(to, from, SIZE_MAX, 0, room, "strcpy", caller), to),
       char *to, const char *from)
WRITES(char *, stpcpy, copy_string(to, from, SIZE_MAX, 0, room, "stpcpy", caller),
       char *to, const char *from)
WRITES(char *, strncpy, (copy_padded(to, from, n, room, "strncpy", caller), to),
       char *to, const char *from, size_t n)
WRITES(char *, stpncpy, copy_padded(to, from, n, room, "stpncpy", caller),
       char *to, const char *from, size_t n)
WRITES(char *, strcat, append(to, from, SIZE_MAX, room, "strcat", caller),
       char *to, const char *from)
WRITES(char *, strncat, append(to, from, n, room, "strncat", caller),
       char *to, const char *from, size_t n)
/* clang-format on */
