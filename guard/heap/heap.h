/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_HEAP_H
#define RGUARD_GUARD_HEAP_H

/* The guarded heap is a malloc() that finds the bugs of the program that uses it. It is a library
 * of its own, librguard-heap, and guard/memory/heap.h is its interface to a replica.
 *
 * A block is what malloc() returns. It lies in a slot of a slab, or alone before a guard page:
 *
 *     slab      [pattern][block  pattern][     pattern     ][block     pattern] ...
 *                        <--  a slot  --><-- a free slot -->
 *     guarded   [pattern   block][guard page]      large blocks, a sample, or all if thorough
 *
 * Invariant: every byte of a slab that is in no live block holds the pattern, and at least 8 such
 * bytes lie between two blocks. So one comparison finds overflows, underflows and writes after
 * free. It is made when a block is freed, when a slot is reused, after an apply, and by the sweep.
 *
 * Invariant: no length, state or link is stored in the mapping that holds the blocks.
 *
 *     malloc.c, copy.c   what the program calls: begin here
 *     init.c             RGUARD_HEAP, fork, sanitizers, and the interface for a replica
 *     check.c, sweep.c   the checks after an apply, and those of the whole heap
 *     mitigate.c         blocks that are padded or held back, so that a known bug does no harm
 *     cache.c            each thread's free slots, which delay their reuse
 *     slabs.c            the slabs that all threads share
 *     guarded.c          blocks with a guard page, and their quarantine
 *     violation.c        what a damaged byte means, and how the process ends
 *     region.c           address space, size classes and allocation sites
 *     pattern.c          the comparison with the pattern */
#include "guard/memory/heap.h"
#include "guard/memory/padding.h"
#include "guard/support/support.h"

#include <pthread.h>

#pragma GCC visibility push(hidden)

#define RGUARD__LIKELY(x)   __builtin_expect(!!(x), 1)
#define RGUARD__UNLIKELY(x) __builtin_expect(!!(x), 0)
/* This is for the few functions that every malloc(), free() and memcpy() runs through. */
#define RGUARD__HOT static inline __attribute__((always_inline))
/* These read and write a variable that other threads use without a lock. */
#define RGUARD__LOAD(x)         __atomic_load_n(&(x), __ATOMIC_ACQUIRE)
#define RGUARD__STORE(x, value) __atomic_store_n(&(x), (value), __ATOMIC_RELEASE)

/* These are the C library's memmove() and memset(), under names that copy.c does not replace. Pass
 * SIZE_MAX for @room. */
#pragma GCC visibility push(default)
void *rguard__libc_move(void *to, const void *from, size_t len,
                        size_t room) __asm__("__memmove_chk");
void *rguard__libc_set(void *to, int byte, size_t len, size_t room) __asm__("__memset_chk");
#pragma GCC visibility pop

/* ---- settings -------------------------------------------------------------------------------- */

struct rguard__heap_settings
{
    /* True with RGUARD_HEAP=thorough. */
    bool thorough;
    /* At most this many small blocks have a guard page at a time. */
    size_t small_guarded;
    /* At most this many guards may be PROT_NONE mappings, of which a process has few. */
    size_t hard_guards;
    /* Each of these is true if a test has switched that detector off. */
    struct
    {
        bool edges, reuse, delay, frees, bounds, guards, apply, written, sweep, release, fork,
            zeroes, holds, holds_engine;
    } off;
};
extern struct rguard__heap_settings rguard__heap_settings;

#ifdef RGUARD_TESTING
#define RGUARD__HEAP_OFF(name) (rguard__heap_settings.off.name)
#else
#define RGUARD__HEAP_OFF(name) false
#endif

/* ---- the pattern ----------------------------------------------------------------------------- */

/* The pattern is this byte. It occurs in no UTF-8 text, and eight of them are no valid address. It
 * is the same in every process, so that replicas which read uninitialised memory still agree. */
