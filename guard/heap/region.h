/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_HEAP_REGION_H
#define RGUARD_GUARD_HEAP_REGION_H

/* The address space, the size classes and the table of callers (region.c). */
#include "guard/heap/pattern.h"

#include <setjmp.h>

#pragma GCC visibility push(hidden)

/* ---- region.c: address space ----------------------------------------------------------------- */

/* A region is handed out in units of 256 KiB. A slab is one unit. */
#define RGUARD__UNIT_SHIFT 18u
#define RGUARD__UNIT       ((size_t)1 << RGUARD__UNIT_SHIFT)
/* A region begins at a multiple of the size of a huge page. */
#define RGUARD__HUGE_PAGE ((size_t)2 << 20)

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
/* While this is not NULL, the thread is in rguard__heap_is_intact(). It jumps there instead of waiting long for
 * a lock, or of reporting damage. */
extern RGUARD__PER_THREAD jmp_buf *rguard__heap_gives_up;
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

/* Returns true if a block of @len bytes has the size class of the small one of @old_len. */
static inline bool rguard__shares_class(size_t old_len, size_t len)
{
    return len <= RGUARD__SMALL_MAX && rguard__class_for(len) == rguard__class_for(old_len);
}

/* ---- region.c: allocation sites -------------------------------------------------------------- */

/* A caller is the return address of a call into the heap. Its top two bits name the family of the
 * function that was called, because a block must be freed by the family that allocated it. */
#define RGUARD__BY_NEW       ((uintptr_t)1 << 62)
#define RGUARD__BY_NEW_ARRAY ((uintptr_t)2 << 62)
/* A block that realloc() has moved is freed by a caller of this family. */
#define RGUARD__BY_MOVE ((uintptr_t)3 << 62)
#define RGUARD__FAMILY  ((uintptr_t)3 << 62)
#define RGUARD__CALLER  ((uintptr_t)__builtin_return_address(0))
/* The 14 bits below the family are the flags of the block's mitigation. The rest is the address. Linux
 * maps nothing higher, unless a program asks for it. */
#define RGUARD__FLAGS_SHIFT 48u
#define RGUARD__ADDRESS     (((uintptr_t)1 << RGUARD__FLAGS_SHIFT) - 1)

/* These two read and replace the flags in a caller. RGUARD__ROOM lies in the place of RGUARD__IS_HELD. */
static inline uint16_t rguard__flags_of(uintptr_t caller)
{
    const unsigned bits = (unsigned)((caller & ~RGUARD__FAMILY) >> RGUARD__FLAGS_SHIFT);
    return (uint16_t)((bits & RGUARD__MITIGATION_FLAGS) |
                      ((bits & RGUARD__IS_HELD) != 0 ? RGUARD__ROOM : 0));
}
static inline uintptr_t rguard__with_flags(uintptr_t caller, unsigned flags)
{
    const uintptr_t bits =
        (flags & ~(unsigned)RGUARD__ROOM) | ((flags & RGUARD__ROOM) != 0 ? RGUARD__IS_HELD : 0);
    return (caller & (RGUARD__FAMILY | RGUARD__ADDRESS)) | bits << RGUARD__FLAGS_SHIFT;
}

/* Copies a block's recorded call stack, without the flag bits that share a word with an address.
 * Returns the number of frames. */
static inline uint32_t rguard__copy_stack(uint64_t *to, const uint64_t *from)
{
    uint32_t n = 0;
    for (; n < RGUARD_SLOT_FRAMES && from[n] != 0; n++) {
        to[n] = from[n] & RGUARD__ADDRESS;
    }
    return n;
}

/* This table holds the callers that have allocated or freed. A block remembers its callers'
 * positions there, their sites; site 0 stands for one that has found no place. The first half is a
 * hash table. Each site of the second stands for a whole stack, which begins with the caller. */
#define RGUARD__SITE_BITS   14u
#define RGUARD__PLAIN_SITES (1u << (RGUARD__SITE_BITS - 1))
extern uintptr_t rguard__sites[1u << RGUARD__SITE_BITS];

/* A call path is a caller of the heap, and so many of the calls that have led to it. */
#define RGUARD__PATH_CALLS 4u

/* Returns the site of @caller, after adding it to the table at or after position @from. */
uint32_t rguard__site_add(uintptr_t caller, uint32_t from);

/* Returns the site of @caller. */
RGUARD__HOT uint32_t rguard__site_of(uintptr_t caller)
{
    const uint32_t site = ((uint32_t)caller * 0x9e3779b1u) >> (33 - RGUARD__SITE_BITS);
    return RGUARD__LIKELY(RGUARD__LOAD(rguard__sites[site]) == caller)
               ? site
               : rguard__site_add(caller, site);
}

/* Returns a site that stands for the stack @frames, or 0 if there is no room (path.c). */
uint32_t rguard__site_with_stack(const uint64_t frames[RGUARD_SLOT_FRAMES]);
/* Fills @frames with the stack of the site in the low bits of @site, or with its caller alone, and
 * then with zeros (path.c). */
void rguard__site_stack(uint64_t site, uint64_t frames[RGUARD_SLOT_FRAMES]);

/* Returns true if the code at @address belongs to the C library or to the dynamic linker. */
bool rguard__is_in_libc(uintptr_t address);

#pragma GCC visibility pop

#endif
