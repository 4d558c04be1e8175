/* SPDX-License-Identifier: Apache-2.0 */
/* Counts what padding and room cost, and foresees what wider padding would. Once the budget is spent, further
 * blocks get none. In a replay those may be the very blocks that an acknowledged entry overruns. So a diagnosis
 * says in advance whether the budget can pay. */
#include "guard/heap/budget.h"

#include "guard/heap/cache.h"
#include "guard/heap/room.h"

/* An estimate looks at about this many slots, because a leader makes it before its handover. */
#define SAMPLED_SLOTS 2048u

/* So many live blocks have padding or room, which costs so many bytes. */
static size_t n_padded, spent;
/* The spans of the blocks with room have this many bytes of address space. */
static size_t spanned;
static uint64_t n_refused;
/* An entry that may have been acknowledged has raised the budget by this many bytes. */
static size_t extra;

/* Room takes no memory beyond the page in which the block ends. */
static size_t cost_of(unsigned flags)
{
    return rguard__padding(flags) + ((flags & RGUARD__ROOM) != 0 ? RGUARD__LEAST_ROOM : 0);
}

/* An apply or a read may exceed the bound by a quarter, so that loading a state cannot use it up. */
bool rguard__is_affordable(unsigned flags, size_t bound)
{
    const struct rguard__cache *c = rguard__cache;
    return RGUARD__LOAD(spent) + cost_of(flags) <=
           bound + (c != NULL && c->applying ? bound / 4 : 0);
}

/* Room leaves half of the address space to the other large blocks. */
unsigned rguard__within_budget(unsigned flags, size_t len)
{
    const bool has_addresses =
        RGUARD__LOAD(spanned) + 2 * rguard__rounded_len(len) <= rguard__guarded_region.reserved / 2;
    const unsigned refused =
        !rguard__is_affordable(flags, rguard__heap_settings.most_padding + RGUARD__LOAD(extra))
            ? RGUARD__COSTLY
        : has_addresses ? 0
                        : RGUARD__ROOM;
    if ((flags & refused) != 0) {
        __atomic_add_fetch(&n_refused, 1, __ATOMIC_RELAXED);
    }
    return flags & ~refused;
}

/* Traps are few, so they are not charged. */
void rguard__charge(const struct rguard__heap_block *b, ptrdiff_t sign)
{
    if ((b->flags & RGUARD__COSTLY) != 0 && !rguard__has_trap(b)) {
        __atomic_add_fetch(&spent, (size_t)sign * cost_of(b->flags), __ATOMIC_RELAXED);
        __atomic_add_fetch(&n_padded, (size_t)sign, __ATOMIC_RELAXED);
    }
    if ((b->flags & RGUARD__ROOM) != 0 && b->span != NULL) {
        __atomic_add_fetch(&spanned, (size_t)sign << b->span->order, __ATOMIC_RELAXED);
    }
}

/* A load then gets at least the quarter by which the applies could exceed the budget. */
void rguard__budget_raise(size_t bytes)
{
    const size_t most = rguard__heap_settings.most_padding;
    RGUARD__STORE(extra, bytes > most + most / 4 ? bytes - most : most / 4);
}

bool rguard__budget_can_rise(void)
{
    return RGUARD__LOAD(n_refused) > 0 && RGUARD__LOAD(extra) == 0;
}

uint64_t rguard__heap_over_budget(void)
{
    return RGUARD__LOAD(n_refused);
}

/* ---- the cost of a wider mitigation ---------------------------------------------------------- */

/* Returns the number of slots that blocks of @len bytes may lie in. */
static size_t slots_for(size_t len)
{
    const uint32_t class_ = len <= RGUARD__SMALL_MAX ? rguard__class_for(len) : 0;
    const size_t units = RGUARD__LOAD(rguard__slab_region.used) / RGUARD__UNIT;
    size_t slabs = 0;
    for (size_t unit = 0; class_ != 0 && unit < units; unit++) {
        slabs += RGUARD__LOAD(rguard__slab_region.layout[unit]) == class_;
    }
    return slabs * rguard__size_classes[class_].n_slots;
}

/* Returns the highest step of padding that takes at most half of the budget, if the padded blocks and
 * all that may be like the one of @len bytes with @flags get it. The other half is left for a state that grows. */
static unsigned affordable_step(size_t len, unsigned flags)
{
    const bool is_padded = (flags & RGUARD__PADDED) != 0;
    const size_t blocks = RGUARD__LOAD(n_padded) + (is_padded ? 0 : slots_for(len));
    unsigned step = RGUARD__LAST_STEP;
    while (step > 1 &&
           blocks * rguard__padding_bytes(step) > rguard__heap_settings.most_padding / 2) {
        step--;
    }
    return step;
}

