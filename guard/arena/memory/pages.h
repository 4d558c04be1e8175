/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_PAGES_H
#define RGUARD_GUARD_PAGES_H

/* The pages of an arena's body: their addresses, their spans, and when they were last written. The
 * inline functions read and write only the arena's metadata, and are signal-safe. */
#include "guard/arena/memory/arena.h"

#pragma GCC visibility push(hidden)

/* Returns the size of the arena's body. */
static inline size_t rguard__body_bytes(const rguard_arena *a)
{
    return (size_t)(a->body_end - a->body);
}

/* Returns true if @address lies in the arena's body. */
static inline bool rguard__in_body(const rguard_arena *a, uintptr_t address)
{
    return address >= (uintptr_t)a->body && address < (uintptr_t)a->body_end;
}

/* Returns true if @address lies in the body, or in the page of magic words on either side of it. */
static inline bool rguard__between_guards(const rguard_arena *a, uintptr_t address)
{
    return address >= (uintptr_t)a->body - rguard__page &&
           address < (uintptr_t)a->body_end + rguard__page;
}

/* Returns the address of the body's page number @page. */
static inline uint8_t *rguard__page_at(const rguard_arena *a, size_t page)
{
    return a->body + (page << rguard__page_shift);
}

/* Returns the number of the body's page that contains @address. */
static inline size_t rguard__page_of(const rguard_arena *a, uintptr_t address)
{
    return (address - (uintptr_t)a->body) >> rguard__page_shift;
}

/* Returns the CRC32C of a page, even of one that ASan has poisoned. */
uint32_t rguard__page_crc(const uint8_t *page);

/* ---- spans; @records are the page records of an arena or of an image ------------------------- */

/* Reserves the lowest @n consecutive pages that are released or unused as a span, a run of pages
 * for slots of the size @class_. Returns the number of its first page, or -1 if there are none. */
int64_t rguard__span_take(rguard_arena *a, size_t n, unsigned class_);

/* Records that the pages of the span at @first are released. The caller has removed its slots from
 * all lists, and any guard from its pages. */
void rguard__span_release(rguard_arena *a, uint32_t first);

/* Replaces the record of @page, and marks the page as changed. */
void rguard__page_set(rguard_arena *a, uint32_t page, struct rguard__page record);

/* Returns the record of the guarded slot that @page belongs to, or NULL. */
static inline const struct rguard__page *rguard__guarded_span(const struct rguard__page *records,
                                                              size_t page)
{
    uint32_t first = records[page].first;
    return first != 0 && records[first - 1].guarded ? &records[first - 1] : NULL;
}

/* Returns the number of the last page of the guarded slot with the record @span. That page is the
 * guard, or holds a fill pattern instead. */
static inline size_t rguard__guard_page(const struct rguard__page *span)
{
    return (size_t)span->first - 1 + span->pages - 1;
}

/* Returns true if the guarded slot with the record @span is inaccessible. It is so in quarantine,
 * and while it is DYING (freed by a window that is still open) in an arena with a quarantine,
 * provided that it has a guard page. */
static inline bool rguard__span_hidden(const rguard_arena *a, const struct rguard__page *span)
{
    return span->state == RGUARD__HELD || (span->state == RGUARD__DYING && a->quarantine_cap != 0 &&
                                           span[span->pages - 1].state != RGUARD__NO_GUARD);
}

/* Returns true if @page has no contents: it ends a guarded slot, or its slot is in quarantine. */
static inline bool rguard__page_empty(const rguard_arena *a, size_t page)
{
    const struct rguard__page *span = rguard__guarded_span(a->pages, page);
    return span != NULL && (page == rguard__guard_page(span) || span->state == RGUARD__HELD);
}

/* Returns true if @page has contents that can be read, according to @records. Those of a slot that
 * an open window has freed may be inaccessible, and stay so after a window that could not be rolled
 * back. A released page has no contents. */
static inline bool rguard__page_readable(const rguard_arena *a, const struct rguard__page *records,
                                         uint32_t page)
{
    const struct rguard__page *span = rguard__guarded_span(records, page);
    return span == NULL ? !records[page].released
                        : page != rguard__guard_page(span) && !rguard__span_hidden(a, span);
}

/* ---- stamps ---------------------------------------------------------------------------------- */

/* Records that @page has changed now, by setting its stamp to the arena's logical clock (epoch). */
static inline void rguard__stamp_page(rguard_arena *a, size_t page)
{
    a->stamps[page] = a->group_stamps[page / RGUARD__GROUP] = a->epoch;
}

/* Marks the pages of the non-empty range [from, to) as changed by a declared write. The audit, the
 * scrub and images rely on these stamps. */
static inline void rguard__stamp(rguard_arena *a, const uint8_t *from, const uint8_t *to)
{
    size_t page = (size_t)(from - a->body) >> rguard__page_shift;
    size_t last = (size_t)(to - 1 - a->body) >> rguard__page_shift;
    do {
        rguard__stamp_page(a, page);
    } while (page++ < last);
}

/* Returns the first page in [page, end) that has changed at or after the time @since of the arena's
 * logical clock, or @end if there is none. */
static inline uint32_t rguard__next_stamped(const rguard_arena *a, uint32_t page, uint32_t end,
                                            uint64_t since)
{
    while (page < end) {
        if (a->group_stamps[page / RGUARD__GROUP] < since) {
            page = (page | (RGUARD__GROUP - 1)) + 1;
        } else if (a->stamps[page] < since) {
            page++;
        } else {
            return page;
        }
    }
    return end;
}

/* Adds or removes (@change is 1 or -1) a user of the stamps that say when each page of @a last
 * changed, such as the scrub or an image. While there is none, stores outside windows need no
 * stamps, because each new user starts by reading every page. */
void rguard__tracking(rguard_arena *a, int change);

/* This atomic counter is the number of images and scrubbed arenas in the process. While it is 0,
 * rguard_touch() outside a window has nothing to record. */
extern uint32_t rguard__tracked;

#pragma GCC visibility pop

#endif
