/* SPDX-License-Identifier: Apache-2.0 */
/* Blocks with a mitigation (guard/memory/padding.h). To the rest of the heap such a block is an
 * ordinary one that includes its padding, and that stays live while it is held. So the block copies,
 * the guard pages and the sweep treat it like any other.
 *
 * A block's padding is recorded in spare bits of its caller, which its site or its span keeps
 * anyway. Whether it is held, and whether it has been counted, is in its tag.
 *
 * Invariant: those two marks, the queue and the counters change only under the lock, and a block is
 * marked as counted before it is freed. So whoever holds the lock may read an uncounted block. */
#include "guard/heap/room.h"
#include "guard/heap/sample.h"

/* A block that needs padding gets it while the padding of all blocks stays within the budget in the
 * settings. One that is outside its site's scope (guard/memory/scope.h) gets it up to this many bytes,
 * in case the bug is wider than it has seemed. An apply or a read may exceed both bounds by a quarter,
 * so loading a state cannot use them up. */
#define CHEAP_PADDING ((size_t)8 << 20)
/* After each apply, this many of the blocks that were held before it are searched for writes. */
#define NEWEST 2u
#define QUEUE  (RGUARD__HOLD_BLOCKS + 1)
/* These flags cost memory, so scopes and budgets limit them. */
#define COSTLY ((unsigned)RGUARD__PADDED | RGUARD__ROOM)

/* This describes a live block, with its padding. */
struct block
{
    uint8_t *start;
    size_t len;
    uintptr_t caller;
    uint16_t flags;
    uint64_t *tag;
    /* This is the block's span, or NULL if it lies in a slab. */
    struct rguard__span *span;
};

bool rguard__heap_mitigates;
static struct rguard__rules *const rules = &rguard__heap_rules;
static struct rguard__scope scopes[RGUARD__RULES];
/* The blocks of this site and size class remember their callers, without any rule. */
static uintptr_t recorded_site;
static unsigned recorded_size;
/* True once there has been a rule or a trap, so that any block may have flags. */
static bool has_had_rules;
static pthread_mutex_t *const lock = &rguard__mitigations_lock;
static uint64_t hits[RGUARD__ERRORS];
static size_t padding;
/* This stack allocated the block whose padding was last found written to. */
static uint64_t last_hit[RGUARD_SLOT_FRAMES];

/* The held blocks are those from `head` up to `tail`, modulo QUEUE. Those before `checked` have been
 * searched for writes once, and `turn` picks the next one to be searched again. */
static struct
{
    uint64_t head, tail, checked, turn;
    size_t bytes;
    struct
    {
        uint8_t *start;
        uint64_t sum;
    } each[QUEUE];
} held;

void rguard__heap_mitigate(uintptr_t site, uint8_t flags)
{
    rguard__heap_mitigate_in(site, flags, &(struct rguard__scope){{0}});
}

void rguard__heap_mitigate_in(uintptr_t site, uint8_t flags, const struct rguard__scope *scope)
{
    rguard__heap_mitigate_finely(site, flags, scope);
}

void rguard__heap_mitigate_finely(uintptr_t site, uint16_t flags, const struct rguard__scope *scope)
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