#define RGUARD__PATTERN      0xf7
#define RGUARD__PATTERN_WORD UINT64_C(0xf7f7f7f7f7f7f7f7)
/* At least this many bytes of the pattern lie between two blocks of a slab. */
#define RGUARD__GAP 8u
/* Every block is aligned to this. */
#define RGUARD__ALIGN 16u

/* Fills the bytes from @from up to @to with the pattern. */
static inline void rguard__pattern_fill(uint8_t *from, const uint8_t *to)
{
    rguard__libc_set(from, RGUARD__PATTERN, (size_t)(to - from), SIZE_MAX);
}

/* Returns the first byte from @from up to @to that does not hold the pattern, or NULL. */
const uint8_t *rguard__pattern_damage(const uint8_t *from, const uint8_t *to);

/* ---- region.c: address space ----------------------------------------------------------------- */

/* A region is handed out in units of 256 KiB. A slab is one unit. */
#define RGUARD__UNIT_SHIFT 18u
#define RGUARD__UNIT       ((size_t)1 << RGUARD__UNIT_SHIFT)

/* A region is a range of address space for blocks, with a second range for their bookkeeping. */
struct rguard__region
{
    /* The first `used` bytes from `base` on have been handed out. That number never falls. */
    uint8_t *base;
    size_t used;
    /* This array has one word for each unit, which says how the unit is divided. */
    uint32_t *layout;
    /* The bookkeeping of unit n is the `stride` bytes at books + n * stride. */
    uint8_t *books;
    size_t stride;
    /* Of the `reserved` bytes, the first `mapped` are accessible. */
    size_t reserved, mapped;
};
extern struct rguard__region rguard__slab_region, rguard__guarded_region;

/* Reserves both regions, at most @most bytes each, and computes the size classes. Returns false if
 * there is no address space. */
bool rguard__regions_init(size_t most);
/* Hands out @bytes more of @r, a multiple of the unit, and returns the number of the first unit, or
 * SIZE_MAX if the region is exhausted. The caller holds the lock of the region's user. */
size_t rguard__region_grow(struct rguard__region *r, size_t bytes);

/* Returns true if @p lies in the part of @r that has been handed out. */
RGUARD__HOT bool rguard__region_has(const struct rguard__region *r, const void *p)
{
    const size_t used = RGUARD__LOAD(r->used);
    return (uintptr_t)p - (uintptr_t)r->base < used;
}

/* Returns the number of the unit of @r that contains @p. */
RGUARD__HOT size_t rguard__unit_of(const struct rguard__region *r, const void *p)
{
    return ((uintptr_t)p - (uintptr_t)r->base) >> RGUARD__UNIT_SHIFT;
}

/* True while this thread is in fork() and holds all of the heap's locks. Other fork handlers may
 * allocate then, so the two functions below do nothing. */
extern RGUARD__PER_THREAD bool rguard__heap_forking;
void rguard__heap_lock(pthread_mutex_t *lock);
void rguard__heap_unlock(pthread_mutex_t *lock);

/* ---- region.c: size classes ------------------------------------------------------------------ */

/* Slots have 16, 32, ... 256 bytes, and then eight sizes for each doubling, up to 120 KiB. Class 0
 * is that of a slab that is not in use. */
#define RGUARD__CLASSES 88u
/* A block of more bytes than this is large, and gets a guard page. */
#define RGUARD__SMALL_MAX (((size_t)120 << 10) - RGUARD__GAP)

struct rguard__size_class
{
    /* This is 2^40 / size, rounded up, by which an offset is divided without a division. */
    uint64_t reciprocal;
    uint32_t size;
    /* A slab has n_slots slots, and the first begins at the offset `first`. */
    uint16_t n_slots, first;
};
extern struct rguard__size_class rguard__size_classes[RGUARD__CLASSES];

/* Returns the smallest class whose slots hold a small block of @len bytes and the gap after it. */
RGUARD__HOT uint32_t rguard__class_for(size_t len)
{
    const uint32_t last = (uint32_t)len + RGUARD__GAP - 1;
    if (RGUARD__LIKELY(last < 256)) {
        return last / 16 + 1;
    }
    const uint32_t shift = 28 - (uint32_t)__builtin_clz(last);
    return 8 * shift + (last >> shift) - 31;
}

