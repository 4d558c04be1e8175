/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_PADDING_H
#define RGUARD_GUARD_PADDING_H

/* What a mitigation does to a block, in an arena and in the guarded heap alike. The allocator
 * enlarges the block, and hands out a pointer into it:
 *
 *     [canary][padding before][the engine's bytes][padding behind][canary or guard page]
 *             <------------ all zeros when it is allocated ------>
 *
 * The detectors see one larger block, so an access that passes the padding is still caught. A block
 * that is held stays live for them after its free, with its contents, and is really freed later.
 *
 * Invariant: a block's padding is fixed when it is allocated, and is described by its flags. */
#include "guard/violation/diagnosis.h"

#include <stddef.h>
#include <stdint.h>

/* These are the flags of a block. Those of a block without a mitigation are 0.
 *
 * Their low byte, the coarse flags, is all that arenas know, and all that a table from before 0.6 has. It gives each side
 * a level of padding: none, 64 bytes, 2 KiB or 64 KiB. The high byte says how often that is halved.
 * So whoever ignores it pads more than is needed, and never less. */
enum {
    /* These two say how much padding lies behind a block and before it. */
    RGUARD__PAD_BEHIND = 0x0703,
    RGUARD__PAD_BEFORE = 0x380c,
    RGUARD__PADDED = RGUARD__PAD_BEHIND | RGUARD__PAD_BEFORE,
    /* The block is held back when it is freed. */
    RGUARD__HOLD = 0x10,
    /* A second free of the block is ignored while it is held. */
    RGUARD__IGNORE_FREE = 0x20,
    /* The block has room to grow in place. Only the heap knows this (heap/room.h). */
    RGUARD__ROOM = 0x4000,
    /* A mitigation consists of the flags above, of which these are the coarse ones. */
    RGUARD__MITIGATION_FLAGS = 0x7f3f,
    RGUARD__COARSE_FLAGS = 0x3f,
    /* The block has been freed, and is being held. */
    RGUARD__IS_HELD = 0x40,
    /* A write to the block's padding has been counted. */
    RGUARD__IS_COUNTED = 0x80
};
#define RGUARD__PAD_BEFORE_SHIFT 2u
/* Padding comes in steps, each of which has twice the bytes of the last. */
#define RGUARD__LAST_STEP 11u

/* An arena, and the heap, hold the last so many freed blocks, with at most so many bytes. */
#define RGUARD__HOLD_BLOCKS 8192u
#define RGUARD__HOLD_BYTES  ((size_t)64 << 20)
/* A write to a held block is looked for in its first so many bytes. */
#define RGUARD__HOLD_WATCHED ((size_t)4096)

/* Returns the padding of a @step: none, 64 bytes, 128 bytes, and so on up to 64 KiB. */
static inline size_t rguard__padding_bytes(unsigned step)
{
    return step == 0 ? 0 : (size_t)32 << step;
}

/* Returns the step of a @level of padding that is halved so many times. */
static inline unsigned rguard__step_of(unsigned level, unsigned halvings)
{
    return level < 2 ? level : 5 * level - 4 - (halvings < 4 ? halvings : 4);
}

/* These two return the step of the padding behind a block with @flags, and before it. */
static inline unsigned rguard__step_behind(unsigned flags)
{
    return rguard__step_of(flags & 3, flags >> 8 & 7);
}
static inline unsigned rguard__step_before(unsigned flags)
{
    return rguard__step_of(flags >> RGUARD__PAD_BEFORE_SHIFT & 3, flags >> 11 & 7);
}

/* Returns the least level of padding that has the @step. */
static inline unsigned rguard__level_for(unsigned step)
{
    return step == 0 ? 0 : (step + 8) / 5;
}

/* Returns how often that level is halved to give the @step. */
static inline unsigned rguard__halvings_for(unsigned step)
{
    return rguard__step_of(rguard__level_for(step), 0) - step;
}

/* Returns a mitigation's @flags with other sizes of padding: @behind for the end of a block, and @before
 * for its start. Each is given as a step, which is a place in the series of sizes. */
static inline uint16_t rguard__with_steps(unsigned flags, unsigned behind, unsigned before)
{
    return (uint16_t)((flags & ~(unsigned)RGUARD__PADDED) | rguard__level_for(behind) |
                      rguard__level_for(before) << RGUARD__PAD_BEFORE_SHIFT |
                      rguard__halvings_for(behind) << 8 | rguard__halvings_for(before) << 11);
}

