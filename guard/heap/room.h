/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_HEAP_ROOM_H
#define RGUARD_GUARD_HEAP_ROOM_H

/* A program that keeps a pointer across realloc() works for as long as the block does not move. So the
 * blocks of such a site get room to grow in place (RGUARD__ROOM): their slots or spans are those of a length
 * that is rounded up. A block keeps its true length, and the pattern follows that.
 *
 * Invariant: whether such a block moves depends only on its old length and its new one. So all members
 * compute the same, whether they have grown the block or loaded it. */
#include <stddef.h>

/* The least room is that of a slot of this size, and each further one is 16 times the last. A slot ends
 * with a gap of 8 bytes. */
#define RGUARD__LEAST_ROOM ((size_t)4 << 10)
#define RGUARD__MOST_ROOM  ((size_t)256 << 20)

/* Returns the length up to which a block of @len bytes grows in place, or 0 if it is too long for that. */
static inline size_t rguard__rounded_len(size_t len)
{
    size_t room = RGUARD__LEAST_ROOM;
    while (room <= RGUARD__MOST_ROOM && len > room - 8) {
        room *= 16;
    }
    return room <= RGUARD__MOST_ROOM ? room - 8 : 0;
}

#endif
