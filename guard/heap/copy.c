/* SPDX-License-Identifier: Apache-2.0 */
/* The block copies and string copies of the C library, with bounds. Each looks its arguments up in
 * the heap, and is refused before it has written anything if either would leave a live block.
 * Addresses outside the heap pass unchecked.
 *
 * Invariant: nothing here takes a lock, so these functions stay safe in signal handlers. */
#include "guard/heap/heap.h"

/* Returns how many bytes from @p on lie in one live block, or SIZE_MAX if @p is not in the heap. */
RGUARD__HOT size_t room_at(const uint8_t *p)
{
    if (rguard__region_has(&rguard__slab_region, p)) {
        struct rguard__heap_slot slot;
        const uint32_t class_ = rguard__slot_at(p, &slot), tag = RGUARD__LOAD(*slot.tag);
        const uint8_t *end = slot.start + rguard__tag_len(tag, class_);
        return class_ != 0 && (tag & RGUARD__TAG_LIVE) != 0 && p < end ? (size_t)(end - p) : 0;
    }
    if (RGUARD__UNLIKELY(rguard__region_has(&rguard__guarded_region, p))) {
        const struct rguard__span *s = rguard__span_at(p);
        return s != NULL && s->live && (size_t)(p - s->start) < s->len
                   ? s->len - (size_t)(p - s->start)
                   : 0;
    }
    return SIZE_MAX;
}

RGUARD__HOT void require_room(const void *p, size_t len, uint32_t access, const char *what,
                              uintptr_t caller)
{
    if (RGUARD__UNLIKELY(len > room_at(p)) && !RGUARD__HEAP_OFF(bounds)) {
        rguard__heap_bad_copy(p, len, access, what, caller);
    }
}

RGUARD__HOT void *copy(void *to, const void *from, size_t len, const char *what, uintptr_t caller)
{
    require_room(to, len, RGUARD_ACCESS_WRITE, what, caller);
    require_room(from, len, RGUARD_ACCESS_READ, what, caller);
    return rguard__libc_move(to, from, len, SIZE_MAX);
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
    require_room(to, len, RGUARD_ACCESS_WRITE, "memcpy", RGUARD__CALLER);
    require_room(from, len, RGUARD_ACCESS_READ, "memcpy", RGUARD__CALLER);
    return rguard__libc_move(to, from, len, room);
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
    require_room(to, len, RGUARD_ACCESS_WRITE, "memset", RGUARD__CALLER);
    return rguard__libc_set(to, byte, len, SIZE_MAX);
}

/* ---- strings --------------------------------------------------------------------------------- */

/* Copies the string @from, but at most @most bytes of it, and then writes zeros until @total bytes
 * are written, or one zero if @total is 0. Returns the end of the copied string. */
static char *copy_string(char *to, const char *from, size_t most, size_t total, const char *what,
                         uintptr_t caller)
{
    const size_t len = most == SIZE_MAX ? strlen(from) : strnlen(from, most);
    total = total != 0 ? total : len + 1;
    require_room(to, total, RGUARD_ACCESS_WRITE, what, caller);
    require_room(from, len + (len < most), RGUARD_ACCESS_READ, what, caller);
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

/* Returns the end of the string @to, which must lie in its block, as the bytes that follow must. */
static char *end_of(char *to, const char *what, uintptr_t caller)
{
    const size_t len = strlen(to);
    require_room(to, len + 1, RGUARD_ACCESS_READ, what, caller);
    return to + len;
}

RGUARD_API char *strcat(char *to, const char *from)
{
    const uintptr_t caller = RGUARD__CALLER;
    (void)copy_string(end_of(to, "strcat", caller), from, SIZE_MAX, 0, "strcat", caller);
    return to;
}

RGUARD_API char *strncat(char *to, const char *from, size_t n)
{
    const uintptr_t caller = RGUARD__CALLER;
    (void)copy_string(end_of(to, "strncat", caller), from, n, 0, "strncat", caller);
    return to;
}
