/* SPDX-License-Identifier: Apache-2.0 */
/* The slabs, from which all threads take slots in batches. A slab serves one size class until its
 * last slot has come back. Then any class may have it, or its memory returns to the system:
 *
 *     new --> in use, by one class --> empty, with the pattern --> released, without memory
 *                     ^                         |                           |
 *                     +-------------------------+---------------------------+
 *
 * Invariant: a slab changes its class only under the lock of the pool, and nothing is in it then.
 * That lock is taken after the lock of a class, never before. */
#include "guard/heap/heap.h"

#include <sys/mman.h>

/* The pool keeps this many empty slabs with their memory, and one more for every so many in use. */
#define KEPT_EMPTY 16u
#define KEPT_SHARE 8u
/* A byte that looks damaged is read this many times more, together with its slot's tag. */
#define CONFIRMATIONS 16

/* A class lists those of its slabs that have a slot to give. */
static struct size_class
{
    _Alignas(64) pthread_mutex_t lock;
    struct rguard__slab *first, *last;
} classes[RGUARD__CLASSES];

static struct
{
    pthread_mutex_t lock;
    struct rguard__slab *empty, *released;
    size_t n_in_use, n_empty;
} pool;

static struct rguard__slab *open_slab(uint32_t class_);
static void close_slab(struct rguard__slab *s);
static bool release_slabs(size_t keep);

static size_t number_of(const struct rguard__slab *s)
{
    return (size_t)(s - rguard__slab(0));
}

static uint8_t *memory_of(const struct rguard__slab *s)
{
    return rguard__slab_region.base + number_of(s) * RGUARD__UNIT;
}

static bool has_a_slot(const struct rguard__slab *s, uint32_t class_)
{
    return s->n_free > 0 || s->n_used < rguard__size_classes[class_].n_slots;
}

static void append(struct size_class *list, struct rguard__slab *s)
{
    s->prev = list->last;
    s->next = NULL;
    *(s->prev != NULL ? &s->prev->next : &list->first) = s;
    list->last = s;
}

static void detach(struct size_class *list, const struct rguard__slab *s)
{
    *(s->prev != NULL ? &s->prev->next : &list->first) = s->next;
    *(s->next != NULL ? &s->next->prev : &list->last) = s->prev;
}

/* ---- taking and giving slots ----------------------------------------------------------------- */

/* Takes up to @n slots of @s, lowest first. New ones get the pattern only now, so that a slab takes
 * no more memory than its class has needed. */
static uint32_t take_from(struct rguard__slab *s, uint32_t class_, struct rguard__heap_slot *out,
                          uint32_t n)
{
    const struct rguard__size_class *c = &rguard__size_classes[class_];
    uint8_t *const slots = memory_of(s) + c->first;
    uint32_t taken = 0;
    for (; taken < n && s->n_free > 0; s->n_free--) {
        while (s->free[s->first_free] == 0) {
            s->first_free++;
        }
        uint64_t *bits = &s->free[s->first_free];
        const size_t i = (size_t)s->first_free * 64 + (size_t)__builtin_ctzll(*bits);
        *bits &= *bits - 1;
        out[taken++] = (struct rguard__heap_slot){slots + i * c->size, &s->tags[i]};
    }
    for (; taken < n && s->n_used < c->n_slots; s->n_used++) {
        const size_t i = s->n_used;
        out[taken++] = (struct rguard__heap_slot){slots + i * c->size, &s->tags[i]};
    }
    const uint32_t end = c->first + s->n_used * c->size;
    if (end > s->filled) {
        rguard__pattern_fill(memory_of(s) + s->filled, memory_of(s) + end);
        RGUARD__STORE(s->filled, end);
    }
    return taken;
}

uint32_t rguard__slabs_take(uint32_t class_, struct rguard__heap_slot *out, uint32_t n)
{
    struct size_class *list = &classes[class_];
    uint32_t taken = 0;
    rguard__heap_lock(&list->lock);
    struct rguard__slab *fresh = list->first == NULL ? open_slab(class_) : NULL;
    if (fresh != NULL) {
        append(list, fresh);
    }
    while (taken < n && list->first != NULL) {
        struct rguard__slab *s = list->first;
        taken += take_from(s, class_, out + taken, n - taken);
        if (!has_a_slot(s, class_)) {
            detach(list, s);
        }
    }
    rguard__heap_unlock(&list->lock);
    return taken;
}

