/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_HEAP_GUARDED_H
#define RGUARD_GUARD_HEAP_GUARDED_H

/* The blocks that have a guard page (guarded.c). */
#include "guard/heap/region.h"

#pragma GCC visibility push(hidden)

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
    /* The sample has given the block this number within its context. */
    uint8_t serial;
    /* This rises whenever pages of the span become accessible. */
    uint16_t openings;
    /* This is an enum rguard__span_trap (trap.h). */
    uint8_t trap;
    /* So many bytes from `base` on have been made a mapping of their own (guarded.c). */
    uint32_t bytes_apart;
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

/* ---- guarded.c ------------------------------------------------------------------------------- */

/* A freed block of this many bytes or more is always made inaccessible, so it is never sampled. */
#define RGUARD__PROTECTED_BYTES ((size_t)1 << 20)

/* Allocates a block before a guard page. @context is its place in the sample, or 0. If it @grows, it
 * gets the room that its span has. @site is that of the call path of @caller. Returns NULL without
 * memory, or in a thorough heap if there is no guard page to spare. */
struct rguard__span *rguard__guarded_alloc(size_t len, size_t align, uint32_t context, bool grows,
                                           uint32_t site, uintptr_t caller);
/* Returns the span of the live block that begins at @p, or reports a bad call of @what(). */
struct rguard__span *rguard__guarded_block(const void *p, const char *what, uintptr_t caller);
/* Verifies the block of @s and puts it into quarantine. */
void rguard__guarded_free(struct rguard__span *s, uint32_t site, uintptr_t caller);
/* Returns the greatest length to which the heap block in the address range @s can grow without moving. */
static inline size_t rguard__guarded_capacity(const struct rguard__span *s)
{
    return ((size_t)1 << s->order) - rguard__page - (size_t)(s->start - s->base);
}
/* Returns true if the block of @s is to stay in place when it goes from @old_len bytes to @len. */
bool rguard__guarded_keeps(const struct rguard__span *s, size_t old_len, size_t len);
/* Gives the block of @s a length for which its span has room. Returns false if the kernel refuses. */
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

#pragma GCC visibility pop

#endif