/* These three return the bytes of padding of a block with @flags: behind, before, and in all. */
static inline size_t rguard__padding_behind(unsigned flags)
{
    return rguard__padding_bytes(rguard__step_behind(flags));
}
static inline size_t rguard__padding_before(unsigned flags)
{
    return rguard__padding_bytes(rguard__step_before(flags));
}
static inline size_t rguard__padding(unsigned flags)
{
    return rguard__padding_before(flags) + rguard__padding_behind(flags);
}

/* Returns the least mitigation that does all that @a and @b do. */
static inline uint16_t rguard__flags_join(unsigned a, unsigned b)
{
    const unsigned behind = rguard__step_behind(a) > rguard__step_behind(b) ? a : b;
    const unsigned before = rguard__step_before(a) > rguard__step_before(b) ? a : b;
    return (uint16_t)((behind & RGUARD__PAD_BEHIND) | (before & RGUARD__PAD_BEFORE) |
                      ((a | b) & (RGUARD__HOLD | RGUARD__IGNORE_FREE | RGUARD__ROOM)));
}

/* Returns the step of the padding that the overrun or underrun @d has passed. */
static inline unsigned rguard__step_passed(const struct rguard__diagnosis *d)
{
    const unsigned shift = d->error == RGUARD__UNDERRUN ? RGUARD__PAD_BEFORE_SHIFT : 0;
    return rguard__step_of((unsigned)d->flags >> shift & 3, d->halvings);
}

/* Returns the least bytes of padding that would have held the overrun or underrun @d, as far as it was
 * measured. That is a power of two, and may be more than any step has. */
static inline uint64_t rguard__padding_needed(const struct rguard__diagnosis *d)
{
    const uint64_t had = rguard__padding_bytes(rguard__step_passed(d));
    uint64_t bytes = rguard__padding_bytes(rguard__step_passed(d) + 1);
    while (bytes - had < d->distance && bytes <= UINT64_MAX / 2) {
        bytes *= 2;
    }
    return bytes;
}

/* An allocator knows the mitigations of at most this many allocation sites. */
#define RGUARD__RULES 32u

/* The rules are an allocator's copy of the mitigations, by address. One thread at a time may add to
 * them, while others read. */
struct rguard__rules
{
    uint32_t n;
    /* These flags are for the blocks of every site. */
    uint16_t all;
    uint16_t flags[RGUARD__RULES];
    /* Each site is the return address of a call that allocates. */
    uintptr_t sites[RGUARD__RULES];
};

/* Returns the position of the mitigation for the allocation @site, or RGUARD__RULES if none. */
static inline uint32_t rguard__rule_of(const struct rguard__rules *r, uintptr_t site)
{
    for (uint32_t i = __atomic_load_n(&r->n, __ATOMIC_ACQUIRE); i-- > 0;) {
        if (r->sites[i] == site) {
            return i;
        }
    }
    return RGUARD__RULES;
}

/* Returns the flags of the rule for @site itself, without those for every site. */
static inline uint16_t rguard__rules_own(const struct rguard__rules *r, uintptr_t site)
{
    const uint32_t i = rguard__rule_of(r, site);
    return i < RGUARD__RULES ? __atomic_load_n(&r->flags[i], __ATOMIC_RELAXED) : 0;
}

/* Returns the flags for a block that is allocated at @site. */
static inline uint16_t rguard__rules_find(const struct rguard__rules *r, uintptr_t site)
{
    return rguard__flags_join(__atomic_load_n(&r->all, __ATOMIC_RELAXED),
                              rguard__rules_own(r, site));
}

/* Adds @flags to those of @site. They go to every site if @site is 0, or if @r is full. */
static inline void rguard__rules_add(struct rguard__rules *r, uintptr_t site, uint16_t flags)
{
    uint32_t i = 0;
    while (i < r->n && r->sites[i] != site) {
        i++;
    }
    if (site != 0 && i == r->n && i < RGUARD__RULES) {
        r->sites[i] = site;
        r->flags[i] = flags;
        __atomic_store_n(&r->n, i + 1, __ATOMIC_RELEASE);
        return;
    }
    uint16_t *to = site != 0 && i < r->n ? &r->flags[i] : &r->all;
    __atomic_store_n(to, rguard__flags_join(*to, flags), __ATOMIC_RELAXED);
}

/* Removes all rules. */
static inline void rguard__rules_clear(struct rguard__rules *r)
{
    __atomic_store_n(&r->n, 0, __ATOMIC_RELEASE);
    __atomic_store_n(&r->all, 0, __ATOMIC_RELAXED);
}

#endif