/* ---- region.c: allocation sites -------------------------------------------------------------- */

/* A caller is the return address of a call into the heap. Its top two bits name the family of the
 * function that was called, because a block must be freed by the family that allocated it. */
#define RGUARD__BY_NEW       ((uintptr_t)1 << 62)
#define RGUARD__BY_NEW_ARRAY ((uintptr_t)2 << 62)
#define RGUARD__FAMILY       ((uintptr_t)3 << 62)
#define RGUARD__CALLER       ((uintptr_t)__builtin_return_address(0))
/* The six bits below the family are the flags of the block's mitigation, and the rest is the
 * address. */
#define RGUARD__FLAGS_SHIFT 56u
#define RGUARD__ADDRESS     (((uintptr_t)1 << RGUARD__FLAGS_SHIFT) - 1)

/* These two read and replace the flags in a caller. */
static inline uint8_t rguard__flags_of(uintptr_t caller)
{
    return (uint8_t)(caller >> RGUARD__FLAGS_SHIFT & RGUARD__MITIGATION_FLAGS);
}
static inline uintptr_t rguard__with_flags(uintptr_t caller, unsigned flags)
{
    return (caller & (RGUARD__FAMILY | RGUARD__ADDRESS)) | (uintptr_t)flags << RGUARD__FLAGS_SHIFT;
}

/* This hash table holds the callers that have allocated. A block remembers its caller's position
 * there, the site; site 0 stands for one that has found no place. */
#define RGUARD__SITE_BITS 14u
extern uintptr_t rguard__sites[1u << RGUARD__SITE_BITS];

/* Returns the site of @caller, after adding it to the table at or after position @from. */
uint32_t rguard__site_add(uintptr_t caller, uint32_t from);

/* Returns the site of @caller. */
RGUARD__HOT uint32_t rguard__site_of(uintptr_t caller)
{
    const uint32_t site = ((uint32_t)caller * 0x9e3779b1u) >> (32 - RGUARD__SITE_BITS);
    return RGUARD__LIKELY(RGUARD__LOAD(rguard__sites[site]) == caller)
               ? site
               : rguard__site_add(caller, site);
}

/* ---- the bookkeeping of a slab --------------------------------------------------------------- */

/* Each slot has a tag of 32 bits: {site: 14, freed: 1, live: 1, counted: 1, slot size minus block length: 15}.
 * The tag of a slot that has never held a block is 0. A block that a mitigation holds is both freed
 * and live, and "counted" stands for RGUARD__IS_COUNTED. */
#define RGUARD__TAG_SLACK      0x7fffu
#define RGUARD__TAG_COUNTED    (1u << 15)
#define RGUARD__TAG_LIVE       (1u << 16)
#define RGUARD__TAG_FREED      (1u << 17)
#define RGUARD__TAG_SITE_SHIFT 18u

#define RGUARD__MOST_SLOTS (RGUARD__UNIT / RGUARD__ALIGN)

/* The word of a slab in its region's layout is its size class. The rest is here. */
struct rguard__slab
{
    /* These link the slabs of one class that have a free slot, or the slabs that are not in use. */
    _Alignas(64) struct rguard__slab *prev;
    struct rguard__slab *next;
    /* The pattern has been written to this many bytes from the start. The rest is untouched. */
    uint32_t filled;
    /* The first n_used slots have been handed out at some time, and n_free of them are back. */
    uint32_t n_used, n_free;
    /* A bit is set for each slot that is back. None is set in the words before first_free. */
    uint32_t first_free;
    uint64_t free[RGUARD__MOST_SLOTS / 64];
    uint32_t tags[RGUARD__MOST_SLOTS];
};

/* This pair names a slot of a slab. */
struct rguard__heap_slot
{
    uint8_t *start;
    uint32_t *tag;
};

