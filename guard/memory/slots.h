/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SLOTS_INTERNAL_H
#define RGUARD_SLOTS_INTERNAL_H

/* Between slots.c (which slot, which kind), slots_packed.c and slots_guarded.c. */
#include "guard/guard_internal.h"

#define RGUARD__MIX      0x9e3779b97f4a7c15u
#define RGUARD__MIX_LINK 0xc2b2ae3d27d4eb4fu

static inline size_t rguard__min(size_t a, size_t b)
{
    return a < b ? a : b;
}

static inline uint8_t *rguard__page_at(const rguard_arena *a, size_t page)
{
    return a->body + (page << rguard__page_shift);
}

static inline uint8_t rguard__pattern(void)
{
    return (uint8_t)(rguard__secret() >> 56 | 1);
}

/* One allocation in @every, by a hash of its number and the secret: not in step with any pattern of
 * the program's, different on every replica, and the same again after an abort. */
static inline bool rguard__one_in(const rguard_arena *a, uint32_t every)
{
    uint64_t h = (a->allocs ^ rguard__secret()) * RGUARD__MIX;
    h = (h ^ (h >> 29)) * RGUARD__MIX_LINK;
    return ((h >> 32) * every) >> 32 == 0;
}

/* Takes @n unused pages and makes them a span; its first page, or -1. */
int64_t rguard__span_take(rguard_arena *a, size_t n, unsigned class_);

bool rguard__packed_find(const rguard_arena *a, uint32_t first, size_t offset,
                         struct rguard__slot *s);
int rguard__packed_take(rguard_arena *a, size_t len, void **obj);
void rguard__packed_state(rguard_arena *a, const struct rguard__slot *s, uint8_t state);
void rguard__packed_release(rguard_arena *a, const struct rguard__slot *s);

bool rguard__guarded_find(const rguard_arena *a, uint32_t first, struct rguard__slot *s);
bool rguard__guarded_intact(const rguard_arena *a, const struct rguard__slot *s, bool full);
/* @guard: with a guard page, if one can be had; a free slot that has one keeps it. */
int rguard__guarded_take(rguard_arena *a, size_t len, bool guard, void **obj);
bool rguard__guarded_ready(const rguard_arena *a, size_t len); /* a free slot waits */
/* False: the slot stays as it is, out of reach. */
bool rguard__guarded_state(rguard_arena *a, const struct rguard__slot *s, uint8_t state);

uint8_t *rguard__guarded_quick_take(rguard_arena *a, size_t len);
size_t rguard__guarded_quick_release(rguard_arena *a, uint8_t *obj);

/* ---- slot_guards.c --------------------------------------------------------------------------- */

#define RGUARD__BEHIND 128u /* bytes of pattern where there is no guard */

/* Is the next object, of @len bytes, one that gets a guard? */
bool rguard__slot_guard_due(const rguard_arena *a, size_t len);
/* Gives the slot whose span begins at page @first a guard, or a pattern; true: it has a guard now. */
bool rguard__slot_guard_give(rguard_arena *a, uint32_t first);
/* The quarantine keeps guards that new objects want. */
bool rguard__slot_guards_scarce(const rguard_arena *a);

/* Back to the free list; @hold: through the quarantine, where the arena has one. */
void rguard__guarded_release(rguard_arena *a, const struct rguard__slot *s, bool hold);

#endif