/* A slot that is back already was freed by two threads at the same moment. */
void rguard__slabs_give(uint32_t class_, const struct rguard__heap_slot *slots, uint32_t n)
{
    struct size_class *list = &classes[class_];
    bool closed = false;
    rguard__heap_lock(&list->lock);
    for (const struct rguard__heap_slot *slot = slots; slot < slots + n; slot++) {
        struct rguard__slab *s = rguard__slab(rguard__unit_of(&rguard__slab_region, slot->start));
        const uint32_t i = (uint32_t)(slot->tag - s->tags);
        const uint64_t bit = (uint64_t)1 << (i % 64);
        if (RGUARD__UNLIKELY((s->free[i / 64] & bit) != 0 || i >= s->n_used)) {
            rguard__heap_unlock(&list->lock);
            rguard__heap_bad_free(slot->start, "free", 0);
        }
        if (!has_a_slot(s, class_)) {
            append(list, s);
        }
        s->free[i / 64] |= bit;
        s->first_free = (uint32_t)rguard__min(s->first_free, i / 64);
        if (++s->n_free == s->n_used && !RGUARD__HEAP_OFF(release)) {
            detach(list, s);
            close_slab(s);
            closed = true;
        }
    }
    rguard__heap_unlock(&list->lock);
    if (closed) {
        (void)release_slabs(KEPT_EMPTY + RGUARD__LOAD(pool.n_in_use) / KEPT_SHARE);
    }
}

/* ---- the pool -------------------------------------------------------------------------------- */

static struct rguard__slab *open_slab(uint32_t class_)
{
    rguard__heap_lock(&pool.lock);
    struct rguard__slab **from = pool.empty != NULL ? &pool.empty : &pool.released, *s = *from;
    if (s != NULL) {
        pool.n_empty -= from == &pool.empty;
        *from = s->next;
    } else {
        const size_t unit = rguard__region_grow(&rguard__slab_region, RGUARD__UNIT);
        s = unit != SIZE_MAX ? rguard__slab(unit) : NULL;
    }
    if (s != NULL) {
        RGUARD_ASSERT(s->n_used == 0 && s->n_free == 0);
        RGUARD__STORE(pool.n_in_use, pool.n_in_use + 1);
        RGUARD__STORE(rguard__slab_region.layout[number_of(s)], class_);
    }
    rguard__heap_unlock(&pool.lock);
    return s;
}

static void close_slab(struct rguard__slab *s)
{
    rguard__heap_lock(&pool.lock);
    RGUARD__STORE(rguard__slab_region.layout[number_of(s)], 0);
    memset(s->tags, 0, s->n_used * sizeof *s->tags);
    memset(s->free, 0, (s->n_used + 63) / 64 * sizeof *s->free);
    s->n_used = s->n_free = s->first_free = 0;
    s->next = pool.empty;
    pool.empty = s;
    pool.n_empty++;
    RGUARD__STORE(pool.n_in_use, pool.n_in_use - 1);
    rguard__heap_unlock(&pool.lock);
}

/* Gives the whole pages among @len bytes at @p back to the system. */
static void release_pages(void *p, size_t len)
{
    const uintptr_t from = rguard__page_align((uintptr_t)p);
    (void)madvise((void *)from, ((uintptr_t)p + len - from) & ~(rguard__page - 1), MADV_DONTNEED);
}

/* Releases the memory of all empty slabs but @keep. The evidence of a write after free would go
 * with it, so each is verified first. Returns true if any was released. */
static bool release_slabs(size_t keep)
{
    const uint8_t *damage = NULL;
    rguard__heap_lock(&pool.lock);
    const bool any = pool.n_empty > keep;
    while (pool.n_empty > keep && damage == NULL) {
        struct rguard__slab *s = pool.empty;
        damage = rguard__pattern_damage(memory_of(s), memory_of(s) + s->filled);
        if (damage == NULL) {
            RGUARD__STORE(s->filled, 0);
            release_pages(memory_of(s), RGUARD__UNIT);
            release_pages(s->tags, sizeof s->tags);
            pool.empty = s->next;
            pool.n_empty--;
            s->next = pool.released;
            pool.released = s;
        }
    }
    rguard__heap_unlock(&pool.lock);
    if (damage != NULL) {
        rguard__heap_damaged(damage, 0);
    }
    return any;
}

