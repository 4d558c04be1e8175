/* SPDX-License-Identifier: Apache-2.0 */
/* The slow path for packed slots: it finds the slot of an address, verifies its header, makes
 * spans for new slots, and releases those that are empty. slots_packed.h has the layout, and the operations shared with the fast path.
 *
 * Invariant: addresses are those of the public view; stores go to the writable one (a->alias apart,
 * 0 where they are the same). */
#include "guard/arena/memory/slots_packed.h"
#include "guard/arena/memory/memory.h"

#define SPAN_SLOTS 8u

bool rguard__packed_find(const rguard_arena *a, uint32_t first, size_t offset,
                         struct rguard__slot *s)
{
    const struct rguard__page *span = &a->pages[first];
    size_t size =
        rguard__packed_class_size(span->class_); /* never 0, even during another thread's change */
    /* Spans are smaller than 4 GiB, so a 32-bit division will do. */
    uint32_t nth = (uint32_t)(offset - ((size_t)first << rguard__page_shift)) / (uint32_t)size;
    if (nth >= span->carved) {
        return false;
    }
    s->base = rguard__page_at(a, first) + nth * size;
    s->end = s->base + size;
    s->obj = s->base + RGUARD__HEADER;
    s->page = first;
    s->class_ = span->class_;
    uint64_t meta = rguard__word(s->base + 8);
    s->state = rguard__meta_state(meta);
    s->len = rguard__meta_len(meta);
    s->flags = rguard__meta_flags(meta);
    s->header_ok = (rguard__word(s->base) == rguard__packed_check(a->key, s->base, meta) &&
                    rguard__meta_class(meta) == span->class_) ||
                   RGUARD__IS_OFF(a->off, RGUARD__OFF_CANARY);
    return true;
}

/* ---- partial spans: those with free slots that are in no free list --------------------------- */

static void link_partial(rguard_arena *a, uint32_t first)
{
    struct rguard__page *span = &a->pages[first];
    uint32_t *head = &a->packed[span->class_].partial;
    span->prev = 0;
    span->next = *head;
    if (*head != 0) {
        a->pages[*head - 1].prev = first + 1;
        rguard__stamp_page(a, *head - 1);
    }
    *head = first + 1;
}

static void unlink_partial(rguard_arena *a, uint32_t first)
{
    struct rguard__page *span = &a->pages[first];
    if (span->next != 0) {
        a->pages[span->next - 1].prev = span->prev;
        rguard__stamp_page(a, span->next - 1);
    }
    if (span->prev != 0) {
        a->pages[span->prev - 1].next = span->next;
        rguard__stamp_page(a, span->prev - 1);
    } else {
        a->packed[span->class_].partial = span->next;
    }
    span->unlisted = 0;
    rguard__stamp_page(a, first);
}

/* Returns the object of a slot in the span at @first whose header is damaged, or whose link is if
 * the slot is free. Returns NULL if there is none. */
static void *span_damage(const rguard_arena *a, uint32_t first)
{
    const struct rguard__page *span = &a->pages[first];
    uint8_t *slot = rguard__page_at(a, first);
    for (unsigned i = 0; i < span->carved; i++, slot += a->packed[span->class_].size) {
        const uint64_t meta = rguard__word(slot + 8);
        if (rguard__word(slot) != rguard__packed_check(a->key, slot, meta) ||
            (rguard__meta_state(meta) == RGUARD__FREE && !rguard__packed_intact(a, slot))) {
            return slot + RGUARD__HEADER;
        }
    }
    return NULL;
}

/* Fills the empty free list of @class_ from its first partial span. Returns as span_damage()
 * does. */
static void *refill(rguard_arena *a, unsigned class_)
{
    const struct rguard__packed_class *c = &a->packed[class_];
    const uint32_t first = c->partial - 1;
    void *damaged = span_damage(a, first);
    if (damaged != NULL && !RGUARD__IS_OFF(a->off, RGUARD__OFF_CANARY)) {
        return damaged;
    }
    for (size_t i = a->pages[first].carved; i-- > 0;) {
        uint8_t *slot = rguard__page_at(a, first) + i * c->size;
        const uint64_t meta = rguard__word(slot + 8);
        if (rguard__meta_state(meta) == RGUARD__FREE && rguard__meta_class(meta) == class_) {
            rguard__packed_push(a, slot, slot + a->alias, meta);
            rguard__stamp(a, slot, slot + RGUARD__FREE_BYTES);
        }
    }
    unlink_partial(a, first);
    return NULL;
}

static void release_span(rguard_arena *a, uint32_t first)
{
    struct rguard__packed_class *c = &a->packed[a->pages[first].class_];
    const uint32_t pages = a->pages[first].pages;
    unlink_partial(a, first);
    if (c->page == first) {
        c->next = c->end = NULL;
    }
    rguard__span_release(a, first);
    rguard__seal_give_back(a, first, pages);
}

