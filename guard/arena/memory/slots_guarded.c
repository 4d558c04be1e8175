/* SPDX-License-Identifier: Apache-2.0 */
/* Guarded slots, and the quarantine. A span is one slot of 1, 2, 4 .. 4096 pages and its guard
 * page, or a page with a pattern instead (guard_budget.c).
 *
 *     live   [unused ... slack pattern, at most one page][object, len bytes][guard page]
 *     free   the same; the object's first bytes (at most 16) are the pattern too
 *     held   [guard ................................................][guard page]
 *
 *             take                 free              quarantine full
 *     FREE ----------> LIVE ----------------> HELD ------------------> FREE
 *                        |  in a window                ^
 *                        +--------------> DYING -------+ commit;  back to LIVE by an abort
 *
 * In arenas with a quarantine (kinds quarantined and sampled) a freed slot loses its pages at once,
 * if it has a guard or can have one: a DYING slot keeps its contents under PROT_NONE, and the pages
 * of a HELD slot become guards. The oldest HELD slot leaves the quarantine first.
 *
 * Invariant: state, length and place of a slot are in the page record, out of any overrun's reach;
 * a page that this file made inaccessible is never read by it. */
#include "guard/arena/memory/memory.h"

/* This many bytes at the start of a free object hold the fill pattern, to detect a write after
 * free. */
#define FREE_PATTERN 16u
/* Sampled slots use at most 1/8 of an arena. */
#define SAMPLE_SHARE 8u

static unsigned class_of(size_t len)
{
    size_t pages = (len + rguard__page - 1) >> rguard__page_shift;
    return pages <= 1 ? 0 : 64u - (unsigned)__builtin_clzl(pages - 1);
}

bool rguard__guarded_find(const rguard_arena *a, uint32_t first, struct rguard__slot *s)
{
    const struct rguard__page *span = &a->pages[first];
    s->base = rguard__page_at(a, first);
    s->end = s->base + ((size_t)(span->pages - 1) << rguard__page_shift);
    s->len = span->len;
    s->obj = s->end - s->len;
    s->page = first;
    s->class_ = span->class_;
    s->state = span->state;
    s->flags = span->flags;
    s->header_ok = true;
    return span->state != 0;
}

bool rguard__guarded_intact(const rguard_arena *a, const struct rguard__slot *s, bool full)
{
    if (rguard__span_hidden(a, &a->pages[s->page])) {
        return true;
    }
    size_t slack =
        rguard__min((size_t)(s->obj - s->base), full ? rguard__page : RGUARD__NEAR_SLACK);
    return rguard__slot_end_intact(a, s->page + a->pages[s->page].pages - 1) &&
           rguard__raw_is(s->obj - slack, rguard__pattern(), slack) &&
           (s->state != RGUARD__FREE ||
            rguard__raw_is(s->obj, rguard__pattern(), rguard__min(s->len, FREE_PATTERN)));
}

static void fill_slack(rguard_arena *a, const struct rguard__slot *s)
{
    size_t slack = rguard__min((size_t)(s->obj - s->base), rguard__page);
    if (slack > 0) {
        rguard__raw_fill(s->obj - slack, rguard__pattern(), slack);
        rguard__stamp(a, s->obj - slack, s->obj);
    }
}

static void put_free(rguard_arena *a, const struct rguard__slot *s)
{
    struct rguard__page *span = &a->pages[s->page];
    size_t len = rguard__min(s->len, FREE_PATTERN);
    rguard__raw_fill(s->obj, rguard__pattern(), len);
    rguard__stamp(a, s->obj, s->obj + len);
    rguard__stamp_page(a, s->page);
    span->state = RGUARD__FREE;
    span->next = a->guarded_free[s->class_];
    a->guarded_free[s->class_] = s->page + 1;
}

/* ---- the fast path: one-page slots with a guard, outside windows, no quarantine -------------- */

uint8_t *rguard__guarded_fast_take(rguard_arena *a, size_t len)
{
    uint32_t first = a->guarded_free[0];
    struct rguard__page *span = &a->pages[first - 1];
    if (first == 0 || span->len != len || len < FREE_PATTERN || span[1].state == RGUARD__NO_GUARD) {
        return NULL;
    }
    uint8_t *obj = rguard__page_at(a, first) - len;
    if (!rguard__near_intact(obj, len) || !rguard__raw_is(obj, rguard__pattern(), FREE_PATTERN)) {
        return NULL;
    }
    a->guarded_free[0] = span->next;
    span->state = RGUARD__LIVE;
    rguard__stamp(a, obj, obj + len);
    return obj;
}

