/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_HEAP_H
#define RGUARD_GUARD_HEAP_H

/* The guarded heap is a malloc() that finds the bugs of the program that uses it. It is a library
 * of its own, librguard-heap, and guard/memory/heap.h is its interface to a replica.
 *
 * A block is what malloc() returns. It lies in a slot of a slab, or alone before a guard page:
 *
 *     slab      [pattern][block  pattern][freed block  pattern][zeros    pattern] ...
 *                        <--  a slot  --><- under a checksum -><-- never used ->
 *     guarded   [pattern   block][guard page]      large blocks, a sample, or all if thorough
 *
 * Invariant: a new block is zero, and a freed one keeps its contents until its memory is reused or
 * goes back to the system. So a program that reads an unset field, or a block that it has just freed, gets on as with glibc.
 *
 * Invariant: the bytes beside a block hold the pattern, and a freed block is inaccessible or has a
 * checksum. Both are verified when a block is freed or reused, after an apply, and by the sweep.
 *
 * Invariant: no length, state or link is stored in the mapping that holds the blocks.
 *
 *     malloc.c, bad_alloc.c   the malloc family, new and delete: begin here
 *     copy.c, io.c            the C library's copies and system calls, with bounds
 *     init.c                  RGUARD_HEAP, fork, sanitizers, and the interface for a replica
 *     check.c, sweep.c        the checks after an apply, and those of the whole heap
 *     mitigate.c              blocks that are padded or held back, so that a known bug does no harm
 *     cache.c                 each thread's free slots, which delay their reuse
 *     slabs.c                 the slabs that all threads share
 *     sample.[ch], unwind.c   which blocks get a guard page, by the stacks that allocate them
 *     guarded.c               blocks with a guard page, and their quarantine
 *     signals.c               the handler of SIGSEGV, which runs before the program's own
 *     violation.c             what a finding means, and whether the process ends
 *     survived.c              the findings after which the program has gone on
 *     noted.c, usage.c        the blocks that an apply has handled; the memory in use
 *     region.c                address space, size classes and the table of callers
 *     pattern.c               the comparison with the pattern, the checksum, and zeroing */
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
/* The process's first stack begins here, with the number of its arguments. */
extern void *__libc_stack_end;
#pragma GCC visibility pop

/* This marks a function of the C library that the heap wraps. A program may have one of its own. */
#define RGUARD__WRAPPER RGUARD_API __attribute__((weak))

/* These are the wrapped functions that the C library has under no second name. */
/* clang-format off */
#define RGUARD__WRAPPED(X) \
    X(read) X(pread) X(pread64) X(recv) X(recvfrom) X(readv) X(preadv) X(preadv64) X(recvmsg) \
    X(write) X(pwrite) X(pwrite64) X(send) X(sendto) X(writev) X(pwritev) X(pwritev64) X(sendmsg) \
    X(open) X(open64) X(openat) X(openat64) X(fopen) X(fopen64) X(stat) X(stat64) X(access) \
    X(lstat) X(lstat64) X(opendir) X(rmdir) X(unlink) X(rename) X(mkdir) X(fwrite) \
    X(memcmp) X(sigaction) X(signal) X(__sysv_signal) X(sigprocmask) X(pthread_sigmask)
/* clang-format on */
#define RGUARD__NEXT_ENUM(name) RGUARD__NEXT_##name,
enum rguard__next { RGUARD__WRAPPED(RGUARD__NEXT_ENUM) RGUARD__NEXT_FUNCTIONS };

/* RGUARD__NEXT(name) is the function that the heap's one of that name wraps. */
extern uintptr_t rguard__next[RGUARD__NEXT_FUNCTIONS];
uintptr_t rguard__next_find(enum rguard__next which);
RGUARD__HOT uintptr_t rguard__next_of(enum rguard__next which)
{
    const uintptr_t known = __atomic_load_n(&rguard__next[which], __ATOMIC_RELAXED);
    return RGUARD__LIKELY(known != 0) ? known : rguard__next_find(which);
}
#define RGUARD__NEXT(name) ((__typeof__(&name))rguard__next_of(RGUARD__NEXT_##name))

