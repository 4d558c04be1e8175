/* SPDX-License-Identifier: Apache-2.0 */
/* Blocks that end at a guard page, so that an overflow faults at once, and a bad read too.
 *
 *     span    [untouched ...][pattern   block   pattern][guard page][untouched ...]
 *                            ^ page                     ^ page
 *
 * The pattern after the block is less than its alignment, unless the block was resized in place. A
 * freed block loses its pages at once, and they stay inaccessible while it is in quarantine. Spans
 * have powers of two as sizes and are never merged: a free one holds address space, but no memory.
 *
 * Invariant: a span that is neither live nor in quarantine is accessible and reads as zeros. */
#include "guard/heap/heap.h"
#include "guard/support/linux.h"

#include <dlfcn.h>
#include <sys/mman.h>
#include <sys/sysinfo.h>
#include <unwind.h>

#define ORDERS 48u
/* A span of this order or more gets a hard guard. A light one would cost page tables for the whole
 * block when that is freed, even if the program has never touched it. */
#define HARD_ORDER 26u
/* The quarantine holds at most so many spans, and so many bytes of address space. */
#define QUARANTINE_SPANS          256u
#define QUARANTINE_BYTES          ((size_t)1 << 30)
#define THOROUGH_QUARANTINE_SPANS 65536u
/* The size of a block from here on is compared with the machine's memory. */
#define HUGE_BYTES ((size_t)1 << 28)

static pthread_mutex_t lock;
static struct rguard__span *free_spans[ORDERS];
static struct
{
    struct rguard__span *first, *last;
    size_t n, bytes;
} quarantine;
/* These count the live blocks' bytes, the live blocks with a guard, the small ones among them, and
 * the hard guards of all spans. */
static size_t live_bytes, n_guarded, n_small, n_hard;

/* True if the last attempt at a light guard has failed, as all do in locked memory. */
static bool light_refused;

static struct rguard__span *take_span(uint8_t order);
static void end_quarantine(void);

/* Returns the first of the pages that hold the block of @s and the pattern before it. */
static uint8_t *first_page(const struct rguard__span *s)
{
    return (uint8_t *)((uintptr_t)(s->start - RGUARD__ALIGN) & ~(rguard__page - 1));
}

static uint8_t *guard_page(const struct rguard__span *s)
{
    return (uint8_t *)rguard__page_align((uintptr_t)s->start + s->len);
}

/* Returns where the pattern after the block ends. Without a guard, it fills the guard's page. */
static uint8_t *pattern_end(const struct rguard__span *s)
{
    return guard_page(s) + (s->guard == RGUARD__SPAN_OPEN ? rguard__page : 0);
}

static const uint8_t *damage_of(const struct rguard__span *s)
{
    const uint8_t *after = rguard__pattern_damage(s->start + s->len, pattern_end(s));
    return after != NULL ? after : rguard__pattern_damage(first_page(s), s->start);
}

/* ---- guards ---------------------------------------------------------------------------------- */

/* Makes pages read as zeros. The kernel refuses that for locked memory. */
static void empty_pages(uint8_t *from, const uint8_t *to)
{
    if (madvise(from, (size_t)(to - from), MADV_DONTNEED) != 0) {
        rguard__libc_set(from, 0, (size_t)(to - from), SIZE_MAX);
    }
}

static bool may_guard_hard(void)
{
    return n_hard < rguard__heap_settings.hard_guards;
}

/* Puts the guard after the block of @s, if one is to be had, and the pattern up to it. */
static void close_end(struct rguard__span *s)
{
    uint8_t *page = guard_page(s);
    s->guard = RGUARD__SPAN_OPEN;
    const bool wanted = !RGUARD__HEAP_OFF(guards);
    const bool may_be_light = wanted && s->order < HARD_ORDER;
    light_refused = may_be_light ? !rguard__guard_light(page, rguard__page) : light_refused;
    if (may_be_light && !light_refused) {
        s->guard = RGUARD__SPAN_LIGHT;
    } else if (wanted && may_guard_hard() && rguard__hide(page, rguard__page) == 0) {
        s->guard = RGUARD__SPAN_HARD;
        n_hard++;
    }
    n_guarded += s->guard != RGUARD__SPAN_OPEN;
    rguard__pattern_fill(s->start + s->len, pattern_end(s));
}

