/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_SLOTS_H
#define RGUARD_GUARD_SLOTS_H

/* The slot allocator: it finds, verifies, allocates and frees slots. A function that finds damage
 * only returns that fact, and its caller decides what follows. */
#include "guard/arena/memory/pages.h"
#include "guard/support/hash.h"

#pragma GCC visibility push(hidden)

/* This is the second multiplier of the hash in rguard__one_in(). */
#define RGUARD__SAMPLE_MIX 0xc2b2ae3d27d4eb4fu

/* This struct describes a slot of either layout, packed or guarded. */
struct rguard__slot
{
    /* This is the first byte of the slot. */
    uint8_t *base;
    /* This is the exclusive end of the slot, before its guard page if it has one. */
    uint8_t *end;
    /* These are the start and the length of the engine's object in the slot. */
    uint8_t *obj;
    size_t len;
    /* This is the number of the first page of the slot's span, the run of pages that it lies in. */
    uint32_t page;
    uint8_t class_;
    /* This is the slot's enum rguard__state. */
    uint8_t state;
    /* These are the flags of the slot's mitigation (padding.h). The object includes the padding. */
    uint8_t flags;
    /* False if a packed slot's header failed its check. len, state and flags are meaningless
     * then. */
    bool header_ok;
};

/* These two return the start and the length of the object of @s as the engine sees them. */
static inline uint8_t *rguard__slot_start(const struct rguard__slot *s)
{
    return s->obj + rguard__padding_before(s->flags);
}
static inline size_t rguard__slot_length(const struct rguard__slot *s)
{
    return s->len - rguard__padding(s->flags);
}

/* ---- slots.c: slots of either layout --------------------------------------------------------- */

/* Fills @s with the slot that contains @addr, counting its guard page. Returns false if there is no
 * slot at that address. On a released page it gives a free slot whose empty object is at @addr, so
 * that a second free is still known for what it is. */
bool rguard__slot_find(const rguard_arena *a, uintptr_t addr, struct rguard__slot *s);

/* Returns true if the canaries and free-list links of @s are intact. With @full it verifies all the
 * fill pattern before a guarded slot's object, and not only the part next to the object. */
bool rguard__slot_intact(const rguard_arena *a, const struct rguard__slot *s, bool full);

/* Checks whether a store into the object at @obj went out of bounds. It verifies the slot's
 * canaries, and the right neighbour's header in case the store skipped them. Returns the address of
 * the object whose slot is damaged, or 0. */
uintptr_t rguard__slot_damage(const rguard_arena *a, const uint8_t *obj);

/* Verifies every slot on the pages [first, last]. Returns true if all are intact; otherwise @bad is
 * the first damaged one. */
bool rguard__slots_check(const rguard_arena *a, size_t first, size_t last,
                         struct rguard__slot *bad);

/* Returns true if all slots are intact on the pages of [address, address + len) and on @around more
 * pages on either side. */
bool rguard__slots_near(const rguard_arena *a, uintptr_t address, size_t len, size_t around);

/* Allocates a slot for @len bytes and stores its object's address in *obj. Returns 0,
 * RGUARD_EARENAFULL, or RGUARD_ECANARY with the address of the damaged free slot in *obj. */
int rguard__slot_take(rguard_arena *a, size_t len, void **obj);

/* Changes the @state of a slot from LIVE to DYING when an open window frees it, or back when the
 * window is rolled back. Returns false if its pages cannot be made accessible again, for lack of a
 * mapping. */
bool rguard__slot_mark(rguard_arena *a, struct rguard__slot *s, uint8_t state);

/* Frees the slot @s. With @hold it goes through the quarantine, if the arena has one. A window's
 * rollback passes false to undo an allocation. */
void rguard__slot_release(rguard_arena *a, struct rguard__slot *s, bool hold);

/* Adds @len to the arena's live bytes, and updates their peak. */
static inline void rguard__count_live(rguard_arena *a, size_t len)
{
    a->live_bytes += len;
    if (__builtin_expect(a->live_bytes > a->peak_bytes, 0)) {
        a->peak_bytes = a->live_bytes;
    }
}

/* Tells ASan and Valgrind that @len bytes at @p must not be accessed. ASan is also told of their
 * writable alias. */