/* A slot whose span cannot be released because of damage stays in the free list, so that the next
 * drain meets the damage again. */
void *rguard__packed_drain(rguard_arena *a, unsigned class_)
{
    uint64_t meta, next;
    for (uint8_t *slot; (slot = a->packed_free[class_]) != NULL;) {
        const uint32_t first = a->pages[rguard__page_of(a, (uintptr_t)slot)].first - 1;
        struct rguard__page *span = &a->pages[first];
        const bool is_last = span->unlisted + 1 == span->carved;
        if (!rguard__packed_is_free(a, slot, &meta, &next)) {
            return slot + RGUARD__HEADER;
        }
        void *damaged = is_last ? span_damage(a, first) : NULL;
        if (damaged != NULL) {
            return damaged;
        }
        RGUARD_TEST_ASSERT(!span->guarded && span->class_ == class_ &&
                           span->unlisted < span->carved);
        a->packed_free[class_] = (uint8_t *)(uintptr_t)next;
        rguard__stamp_page(a, first);
        if (span->unlisted++ == 0) {
            link_partial(a, first);
        }
        if (is_last) {
            release_span(a, first);
        }
    }
    return NULL;
}

/* ---- take, release --------------------------------------------------------------------------- */

size_t rguard__packed_size(size_t len)
{
    return rguard__packed_class_size(rguard__packed_class_of(len));
}

size_t rguard__packed_pages(size_t len)
{
    return rguard__page_align(rguard__packed_size(len)) >> rguard__page_shift;
}

/* Starts a new span for @class_. It holds eight slots, or one if slots are large or room is short.
 * Returns false if the arena is full. */
static bool grow(rguard_arena *a, unsigned class_)
{
    RGUARD_ASSERT(class_ < RGUARD__PACKED_CLASSES);
    struct rguard__packed_class *c = &a->packed[class_];
    size_t size = rguard__packed_class_size(class_);
    size_t slots = size <= 8 * rguard__page ? SPAN_SLOTS : 1;
    int64_t first =
        rguard__span_take(a, (slots * size + rguard__page - 1) >> rguard__page_shift, class_);
    if (first < 0) {
        first = rguard__span_take(a, (size + rguard__page - 1) >> rguard__page_shift, class_);
    }
    if (first < 0) {
        return false;
    }
    c->page = (uint32_t)first;
    c->size = (uint32_t)size;
    c->next = rguard__page_at(a, (size_t)first);
    c->end = c->next + ((size_t)a->pages[first].pages << rguard__page_shift);
    return true;
}

int rguard__packed_take(rguard_arena *a, size_t len, void **obj)
{
    unsigned class_ = rguard__packed_class_of(len);
    struct rguard__packed_class *c = &a->packed[class_];
    if (a->packed_free[class_] == NULL && c->partial != 0 && (*obj = refill(a, class_)) != NULL) {
        return RGUARD_ECANARY;
    }
    uint8_t *slot = a->packed_free[class_];
    uint64_t meta = rguard__meta_new(class_), next;
    if (slot != NULL) {
        if (!rguard__packed_is_free(a, slot, &meta, &next) &&
            !RGUARD__IS_OFF(a->off, RGUARD__OFF_CANARY)) {
            *obj = slot + RGUARD__HEADER;
            return RGUARD_ECANARY;
        }
        a->packed_free[class_] = (uint8_t *)(uintptr_t)next;
    } else {
        if (c->next == NULL || (size_t)(c->end - c->next) < c->size) {
            if (!grow(a, class_)) {
                return RGUARD_EARENAFULL;
            }
        }
        RGUARD_TEST_ASSERT(RGUARD__HEADER + len + RGUARD__TRAILER <= c->size);
        slot = c->next;
        c->next += c->size;
        a->pages[c->page].carved++;
        rguard__stamp_page(a, c->page);
    }
    rguard__packed_make_live(a, slot, slot + a->alias, rguard__meta_next(meta, len));
    rguard__stamp(a, slot, slot + RGUARD__HEADER + len + RGUARD__TRAILER);
    *obj = slot + RGUARD__HEADER;
    return 0;
}

RGUARD__RAW void rguard__packed_state(rguard_arena *a, const struct rguard__slot *s, uint8_t state)
{
    uint64_t meta = rguard__meta_with(rguard__word(s->base + 8), state);
    rguard__put_word(s->base + a->alias, rguard__packed_check(a->key, s->base, meta));
    rguard__put_word(s->base + a->alias + 8, meta);
    rguard__stamp(a, s->base, s->base + RGUARD__HEADER);
}

void rguard__packed_release(rguard_arena *a, const struct rguard__slot *s)
{
    uint64_t kept = rguard__word(s->base + 8) & (uint64_t)0xffff << 40; /* gen and the flags */
    rguard__packed_push(a, s->base, s->base + a->alias,
                        rguard__meta_new(s->class_) | kept | s->len);
    rguard__stamp(a, s->base, s->base + RGUARD__FREE_BYTES);
}
