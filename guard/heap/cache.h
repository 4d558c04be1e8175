/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_HEAP_CACHE_H
#define RGUARD_GUARD_HEAP_CACHE_H

/* Each thread's free slots, and what it knows of the running apply (cache.c). */
#include "guard/heap/slabs.h"

#pragma GCC visibility push(hidden)

/* The queues of all classes together have room for this many slots. */
#define RGUARD__QUEUED_SLOTS 4352u
/* An apply holds at most so many of the slots that it has freed, with so many bytes together. */
#define RGUARD__HELD_SLOTS 1024u
#define RGUARD__HELD_BYTES ((size_t)4 << 20)

/* A thread keeps its free slots of one class in a first-in, first-out queue:
 *
 *     head <-- may be reused --> ready <-- the last `delay` that were freed --> tail
 *
 * The three positions only count up, and are taken modulo the size of the queue's ring. */
struct rguard__queue
{
    uint32_t head, ready, tail;
    /* The queue holds fewer than `limit` slots. */
    uint16_t delay, limit;
    /* The ring has mask + 1 places, which begin at `first` among the cache's slots. */
    uint16_t mask, first;
};

/* A thread's own stack reaches from `low` up to `top`. Both are 0 while it is not known. */
struct rguard__stack_bounds
{
    uintptr_t low, top;
    bool has_asked;
};

/* A thread predicts the call path of a malloc() or free() from a set-associative table (path.h). */
#define RGUARD__PREDICTION_BITS 9u
#define RGUARD__PREDICTION_WAYS 2u
struct rguard__prediction
{
    /* The caller had this stack pointer, and the path's return addresses ended so many words above it. */
    uintptr_t sp;
    uint16_t ends[RGUARD__PATH_CALLS];
    /* This is the hash of the call, with those addresses. */
    uint64_t check;
    uint32_t site;
    /* The calling context of a new block was this rare (sample.h). It stays at least so until a renewal. */
    uint8_t rarity;
};

struct rguard__cache
{
    /* True between rguard__heap.begin() and end(). */
    bool applying;
    /* This is the site of the thread's last malloc() or free(). */
    uint32_t last_site;
    uint64_t random;
    struct rguard__stack_bounds stack;
    /* The slots in the queues have this many bytes, and may have up to `allowance`. */
    size_t bytes, allowance;
    /* The running apply has allocated or resized n_noted blocks. `noted` lists the first of them,
     * and has room for most_noted. Those without a tag there are resized blocks, and blocks that
     * the apply has freed but does not hold. */
    struct rguard__heap_slot *noted;
    size_t n_noted, most_noted;
    /* The running apply has freed the slots in `held`, which wait there for their check. */
    size_t n_held, held_bytes;
    struct rguard__queue queues[RGUARD__CLASSES];
    alignas(64) struct rguard__prediction
        predictions[1u << RGUARD__PREDICTION_BITS][RGUARD__PREDICTION_WAYS];
    struct rguard__heap_slot slots[RGUARD__QUEUED_SLOTS];
    struct rguard__heap_slot held[RGUARD__HELD_SLOTS];
    uint8_t held_classes[RGUARD__HELD_SLOTS];
};

/* This is the calling thread's cache. It is NULL before its first use, and while the thread
 * ends. */
extern RGUARD__PER_THREAD struct rguard__cache *rguard__cache;

/* Prepares what all caches share. */
void rguard__caches_init(void);
/* Returns the calling thread's cache, which it creates if need be, or NULL if it cannot have
 * one. */
struct rguard__cache *rguard__cache_open(void);
/* Fetches slots for a queue that has none ready. Returns false without memory. */
bool rguard__cache_refill(struct rguard__cache *c, uint32_t class_);
/* Gives slots back to their slabs, because the queue of @class_ or the whole cache is full. */
void rguard__cache_drain(struct rguard__cache *c, uint32_t class_);
/* Checks that nothing was written to the blocks that this thread has freed while it applied the
 * present entry, and lets them be reused after the usual delay. */
void rguard__cache_release(struct rguard__cache *c);

/* Returns the place in the queue @q of @c that has the @position. */
RGUARD__HOT struct rguard__heap_slot *rguard__queued(struct rguard__cache *c,
                                                     const struct rguard__queue *q,
                                                     uint32_t position)
{
    return &c->slots[q->first + (position & q->mask)];
}

/* Appends a freed slot to its queue. */
RGUARD__HOT void rguard__cache_put(struct rguard__cache *c, uint32_t class_,
                                   struct rguard__heap_slot slot)
{
    struct rguard__queue *q = &c->queues[class_];
    *rguard__queued(c, q, q->tail++) = slot;
    c->bytes += rguard__size_classes[class_].size;
    q->ready += q->tail - q->ready > q->delay || RGUARD__HEAP_OFF(delay);
    if (RGUARD__UNLIKELY(q->tail - q->head == q->limit || c->bytes > c->allowance)) {
        rguard__cache_drain(c, class_);
    }
}

/* Holds a slot that the running apply has freed, until rguard__cache_release(). If too many are
 * held, the earlier ones go first, so that the newest always stays. */
RGUARD__HOT void rguard__cache_hold(struct rguard__cache *c, uint32_t class_,
                                    struct rguard__heap_slot slot)
{
    if (RGUARD__UNLIKELY(c->n_held == RGUARD__HELD_SLOTS || c->held_bytes >= RGUARD__HELD_BYTES)) {
        rguard__cache_release(c);
    }
    c->held_classes[c->n_held] = (uint8_t)class_;
    c->held[c->n_held++] = slot;
    c->held_bytes += rguard__size_classes[class_].size;
}

/* Enlarges the full list of noted blocks. Returns false if it cannot, or has failed to before. */
bool rguard__cache_note_more(struct rguard__cache *c);

/* Notes that the block in @slot was allocated or resized, if an apply is running. @c may be
 * NULL. */
RGUARD__HOT void rguard__cache_note(struct rguard__cache *c, struct rguard__heap_slot slot)
{
    if (c != NULL && c->applying) {
        if (RGUARD__LIKELY(c->n_noted < c->most_noted) || rguard__cache_note_more(c)) {
            c->noted[c->n_noted] = slot;
        }
        c->n_noted++;
    }
}

#pragma GCC visibility pop

#endif