/* Makes the pages of @s from @from on accessible and empty, its guard included. Returns false if
 * the kernel refuses. */
static bool open_pages(const struct rguard__span *s, uint8_t *from)
{
    const size_t len = (size_t)(guard_page(s) + rguard__page - from);
    if (s->guard == RGUARD__SPAN_LIGHT) {
        return madvise(from, len, RGUARD__MADV_GUARD_REMOVE) == 0;
    }
    if (s->guard == RGUARD__SPAN_OPEN) {
        empty_pages(from, from + len);
        return true;
    }
    const bool shown = rguard__show(from, len) == 0;
    n_hard -= shown;
    return shown;
}

/* Takes the pages of a freed block away, and makes them inaccessible if it has a guard. */
static void hide_block(struct rguard__span *s)
{
    uint8_t *from = first_page(s);
    const size_t len = (size_t)(guard_page(s) - from);
    if (s->guard == RGUARD__SPAN_LIGHT) {
        if (rguard__guard_light(from, len)) {
            return;
        }
        /* The program has locked some pages, and those before them have become guards. */
        (void)madvise(from, len, RGUARD__MADV_GUARD_REMOVE);
    }
    empty_pages(from, pattern_end(s));
    if (s->guard == RGUARD__SPAN_HARD) {
        (void)rguard__hide(from, len);
    }
}

/* ---- allocating, resizing and freeing -------------------------------------------------------- */

/* This holds the return addresses from a caller of the heap outwards. */
struct stack
{
    uint64_t frames[RGUARD_SLOT_FRAMES];
    uint32_t n;
};

/* The unwinder begins with the heap's own frames, which are left out. */
static _Unwind_Reason_Code add_frame(struct _Unwind_Context *context, void *stack)
{
    struct stack *s = stack;
    const uintptr_t pc = _Unwind_GetIP(context);
    if (s->n > 0) {
        s->frames[s->n++] = pc;
    } else if (pc == (s->frames[0] & RGUARD__ADDRESS)) {
        s->n = 1;
    }
    return s->n < RGUARD_SLOT_FRAMES ? _URC_NO_REASON : _URC_END_OF_STACK;
}

/* Returns true if @caller may be the unwinder, which allocates while it holds its own lock. */
static bool may_be_unwinder(uintptr_t caller)
{
    struct dl_find_object unwinder;
    return _dl_find_object((void *)(uintptr_t)_Unwind_Backtrace, &unwinder) != 0 ||
           (caller >= (uintptr_t)unwinder.dlfo_map_start &&
            caller < (uintptr_t)unwinder.dlfo_map_end);
}

/* Only a thorough heap unwinds the stack, which takes microseconds. Frame pointers would be quicker,
 * but Debian's libraries have none. Call this without the lock. */
static struct stack stack_of(uintptr_t caller)
{
    struct stack s = {.frames = {caller}};
    if (rguard__heap_settings.thorough && !may_be_unwinder(caller & RGUARD__ADDRESS)) {
        (void)_Unwind_Backtrace(add_frame, &s);
    }
    return s;
}

/* The kernel refuses a mapping that exceeds memory and swap together, but it is not asked about
 * each block here. */
static bool exceeds_memory(size_t len)
{
    struct sysinfo machine;
    return len >= HUGE_BYTES && sysinfo(&machine) == 0 &&
           len / machine.mem_unit > machine.totalram + machine.totalswap;
}

