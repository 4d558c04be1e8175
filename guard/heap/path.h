/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_HEAP_PATH_H
#define RGUARD_GUARD_HEAP_PATH_H

/* The call paths that allocate and free blocks (path.c). Every malloc() and free() runs the inline
 * functions here. */
#include "guard/heap/sample.h"

#pragma GCC visibility push(hidden)

/* A call path is a caller of the heap, and so many of the calls that have led to it. */
#define RGUARD__PATH_CALLS 4u

/* This hash table holds {high bits of a stack's hash: 46, uses for which it is still new: 4, its
 * site: 14}, at or after the place that the highest of those bits name. */
#define RGUARD__PATH_BITS 14u
#define RGUARD__PATH_KEY  (UINT64_MAX << (RGUARD__SITE_BITS + 4))
extern uint64_t rguard__paths[1u << RGUARD__PATH_BITS];

/* Returns the hash of a stack that has the @hash, and then one more @frame. */
RGUARD__HOT uint64_t rguard__path_fold(uint64_t hash, uint64_t frame)
{
    return (hash ^ frame) * UINT64_C(0x9e3779b97f4a7c15);
}

/* Returns the hash of the call path of @caller, which has the frame @f. @c may be NULL. */
RGUARD__HOT uint64_t rguard__path_hash(const struct rguard__cache *c, struct rguard__frame f,
                                       uintptr_t caller)
{
    const uintptr_t limit = c != NULL ? rguard__stack_limit(f.sp, &c->stack) : f.sp;
    uint64_t hash = rguard__path_fold(0, caller);
#pragma GCC unroll 4
    for (unsigned i = 0; i < RGUARD__PATH_CALLS; i++) {
        if (RGUARD__UNLIKELY(!rguard__frame_up(&f, limit))) {
            break;
        }
        hash = rguard__path_fold(hash, f.pc);
    }
    return hash;
}

/* Works as rguard__path_site(), for a path that is new or does not lie at its first place. */
uint32_t rguard__path_add(uint64_t hash, struct rguard__frame f, uintptr_t caller);

/* Returns the site of the call path with the @hash, or else that of its @caller alone, which has the
 * frame @f. It may allocate, so call it before anything in the heap is changed. */
RGUARD__HOT uint32_t rguard__path_site(uint64_t hash, struct rguard__frame f, uintptr_t caller)
{
    const uint64_t site =
        RGUARD__LOAD(rguard__paths[hash >> (64 - RGUARD__PATH_BITS)]) ^ (hash & RGUARD__PATH_KEY);
    return RGUARD__LIKELY(site < 1u << RGUARD__SITE_BITS) ? (uint32_t)site
                                                          : rguard__path_add(hash, f, caller);
}

#pragma GCC visibility pop

#endif