uint32_t rguard__heap_last_hit(uint64_t frames[RGUARD_SLOT_FRAMES])
{
    uint32_t n = 0;
    rguard__heap_lock(lock);
    for (; n < RGUARD_SLOT_FRAMES && last_hit[n] != 0; n++) {
        frames[n] = last_hit[n];
    }
    rguard__heap_unlock(lock);
    return n;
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

uint64_t rguard__heap_over_budget(void)
{
    return RGUARD__LOAD(rguard__n_over_budget);
}

void rguard__heap_hits(uint64_t out[RGUARD__ERRORS])
{
    rguard__heap_lock(lock);
    rguard__libc_move(out, hits, sizeof hits, SIZE_MAX);
    rguard__heap_unlock(lock);
    out[RGUARD__OVERRUN] += rguard__heap_grown(0);
}

/* Finds the live block that contains @p. Returns false if there is none, or it has no mitigation. */
static bool find(const void *p, struct block *b)
{
    struct rguard__heap_slot slot = {NULL, NULL};
    struct rguard__span *s =
        rguard__region_has(&rguard__guarded_region, p) ? rguard__span_at(p) : NULL;
    const uint32_t class_ =
        rguard__region_has(&rguard__slab_region, p) ? rguard__slot_at(p, &slot) : 0;
    *b = (struct block){.tag = s != NULL ? &s->tag : slot.tag, .span = s};
    const uint64_t tag = s != NULL || class_ != 0 ? RGUARD__LOAD(*b->tag) : 0;
    if ((tag & RGUARD__TAG_LIVE) == 0) {
        return false;
    }
    b->start = s != NULL ? s->start : slot.start;
    b->len = s != NULL ? s->len : rguard__tag_len(tag, class_);
    b->caller = s != NULL ? s->allocated[0] : rguard__tag_caller(tag, RGUARD__TAG_SITE_SHIFT);
    b->flags = (uint16_t)(rguard__flags_of(b->caller) |
                          ((tag & RGUARD__TAG_FREED) != 0 ? RGUARD__IS_HELD : 0) |
                          ((tag & RGUARD__TAG_COUNTED) != 0 ? RGUARD__IS_COUNTED : 0));
    return rguard__flags_of(b->caller) != 0;
}

/* Works as find(), for the pointer @p that the program was given. */
static bool find_given(const void *p, struct block *b)
{
    return find(p, b) && p == b->start + rguard__padding_before(b->flags);
}

static bool has_trap(const struct block *b)
{
    return b->span != NULL && RGUARD__LOAD(b->span->trap) != RGUARD__TRAP_NONE;
}

/* Sets the marks RGUARD__IS_HELD and RGUARD__IS_COUNTED of @b as in @marks. */
static void mark(struct block *b, unsigned marks)
{
    b->flags = (uint16_t)((b->flags & RGUARD__MITIGATION_FLAGS) | marks);
    RGUARD__STORE(*b->tag, (*b->tag & ~(RGUARD__TAG_FREED | RGUARD__TAG_COUNTED)) |
                               ((marks & RGUARD__IS_HELD) != 0 ? RGUARD__TAG_FREED : 0) |
                               ((marks & RGUARD__IS_COUNTED) != 0 ? RGUARD__TAG_COUNTED : 0));
}

/* ---- allocating ------------------------------------------------------------------------------ */

/* Room takes no memory beyond the page in which the block ends. */
static size_t cost_of(unsigned flags)
{
    return rguard__padding(flags) + ((flags & RGUARD__ROOM) != 0 ? RGUARD__LEAST_ROOM : 0);
}

static bool is_affordable(unsigned flags, size_t bound)
{
    const struct rguard__cache *c = rguard__cache;
    return RGUARD__LOAD(padding) + cost_of(flags) <=
           bound + (c != NULL && c->applying ? bound / 4 : 0);
}

/* Adds a block with @flags to the counts of padding, or with a @sign of -1 takes it out of them. */
static void charge(unsigned flags, ptrdiff_t sign)
{
    if ((flags & COSTLY) != 0) {
        __atomic_add_fetch(&padding, (size_t)sign * cost_of(flags), __ATOMIC_RELAXED);
        __atomic_add_fetch(&rguard__n_padded, (size_t)sign, __ATOMIC_RELAXED);
    }
}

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
    const bool pads = own == 0 || in_scope || is_affordable(own, CHEAP_PADDING);
    return rguard__flags_join(
        pads ? own : own & ~COSTLY,
        rguard__flags_join(RGUARD__LOAD(rules->all), rguard__flags_of(caller)));
}

uint16_t rguard__flags_for(size_t len, uintptr_t caller)
{
    return flags_if(is_in_scope(caller, rguard__size_bit(len)), caller);
}

