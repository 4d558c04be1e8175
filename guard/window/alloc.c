/* SPDX-License-Identifier: Apache-2.0 */
/* rguard_alloc() and rguard_free().
 *
 * The quick way is for windowless calls in arenas with nothing special about them: it verifies all
 * that the careful one does, and takes nothing that is not exactly as it should be. What it does
 * not take, or take on, goes the careful way, which finds out what is wrong and says so. Inside a
 * window there is a log to write, and a fault must find out that our code is running.
 *
 * Where the time goes: for a packed slot, into a store and a load through the free list, beside
 * which the checks run. For a guarded one, into two looks at 128 bytes of slack, on lines that
 * share cache sets because every object ends a page.
 *
 * Invariant: a call that is refused changes no slot. */
#include "guard/memory/slots_packed.h"
#include "guard/window/window.h"

#include <errno.h>

#define NOINLINE __attribute__((noinline)) /* or the quick way pays for its registers */
NOINLINE static int alloc_guarded(rguard_arena *a, size_t len, void **out, uintptr_t pc);
NOINLINE static int free_guarded(rguard_arena *a, void *p, uintptr_t pc);
NOINLINE static int slow_alloc(rguard_arena *a, size_t len, void **out, uintptr_t pc);
NOINLINE static int slow_free(rguard_arena *a, void *p, uintptr_t pc);

/* A free slot of the right class that is intact, made live; or NULL. */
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

/* Is @obj a live slot of @a, and whole? Then it is free now. */
RGUARD__RAW static inline bool fast_release(rguard_arena *a, uint8_t *obj)
{
    uint8_t *slot = (uint8_t *)((uintptr_t)obj - RGUARD__HEADER); /* obj may be anything */
    if ((uintptr_t)slot - (uintptr_t)a->body >= a->fast_bytes || rguard__thread.window != NULL) {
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
        s.state != RGUARD__LIVE || s.obj != p) {
        return 0;
    }
    return s.len;
}

/* ---- the careful way ------------------------------------------------------------------------- */

/* Nothing can be allocated or freed now; by this thread's window not where it has no log for it. */
static bool closed(const rguard_arena *a)
{
    return rguard__sealed(a) || a->window != rguard__thread.window ||
           (a->window != NULL && a->window->reading);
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
    int rv = rguard__slot_take(a, len, &obj);
    if (__builtin_expect(rv != 0, 0)) {
        rguard__leave();
        return rv == RGUARD_ECANARY ? rguard__refuse(a, rv, (uintptr_t)obj, pc) : rv;
    }
    a->allocs++;
    rguard__count_live(a, len);
    if (a->window != NULL) {
        (void)rguard__undo_note(a->window, RGUARD__UNDO_ALLOC, obj);
    }
    if (a->traces != NULL) {
        rguard__slot_trace(a, obj, RGUARD__TRACE_ALLOC, pc);
    }
    rguard__review(a->window); /* closes the pages that we have written */
    rguard__leave();
    *out = obj;
    return 0;
}

/* 0 when @p may be freed: @s is then its slot. */
static int free_check(const rguard_arena *a, const void *p, struct rguard__slot *s)
{
    if (!rguard__slot_find(a, (uintptr_t)p, s)) {
        return RGUARD_EWRONGARENA;
    }
    if (!s->header_ok) { /* the header is damaged: is p at least where an object starts? */
        return p == s->obj ? RGUARD_ECANARY : RGUARD_EWRONGARENA;
    }
    if (p != s->obj) {
        return RGUARD_EWRONGARENA;
    }
    if (s->state != RGUARD__LIVE && !RGUARD__IS_OFF(a->off, RGUARD__OFF_DOUBLE_FREE)) {
        return RGUARD_EDOUBLEFREE;
    }
    return rguard__slot_intact(a, s, false) ? 0 : RGUARD_ECANARY;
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
    a->frees++;
    a->live_bytes -= s.len;
    if (a->window != NULL && rguard__undo_note(a->window, RGUARD__UNDO_FREE, p)) {
        (void)rguard__slot_mark(a, &s, RGUARD__DYING);
    } else {
        rguard__slot_release(a, &s, true);
    }
    if (a->traces != NULL) {
        rguard__slot_trace(a, p, RGUARD__TRACE_FREE, pc);
    }
    rguard__review(a->window);
    rguard__leave();
    return 0;
}