size_t rguard__guarded_fast_release(rguard_arena *a, uint8_t *obj)
{
    size_t offset = (size_t)(obj - a->body);
    uint32_t page = (uint32_t)(offset >> rguard__page_shift);
    if (offset >= (size_t)a->n_pages << rguard__page_shift || rguard__is_slow_free(a)) {
        return 0;
    }
    struct rguard__page *span = &a->pages[page];
    size_t len = rguard__guarded_live(a, obj);
    if (len < FREE_PATTERN || !rguard__near_intact(obj, len)) {
        return 0;
    }
    rguard__raw_fill(obj, rguard__pattern(), FREE_PATTERN);
    rguard__stamp(a, obj, obj + FREE_PATTERN);
    span->state = RGUARD__FREE;
    span->next = a->guarded_free[0];
    a->guarded_free[0] = page + 1;
    return len;
}

/* ---- quarantine ------------------------------------------------------------------------------ */

bool rguard__guarded_evict(rguard_arena *a)
{
    struct rguard__slot s;
    if (a->held.first == 0 || !rguard__guarded_find(a, a->held.first - 1, &s)) {
        return false;
    }
    RGUARD_TEST_ASSERT(s.state == RGUARD__HELD && a->held.slots > 0);
    size_t bytes = (size_t)(s.end - s.base);
    a->held.first = a->pages[s.page].next;
    a->held.last = a->held.first == 0 ? 0 : a->held.last;
    a->held.slots--;
    a->held.bytes -= bytes;
    if (rguard__seal_discard(a, s.base, bytes) == 0) { /* on failure the slot is leaked */
        rguard__audit_cleared(a, s.base, bytes);
        rguard__slot_poison(a, s.base, bytes);
        rguard__stamp(a, s.base, s.end); /* the next image must copy these pages */
        fill_slack(a, &s);
        put_free(a, &s);
    }
    return true;
}

/* Puts @s into the quarantine, and evicts older slots if that is over its limit. Returns false if
 * the slot's pages cannot be turned into guards. */
static bool hold(rguard_arena *a, const struct rguard__slot *s)
{
    struct rguard__page *span = &a->pages[s->page];
    size_t bytes = (size_t)(s->end - s->base);
    bool hidden = rguard__span_hidden(a, &a->pages[s->page]);
    if (RGUARD__IS_OFF(a->off, RGUARD__OFF_QUARANTINE) || !rguard__slot_guard_give(a, s->page) ||
        rguard__guard_hidden(s->base, bytes, hidden) != 0) {
        return false;
    }
    span->state = RGUARD__HELD;
    span->next = 0;
    if (a->held.last != 0) {
        a->pages[a->held.last - 1].next = s->page + 1;
        rguard__stamp_page(a, a->held.last - 1);
    } else {
        a->held.first = s->page + 1;
    }
    a->held.last = s->page + 1;
    a->held.slots++;
    a->held.bytes += bytes;
    rguard__stamp(a, s->base, s->end);
    /* The new slot is never evicted: even one larger than the quarantine stays until the next
     * free. */
    while ((a->held.bytes > a->quarantine_cap || rguard__slot_guards_scarce(a)) &&
           a->held.first != a->held.last) {
        (void)rguard__guarded_evict(a);
    }
    return true;
}

void rguard__guarded_release(rguard_arena *a, const struct rguard__slot *s, bool want_hold)
{
    if (a->quarantine_cap != 0 && want_hold && hold(a, s)) {
        return;
    }
    if (rguard__span_hidden(a, &a->pages[s->page]) &&
        rguard__show(s->base, (size_t)(s->end - s->base)) != 0) {
        a->pages[s->page].state = RGUARD__HELD; /* out of mappings: leaked until a reset */
        return;
    }
    put_free(a, s);
}

bool rguard__guarded_state(rguard_arena *a, const struct rguard__slot *s, uint8_t state)
{
    size_t bytes = (size_t)(s->end - s->base);
    bool hides = !RGUARD__IS_OFF(a->off, RGUARD__OFF_QUARANTINE);
    /* Show the pages before changing the state, and hide them after. The child of a fork in between
     * then never finds a slot that is recorded as readable but is not. */
    if (hides && rguard__span_hidden(a, &a->pages[s->page]) && rguard__show(s->base, bytes) != 0) {
        return false;
    }
    a->pages[s->page].state = state;
    rguard__stamp_page(a, s->page);
    if (hides && rguard__span_hidden(a, &a->pages[s->page])) {
        /* If this fails for lack of a mapping, a stale pointer traps only once the slot is HELD. */
        (void)rguard__hide(s->base, bytes);
    }
    return true;
}