bool rguard__may_mitigate(size_t len, uintptr_t caller)
{
    return RGUARD__LOAD(rules->all) != 0 || is_recorded(len, caller) || rguard__trap_is_due(len) ||
           (rguard__rule_of(rules, caller & RGUARD__ADDRESS) < RGUARD__RULES &&
            rguard__flags_for(len, caller) != 0);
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
    if (align > RGUARD__ALIGN || rguard__rounded_len(len) == 0) {
        flags &= ~(unsigned)RGUARD__ROOM;
    }
    if ((flags & COSTLY) != 0 && !is_affordable(flags, rguard__heap_settings.most_padding)) {
        __atomic_add_fetch(&rguard__n_over_budget, 1, __ATOMIC_RELAXED);
        flags &= ~COSTLY;
    }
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

/* The pointer to an empty block must still lie inside the padded one. */
static size_t total_len(size_t len, unsigned flags)
{
    return len + (len == 0 && flags != 0) + rguard__padding(flags);
}

/* Allocates a block of @total bytes before a guard page, whatever its size. */
static struct rguard__span *take_span(size_t total, uintptr_t caller)
{
    struct rguard__span *s = rguard__guarded_alloc(total, RGUARD__ALIGN, 0, false, 0, caller);
    if (s != NULL) {
        rguard__cache_note(rguard__cache, (struct rguard__heap_slot){s->start, &s->tag});
    }
    return s;
}

/* These two return the start of a block of @len bytes with the flags in @caller, or NULL. */
static uint8_t *alloc_with_trap(size_t len, uintptr_t caller)
{
    struct rguard__span *s = take_span(total_len(len, rguard__flags_of(caller)), caller);
    if (s != NULL) {
        rguard__trap_set(s);
    }
    return s != NULL ? s->start : NULL;
}

/* A tag cannot say that more than the least room of a slot is unused. */
static uint8_t *alloc_with_room(size_t len, struct rguard__frame f, uintptr_t caller)
{
    const unsigned flags = rguard__flags_of(caller);
    const size_t most = total_len(rguard__rounded_len(len), flags);
    uint8_t *start;
    if (rguard__rounded_len(len) < RGUARD__LEAST_ROOM) {
        start = rguard__block_alloc(most, RGUARD__ALIGN, false, f, caller);
    } else {
        const struct rguard__span *s = take_span(most, caller);
        start = s != NULL ? s->start : NULL;
    }
    if (start != NULL && !rguard__block_resize(start, total_len(len, flags), caller)) {
        rguard__block_free(start, "free", rguard__with_flags(caller, 0));
        return NULL;
    }
    return start;
}

/* The whole stack is walked only if it decides on the padding, or is to be recorded. Callers that cannot
 * be found count as in the scope. Traps are few, so they are not charged to the budget. */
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
        if ((flags & RGUARD__ROOM) != 0 &&
            (start = alloc_with_room(len, f, rguard__with_flags(caller, flags))) == NULL) {
            flags &= ~(unsigned)RGUARD__ROOM;
        }
        start = start != NULL
                    ? start
                    : rguard__block_alloc(total_len(len, flags), align, grows && flags == 0, f,
                                          rguard__with_flags(caller, flags));
        charge(flags, start != NULL);
    }
    if (start == NULL) {
        return NULL;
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
    struct block b;
    if (!find_given(p, &b)) {
        return 0;
    }
    *len = b.len - rguard__padding(b.flags);
    return b.flags & RGUARD__MITIGATION_FLAGS;
}

/* ---- counting hits; the caller holds the lock ------------------------------------------------ */

static bool is_zero(const uint8_t *p, size_t len)
{
    return len == 0 || rguard__raw_is(p, 0, len);
}

