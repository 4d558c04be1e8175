/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_PACKED_H
#define RGUARD_GUARD_PACKED_H

/* The layout of packed slots. A span of pages holds slots of one size class, next to each other.
 *
 *     [check][meta ][object, len bytes][trailer, 8][unused]      the next slot touches
 *
 *     meta    = len | class << 32 | gen << 40 | flags << 48 | state << 56
 *     check   = secret ^ address ^ meta * odd constant
 *     trailer = ~check of the header of a LIVE slot, lowest bit set
 *     while free, the object's first 16 bytes are [next free slot][check ^ mix(next)]
 *
 * The flags are those of a mitigation (padding.h), and are 0 when a slot is allocated.
 * gen counts the allocations of a slot, so that an old trailer does not match a new header. A
 * header with a matching trailer implies LIVE, and one with a matching link implies FREE, so the
 * fast paths need not test the state. The state byte lies next to the object and is never 0, so an
 * underrun that writes a zero is detected.
 *
 * Invariant: a meta word or a link is used only after its check word was verified. A header that
 * passes can only have been written by this library at this very address, so it is trusted without
 * the page records. Those are needed only for headers that fail.
 *
 * Words are read and written one at a time, because a processor forwards a store to a later load
 * only if their sizes match. */
#include "guard/arena/memory/slots.h"

#define RGUARD__HEADER  16u
#define RGUARD__TRAILER 8u

/* The small size classes have slots of 32, 48 .. 128 bytes. Above them are four classes for each
 * doubling of the size. */
#define RGUARD__SMALL_MIN   32u
#define RGUARD__SMALL_STEP  16u
#define RGUARD__SMALL_COUNT 7u
/* This is the longest object that fits a small size class. */
#define RGUARD__SMALL_LEN 104u

/* Returns the size class for an object of @len bytes. */
static inline unsigned rguard__packed_class_of(size_t len)
{
    if (__builtin_expect(len <= RGUARD__SMALL_LEN, 1)) {
        return (unsigned)(len + RGUARD__SMALL_STEP / 2 - 1) / RGUARD__SMALL_STEP;
    }
    size_t last = len + RGUARD__HEADER + RGUARD__TRAILER - 1;
    unsigned lg = 63u - (unsigned)__builtin_clzl(last);
    return RGUARD__SMALL_COUNT + (lg - 7) * 4 + (unsigned)(last >> (lg - 2)) - 4;
}

/* Returns the size of a slot of @class_. */
static inline size_t rguard__packed_class_size(unsigned class_)
{
    if (class_ < RGUARD__SMALL_COUNT) {
        return RGUARD__SMALL_MIN + class_ * RGUARD__SMALL_STEP;
    }
    unsigned lg = 7 + (class_ - RGUARD__SMALL_COUNT) / 4;
    return ((size_t)1 << lg) + ((class_ - RGUARD__SMALL_COUNT) % 4 + 1) * ((size_t)1 << (lg - 2));
}

/* This word type may be unaligned, and may alias whatever the engine stores in a slot. */
typedef uint64_t __attribute__((may_alias, aligned(1))) rguard__aliased;

/* Reads the word at @p, even from memory that ASan has poisoned. */
RGUARD__RAW static inline uint64_t rguard__word(const uint8_t *p)
{
    return *(const rguard__aliased *)(const void *)p;
}

/* Writes the word at @p with a single store, even to memory that ASan has poisoned. */
RGUARD__RAW static inline void rguard__put_word(uint8_t *p, uint64_t word)
{
    *(volatile rguard__aliased *)(void *)p = word;
}

/* These three extract the object's length, the state and the size class from a meta word, the
 * second word of a packed slot's header. */
static inline uint32_t rguard__meta_len(uint64_t meta)
{
    return (uint32_t)meta;
}
static inline uint8_t rguard__meta_state(uint64_t meta)
{
    return (uint8_t)(meta >> 56);
}
static inline uint8_t rguard__meta_class(uint64_t meta)
{
    return (uint8_t)(meta >> 32);
}

/* Returns @meta with its state replaced by @state. */
static inline uint64_t rguard__meta_with(uint64_t meta, uint8_t state)
{
    return (meta & ~((uint64_t)0xff << 56)) | (uint64_t)state << 56;
}

/* These two read and replace the flags in a meta word. */
static inline uint8_t rguard__meta_flags(uint64_t meta)
{
    return (uint8_t)(meta >> 48);
}
static inline uint64_t rguard__meta_with_flags(uint64_t meta, uint8_t flags)
{
    return (meta & ~((uint64_t)0xff << 48)) | (uint64_t)flags << 48;
}

/* Xoring the meta word of a packed slot's header with this mask changes its state from LIVE to
 * FREE. */
#define RGUARD__META_FLIP ((uint64_t)(RGUARD__LIVE ^ RGUARD__FREE) << 56)

/* Returns the meta word of a free slot that was never allocated. */
static inline uint64_t rguard__meta_new(unsigned class_)
{
    return (uint64_t)class_ << 32 | (uint64_t)RGUARD__FREE << 56;
}
/* Returns the meta word for the next allocation of a free slot: its count of allocations (gen) is
 * incremented, the length is @len, and the state is LIVE. */
static inline uint64_t rguard__meta_next(uint64_t last, size_t len)
{
    uint32_t high = (uint32_t)(last >> 32) + (1u << 8);
    return (uint64_t)((high & 0xffffu) | (uint32_t)RGUARD__LIVE << 24) << 32 | len;
}

/* Returns the check word, the canary in the header at @slot, for its meta word @meta and the
 * process's secret @key. */
