/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SIM_RANDOM_H
#define RGUARD_SIM_RANDOM_H

#include "guard/support/hash.h"

#include <stdint.h>

/* splitmix64: the only source of chance in a simulation, so that one seed decides everything.
 * @source Steele, Lea, Flood: Fast splittable pseudorandom number generators (2014) */
static inline uint64_t sim_random(uint64_t *state)
{
    return rguard__splitmix64(state);
}

/* 0 .. n - 1; n > 0. The bias of the remainder does not matter here. */
static inline uint64_t sim_below(uint64_t *state, uint64_t n)
{
    return sim_random(state) % n;
}

/* A generator for the @k-th thing that @seed decides. */
static inline uint64_t sim_fork(uint64_t seed, uint64_t k)
{
    uint64_t state = seed ^ (k + 1) * 0xd1342543de82ef95ULL;
    return sim_random(&state);
}

#endif
