/* SPDX-License-Identifier: Apache-2.0 */
/* Classifies the address of a fault: an outer guard, a sealed page, the guard of a slot, a slot in
 * quarantine, a block of the guarded heap, the end of a stack, or an unknown address.
 *
 * Invariant: only the table of arenas and control mappings are read, never an arena's body. */
#include "guard/fault/fault.h"

/* A runtime such as the JVM probes its stack up to this far below the stack pointer. */
#define STACK_PROBE ((uintptr_t)128 << 10)

/* Classifies a fault inside an arena's body. If this thread's window holds the arena, two cases are
 * PRECISE: a hit on the guard page of a live slot, whose object ends right there, so that no
 * earlier byte was out of bounds; and a hit on a freed slot that has been inaccessible since its
 * free. */
static void attribute_slot(struct rguard_violation *v, const rguard_arena *a)
{
    size_t page = (size_t)v->offset >> rguard__page_shift;
    const struct rguard__page *span = rguard__guarded_span(a->pages, page);
    if (span == NULL) {
        return;
    }
    size_t guard = rguard__guard_page(span);
    bool held = rguard__span_hidden(a, span);
    if (page != guard && !held) {
        return;
    }
    v->kind = page == guard ? RGUARD_V_SLOT_GUARD : RGUARD_V_USE_AFTER_FREE;
    v->slot_offset = v->offset - (int64_t)(guard << rguard__page_shift);
    rguard__slot_history(a, page, v);
    if ((span->state == RGUARD__LIVE || held) && a->window != NULL &&
        a->window == rguard__thread.window) {
        v->class_ = RGUARD_CLASS_PRECISE;
    }
}

/* Returns true if @v is a write to a page of data or magic words that is read-only at the
 * moment. */
static bool is_sealed(const struct rguard_violation *v, const rguard_arena *a)
{
    if (v->access == RGUARD_ACCESS_READ || (a->alias == 0 && !rguard__sealed(a)) ||
        !rguard__between_guards(a, v->address)) {
        return false;
    }
    return !rguard__in_body(a, v->address) ||
           !rguard__page_empty(a, rguard__page_of(a, v->address));
}

void rguard__attribute(struct rguard_violation *v, int signo)
{
    v->class_ = RGUARD_CLASS_IMPRECISE;
    if (signo == SIGILL || signo == SIGTRAP || signo == SIGFPE || signo == SIGABRT) {
        v->kind = RGUARD_V_SIGNAL;
        return;
    }
    v->kind = RGUARD_V_WILD;
    const rguard_arena *a = rguard__arena_at(v->address, RGUARD__PUBLIC);
    bool hidden = a == NULL;
    if (hidden) {
        a = rguard__arena_at(v->address, RGUARD__HIDDEN);
    }
    if (a == NULL) {
        if (rguard__trap_options.heap != NULL) {
            (void)rguard__trap_options.heap->attribute(v);
        }
        return;
    }
    rguard__name_arena(v, a);
    if (signo == SIGBUS) { /* the memory itself is gone: a truncated file, a bad module */
        v->kind = RGUARD_V_SIGNAL;
        return;
    }
    if (hidden) { /* only an overrun can fault in the writable view */
        v->offset -= a->alias;
        v->kind = v->offset < 0 ? RGUARD_V_GUARD_LOW : RGUARD_V_GUARD_HIGH;
    } else if (is_sealed(v, a)) {
        v->kind = RGUARD_V_SEALED_WRITE;
        v->class_ = rguard__thread.window != NULL ? RGUARD_CLASS_PRECISE : v->class_;
    } else if (v->address < (uintptr_t)a->body) {
        v->kind = RGUARD_V_GUARD_LOW;
    } else if (v->address >= (uintptr_t)a->body_end) {
        v->kind = RGUARD_V_GUARD_HIGH;
    } else {
        attribute_slot(v, a);
    }
}

/* A stack overflow faults below the end of the thread's stack or in its guard, near the stack
 * pointer. For a thread that never called this library (most of a JVM's), that end is unknown, and
 * only the distance from the stack pointer decides. */
bool rguard__is_stack_overflow(uintptr_t address, uintptr_t sp)
{
    uintptr_t low = rguard__thread.stack_low;
    uintptr_t apart = address > sp ? address - sp : sp - address;
    if (low == 0) {
        return apart <= (address < sp ? STACK_PROBE : rguard__page);
    }
    return apart <= RGUARD__FRAME_MAX && address + RGUARD__FRAME_MAX >= low &&
           address < low + RGUARD__STACK_GUARD_MAX;
}
