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
 * Invariant: with good arguments nothing here takes a lock, so these functions stay safe in signal
 * handlers. */
#include "guard/heap/heap.h"

#include <strings.h>

RGUARD__HOT void require_room(const void *p, size_t len, const char *what, uintptr_t caller)
{
    if (RGUARD__UNLIKELY(len > rguard__room_at(p)) && !RGUARD__HEAP_OFF(bounds)) {
        rguard__heap_bad_write(p, len, RGUARD_V_BOUNDS, what, caller);
    }
}

/* Returns how many of the @len bytes at @p are to be read, which is fewer if they leave a block. */
RGUARD__HOT size_t readable(const void *p, size_t len, const char *what, uintptr_t caller)
{
    return RGUARD__UNLIKELY(len > rguard__room_at(p)) && !RGUARD__HEAP_OFF(bounds)
               ? rguard__min(len, rguard__heap_bad_read(p, len, what, caller))
               : len;
}

/* The compiler knows that the destination has @room bytes. */
RGUARD__HOT void *copy_within(void *to, const void *from, size_t len, size_t room, const char *what,
                              uintptr_t caller)
{
    require_room(to, len, what, caller);
    const size_t n = readable(from, len, what, caller);
    if (RGUARD__UNLIKELY(n < len && len <= room)) {
        rguard__libc_move(to, from, n, room);
        rguard__libc_set((char *)to + n, 0, len - n, SIZE_MAX);
        return to;
    }
    return rguard__libc_move(to, from, len, room);
}

RGUARD__HOT void *copy(void *to, const void *from, size_t len, const char *what, uintptr_t caller)
{
    return copy_within(to, from, len, SIZE_MAX, what, caller);
}

RGUARD_API void *memcpy(void *to, const void *from, size_t len)
{
    return copy(to, from, len, "memcpy", RGUARD__CALLER);
}

/* With _FORTIFY_SOURCE this is called where the size of the destination is known. The source, which
 * the C library does not check, may still be a block. */
RGUARD_API void *fortified_memcpy(void *to, const void *from, size_t len,
                                  size_t room) __asm__("__memcpy_chk");
void *fortified_memcpy(void *to, const void *from, size_t len, size_t room)
{
    return copy_within(to, from, len, room, "memcpy", RGUARD__CALLER);
}

RGUARD_API void *memmove(void *to, const void *from, size_t len)
{
    return copy(to, from, len, "memmove", RGUARD__CALLER);
}

RGUARD_API void *mempcpy(void *to, const void *from, size_t len)
{
    return (char *)copy(to, from, len, "mempcpy", RGUARD__CALLER) + len;
}

RGUARD_API void *memset(void *to, int byte, size_t len)
{
    require_room(to, len, "memset", RGUARD__CALLER);
    return rguard__libc_set(to, byte, len, SIZE_MAX);
}

/* The bytes and their tags may both be out of the cache, and are fetched side by side. */
RGUARD__WRAPPER int memcmp(const void *a, const void *b, size_t len)
{
    __builtin_prefetch(a);
    __builtin_prefetch(b);
    (void)readable(a, len, "memcmp", RGUARD__CALLER);
    (void)readable(b, len, "memcmp", RGUARD__CALLER);
    return RGUARD__NEXT(memcmp)(a, b, len);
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
static char *copy_string(char *to, const char *from, size_t most, size_t total, const char *what,
                         uintptr_t caller)
{
    const size_t len = length_of(from, most, what, caller);
    total = total != 0 ? total : len + 1;
    require_room(to, total, what, caller);
    rguard__libc_move(to, from, len, SIZE_MAX);
    return rguard__libc_set(to + len, 0, total - len, SIZE_MAX);
}

RGUARD_API char *strcpy(char *to, const char *from)
{
    (void)copy_string(to, from, SIZE_MAX, 0, "strcpy", RGUARD__CALLER);
    return to;
}

RGUARD_API char *stpcpy(char *to, const char *from)
{
    return copy_string(to, from, SIZE_MAX, 0, "stpcpy", RGUARD__CALLER);
}

RGUARD_API char *strncpy(char *to, const char *from, size_t n)
{
    if (n > 0) {
        (void)copy_string(to, from, n, n, "strncpy", RGUARD__CALLER);
    }
    return to;
}

RGUARD_API char *stpncpy(char *to, const char *from, size_t n)
{
    return n > 0 ? copy_string(to, from, n, n, "stpncpy", RGUARD__CALLER) : to;
}

RGUARD_API char *strcat(char *to, const char *from)
{
    const uintptr_t caller = RGUARD__CALLER;
    (void)copy_string(to + length_of(to, SIZE_MAX, "strcat", caller), from, SIZE_MAX, 0, "strcat",
                      caller);
    return to;
}

RGUARD_API char *strncat(char *to, const char *from, size_t n)
{
    const uintptr_t caller = RGUARD__CALLER;
    (void)copy_string(to + length_of(to, SIZE_MAX, "strncat", caller), from, n, 0, "strncat",
                      caller);
    return to;
}