/* ---- settings -------------------------------------------------------------------------------- */

struct rguard__heap_settings
{
    /* True with RGUARD_HEAP=thorough. */
    bool thorough;
    /* True if every finding ends the process, a bad read too. */
    bool stops;
    /* True if a replica's engine keeps its state in arenas, and not in the heap. */
    bool has_arenas;
    /* At most this many blocks of the sample are live at a time. It is 0 until the heap has its
     * signal handler. */
    size_t most_sampled;
    /* At most this many guards may be PROT_NONE mappings, of which a process has few. */
    size_t hard_guards;
    /* Each of these is true if a test has switched that detector off. */
    struct
    {
        bool edges, reuse, delay, frees, bounds, guards, apply, written, sweep, release, fork,
            sample, holds, holds_engine;
    } off;
};
extern struct rguard__heap_settings rguard__heap_settings;

#ifdef RGUARD_TESTING
#define RGUARD__HEAP_OFF(name) (rguard__heap_settings.off.name)
#else
#define RGUARD__HEAP_OFF(name) false
#endif

/* ---- pattern.c ------------------------------------------------------------------------------- */

/* The pattern is this byte. It occurs in no UTF-8 text, and eight of them are no valid address. It
 * is the same in every process, so that replicas which read just past a block still agree. */
#define RGUARD__PATTERN      0xf7
#define RGUARD__PATTERN_WORD UINT64_C(0xf7f7f7f7f7f7f7f7)
/* At least this many bytes of the pattern lie between two blocks of a slab. */
#define RGUARD__GAP 8u
/* At most this many hold it on one side of a block, so that no page is touched for it alone. */
#define RGUARD__PATTERN_BYTES 1024u
/* Every block is aligned to this. */
#define RGUARD__ALIGN 16u

/* Fills the bytes from @from up to @to with the pattern. */
static inline void rguard__pattern_fill(uint8_t *from, const uint8_t *to)
{
    rguard__libc_set(from, RGUARD__PATTERN, (size_t)(to - from), SIZE_MAX);
}

/* Returns the first byte from @from up to @to that is not @byte, or NULL. */
const uint8_t *rguard__first_other(const uint8_t *from, const uint8_t *to, uint8_t byte);

/* Returns the first byte from @from up to @to that does not hold the pattern, or NULL. */
static inline const uint8_t *rguard__pattern_damage(const uint8_t *from, const uint8_t *to)
{
    return rguard__first_other(from, to, RGUARD__PATTERN);
}

/* Zeroes the bytes from @from up to @to. It writes to no whole page that is zero already, so that
 * memory which the program has never touched takes no room. */
void rguard__wipe(uint8_t *from, const uint8_t *to);
/* Copies @len bytes into a new block, and spares the same pages. */
void rguard__copy_onto_zeros(void *to, const void *from, size_t len);

/* Memory of up to this many bytes is checksummed and zeroed by an inline loop, to save a call. */
#define RGUARD__INLINE_BYTES 256u
typedef uint64_t rguard__vector __attribute__((vector_size(16), may_alias));

/* Returns Fletcher's sums of the 64-bit words in @len bytes at @p, mixed so that the high bits
 * depend on all of them. Both arguments are multiples of 16. */
RGUARD__HOT uint64_t rguard__sum_narrow(const uint8_t *p, size_t len)
{
    rguard__vector a = {0, 0}, b = {0, 0};
    for (size_t i = 0; i < len; i += sizeof a) {
        a += *(const rguard__vector *)(const void *)(p + i);
        b += a;
    }
    return a[0] * UINT64_C(0x9e3779b97f4a7c15) + a[1] * UINT64_C(0xbf58476d1ce4e5b9) +
           b[0] * UINT64_C(0x94d049bb133111ea) + b[1] * UINT64_C(0xd6e8feb86659fd92);
}
/* Works as rguard__sum_narrow(), with another result, and faster for many bytes. */
uint64_t rguard__sum_wide(const uint8_t *p, size_t len);

