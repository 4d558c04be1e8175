/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_HEAP_PATTERN_H
#define RGUARD_GUARD_HEAP_PATTERN_H

/* The pattern beside a block, and the checksum of a freed one (pattern.c). */
#include "guard/heap/base.h"

#pragma GCC visibility push(hidden)

/* The pattern is this byte. It occurs in no UTF-8 text, and eight of them are no valid address. It
 * is the same in every process, so that replicas which read just past a block still agree. */
#define RGUARD__PATTERN      0xf7
#define RGUARD__PATTERN_WORD UINT64_C(0xf7f7f7f7f7f7f7f7)
/* At least this many bytes of the pattern lie between two blocks of a slab. */
#define RGUARD__GAP 8u
/* At most this many hold it on one side of a block, so that no page is touched for it alone. */
#define RGUARD__PATTERN_BYTES 1024u
/* Every block is aligned to this. */
#define RGUARD__ALIGN 16u

/* Fills the bytes from @from up to @to with the pattern. */
static inline void rguard__pattern_fill(uint8_t *from, const uint8_t *to)
{
    rguard__libc_set(from, RGUARD__PATTERN, (size_t)(to - from), SIZE_MAX);
}

/* Returns the first byte from @from up to @to that is not @byte, or NULL. */
const uint8_t *rguard__first_other(const uint8_t *from, const uint8_t *to, uint8_t byte);

/* Returns the first byte from @from up to @to that does not hold the pattern, or NULL. */
static inline const uint8_t *rguard__pattern_damage(const uint8_t *from, const uint8_t *to)
{
    return rguard__first_other(from, to, RGUARD__PATTERN);
}

/* Zeroes the bytes from @from up to @to. It writes to no whole page that is zero already, so that
 * memory which the program has never touched takes no room. */
void rguard__wipe(uint8_t *from, const uint8_t *to);
/* Copies @len bytes into a new block, and spares the same pages. */
void rguard__copy_onto_zeros(void *to, const void *from, size_t len);

/* Memory of up to this many bytes is checksummed and zeroed by an inline loop, to save a call. */
#define RGUARD__INLINE_BYTES 256u
typedef uint64_t rguard__vector __attribute__((vector_size(16), may_alias));

/* Returns Fletcher's sums of the 64-bit words in @len bytes at @p, mixed so that the high bits
 * depend on all of them. Both arguments are multiples of 16. */
RGUARD__HOT uint64_t rguard__sum_narrow(const uint8_t *p, size_t len)
{
    rguard__vector a = {0, 0}, b = {0, 0};
    for (size_t i = 0; i < len; i += sizeof a) {
        a += *(const rguard__vector *)(const void *)(p + i);
        b += a;
    }
    return a[0] * UINT64_C(0x9e3779b97f4a7c15) + a[1] * UINT64_C(0xbf58476d1ce4e5b9) +
           b[0] * UINT64_C(0x94d049bb133111ea) + b[1] * UINT64_C(0xd6e8feb86659fd92);
}
/* Chooses the instructions for this processor. The sums depend on them, so call it before the first. */
void rguard__vectors_init(void);
/* Works as rguard__sum_narrow(), with another result, for more than RGUARD__INLINE_BYTES. */
uint64_t rguard__sum_wide(const uint8_t *p, size_t len);

/* A checksum of heap memory occupies these bits of a 64-bit word. */
#define RGUARD__TAG_SUM (UINT64_MAX << 46)
/* Returns the checksum of @len bytes at @p. The address and the length are multiples of 16. */
RGUARD__HOT uint64_t rguard__checksum(const uint8_t *p, size_t len)
{
    return (len > RGUARD__INLINE_BYTES ? rguard__sum_wide(p, len) : rguard__sum_narrow(p, len)) &
           RGUARD__TAG_SUM;
}

#pragma GCC visibility pop

#endif
