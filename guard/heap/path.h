/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_HEAP_PATH_H
#define RGUARD_GUARD_HEAP_PATH_H

/* The call paths that allocate and free blocks (path.c). Every malloc() and free() runs the inline
 * functions here. */
#include "guard/heap/sample.h"

#pragma GCC visibility push(hidden)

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

struct rguard__path
{
    uint64_t hash;
    /* Its return addresses end so many words above the caller's stack pointer. A path that is cut short repeats
     * the last number, which is 0 if it has only the caller. */
    uint16_t ends[RGUARD__PATH_CALLS];
};

/* Returns the call path of @caller, which has the frame @f. @c may be NULL. */
RGUARD__HOT struct rguard__path rguard__path_walk(const struct rguard__cache *c,
                                                  struct rguard__frame f, uintptr_t caller)
{
    const uintptr_t limit = c != NULL ? rguard__stack_limit(f.sp, &c->stack) : f.sp;
    const uintptr_t *const bottom = (const uintptr_t *)f.sp;
    struct rguard__path path = {.hash = rguard__path_fold(0, caller)};
    uint16_t end = 0;
#pragma GCC unroll 4
    for (unsigned i = 0; i < RGUARD__PATH_CALLS; i++) {
        const uintptr_t *const saved = rguard__frame_up(&f, limit);
        if (RGUARD__LIKELY(saved != NULL)) {
            end = (uint16_t)(saved + 1 - bottom);
            path.hash = rguard__path_fold(path.hash, f.pc);
        }
        path.ends[i] = end;
    }
    return path;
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

/* ---- predicting a path ----------------------------------------------------------------------- */

/* A walk is a chain of loads from large tables, which mostly miss the processor's first cache. So a thread predicts
 * a path from its last site and the depth of its stack, and only verifies the return addresses. If one is
 * right, the next frame has the layout that it had before, and so the next address lies where it lay. After alloca()
 * that may be an old word, so a prediction is as much a hint as the table of layouts (unwind.c).
 *
 * Invariant: the check reads only words that a walk from the same stack pointer has read before.
 *
 * This is a call of malloc() or free(). A prediction holds only for the `key` with which it was made. */
struct rguard__heap_call
{
    struct rguard__frame frame;
    uintptr_t caller;
    uint32_t key;
};

/* Returns the set of predictions for the @call, the newest first. */
RGUARD__HOT struct rguard__prediction *rguard__predictions(struct rguard__cache *c,
                                                           struct rguard__heap_call call)
{
    const uint32_t mixed =
        (uint32_t)(call.frame.sp / 16 + call.caller) + (call.key << 20) + c->last_site * 4099u;
    return c->predictions[mixed * 0x9e3779b1u >> (32 - RGUARD__PREDICTION_BITS)];
}

/* Returns the check that @p has if it is right for the @call. */
RGUARD__HOT uint64_t rguard__prediction_check(const struct rguard__prediction *p,
                                              struct rguard__heap_call call)
{
    const uintptr_t *const words = (const uintptr_t *)call.frame.sp - 1;
    uint64_t hash = rguard__path_fold(0, call.caller) + call.key;
#pragma GCC unroll 4
    for (unsigned i = 0; i < RGUARD__PATH_CALLS; i++) {
        hash = rguard__path_fold(hash, rguard__without_signature(words[p->ends[i]]));
    }
    return hash;
}

/* Returns the prediction that is right for the @call, or NULL. */
RGUARD__HOT const struct rguard__prediction *rguard__path_predicted(struct rguard__cache *c,
                                                                    struct rguard__heap_call call)
{
    const struct rguard__prediction *const set = rguard__predictions(c, call);
#pragma GCC unroll 2
    for (const struct rguard__prediction *p = set; p < set + RGUARD__PREDICTION_WAYS; p++) {
        if (RGUARD__LIKELY(p->sp == call.frame.sp) &&
            RGUARD__LIKELY(p->check == rguard__prediction_check(p, call))) {
            return p;
        }
    }
    return NULL;
}

/* Predicts from now on that the @call with its @path follows the last site, unless that path is still new. */
void rguard__path_predict(struct rguard__cache *c, struct rguard__heap_call call,
                          struct rguard__path path, uint8_t rarity);

#pragma GCC visibility pop

#endif
