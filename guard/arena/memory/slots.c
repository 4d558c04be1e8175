/* SPDX-License-Identifier: Apache-2.0 */
/* Divides an arena's body into slots, and finds the slot of an address. This file dispatches to the
 * packed and the guarded layout.
 *
 *     body   [span: packed slots of one class][span: one guarded slot + guard][released][unused]
 *
 *     arena kind     spans
 *     packed         packed
 *     guarded        guarded, and packed where guards are scarce (guard_budget.c)
 *     sampled        packed, and one allocation in N guarded, with backtraces and quarantine
 *     quarantined    as guarded, with backtraces; freed slots are kept inaccessible for a while
 *
 * Invariant: which slot an address belongs to is decided by the page records in the control mapping
 * alone, never by a byte of the body. A damaged header thus affects only its own slot, and cannot
 * derail a walk over the others. */
#include "guard/arena/memory/slots_packed.h"

bool rguard__slot_find(const rguard_arena *a, uintptr_t addr, struct rguard__slot *s)
{
    size_t offset = addr - (uintptr_t)a->body;
    if (offset >= (size_t)a->n_pages << rguard__page_shift) {
        return false;
    }
    uint32_t first = a->pages[offset >> rguard__page_shift].first;
    if (first == 0) {
        return false;
    }
    if (__builtin_expect(a->pages[first - 1].released, 0)) {
        *s = (struct rguard__slot){.base = rguard__page_at(a, first - 1),
                                   .end = rguard__page_at(a, first),
                                   .obj = a->body + offset,
                                   .page = first - 1,
                                   .state = RGUARD__FREE,
                                   .header_ok = true};
        return true;
    }
    return a->pages[first - 1].guarded ? rguard__guarded_find(a, first - 1, s)
                                       : rguard__packed_find(a, first - 1, offset, s);
}

bool rguard__slot_intact(const rguard_arena *a, const struct rguard__slot *s, bool full)
{
    if (RGUARD__IS_OFF(a->off, RGUARD__OFF_CANARY) || a->pages[s->page].released) {
        return true;
    }
    if (a->pages[s->page].guarded) {
        return rguard__guarded_intact(a, s, full);
    }
    return s->header_ok && rguard__packed_intact(a, s->base);
}

uintptr_t rguard__slot_damage(const rguard_arena *a, const uint8_t *obj)
{
    struct rguard__slot s, next;
    if (!rguard__slot_find(a, (uintptr_t)obj, &s)) {
        /* A window whose undo log is full frees at once, and may have reused the slot's pages. */
        const bool reused = a->has_released && rguard__page_of(a, (uintptr_t)obj) < a->used_pages;
        return reused ? 0 : (uintptr_t)obj;
    }
    if (!rguard__slot_intact(a, &s, false)) {
        return (uintptr_t)obj;
    }
    bool beside = !a->pages[s.page].guarded && rguard__slot_find(a, (uintptr_t)s.end, &next);
    return beside && !next.header_ok ? (uintptr_t)next.obj : 0;
}

/* Allocates in a guarded or quarantined arena. The object gets pages of its own if that is
 * worthwhile (guard_budget.c), and otherwise a packed slot. If the arena has no room for the one
 * layout, the other is tried. */
static int take_guarded(rguard_arena *a, size_t len, void **obj)
{
    bool due = rguard__slot_guard_due(a, len);
    bool apart = due || len > rguard__page || rguard__guarded_ready(a, len);
    int rv = apart ? rguard__guarded_take(a, len, due, obj) : RGUARD_EARENAFULL;
    if (rv == RGUARD_EARENAFULL && !rguard__madv_guard) {
        a->mixed = true;
        rv = rguard__packed_take(a, len, obj);
    }
    return rv == RGUARD_EARENAFULL && !apart ? rguard__guarded_take(a, len, false, obj) : rv;
}

static inline int take(rguard_arena *a, size_t len, void **obj)
{
    int rv;
    if (a->slots == RGUARD_SLOTS_PACKED) {
        rv = rguard__packed_take(a, len, obj);
    } else if (a->slots != RGUARD_SLOTS_SAMPLED) {
        rv = take_guarded(a, len, obj);
    } else {
        bool sample = rguard__one_in(a, a->sample_every);
        rv = sample ? rguard__guarded_take(a, len, true, obj) : RGUARD_EARENAFULL;
        a->samples += sample && rv == 0;
        /* a sample that does not fit becomes a packed slot */
        if (rv != 0 && rv != RGUARD_ECANARY) {
            rv = rguard__packed_take(a, len, obj);
        }
    }
    return rv;
}

