/* SPDX-License-Identifier: Apache-2.0 */
/* Keeps the shadow of the heap, in a process that has checked code.
 *
 *     slab      each slot that has been handed out is forbidden, all but its live block
 *     guarded   the bytes beside a block are forbidden, and so is a freed block under 1 MiB;
 *               a larger one is left to the protection of its pages
 *
 * Checked code may be loaded at any time. The shadow is zero then, so an older block is checked
 * only from its next resize or free on.
 *
 * Invariant: the shadow never forbids a byte of a live block. Only the thread that allocates,
 * resizes or frees a block writes its shadow, and no two blocks share a byte of that.
 *
 * Invariant: the shadow of all that the regions have mapped is writable. */
#include "guard/heap/heap.h"

#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

#define FORBIDDEN 0xff
/* Up to this many bytes of the shadow are written by an inline loop, to save a call. */
#define INLINE_BYTES 32u

bool rguard__has_shadow;

/* This may run before the heap is set up, when it does not know the size of a page. */
bool rguard__shadow_make_writable(const uint8_t *p, size_t len)
{
    const uintptr_t from = (uintptr_t)RGUARD__SHADOW(p) & ~((uintptr_t)getpagesize() - 1);
    return len == 0 || mprotect((void *)from, (uintptr_t)RGUARD__SHADOW(p + len) - from,
                                PROT_READ | PROT_WRITE) == 0;
}

bool rguard__shadow_open(const uint8_t *p, size_t len)
{
    return !RGUARD__LOAD(rguard__has_shadow) || rguard__shadow_make_writable(p, len);
}

/* Sets the @n bytes of the shadow at @at to @byte. The last store may overlap the one before. */
RGUARD__HOT void fill(uint8_t *at, uint8_t byte, size_t n)
{
    const uint32_t word = byte * UINT32_C(0x01010101);
    if (n > INLINE_BYTES) {
        rguard__libc_set(at, byte, n, SIZE_MAX);
    } else if (n >= sizeof word) {
        for (size_t i = 0; i < n; i += sizeof word) {
            __builtin_memcpy(at + rguard__min(i, n - sizeof word), &word, sizeof word);
        }
    } else if (n > 0) {
        at[0] = at[n / 2] = at[n - 1] = byte;
    }
}

void rguard__shadow_write(const uint8_t *start, size_t len, size_t size)
{
    uint8_t *const at = RGUARD__SHADOW(start);
    fill(at, 0, len / 8);
    fill(at + len / 8, FORBIDDEN, size / 8 - len / 8);
    if (len % 8 != 0) {
        at[len / 8] = (uint8_t)(len % 8);
    }
}

/* The block's own shadow is zero already, and takes no memory while it is not written. */
void rguard__shadow_span(const struct rguard__span *s)
{
    const size_t before = rguard__min((size_t)(s->start - s->base), RGUARD__SHADOW_EDGE);
    const uint8_t *const last = s->start + s->len / 8 * 8;
    rguard__shadow_slot(s->start - before, 0, before);
    rguard__shadow_slot(last, s->len % 8, (size_t)(s->end - last) + RGUARD__SHADOW_EDGE);
}

void rguard__shadow_clear(const uint8_t *from, const uint8_t *to, bool release)
{
    if (!RGUARD__LOAD(rguard__has_shadow)) {
        return;
    }
    uint8_t *const begin = RGUARD__SHADOW(from), *const end = RGUARD__SHADOW(to);
    uint8_t *const first = (uint8_t *)rguard__page_align((uintptr_t)begin);
    uint8_t *const last = (uint8_t *)((uintptr_t)end & ~(rguard__page - 1));
    if (release && first < last && rguard__discard(first, (size_t)(last - first))) {
        rguard__wipe(begin, first);
        rguard__wipe(last, end);
    } else {
        rguard__wipe(begin, end);
    }
}

/* The kernel would fill in page tables for the whole shadow, which take 32 GiB. So in a process that
 * has one, each page is locked when it is first used. */
RGUARD__WRAPPER int mlockall(int flags)
{
    const bool is_lazy =
        RGUARD__LOAD(rguard__has_shadow) && (flags & (MCL_CURRENT | MCL_FUTURE)) != 0;
    return (int)syscall(SYS_mlockall, is_lazy ? flags | MCL_ONFAULT : flags);
}