bool rguard__slabs_trim(void)
{
    return release_slabs(0);
}

size_t rguard__slabs_bytes(void)
{
    rguard__heap_lock(&pool.lock);
    const size_t n = pool.n_in_use + pool.n_empty;
    rguard__heap_unlock(&pool.lock);
    return n * RGUARD__UNIT;
}

void rguard__slabs_lock_all(bool lock)
{
    int (*const change)(pthread_mutex_t *) = lock ? pthread_mutex_lock : pthread_mutex_unlock;
    for (uint32_t i = 0; i < RGUARD__CLASSES; i++) {
        change(&classes[i].lock);
    }
    change(&pool.lock);
}

/* ---- verifying slots that other threads are using -------------------------------------------- */

/* Slots are read without a lock, so a byte may look damaged because its slot has just been handed
 * out. Real damage stays. A byte counts as damaged only if it is wrong, and outside a live block
 * according to a tag that is the same before and after, many times in a row. For an intact byte to
 * pass once, its slot must be handed out and come back between two loads. */
static bool stays_damaged(const uint8_t *p)
{
    static const uint32_t no_tag;
    struct rguard__heap_slot slot;
    rguard__heap_lock(&pool.lock);
    const struct rguard__slab *s = rguard__slab(rguard__unit_of(&rguard__slab_region, p));
    const uint32_t class_ = rguard__slot_at(p, &slot);
    const uint32_t *tag = class_ != 0 ? slot.tag : &no_tag;
    bool damaged = (uintptr_t)p % RGUARD__UNIT < RGUARD__LOAD(s->filled);
    for (int i = 0; i < CONFIRMATIONS && damaged; i++) {
        const uint32_t before = RGUARD__LOAD(*tag);
        const bool in_block =
            (before & RGUARD__TAG_LIVE) != 0 && p < slot.start + rguard__tag_len(before, class_);
        damaged = !in_block && RGUARD__LOAD(*p) != RGUARD__PATTERN && RGUARD__LOAD(*tag) == before;
    }
    rguard__heap_unlock(&pool.lock);
    return damaged;
}

static void verify_pattern(const uint8_t *from, const uint8_t *to, uintptr_t caller)
{
    const uint8_t *damage = from < to ? rguard__pattern_damage(from, to) : NULL;
    if (damage != NULL && stays_damaged(damage)) {
        rguard__heap_damaged(damage, caller);
    }
}

void rguard__slab_verify(const uint8_t *from, const uint8_t *to, uintptr_t caller)
{
    const size_t unit = rguard__unit_of(&rguard__slab_region, from);
    const struct rguard__slab *s = rguard__slab(unit);
    const uint32_t class_ = RGUARD__LOAD(rguard__slab_region.layout[unit]);
    const struct rguard__size_class *c = &rguard__size_classes[class_];
    const uint8_t *const first = memory_of(s) + c->first;
    const uint8_t *const filled = memory_of(s) + RGUARD__LOAD(s->filled);
    to = to < filled ? to : filled;
    verify_pattern(from, to < first ? to : first, caller);
    size_t i = from < first ? 0 : (size_t)(from - first) * c->reciprocal >> 40;
    const uint8_t *slot = class_ != 0 ? first + i * c->size : from;
    for (; slot < to && slot + c->size <= filled && i < c->n_slots; slot += c->size, i++) {
        const uint32_t tag = RGUARD__LOAD(s->tags[i]);
        /* If the slab has just changed its class, the tag may be that of a larger slot. */
        const size_t slack = tag & RGUARD__TAG_SLACK;
        const bool live = (tag & RGUARD__TAG_LIVE) != 0 && slack <= c->size;
        const size_t len = live ? c->size - slack : 0;
        if (!rguard__edges_intact(slot, len, c->size)) {
            verify_pattern(slot - RGUARD__GAP, slot, caller);
            verify_pattern(slot + len, slot + c->size, caller);
        }
    }
    verify_pattern(slot, to, caller);
}
