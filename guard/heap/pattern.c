/* SPDX-License-Identifier: Apache-2.0 */
/* Compares memory with the pattern, sums it and zeroes it. Most of what the heap costs for blocks of
 * a kilobyte and more is spent here. */
#include "guard/heap/heap.h"

/* On x86-64 the loops are compiled twice, and run with AVX2 if the C library says so, which GLIBC_TUNABLES can
 * forbid. Any x86-64 or arm64 has vectors of 16 bytes. AVX-512 gains nothing, because the loops wait for memory. */
#if defined(__x86_64__)
#include <sys/platform/x86.h>
#define FOR_AVX2       __attribute__((target("avx2")))
#define IS_AVX2_ACTIVE CPU_FEATURE_ACTIVE(AVX2)
#else
#define FOR_AVX2
#define IS_AVX2_ACTIVE false
#endif

/* No page is smaller than this. */
#define PAGE 4096u

typedef uint64_t wide __attribute__((vector_size(32), aligned(1), may_alias));

#define WIDE_AT(p) (*(const wide *)(const void *)(p))

static bool has_avx2;

void rguard__vectors_init(void)
{
    has_avx2 = IS_AVX2_ACTIVE;
}

/* Returns true if each word from @from up to @to is @word. There are at least 32 bytes. The first
 * and the last 32 are read where they lie, and the others from aligned addresses. */
RGUARD__HOT bool is_all_inline(const uint8_t *from, const uint8_t *to, uint64_t word)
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

FOR_AVX2 static bool is_all_with_avx2(const uint8_t *from, const uint8_t *to, uint64_t word)
{
    return is_all_inline(from, to, word);
}

static bool is_all(const uint8_t *from, const uint8_t *to, uint64_t word)
{
    return has_avx2 ? is_all_with_avx2(from, to, word) : is_all_inline(from, to, word);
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

/* The factors for the lanes of the first sum are odd, and those of the second even, so that a change of one word shows. */
static const uint64_t odd[] = {0xa0761d6478bd642f, 0xe7037ed1a0b428db, 0x8ebc6af09c88c6e3,
                               0x589965cc75374cc3};
static const uint64_t even[] = {0xff51afd7ed558ccc, 0xc4ceb9fe1a85ec52, 0x2545f4914f6cdd1e,
                                0x9fb21c651e98df26};

/* This is the body of rguard__sum_wide(), with vectors of @BYTES. Four pairs of sums take turns, so that no
 * addition waits for the one before it. They are then joined to the pair that one vector after another would give. */
#define RETURN_SUM(p, len, BYTES)                                                        \
    typedef uint64_t vector __attribute__((vector_size(BYTES), aligned(16), may_alias)); \
    const vector *v = (const void *)(p), *const end = v + (len) / (BYTES);               \
    vector a = {0}, a1 = a, a2 = a, a3 = a, b = a, b1 = a, b2 = a, b3 = a;               \
    for (const vector *const last = end - 4; v <= last; v += 4) {                        \
        b += a += v[0];                                                                  \
        b1 += a1 += v[1];                                                                \
        b2 += a2 += v[2];                                                                \
        b3 += a3 += v[3];                                                                \
    }                                                                                    \
    b = ((b + b1 + b2 + b3) << 2) - (a1 + a3) - ((a2 + a3) << 1);                        \
    a += a1 + a2 + a3;                                                                   \
    for (; v < end; v++) {                                                               \
        b += a += *v;                                                                    \
    }                                                                                    \
    uint64_t sum = rguard__sum_narrow((const void *)end, (len) % (BYTES));               \
    _Pragma("GCC unroll 4") for (size_t i = 0; i < (BYTES) / sizeof sum; i++)            \
    {                                                                                    \
        sum += a[i] * odd[i] + b[i] * even[i];                                           \
    }                                                                                    \
    return sum

static uint64_t sum_plainly(const uint8_t *p, size_t len)
{
    RETURN_SUM(p, len, 16);
}

FOR_AVX2 static uint64_t sum_with_avx2(const uint8_t *p, size_t len)
{
    RETURN_SUM(p, len, 32);
}

uint64_t rguard__sum_wide(const uint8_t *p, size_t len)
{
    return has_avx2 ? sum_with_avx2(p, len) : sum_plainly(p, len);
}
