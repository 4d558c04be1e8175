/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the mistake behind a violation in an arena: which slot was misused, and how.
 *
 *     a guard page was hit                       an overrun; at its very end, an underrun of the next
 *     a trailer, or the pattern after an object  an overrun
 *     the pattern before an object               an underrun
 *     a header, and the trailer before it        an overrun of the earlier slot
 *     only a header                              an underrun
 *     a free slot, or one in quarantine          a use after free
 *
 * A slot does not record its allocation site. The site is known only if the open window has
 * allocated the slot. An older slot may come from a snapshot on another replica anyway.
 *
 * Invariant: a diagnosis changes nothing, and is signal-safe. */
#include "guard/arena/memory/slots_packed.h"
#include "guard/arena/window/window.h"
#include "guard/mitigation/heap.h"

/* An access within the last so many bytes of a guard page comes from the slot after it. */
#define UNDERRUN_BYTES 64u
/* The search for the ends of a run of damaged headers passes at most this many. */
#define MOST_HEADERS 4096u

static void diagnose_slot(const rguard_window *w, const rguard_arena *a,
                          const struct rguard_violation *v, struct rguard__diagnosis *d);

void rguard__diagnose(const struct rguard_violation *v, struct rguard__diagnosis *d)
{
    const struct rguard__heap *heap = rguard__heap(NULL);
    const rguard_arena *a = rguard__arena_at(v->address, RGUARD__PUBLIC);
    *d = (struct rguard__diagnosis){.error = RGUARD__NO_DIAGNOSIS};
    if (a != NULL && a->id == v->arena_id) {
        rguard__enter();
        diagnose_slot(rguard__thread.window, a, v, d);
        rguard__leave();
    } else if (heap != NULL) {
        heap->diagnose(v, d);
    }
}

/* Returns the record of the allocation of @s by the window @w, which may be NULL, or else NULL. */
static const struct rguard__allocation *allocation_of(const rguard_window *w,
                                                      const struct rguard__slot *s)
{
    const uint32_t n = w != NULL ? w->n_allocations : 0;
    for (uint32_t i = n; i-- > 0 && n - i <= RGUARD__ALLOCATIONS;) {
        if (w->allocations[i % RGUARD__ALLOCATIONS].obj == s->obj) {
            return &w->allocations[i % RGUARD__ALLOCATIONS];
        }
    }
    return NULL;
}

static void blame(const rguard_window *w, const struct rguard__slot *s, enum rguard__error error,
                  size_t distance, struct rguard__diagnosis *d)
{
    const struct rguard__allocation *made = allocation_of(w, s);
    const uint8_t flags = made != NULL ? made->flags : s->header_ok ? s->flags : 0;
    *d = (struct rguard__diagnosis){.site = made != NULL ? made->site : 0,
                                    .distance = distance,
                                    .len = s->header_ok ? rguard__slot_length(s) : 0,
                                    .error = (uint8_t)error,
                                    .flags = flags & RGUARD__COARSE_FLAGS,
                                    .is_old = made == NULL};
}

/* Finds the packed slot before @s, which may end a little before the page of @s. */
static bool packed_before(const rguard_arena *a, const struct rguard__slot *s,
                          struct rguard__slot *out)
{
    const size_t page = rguard__page_of(a, (uintptr_t)s->base - 1);
    if (s->base == a->body || a->pages[page].first == 0) {
        return false;
    }
    const uint32_t first = a->pages[page].first - 1;
    const struct rguard__page *span = &a->pages[first];
    if (span->guarded || span->released || span->carved == 0) {
        return false;
    }
    const uint8_t *last =
        rguard__page_at(a, first) + (size_t)(span->carved - 1) * a->packed[span->class_].size;
    return rguard__slot_find(a, (uintptr_t)(last < s->base ? last : s->base - 1), out);
}

/* Returns the last slot of the run of damaged headers that follows @s, or @s if there is none. */
static struct rguard__slot last_damaged(const rguard_arena *a, struct rguard__slot s)
{
    struct rguard__slot next;
    for (unsigned i = 0;
         i < MOST_HEADERS && rguard__slot_find(a, (uintptr_t)s.end, &next) && !next.header_ok;
         i++) {
        s = next;
    }
    return s;
}