static inline void rguard__slot_poison(const rguard_arena *a, uint8_t *p, size_t len)
{
    rguard__poison(p, len);
    rguard__poison(p + a->alias, len);
    if (__builtin_expect(rguard__valgrind, 0)) {
        rguard__memcheck(p, len, false);
    }
}

/* Tells ASan and Valgrind that @len bytes at @p may be accessed. ASan is also told of their
 * writable alias. */
static inline void rguard__slot_unpoison(const rguard_arena *a, uint8_t *p, size_t len)
{
    rguard__unpoison(p, len);
    rguard__unpoison(p + a->alias, len);
    if (__builtin_expect(rguard__valgrind, 0)) {
        rguard__memcheck(p, len, true);
    }
}

/* Returns true for one allocation in @every, by a hash of the allocation's number and the process's
 * random secret. The choice thus follows no pattern of the program, differs between replicas, and
 * is the same again after a rewind. */
static inline bool rguard__one_in(const rguard_arena *a, uint32_t every)
{
    uint64_t h = (a->allocs ^ rguard__secret()) * RGUARD__GOLDEN;
    h = (h ^ (h >> 29)) * RGUARD__SAMPLE_MIX;
    return ((h >> 32) * every) >> 32 == 0;
}

/* ---- reclaim.c ------------------------------------------------------------------------------- */

/* The free lists are drained when this many more bytes lie idle than did since the last time. */
#define RGUARD__IDLE_MAX ((size_t)4 << 20)

/* The fast paths leave one free in this many to the slow path, which considers a drain. */
#define RGUARD__SLOW_FREE_EVERY 1024u

/* Returns true if the next free is such a one. They count from the last reset, so that replicas which
 * load the same snapshot drain at the same calls, whatever their past. */
static inline bool rguard__is_slow_free(const rguard_arena *a)
{
    return (a->frees - a->reclaim.earlier_frees) % RGUARD__SLOW_FREE_EVERY == 0;
}

/* Returns roughly how many bytes @slots slots take whose objects have @len bytes in all. */
static inline uint64_t rguard__slot_weight(const rguard_arena *a, uint64_t slots, uint64_t len)
{
    const bool guarded = a->slots == RGUARD_SLOTS_GUARDED || a->slots == RGUARD_SLOTS_QUARANTINED;
    return len + slots * (guarded ? rguard__page : 64);
}

/* Returns roughly how many bytes of the spans are not in use. Only its changes are meaningful. */
static inline int64_t rguard__idle_bytes(const rguard_arena *a)
{
    const uint64_t spans = (uint64_t)(a->used_pages - a->reclaim.released_pages)
                           << rguard__page_shift;
    const uint64_t live =
        rguard__slot_weight(a, a->allocs - a->frees - a->reset_slots, a->live_bytes);
    return (int64_t)(spans - live - a->reclaim.dying);
}

/* Empties the free lists, and releases every span that has only free slots. Returns the object of a
 * free slot that is damaged and was left alone, or NULL. */
void *rguard__reclaim(rguard_arena *a);

/* Calls rguard__reclaim() if enough memory has fallen idle. The limit grows with the length @len of
 * the object at hand, so that replacing a large object again and again costs no page faults. */
static inline void rguard__reclaim_if_idle(rguard_arena *a, size_t len)
{
    const int64_t idle = rguard__idle_bytes(a);
    if (idle < a->reclaim.least_idle) {
        a->reclaim.least_idle = idle;
    } else if (__builtin_expect(
                   (uint64_t)(idle - a->reclaim.least_idle) > RGUARD__IDLE_MAX + 2 * len, 0)) {
        (void)rguard__reclaim(a);
    }
}

/* Makes room in a full arena for an object of @len bytes, if need be by shortening the quarantine.
 * Returns as rguard__reclaim() does. */
void *rguard__make_room(rguard_arena *a, size_t len);

/* ---- slots_packed.c -------------------------------------------------------------------------- */

/* Fills @s with the slot at the body's @offset, in the packed span that starts at page @first.
 * Returns false if no slot was cut there yet. */
bool rguard__packed_find(const rguard_arena *a, uint32_t first, size_t offset,
                         struct rguard__slot *s);

/* Allocates a packed slot. Returns as rguard__slot_take() does. */
int rguard__packed_take(rguard_arena *a, size_t len, void **obj);

