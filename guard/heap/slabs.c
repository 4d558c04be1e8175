/* SPDX-License-Identifier: Apache-2.0 */
/* The slabs, from which all threads take slots in batches. A slab serves one size class until its
 * last slot has come back. It keeps its freed blocks even then, until another class needs it, or its
 * memory returns to the system:
 *
 *     new --> in use, by one class --> empty, with its freed blocks --> released, without memory
 *                     ^                         |                           |
 *                     +-------------------------+---------------------------+
 *
 * Invariant: a slab changes its class only under the lock of the pool, and nothing is in it then.
 * Its slots that have never been used are zero. No thread holds two locks of this file at a time,
 * except in a fork. */
#include "guard/heap/extent.h"
#include "guard/heap/heap.h"

#include <unistd.h>

/* The pool keeps this many empty slabs with their memory, and one more for every so many in use. */
#define KEPT_EMPTY 16u
#define KEPT_SHARE 8u
/* Threads take their slots from this many sets of slabs in turn, so that they seldom share a lock or
 * a cache line. */
#define SHARDS 8u
/* A slot that looks damaged is read this many times more, together with its tag. */
#define CONFIRMATIONS 16
/* The two blocks at a slot's gaps can grow at most this many times, if by one byte at a time. */
#define MOST_GROWTHS 128u

struct slab_list
{
    alignas(64) pthread_mutex_t lock;
    struct rguard__slab *first, *last;
};

/* In each set, a class lists those of its slabs that have a slot to give. The pool lists the empty slabs, the
 * oldest first, and its lock also guards the variables after it. */
static struct slab_list classes[SHARDS][RGUARD__CLASSES], pool;
static struct rguard__slab *released;
static size_t n_in_use, n_empty;
/* This many slabs have been emptied since the last rguard__slabs_age(), which this process calls. */
static size_t n_young;
static pid_t aged_in;

static struct rguard__slab *open_slab(uint32_t class_);
static void close_slabs(struct rguard__slab *first);
static bool release_slabs(size_t keep);

static size_t kept_empty(void)
{
    return KEPT_EMPTY + RGUARD__LOAD(n_in_use) / KEPT_SHARE;
}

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

static void append(struct slab_list *list, struct rguard__slab *s)
{
    s->prev = list->last;
    s->next = NULL;
    *(s->prev != NULL ? &s->prev->next : &list->first) = s;
    list->last = s;
}

static void detach(struct slab_list *list, const struct rguard__slab *s)
{
    *(s->prev != NULL ? &s->prev->next : &list->first) = s->next;
    *(s->next != NULL ? &s->next->prev : &list->last) = s->prev;
}

/* ---- taking and giving slots ----------------------------------------------------------------- */

/* Takes up to @n slots of @s, lowest first. New ones get their gaps only now, so that a slab takes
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
    for (size_t i = s->n_used; taken < n && i < c->n_slots; i++) {
        uint8_t *const start = slots + i * c->size;
        if (i == 0) {
            rguard__pattern_fill(start - RGUARD__GAP, start);
            rguard__shadow_slot(memory_of(s), 0, c->first);
        }
        rguard__pattern_fill(start + c->size - RGUARD__GAP, start + c->size);
        rguard__shadow_slot(start, 0, c->size);
        RGUARD__STORE(s->n_used, s->n_used + 1);
        out[taken++] = (struct rguard__heap_slot){start, &s->tags[i]};
    }
    return taken;
}

uint32_t rguard__slabs_take(uint32_t class_, struct rguard__heap_slot *out, uint32_t n)
{
    static uint32_t n_threads;
    static RGUARD__PER_THREAD uint32_t thread;
    thread = thread != 0 ? thread : __atomic_add_fetch(&n_threads, 1, __ATOMIC_RELAXED);
    struct slab_list *list = &classes[thread % SHARDS][class_];
    uint32_t taken = 0;
    rguard__heap_lock(&list->lock);
    if (list->first == NULL) {
        rguard__heap_unlock(&list->lock);
        struct rguard__slab *fresh = open_slab(class_);
        rguard__heap_lock(&list->lock);
        if (fresh != NULL) {
            fresh->shard = thread % SHARDS;
            append(list, fresh);
        }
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
    struct slab_list *list = NULL;
    struct rguard__slab *emptied = NULL;
    for (const struct rguard__heap_slot *slot = slots; slot < slots + n; slot++) {
        struct rguard__slab *s = rguard__slab(rguard__unit_of(&rguard__slab_region, slot->start));
        if (list != &classes[s->shard][class_]) {
            if (list != NULL) {
                rguard__heap_unlock(&list->lock);
            }
            list = &classes[s->shard][class_];
            rguard__heap_lock(&list->lock);
        }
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
            s->next = emptied;
            emptied = s;
        }
    }
    if (list != NULL) {
        rguard__heap_unlock(&list->lock);
    }
    if (emptied != NULL) {
        close_slabs(emptied);
        if (RGUARD__LOAD(n_empty) > kept_empty() && RGUARD__LOAD(aged_in) != getpid()) {
            (void)release_slabs(kept_empty());
        }
    }
}

/* ---- the pool -------------------------------------------------------------------------------- */