/* Returns true if a block of @len bytes, which the @stack has allocated at the site of the error @v, would be in
 * the scope of the mitigation against that. A stack that is too short for a scope counts only for an older block,
 * whose like a load allocates all at once. A block that has moved may be such a one. */
static bool would_be_padded(const struct rguard_violation *v, const struct rguard__diagnosis *d,
                            size_t len, const uint64_t *stack)
{
    uint64_t frames[RGUARD_SLOT_FRAMES];
    const uint32_t n = rguard__copy_stack(frames, stack),
                   rule = rguard__rule_of(&rguard__heap_rules, d->site);
    const size_t known = rguard__min(rguard__min(n, v->n_alloc_frames), RGUARD__SCOPE_CALLERS + 1);
    bool is_alike = rguard__size_bit(len) == rguard__size_bit(d->len) &&
                    (d->is_old || rguard__uses_moved_block(d) || known > RGUARD__SCOPE_CALLERS);
    for (size_t i = 1; i < known; i++) {
        is_alike = is_alike && frames[i] == v->alloc_frames[i];
    }
    if (is_alike || rule == RGUARD__RULES) {
        return is_alike;
    }
    const struct rguard__scope *scope = &rguard__heap_scopes[rule];
    return rguard__scope_has(scope, rguard__size_bit(len)) &&
           (n > RGUARD__SCOPE_CALLERS ? rguard__scope_has(scope, rguard__callers_bit(frames, n))
                                      : rguard__scope_has_all_callers(scope));
}

/* Estimates by how many bytes the cost rises if the mitigation against @v has the flags @wider. */
static size_t further_cost(const struct rguard_violation *v, const struct rguard__diagnosis *d,
                           unsigned wider)
{
    const size_t units = RGUARD__LOAD(rguard__slab_region.used) / RGUARD__UNIT;
    uint64_t stack[RGUARD_SLOT_FRAMES];
    size_t sum = 0;
    for (size_t i = 0; units > 0 && i < SAMPLED_SLOTS; i++) {
        const size_t unit = i * units / SAMPLED_SLOTS;
        const uint32_t class_ = RGUARD__LOAD(rguard__slab_region.layout[unit]);
        const size_t slots = class_ != 0 ? RGUARD__LOAD(rguard__slab(unit)->n_used) : 0;
        const uint64_t tag =
            slots != 0 ? RGUARD__LOAD(rguard__slab(unit)->tags[rguard__mix64(i) % slots]) : 0;
        rguard__site_stack(tag >> RGUARD__TAG_SITE_SHIFT, stack);
        const unsigned flags = rguard__flags_of(stack[0]);
        if ((tag & RGUARD__TAG_LIVE) != 0 && (stack[0] & RGUARD__ADDRESS) == d->site &&
            would_be_padded(v, d, rguard__tag_len(tag, class_) - rguard__padding(flags), stack)) {
            sum += slots * (cost_of(rguard__flags_join(flags, wider)) - cost_of(flags));
        }
    }
    return sum * units / SAMPLED_SLOTS;
}

/* Returns true if the budget cannot pay for the flags @added at the site of the error @v. A new block may exceed
 * the budget, so for such a one that matters only if other blocks have padding or room to lose. */
static bool exceeds_budget(const struct rguard_violation *v, const struct rguard__diagnosis *d,
                           unsigned added)
{
    const unsigned wider =
        rguard__flags_join(rguard__rules_own(&rguard__heap_rules, d->site), added);
    const size_t most = rguard__heap_settings.most_padding;
    const size_t left = most - rguard__min(RGUARD__LOAD(spent), most);
    const size_t most_blocks = RGUARD__LOAD(rguard__slab_region.used) / RGUARD__ALIGN;
    return (d->is_old || left < most) && most_blocks * cost_of(wider) > left &&
           further_cost(v, d, wider) > left;
}

void rguard__budget_diagnose(const struct rguard_violation *v, unsigned flags,
                             struct rguard__diagnosis *d)
{
    if (d->error == RGUARD__USE_AFTER_FREE) {
        d->is_unaffordable = rguard__uses_moved_block(d) && exceeds_budget(v, d, RGUARD__ROOM);
        return;
    }
    const unsigned step = (unsigned)rguard__min(
        (size_t)__builtin_ctzll(rguard__padding_needed(d) / rguard__padding_bytes(1)) + 1,
        RGUARD__LAST_STEP);
    const bool before = d->error == RGUARD__UNDERRUN;
    d->affordable_step = affordable_step(d->len, flags) & 15;
    /* An older block gets its padding by a restart of each member, which is not worth it if even the widest is
     * too short. */
    d->is_unaffordable =
        exceeds_budget(v, d, rguard__with_steps(0, before ? 0 : step, before ? step : 0)) ||
        (d->is_old && rguard__padding_needed(d) > rguard__padding_bytes(step));
}