/* Returns the bookkeeping of the slab with the number @unit. */
RGUARD__HOT struct rguard__slab *rguard__slab(size_t unit)
{
    return (struct rguard__slab *)(void *)rguard__slab_region.books + unit;
}

/* Finds the slot that contains @p, which lies in the region of slabs. Returns its size class, or 0
 * if there is no slot at @p. */
RGUARD__HOT uint32_t rguard__slot_at(const void *p, struct rguard__heap_slot *slot)
{
    const size_t unit = rguard__unit_of(&rguard__slab_region, p);
    const uint32_t class_ = RGUARD__LOAD(rguard__slab_region.layout[unit]);
    const struct rguard__size_class *c = &rguard__size_classes[class_];
    const uint32_t offset = (uint32_t)((uintptr_t)p % RGUARD__UNIT) - c->first;
    const uint32_t n = (uint32_t)(offset * c->reciprocal >> 40);
    slot->start = (uint8_t *)((uintptr_t)p - offset + n * c->size);
    slot->tag = rguard__slab(unit)->tags + n % RGUARD__MOST_SLOTS;
    return offset < RGUARD__UNIT && n < c->n_slots ? class_ : 0;
}

/* Returns the length of the block that has the @tag, in a slot of @class_. */
RGUARD__HOT size_t rguard__tag_len(uint32_t tag, uint32_t class_)
{
    return rguard__size_classes[class_].size - (tag & RGUARD__TAG_SLACK);
}

/* Returns the bits in which the 8 bytes at @p differ from the pattern. */
RGUARD__HOT uint64_t rguard__word_damage(const uint8_t *p)
{
    uint64_t word;
    __builtin_memcpy(&word, p, sizeof word);
    return word ^ RGUARD__PATTERN_WORD;
}

/* Returns true if the pattern is intact in the gap before the block of @len bytes at @start, and
 * from its end to that of its slot of @size bytes. */
RGUARD__HOT bool rguard__edges_intact(const uint8_t *start, size_t len, size_t size)
{
    const size_t last = size - RGUARD__GAP;
    const uint64_t before = rguard__word_damage(start - RGUARD__GAP);
    if (RGUARD__UNLIKELY(size - len > 32)) {
        return before == 0 && rguard__pattern_damage(start + len, start + size) == NULL;
    }
    /* Four words cover the bytes after the block, and overlap if those are fewer than 32. */
    return (before | rguard__word_damage(start + len) |
            rguard__word_damage(start + rguard__min(len + 8, last)) |
            rguard__word_damage(start + rguard__min(len + 16, last)) |
            rguard__word_damage(start + last)) == 0;
}

/* Slots of up to this many bytes are filled and compared by a loop, and not by the C library. */
#define RGUARD__INLINE_BYTES 128u
typedef uint64_t rguard__vector __attribute__((vector_size(16), may_alias));

/* Returns true if all @size bytes of the slot at @start hold the pattern. */
RGUARD__HOT bool rguard__slot_is_blank(const uint8_t *start, size_t size)
{
    if (size > RGUARD__INLINE_BYTES) {
        return rguard__pattern_damage(start, start + size) == NULL;
    }
    const rguard__vector *v = (const void *)start;
    rguard__vector damage = v[0] ^ RGUARD__PATTERN_WORD;
    for (size_t i = 1; i < size / sizeof *v; i++) {
        damage |= v[i] ^ RGUARD__PATTERN_WORD;
    }
    return (damage[0] | damage[1]) == 0;
}

/* ---- the bookkeeping of a guarded block ------------------------------------------------------ */

/* A span has no guard, a lightweight one, or a hard one (guard/support/map.c). */
enum rguard__span_guard { RGUARD__SPAN_OPEN, RGUARD__SPAN_LIGHT, RGUARD__SPAN_HARD };

/* A guarded block lies in a span of 2^order bytes. Several small spans share a unit, and a large
 * one has several. The word of a unit in the layout is {first unit of the span: 26, order: 6}. */