/* Rewrites the header of the packed slot @s with a new @state. */
void rguard__packed_state(rguard_arena *a, const struct rguard__slot *s, uint8_t state);

/* Puts the packed slot @s on its free list. */
void rguard__packed_release(rguard_arena *a, const struct rguard__slot *s);

/* Returns the size of a packed slot for @len bytes. */
size_t rguard__packed_size(size_t len);

/* Returns the fewest pages that a new packed slot for @len bytes needs. */
size_t rguard__packed_pages(size_t len);

/* Does the work of rguard__reclaim() for the packed slots of @class_. */
void *rguard__packed_drain(rguard_arena *a, unsigned class_);

/* ---- slots_guarded.c ------------------------------------------------------------------------- */

/* Returns the byte that fills the slack, the unused space before a guarded object. It is never
 * 0. */
static inline uint8_t rguard__pattern(void)
{
    return (uint8_t)(rguard__secret() >> 56 | 1);
}

/* Every free verifies this many bytes of the fill pattern before a guarded object. A FULL check
 * verifies the rest. */
#define RGUARD__NEAR_SLACK 128u

/* Returns true if the RGUARD__NEAR_SLACK bytes before the object of @len bytes at @obj lie in its
 * page, and still hold the fill pattern. */
static inline bool rguard__near_intact(const uint8_t *obj, size_t len)
{
    return len <= rguard__page - RGUARD__NEAR_SLACK &&
           rguard__raw_is(obj - RGUARD__NEAR_SLACK, rguard__pattern(), RGUARD__NEAR_SLACK);
}

/* Returns the length of the live object that begins at @p, in the body of @a, if its slot is one page
 * and a guard. Otherwise it returns 0. */
static inline size_t rguard__guarded_live(const rguard_arena *a, const uint8_t *p)
{
    const size_t page = (size_t)(p - a->body) >> rguard__page_shift;
    const struct rguard__page *span = &a->pages[page];
    return span->first == page + 1 && span->guarded && !span->released && span->pages == 2 &&
                   span->state == RGUARD__LIVE && span[1].state != RGUARD__NO_GUARD &&
                   (uintptr_t)p % rguard__page + span->len == rguard__page
               ? span->len
               : 0;
}

/* Fills @s with the guarded slot whose span starts at page @first. Returns false if the slot was
 * never allocated. */
bool rguard__guarded_find(const rguard_arena *a, uint32_t first, struct rguard__slot *s);

/* Verifies the fill patterns of the guarded slot @s, as rguard__slot_intact() describes. */
bool rguard__guarded_intact(const rguard_arena *a, const struct rguard__slot *s, bool full);

/* Allocates a guarded slot. With @guard it gets a guard page, if one is available; a reused slot
 * that has one keeps it anyway. Returns as rguard__slot_take() does. */
int rguard__guarded_take(rguard_arena *a, size_t len, bool guard, void **obj);

/* Returns true if a free guarded slot for @len bytes is available. */
bool rguard__guarded_ready(const rguard_arena *a, size_t len);

/* Sets the @state of the guarded slot @s, and makes its pages inaccessible or accessible to match.
 * Returns false, and changes nothing, if they cannot be made accessible. */
bool rguard__guarded_state(rguard_arena *a, const struct rguard__slot *s, uint8_t state);

/* Frees the guarded slot @s. With @hold it goes through the quarantine, if the arena has one. */
void rguard__guarded_release(rguard_arena *a, const struct rguard__slot *s, bool hold);

/* Returns how many pages a new guarded slot for @len bytes needs. */
size_t rguard__guarded_pages(size_t len);

/* Moves the oldest slot of the quarantine to its free list. Returns false if the quarantine is
 * empty. */
bool rguard__guarded_evict(rguard_arena *a);

/* Does the work of rguard__reclaim() for the guarded slots of @class_. */
void *rguard__guarded_drain(rguard_arena *a, unsigned class_);

/* Reuses the one-page slot that was freed last, if it is intact and its last object also had @len
 * bytes. Otherwise it returns NULL, and the caller takes the slow path. */
uint8_t *rguard__guarded_fast_take(rguard_arena *a, size_t len);

/* Frees the live, intact one-page slot at @obj, and returns its length. Otherwise it returns 0, and
 * the caller takes the slow path. */
size_t rguard__guarded_fast_release(rguard_arena *a, uint8_t *obj);

