/* SPDX-License-Identifier: Apache-2.0 */
/* The rules of the mitigations (guard/mitigation/padding.h), and the blocks that are allocated, resized and freed under them.
 *
 * Invariant: a mitigation spoils no command that is right without it. So realloc() keeps a block in place
 * wherever it would have, and if it cannot, a write through the old pointer is reported (hold.c). */
#include "guard/heap/budget.h"
#include "guard/heap/hold.h"
#include "guard/heap/room.h"
#include "guard/heap/sample.h"

/* A block that is outside its site's scope (guard/mitigation/scope.h) gets padding up to this many bytes for
 * all blocks, in case the bug is wider than it has seemed. */
#define CHEAP_PADDING ((size_t)8 << 20)

static struct rguard__rules *const rules = &rguard__heap_rules;
static struct rguard__scope *const scopes = rguard__heap_scopes;
/* The blocks of this site and size class remember their callers, without any rule. */
static uintptr_t recorded_site;
static unsigned recorded_size;
/* True once there has been a rule or a trap, so that any block may have flags. */
static bool has_had_rules;
static pthread_mutex_t *const lock = &rguard__mitigations_lock;

void rguard__heap_mitigate(uintptr_t site, uint16_t flags, const struct rguard__scope *scope)
{
    rguard__heap_lock(lock);
    const uint32_t rule = rguard__rule_of(rules, site);
    if (rule < RGUARD__RULES) {
        (void)rguard__scope_join(&scopes[rule], scope);
    } else if (rules->n < RGUARD__RULES) {
        scopes[rules->n] = *scope;
        RGUARD__STORE(rguard__n_grown[rules->n], 0);
    }
    if (flags == 0) {
        rguard__rules_clear(rules);
    } else {
        rguard__rules_add(rules, site, flags);
        has_had_rules = true;
        RGUARD__STORE(rguard__heap_mitigates, true);
    }
    rguard__heap_unlock(lock);
}

/* Other threads read the rules without the lock, so a rule is emptied and not moved. */
void rguard__heap_forget(uintptr_t site)
{
    rguard__heap_lock(lock);
    const uint32_t rule = rguard__rule_of(rules, site);
    for (size_t i = 0; rule < RGUARD__RULES && i < sizeof scopes[rule].left_out; i++) {
        RGUARD__STORE(scopes[rule].left_out[i], UINT8_MAX);
        RGUARD__STORE(rules->flags[rule], 0);
    }
    while (rules->n > 0 && rules->flags[rules->n - 1] == 0) {
        RGUARD__STORE(rules->n, rules->n - 1);
    }
    rguard__heap_unlock(lock);
}

void rguard__heap_record_callers(uintptr_t site, uint64_t len)
{
    rguard__heap_lock(lock);
    RGUARD__STORE(recorded_size, rguard__size_bit(len));
    RGUARD__STORE(recorded_site, site);
    RGUARD__STORE(rguard__heap_mitigates, has_had_rules || site != 0);
    rguard__heap_unlock(lock);
}

void rguard__heap_set_traps(uint64_t len, unsigned n)
{
    rguard__heap_lock(lock);
    rguard__traps_arm(len, n);
    has_had_rules = has_had_rules || n > 0;
    RGUARD__STORE(rguard__heap_mitigates, has_had_rules || recorded_site != 0);
    rguard__heap_unlock(lock);
}

/* ---- allocating ------------------------------------------------------------------------------ */

/* Returns true if the site of @caller has a rule, and the scope of that has the @bit. */
static bool is_in_scope(uintptr_t caller, unsigned bit)
{
    const uint32_t rule = rguard__rule_of(rules, caller & RGUARD__ADDRESS);
    return rule < RGUARD__RULES && rguard__scope_has(&scopes[rule], bit);
}

/* Returns true if the site of @caller has a rule whose scope leaves some callers out. */
static bool depends_on_callers(uintptr_t caller)
{
    const uint32_t rule = rguard__rule_of(rules, caller & RGUARD__ADDRESS);
    return rule < RGUARD__RULES && !rguard__scope_has_all_callers(&scopes[rule]);
}

static bool is_recorded(size_t len, uintptr_t caller)
{
    return (caller & RGUARD__ADDRESS) == RGUARD__LOAD(recorded_site) &&
           rguard__size_bit(len) == RGUARD__LOAD(recorded_size);
}

