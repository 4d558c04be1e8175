/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SIM_RANDOM_H
#define RGUARD_SIM_RANDOM_H

#include "guard/support/hash.h"

#include <stdint.h>

/* Returns the next number of a splitmix64 stream. A simulation has no other source of randomness,
 * so one seed decides everything.
 * @source Steele, Lea, Flood: Fast splittable pseudorandom number generators (2014) */
static inline uint64_t sim_random(uint64_t *state)
{
    return rguard__splitmix64(state);
}

/* Returns a number from 0 to @n - 1, for @n > 0. The modulo bias does not matter here. */
static inline uint64_t sim_below(uint64_t *state, uint64_t n)
{
    return sim_random(state) % n;
}

/* Derives the state of the @k-th independent stream from @seed. */
static inline uint64_t sim_fork(uint64_t seed, uint64_t k)
{
    uint64_t state = seed ^ (k + 1) * 0xd1342543de82ef95ULL;
    return sim_random(&state);
}

#endif