static uint32_t class_of(const struct rguard__slab *s)
{
    return RGUARD__LOAD(rguard__slab_region.layout[number_of(s)]);
}

/* Takes the oldest empty slab out of the pool, or returns NULL if that has no more than @keep. */
static struct rguard__slab *take_empty(size_t keep)
{
    rguard__heap_lock(&pool.lock);
    struct rguard__slab *s = n_empty > keep ? pool.first : NULL;
    if (s != NULL) {
        detach(&pool, s);
        n_empty--;
    }
    rguard__heap_unlock(&pool.lock);
    return s;
}

/* Makes the empty slab @s zero again, and with @release gives its memory to the system. The evidence
 * of a write after free would go with its blocks, so they are verified first. */
static void clear_slab(struct rguard__slab *s, bool release)
{
    uint8_t *const memory = memory_of(s);
    const struct rguard__size_class *c = &rguard__size_classes[class_of(s)];
    const size_t n_used = s->n_used;
    rguard__slab_verify_by_chance(memory, memory + RGUARD__UNIT, 0);
    rguard__heap_lock(&pool.lock);
    RGUARD__STORE(rguard__slab_region.layout[number_of(s)], 0);
    RGUARD__STORE(s->n_used, 0);
    rguard__heap_unlock(&pool.lock);
    if (!release || !rguard__discard(memory, RGUARD__UNIT)) {
        rguard__wipe(memory, memory + c->first + n_used * c->size);
    }
    memset(s->tags, 0, n_used * sizeof *s->tags);
    memset(s->free, 0, (n_used + 63) / 64 * sizeof *s->free);
    s->n_free = s->first_free = 0;
    RGUARD__STORE(s->is_excused, false);
    if (release) {
        rguard__shadow_clear(memory, memory + RGUARD__UNIT, true);
        const uintptr_t from = rguard__page_align((uintptr_t)s->tags);
        (void)rguard__discard((void *)from, ((uintptr_t)(s + 1) - from) & ~(rguard__page - 1));
    }
}

static struct rguard__slab *open_slab(uint32_t class_)
{
    struct rguard__slab *s = take_empty(0);
    if (s != NULL && class_of(s) != class_) {
        clear_slab(s, false);
    }
    rguard__heap_lock(&pool.lock);
    if (s == NULL && released != NULL) {
        s = released;
        released = s->next;
    } else if (s == NULL) {
        const size_t unit = rguard__region_grow(&rguard__slab_region, RGUARD__UNIT);
        s = unit != SIZE_MAX ? rguard__slab(unit) : NULL;
    }
    if (s != NULL) {
        RGUARD_ASSERT(s->n_used == s->n_free);
        RGUARD__STORE(n_in_use, n_in_use + 1);
        RGUARD__STORE(rguard__slab_region.layout[number_of(s)], class_);
    }
    rguard__heap_unlock(&pool.lock);
    return s;
}

/* Puts the empty slab @first, and those that are linked to it, into the pool. */
static void close_slabs(struct rguard__slab *first)
{
    rguard__heap_lock(&pool.lock);
    for (struct rguard__slab *next; first != NULL; first = next) {
        next = first->next;
        append(&pool, first);
        n_empty++;
        n_young++;
        RGUARD__STORE(n_in_use, n_in_use - 1);
    }
    rguard__heap_unlock(&pool.lock);
}

/* Releases the memory of all empty slabs but the newest @keep. Returns true if there were more. */
static bool release_slabs(size_t keep)
{
    bool any = false;
    for (struct rguard__slab *s; (s = take_empty(keep)) != NULL; any = true) {
        clear_slab(s, true);
        rguard__heap_lock(&pool.lock);
        s->next = released;
        released = s;
        rguard__heap_unlock(&pool.lock);
    }
    return any;
}

void rguard__slabs_age(void)
{
    RGUARD__STORE(aged_in, getpid());
    rguard__heap_lock(&pool.lock);
    const size_t young = n_young;
    n_young = 0;
    rguard__heap_unlock(&pool.lock);
    (void)release_slabs(young > kept_empty() ? young : kept_empty());
}

bool rguard__slabs_trim(void)
{
    return release_slabs(0);
}

size_t rguard__slabs_bytes(void)
{
    rguard__heap_lock(&pool.lock);
    const size_t n = n_in_use + n_empty;
    rguard__heap_unlock(&pool.lock);
    return n * RGUARD__UNIT;
}

void rguard__slabs_lock_all(bool lock)
{
    int (*const change)(pthread_mutex_t *) = lock ? pthread_mutex_lock : pthread_mutex_unlock;
    for (uint32_t i = 0; i < SHARDS * RGUARD__CLASSES; i++) {
        change(&classes[i / RGUARD__CLASSES][i % RGUARD__CLASSES].lock);
    }
    change(&pool.lock);
}

/* ---- verifying slots that other threads are using -------------------------------------------- */

/* Returns the length of the block that has the @tag, in a slot of @size bytes. A slot that has never
 * been used counts as full, and so does one whose tag is still that of a larger class. */
