/* SPDX-License-Identifier: Apache-2.0 */
/* rguard_alloc() and rguard_free().
 *
 * The fast path serves calls outside windows, in arenas that need no special handling. It verifies
 * all that the slow path does, but handles only slots that are intact. Everything else takes the
 * slow path, which finds out what is wrong and reports it. Calls inside a window always do, because
 * they must write the undo log and tell the trap that library code is running. So do all calls in an
 * arena that has a mitigation.
 *
 * For a packed slot, the time goes into a store and a load through the free list, and the checks
 * run in parallel with those. For a guarded slot, it goes into reading 128 bytes of slack twice,
 * from cache lines that compete for the same sets because every object ends a page.
 *
 * Invariant: a call that is refused changes no slot. */
#include "guard/arena/memory/slots_packed.h"
#include "guard/arena/window/window.h"

#include <errno.h>

/* The slower paths stay out of line, so that the fast path need not save registers for them. */
#define NOINLINE __attribute__((noinline))
NOINLINE static int alloc_guarded(rguard_arena *a, size_t len, void **out, uintptr_t pc);
NOINLINE static int free_guarded(rguard_arena *a, void *p, uintptr_t pc);
NOINLINE static int slow_alloc(rguard_arena *a, size_t len, void **out, uintptr_t pc);
NOINLINE static int slow_free(rguard_arena *a, void *p, uintptr_t pc);

/* Allocates a packed slot from its free list. Returns NULL if the fast path does not apply, the
 * list is empty, or its first slot is damaged. */
static inline uint8_t *fast_take(rguard_arena *a, size_t len)
{
    if (len - 1 >= a->fast_len || rguard__thread.window != NULL) {
        return NULL;
    }
    unsigned class_ = rguard__packed_class_of(len);
    uint8_t *slot = a->packed_free[class_];
    uint64_t meta, next;
    if (slot == NULL || !rguard__packed_is_free(a, slot, &meta, &next)) {
        return NULL;
    }
    a->packed_free[class_] = (uint8_t *)(uintptr_t)next;
    rguard__packed_make_live(a, slot, slot, rguard__meta_next(meta, len));
    if (__builtin_expect(a->tracked != 0, 0)) {
        rguard__stamp(a, slot, slot + RGUARD__HEADER + len + RGUARD__TRAILER);
    }
    a->allocs++;
    rguard__count_live(a, len);
    return slot + RGUARD__HEADER;
}

int rguard_alloc(rguard_arena *a, size_t len, void **out)
{
    if (__builtin_expect(a != NULL && out != NULL, 1)) {
        uint8_t *obj = fast_take(a, len);
        if (__builtin_expect(obj != NULL, 1)) {
            *out = obj;
            return 0;
        }
    }
    return alloc_guarded(a, len, out, (uintptr_t)__builtin_return_address(0));
}

/* Frees @obj and returns true, if the fast path applies and @obj is a live, intact packed slot of
 * @a. */
RGUARD__RAW static inline bool fast_release(rguard_arena *a, uint8_t *obj)
{
    uint8_t *slot = (uint8_t *)((uintptr_t)obj - RGUARD__HEADER); /* obj may be anything */
    if ((uintptr_t)slot - (uintptr_t)a->body >= a->fast_bytes || rguard__thread.window != NULL ||
        rguard__is_slow_free(a)) {
        return false;
    }
    uint64_t meta = rguard__word(slot + 8);
    uint64_t check = rguard__packed_check(a->key, slot, meta);
    uint32_t len = rguard__meta_len(meta);
    if (rguard__word(slot) != check || rguard__word(obj + len) != rguard__packed_trailer(check)) {
        return false;
    }
    rguard__packed_push(a, slot, slot, meta ^ RGUARD__META_FLIP);
    if (__builtin_expect(a->tracked != 0, 0)) {
        rguard__stamp(a, slot, slot + RGUARD__FREE_BYTES);
    }
    a->frees++;
    a->live_bytes -= len;
    return true;
}

int rguard_free(rguard_arena *a, void *p)
{
    if (__builtin_expect(a != NULL && fast_release(a, p), 1)) {
        return 0;
    }
    return free_guarded(a, p, (uintptr_t)__builtin_return_address(0));
}

static int alloc_guarded(rguard_arena *a, size_t len, void **out, uintptr_t pc)
{
    if (a != NULL && a->fast_guarded && out != NULL && rguard__thread.window == NULL) {
        uint8_t *obj = rguard__guarded_fast_take(a, len);
        if (obj != NULL) {
            a->allocs++;
            rguard__count_live(a, len);
            *out = obj;
            return 0;
        }
    }
    return slow_alloc(a, len, out, pc);
}

static int free_guarded(rguard_arena *a, void *p, uintptr_t pc)
{
    if (a != NULL && a->fast_guarded && rguard__thread.window == NULL) {
        size_t len = rguard__guarded_fast_release(a, p);
        if (len != 0) {
            a->frees++;
            a->live_bytes -= len;
            return 0;
        }
    }
    return slow_free(a, p, pc);
}

size_t rguard_slot_len(const rguard_arena *a, const void *p)
{
    struct rguard__slot s;
    if (a == NULL || !rguard__slot_find(a, (uintptr_t)p, &s) || !s.header_ok ||
        s.state != RGUARD__LIVE || (s.flags & RGUARD__IS_HELD) != 0 ||
        rguard__slot_start(&s) != p) {
        return 0;
    }
    return rguard__slot_length(&s);
}

/* ---- the slow path --------------------------------------------------------------------------- */

/* Returns true if this thread may not allocate or free in @a now: the arena is sealed, it is not
 * held by this thread's window (if either has one), or that window only reads. */
