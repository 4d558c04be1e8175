/* SPDX-License-Identifier: Apache-2.0 */
/* CRC32C by carry-less products of four pairs at a time (VPCLMULQDQ on 512-bit registers).
 *
 *     |  a0   a1   a2   a3  | next 256 bytes | ...        a0..a3: 64 bytes each, as polynomials
 *        \____\____\____\______^ each times x^2048, plus what is there
 *
 * In the end a0 x^1536 + a1 x^1024 + a2 x^512 + a3 is folded the same way to 16 bytes, which have
 * the same remainder as all that was read, and the crc32 instruction takes it.
 *
 * The lowest bit is the highest power, as in crc32c_sse42.c. So of 16 bytes the low word is the
 * earlier one: moving them by d bits multiplies it by x^(d+64) and the other by x^d. The product of
 * a word and a 32-bit constant, read as 16 bytes, is theirs times x^33; hence the constants
 * x^(d+31) and x^(d-33).
 *
 * @source Gopal et al., "Fast CRC Computation for Generic Polynomials Using PCLMULQDQ Instruction",
 * Intel 2009. */
#include "guard/support/crc32c_backend.h"

#if defined(__x86_64__)
#include <immintrin.h>

#define TARGET __attribute__((target("avx512f,avx512vl,vpclmulqdq,pclmul,sse4.2")))
#define ROUND  256u
/* For shorter inputs than this, the set-up costs more than the wide loop gains. */
#define MIN_BYTES 512u

/* powers[i] is x^(64 i - 33) modulo the CRC polynomial. */
static uint32_t powers[ROUND / 8 + 2];

TARGET static bool prepare(void)
{
    if (!__builtin_cpu_supports("avx512f") || !__builtin_cpu_supports("avx512vl") ||
        !__builtin_cpu_supports("vpclmulqdq") || !rguard__crc32c_sse42.prepare()) {
        return false;
    }
    powers[1] = 1; /* x^31; a zero word multiplies by x^64 */
    for (size_t i = 2; i < sizeof powers / sizeof powers[0]; i++) {
        powers[i] = (uint32_t)_mm_crc32_u64(powers[i - 1], 0);
    }
    return true;
}

/* Returns the two constants that move data forward by @bytes, repeated in each 128-bit lane. */
TARGET static inline __m512i mover(size_t bytes)
{
    __m128i k = _mm_set_epi64x(powers[bytes / 8], powers[bytes / 8 + 1]);
    return _mm512_broadcast_i32x4(k);
}

/* Returns @a, moved forward by the constants @by, plus (xor) @b. */
TARGET static inline __m512i fold(__m512i a, __m512i by, __m512i b)
{
    __m512i low = _mm512_clmulepi64_epi128(a, by, 0x00);
    __m512i high = _mm512_clmulepi64_epi128(a, by, 0x11);
    return _mm512_ternarylogic_epi64(low, high, b, 0x96); /* exclusive or of all three */
}

TARGET static inline __m128i fold_quarter(__m128i a, __m128i by, __m128i b)
{
    __m128i low = _mm_clmulepi64_si128(a, by, 0x00), high = _mm_clmulepi64_si128(a, by, 0x11);
    return _mm_ternarylogic_epi64(low, high, b, 0x96);
}

/* Returns the CRC state after @n * ROUND bytes at @p. */
TARGET static uint64_t rounds(uint32_t state, const uint8_t *p, size_t n)
{
    const __m512i by = mover(ROUND), by_one = mover(ROUND / 4);
    const __m128i by_quarter = _mm_set_epi64x(powers[2], powers[3]);
    __m512i a = _mm512_loadu_si512(p), b = _mm512_loadu_si512(p + 64);
    __m512i c = _mm512_loadu_si512(p + 128), d = _mm512_loadu_si512(p + 192);
    a = _mm512_xor_si512(a, _mm512_zextsi128_si512(_mm_cvtsi32_si128((int)state)));
    for (p += ROUND; n > 1; n--, p += ROUND) {
        a = fold(a, by, _mm512_loadu_si512(p));
        b = fold(b, by, _mm512_loadu_si512(p + 64));
        c = fold(c, by, _mm512_loadu_si512(p + 128));
        d = fold(d, by, _mm512_loadu_si512(p + 192));
    }
    d = fold(fold(fold(a, by_one, b), by_one, c), by_one, d);
    __m128i r = _mm512_extracti32x4_epi32(d, 0);
    r = fold_quarter(r, by_quarter, _mm512_extracti32x4_epi32(d, 1));
    r = fold_quarter(r, by_quarter, _mm512_extracti32x4_epi32(d, 2));
    r = fold_quarter(r, by_quarter, _mm512_extracti32x4_epi32(d, 3));
    uint64_t s = _mm_crc32_u64(0, (uint64_t)_mm_cvtsi128_si64(r));
    return _mm_crc32_u64(s, (uint64_t)_mm_extract_epi64(r, 1));
}

TARGET static uint32_t run(uint32_t state, const uint8_t *p, size_t len)
{
    if (len >= MIN_BYTES) {
        size_t n = len / ROUND;
        state = (uint32_t)rounds(state, p, n);
        p += n * ROUND;
        len -= n * ROUND;
    }
    return rguard__crc32c_sse42.run(state, p, len);
}

const struct crc32c_backend rguard__crc32c_avx512 = {"avx512", prepare, run};
#endif
