/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_HEAP_ROOM_H
#define RGUARD_GUARD_HEAP_ROOM_H

/* A program that keeps a pointer across realloc() works for as long as the block does not move. So the
 * blocks of such a site get room to grow in place (RGUARD__ROOM): their slots or spans are those of a length
 * that is rounded up. A block keeps its true length, and the pattern follows that.
 *
 * Invariant: a block with room moves only when it outgrows that, and any other block would move then too.
 * That depends on its old length and its new one alone. So room never loses a write that was right without
 * it, and all members compute the same, whether they have grown the block or loaded it. */
#include <stddef.h>

#define RGUARD__LEAST_ROOM ((size_t)4 << 10)

/* Returns the length up to which a block of @len bytes grows in place, or 0 if it is too long for that. The
 * first two rooms end where a size class does, before its gap of 8 bytes. The others are far apart, because a
 * large block without room would not have to move there. */
static inline size_t rguard__rounded_len(size_t len)
{
    static const size_t rooms[] = {RGUARD__LEAST_ROOM, 64 << 10, 16 << 20, 256 << 20};
    for (size_t i = 0; i < sizeof rooms / sizeof *rooms; i++) {
        if (len <= rooms[i] - 8) {
            return rooms[i] - 8;
        }
    }
    return 0;
}

/* Returns true if no room lets a block of @old_len bytes get @len. */
static inline bool rguard__outgrows_room(size_t old_len, size_t len)
{
    return len > rguard__rounded_len(old_len);
}

#endif
