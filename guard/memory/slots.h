/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_SLOTS_H
#define RGUARD_GUARD_SLOTS_H

/* Slots: finding, verifying, taking and releasing them. A function that finds damage returns that
 * fact; what follows from it is the caller's to decide. */
#include "guard/memory/pages.h"
#include "guard/support/hash.h"

#pragma GCC visibility push(hidden)

#define RGUARD__SAMPLE_MIX 0xc2b2ae3d27d4eb4fu

/* A slot as seen from outside. */
struct rguard__slot
{
    uint8_t *base; /* first byte of the slot */
    uint8_t *end;  /* end of the slot, guard page excluded */
    uint8_t *obj;
    size_t len;
    uint32_t page; /* first page of its span */
    uint8_t class_;
    uint8_t state; /* enum rguard__state */
    bool
        header_ok; /* packed: the header passed its check; false: obj, len and state mean nothing */
};

/* ---- slots.c: of either kind ----------------------------------------------------------------- */

/* The slot that has @addr, be it in its guard page; false when none was made there. */
bool rguard__slot_find(const rguard_arena *a, uintptr_t addr, struct rguard__slot *s);

/* Canaries and link words; @full: the whole slack pattern, not only what is next to the object. */
bool rguard__slot_intact(const rguard_arena *a, const struct rguard__slot *s, bool full);

/* Whether a store into the object at @obj went too far: its slot's canaries, and the header of the
 * right neighbour, for what jumped over them. 0, or the object whose slot is damaged. */
uintptr_t rguard__slot_damage(const rguard_arena *a, const uint8_t *obj);

/* Verifies every slot on pages [first, last]. True when all are intact, else @bad is the first. */
bool rguard__slots_check(const rguard_arena *a, size_t first, size_t last,
                         struct rguard__slot *bad);

/* The same for the pages of [address, address + len), and @around more on either side. */
bool rguard__slots_near(const rguard_arena *a, uintptr_t address, size_t len, size_t around);

/* Takes a slot for @len bytes: 0, RGUARD_EARENAFULL, or RGUARD_ECANARY with the damaged
 * free slot's address in *obj. */
int rguard__slot_take(rguard_arena *a, size_t len, void **obj);

/* LIVE to DYING (freed in an open window) and back (the window was rewound). False: it could not be
 * brought back, for want of a mapping. */
bool rguard__slot_mark(rguard_arena *a, struct rguard__slot *s, uint8_t state);

/* @hold: through the quarantine, where there is one; false takes an allocation back. */
void rguard__slot_release(rguard_arena *a, struct rguard__slot *s, bool hold);

/* @len more bytes are alive. */
static inline void rguard__count_live(rguard_arena *a, size_t len)
{
    a->live_bytes += len;
    if (__builtin_expect(a->live_bytes > a->peak_bytes, 0)) {
        a->peak_bytes = a->live_bytes;
    }
}

/* What ASan may see of a slot, in both views. */
static inline void rguard__slot_poison(const rguard_arena *a, uint8_t *p, size_t len)
{
    rguard__poison(p, len);
    rguard__poison(p + a->alias, len);
    if (__builtin_expect(rguard__valgrind, 0)) {
        rguard__memcheck(p, len, false);
    }
}

static inline void rguard__slot_unpoison(const rguard_arena *a, uint8_t *p, size_t len)
{
    rguard__unpoison(p, len);
    rguard__unpoison(p + a->alias, len);
    if (__builtin_expect(rguard__valgrind, 0)) {
        rguard__memcheck(p, len, true);
    }
}

/* One allocation in @every, by a hash of its number and the secret: not in step with any pattern of
 * the program's, different on every replica, and the same again after an abort. */
static inline bool rguard__one_in(const rguard_arena *a, uint32_t every)
{
    uint64_t h = (a->allocs ^ rguard__secret()) * RGUARD__GOLDEN;
    h = (h ^ (h >> 29)) * RGUARD__SAMPLE_MIX;
    return ((h >> 32) * every) >> 32 == 0;
}

/* ---- slots_packed.c -------------------------------------------------------------------------- */

bool rguard__packed_find(const rguard_arena *a, uint32_t first, size_t offset,
                         struct rguard__slot *s);
int rguard__packed_take(rguard_arena *a, size_t len, void **obj);
void rguard__packed_state(rguard_arena *a, const struct rguard__slot *s, uint8_t state);
void rguard__packed_release(rguard_arena *a, const struct rguard__slot *s);

/* ---- slots_guarded.c ------------------------------------------------------------------------- */

/* The byte that fills slack; never 0. */
static inline uint8_t rguard__pattern(void)
{
    return (uint8_t)(rguard__secret() >> 56 | 1);
}

bool rguard__guarded_find(const rguard_arena *a, uint32_t first, struct rguard__slot *s);
bool rguard__guarded_intact(const rguard_arena *a, const struct rguard__slot *s, bool full);

/* @guard: with a guard page, if one can be had; a free slot that has one keeps it. */
int rguard__guarded_take(rguard_arena *a, size_t len, bool guard, void **obj);
bool rguard__guarded_ready(const rguard_arena *a, size_t len); /* a free slot waits */

/* False: the slot stays as it is, out of reach. */
bool rguard__guarded_state(rguard_arena *a, const struct rguard__slot *s, uint8_t state);

/* Back to the free list; @hold: through the quarantine, where the arena has one. */
void rguard__guarded_release(rguard_arena *a, const struct rguard__slot *s, bool hold);

/* For the common case only: NULL and 0 say that it is another one. */
uint8_t *rguard__guarded_fast_take(rguard_arena *a, size_t len);
size_t rguard__guarded_fast_release(rguard_arena *a, uint8_t *obj);

/* ---- guard_budget.c -------------------------------------------------------------------------- */

void rguard__slot_guards_init(void);
void rguard__slot_guards_forked(rguard_arena *a);

/* Is the next object, of @len bytes, one that gets a guard? */
bool rguard__slot_guard_due(const rguard_arena *a, size_t len);

/* Gives the slot whose span begins at page @first a guard, or a pattern; true: it has a guard
 * now. */
bool rguard__slot_guard_give(rguard_arena *a, uint32_t first);

/* The quarantine keeps guards that new objects want. */
bool rguard__slot_guards_scarce(const rguard_arena *a);

/* The guards from page @keep on are gone, or about to go. */
void rguard__slot_guards_drop(rguard_arena *a, uint32_t keep);

/* Of the last page of a guarded slot: is the pattern there what it was, if there is one? */
bool rguard__slot_end_intact(const rguard_arena *a, uint32_t page);
void rguard__slot_end_renew(const rguard_arena *a, uint32_t page);

#pragma GCC visibility pop

#endif
