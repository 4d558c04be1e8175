/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_PAGES_H
#define RGUARD_GUARD_PAGES_H

/* The pages of an arena's body: where they are, which span they belong to, when they were written.
 * The inline functions touch control memory only, and are signal-safe. */
#include "guard/memory/arena.h"

#pragma GCC visibility push(hidden)

static inline size_t rguard__body_bytes(const rguard_arena *a)
{
    return (size_t)(a->body_end - a->body);
}

static inline bool rguard__in_body(const rguard_arena *a, uintptr_t address)
{
    return address >= (uintptr_t)a->body && address < (uintptr_t)a->body_end;
}

/* In the body, or in the page of magic words on either side? */
static inline bool rguard__between_guards(const rguard_arena *a, uintptr_t address)
{
    return address >= (uintptr_t)a->body - rguard__page &&
           address < (uintptr_t)a->body_end + rguard__page;
}

static inline uint8_t *rguard__page_at(const rguard_arena *a, size_t page)
{
    return a->body + (page << rguard__page_shift);
}

static inline size_t rguard__page_of(const rguard_arena *a, uintptr_t address)
{
    return (address - (uintptr_t)a->body) >> rguard__page_shift;
}

/* CRC32C of a page, poisoned or not. */
uint32_t rguard__page_crc(const uint8_t *page);

/* ---- spans; @records are an arena's or an image's -------------------------------------------- */

/* Takes @n unused pages and makes them a span; its first page, or -1. */
int64_t rguard__span_take(rguard_arena *a, size_t n, unsigned class_);

/* The record of the guarded slot that @page belongs to, or NULL. */
static inline const struct rguard__page *rguard__guarded_span(const struct rguard__page *records,
                                                              size_t page)
{
    uint32_t first = records[page].first;
    return first != 0 && records[first - 1].guarded ? &records[first - 1] : NULL;
}

/* The last page of a guarded slot: its guard, or the pattern that stands in for one. */
static inline size_t rguard__guard_page(const struct rguard__page *span)
{
    return (size_t)span->first - 1 + span->pages - 1;
}

/* Is the guarded slot with the record @span out of reach: held, or dying where there is a
 * quarantine? */
static inline bool rguard__span_hidden(const rguard_arena *a, const struct rguard__page *span)
{
    return span->state == RGUARD__HELD || (span->state == RGUARD__DYING && a->quarantine_cap != 0 &&
                                           span[span->pages - 1].state != RGUARD__NO_GUARD);
}

/* Has @page no contents, as a guard page and a held slot? */
static inline bool rguard__page_empty(const rguard_arena *a, size_t page)
{
    const struct rguard__page *span = rguard__guarded_span(a->pages, page);
    return span != NULL && (page == rguard__guard_page(span) || span->state == RGUARD__HELD);
}

/* Has @page contents that can be read? Those of a dying slot may be hidden, and stay so after a
 * window that could not be rewound. */
static inline bool rguard__page_readable(const rguard_arena *a, const struct rguard__page *records,
                                         uint32_t page)
{
    const struct rguard__page *span = rguard__guarded_span(records, page);
    return span == NULL || (page != rguard__guard_page(span) && !rguard__span_hidden(a, span));
}

/* ---- stamps ---------------------------------------------------------------------------------- */

static inline void rguard__stamp_page(rguard_arena *a, size_t page)
{
    a->stamps[page] = a->group_stamps[page / RGUARD__GROUP] = a->epoch;
}

/* The writing of [from, to), not empty, is declared: what audit, scrub and images go by. */
static inline void rguard__stamp(rguard_arena *a, const uint8_t *from, const uint8_t *to)
{
    size_t page = (size_t)(from - a->body) >> rguard__page_shift;
    size_t last = (size_t)(to - 1 - a->body) >> rguard__page_shift;
    do {
        rguard__stamp_page(a, page);
    } while (page++ < last);
}

/* The first page from @page on that has a stamp of @since or later; @end when none below that
 * has. */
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

/* One reader of the page stamps of @a more or less: audit, digests, an image. Without any, stores
 * outside windows need not be stamped; each of them begins by looking at every page. */
void rguard__tracking(rguard_arena *a, int change);

/* The sum of those changes in all arenas; atomic. */
extern uint32_t rguard__tracked;

#pragma GCC visibility pop

#endif
