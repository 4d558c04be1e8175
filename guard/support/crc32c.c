/* SPDX-License-Identifier: Apache-2.0 */
/* Selects the implementation of CRC32C, once per process. Each back end has a file of its own:
 *
 *     avx512  carry-less products of x86-64, 256 bytes at a time
 *     isal    libisal, where it was there at build time
 *     sse4.2  the crc32 instruction of x86-64, three streams joined by a carry-less product
 *     armv8   the crc32c instructions of AArch64
 *     slice8  tables, anywhere
 *
 * The function pointer starts at a function that makes the choice and replaces it.
 *
 * Invariant: a back end is chosen only if it has just agreed with the table-driven one, at lengths
 * that take it through all its loops, and the tables must give the polynomial's check value. A back
 * end that fails (a broken library, a faulty emulator) is skipped.
 *
 * @source Castagnoli, Braeuer, Herrmann 1993 (polynomial). */
#include "guard/support/crc32c_backend.h"
#include "guard/support/crc32c_combine.h"
#include "guard/support/testing.h"

#include <raftguard/crc32c.h>

#include <pthread.h>

/* This is the CRC32C of "123456789". */
#define CHECK_VALUE 0xe3069283u

const struct crc32c_backend *const rguard__crc32c_backends[] = {
#if defined(__x86_64__)
    &rguard__crc32c_avx512, /* 1.04 to 1.16 times libisal's speed, at every length from 512 bytes */
#endif
#ifdef RGUARD_HAVE_ISAL
    &rguard__crc32c_isal,
#endif
#if defined(__x86_64__)
    &rguard__crc32c_sse42,
#elif defined(__aarch64__)
    &rguard__crc32c_armv8,
#endif
    &rguard__crc32c_slice8, NULL,
};

static uint32_t first_call(uint32_t state, const uint8_t *data, size_t len);

static pthread_once_t once = PTHREAD_ONCE_INIT;
static crc32c_fn run = first_call;
/* Inputs with fewer bytes than this need no back end, whose call would cost more than they do. */
static size_t inline_below;
static const struct crc32c_backend *chosen;
/* A CRC is multiplied by over_zeros[i] when 2^i zero bytes follow. */
static uint32_t over_zeros[64];

uint32_t rguard_crc32c(uint32_t crc, const void *data, size_t len)
{
#if defined(__x86_64__)
    if (len < __atomic_load_n(&inline_below, __ATOMIC_RELAXED)) {
        return ~rguard__crc32c_one_stream(~crc, data, len);
    }
#endif
    return ~__atomic_load_n(&run, __ATOMIC_ACQUIRE)(~crc, data, len);
}

/* Returns the product of @a and @b modulo the polynomial. */
static uint32_t multiply(uint32_t a, uint32_t b)
{
    uint32_t product = 0;
    for (; a != 0; a <<= 1, b = b >> 1 ^ (POLYNOMIAL & -(b & 1))) {
        product ^= b & -(a >> 31);
    }
    return product;
}

static void choose(void)
{
    over_zeros[0] = 0x80000000u >> 8; /* That is x^8. */
    for (size_t i = 1; i < 64; i++) {
        over_zeros[i] = multiply(over_zeros[i - 1], over_zeros[i - 1]);
    }
    chosen = rguard__crc32c_choose(rguard__crc32c_backends);
    __atomic_store_n(&run, chosen->run, __ATOMIC_RELEASE);
    __atomic_store_n(&inline_below, chosen != &rguard__crc32c_slice8 ? CRC32C_ONE_STREAM_BYTES : 0,
                     __ATOMIC_RELAXED);
}

static uint32_t first_call(uint32_t state, const uint8_t *data, size_t len)
{
    (void)pthread_once(&once, choose);
    return chosen->run(state, data, len);
}

uint32_t rguard__crc32c_combine(uint32_t crc, uint32_t of_data, uint64_t len)
{
    (void)pthread_once(&once, choose);
    for (; len != 0; len &= len - 1) {
        crc = multiply(over_zeros[__builtin_ctzll(len)], crc);
    }
    return crc ^ of_data;
}

const char *rguard_crc32c_backend(void)
{
    (void)pthread_once(&once, choose);
    return chosen->name;
}

static bool gives_check_value(const struct crc32c_backend *b)
{
    return ~b->run(~0u, (const uint8_t *)"123456789", 9) == CHECK_VALUE;
}

/* Compares @b with slice8 on about 30 KiB of data in all, which takes 20 us. */
static bool agrees_with_tables(const struct crc32c_backend *b)
{
    static const size_t lengths[] = {0, 1, 7, 8, 31, 64, 200, 255, 512, 1021, 4096, 8189};
    const uint8_t *data = (const uint8_t *)rguard__crc32c_slices;
    for (size_t i = 0; i < sizeof lengths / sizeof lengths[0]; i++) {
        for (size_t at = 0; at < 3; at += 2) {
            uint32_t state = 0x9e3779b9u + (uint32_t)lengths[i];
            if (b->run(state, data + at, lengths[i]) !=
                rguard__crc32c_slice8.run(state, data + at, lengths[i])) {
                return false;
            }
        }
    }
    return true;
}

const struct crc32c_backend *rguard__crc32c_choose(const struct crc32c_backend *const *list)
{
    const struct crc32c_backend *tables = &rguard__crc32c_slice8;
    const bool prepared = tables->prepare();
    RGUARD_ASSERT(prepared && gives_check_value(tables));
    for (; *list != NULL; list++) {
        if ((*list)->prepare() && gives_check_value(*list) && agrees_with_tables(*list)) {
            return *list;
        }
    }
    return tables;
}
