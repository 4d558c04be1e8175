/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_CRC32C_BACKEND_H
#define RGUARD_CRC32C_BACKEND_H

/* The interface between crc32c.c and its implementations, one for each instruction set. */
#include <stddef.h>
#include <stdint.h>

/* This is the polynomial, bit-reflected: the highest bit of a CRC stands for x^0. */
#define POLYNOMIAL 0x82f63b78u

/* A function of this type computes CRC32C. @state is the raw CRC register: it starts as ~0, and the
 * caller inverts the final result. */
typedef uint32_t (*crc32c_fn)(uint32_t state, const uint8_t *data, size_t len);

/* A back end is one implementation of CRC32C. */
struct crc32c_backend
{
    const char *name;
    /* Returns whether this processor can run the back end, and builds the tables that run() needs.
     * It may be called again, but not by two threads at once. */
    bool (*prepare)(void);
    crc32c_fn run;
};

/* The table-driven back end runs on any processor, and is the reference for the others. */
extern const struct crc32c_backend rguard__crc32c_slice8;
#ifdef RGUARD_HAVE_ISAL
extern const struct crc32c_backend rguard__crc32c_isal;
#endif
#if defined(__x86_64__)
extern const struct crc32c_backend rguard__crc32c_avx512;
extern const struct crc32c_backend rguard__crc32c_sse42;
#elif defined(__aarch64__)
extern const struct crc32c_backend rguard__crc32c_armv8;
#endif

/* This NULL-terminated list has the back ends of this build, preferred ones first and slice8
 * last. */
extern const struct crc32c_backend *const rguard__crc32c_backends[];

/* Returns the first back end of @list that runs on this processor and agrees with slice8 on test
 * data, or slice8 if none does. */
const struct crc32c_backend *rguard__crc32c_choose(const struct crc32c_backend *const *list);

/* These are slice8's tables. Once it is prepared, they also serve as 8 KiB of irregular test
 * data. */
extern uint32_t rguard__crc32c_slices[8][256];

/* Below this many bytes, checksumming three parts of the input side by side gains nothing. */
#define CRC32C_ONE_STREAM_BYTES 144u

#if defined(__x86_64__)
/* Returns the CRC state after the @len bytes at @p, and needs SSE4.2. The intrinsics could not be
 * inlined into a function that has to run without it too. */
static inline uint32_t rguard__crc32c_one_stream(uint32_t state, const uint8_t *p, size_t len)
{
    uint64_t s = state, word;
    uint32_t half;
    for (; len >= sizeof word; len -= sizeof word, p += sizeof word) {
        __builtin_memcpy(&word, p, sizeof word);
        __asm__ volatile("crc32q %1, %0" : "+r"(s) : "r"(word));
    }
    if (len >= sizeof half) {
        __builtin_memcpy(&half, p, sizeof half);
        __asm__ volatile("crc32l %1, %k0" : "+r"(s) : "r"(half));
        p += sizeof half;
    }
    for (len %= sizeof half; len > 0; len--) {
        __asm__ volatile("crc32b %1, %k0" : "+r"(s) : "q"(*p++));
    }
    return (uint32_t)s;
}
#endif

#endif