/* ---- slots_mitigated.c ----------------------------------------------------------------------- */

/* Gives the slots that are allocated at @site from now on the mitigation @flags, beside those that
 * they get already. A @site of 0 stands for all. Call it while no other thread uses @a. */
void rguard__arena_mitigate(rguard_arena *a, uintptr_t site, uint8_t flags);

/* Works as rguard__slot_take() for a slot with the mitigation *@flags, and zeroes it. Padding that
 * does not fit is taken out of *@flags. *@obj includes the padding. */
int rguard__mitigated_take(rguard_arena *a, size_t len, uint8_t *flags, void **obj);

/* Adds the padding of the slot @s to the arena's counts, or with a @sign of -1 takes it out. */
void rguard__padding_charge(rguard_arena *a, const struct rguard__slot *s, int sign);

/* Notes that @a has no room for an object of @len bytes, and sets a->crowded if padding may be to
 * blame. */
void rguard__padding_blame(rguard_arena *a, size_t len);

/* Counts a write to the padding of the live and intact slot @s, once for each slot. */
void rguard__padding_count(rguard_arena *a, struct rguard__slot *s);

/* Returns true if a free of @s is to be held back. */
bool rguard__may_hold(const rguard_arena *a, const struct rguard__slot *s);

/* Holds back the free of the live and intact slot @s. */
void rguard__slot_hold(rguard_arena *a, struct rguard__slot *s);

/* Undoes the last rguard__slot_hold(). Returns false if that was not for @s. */
bool rguard__slot_unhold(rguard_arena *a, struct rguard__slot *s);

/* Returns the object of the oldest held slot, or NULL if none is older than the open window. */
const uint8_t *rguard__held_oldest(rguard_arena *a);

/* Really frees the oldest held slot, which no undo log may name. */
void rguard__held_free_oldest(rguard_arena *a);

/* Counts writes to some of the held slots, and really frees the oldest if too many are held. Call it
 * when a window commits, and after a free outside windows. */
void rguard__held_review(rguard_arena *a);

/* Returns true if any of the @len bytes at @at are padding, or belong to a held slot. A bug may write
 * those without rguard_touch(). They are zeroed in @copy, a copy of the bytes, unless it is NULL. */
bool rguard__blank_tolerated(const rguard_arena *a, const uint8_t *at, size_t len, uint8_t *copy);

/* Returns the CRC32C of @page, with the bytes that rguard__blank_tolerated() names as zeros. */
uint32_t rguard__page_crc_of_state(const rguard_arena *a, uint32_t page);

/* ---- guard_budget.c -------------------------------------------------------------------------- */

/* Computes how many PROT_NONE guard pages the process may make, from vm.max_map_count. */
void rguard__slot_guards_init(void);

/* In the child of a fork, pins the PROT_NONE guard pages that @a has inherited, so that they are no
 * longer moved to newer slots. */
void rguard__slot_guards_forked(rguard_arena *a);

/* Returns true if the next allocation, of @len bytes, should get a guard page. */
bool rguard__slot_guard_due(const rguard_arena *a, size_t len);

/* Gives the slot whose span starts at page @first a guard page or, failing that, a fill pattern in
 * its place. Returns true if the slot now has a guard page. */
bool rguard__slot_guard_give(rguard_arena *a, uint32_t first);

/* Makes the last page of the slot at page @first accessible, because its span is about to be
 * released. Returns 0 or -errno. */
int rguard__slot_guard_remove(rguard_arena *a, uint32_t first);

/* Returns true if @a may make no more PROT_NONE guard pages, and the slots in its quarantine number
 * more than half of those that it has. */
bool rguard__slot_guards_scarce(const rguard_arena *a);

/* Forgets the guard pages from page number @keep on, which are being discarded, so that the process
 * may make as many new ones. */
void rguard__slot_guards_drop(rguard_arena *a, uint32_t keep);

/* Returns true if @page, the last of a guarded slot, is a guard page, or has an intact fill pattern
 * instead. */
bool rguard__slot_end_intact(const rguard_arena *a, uint32_t page);

/* Writes the fill pattern to @page, the last of a guarded slot, unless that page is a guard. */
void rguard__slot_end_renew(const rguard_arena *a, uint32_t page);

#pragma GCC visibility pop

#endif
