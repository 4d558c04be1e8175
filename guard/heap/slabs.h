/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_HEAP_SLABS_H
#define RGUARD_GUARD_HEAP_SLABS_H

/* The slabs, which hold the small blocks (slabs.c). */
#include "guard/heap/region.h"

#pragma GCC visibility push(hidden)

/* ---- the bookkeeping of a slab --------------------------------------------------------------- */

/* Each slot has a tag of 64 bits:
 *
 *     {checksum: 18, site that freed: 14, site that allocated: 14,
 *      freed: 1, live: 1, counted: 1, slot size minus block length: 15}
 *
 * The tag of a slot that has never held a block is 0. A block that a mitigation holds is both freed
 * and live, and "counted" stands for RGUARD__IS_COUNTED. A live block has no checksum, and the lowest 7
 * bits of that field say by how many bytes it has grown (grow.c). */
#define RGUARD__TAG_SLACK       UINT64_C(0x7fff)
#define RGUARD__TAG_COUNTED     (UINT64_C(1) << 15)
#define RGUARD__TAG_LIVE        (UINT64_C(1) << 16)
#define RGUARD__TAG_FREED       (UINT64_C(1) << 17)
#define RGUARD__TAG_SITE_SHIFT  18u
#define RGUARD__TAG_FREER_SHIFT 32u
#define RGUARD__TAG_GROWN_SHIFT 46u
#define RGUARD__TAG_GROWN       (UINT64_C(0x7f) << RGUARD__TAG_GROWN_SHIFT)

/* Returns the caller whose site lies at @shift in @tag, or 0. */
static inline uintptr_t rguard__tag_caller(uint64_t tag, unsigned shift)
{
    return RGUARD__LOAD(rguard__sites[(tag >> shift) % (1u << RGUARD__SITE_BITS)]);
}

#define RGUARD__MOST_SLOTS (RGUARD__UNIT / RGUARD__ALIGN)

/* The word of a slab in its region's layout is its size class. The rest is here. */
struct rguard__slab
{
    /* These link the slabs of one class that have a free slot, or the slabs that are not in use. */
    alignas(64) struct rguard__slab *prev;
    struct rguard__slab *next;
    /* The slab belongs to this set, by which its lock is found, for as long as it is in use. */
    uint32_t shard;
    /* The first n_used slots have been handed out at some time, and n_free of them are back. */
    uint32_t n_used, n_free;
    /* True once an overflow in this slab has been survived. Its traces would be blamed on each
     * neighbour in turn, so until the slab is cleared, only damage that reaches a live block counts. */
    bool is_excused;
    /* A bit is set for each slot that is back. None is set in the words before first_free. */
    uint32_t first_free;
    uint64_t free[RGUARD__MOST_SLOTS / 64];
    uint64_t tags[RGUARD__MOST_SLOTS];
};

/* This pair names a slot of a slab. */
struct rguard__heap_slot
{
    uint8_t *start;
    uint64_t *tag;
};

/* Returns the bookkeeping of the slab with the number @unit. */
RGUARD__HOT struct rguard__slab *rguard__slab(size_t unit)
{
    return (struct rguard__slab *)(void *)rguard__slab_region.books + unit;
}

/* Finds the slot that contains @p, which lies in the region of slabs. Returns its size class, or 0
 * if there is no slot at @p. */
RGUARD__HOT uint32_t rguard__slot_at(const void *p, struct rguard__heap_slot *slot)
{
    const size_t unit = rguard__unit_of(&rguard__slab_region, p);
    const uint32_t class_ = RGUARD__LOAD(rguard__slab_region.layout[unit]);
    const struct rguard__size_class *c = &rguard__size_classes[class_];
    const uint32_t offset = (uint32_t)((uintptr_t)p % RGUARD__UNIT) - c->first;
    const uint32_t n = (uint32_t)(offset * c->reciprocal >> 40);
    slot->start = (uint8_t *)((uintptr_t)p - offset + n * c->size);
    slot->tag = rguard__slab(unit)->tags + n % RGUARD__MOST_SLOTS;
    return offset < RGUARD__UNIT && n < c->n_slots ? class_ : 0;
}

/* Returns how many bytes from @p on lie in one live block. @p lies in the region of slabs. An address outside
 * all slots needs no test. It leads to a tag that is 0, or to a block that ends before it. */