static size_t length_in(uint64_t tag, size_t size)
{
    const size_t slack = tag & RGUARD__TAG_SLACK;
    return size - (slack >= RGUARD__GAP && slack <= size ? slack : RGUARD__GAP);
}

RGUARD__HOT bool is_intact(const uint8_t *start, size_t size, uint64_t tag)
{
    return rguard__edges_intact(start, length_in(tag, size), size) &&
           ((tag & RGUARD__TAG_LIVE) != 0 || rguard__free_slot_intact(start, size, tag));
}

/* Returns the first damaged byte of a slot, or NULL. A checksum names none, and then the start of the
 * slot stands for it. */
static const uint8_t *first_damage(const uint8_t *start, size_t size, uint64_t tag)
{
    const size_t len = length_in(tag, size);
    const bool is_live = (tag & RGUARD__TAG_LIVE) != 0;
    const bool has_contents = is_live || rguard__free_slot_intact(start, size, tag);
    const uint8_t *p = rguard__gap_damage(start - RGUARD__GAP, start);
    p = p != NULL || tag != 0 || has_contents ? p : rguard__first_other(start, start + len, 0);
    p = p != NULL ? p : rguard__gap_damage(start + len, start + rguard__pattern_end(len, size));
    p = p != NULL ? p : rguard__gap_damage(start + size - RGUARD__GAP, start + size);
    return p != NULL || has_contents ? p : start;
}

/* Returns the first byte of an overrun from the slot at @start into another live block, or NULL. */
static const uint8_t *spreading_damage(const uint8_t *start)
{
    const uint8_t *const p = rguard__escaped_at(start);
    return p != NULL && rguard__run_meets_block(p, 1) ? p : NULL;
}

/* Slots are read without a lock, so one may look damaged because it has just been handed out. Real
 * damage stays. A slot counts as damaged only if it is so according to a tag that is the same before
 * and after, many times in a row. For an intact slot to pass once, it must be handed out and come
 * back between two loads. Returns the damaged byte of the slot at @p, or NULL. */
static const uint8_t *confirmed_damage(const struct rguard__slab *s, const uint8_t *p)
{
    struct rguard__heap_slot slot;
    const uint8_t *damage = NULL;
    const uint32_t class_ = rguard__slot_at(p, &slot), size = rguard__size_classes[class_].size;
    bool lasts = class_ != 0 && slot.tag < s->tags + RGUARD__LOAD(s->n_used);
    for (int i = 0; i < CONFIRMATIONS && lasts; i++) {
        const uint64_t before = RGUARD__LOAD(*slot.tag);
        damage = RGUARD__LOAD(s->is_excused) ? spreading_damage(slot.start)
                                             : first_damage(slot.start, size, before);
        __atomic_thread_fence(__ATOMIC_ACQUIRE);
        lasts = damage != NULL && RGUARD__LOAD(*slot.tag) == before;
    }
    return lasts ? damage : NULL;
}

/* Returns a damaged byte of the slot at @p that no block can grow over, or NULL. The block before may
 * grow, and then the slot's own. Whoever frees a damaged block comes here first, so the lock keeps
 * both blocks live meanwhile. */
static const uint8_t *lasting_damage(const struct rguard__slab *s, const uint8_t *p)
{
    rguard__heap_lock(&pool.lock);
    const uint8_t *damage = confirmed_damage(s, p);
    for (unsigned i = 0; i < MOST_GROWTHS && damage != NULL && rguard__grown_room(damage) > 0;
         i++) {
        damage = confirmed_damage(s, p);
    }
    rguard__heap_unlock(&pool.lock);
    return damage;
}

/* A pass over a large heap waits for memory, so it asks for each slot this many slots in advance. */
#define SLOTS_AHEAD ((size_t)32)

void rguard__slab_verify(const uint8_t *from, const uint8_t *to, uintptr_t caller)
{
    struct rguard__slab *s = rguard__slab(rguard__unit_of(&rguard__slab_region, from));
    const struct rguard__size_class *c = &rguard__size_classes[class_of(s)];
    const uint8_t *const first = memory_of(s) + c->first;
    const size_t n = rguard__min(RGUARD__LOAD(s->n_used), c->n_slots);
    size_t i = from < first ? 0 : (size_t)(from - first) * c->reciprocal >> 40;
    for (const uint8_t *slot = first + i * c->size; slot < to && i < n; slot += c->size, i++) {
        __builtin_prefetch(slot + SLOTS_AHEAD * c->size);
        const uint8_t *damage =
            is_intact(slot, c->size, RGUARD__LOAD(s->tags[i])) ? NULL : lasting_damage(s, slot);
        if (damage != NULL) {
            rguard__heap_damaged(damage, caller);
            RGUARD__STORE(s->is_excused, s->is_excused || damage != slot);
        }
    }
}

void rguard__slab_verify_by_chance(const uint8_t *from, const uint8_t *to, uintptr_t caller)
{
    const bool was_sweeping = rguard__heap_sweeping;
    rguard__heap_sweeping = true;
    rguard__slab_verify(from, to, caller);
    rguard__heap_sweeping = was_sweeping;
}
