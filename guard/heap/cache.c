/* SPDX-License-Identifier: Apache-2.0 */
/* Each thread's cache of free slots, by which malloc() and free() need no lock. Its queues are
 * first in, first out, so the cache is also the quarantine that delays the reuse of a small block.
 *
 * Invariant: a free slot is in one place: its slab, one queue, one list of held slots, or the long quarantine. */
#include "guard/heap/heap.h"

#include <errno.h>

/* A freed slot is reused only after its thread has freed so many bytes more of the same class. That
 * is at least one slot, and at most so many. */
#define DELAY_BYTES (16u << 10)
#define DELAY_SLOTS 64u
/* A queue exchanges about so many bytes with the slabs at a time, and at most so many slots. */
#define BATCH_BYTES (8u << 10)
#define BATCH_SLOTS 32u
/* Each thread may keep free slots of so many bytes, and gets more in steps of that size. All threads
 * together get at most SHARED_BYTES more, but one that applies entries gets all that it needs. */
#define OWN_BYTES    ((size_t)128 << 10)
#define SHARED_BYTES ((size_t)32 << 20)
/* The long quarantine has so many slots of up to so many bytes, and so many larger ones. */
#define LONG_SMALL_SLOTS 8192u
#define LONG_SMALL_BYTES 4096u
#define LONG_LARGE_SLOTS 256u

/* True once this thread's cache was closed. The C library still frees memory after that. */
static RGUARD__PER_THREAD bool thread_is_ending;
static pthread_key_t key;
/* The threads have been granted this many bytes beyond their own. */
static size_t granted;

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
    for (uint32_t i = 1, first = 0; i < RGUARD__CLASSES; i++) {
        struct rguard__queue *q = &c->queues[i];
        q->delay = (uint16_t)slots_in(DELAY_BYTES, i, DELAY_SLOTS);
        q->limit = (uint16_t)(q->delay + 2 * slots_in(BATCH_BYTES, i, BATCH_SLOTS));
        q->mask = (uint16_t)(UINT32_MAX >> __builtin_clz(q->limit - 1u));
        q->first = (uint16_t)first;
        first += q->mask + 1u;
        RGUARD_ASSERT(first <= RGUARD__QUEUED_SLOTS);
    }
    c->allowance = OWN_BYTES;
    c->random = (uintptr_t)c ^ rguard__clock_ns(CLOCK_MONOTONIC);
    rguard__cache = c; /* The next call may allocate. */
    (void)pthread_setspecific(key, c);
    return c;
}

/* Gives the @n oldest slots of a queue back to their slabs. */
static void give_back(struct rguard__cache *c, uint32_t class_, uint32_t n)
{
    const int saved_errno = errno;
    struct rguard__queue *q = &c->queues[class_];
    q->ready = q->ready - q->head < n ? q->head + n : q->ready;
    while (n > 0) {
        const struct rguard__heap_slot *from = rguard__queued(c, q, q->head);
        const uint32_t run = (uint32_t)rguard__min(n, q->mask + 1u - (q->head & q->mask));
        q->head += run;
        n -= run;
        c->bytes -= (size_t)run * rguard__size_classes[class_].size;
        rguard__slabs_give(class_, from, run);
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
    RGUARD_ASSERT(c->bytes == 0);
    __atomic_sub_fetch(&granted, c->allowance - OWN_BYTES, __ATOMIC_RELAXED);
    rguard__control_unmap(c->noted, c->most_noted * sizeof *c->noted);
    rguard__control_unmap(c, sizeof *c);
}

/* Makes the cache fit its allowance, by getting more or else by giving slots back, the largest
 * first. The slots of the class @in_use stay, so that the block that was freed last waits. */
static void keep_within_allowance(struct rguard__cache *c, uint32_t in_use)
{
    if (c->bytes <= c->allowance) {
        return;
    }
    if (c->noted != NULL || RGUARD__LOAD(granted) < SHARED_BYTES) {
        __atomic_add_fetch(&granted, OWN_BYTES, __ATOMIC_RELAXED);
        c->allowance += OWN_BYTES;
        return;
    }
    for (uint32_t i = RGUARD__CLASSES - 1; i > 0 && c->bytes > c->allowance / 4 * 3; i--) {
        give_back(c, i, i != in_use ? c->queues[i].tail - c->queues[i].head : 0);
    }
}

bool rguard__cache_refill(struct rguard__cache *c, uint32_t class_)
{
    const int saved_errno = errno;
    struct rguard__queue *q = &c->queues[class_];
    struct rguard__heap_slot taken[BATCH_SLOTS];
    RGUARD_ASSERT(q->head == q->ready);
    keep_within_allowance(c, class_);
    for (uint32_t n = rguard__slabs_take(class_, taken, batch_of(q)); n > 0;) {
        *rguard__queued(c, q, --q->head) = taken[--n];
        c->bytes += rguard__size_classes[class_].size;
    }
    errno = saved_errno;
    return q->head != q->ready;
}

void rguard__cache_drain(struct rguard__cache *c, uint32_t class_)
{
    const struct rguard__queue *q = &c->queues[class_];
    if (q->tail - q->head == q->limit) {
        RGUARD_ASSERT(q->ready - q->head >= batch_of(q));
        give_back(c, class_, batch_of(q));
    }
    keep_within_allowance(c, class_);
}

/* Puts the slot at @start into the long quarantine, which all threads share, and the oldest one from there into
 * the cache @c. */
static void put_after_long_quarantine(struct rguard__cache *c, uint32_t class_, uint8_t *start)
{
    static uint8_t *small[LONG_SMALL_SLOTS], *large[LONG_LARGE_SLOTS];
    static uint32_t n_small, n_large;
    uint8_t **const place =
        rguard__size_classes[class_].size <= LONG_SMALL_BYTES
            ? &small[__atomic_fetch_add(&n_small, 1, __ATOMIC_RELAXED) % LONG_SMALL_SLOTS]
            : &large[__atomic_fetch_add(&n_large, 1, __ATOMIC_RELAXED) % LONG_LARGE_SLOTS];
    const uint8_t *const oldest = __atomic_exchange_n(place, start, __ATOMIC_ACQ_REL);
    if (oldest != NULL) {
        struct rguard__heap_slot slot;
        class_ = rguard__slot_at(oldest, &slot);
        rguard__cache_put(c, class_, slot);
    }
}

/* All slots are verified before any leaves the list, where a finding is recognised as the apply's
 * own. */
void rguard__cache_release(struct rguard__cache *c)
{
    const size_t n = c->n_held;
    for (size_t i = 0; i < n; i++) {
        const uint8_t *start = c->held[i].start;
        const uint32_t size = rguard__size_classes[c->held_classes[i]].size;
        if (!rguard__free_slot_intact(start, size, *c->held[i].tag) ||
            rguard__word_damage(start - RGUARD__GAP) != 0) {
            rguard__slab_verify(start, start + size, 0);
        }
    }
    c->n_held = c->held_bytes = 0;
    for (size_t i = 0; i < n; i++) {
        rguard__cache_note(c, (struct rguard__heap_slot){.start = c->held[i].start});
        if (RGUARD__UNLIKELY(RGUARD__LOAD(rguard__heap_settings.has_long_quarantine))) {
            put_after_long_quarantine(c, c->held_classes[i], c->held[i].start);
        } else {
            rguard__cache_put(c, c->held_classes[i], c->held[i]);
        }
    }
}
