/* SPDX-License-Identifier: Apache-2.0 */
/* Each thread's cache of free slots, by which malloc() and free() need no lock. Its queues are
 * first in, first out, so the cache is also the quarantine that delays the reuse of a small block.
 *
 * Invariant: a free slot is in one place: its slab, one queue, or one list of held slots. */
#include "guard/heap/heap.h"

#include <errno.h>
#include <sys/mman.h>

/* A freed slot is reused only after its thread has freed so many bytes more of the same class. That
 * is at least one slot, and at most half a queue. */
#define DELAY_BYTES (16u << 10)
/* A queue exchanges about so many bytes with the slabs at a time, and at most so many slots. */
#define BATCH_BYTES (8u << 10)
#define BATCH_SLOTS (RGUARD__QUEUE_SLOTS / 4)
/* On average, one small block in so many gets a guard page. */
#define SAMPLE_EVERY 8192u

RGUARD__PER_THREAD struct rguard__cache *rguard__cache;
/* True once this thread's cache was closed. The C library still frees memory after that. */
static RGUARD__PER_THREAD bool thread_is_ending;
static pthread_key_t key;

static void close_cache(void *cache);

void rguard__caches_init(void)
{
    (void)pthread_key_create(&key, close_cache);
}

static uint32_t slots_in(uint32_t bytes, uint32_t class_, uint32_t most)
{
    const uint32_t n = bytes / rguard__size_classes[class_].size;
    return n < 1 ? 1 : n > most ? most : n;
}

static uint32_t batch_of(const struct rguard__queue *q)
{
    return (uint32_t)(q->limit - q->delay) / 2;
}

struct rguard__cache *rguard__cache_open(void)
{
    if (rguard__cache != NULL || thread_is_ending) {
        return rguard__cache;
    }
    struct rguard__cache *c = rguard__control_map(sizeof *c);
    if (c == NULL) {
        return NULL;
    }
    for (uint32_t i = 1; i < RGUARD__CLASSES; i++) {
        struct rguard__queue *q = &c->queues[i];
        q->delay = (uint16_t)slots_in(DELAY_BYTES, i, RGUARD__QUEUE_SLOTS / 2);
        q->limit = (uint16_t)(q->delay + 2 * slots_in(BATCH_BYTES, i, BATCH_SLOTS));
    }
    c->random = (uintptr_t)c ^ rguard__clock_ns(CLOCK_MONOTONIC);
    rguard__cache_draw_sample(c);
    rguard__cache = c; /* The next call may allocate. */
    (void)pthread_setspecific(key, c);
    return c;
}

/* Gives the @n oldest slots of a queue back to their slabs. */
static void give_back(struct rguard__cache *c, uint32_t class_, uint32_t n)
{
    const int saved_errno = errno;
    struct rguard__queue *q = &c->queues[class_];
    while (n > 0) {
        const uint32_t at = q->head % RGUARD__QUEUE_SLOTS;
        const uint32_t run = (uint32_t)rguard__min(n, RGUARD__QUEUE_SLOTS - at);
        q->head += run;
        n -= run;
        rguard__slabs_give(class_, &c->slots[class_][at], run);
    }
    errno = saved_errno;
}

static void close_cache(void *cache)
{
    struct rguard__cache *c = cache;
    rguard__cache_release(c);
    rguard__cache = NULL;
    thread_is_ending = true;
    for (uint32_t i = 1; i < RGUARD__CLASSES; i++) {
        give_back(c, i, c->queues[i].tail - c->queues[i].head);
    }
    rguard__control_unmap(c->noted, c->most_noted * sizeof *c->noted);
    rguard__control_unmap(c, sizeof *c);
}

/* The distances are random, so that a loop's allocations all get their turn. */
void rguard__cache_draw_sample(struct rguard__cache *c)
{
    c->random = c->random * UINT64_C(6364136223846793005) + 1;
    c->countdown =
        rguard__heap_settings.thorough ? 1 : 1 + (uint32_t)(c->random >> 33) % (2 * SAMPLE_EVERY);
}

bool rguard__cache_refill(struct rguard__cache *c, uint32_t class_)
{
    const int saved_errno = errno;
    struct rguard__queue *q = &c->queues[class_];
    struct rguard__heap_slot taken[BATCH_SLOTS];
    RGUARD_ASSERT(q->head == q->ready);
    for (uint32_t n = rguard__slabs_take(class_, taken, batch_of(q)); n > 0;) {
        c->slots[class_][--q->head % RGUARD__QUEUE_SLOTS] = taken[--n];
    }
    errno = saved_errno;
    return q->head != q->ready;
}

void rguard__cache_drain(struct rguard__cache *c, uint32_t class_)
{
    const struct rguard__queue *q = &c->queues[class_];
    RGUARD_ASSERT(q->ready - q->head >= batch_of(q));
    give_back(c, class_, batch_of(q));
}

void rguard__cache_release(struct rguard__cache *c)
{
    const size_t n = c->n_held;
    c->n_held = c->held_bytes = 0;
    for (const struct rguard__heap_slot *slot = c->held; slot < c->held + n; slot++) {
        const uint32_t class_ = c->held_classes[slot - c->held];
        const uint32_t size = rguard__size_classes[class_].size;
        if (!rguard__slot_is_blank(slot->start, size) ||
            rguard__word_damage(slot->start - RGUARD__GAP) != 0) {
            rguard__slab_verify(slot->start, slot->start + size, 0);
        }
        rguard__cache_note(c, (struct rguard__heap_slot){.start = slot->start});
        rguard__cache_put(c, class_, *slot);
    }
}