int rguard__slot_take(rguard_arena *a, size_t len, void **obj)
{
    RGUARD_TEST_ASSERT(len > 0 && len <= RGUARD__SLOT_MAX);
    const uint32_t in_spans = a->used_pages - a->reclaim.released_pages;
    int rv = take(a, len, obj);
    if (__builtin_expect(rv == RGUARD_EARENAFULL, 0)) {
        *obj = rguard__make_room(a, len);
        rv = *obj != NULL ? RGUARD_ECANARY : take(a, len, obj);
    } else if (rv == 0 && a->used_pages - a->reclaim.released_pages != in_spans) {
        rguard__reclaim_if_idle(a, len);
    }
    if (rv == 0) {
        rguard__slot_unpoison(a, *obj, len);
    }
    return rv;
}

/* Poisons a freed object. ASan works in 8-byte granules, and a guarded object may start inside one,
 * so the start is rounded down. */
static void poison_object(const rguard_arena *a, const struct rguard__slot *s)
{
    uint8_t *start = s->obj - (uintptr_t)s->obj % 8;
    rguard__slot_poison(a, start, (size_t)(s->obj + s->len - start));
}

bool rguard__slot_mark(rguard_arena *a, struct rguard__slot *s, uint8_t state)
{
    RGUARD_TEST_ASSERT(state == RGUARD__LIVE || state == RGUARD__DYING);
    if (a->pages[s->page].guarded) {
        if (!rguard__guarded_state(a, s, state)) {
            return false;
        }
    } else {
        rguard__packed_state(a, s, state);
    }
    if (state == RGUARD__DYING) {
        a->reclaim.dying += rguard__slot_weight(a, 1, s->len);
        poison_object(a, s);
    } else {
        a->reclaim.dying -= rguard__slot_weight(a, 1, s->len);
        rguard__slot_unpoison(a, s->obj, s->len);
    }
    s->state = state;
    return true;
}

void rguard__slot_release(rguard_arena *a, struct rguard__slot *s, bool hold)
{
    if (s->state == RGUARD__DYING) {
        a->reclaim.dying -= rguard__slot_weight(a, 1, s->len);
    }
    if (hold) {
        rguard__reclaim_if_idle(a, s->len);
    }
    /* The scrubber has left out the padding, which it no longer does in a free slot. */
    if (s->flags != 0) {
        rguard__stamp(a, s->obj, s->obj + s->len);
    }
    poison_object(a, s);
    if (a->pages[s->page].guarded) {
        rguard__guarded_release(a, s, hold);
    } else {
        rguard__packed_release(a, s);
    }
}

/* Returns true if @page belongs to a span of packed slots, and all slots on it are intact. False
 * does not prove damage: the caller then does the full check. */
RGUARD__RAW static bool packed_page_intact(const rguard_arena *a, size_t page)
{
    const uint32_t first = a->pages[page].first;
    if (first == 0 || a->pages[first - 1].guarded || a->pages[first - 1].released) {
        return false;
    }
    const struct rguard__page *span = &a->pages[first - 1];
    const size_t size = rguard__packed_class_size(span->class_);
    const size_t from = (page - (first - 1)) << rguard__page_shift;
    const size_t to = rguard__min(from + rguard__page, span->carved * size);
    const uint8_t *base = rguard__page_at(a, first - 1);
    for (size_t at = from - from % size; at < to; at += size) {
        const uint64_t meta = rguard__word(base + at + 8);
        if (rguard__word(base + at) != rguard__packed_check(a->key, base + at, meta) ||
            rguard__meta_class(meta) != span->class_ || !rguard__packed_intact(a, base + at)) {
            return false;
        }
    }
    return true;
}

bool rguard__slots_check(const rguard_arena *a, size_t first, size_t last, struct rguard__slot *bad)
{
    if (a->used_pages == 0) {
        return true;
    }
    last = rguard__min(last, a->used_pages - 1);
    for (size_t page = first; page <= last; page++) {
        if (packed_page_intact(a, page)) {
            continue;
        }
        uint32_t span = a->pages[page].first;
        uintptr_t at = (uintptr_t)rguard__page_at(a, page);
        uintptr_t end = at + rguard__page;
        while (at < end && rguard__slot_find(a, at, bad)) {
            if (!rguard__slot_intact(a, bad, true)) {
                return false;
            }
            if ((uintptr_t)bad->end <= at) {
                break; /* the slot's guard page */
            }
            at = (uintptr_t)bad->end;
        }
        if (span != 0 && a->pages[span - 1].guarded) {
            page = span - 1 + a->pages[span - 1].pages - 1; /* skip the rest of this slot */
        }
    }
    return true;
}

bool rguard__slots_near(const rguard_arena *a, uintptr_t address, size_t len, size_t around)
{
    size_t first = (address - (uintptr_t)a->body) >> rguard__page_shift;
    size_t last = (address + (len > 0 ? len - 1 : 0) - (uintptr_t)a->body) >> rguard__page_shift;
    struct rguard__slot bad;
    return rguard__slots_check(a, first > around ? first - around : 0, last + around, &bad);
}