void *rguard__guarded_alloc(size_t len, size_t align, bool optional, uintptr_t caller)
{
    const size_t reserved = rguard__guarded_region.reserved;
    if (len > reserved || align > reserved || exceeds_memory(len)) {
        return NULL;
    }
    const size_t bytes =
        rguard__page_align(len + RGUARD__ALIGN + (align > RGUARD__ALIGN ? align : 0));
    const struct stack stack = stack_of(caller);
    rguard__heap_lock(&lock);
    const bool affordable =
        n_small < rguard__heap_settings.small_guarded && (!light_refused || may_guard_hard());
    /* A large block gets room to grow in place. */
    const size_t room = bytes + rguard__page + (len > RGUARD__SMALL_MAX ? bytes / 4 : 0);
    struct rguard__span *s =
        !optional || affordable ? take_span((uint8_t)(64 - __builtin_clzl(room - 1))) : NULL;
    uint8_t *start = NULL;
    if (s != NULL) {
        start = s->start = (uint8_t *)((uintptr_t)(s->base + bytes - len) & ~(align - 1));
        s->len = len;
        s->marks = 0;
        memcpy(s->allocated, stack.frames, sizeof s->allocated);
        RGUARD__STORE(s->live, true); /* mitigate.c reads the span without this lock. */
        rguard__pattern_fill(first_page(s), start);
        close_end(s);
        live_bytes += len;
        n_small += len <= RGUARD__SMALL_MAX;
    }
    rguard__heap_unlock(&lock);
    return start;
}

struct rguard__span *rguard__guarded_block(const void *p, const char *what, uintptr_t caller)
{
    struct rguard__span *s =
        rguard__region_has(&rguard__guarded_region, p) ? rguard__span_at(p) : NULL;
    if (s == NULL || s->start != p || !s->live) {
        rguard__heap_bad_free(p, what, caller);
    }
    return s;
}

/* Takes the lock for a change of the block of @s, which must be live and intact. */
static void lock_block(const struct rguard__span *s, uintptr_t caller)
{
    rguard__heap_lock(&lock);
    const bool live = s->live;
    const uint8_t *damage = live && !RGUARD__HEAP_OFF(edges) ? damage_of(s) : NULL;
    if (live && damage == NULL) {
        return;
    }
    rguard__heap_unlock(&lock);
    if (!live) {
        rguard__heap_bad_free(s->start, "free", caller);
    }
    rguard__heap_damaged(damage, caller);
}

/* A block that keeps growing moves only when it has outgrown its span, so the copying takes linear time. */
bool rguard__guarded_resize(struct rguard__span *s, size_t len, uintptr_t caller)
{
    const size_t size = (size_t)1 << s->order;
    if (rguard__heap_settings.thorough || len <= RGUARD__SMALL_MAX || s->len <= RGUARD__SMALL_MAX ||
        len < size / 8 || len > size - rguard__page - (size_t)(s->start - s->base)) {
        return false;
    }
    lock_block(s, caller);
    uint8_t *const old_guard = guard_page(s);
    uint8_t *const new_guard = (uint8_t *)rguard__page_align((uintptr_t)s->start + len);
    const bool resized = new_guard == old_guard || open_pages(s, old_guard);
    if (resized) {
        live_bytes += len - s->len;
        s->len = len;
    }
    if (resized && new_guard != old_guard) {
        if (new_guard < old_guard) {
            empty_pages(new_guard, old_guard);
        }
        n_guarded -= s->guard != RGUARD__SPAN_OPEN;
        close_end(s);
    } else if (resized) {
        rguard__pattern_fill(s->start + len, new_guard);
    }
    rguard__heap_unlock(&lock);
    return resized;
}

/* Where guards are hard, the quarantine leaves most of them to the live blocks. */
static bool quarantine_is_full(void)
{
    const struct rguard__heap_settings *settings = &rguard__heap_settings;
    const size_t spans = settings->thorough ? THOROUGH_QUARANTINE_SPANS : QUARANTINE_SPANS;
    const size_t bytes = settings->thorough ? SIZE_MAX : QUARANTINE_BYTES;
    return quarantine.n >
               (!light_refused ? spans : rguard__min(spans, settings->hard_guards / 4)) ||
           quarantine.bytes > rguard__min(bytes, rguard__guarded_region.reserved / 16);
}