RGUARD__HOT size_t rguard__room_in_slab(const void *p)
{
    const size_t unit = rguard__unit_of(&rguard__slab_region, p);
    const struct rguard__size_class *c =
        &rguard__size_classes[RGUARD__LOAD(rguard__slab_region.layout[unit])];
    const int64_t offset = (int64_t)((uintptr_t)p % RGUARD__UNIT) - c->first;
    const int64_t n = offset * (int64_t)c->reciprocal >> 40;
    const uint64_t tag = RGUARD__LOAD(rguard__slab(unit)->tags[(size_t)n % RGUARD__MOST_SLOTS]);
    const int64_t room = (n + 1) * c->size - offset - (int64_t)(tag & RGUARD__TAG_SLACK);
    return RGUARD__LIKELY((tag & RGUARD__TAG_LIVE) != 0) && RGUARD__LIKELY(room > 0) ? (size_t)room
                                                                                     : 0;
}

/* Returns the length of the block that has the @tag, in a slot of @class_. */
RGUARD__HOT size_t rguard__tag_len(uint64_t tag, uint32_t class_)
{
    return rguard__size_classes[class_].size - (tag & RGUARD__TAG_SLACK);
}

/* Returns the bits in which the 8 bytes at @p differ from the pattern. */
RGUARD__HOT uint64_t rguard__word_damage(const uint8_t *p)
{
    uint64_t word;
    __builtin_memcpy(&word, p, sizeof word);
    return word ^ RGUARD__PATTERN_WORD;
}

/* Returns the offset at which the pattern after a block of @len bytes ends, in a slot of @size
 * bytes. The gap at the end of the slot holds the pattern too. */
RGUARD__HOT size_t rguard__pattern_end(size_t len, size_t size)
{
    return rguard__min(len + RGUARD__PATTERN_BYTES, size - RGUARD__GAP);
}

/* Returns true if the pattern is intact on both sides of the block of @len bytes at @start, in a
 * slot of @size bytes. */
RGUARD__HOT bool rguard__edges_intact(const uint8_t *start, size_t len, size_t size)
{
    const size_t last = size - RGUARD__GAP;
    const uint64_t gaps =
        rguard__word_damage(start - RGUARD__GAP) | rguard__word_damage(start + last);
    if (RGUARD__UNLIKELY(size - len > 32)) {
        return gaps == 0 &&
               rguard__pattern_damage(start + len, start + rguard__pattern_end(len, size)) == NULL;
    }
    /* Three words cover the bytes up to the gap, and overlap if those are fewer than 24. */
    return (gaps | rguard__word_damage(start + len) |
            rguard__word_damage(start + rguard__min(len + 8, last)) |
            rguard__word_damage(start + rguard__min(len + 16, last))) == 0;
}

/* Returns true if the free slot of @size bytes at @start, which has the @tag, is as it was left. A
 * slot of a page or more that has never been used is not read, since that would map its pages. */
RGUARD__HOT bool rguard__free_slot_intact(const uint8_t *start, size_t size, uint64_t tag)
{
    if (RGUARD__LIKELY(tag != 0)) {
        return rguard__checksum(start, size) == (tag & RGUARD__TAG_SUM);
    }
    return size >= rguard__page ||
           rguard__first_other(start, start + size - RGUARD__GAP, 0) == NULL;
}

/* ---- slabs.c --------------------------------------------------------------------------------- */

/* Takes up to @n free slots of @class_ into @out, and returns their number: 0 without memory. */
uint32_t rguard__slabs_take(uint32_t class_, struct rguard__heap_slot *out, uint32_t n);
/* Gives @n free slots of @class_ back to their slabs. */
void rguard__slabs_give(uint32_t class_, const struct rguard__heap_slot *slots, uint32_t n);
/* Returns the memory of all empty slabs to the system, and returns true if there were any. */
bool rguard__slabs_trim(void);
/* Returns the memory of the slabs that were empty at the last call too. After the first call nothing
 * else does, so that freed blocks outlast the entry that has freed them, however many they are. */
void rguard__slabs_age(void);
/* Verifies the slots that overlap the bytes from @from up to @to, which lie in one slab. Other
 * threads may be using those slots. @caller goes into a report. */
void rguard__slab_verify(const uint8_t *from, const uint8_t *to, uintptr_t caller);
/* Works as rguard__slab_verify(), for slots that the heap has come across by itself. */
void rguard__slab_verify_by_chance(const uint8_t *from, const uint8_t *to, uintptr_t caller);
/* Returns the bytes of all slabs that hold memory. */
size_t rguard__slabs_bytes(void);
/* Takes or releases all locks of slabs.c, around a fork. */
void rguard__slabs_lock_all(bool lock);

#pragma GCC visibility pop

#endif