struct rguard__span
{
    /* These describe the span's present or last block. */
    uint8_t *start;
    size_t len;
    bool live;
    /* These are the flags RGUARD__IS_HELD and RGUARD__IS_COUNTED of a block with a mitigation. */
    uint8_t marks;
    /* This says what follows the block's last page (enum rguard__span_guard). */
    uint8_t guard;
    uint8_t order;
    /* The span begins here. */
    uint8_t *base;
    /* This links the spans in quarantine, or the free ones of one order. */
    struct rguard__span *next;
    /* These stacks allocated and freed the block. Each begins with a caller, and ends at a 0. */
    uint64_t allocated[RGUARD_SLOT_FRAMES], freed[RGUARD_SLOT_FRAMES];
};

/* A unit has at most this many spans, of two pages of 4 KiB each. */
#define RGUARD__MOST_SPANS (RGUARD__UNIT / 8192)

/* Returns the span that contains @p, which lies in the region of guarded blocks. It returns NULL
 * only for a unit that another thread is just preparing. */
static inline struct rguard__span *rguard__span_at(const void *p)
{
    const struct rguard__region *r = &rguard__guarded_region;
    const uint32_t layout = RGUARD__LOAD(r->layout[rguard__unit_of(r, p)]);
    struct rguard__span *spans = (void *)(r->books + (layout >> 6) * r->stride);
    return layout != 0 ? spans + (((uintptr_t)p % RGUARD__UNIT) >> (layout & 63)) : NULL;
}

/* ---- violation.c: the first three functions end the process ---------------------------- */

/* Reports that the byte at @p should hold the pattern and does not. @caller may be 0. */
__attribute__((noreturn, cold)) void rguard__heap_damaged(const uint8_t *p, uintptr_t caller);
/* Reports that @what() was given @p, which is not the start of a live block of its family. */
__attribute__((noreturn, cold)) void rguard__heap_bad_free(const void *p, const char *what,
                                                           uintptr_t caller);
/* Reports that @what() was about to access @len bytes from @p on, which leave a live block. */
__attribute__((noreturn, cold)) void rguard__heap_bad_copy(const void *p, size_t len,
                                                           uint32_t access, const char *what,
                                                           uintptr_t caller);

/* This function gets the heap's findings. If it is NULL, they are printed and the process
 * aborts. */
extern rguard__heap_fatal rguard__heap_on_fatal;
/* True while this thread checks every block of the heap. Damage that it finds then may be the work
 * of any thread, such as one that is still applying an entry. */
extern RGUARD__PER_THREAD bool rguard__heap_sweeping;
/* Implements rguard__heap.attribute(). */
bool rguard__heap_attribute(struct rguard_violation *v);
/* Implements rguard__heap.diagnose(). */
void rguard__heap_diagnose(const struct rguard_violation *v, struct rguard__diagnosis *out);
/* Installs a handler that reports a hit on a guard page, unless the program has a handler. */
void rguard__heap_catch_faults(void);

/* ---- malloc.c, mitigate.c -------------------------------------------------------------------- */

/* These two allocate and free a block without regard to mitigations. @align is a power of two. */
void *rguard__block_alloc(size_t len, size_t align, uintptr_t caller);
void rguard__block_free(void *p, const char *what, uintptr_t caller);

/* True once the heap has been given a mitigation. Until then malloc() and free() call nothing in mitigate.c. */
extern bool rguard__heap_mitigates;
/* These implement rguard__heap.mitigate() and hits(). Flags of 0 end all mitigations. */
void rguard__heap_mitigate(uintptr_t site, uint8_t flags);
void rguard__heap_hits(uint64_t out[RGUARD__ERRORS]);
/* Returns the flags that a block from @caller is to get, those in @caller included. */
uint8_t rguard__flags_for(uintptr_t caller);
/* Allocates a block with those flags, if there are any. */
void *rguard__mitigated_alloc(size_t len, size_t align, uintptr_t caller);
/* Frees or holds the block at @p. Returns false, and does nothing, if it has no mitigation. */
bool rguard__mitigated_free(void *p, const char *what, uintptr_t caller);
/* Returns the flags of the block at @p. Unless they are 0, *@len gets its length without padding. */
uint8_t rguard__mitigated_len(const void *p, size_t *len);
/* Implements rguard__heap.end(): counts the apply's hits, and calls rguard__heap_end(). */
void rguard__heap_review_and_end(void);
/* Takes or releases the lock of mitigate.c, around a fork. */
void rguard__mitigated_lock_all(bool lock);

