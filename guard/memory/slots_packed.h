/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_PACKED_H
#define RGUARD_GUARD_PACKED_H

/* Packed slots: a span of pages holds slots of one class, next to each other.
 *
 *     [check][facts][object, len bytes][trailer, 8][unused]      the next slot touches
 *
 *     facts   = len | class << 32 | gen << 40 | state << 56
 *     check   = secret ^ address ^ facts * odd constant
 *     trailer = ~check of the header of a LIVE slot, lowest bit set
 *     while free, the object's first 16 bytes are [next free slot][check ^ mix(next)]
 *
 * gen counts the lives of a slot, so that the trailer of the last one does not pass for this one's.
 * A header and a trailer that belong together say LIVE, a header and a link FREE: no need to look.
 * The state stands next to the object, because it is never 0: a zero written there shows.
 *
 * Invariant: facts and links are believed only after their check words were. Nothing but this
 * library, at this very address, can have written a header that passes: it may be trusted without
 * asking the page records, which are for headers that do not pass.
 *
 * Words are read and written one by one: a processor passes a store on to a load of the same
 * size. */
#include "guard/memory/slots.h"

#define RGUARD__HEADER  16u
#define RGUARD__TRAILER 8u

/* Classes of 32, 48 .. 128 bytes, then four for each doubling. */
#define RGUARD__SMALL_MIN   32u
#define RGUARD__SMALL_STEP  16u
#define RGUARD__SMALL_COUNT 7u
#define RGUARD__SMALL_LEN   104u /* the longest object in them */

static inline unsigned rguard__packed_class_of(size_t len)
{
    if (__builtin_expect(len <= RGUARD__SMALL_LEN, 1)) {
        return (unsigned)(len + RGUARD__SMALL_STEP / 2 - 1) / RGUARD__SMALL_STEP;
    }
    size_t last = len + RGUARD__HEADER + RGUARD__TRAILER - 1;
    unsigned lg = 63u - (unsigned)__builtin_clzl(last);
    return RGUARD__SMALL_COUNT + (lg - 7) * 4 + (unsigned)(last >> (lg - 2)) - 4;
}

/* Whatever the engine keeps there, at any address. */
typedef uint64_t __attribute__((may_alias, aligned(1))) rguard__aliased;

RGUARD__RAW static inline uint64_t rguard__word(const uint8_t *p)
{
    return *(const rguard__aliased *)(const void *)p;
}

RGUARD__RAW static inline void rguard__put_word(uint8_t *p, uint64_t word)
{
    *(volatile rguard__aliased *)(void *)p = word;
}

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
static inline uint64_t rguard__meta_with(uint64_t meta, uint8_t state)
{
    return (meta & ~((uint64_t)0xff << 56)) | (uint64_t)state << 56;
}

/* From LIVE to FREE. */
#define RGUARD__META_FLIP ((uint64_t)(RGUARD__LIVE ^ RGUARD__FREE) << 56)

/* Of a free slot that never lived. */
static inline uint64_t rguard__meta_new(unsigned class_)
{
    return (uint64_t)class_ << 32 | (uint64_t)RGUARD__FREE << 56;
}
/* Of the next life of a free slot: gen grows by one, the state becomes LIVE. */
static inline uint64_t rguard__meta_next(uint64_t last, size_t len)
{
    uint32_t high = (uint32_t)(last >> 32) + (1u << 8);
    return (uint64_t)((high & 0xffffffu) | (uint32_t)RGUARD__LIVE << 24) << 32 | len;
}

static inline uint64_t rguard__packed_check(uint64_t key, const uint8_t *slot, uint64_t meta)
{
    return key ^ (uintptr_t)slot ^ (meta * RGUARD__GOLDEN);
}

/* The lowest byte is never 0, so that a string's terminator one past the end shows. */
static inline uint64_t rguard__packed_trailer(uint64_t live_check)
{
    return ~live_check | 1u;
}

static inline uint64_t rguard__packed_link(uint64_t free_check, uint64_t next)
{
    return free_check ^ (~next * RGUARD__GOLDEN);
}

/* Makes @slot, free or never used, a live one; @to is where it can be written. This and the next
 * leave it to the caller to stamp. */
RGUARD__RAW static inline void rguard__packed_make_live(const rguard_arena *a, const uint8_t *slot,
                                                        uint8_t *to, uint64_t meta)
{
    uint64_t check = rguard__packed_check(a->key, slot, meta);
    rguard__put_word(to, check);
    rguard__put_word(to + 8, meta);
    rguard__put_word(to + RGUARD__HEADER + rguard__meta_len(meta), rguard__packed_trailer(check));
}

/* Puts @slot at the head of the free list of its class; @meta say FREE. */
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

#define RGUARD__FREE_BYTES 32u /* what the second one writes */

/* Is @slot, the head of a free list, as it was left? Then @meta and @next are to be believed. */
RGUARD__RAW static inline bool rguard__packed_is_free(const rguard_arena *a, const uint8_t *slot,
                                                      uint64_t *meta, uint64_t *next)
{
    *meta = rguard__word(slot + 8);
    *next = rguard__word(slot + 16);
    uint64_t check = rguard__packed_check(a->key, slot, *meta);
    return rguard__word(slot) == check &&
           rguard__word(slot + 24) == rguard__packed_link(check, *next);
}

/* May a header be looked for at @slot? All of it has to be in a span of packed slots: behind the
 * end of one may be a page that nobody can read. */
static inline bool rguard__packed_at(const rguard_arena *a, const uint8_t *slot)
{
    size_t page = (size_t)(slot - a->body) >> rguard__page_shift;
    if (!a->mixed) { /* header and footer page can be read, too */
        return a->slots == RGUARD_SLOTS_PACKED;
    }
    return (uintptr_t)slot % RGUARD__HEADER == 0 && page < a->used_pages &&
           !a->pages[a->pages[page].first - 1].guarded;
}

/* The length of the live object whose header stands at @slot; 0 when none does. */
RGUARD__RAW static inline size_t rguard__packed_live(const rguard_arena *a, const uint8_t *slot)
{
    uint64_t meta = rguard__word(slot + 8);
    return rguard__word(slot) == rguard__packed_check(a->key, slot, meta) &&
                   rguard__meta_state(meta) == RGUARD__LIVE
               ? rguard__meta_len(meta)
               : 0;
}

/* What stands behind the header of @slot, which passed: the trailer, or the link while it is
 * free. */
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

/* Is @slot whole, and the header of its right neighbour, or nothing made there yet? False says only
 * that this needs a closer look. */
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