/* ---- giving pages back ----------------------------------------------------------------------- */

void *rguard__guarded_drain(rguard_arena *a, unsigned class_)
{
    struct rguard__slot s;
    while (a->guarded_free[class_] != 0) {
        const uint32_t first = a->guarded_free[class_] - 1, pages = a->pages[first].pages;
        rguard__guarded_find(a, first, &s);
        if (!rguard__guarded_intact(a, &s, false)) {
            return s.obj;
        }
        if (rguard__slot_guard_remove(a, first) != 0) {
            break; /* The slot stays, and serves its own size class. */
        }
        a->guarded_free[class_] = a->pages[first].next;
        a->guarded_pages -= pages;
        rguard__span_release(a, first);
        rguard__seal_give_back(a, first, pages);
    }
    return NULL;
}

/* ---- take ------------------------------------------------------------------------------------ */

/* Makes a new span for a slot of @class_, and stores its first page in *first. */
static int make(rguard_arena *a, unsigned class_, bool guard, uint32_t *first)
{
    RGUARD_ASSERT(class_ < RGUARD__GUARDED_CLASSES);
    size_t pages = (size_t)1 << class_;
    if (a->slots == RGUARD_SLOTS_SAMPLED &&
        a->guarded_pages + pages + 1 > a->n_pages / SAMPLE_SHARE) {
        return RGUARD_EARENAFULL;
    }
    int64_t span = rguard__span_take(a, pages + 1, class_);
    if (span < 0) {
        return RGUARD_EARENAFULL;
    }
    a->pages[span].guarded = true;
    a->guarded_pages += (uint32_t)pages + 1;
    if (guard) {
        (void)rguard__slot_guard_give(a, (uint32_t)span);
    } else {
        rguard__slot_end_renew(a, (uint32_t)span + (uint32_t)pages);
    }
    *first = (uint32_t)span;
    return 0;
}

/* Returns true if the quarantine contains a slot of @class_. */
static bool holds(const rguard_arena *a, unsigned class_)
{
    uint32_t at = a->held.first;
    while (at != 0 && a->pages[at - 1].class_ != class_) {
        at = a->pages[at - 1].next;
    }
    return at != 0;
}

/* Makes a new slot of @class_. If the arena is full but the quarantine has such a slot, it evicts
 * the oldest slots until that one is free, and takes it. */
static int make_or_evict(rguard_arena *a, unsigned class_, bool guard, uint32_t *first)
{
    int rv = make(a, class_, guard, first);
    bool held = rv == RGUARD_EARENAFULL && holds(a, class_);
    while (held && a->guarded_free[class_] == 0 && rguard__guarded_evict(a)) {
    }
    if (rv != 0 && a->guarded_free[class_] != 0) {
        *first = a->guarded_free[class_] - 1;
        a->guarded_free[class_] = a->pages[*first].next;
        rv = 0;
    }
    return rv;
}

size_t rguard__guarded_pages(size_t len)
{
    return ((size_t)1 << class_of(len)) + 1;
}

bool rguard__guarded_ready(const rguard_arena *a, size_t len)
{
    return a->guarded_free[class_of(len)] != 0;
}

int rguard__guarded_take(rguard_arena *a, size_t len, bool guard, void **obj)
{
    unsigned class_ = class_of(len);
    uint32_t first;
    struct rguard__slot s;
    bool filled = false;
    if (a->guarded_free[class_] != 0) {
        first = a->guarded_free[class_] - 1;
        rguard__guarded_find(a, first, &s);
        if (!rguard__guarded_intact(a, &s, false) && !RGUARD__IS_OFF(a->off, RGUARD__OFF_CANARY)) {
            *obj = s.obj;
            return RGUARD_ECANARY;
        }
        filled = s.len == len;
        a->guarded_free[class_] = a->pages[first].next;
        if (guard) {
            (void)rguard__slot_guard_give(a, first);
        }
    } else {
        int rv = make_or_evict(a, class_, guard, &first);
        if (rv != 0) {
            return rv;
        }
    }
    rguard__stamp_page(a, first);
    a->pages[first].len = (uint32_t)len;
    a->pages[first].flags = 0;
    a->pages[first].state = RGUARD__LIVE;
    rguard__guarded_find(a, first, &s);
    rguard__stamp(a, s.obj, s.end);
    if (!filled) {
        fill_slack(a, &s);
    }
    *obj = s.obj;
    return 0;
}