static void count_padding(struct block *b)
{
    const size_t behind = rguard__padding_behind(b->flags);
    if (has_trap(b)) {
        rguard__trap_lift(b->span);
    }
    if ((b->flags & RGUARD__IS_COUNTED) != 0) {
        return;
    }
    const bool under = !is_zero(b->start, rguard__padding_before(b->flags));
    const bool over = !is_zero(b->start + b->len - behind, behind);
    hits[RGUARD__UNDERRUN] += under;
    hits[RGUARD__OVERRUN] += over;
    if (over && has_trap(b)) {
        rguard__trap_written(b->span);
    }
    if (under || over) {
        rguard__deep_hit(b->start, over ? RGUARD__OVERRUN : RGUARD__UNDERRUN);
        rguard__site_stack(*b->tag >> RGUARD__TAG_SITE_SHIFT, last_hit);
        for (uint32_t i = 0; i < RGUARD_SLOT_FRAMES; i++) {
            last_hit[i] = (b->span != NULL ? b->span->allocated[i] : last_hit[i]) & RGUARD__ADDRESS;
        }
        mark(b, RGUARD__IS_COUNTED);
    }
}

static uint64_t checksum(const struct block *b)
{
    const size_t len = rguard__min(b->len - rguard__padding(b->flags), RGUARD__HOLD_WATCHED);
    return rguard__checksum(b->start + rguard__padding_before(b->flags),
                            (len + RGUARD__ALIGN - 1) & ~(size_t)(RGUARD__ALIGN - 1));
}

/* Returns the held block at @position of the queue, and counts a write to it since the last look. */
static struct block inspect(uint64_t position)
{
    struct block b;
    const bool found = find(held.each[position % QUEUE].start, &b);
    RGUARD_ASSERT(found && (b.flags & RGUARD__IS_HELD) != 0);
    const uint64_t sum = checksum(&b);
    if (sum != held.each[position % QUEUE].sum) {
        hits[RGUARD__USE_AFTER_FREE]++;
        rguard__deep_hit(b.start, RGUARD__USE_AFTER_FREE);
    }
    held.each[position % QUEUE].sum = sum;
    return b;
}

/* Counts the hits on the @n blocks that an apply has @noted, and on some of the held ones. */
static void review(const struct rguard__heap_slot *noted, size_t n)
{
    struct block b;
    rguard__heap_lock(lock);
    for (size_t i = 0; i < n; i++) {
        if (find(noted[i].start, &b)) {
            count_padding(&b);
        }
    }
    uint64_t from = held.checked > held.head + NEWEST ? held.checked - NEWEST : held.head;
    for (; from < held.tail; from++) {
        (void)inspect(from);
    }
    held.checked = held.tail;
    if (held.tail != held.head) {
        (void)inspect(held.head + held.turn++ % (held.tail - held.head));
    }
    rguard__heap_unlock(lock);
}

void rguard__heap_review_and_end(void)
{
    const struct rguard__cache *c = rguard__cache;
    if (RGUARD__UNLIKELY(RGUARD__LOAD(rguard__heap_mitigates)) && c != NULL && c->applying) {
        review(c->noted, rguard__min(c->n_noted, c->most_noted));
    }
    rguard__heap_end();
}

/* ---- resizing -------------------------------------------------------------------------------- */

static bool uses_room(void)
{
    return rguard__cache != NULL && rguard__cache->uses_room;
}

/* Returns true if the block @b lacks the room that it may have on other members. If it moved and were held,
 * a write through the old pointer would be lost in silence, and only here. */
static bool lacks_room(const struct block *b)
{
    return uses_room() && (b->flags & RGUARD__ROOM) == 0 &&
           rguard__rounded_len(b->len - rguard__padding(b->flags)) != 0;
}