static bool closed(const rguard_arena *a)
{
    return rguard__sealed(a) || a->window != rguard__thread.window ||
           (a->window != NULL && a->window->reading);
}

/* Allocates in an arena that has mitigations, and stores those of the new slot in *@flags. In a
 * full arena the held slots give way, oldest first, up to one that a rewind would need. */
static int take_mitigated(rguard_arena *a, size_t len, uintptr_t pc, uint8_t *flags, void **obj)
{
    for (;;) {
        *flags = (uint8_t)rguard__rules_find(&a->rules, pc);
        const int rv = *flags == 0 ? rguard__slot_take(a, len, obj)
                                   : rguard__mitigated_take(a, len, flags, obj);
        if (rv != RGUARD_EARENAFULL) {
            return rv;
        }
        const uint8_t *oldest = rguard__held_oldest(a);
        if (oldest == NULL || (a->window != NULL && rguard__undo_names(a->window, oldest))) {
            rguard__padding_blame(a, len);
            return rv;
        }
        rguard__held_free_oldest(a);
    }
}

static int slow_alloc(rguard_arena *a, size_t len, void **out, uintptr_t pc)
{
    if (a == NULL || out == NULL || len == 0) {
        return -EINVAL;
    }
    if (len > RGUARD__SLOT_MAX) {
        return RGUARD_ETOOBIG;
    }
    if (__builtin_expect(closed(a), 0)) {
        return RGUARD_ESTATE;
    }
    rguard__review(a->window);
    rguard__enter();
    void *obj;
    uint8_t flags = 0;
    int rv = __builtin_expect(a->mitigates, 0) ? take_mitigated(a, len, pc, &flags, &obj)
                                               : rguard__slot_take(a, len, &obj);
    if (__builtin_expect(rv != 0, 0)) {
        rguard__leave();
        return rv == RGUARD_ECANARY ? rguard__refuse(a, rv, (uintptr_t)obj, pc) : rv;
    }
    a->allocs++;
    rguard__count_live(a, len + rguard__padding(flags));
    rguard_window *w = a->window;
    if (w != NULL) {
        (void)rguard__undo_note(w, RGUARD__UNDO_ALLOC, obj);
        w->allocations[w->n_allocations++ % RGUARD__ALLOCATIONS] =
            (struct rguard__allocation){obj, pc, flags};
    }
    if (a->traces != NULL) {
        rguard__slot_trace(a, obj, RGUARD__TRACE_ALLOC, pc);
    }
    rguard__review(a->window); /* protects the pages that the allocator has written */
    rguard__leave();
    *out = (uint8_t *)obj + rguard__padding_before(flags);
    return 0;
}

/* Returns 0, with the slot in @s, if @p may be freed, and otherwise the error for rguard_free(). */
static int free_check(const rguard_arena *a, const void *p, struct rguard__slot *s)
{
    if (!rguard__slot_find(a, (uintptr_t)p, s)) {
        return RGUARD_EWRONGARENA;
    }
    if (!s->header_ok) { /* the header is damaged: is p at least where an object starts? */
        return p == s->obj || a->mitigates ? RGUARD_ECANARY : RGUARD_EWRONGARENA;
    }
    if (p != rguard__slot_start(s)) {
        return RGUARD_EWRONGARENA;
    }
    const bool refused = (s->flags & (RGUARD__IS_HELD | RGUARD__IGNORE_FREE)) == RGUARD__IS_HELD;
    if (refused || (s->state != RGUARD__LIVE && !RGUARD__IS_OFF(a->off, RGUARD__OFF_DOUBLE_FREE))) {
        return RGUARD_EDOUBLEFREE;
    }
    return rguard__slot_intact(a, s, false) ? 0 : RGUARD_ECANARY;
}

/* Does what the mitigation of @s asks for at its free. Returns false if the slot is to be freed as
 * usual. */
static bool is_held_back(rguard_arena *a, struct rguard__slot *s)
{
    if ((s->flags & RGUARD__IS_HELD) != 0) {
        a->hits[RGUARD__DOUBLE_FREE]++;
        return true;
    }
    rguard__padding_count(a, s);
    if (!rguard__may_hold(a, s)) {
        rguard__padding_charge(a, s, -1);
        return false;
    }
    rguard__slot_hold(a, s);
    if (a->window != NULL) {
        rguard__undo_note_hold(a->window, s);
    } else {
        rguard__held_review(a);
    }
    return true;
}

static int slow_free(rguard_arena *a, void *p, uintptr_t pc)
{
    if (a == NULL) {
        return -EINVAL;
    }
    if (p == NULL) {
        return 0;
    }
    if (__builtin_expect(closed(a), 0)) {
        return RGUARD_ESTATE;
    }
    rguard__review(a->window);
    rguard__enter();
    struct rguard__slot s;
    int rv = free_check(a, p, &s);
    if (__builtin_expect(rv != 0, 0)) {
        a->refused_frees++;
        rguard__leave();
        return rguard__refuse(a, rv, (uintptr_t)p, pc);
    }
    if (__builtin_expect(s.flags == 0, 1) || !is_held_back(a, &s)) {
        a->frees++;
        a->live_bytes -= s.len;
        if (a->window != NULL && rguard__undo_note(a->window, RGUARD__UNDO_FREE, s.obj)) {
            (void)rguard__slot_mark(a, &s, RGUARD__DYING);
        } else {
            rguard__slot_release(a, &s, true);
        }
    }
    if (a->traces != NULL) {
        rguard__slot_trace(a, p, RGUARD__TRACE_FREE, pc);
    }
    rguard__review(a->window);
    rguard__leave();
    return 0;
}
