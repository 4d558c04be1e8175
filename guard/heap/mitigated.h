/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_HEAP_MITIGATED_H
#define RGUARD_GUARD_HEAP_MITIGATED_H

/* What is recorded of a block with a mitigation. To the rest of the heap such a block is an ordinary one that
 * includes its padding, and that stays live while it is held. So the block copies, the guard pages and the sweep
 * treat it like any other.
 *
 * A block's padding is recorded in spare bits of its caller, which its site or its span keeps
 * anyway. Whether it is held, and whether it has been counted, is in its tag.
 *
 * Invariant: those two marks change only under rguard__mitigations_lock, and a block is marked as counted
 * before it is freed or resized. So whoever holds the lock may read an uncounted block. */
#include "guard/heap/grow.h"
#include "guard/heap/slabs.h"
#include "guard/heap/trap.h"

/* This describes a live block, with its padding. */
struct rguard__heap_block
{
    uint8_t *start;
    /* The block has `len` bytes, and its slot or span could hold `capacity`. */
    size_t len, capacity;
    uintptr_t caller;
    uint16_t flags;
    uint64_t *tag;
    /* This is the block's span, or NULL if it lies in a slab. */
    struct rguard__span *span;
};

/* Finds the live block that contains @p. Returns false if there is none, or it has no mitigation. Holding needs
 * no preparation, so a block has that mitigation even if it is older than the rule. */
static inline bool rguard__mitigated_at(const void *p, struct rguard__heap_block *b)
{
    struct rguard__heap_slot slot = {NULL, NULL};
    struct rguard__span *s =
        rguard__region_has(&rguard__guarded_region, p) ? rguard__span_at(p) : NULL;
    const uint32_t class_ =
        rguard__region_has(&rguard__slab_region, p) ? rguard__slot_at(p, &slot) : 0;
    *b = (struct rguard__heap_block){.tag = s != NULL ? &s->tag : slot.tag, .span = s};
    const uint64_t tag = s != NULL || class_ != 0 ? RGUARD__LOAD(*b->tag) : 0;
    if ((tag & RGUARD__TAG_LIVE) == 0) {
        return false;
    }
    b->start = s != NULL ? s->start : slot.start;
    b->len = s != NULL ? s->len : rguard__tag_len(tag, class_);
    b->capacity =
        s != NULL ? rguard__guarded_capacity(s) : rguard__size_classes[class_].size - RGUARD__GAP;
    b->caller = s != NULL ? s->allocated[0] : rguard__tag_caller(tag, RGUARD__TAG_SITE_SHIFT);
    const unsigned ruled = RGUARD__LOAD(rguard__heap_rules.all) |
                           rguard__rules_own(&rguard__heap_rules, b->caller & RGUARD__ADDRESS);
    b->flags =
        (uint16_t)(rguard__flags_of(b->caller) | (ruled & (RGUARD__HOLD | RGUARD__IGNORE_FREE)) |
                   ((tag & RGUARD__TAG_FREED) != 0 ? RGUARD__HOLD | RGUARD__IS_HELD : 0) |
                   ((tag & RGUARD__TAG_COUNTED) != 0 ? RGUARD__IS_COUNTED : 0));
    return (b->flags & RGUARD__MITIGATION_FLAGS) != 0;
}

/* Finds the live block for which the program was given the pointer @p, and returns false if there is none. Its
 * rule may have ended meanwhile, so it need not have a mitigation. */
static inline bool rguard__mitigated_given(const void *p, struct rguard__heap_block *b)
{
    (void)rguard__mitigated_at(p, b);
    return b->start != NULL && p == b->start + rguard__padding_before(b->flags);
}

/* Returns the length of @b without its padding. */
static inline size_t rguard__given_len(const struct rguard__heap_block *b)
{
    return b->len - rguard__padding(b->flags);
}

static inline bool rguard__has_trap(const struct rguard__heap_block *b)
{
    return b->span != NULL && RGUARD__LOAD(b->span->trap) != RGUARD__TRAP_NONE;
}

/* Sets the marks RGUARD__IS_HELD and RGUARD__IS_COUNTED of @b as in @marks. */
static inline void rguard__mitigated_mark(struct rguard__heap_block *b, unsigned marks)
{
    b->flags = (uint16_t)((b->flags & RGUARD__MITIGATION_FLAGS) | marks);
    RGUARD__STORE(*b->tag, (*b->tag & ~(RGUARD__TAG_FREED | RGUARD__TAG_COUNTED)) |
                               ((marks & RGUARD__IS_HELD) != 0 ? RGUARD__TAG_FREED : 0) |
                               ((marks & RGUARD__IS_COUNTED) != 0 ? RGUARD__TAG_COUNTED : 0));
}

#endif