void rguard__guarded_free(struct rguard__span *s, uintptr_t caller)
{
    const struct stack stack = stack_of(caller);
    lock_block(s, caller);
    s->live = false;
    memcpy(s->freed, stack.frames, sizeof s->freed);
    live_bytes -= s->len;
    n_small -= s->len <= RGUARD__SMALL_MAX;
    n_guarded -= s->guard != RGUARD__SPAN_OPEN;
    hide_block(s);
    s->next = NULL;
    *(quarantine.n++ > 0 ? &quarantine.last->next : &quarantine.first) = s;
    quarantine.last = s;
    quarantine.bytes += (size_t)1 << s->order;
    while (quarantine.n > 1 && quarantine_is_full()) {
        end_quarantine();
    }
    rguard__heap_unlock(&lock);
}

/* ---- spans ----------------------------------------------------------------------------------- */

static void add_free_span(struct rguard__span *s)
{
    s->next = free_spans[s->order];
    free_spans[s->order] = s;
}

/* Frees the span that has been in quarantine longest. One that cannot be opened is never used
 * again. */
static void end_quarantine(void)
{
    struct rguard__span *s = quarantine.first;
    quarantine.first = s->next;
    quarantine.n--;
    quarantine.bytes -= (size_t)1 << s->order;
    if (open_pages(s, first_page(s))) {
        add_free_span(s);
    }
}

/* Divides new address space into spans of @order. */
static void add_spans(uint8_t order)
{
    struct rguard__region *r = &rguard__guarded_region;
    const size_t size = (size_t)1 << order, bytes = size > RGUARD__UNIT ? size : RGUARD__UNIT;
    const size_t first = rguard__region_grow(r, bytes);
    if (first == SIZE_MAX) {
        return;
    }
    struct rguard__span *spans = (void *)(r->books + first * r->stride);
    for (size_t i = bytes / size; i-- > 0;) {
        spans[i].order = order;
        spans[i].base = r->base + first * RGUARD__UNIT + i * size;
        add_free_span(&spans[i]);
    }
    for (size_t unit = first; unit < first + bytes / RGUARD__UNIT; unit++) {
        RGUARD__STORE(r->layout[unit], (uint32_t)first << 6 | order);
    }
}

/* When address space runs out, the quarantine gives up what it has. */
static struct rguard__span *take_span(uint8_t order)
{
    RGUARD_ASSERT(order < ORDERS);
    if (free_spans[order] == NULL) {
        add_spans(order);
    }
    while (free_spans[order] == NULL && quarantine.n > 0) {
        end_quarantine();
    }
    struct rguard__span *s = free_spans[order];
    if (s != NULL) {
        free_spans[order] = s->next;
    }
    return s;
}

/* ---- for the other files --------------------------------------------------------------------- */

const uint8_t *rguard__guarded_verify(const uint8_t *from, const uint8_t *to)
{
    while (from < to) {
        rguard__heap_lock(&lock);
        const struct rguard__span *s = rguard__span_at(from);
        const uint8_t *damage = s->live ? damage_of(s) : NULL;
        from = s->base + ((size_t)1 << s->order);
        rguard__heap_unlock(&lock);
        if (damage != NULL) {
            rguard__heap_damaged(damage, 0);
        }
    }
    return from;
}

void rguard__guarded_stats(struct rguard__heap_stats *stats)
{
    rguard__heap_lock(&lock);
    stats->bytes += live_bytes + n_small * rguard__page;
    stats->guarded_blocks += n_guarded;
    rguard__heap_unlock(&lock);
}

void rguard__guarded_lock_all(bool take)
{
    (take ? pthread_mutex_lock : pthread_mutex_unlock)(&lock);
}