/* A long underrun damages the trailer before it too, so the window's own slot is suspected first. */
static void diagnose_packed(const rguard_window *w, const rguard_arena *a,
                            const struct rguard__slot *hit, struct rguard__diagnosis *d)
{
    struct rguard__slot first = *hit, before = *hit;
    for (unsigned i = 0; i < MOST_HEADERS && !before.header_ok; i++) {
        first = before;
        if (!packed_before(a, &first, &before)) {
            break;
        }
    }
    const struct rguard__slot last = last_damaged(a, *hit);
    const bool overran =
        before.header_ok && before.state != RGUARD__FREE && !rguard__packed_intact(a, before.base);
    if (hit->header_ok && hit->state == RGUARD__FREE) {
        blame(w, hit, RGUARD__USE_AFTER_FREE, 0, d);
    } else if (overran && (hit->header_ok || allocation_of(w, &before) != NULL ||
                           allocation_of(w, &last) == NULL)) {
        const uint8_t *end = before.obj + before.len;
        blame(w, &before, RGUARD__OVERRUN, last.obj > end ? (size_t)(last.obj - end) : 0, d);
    } else if (!hit->header_ok) {
        blame(w, &last, RGUARD__UNDERRUN, (size_t)(last.obj - first.obj), d);
    }
}

RGUARD__RAW static void diagnose_guarded(const rguard_window *w, const rguard_arena *a,
                                         const struct rguard__slot *s, struct rguard__diagnosis *d)
{
    const struct rguard__page *span = &a->pages[s->page];
    if (s->state == RGUARD__FREE || rguard__span_hidden(a, span)) {
        blame(w, s, RGUARD__USE_AFTER_FREE, 0, d);
        return;
    }
    if (!rguard__slot_end_intact(a, (uint32_t)rguard__guard_page(span))) {
        blame(w, s, RGUARD__OVERRUN, 0, d);
        return;
    }
    size_t distance = rguard__min((size_t)(s->obj - s->base), rguard__page);
    while (distance > 0 && *(s->obj - distance) == rguard__pattern()) {
        distance--;
    }
    if (distance > 0) {
        blame(w, s, RGUARD__UNDERRUN, distance, d);
    }
}

/* Diagnoses a hit on the guard page of @s, at @address. */
static void diagnose_guard(const rguard_window *w, const rguard_arena *a,
                           const struct rguard__slot *s, uintptr_t address,
                           struct rguard__diagnosis *d)
{
    const uintptr_t end = (uintptr_t)s->end + rguard__page;
    struct rguard__slot next;
    if (end - address <= UNDERRUN_BYTES && rguard__slot_find(a, end, &next) &&
        next.state == RGUARD__LIVE) {
        blame(w, &next, RGUARD__UNDERRUN, (uintptr_t)next.obj - address, d);
    } else {
        blame(w, s, RGUARD__OVERRUN, address + 1 - (uintptr_t)s->end, d);
    }
}

static void diagnose_slot(const rguard_window *w, const rguard_arena *a,
                          const struct rguard_violation *v, struct rguard__diagnosis *d)
{
    struct rguard__slot s;
    const bool at_start = v->kind == RGUARD_V_MAGIC && v->address < (uintptr_t)a->body;
    if (!rguard__slot_find(a, at_start ? (uintptr_t)a->body : v->address, &s)) {
        return;
    }
    const bool guarded = a->pages[s.page].guarded;
    const bool trapped = v->kind == RGUARD_V_SLOT_GUARD || v->kind == RGUARD_V_IO;
    if (v->kind == RGUARD_V_DOUBLE_FREE) {
        blame(w, &s, RGUARD__DOUBLE_FREE, 0, d);
    } else if (trapped && guarded && v->address >= (uintptr_t)s.end) {
        diagnose_guard(w, a, &s, v->address, d);
    } else if (v->kind == RGUARD_V_USE_AFTER_FREE ||
               (trapped && guarded && rguard__span_hidden(a, &a->pages[s.page]))) {
        blame(w, &s, RGUARD__USE_AFTER_FREE, 0, d);
    } else if (v->kind == RGUARD_V_CANARY || at_start) {
        (guarded ? diagnose_guarded : diagnose_packed)(w, a, &s, d);
    }
}