/* A checksum of heap memory occupies these bits of a 64-bit word. */
#define RGUARD__TAG_SUM (UINT64_MAX << 46)
/* Returns the checksum of @len bytes at @p. The address and the length are multiples of 16. */
RGUARD__HOT uint64_t rguard__checksum(const uint8_t *p, size_t len)
{
    return (len > RGUARD__INLINE_BYTES ? rguard__sum_wide(p, len) : rguard__sum_narrow(p, len)) &
           RGUARD__TAG_SUM;
}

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
/* The six bits below the family are the flags of the block's mitigation. The next is set
 * only in the table of sites, for one that has a stack. The rest is the address. */
#define RGUARD__FLAGS_SHIFT 56u
#define RGUARD__HAS_STACK   ((uintptr_t)1 << 55)
#define RGUARD__ADDRESS     (RGUARD__HAS_STACK - 1)

/* These two read and replace the flags in a caller. */
static inline uint8_t rguard__flags_of(uintptr_t caller)
{
    return (uint8_t)(caller >> RGUARD__FLAGS_SHIFT & RGUARD__MITIGATION_FLAGS);
}
static inline uintptr_t rguard__with_flags(uintptr_t caller, unsigned flags)
{
    return (caller & (RGUARD__FAMILY | RGUARD__ADDRESS)) | (uintptr_t)flags << RGUARD__FLAGS_SHIFT;
}

/* This hash table holds the callers that have allocated or freed. A block remembers its callers'
 * positions there, their sites; site 0 stands for one that has found no place. */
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

/* Returns a site that stands for the whole stack @frames, which begins with a caller, or 0 if there
 * is no room. The second function returns the stack of the site that allocated in @tag, or NULL. */
uint32_t rguard__site_with_stack(const uint64_t frames[RGUARD_SLOT_FRAMES]);
const uint64_t *rguard__tag_stack(uint64_t tag);

/* Returns true if the code at @address belongs to the C library or to the dynamic linker. */
bool rguard__is_in_libc(uintptr_t address);

/* ---- the bookkeeping of a slab --------------------------------------------------------------- */

/* Each slot has a tag of 64 bits:
 *
 *     {checksum: 18, site that freed: 14, site that allocated: 14,
 *      freed: 1, live: 1, counted: 1, slot size minus block length: 15}
 *
 * The tag of a slot that has never held a block is 0. A block that a mitigation holds is both freed
 * and live, and "counted" stands for RGUARD__IS_COUNTED. */
#define RGUARD__TAG_SLACK       UINT64_C(0x7fff)
#define RGUARD__TAG_COUNTED     (UINT64_C(1) << 15)
#define RGUARD__TAG_LIVE        (UINT64_C(1) << 16)
#define RGUARD__TAG_FREED       (UINT64_C(1) << 17)
#define RGUARD__TAG_SITE_SHIFT  18u
#define RGUARD__TAG_FREER_SHIFT 32u

/* Returns the caller whose site lies at @shift in @tag, or 0. */
static inline uintptr_t rguard__tag_caller(uint64_t tag, unsigned shift)
{
    return RGUARD__LOAD(rguard__sites[(tag >> shift) % (1u << RGUARD__SITE_BITS)]);
}

#define RGUARD__MOST_SLOTS (RGUARD__UNIT / RGUARD__ALIGN)

