/* SPDX-License-Identifier: Apache-2.0 */
/* Damage that a check finds says where a write has landed, and not which block it was meant for. An index
 * that is far too large skips its own block's canary, and hits another neighbour in each process. The
 * culprit has the victim's size class, though, for the two share a slab. So a member that is warned of such
 * damage pads all new blocks of that class for a while, and makes the first page of the padding fault:
 *
 *     [pattern][the block's bytes  zeros][trap: one page of zeros][more zeros  pattern][guard page]
 *                                 <--------------------- the padding -------->
 *
 * The fault names the block and the access, even if that changes no byte. The page is then opened, and the
 * access goes ahead.
 *
 * Invariant: to the program such a block is like any other with padding. */
#include "guard/heap/trap.h"

#include "guard/fault/fault.h"
#include "guard/heap/sample.h"

/* At most this many sites wait for rguard__heap_trapped(). */
#define MOST_CAUGHT 4u

/* So many more blocks get a trap, if they are of this size class, or the class is 0. */
static int n_left;
static uint32_t trapped_class;

/* These overruns have been caught, each at a site of its own. rguard__mitigations_lock guards them. */
static struct caught
{
    struct rguard_violation v;
    struct rguard__diagnosis d;
} caught[MOST_CAUGHT];
static unsigned n_caught;

void rguard__traps_arm(uint64_t len, unsigned n)
{
    const bool is_small = len <= RGUARD__SMALL_MAX;
    RGUARD__STORE(trapped_class, is_small && len != 0 ? rguard__class_for(len) : 0);
    RGUARD__STORE(n_left, is_small && !RGUARD__HEAP_OFF(traps) ? (int)n : 0);
}

bool rguard__trap_is_due(size_t len)
{
    const struct rguard__cache *c = rguard__cache;
    const uint32_t class_ = RGUARD__LOAD(trapped_class);
    return RGUARD__LOAD(n_left) > 0 && c != NULL && c->applying && len <= RGUARD__SMALL_MAX &&
           (class_ == 0 || class_ == rguard__class_for(len));
}

/* The padding has two pages, because the sweep reads the pattern at its end. */
uint16_t rguard__trap_flags(unsigned flags)
{
    const unsigned step = (unsigned)__builtin_ctzl(2 * rguard__page / rguard__padding_bytes(1)) + 1;
    return step <= RGUARD__LAST_STEP && rguard__step_behind(flags) <= step &&
                   (flags & RGUARD__ROOM) == 0
               ? rguard__with_steps(flags, step, rguard__step_before(flags))
               : 0;
}

static uint8_t *trap_of(const struct rguard__span *s)
{
    return s->end - 2 * rguard__page;
}

/* Returns the first byte behind those that the program has asked for. */
static const uint8_t *end_of_block(const struct rguard__span *s)
{
    return s->start + s->len - 2 * rguard__page;
}

void rguard__trap_set(struct rguard__span *s)
{
    RGUARD_ASSERT((size_t)(trap_of(s) - end_of_block(s)) < RGUARD__ALIGN);
    __atomic_sub_fetch(&n_left, 1, __ATOMIC_RELAXED);
    RGUARD__STORE(s->trap, rguard__hide(trap_of(s), rguard__page) == 0 ? RGUARD__TRAP_SET
                                                                       : RGUARD__TRAP_LIFTED);
}

void rguard__trap_lift(struct rguard__span *s)
{
    if (RGUARD__LOAD(s->trap) == RGUARD__TRAP_SET && rguard__show(trap_of(s), rguard__page) == 0) {
        RGUARD__STORE(s->trap, RGUARD__TRAP_LIFTED);
    }
}

void rguard__trap_lift_within(uint8_t *p, size_t len)
{
    struct rguard__span *s =
        rguard__region_has(&rguard__guarded_region, p) ? rguard__span_at(p) : NULL;
    if (s != NULL && RGUARD__LOAD(s->trap) == RGUARD__TRAP_SET &&
        (p >= trap_of(s) || len > (size_t)(trap_of(s) - p))) {
        rguard__trap_lift(s);
    }
}

/* Records the access @v, which has gone @distance bytes beyond the block of @s. */
static void catch_overrun(const struct rguard__span *s, const struct rguard_violation *v,
                          uint64_t distance)
{
    const uint64_t site = s->allocated[0] & RGUARD__ADDRESS;
    struct caught *c = caught;
    while (c < caught + n_caught && c->d.site != site) {
        c++;
    }
    if (c == caught + MOST_CAUGHT) {
        return;
    }
    if (c == caught + n_caught) {
        c->v = *v;
        c->v.n_alloc_frames = rguard__copy_stack(c->v.alloc_frames, s->allocated);
        c->d = (struct rguard__diagnosis){
            .site = site,
            .len = s->len - rguard__padding(rguard__flags_of(s->allocated[0])),
            .error = RGUARD__OVERRUN,
            .in_heap = 1};
        RGUARD__STORE(n_caught, n_caught + 1);
    }
    c->d.distance = distance > c->d.distance ? distance : c->d.distance;
}

/* Another thread may have lifted the trap since the fault. */
bool rguard__trap_springs(struct rguard__span *s, struct rguard_violation *v)
{
    const uint8_t *const p = (const uint8_t *)(uintptr_t)v->address;
    if (RGUARD__LOAD(s->trap) == RGUARD__TRAP_NONE ||
        (RGUARD__LOAD(s->tag) & RGUARD__TAG_LIVE) == 0 ||
        (size_t)(p - trap_of(s)) >= rguard__page) {
        return false;
    }
    rguard__unblock_faults(); /* The unwinder may fault. */
    v->n_frames = rguard__heap_unwind(v->frames, RGUARD_VIOLATION_FRAMES, v->pc, false);
    rguard__heap_lock(&rguard__mitigations_lock);
    rguard__trap_lift(s);
    catch_overrun(s, v, (uint64_t)(p - end_of_block(s)) + 1);
    rguard__deep_hit(s->start, RGUARD__OVERRUN);
    rguard__heap_unlock(&rguard__mitigations_lock);
    return RGUARD__LOAD(s->trap) != RGUARD__TRAP_SET;
}

void rguard__trap_written(const struct rguard__span *s)
{
    const uint8_t *last = s->start + s->len;
    while (last > end_of_block(s) && last[-1] == 0) {
        last--;
    }
    catch_overrun(s, &(struct rguard_violation){.kind = RGUARD_V_CANARY},
                  (uint64_t)(last - end_of_block(s)));
}

bool rguard__heap_trapped(struct rguard_violation *v, struct rguard__diagnosis *d)
{
    if (RGUARD__LOAD(n_caught) == 0) {
        return false;
    }
    rguard__heap_lock(&rguard__mitigations_lock);
    const bool has_one = n_caught > 0;
    if (has_one) {
        RGUARD__STORE(n_caught, n_caught - 1);
        *v = caught[n_caught].v;
        *d = caught[n_caught].d;
    }
    rguard__heap_unlock(&rguard__mitigations_lock);
    return has_one;
}