/* Returns the flags for a block from @caller, those in @caller included. */
static uint16_t flags_if(bool in_scope, uintptr_t caller)
{
    const unsigned own = rguard__rules_own(rules, caller & RGUARD__ADDRESS);
    const bool pads = own == 0 || in_scope || rguard__is_affordable(own, CHEAP_PADDING);
    return rguard__flags_join(
        pads ? own : own & ~RGUARD__COSTLY,
        rguard__flags_join(RGUARD__LOAD(rules->all), rguard__flags_of(caller)));
}

/* Returns the most flags that a block of @len bytes from @caller may get, whoever has called that. */
static uint16_t flags_for(size_t len, uintptr_t caller)
{
    return flags_if(is_in_scope(caller, rguard__size_bit(len)), caller);
}

bool rguard__may_mitigate(size_t len, uintptr_t caller)
{
    return RGUARD__LOAD(rules->all) != 0 || is_recorded(len, caller) || rguard__trap_is_due(len) ||
           (rguard__rule_of(rules, caller & RGUARD__ADDRESS) < RGUARD__RULES &&
            flags_for(len, caller) != 0);
}

/* Returns those of the @flags that a block of @len bytes from @caller can have. */
static unsigned feasible(unsigned flags, size_t len, size_t align, uintptr_t caller)
{
    if (rguard__padding_before(flags) % align != 0) {
        flags &= ~(unsigned)RGUARD__PAD_BEFORE;
    }
    if (len > SIZE_MAX / 2) {
        return 0;
    }
    if (rguard__rounded_len(len) == 0) {
        flags &= ~(unsigned)RGUARD__ROOM;
    }
    flags = rguard__within_budget(flags, len);
    /* Without a place in the table of sites, a block could not remember its padding. */
    return rguard__site_of(rguard__with_flags(caller, flags)) != 0 ? flags : 0;
}

/* Has the new block at @start remember the stack @frames, which begins with its caller. */
static void remember(const uint8_t *start, const uint64_t frames[RGUARD_SLOT_FRAMES])
{
    const uint64_t mask = ((UINT64_C(1) << RGUARD__SITE_BITS) - 1) << RGUARD__TAG_SITE_SHIFT;
    struct rguard__heap_slot slot;
    if (!rguard__region_has(&rguard__slab_region, start)) {
        struct rguard__span *s = rguard__span_at(start);
        rguard__libc_move(s->allocated, frames, sizeof s->allocated, SIZE_MAX);
        return;
    }
    const uint64_t site = rguard__site_with_stack(frames);
    if (site != 0 && rguard__slot_at(start, &slot) != 0) {
        RGUARD__STORE(*slot.tag, (*slot.tag & ~mask) | site << RGUARD__TAG_SITE_SHIFT);
    }
}

static size_t total_len(size_t len, unsigned flags)
{
    return len + rguard__padding(flags);
}

/* Allocates a block of @total bytes before a guard page, whatever its size. */
static struct rguard__span *take_span(size_t total, size_t align, uintptr_t caller)
{
    struct rguard__span *s = rguard__guarded_alloc(total, align, 0, false, 0, caller);
    if (s != NULL) {
        rguard__cache_note(rguard__cache, (struct rguard__heap_slot){s->start, &s->tag});
    }
    return s;
}

/* Returns the length up to which a new block of @len bytes with @flags must be able to grow in place. Padding
 * shifts a block among the size classes, so it could otherwise move where one without padding stays. */
static size_t capacity_for(size_t len, unsigned flags)
{
    if ((flags & RGUARD__ROOM) != 0) {
        return rguard__rounded_len(len);
    }
    return (flags & RGUARD__PADDED) != 0 && len <= RGUARD__SMALL_MAX &&
                   !rguard__heap_settings.thorough
               ? rguard__size_classes[rguard__class_for(len)].size - RGUARD__GAP
               : len;
}

/* These two return the start of a block of @len bytes with the flags in @caller, or NULL. */
static uint8_t *alloc_with_trap(size_t len, uintptr_t caller)
{
    struct rguard__span *s =
        take_span(total_len(len, rguard__flags_of(caller)), RGUARD__ALIGN, caller);
    if (s != NULL) {
        rguard__trap_set(s);
    }
    return s != NULL ? s->start : NULL;
}

