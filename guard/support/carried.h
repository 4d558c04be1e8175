/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_CARRIED_H
#define RGUARD_GUARD_CARRIED_H

/* Counters of higher layers that keep their values over a restart in place. */
#include <stddef.h>
#include <stdint.h>

#pragma GCC visibility push(hidden)

#define RGUARD__CARRIED_WORDS 8192u

/* A restart copies the first `used` words to the new image. `image` counts the restarts. */
extern struct rguard__carried
{
    uint64_t image, used, words[RGUARD__CARRIED_WORDS];
} rguard__carried;

/* Returns @n counters that are never freed, or NULL if there is no room. At an image's first call
 * with @key they have the values that earlier images have left. Otherwise they are copied from
 * @initial. Calls must not overlap. */
uint64_t *rguard__carry(uint64_t key, const uint64_t *initial, size_t n);

#pragma GCC visibility pop

#endif
