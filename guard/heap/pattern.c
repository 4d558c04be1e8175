/* SPDX-License-Identifier: Apache-2.0 */
/* Compares memory with the pattern, sums it and zeroes it. Most of what the heap costs for blocks of
 * a kilobyte and more is spent here. */
#include "guard/heap/heap.h"

/* On x86-64 the loops are compiled twice, and the loader picks one for the processor. */
#if defined(__x86_64__)
#define FOR_EACH_PROCESSOR __attribute__((target_clones("avx2", "default")))
#else
#define FOR_EACH_PROCESSOR
#endif

/* No page is smaller than this. */
#define PAGE 4096u

typedef uint64_t wide __attribute__((vector_size(32), aligned(1), may_alias));

#define WIDE_AT(p) (*(const wide *)(const void *)(p))

/* Returns true if each word from @from up to @to is @word. There are at least 32 bytes. The first
 * and the last 32 are read where they lie, and the others from aligned addresses. */
FOR_EACH_PROCESSOR static bool is_all(const uint8_t *from, const uint8_t *to, uint64_t word)
{
    wide other = (WIDE_AT(from) ^ word) | (WIDE_AT(to - sizeof(wide)) ^ word);
    const uint8_t *p = from + sizeof(wide) - (uintptr_t)from % sizeof(wide);
    for (; p + 2 * sizeof(wide) <= to; p += 2 * sizeof(wide)) {
        other |= (WIDE_AT(p) ^ word) | (WIDE_AT(p + sizeof(wide)) ^ word);
    }
    if (p + sizeof(wide) < to) {
        other |= WIDE_AT(p) ^ word;
    }
    return (other[0] | other[1] | other[2] | other[3]) == 0;
}

const uint8_t *rguard__first_other(const uint8_t *from, const uint8_t *to, uint8_t byte)
{
    if (to - from >= (ptrdiff_t)sizeof(wide) && is_all(from, to, byte * (UINT64_MAX / 255))) {
        return NULL;
    }
    for (; from < to; from++) {
        if (*from != byte) {
            return from;
        }
    }
    return NULL;
}

/* Zeroes @len bytes at @to, or copies them from @from if that is elsewhere. */
static void transfer(uint8_t *to, const uint8_t *from, size_t len)
{
    to == from ? rguard__libc_set(to, 0, len, SIZE_MAX)
               : rguard__libc_move(to, from, len, SIZE_MAX);
}

/* Works as transfer(), but leaves out the whole pages at @from that are zero. */
static void transfer_sparsely(uint8_t *to, const uint8_t *from, size_t len)
{
    size_t done = 0;
    for (size_t at = -(uintptr_t)from % PAGE; at + PAGE <= len; at += PAGE) {
        if (rguard__word_damage(from + at) == RGUARD__PATTERN_WORD &&
            is_all(from + at, from + at + PAGE, 0)) {
            transfer(to + done, from + done, at - done);
            done = at + PAGE;
        }
    }
    transfer(to + done, from + done, len - done);
}

void rguard__wipe(uint8_t *from, const uint8_t *to)
{
    transfer_sparsely(from, from, (size_t)(to - from));
}

void rguard__copy_onto_zeros(void *to, const void *from, size_t len)
{
    transfer_sparsely(to, from, len);
}

/* Four pairs of sums take turns, so that no addition waits for the one before it. */
FOR_EACH_PROCESSOR static uint64_t sum(const uint8_t *p, size_t len)
{
    wide a = {0, 0, 0, 0}, a1 = a, a2 = a, a3 = a, b = a, b1 = a, b2 = a, b3 = a;
    const uint8_t *const end = p + len;
    for (; p + 4 * sizeof(wide) <= end; p += 4 * sizeof(wide)) {
        b += a += WIDE_AT(p);
        b1 += a1 += WIDE_AT(p + sizeof(wide));
        b2 += a2 += WIDE_AT(p + 2 * sizeof(wide));
        b3 += a3 += WIDE_AT(p + 3 * sizeof(wide));
    }
    b = ((b + b1 + b2 + b3) << 2) - (a1 + a3) - ((a2 + a3) << 1);
    a += a1 + a2 + a3;
    for (; p + sizeof(wide) <= end; p += sizeof(wide)) {
        b += a += WIDE_AT(p);
    }
    /* The factors of `a` are odd and those of `b` even, so that a change of one word shows. */
    return a[0] * UINT64_C(0xa0761d6478bd642f) + a[1] * UINT64_C(0xe7037ed1a0b428db) +
           a[2] * UINT64_C(0x8ebc6af09c88c6e3) + a[3] * UINT64_C(0x589965cc75374cc3) +
           b[0] * UINT64_C(0xff51afd7ed558ccc) + b[1] * UINT64_C(0xc4ceb9fe1a85ec52) +
           b[2] * UINT64_C(0x2545f4914f6cdd1e) + b[3] * UINT64_C(0x9fb21c651e98df26) +
           rguard__sum_narrow(p, (size_t)(end - p));
}

uint64_t rguard__sum_wide(const uint8_t *p, size_t len)
{
    return sum(p, len);
}
