/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the arena and the slot of an address, and who allocated and freed that slot. This fills
 * violation records and implements rguard_owner().
 *
 * Invariant: the answer comes from the arena table and the page records; the body is read only for
 * the header of a packed slot, which says DAMAGED when its check word fails. rguard__slot_history()
 * is called by the fault handler: it reads control memory and nothing else. */
#include "guard/arena/memory/memory.h"

#include <errno.h>
#include <unistd.h>

/* Returns the allocation and free traces of the guarded slot that @page belongs to, or NULL. */
static struct rguard__slot_trace *traces_of(const rguard_arena *a, size_t page)
{
    if (a->traces == NULL || page >= a->n_pages) {
        return NULL;
    }
    const struct rguard__page *span = rguard__guarded_span(a->pages, page);
    return span != NULL ? &a->traces[2 * (span - a->pages)] : NULL;
}

void rguard__slot_trace(const rguard_arena *a, const void *obj, int which, uintptr_t pc)
{
    RGUARD_ASSERT(which == RGUARD__TRACE_ALLOC || which == RGUARD__TRACE_FREE);
    struct rguard__slot_trace *t = traces_of(a, rguard__page_of(a, (uintptr_t)obj));
    if (t == NULL) {
        return;
    }
    if (which == RGUARD__TRACE_ALLOC) {
        t[RGUARD__TRACE_FREE].n = 0;
        t[RGUARD__TRACE_FREE].tid = 0;
    }
    t[which].tid = (uint32_t)gettid();
    t[which].n = rguard__backtrace_own(t[which].frames, RGUARD_SLOT_FRAMES, pc);
}

static uint32_t copy_frames(uint64_t *to, const struct rguard__slot_trace *t)
{
    uint32_t n = t->n <= RGUARD_SLOT_FRAMES ? t->n : 0;
    memcpy(to, t->frames, n * sizeof to[0]);
    return n;
}

/* ---- for a violation ------------------------------------------------------------------------- */

void rguard__slot_history(const rguard_arena *a, size_t page, struct rguard_violation *v)
{
    const struct rguard__slot_trace *t = traces_of(a, page);
    if (t != NULL) {
        v->alloc_tid = t[RGUARD__TRACE_ALLOC].tid;
        v->free_tid = t[RGUARD__TRACE_FREE].tid;
        v->n_alloc_frames = copy_frames(v->alloc_frames, &t[RGUARD__TRACE_ALLOC]);
        v->n_free_frames = copy_frames(v->free_frames, &t[RGUARD__TRACE_FREE]);
    }
}

void rguard__name_arena(struct rguard_violation *v, const rguard_arena *a)
{
    v->arena_id = a->id;
    memcpy(v->arena, a->name, sizeof v->arena);
    v->offset = (int64_t)(v->address - (uintptr_t)a->body);
}

void rguard__violation_init(struct rguard_violation *v, uint32_t kind, uint32_t class_,
                            const rguard_arena *a, uintptr_t address, uintptr_t pc)
{
    memset(v, 0, sizeof *v);
    v->kind = kind;
    v->class_ = class_;
    v->address = address;
    v->pc = pc;
    if (a != NULL) {
        rguard__name_arena(v, a);
    }
    rguard__violation_now(v);
    v->n_frames = rguard__backtrace_own(v->frames, RGUARD_VIOLATION_FRAMES, pc);
    if (a != NULL && v->offset >= 0) {
        rguard__slot_history(a, (size_t)v->offset >> rguard__page_shift, v);
    }
}

void rguard__violation_undeclared(struct rguard_violation *v, const rguard_arena *a,
                                  const struct rguard__undeclared *found, uintptr_t pc)
{
    rguard__violation_init(v, RGUARD_V_UNDECLARED_WRITE, RGUARD_CLASS_IMPRECISE, a,
                           (uintptr_t)found->first, pc);
    v->pages = (uint32_t)found->pages;
    v->access = RGUARD_ACCESS_WRITE;
}

/* ---- for the program ------------------------------------------------------------------------- */

static uint32_t state_of(const struct rguard__slot *s)
{
    switch (s->header_ok ? s->state : 0) {
        case RGUARD__LIVE:
            return (s->flags & RGUARD__IS_HELD) != 0 ? RGUARD_OWNER_HELD : RGUARD_OWNER_LIVE;
        case RGUARD__FREE:
            return RGUARD_OWNER_FREE;
        case RGUARD__DYING:
            return RGUARD_OWNER_DYING;
        case RGUARD__HELD:
            return RGUARD_OWNER_HELD;
        default:
            return RGUARD_OWNER_DAMAGED;
    }
}

static void describe(rguard_arena *a, uintptr_t p, struct rguard_owner *o)
{
    struct rguard__slot s;
    o->arena = a;
    memcpy(o->name, a->name, sizeof o->name);
    if (!rguard__in_body(a, p)) {
        o->state = RGUARD_OWNER_OUTER;
        return;
    }
    o->state = RGUARD_OWNER_UNUSED;
    if (!rguard__slot_find(a, p, &s)) {
        return;
    }
    o->state = state_of(&s);
    o->object = s.header_ok ? rguard__slot_start(&s) : s.obj;
    o->len = s.header_ok ? rguard__slot_length(&s) : 0;
    o->offset = (int64_t)(p - (uintptr_t)o->object);
    const struct rguard__slot_trace *t = traces_of(a, s.page);
    if (t != NULL) {
        o->alloc_tid = t[RGUARD__TRACE_ALLOC].tid;
        o->free_tid = t[RGUARD__TRACE_FREE].tid;
        o->n_alloc_frames = copy_frames(o->alloc_frames, &t[RGUARD__TRACE_ALLOC]);
        o->n_free_frames = copy_frames(o->free_frames, &t[RGUARD__TRACE_FREE]);
    }
}

int rguard_owner(const void *p, struct rguard_owner *out)
{
    if (out == NULL || out->size < sizeof out->size) {
        return -EINVAL;
    }
    rguard_arena *a = rguard__arena_at((uintptr_t)p, RGUARD__PUBLIC);
    if (a == NULL) {
        return RGUARD_EWRONGARENA;
    }
    struct rguard_owner o = {.size = out->size};
    rguard__enter();
    describe(a, (uintptr_t)p, &o);
    rguard__leave();
    memcpy(out, &o, rguard__min(out->size, sizeof o));
    return 0;
}