/* ---- slabs.c --------------------------------------------------------------------------------- */

/* Takes up to @n free slots of @class_ into @out, and returns their number: 0 without memory. */
uint32_t rguard__slabs_take(uint32_t class_, struct rguard__heap_slot *out, uint32_t n);
/* Gives @n free slots of @class_ back to their slabs. */
void rguard__slabs_give(uint32_t class_, const struct rguard__heap_slot *slots, uint32_t n);
/* Returns the memory of all empty slabs to the system, and returns true if there were any. */
bool rguard__slabs_trim(void);
/* Verifies the slots that overlap the bytes from @from up to @to, which lie in one slab. Other
 * threads may be using those slots. @caller goes into a report. */
void rguard__slab_verify(const uint8_t *from, const uint8_t *to, uintptr_t caller);
/* Returns the bytes of all slabs that hold memory. */
size_t rguard__slabs_bytes(void);
/* Takes or releases all locks of slabs.c, around a fork. */
void rguard__slabs_lock_all(bool lock);

/* ---- guarded.c ------------------------------------------------------------------------------- */

/* Allocates a zeroed block before a guard page. Returns NULL without memory, or if the block is
 * @optional and the budget of guard pages is used up. */
void *rguard__guarded_alloc(size_t len, size_t align, bool optional, uintptr_t caller);
/* Returns the span of the live block that begins at @p, or reports a bad call of @what(). */
struct rguard__span *rguard__guarded_block(const void *p, const char *what, uintptr_t caller);
/* Verifies the block of @s and puts it into quarantine. */
void rguard__guarded_free(struct rguard__span *s, uintptr_t caller);
/* Changes the length of the block of @s without moving it. Returns false if it has to move. */
bool rguard__guarded_resize(struct rguard__span *s, size_t len, uintptr_t caller);
/* Verifies the live guarded blocks whose spans overlap the bytes from @from up to @to, and returns
 * where the last of those spans ends. */
const uint8_t *rguard__guarded_verify(const uint8_t *from, const uint8_t *to);
/* Adds the guarded blocks to @stats. */
void rguard__guarded_stats(struct rguard__heap_stats *stats);
/* Takes or releases the lock of guarded.c, around a fork. */
void rguard__guarded_lock_all(bool lock);

/* ---- cache.c --------------------------------------------------------------------------------- */

#define RGUARD__QUEUE_SLOTS 128u
/* An apply holds at most so many of the slots that it has freed, with so many bytes together. */
#define RGUARD__HELD_SLOTS 1024u
#define RGUARD__HELD_BYTES ((size_t)4 << 20)

/* A thread keeps its free slots of one class in a first-in, first-out queue:
 *
 *     head <-- may be reused --> ready <-- the last `delay` that were freed --> tail
 *
 * The three positions only count up, and are taken modulo RGUARD__QUEUE_SLOTS. */
struct rguard__queue
{
    uint32_t head, ready, tail;
    /* The queue holds fewer than `limit` slots. */
    uint16_t delay, limit;
};