/* A tag cannot say that more than the least room of a slot is unused. */
static uint8_t *alloc_with_capacity(size_t len, size_t align, bool grows, struct rguard__frame f,
                                    uintptr_t caller)
{
    const unsigned flags = rguard__flags_of(caller);
    const size_t total = total_len(len, flags), most = total_len(capacity_for(len, flags), flags);
    const bool needs_span =
        (flags & RGUARD__ROOM) != 0 && rguard__rounded_len(len) > RGUARD__LEAST_ROOM;
    const struct rguard__span *s = needs_span ? take_span(most, align, caller) : NULL;
    uint8_t *const start = !needs_span ? rguard__block_alloc(most, align, grows, f, caller)
                           : s != NULL ? s->start
                                       : NULL;
    if (s != NULL) { /* In a process that locks its memory, the whole span has pages. */
        uint8_t *const unused = s->end + rguard__page;
        (void)rguard__discard(unused, (size_t)(s->base + ((size_t)1 << s->order) - unused));
    }
    if (start != NULL && total != most && !rguard__block_resize(start, total, caller)) {
        rguard__block_free(start, "free", rguard__with_flags(caller, 0));
        return NULL;
    }
    return start;
}

/* The whole stack is walked only if it decides on the padding, or is to be recorded. Callers that cannot
 * be found count as in the scope. */
void *rguard__mitigated_alloc(size_t len, size_t align, bool grows, struct rguard__frame f,
                              uintptr_t caller)
{
    uint64_t frames[RGUARD_SLOT_FRAMES];
    const bool has_size = is_in_scope(caller, rguard__size_bit(len));
    const bool may_trap = align == RGUARD__ALIGN && rguard__trap_is_due(len);
    const uint32_t n =
        (has_size && depends_on_callers(caller)) || is_recorded(len, caller) || may_trap
            ? rguard__heap_unwind(frames, RGUARD_SLOT_FRAMES, caller, true)
            : 0;
    const bool in_scope = has_size && (n <= RGUARD__SCOPE_CALLERS ||
                                       is_in_scope(caller, rguard__callers_bit(frames, n)));
    unsigned flags = feasible(flags_if(in_scope, caller), len, align, caller);
    const unsigned with_trap = may_trap ? rguard__trap_flags(flags) : 0;
    uint8_t *start = NULL;
    if (with_trap != 0 &&
        (start = alloc_with_trap(len, rguard__with_flags(caller, with_trap))) != NULL) {
        flags = with_trap;
    } else {
        start = alloc_with_capacity(len, align, grows, f, rguard__with_flags(caller, flags));
    }
    if (start == NULL && (flags & RGUARD__ROOM) != 0) {
        flags &= ~(unsigned)RGUARD__ROOM;
        start = alloc_with_capacity(len, align, grows, f, rguard__with_flags(caller, flags));
    }
    if (start == NULL) {
        return NULL;
    }
    struct rguard__heap_block b;
    if (rguard__mitigated_at(start, &b)) {
        rguard__charge(&b, 1);
    }
    if (n > 1) {
        frames[0] = rguard__with_flags(caller, flags);
        remember(start, frames);
    }
    if (flags != 0) {
        rguard__deep_allocated(start, len, caller);
    }
    return start + rguard__padding_before(flags);
}

uint16_t rguard__mitigated_len(const void *p, size_t *len)
{
    struct rguard__heap_block b;
    if (!rguard__mitigated_given(p, &b)) {
        return 0;
    }
    *len = rguard__given_len(&b);
    return b.flags & RGUARD__MITIGATION_FLAGS;
}

/* ---- resizing -------------------------------------------------------------------------------- */

/* Returns true if the block @b stays in place when it gets @len bytes. It does if its room, or the heap without a
 * mitigation, would keep it there. One that has grown into its gap moves to get padding. */
static bool stays(const struct rguard__heap_block *b, size_t len)
{
    const size_t old_len = rguard__given_len(b);
    if (rguard__grown_room(b->start) != 0 ||
        (b->span != NULL && RGUARD__LOAD(b->span->trap) == RGUARD__TRAP_SET)) {
        return false;
    }
    const bool may_stay =
        (b->flags & RGUARD__ROOM) != 0 ? !rguard__outgrows_room(old_len, len)
        : old_len > RGUARD__SMALL_MAX
            ? rguard__guarded_keeps(b->span, old_len, len)
            : !rguard__heap_settings.thorough && rguard__shares_class(old_len, len);
    return may_stay && total_len(len, b->flags) <= b->capacity;
}