static inline uint64_t rguard__packed_check(uint64_t key, const uint8_t *slot, uint64_t meta)
{
    return key ^ (uintptr_t)slot ^ (meta * RGUARD__GOLDEN);
}

/* Returns the trailer that matches a live slot's check word. Its lowest byte is never 0, so a
 * string terminator written one byte past the object is detected. */
static inline uint64_t rguard__packed_trailer(uint64_t live_check)
{
    return ~live_check | 1u;
}

/* Returns the check word that protects @next, a free slot's link to the next free slot. */
static inline uint64_t rguard__packed_link(uint64_t free_check, uint64_t next)
{
    return free_check ^ (~next * RGUARD__GOLDEN);
}

/* Writes the header and the trailer that make @slot, free or never used, a live slot. @to is the
 * same slot in the arena's writable mapping. The caller calls rguard__stamp(). */
RGUARD__RAW static inline void rguard__packed_make_live(const rguard_arena *a, const uint8_t *slot,
                                                        uint8_t *to, uint64_t meta)
{
    uint64_t check = rguard__packed_check(a->key, slot, meta);
    rguard__put_word(to, check);
    rguard__put_word(to + 8, meta);
    rguard__put_word(to + RGUARD__HEADER + rguard__meta_len(meta), rguard__packed_trailer(check));
}

/* Puts @slot at the head of its size class's free list. @meta must have the state FREE, and @to is
 * the same slot in the arena's writable mapping. The caller calls rguard__stamp(). */
RGUARD__RAW static inline void rguard__packed_push(rguard_arena *a, uint8_t *slot, uint8_t *to,
                                                   uint64_t meta)
{
    uint8_t **list = &a->packed_free[rguard__meta_class(meta)];
    uint64_t check = rguard__packed_check(a->key, slot, meta);
    uint64_t next = (uintptr_t)*list;
    rguard__put_word(to, check);
    rguard__put_word(to + 8, meta);
    rguard__put_word(to + 16, next);
    rguard__put_word(to + 24, rguard__packed_link(check, next));
    *list = slot;
}

/* rguard__packed_push() writes this many bytes at the start of a slot. */
#define RGUARD__FREE_BYTES 32u

/* Returns true if @slot, the head of a free list, is undamaged. Only then can the @meta and @next
 * that it reads be trusted. */
RGUARD__RAW static inline bool rguard__packed_is_free(const rguard_arena *a, const uint8_t *slot,
                                                      uint64_t *meta, uint64_t *next)
{
    *meta = rguard__word(slot + 8);
    *next = rguard__word(slot + 16);
    uint64_t check = rguard__packed_check(a->key, slot, *meta);
    return rguard__word(slot) == check &&
           rguard__word(slot + 24) == rguard__packed_link(check, *next);
}

/* Returns true if it is safe to read a packed header at @slot. The whole header must lie in a
 * packed span, because the page after a span may be unreadable. */
static inline bool rguard__packed_at(const rguard_arena *a, const uint8_t *slot)
{
    size_t page = (size_t)(slot - a->body) >> rguard__page_shift;
    if (!a->mixed) { /* the header and footer pages are readable too */
        return a->slots == RGUARD_SLOTS_PACKED;
    }
    return (uintptr_t)slot % RGUARD__HEADER == 0 && page < a->used_pages &&
           !a->pages[a->pages[page].first - 1].guarded;
}

/* Returns the length of the live object whose header is at @slot, or 0 if no such header is
 * there. */
RGUARD__RAW static inline size_t rguard__packed_live(const rguard_arena *a, const uint8_t *slot)
{
    uint64_t meta = rguard__word(slot + 8);
    return rguard__word(slot) == rguard__packed_check(a->key, slot, meta) &&
                   rguard__meta_state(meta) == RGUARD__LIVE
               ? rguard__meta_len(meta)
               : 0;
}

/* Returns true if the trailing canary of @slot is intact, or its free-list link if it is free. The
 * caller must have verified its header. */
RGUARD__RAW static inline bool rguard__packed_intact(const rguard_arena *a, const uint8_t *slot)
{
    uint64_t meta = rguard__word(slot + 8);
    if (rguard__meta_state(meta) == RGUARD__FREE) {
        return rguard__word(slot + 24) ==
               rguard__packed_link(rguard__word(slot), rguard__word(slot + 16));
    }
    uint64_t live = rguard__packed_check(a->key, slot, rguard__meta_with(meta, RGUARD__LIVE));
    return rguard__word(slot + RGUARD__HEADER + rguard__meta_len(meta)) ==
           rguard__packed_trailer(live);
}

/* Returns true if @slot is intact, and so is the header of its right neighbour, if it has one yet.
 * False does not prove damage: the caller then does the full check. */
RGUARD__RAW static inline bool rguard__packed_pair(const rguard_arena *a, const uint8_t *slot)
{
    uint64_t meta = rguard__word(slot + 8);
    uint64_t check = rguard__packed_check(a->key, slot, meta);
    const uint8_t *trailer = slot + RGUARD__HEADER + rguard__meta_len(meta);
    if (rguard__word(slot) != check || (rguard__word(trailer) != rguard__packed_trailer(check) &&
                                        !rguard__packed_intact(a, slot))) {
        return false;
    }
    const struct rguard__packed_class *c = &a->packed[rguard__meta_class(meta)];
    const uint8_t *next = slot + c->size;
    return (next == c->next && next != c->end) ||
           (rguard__packed_at(a, next) &&
            rguard__word(next) == rguard__packed_check(a->key, next, rguard__word(next + 8)));
}

#endif
