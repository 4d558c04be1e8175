/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_HASH_H
#define RGUARD_GUARD_HASH_H

/* The non-cryptographic hashes and the seeded random generator that all layers share.
 *
 * Invariant: their results never change. They end up in files, in messages between nodes and in the
 * simulator's traces. All are pure and async-signal-safe.
 *
 * @source Steele, Lea, Flood, "Fast Splittable Pseudorandom Number Generators", 2014. */
#include <stddef.h>
#include <stdint.h>

/* This odd constant is 2^64 divided by the golden ratio. Its multiples are spread evenly. */
#define RGUARD__GOLDEN UINT64_C(0x9e3779b97f4a7c15)

/* These are the two multipliers of splitmix64's finalizer. */
#define RGUARD__MIX_FIRST  UINT64_C(0xbf58476d1ce4e5b9)
#define RGUARD__MIX_SECOND UINT64_C(0x94d049bb133111eb)

/* These are the initial value and the multiplier of the 64-bit FNV-1a hash. */
#define RGUARD__FNV_BASIS UINT64_C(0xcbf29ce484222325)
#define RGUARD__FNV_PRIME UINT64_C(0x100000001b3)

/* Scrambles @x so that each bit of it affects every bit of the result (splitmix64's finalizer). */
static inline uint64_t rguard__mix64(uint64_t x)
{
    x = (x ^ (x >> 30)) * RGUARD__MIX_FIRST;
    x = (x ^ (x >> 27)) * RGUARD__MIX_SECOND;
    return x ^ (x >> 31);
}

/* Advances the splitmix64 generator at @state and returns its next number. Any seed will do. */
static inline uint64_t rguard__splitmix64(uint64_t *state)
{
    *state += RGUARD__GOLDEN;
    return rguard__mix64(*state);
}

/* Returns the running hash @hash with @word added to it. The order of the words matters. */
static inline uint64_t rguard__hash_word(uint64_t hash, uint64_t word)
{
    hash = (hash ^ word) * RGUARD__MIX_FIRST;
    return hash ^ (hash >> 29);
}

/* Returns the FNV-1a hash @hash with @len more bytes added. Start with RGUARD__FNV_BASIS. */
static inline uint64_t rguard__fnv1a(uint64_t hash, const void *data, size_t len)
{
    for (size_t i = 0; i < len; i++) {
        hash = (hash ^ ((const uint8_t *)data)[i]) * RGUARD__FNV_PRIME;
    }
    return hash;
}

#endif