bool rguard__mitigated_resize(void *p, size_t len, uint16_t *inherited, uintptr_t caller)
{
    struct rguard__heap_block b;
    rguard__heap_lock(lock);
    const bool is_live = rguard__mitigated_given(p, &b) && (b.flags & RGUARD__IS_HELD) == 0;
    if (is_live) {
        rguard__count_padding(&b);
    }
    *inherited = b.flags & RGUARD__MITIGATION_FLAGS;
    const bool is_to_stay = is_live && stays(&b, len);
    if (is_to_stay) { /* No other thread may search the padding while its place changes. */
        rguard__mitigated_mark(&b, RGUARD__IS_COUNTED);
    }
    rguard__heap_unlock(lock);
    if (rguard__has_trap(&b)) {
        *inherited =
            rguard__flags_join(*inherited & ~(unsigned)RGUARD__PAD_BEHIND,
                               flags_for(rguard__given_len(&b), b.caller & RGUARD__ADDRESS));
    }
    if (!is_to_stay || !rguard__block_resize(b.start, total_len(len, b.flags), caller)) {
        return false;
    }
    /* The padding begins anew, as that of a block which has moved. */
    rguard__wipe(b.start, p);
    rguard__wipe((uint8_t *)p + len, b.start + total_len(len, b.flags));
    rguard__heap_lock(lock);
    rguard__mitigated_mark(&b, 0);
    rguard__heap_unlock(lock);
    return true;
}

/* ---- freeing --------------------------------------------------------------------------------- */

/* Really frees @b, and releases the lock. */
static void finish(struct rguard__heap_block *b, const char *what, uintptr_t caller)
{
    rguard__mitigated_mark(b, RGUARD__IS_COUNTED);
    rguard__heap_unlock(lock);
    rguard__charge(b, -1);
    rguard__block_free(b->start, what, caller);
}

/* Takes the lock when @bytes more can be held. */
static void lock_with_space(size_t bytes, uintptr_t caller)
{
    struct rguard__heap_block oldest;
    uintptr_t family;
    for (rguard__heap_lock(lock); rguard__hold_evict(bytes, &oldest, &family);
         rguard__heap_lock(lock)) {
        finish(&oldest, "free", (caller & RGUARD__ADDRESS) | family);
    }
}

/* Returns true if a free of @b is to hold it back. A rule for every site holds only what the engine
 * frees. The rest of the process frees all the time, and would push those blocks out of the queue. */
static bool is_to_be_held(const struct rguard__heap_block *b)
{
    const struct rguard__cache *c = rguard__cache;
    return (b->flags & RGUARD__HOLD) != 0 && !RGUARD__HEAP_OFF(holds) &&
           ((c != NULL && c->applying) ||
            (rguard__rules_own(rules, b->caller & RGUARD__ADDRESS) & RGUARD__HOLD) != 0 ||
            RGUARD__HEAP_OFF(holds_engine));
}

bool rguard__mitigated_free(void *p, size_t moved_len, const char *what, uintptr_t caller)
{
    struct rguard__heap_block b;
    if (!rguard__mitigated_at(p, &b)) {
        return false;
    }
    const bool holds = is_to_be_held(&b);
    if (holds && (b.flags & RGUARD__IS_HELD) == 0) {
        rguard__deep_freed(b.start, caller);
        lock_with_space(b.len, caller);
    } else {
        rguard__heap_lock(lock);
    }
    const bool live = rguard__mitigated_given(p, &b),
               again = live && (b.flags & RGUARD__IS_HELD) != 0;
    if (!live || (again && (b.flags & RGUARD__IGNORE_FREE) == 0)) {
        rguard__heap_unlock(lock);
        rguard__heap_bad_free(p, what, caller);
    }
    rguard__count_padding(&b);
    if (holds || again) {
        rguard__hold(&b, moved_len);
        rguard__heap_unlock(lock);
    } else {
        finish(&b, what, caller);
    }
    return true;
}