struct rguard__cache
{
    /* The allocation at which this reaches 0 gets a guard page. */
    uint32_t countdown;
    /* True between rguard__heap.begin() and end(). */
    bool applying;
    uint64_t random;
    /* The running apply has allocated or resized n_noted blocks. `noted` lists the first of them,
     * and has room for most_noted. Those without a tag there are guarded or resized blocks, and slots
     * that the apply has freed but could not hold until its end. */
    struct rguard__heap_slot *noted;
    size_t n_noted, most_noted;
    /* The running apply has freed the slots in `held`, which wait there for their check. */
    size_t n_held, held_bytes;
    struct rguard__queue queues[RGUARD__CLASSES];
    struct rguard__heap_slot slots[RGUARD__CLASSES][RGUARD__QUEUE_SLOTS];
    struct rguard__heap_slot held[RGUARD__HELD_SLOTS];
    uint8_t held_classes[RGUARD__HELD_SLOTS];
};

/* This is the calling thread's cache. It is NULL before its first use, and while the thread
 * ends. */
extern RGUARD__PER_THREAD struct rguard__cache *rguard__cache;

/* Prepares what all caches share. */
void rguard__caches_init(void);
/* Returns the calling thread's cache, which it creates if need be, or NULL if it cannot have
 * one. */
struct rguard__cache *rguard__cache_open(void);
/* Draws the number of allocations until the next one that gets a guard page. */
void rguard__cache_draw_sample(struct rguard__cache *c);
/* Fetches slots for a queue that has none ready. Returns false without memory. */
bool rguard__cache_refill(struct rguard__cache *c, uint32_t class_);
/* Gives the oldest slots of a full queue back to their slabs. */
void rguard__cache_drain(struct rguard__cache *c, uint32_t class_);
/* Checks that nothing was written to the blocks that this thread has freed while it applied the
 * present entry, and lets them be reused after the usual delay. */
void rguard__cache_release(struct rguard__cache *c);

/* Appends a freed slot to its queue. */
RGUARD__HOT void rguard__cache_put(struct rguard__cache *c, uint32_t class_,
                                   struct rguard__heap_slot slot)
{
    struct rguard__queue *q = &c->queues[class_];
    c->slots[class_][q->tail++ % RGUARD__QUEUE_SLOTS] = slot;
    q->ready += q->tail - q->ready > q->delay || RGUARD__HEAP_OFF(delay);
    if (RGUARD__UNLIKELY(q->tail - q->head == q->limit)) {
        rguard__cache_drain(c, class_);
    }
}

/* Holds a slot that the running apply has freed, until rguard__cache_release(). If too many are
 * held, the earlier ones go first, so that the newest always stays. */
RGUARD__HOT void rguard__cache_hold(struct rguard__cache *c, uint32_t class_,
                                    struct rguard__heap_slot slot)
{
    if (RGUARD__UNLIKELY(c->n_held == RGUARD__HELD_SLOTS || c->held_bytes >= RGUARD__HELD_BYTES)) {
        rguard__cache_release(c);
    }
    c->held_classes[c->n_held] = (uint8_t)class_;
    c->held[c->n_held++] = slot;
    c->held_bytes += rguard__size_classes[class_].size;
}

/* Notes that the block in @slot was allocated or resized, if an apply is running. @c may be
 * NULL. */
RGUARD__HOT void rguard__cache_note(struct rguard__cache *c, struct rguard__heap_slot slot)
{
    if (c != NULL && c->applying && c->n_noted++ < c->most_noted) {
        c->noted[c->n_noted - 1] = slot;
    }
}

/* ---- check.c, sweep.c, init.c ---------------------------------------------------------------- */

/* These two begin and end the check of an apply. */
void rguard__heap_begin(void);
void rguard__heap_end(void);
/* Takes or releases the lock of check.c, around a fork. The @child forgets which pages are
 * tracked. */
void rguard__check_lock_all(bool lock, bool child);

/* Implements rguard__heap.check_all(). */
void rguard__heap_check_all(void);
/* Starts the thread that sweeps the heap, unless this process has it. Returns 0 or -errno. */
int rguard__sweep_start(void);
/* Adds the sweep's progress to @stats. */
void rguard__sweep_stats(struct rguard__heap_stats *stats);

/* Sets the heap up, once. Returns false if it has no address space. */
bool rguard__heap_init(void);

#pragma GCC visibility pop

#endif
