/* SPDX-License-Identifier: Apache-2.0 */
/* A long overrun leaves traces only where the heap knows what belongs there: in the pattern, and in
 * memory that has never been used, which is zero. This file follows those traces across the blocks
 * between them.
 *
 *     [block  xxxx][block  xxxx][freed  xxxx][block  pattern]
 *             <------------ the run ------->
 *
 * Invariant: a run is never longer than the access was, unless two accesses have met. */
#include "guard/heap/extent.h"

#include "guard/heap/slabs.h"

/* A write may leave the value that a byte has had. So a run ends only where the intact bytes in a row
 * have this weight: one at the end of a slot, two others of the pattern, or 16 zeros. */
#define ENDS_RUN 16u
/* A run in a span is followed for this many bytes, which is more than any padding has. */
#define MOST_IN_SPAN ((size_t)128 << 10)

/* This is what a byte of a slab holds unless it is damaged. The weight is 0 if that is unknown. */
struct expected
{
    uint8_t value, weight;
};

/* Finds the slot at @p, and returns its size class if it has ever been handed out, and otherwise 0. */
static uint32_t used_slot(const uint8_t *p, struct rguard__heap_slot *slot)
{
    const struct rguard__slab *s = rguard__slab(rguard__unit_of(&rguard__slab_region, p));
    const uint32_t class_ = rguard__slot_at(p, slot);
    return class_ != 0 && slot->tag < s->tags + RGUARD__LOAD(s->n_used) ? class_ : 0;
}

static struct expected expected_at(const uint8_t *p)
{
    struct rguard__heap_slot slot;
    const uint32_t class_ = used_slot(p, &slot);
    if (class_ == 0) {
        const bool is_first_gap = (uintptr_t)p % RGUARD__UNIT < RGUARD__UNIT - RGUARD__GAP &&
                                  used_slot(p + RGUARD__GAP, &slot) != 0;
        return is_first_gap ? (struct expected){RGUARD__PATTERN, ENDS_RUN / 2}
                            : (struct expected){0, 1};
    }
    const uint64_t tag = RGUARD__LOAD(*slot.tag);
    const size_t size = rguard__size_classes[class_].size, offset = (size_t)(p - slot.start);
    const size_t len = rguard__tag_len(tag, class_);
    const bool is_pattern =
        offset >= size - RGUARD__GAP || (offset >= len && offset < rguard__pattern_end(len, size));
    return (struct expected){RGUARD__PATTERN, !is_pattern          ? 0
                                              : offset == size - 1 ? ENDS_RUN
                                                                   : ENDS_RUN / 2};
}

size_t rguard__damaged_run(const uint8_t *p, ptrdiff_t direction)
{
    size_t run = 1;
    unsigned intact = 0;
    for (const uint8_t *at = p; intact < ENDS_RUN && rguard__region_has(&rguard__slab_region, at);
         at += direction) {
        const struct expected e = expected_at(at);
        if (e.weight != 0 && *at != e.value) {
            run = (size_t)((at - p) * direction) + 1;
            intact = 0;
        } else {
            intact += e.weight;
        }
    }
    return run;
}

static const uint8_t *end_of(const struct rguard__span *s)
{
    return s->base + ((size_t)1 << s->order);
}

/* Zeros follow the pattern in a guard page that is open. They are taken for intact wherever they are. */
size_t rguard__span_run(const struct rguard__span *s)
{
    const uint8_t *const from = s->start + s->len;
    const uint8_t *const to = s->guard == RGUARD__SPAN_OPEN ? end_of(s) : s->end;
    size_t run = rguard__min((size_t)(to - from), MOST_IN_SPAN);
    while (run > 1 && (from[run - 1] == RGUARD__PATTERN || from[run - 1] == 0)) {
        run--;
    }
    return run;
}

bool rguard__run_meets_block(const uint8_t *p, ptrdiff_t direction)
{
    struct rguard__heap_slot slot;
    for (size_t i = rguard__damaged_run(p, direction); i > 0; i--) {
        const uint8_t *const at = p + (ptrdiff_t)i * direction;
        const uint32_t class_ =
            rguard__region_has(&rguard__slab_region, at) ? used_slot(at, &slot) : 0;
        const uint64_t tag = class_ != 0 ? RGUARD__LOAD(*slot.tag) : 0;
        if ((tag & RGUARD__TAG_LIVE) != 0 && at < slot.start + rguard__tag_len(tag, class_)) {
            return true;
        }
    }
    return false;
}

static const uint8_t *escaped_from_span(const struct rguard__span *s)
{
    const bool is_open = s != NULL && RGUARD__LOAD(s->pages) == RGUARD__PAGES_OPEN &&
                         (RGUARD__LOAD(s->tag) & RGUARD__TAG_LIVE) != 0 &&
                         s->guard == RGUARD__SPAN_OPEN;
    return is_open && s->start[s->len] != RGUARD__PATTERN && end_of(s)[-1] != 0 ? s->start + s->len
                                                                                : NULL;
}

static const uint8_t *escaped_from_slot(const uint8_t *start, size_t size, uint64_t tag)
{
    const uint8_t *const end = start + size - (tag & RGUARD__TAG_SLACK);
    return (tag & RGUARD__TAG_LIVE) != 0 && start[size - 1] != RGUARD__PATTERN && end >= start &&
                   *end != RGUARD__PATTERN
               ? end
               : NULL;
}

const uint8_t *rguard__escaped_at(const uint8_t *p)
{
    struct rguard__heap_slot slot;
    if (rguard__region_has(&rguard__guarded_region, p)) {
        return escaped_from_span(rguard__span_at(p));
    }
    const uint32_t class_ = rguard__region_has(&rguard__slab_region, p) ? used_slot(p, &slot) : 0;
    return class_ != 0 ? escaped_from_slot(slot.start, rguard__size_classes[class_].size,
                                           RGUARD__LOAD(*slot.tag))
                       : NULL;
}

const uint8_t *rguard__escaped_anywhere(void)
{
    const struct rguard__region *slabs = &rguard__slab_region, *spans = &rguard__guarded_region;
    const uint8_t *found = NULL;
    for (size_t unit = 0; found == NULL && unit < RGUARD__LOAD(slabs->used) / RGUARD__UNIT;
         unit++) {
        const struct rguard__size_class *c =
            &rguard__size_classes[RGUARD__LOAD(slabs->layout[unit])];
        const struct rguard__slab *s = rguard__slab(unit);
        const uint8_t *const first = slabs->base + unit * RGUARD__UNIT + c->first;
        const size_t n = rguard__min(RGUARD__LOAD(s->n_used), c->n_slots);
        for (size_t i = 0; found == NULL && i < n; i++) {
            found = escaped_from_slot(first + i * c->size, c->size, RGUARD__LOAD(s->tags[i]));
        }
    }
    for (const uint8_t *at = spans->base; found == NULL && rguard__region_has(spans, at);) {
        const struct rguard__span *s = rguard__span_at(at);
        found = escaped_from_span(s);
        at = s != NULL ? end_of(s) : at + RGUARD__UNIT;
    }
    return found;
}