/* The word of a slab in its region's layout is its size class. The rest is here. */
struct rguard__slab
{
    /* These link the slabs of one class that have a free slot, or the slabs that are not in use. */
    _Alignas(64) struct rguard__slab *prev;
    struct rguard__slab *next;
    /* The slab belongs to this set, by which its lock is found, for as long as it is in use. */
    uint32_t shard;
    /* The first n_used slots have been handed out at some time, and n_free of them are back. */
    uint32_t n_used, n_free;
    /* True once an overflow in this slab has been survived. Its traces would be blamed on each
     * neighbour in turn, so the slab is not verified again until it is cleared. */
    bool is_excused;
    /* A bit is set for each slot that is back. None is set in the words before first_free. */
    uint32_t first_free;
    uint64_t free[RGUARD__MOST_SLOTS / 64];
    uint64_t tags[RGUARD__MOST_SLOTS];
};

/* This pair names a slot of a slab. */
struct rguard__heap_slot
{
    uint8_t *start;
    uint64_t *tag;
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
RGUARD__HOT size_t rguard__tag_len(uint64_t tag, uint32_t class_)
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

/* Returns the offset at which the pattern after a block of @len bytes ends, in a slot of @size
 * bytes. The gap at the end of the slot holds the pattern too. */
RGUARD__HOT size_t rguard__pattern_end(size_t len, size_t size)
{
    return rguard__min(len + RGUARD__PATTERN_BYTES, size - RGUARD__GAP);
}

/* Returns true if the pattern is intact on both sides of the block of @len bytes at @start, in a
 * slot of @size bytes. */
RGUARD__HOT bool rguard__edges_intact(const uint8_t *start, size_t len, size_t size)
{
    const size_t last = size - RGUARD__GAP;
    const uint64_t gaps =
        rguard__word_damage(start - RGUARD__GAP) | rguard__word_damage(start + last);
    if (RGUARD__UNLIKELY(size - len > 32)) {
        return gaps == 0 &&
               rguard__pattern_damage(start + len, start + rguard__pattern_end(len, size)) == NULL;
    }
    /* Three words cover the bytes up to the gap, and overlap if those are fewer than 24. */
    return (gaps | rguard__word_damage(start + len) |
            rguard__word_damage(start + rguard__min(len + 8, last)) |
            rguard__word_damage(start + rguard__min(len + 16, last))) == 0;
}

/* Returns true if the free slot of @size bytes at @start, which has the @tag, is as it was left. A
 * slot of a page or more that has never been used is not read, since that would map its pages. */
RGUARD__HOT bool rguard__free_slot_intact(const uint8_t *start, size_t size, uint64_t tag)
{
    if (RGUARD__LIKELY(tag != 0)) {
        return rguard__checksum(start, size) == (tag & RGUARD__TAG_SUM);
    }
    return size >= rguard__page ||
           rguard__first_other(start, start + size - RGUARD__GAP, 0) == NULL;
}

/* ---- the bookkeeping of a guarded block ------------------------------------------------------ */

/* A span has no guard, a lightweight one, or a hard one (guard/support/map.c). */
enum rguard__span_guard { RGUARD__SPAN_OPEN, RGUARD__SPAN_LIGHT, RGUARD__SPAN_HARD };

/* This says what has been done to the pages that hold the block of a span. */
enum rguard__span_pages {
    /* They can be read and written. If the block is freed, it has a checksum. */
    RGUARD__PAGES_OPEN,
    /* One thread is working on the span without the lock, and no other may use it. */
    RGUARD__PAGES_BUSY,
    /* The block is freed, and its pages are inaccessible, but have their contents. */
    RGUARD__PAGES_PROTECTED,
    /* The block is freed, and its pages have gone back to the system. */
    RGUARD__PAGES_DISCARDED
};

/* A guarded block lies in a span of 2^order bytes. Several small spans share a unit, and a large
 * one has several. The word of a unit in the layout is {first unit of the span: 26, order: 6}. */
struct rguard__span
{
    /* These describe the span's present or last block. */
    uint8_t *start;
    size_t len;
    /* This has the three flags and the checksum of a slot's tag. It is 0 if the span is free. */
    uint64_t tag;
    /* This is the block's place in the sample (sample.c), or 0 if it was not sampled. */
    uint16_t context;
    /* These are an enum rguard__span_guard and an enum rguard__span_pages. */
    uint8_t guard, pages;
    uint8_t order;
    /* This rises whenever pages of the span become accessible. */
    uint16_t openings;
    /* The span begins at `base`. Its guard page lies at `end`, which is NULL in a new span. */
    uint8_t *base, *end;
    /* This is the next span among those held back after free(), or the unused ones of one size. */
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

/* Returns how many bytes from @p on lie in one live block, or SIZE_MAX if @p is not in the heap. */
RGUARD__HOT size_t rguard__room_at(const void *p)
{
    if (rguard__region_has(&rguard__slab_region, p)) {
        struct rguard__heap_slot slot;
        const uint32_t class_ = rguard__slot_at(p, &slot);
        const uint64_t tag = RGUARD__LOAD(*slot.tag);
        const ptrdiff_t room = slot.start + rguard__tag_len(tag, class_) - (const uint8_t *)p;
        return class_ != 0 && (tag & RGUARD__TAG_LIVE) != 0 && room > 0 ? (size_t)room : 0;
    }
    if (RGUARD__UNLIKELY(rguard__region_has(&rguard__guarded_region, p))) {
        const struct rguard__span *s = rguard__span_at(p);
        const bool live = s != NULL && (RGUARD__LOAD(s->tag) & RGUARD__TAG_LIVE) != 0;
        const size_t offset = live ? (size_t)((const uint8_t *)p - s->start) : 0;
        return live && offset < s->len ? s->len - offset : 0;
    }
    return SIZE_MAX;
}

/* ---- violation.c, survived.c, signals.c ------------------------------------------------------ */

/* Reports that the byte at @p has been overwritten, or the freed block that begins there. @caller
 * may be 0. It returns only if the block's site is excused (rguard__heap.excuse()). */
__attribute__((cold)) void rguard__heap_damaged(const uint8_t *p, uintptr_t caller);
/* Reports that @what() was given @p, which is not the start of a live block of its family. */
__attribute__((noreturn, cold)) void rguard__heap_bad_free(const void *p, const char *what,
                                                           uintptr_t caller);
/* Reports that @what() is about to read @len bytes from @p on, which leave a live block. If it
 * returns, the read may go ahead. Its result is how many bytes the block has from @p on, be it freed,
 * or SIZE_MAX if @p lies in none. */
__attribute__((cold)) size_t rguard__heap_bad_read(const void *p, size_t len, const char *what,
                                                   uintptr_t caller);
/* Reports a write of @len bytes from @p on, which leave a live block. @what() is about to make it,
 * or has made it if @kind is RGUARD_V_IO and not RGUARD_V_BOUNDS. */
__attribute__((noreturn, cold)) void rguard__heap_bad_write(const void *p, size_t len,
                                                            uint32_t kind, const char *what,
                                                            uintptr_t caller);

/* Returns true if the instruction that has raised the SIGSEGV @s may be tried again. */
struct rguard__signal;
bool rguard__heap_survives_fault(const struct rguard__signal *s);
/* Reports the SIGSEGV @s, which is about to end the process, if it has hit a guard of the heap and
 * no replica has reported it. */
void rguard__heap_report_fault(const struct rguard__signal *s);

/* This function gets the heap's fatal findings. If it is NULL, they are printed and the process
 * aborts. */
extern rguard__heap_fatal rguard__heap_on_fatal;
/* This many blocks have needed padding and got none. A diagnosis says if there are any. */
extern uint64_t rguard__n_over_budget;
/* True while this thread verifies blocks that it has not come to by way of the program's own use of
 * them. Damage that it finds then may be the work of any thread, and of any earlier entry. */
extern RGUARD__PER_THREAD bool rguard__heap_sweeping;
/* These implement rguard__heap.attribute(), diagnose() and excuse(). */
bool rguard__heap_attribute(struct rguard_violation *v);
void rguard__heap_diagnose(const struct rguard_violation *v, struct rguard__diagnosis *out);
void rguard__heap_excuse(uintptr_t site);

/* This function, unless it is NULL, fills in the log entry of a finding that is survived. */
extern void (*rguard__heap_stamp)(struct rguard_violation *v);
/* Counts the finding @v, after which the program goes on, and records it if it is the first of its
 * kind. The handler of SIGSEGV calls it, although it takes the locks of the unwinder and of printing. */
void rguard__survived_add(struct rguard_violation *v);
/* Prints the reports of the recorded findings that have had none. */
void rguard__survived_print(void);
/* Waits for @ns, and meanwhile prints each report that falls due. From the first call on, all reports
 * of this process are left to the calling thread. */
void rguard__survived_serve(uint64_t ns);
/* Leaves the reports that are still due to the parent, in the child of a fork. */
void rguard__survived_forked(void);
/* These implement rguard__heap.survived() and n_survived(). */
uint64_t rguard__survived(unsigned i, struct rguard_violation *out);
uint64_t rguard__survived_total(uint32_t access);

/* Installs the heap's handler of SIGSEGV. The child of a fork calls it again. */
void rguard__heap_catch_faults(void);

/* ---- malloc.c, mitigate.c -------------------------------------------------------------------- */

/* These two allocate and free a block without regard to mitigations. @align is a power of two. */
void *rguard__block_alloc(size_t len, size_t align, bool grows, uintptr_t caller);
void rguard__block_free(void *p, const char *what, uintptr_t caller);

/* Calls the C++ library's new handler. If there is none, it throws std::bad_alloc for @caller. */
void rguard__new_failed(uintptr_t caller);

/* While this is false, malloc() and free() call nothing in mitigate.c. */
extern bool rguard__heap_mitigates;
/* These implement the functions of rguard__heap with those names. Flags of 0 end all mitigations. */
void rguard__heap_mitigate(uintptr_t site, uint8_t flags);
void rguard__heap_mitigate_in(uintptr_t site, uint8_t flags, const struct rguard__scope *scope);
void rguard__heap_record_callers(uintptr_t site, uint64_t len);
void rguard__heap_hits(uint64_t out[RGUARD__ERRORS]);
uint64_t rguard__heap_over_budget(void);
void rguard__heap_forget(uintptr_t site);
uint32_t rguard__heap_last_hit(uint64_t frames[RGUARD_SLOT_FRAMES]);
/* Returns the most flags that a block of @len bytes from @caller may get, whoever has called that. */
uint8_t rguard__flags_for(size_t len, uintptr_t caller);
/* Returns true if such a block may get flags, or is to remember its callers. */
bool rguard__may_mitigate(size_t len, uintptr_t caller);
/* Allocates such a block. It also gets the flags in @caller. */
void *rguard__mitigated_alloc(size_t len, size_t align, bool grows, uintptr_t caller);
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
/* Returns the memory of the slabs that were empty at the last call too. After the first call nothing
 * else does, so that freed blocks outlast the entry that has freed them, however many they are. */
void rguard__slabs_age(void);
/* Verifies the slots that overlap the bytes from @from up to @to, which lie in one slab. Other
 * threads may be using those slots. @caller goes into a report. */
void rguard__slab_verify(const uint8_t *from, const uint8_t *to, uintptr_t caller);
/* Works as rguard__slab_verify(), for slots that the heap has come across by itself. */
void rguard__slab_verify_by_chance(const uint8_t *from, const uint8_t *to, uintptr_t caller);
/* Returns the bytes of all slabs that hold memory. */
size_t rguard__slabs_bytes(void);
/* Takes or releases all locks of slabs.c, around a fork. */
void rguard__slabs_lock_all(bool lock);

/* ---- guarded.c ------------------------------------------------------------------------------- */

/* A freed block of this many bytes or more is always made inaccessible, so it is never sampled. */
#define RGUARD__PROTECTED_BYTES ((size_t)1 << 20)

/* Allocates a block before a guard page. @context is its place in the sample, or 0. If it @grows, it
 * gets the room that its span has. Returns NULL without memory, or if the block is sampled and there
 * is no guard page to spare. */
struct rguard__span *rguard__guarded_alloc(size_t len, size_t align, uint32_t context, bool grows,
                                           uintptr_t caller);
/* Returns the span of the live block that begins at @p, or reports a bad call of @what(). */
struct rguard__span *rguard__guarded_block(const void *p, const char *what, uintptr_t caller);
/* Verifies the block of @s and puts it into quarantine. */
void rguard__guarded_free(struct rguard__span *s, uintptr_t caller);
/* Changes the length of the block of @s without moving it. Returns false if it has to move. */
bool rguard__guarded_resize(struct rguard__span *s, size_t len, uintptr_t caller);
/* Makes the freed block and the guard page of the span @s accessible, so that a bad access can go
 * ahead. Returns false if the block has lost its contents, or the kernel refuses. */
bool rguard__guarded_open(struct rguard__span *s);
/* glibc lets a program free a large block of which it has protected a page, such as a stack's guard.
 * If the heap itself has faulted on that in the span @s, this lifts the protection and returns true. */
bool rguard__guarded_unprotect(const struct rguard__span *s);
/* Returns true if the heap has made the address @p in the span @s inaccessible. */
bool rguard__guarded_bars(const struct rguard__span *s, const uint8_t *p);
/* Ends the quarantine of all large blocks, and returns true if there were any. */
bool rguard__guarded_trim(void);
/* Verifies the guarded blocks whose spans overlap the bytes from @from up to @to, and returns
 * where the last of those spans ends. */
const uint8_t *rguard__guarded_verify(const uint8_t *from, const uint8_t *to);
/* Adds the guarded blocks to @stats. */
void rguard__guarded_stats(struct rguard__heap_stats *stats);
/* Takes or releases the lock of guarded.c, around a fork. */
void rguard__guarded_lock_all(bool lock);

/* ---- cache.c --------------------------------------------------------------------------------- */

/* The queues of all classes together have room for this many slots. */
#define RGUARD__QUEUED_SLOTS 4352u
/* An apply holds at most so many of the slots that it has freed, with so many bytes together. */
#define RGUARD__HELD_SLOTS 1024u
#define RGUARD__HELD_BYTES ((size_t)4 << 20)

/* A thread keeps its free slots of one class in a first-in, first-out queue:
 *
 *     head <-- may be reused --> ready <-- the last `delay` that were freed --> tail
 *
 * The three positions only count up, and are taken modulo the size of the queue's ring. */
struct rguard__queue
{
    uint32_t head, ready, tail;
    /* The queue holds fewer than `limit` slots. */
    uint16_t delay, limit;
    /* The ring has mask + 1 places, which begin at `first` among the cache's slots. */
    uint16_t mask, first;
};

/* This is what a thread knows of its own stack. */
struct rguard__stack_bounds
{
    /* All from `low` up to `top` can be read. The stack does not reach down to `floor`. */
    uintptr_t floor, low, top;
};

struct rguard__cache
{
    /* True between rguard__heap.begin() and end(). */
    bool applying;
    uint64_t random;
    struct rguard__stack_bounds stack;
    /* The slots in the queues have this many bytes, and may have up to `allowance`. */
    size_t bytes, allowance;
    /* The running apply has allocated or resized n_noted blocks. `noted` lists the first of them,
     * and has room for most_noted. Those without a tag there are resized blocks, and blocks that
     * the apply has freed but does not hold. */
    struct rguard__heap_slot *noted;
    size_t n_noted, most_noted;
    /* The running apply has freed the slots in `held`, which wait there for their check. */
    size_t n_held, held_bytes;
    struct rguard__queue queues[RGUARD__CLASSES];
    struct rguard__heap_slot slots[RGUARD__QUEUED_SLOTS];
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
/* Fetches slots for a queue that has none ready. Returns false without memory. */
bool rguard__cache_refill(struct rguard__cache *c, uint32_t class_);
/* Gives slots back to their slabs, because the queue of @class_ or the whole cache is full. */
void rguard__cache_drain(struct rguard__cache *c, uint32_t class_);
/* Checks that nothing was written to the blocks that this thread has freed while it applied the
 * present entry, and lets them be reused after the usual delay. */
void rguard__cache_release(struct rguard__cache *c);

/* Returns the place in the queue @q of @c that has the @position. */
RGUARD__HOT struct rguard__heap_slot *rguard__queued(struct rguard__cache *c,
                                                     const struct rguard__queue *q,
                                                     uint32_t position)
{
    return &c->slots[q->first + (position & q->mask)];
}

/* Appends a freed slot to its queue. */
RGUARD__HOT void rguard__cache_put(struct rguard__cache *c, uint32_t class_,
                                   struct rguard__heap_slot slot)
{
    struct rguard__queue *q = &c->queues[class_];
    *rguard__queued(c, q, q->tail++) = slot;
    c->bytes += rguard__size_classes[class_].size;
    q->ready += q->tail - q->ready > q->delay || RGUARD__HEAP_OFF(delay);
    if (RGUARD__UNLIKELY(q->tail - q->head == q->limit || c->bytes > c->allowance)) {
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

/* Enlarges the full list of noted blocks. Returns false if it cannot, or has failed to before. */
bool rguard__cache_note_more(struct rguard__cache *c);

/* Notes that the block in @slot was allocated or resized, if an apply is running. @c may be
 * NULL. */
RGUARD__HOT void rguard__cache_note(struct rguard__cache *c, struct rguard__heap_slot slot)
{
    if (c != NULL && c->applying) {
        if (RGUARD__LIKELY(c->n_noted < c->most_noted) || rguard__cache_note_more(c)) {
            c->noted[c->n_noted] = slot;
        }
        c->n_noted++;
    }
}

/* ---- check.c, sweep.c, usage.c, init.c ------------------------------------------------------- */

/* These two begin and end the check of an apply. */
void rguard__heap_begin(void);
void rguard__heap_end(void);
/* Returns true if the present or last apply of this thread has allocated, resized or freed the block
 * at @start. After the apply's check has passed, it has handled none. */
bool rguard__apply_has_handled(const uint8_t *start);
/* Takes or releases the lock of check.c, around a fork. */
void rguard__check_lock_all(bool lock);
/* Forgets which pages are tracked, in the child of a fork. */
void rguard__check_forked(void);

/* Verifies the whole heap. The second implements rguard__heap.check_all(), and differs in setting
 * rguard__heap_sweeping. */
void rguard__heap_verify_all(void);
void rguard__heap_check_all(void);
/* Starts the thread that sweeps the heap, unless this process has it. Returns 0 or -errno. */
int rguard__sweep_start(void);
/* Adds the sweep's progress to @stats. */
void rguard__sweep_stats(struct rguard__heap_stats *stats);

/* Returns the statistics of the heap, all but those of the sweep. */
struct rguard__heap_stats rguard__heap_usage(void);
/* Returns the number @field, from 0, in the file at @path, or @otherwise if there is none. */
size_t rguard__read_number(const char *path, unsigned field, size_t otherwise);
/* Implements rguard__heap.unguarded(). */
uint64_t rguard__heap_unguarded(void);
/* Says on standard error, once, if most of the process's memory lies outside the heap. */
void rguard__heap_warn_if_unguarded(void);

/* Returns true if the process's malloc() is this heap's. */
bool rguard__heap_is_first(void);
/* Sets the heap up, once. Returns false if it has no address space. */
bool rguard__heap_init(void);

#pragma GCC visibility pop

#endif