bool rguard__mitigated_resize(void *p, size_t len, uint16_t *inherited, uintptr_t caller)
{
    struct block b;
    rguard__heap_lock(lock);
    const bool is_live = find_given(p, &b) && (b.flags & RGUARD__IS_HELD) == 0;
    if (is_live) {
        count_padding(&b);
    }
    rguard__heap_unlock(lock);
    const size_t old_len = b.len - rguard__padding(b.flags);
    *inherited = b.flags & RGUARD__MITIGATION_FLAGS;
    if (has_trap(&b)) {
        *inherited = rguard__flags_join(*inherited & ~(unsigned)RGUARD__PAD_BEHIND,
                                        rguard__flags_for(old_len, b.caller & RGUARD__ADDRESS));
    }
    if (!is_live || (b.flags & RGUARD__ROOM) == 0 || !uses_room() ||
        rguard__rounded_len(len) != rguard__rounded_len(old_len)) {
        return false;
    }
    rguard__block_shrink(b.start);
    if (!rguard__block_resize(b.start, total_len(len, b.flags), caller)) {
        return false;
    }
    if (len < old_len) {
        rguard__libc_set((uint8_t *)p + len, 0, rguard__padding_behind(b.flags), SIZE_MAX);
    }
    return true;
}

/* ---- freeing --------------------------------------------------------------------------------- */

/* Really frees @b, and releases the lock. */
static void finish(struct block *b, const char *what, uintptr_t caller)
{
    mark(b, RGUARD__IS_COUNTED);
    rguard__heap_unlock(lock);
    charge(has_trap(b) ? 0 : b->flags, -1);
    rguard__block_free(b->start, what, caller);
}

/* Takes the lock when the queue has room for @bytes more, or is empty. */
static void lock_with_room(size_t bytes, uintptr_t caller)
{
    rguard__heap_lock(lock);
    while (held.tail - held.head == RGUARD__HOLD_BLOCKS ||
           (held.tail != held.head && held.bytes + bytes > RGUARD__HOLD_BYTES)) {
        struct block b = inspect(held.head++);
        held.bytes -= b.len;
        finish(&b, "free", (caller & RGUARD__ADDRESS) | (b.caller & RGUARD__FAMILY));
        rguard__heap_lock(lock);
    }
}

/* Returns true if a free of @b is to hold it back. A rule for every site holds only what the engine
 * frees. The rest of the process frees all the time, and would push those blocks out of the queue. */
static bool is_to_be_held(const struct block *b, uintptr_t caller)
{
    const struct rguard__cache *c = rguard__cache;
    return (b->flags & RGUARD__HOLD) != 0 && !RGUARD__HEAP_OFF(holds) &&
           !((caller & RGUARD__FAMILY) == RGUARD__BY_MOVE && lacks_room(b)) &&
           ((c != NULL && c->applying) ||
            (rguard__rules_own(rules, b->caller & RGUARD__ADDRESS) & RGUARD__HOLD) != 0 ||
            RGUARD__HEAP_OFF(holds_engine));
}

bool rguard__mitigated_free(void *p, const char *what, uintptr_t caller)
{
    struct block b;
    if (!find(p, &b)) {
        return false;
    }
    const bool holds = is_to_be_held(&b, caller);
    if (holds && (b.flags & RGUARD__IS_HELD) == 0) {
        rguard__deep_freed(b.start, caller);
        lock_with_room(b.len, caller);
    } else {
        rguard__heap_lock(lock);
    }
    const bool live = find_given(p, &b), again = live && (b.flags & RGUARD__IS_HELD) != 0;
    if (!live || (again && (b.flags & RGUARD__IGNORE_FREE) == 0)) {
        rguard__heap_unlock(lock);
        rguard__heap_bad_free(p, what, caller);
    }
    if (again) {
        hits[RGUARD__DOUBLE_FREE]++;
        rguard__deep_hit(b.start, RGUARD__DOUBLE_FREE);
    }
    count_padding(&b);
    if (!holds && !again) {
        finish(&b, what, caller);
        return true;
    }
    if (!again) {
        mark(&b, RGUARD__IS_COUNTED | RGUARD__IS_HELD);
        held.each[held.tail % QUEUE].start = b.start;
        held.each[held.tail++ % QUEUE].sum = checksum(&b);
        held.bytes += b.len;
        rguard__cache_note(rguard__cache, (struct rguard__heap_slot){.start = b.start});
    }
    rguard__heap_unlock(lock);
    return true;
}
