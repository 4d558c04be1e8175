/* SPDX-License-Identifier: Apache-2.0 */
/* Slots with a mitigation (padding.h). To the rest of the allocator such a slot is an ordinary one
 * whose object includes the padding, and which stays LIVE while it is held. So the undo log, images
 * and the checks treat it like any other. Its flags lie in a packed slot's header, or in a guarded
 * slot's page record.
 *
 *            rguard_free()                 the queue or the arena is full
 *     LIVE ----------------> LIVE, IS_HELD -------------------------------> freed as usual
 *            <------------
 *               a rewind
 *
 * Invariant: a->mitigated counts the padding of the LIVE slots that are not held, and the whole of
 * those that are. A slot leaves the queue only while no undo log names it. */
#include "guard/arena/memory/memory.h"
#include "guard/arena/memory/slots_packed.h"

#include <raftguard/crc32c.h>

/* Padding may take this fraction of an arena, and so may held slots. */
#define PADDING_SHARE 4u
#define HELD_SHARE    8u
/* After each window, this many of the newest held slots are searched for writes. */
#define NEWEST 2u

void rguard__arena_mitigate(rguard_arena *a, uintptr_t site, uint8_t flags)
{
    a->fast_len = a->fast_bytes = 0;
    a->fast_guarded = false;
    a->mitigates = true;
    a->excuses = rguard__blank_tolerated;
    rguard__rules_add(&a->rules, site, flags);
}

/* Rewrites the flags of the live slot @s, whose canaries the caller has verified. */
static void set_flags(rguard_arena *a, struct rguard__slot *s, unsigned flags)
{
    s->flags = (uint8_t)flags;
    if (a->pages[s->page].guarded) {
        a->pages[s->page].flags = s->flags;
        rguard__stamp_page(a, s->page);
        rguard__stamp(a, s->obj, s->end);
        return;
    }
    const uint64_t meta = rguard__meta_with_flags(rguard__word(s->base + 8), s->flags);
    rguard__packed_make_live(a, s->base, s->base + a->alias, meta);
    rguard__stamp(a, s->base, s->obj + s->len + RGUARD__TRAILER);
}

/* ---- padding --------------------------------------------------------------------------------- */

/* Returns by how many bytes @padding enlarges the slot of an object of @len bytes. Size classes can
 * make that far more than the padding. */
static size_t growth(const rguard_arena *a, size_t len, size_t padding)
{
    const size_t packed = rguard__packed_size(len + padding) - rguard__packed_size(len);
    const size_t guarded = (rguard__guarded_pages(len + padding) - rguard__guarded_pages(len))
                           << rguard__page_shift;
    const bool guards = a->slots == RGUARD_SLOTS_GUARDED || a->slots == RGUARD_SLOTS_QUARANTINED;
    return guards && guarded > packed ? guarded : packed;
}

void rguard__padding_charge(rguard_arena *a, const struct rguard__slot *s, int sign)
{
    const size_t padding = rguard__padding(s->flags);
    if (padding != 0) {
        a->mitigated.padding += (uint64_t)sign * padding;
        a->mitigated.growth += (uint64_t)sign * growth(a, s->len - padding, padding);
    }
}

void rguard__padding_blame(rguard_arena *a, size_t len)
{
    const size_t unused = (size_t)(a->n_pages - a->used_pages + a->reclaim.released_pages)
                          << rguard__page_shift;
    a->crowded |= a->mitigated.growth > 0 && len <= unused + a->mitigated.growth;
}

int rguard__mitigated_take(rguard_arena *a, size_t len, uint8_t *flags, void **obj)
{
    const size_t padding = rguard__padding(*flags);
    struct rguard__slot s;
    const bool fits = padding == 0 || (!a->unpadded && len + padding <= RGUARD__SLOT_MAX &&
                                       a->mitigated.growth + growth(a, len, padding) <=
                                           rguard__body_bytes(a) / PADDING_SHARE);
    int rv = fits ? rguard__slot_take(a, len + padding, obj) : RGUARD_EARENAFULL;
    if (rv == RGUARD_EARENAFULL && padding != 0) {
        __atomic_add_fetch(&a->over_budget, 1, __ATOMIC_RELAXED);
        *flags &= (uint8_t)~RGUARD__PADDED;
        rv = rguard__slot_take(a, len, obj);
    }
    if (rv == 0 && rguard__slot_find(a, (uintptr_t)*obj, &s)) {
        rguard__raw_fill(s.obj + a->alias, 0, s.len);
        set_flags(a, &s, *flags);
        rguard__padding_charge(a, &s, 1);
    }
    return rv;
}

void rguard__padding_count(rguard_arena *a, struct rguard__slot *s)
{
    const size_t before = rguard__padding_before(s->flags),
                 behind = rguard__padding_behind(s->flags);
    if ((s->flags & (RGUARD__IS_COUNTED | RGUARD__IS_HELD)) != 0) {
        return;
    }
    const bool under = before != 0 && !rguard__raw_is(s->obj, 0, before);
    const bool over = behind != 0 && !rguard__raw_is(s->obj + s->len - behind, 0, behind);
    if (under || over) {
        a->hits[RGUARD__UNDERRUN] += under;
        a->hits[RGUARD__OVERRUN] += over;
        set_flags(a, s, s->flags | RGUARD__IS_COUNTED);
    }
}

/* ---- held slots ------------------------------------------------------------------------------ */

static struct rguard__held_slot *queued(rguard_arena *a, uint64_t position)
{
    return &a->hold_queue[position % RGUARD__HOLD_QUEUE];
}

static uint32_t checksum(const struct rguard__slot *s)
{
    return rguard_crc32c(0, rguard__slot_start(s),
                         rguard__min(rguard__slot_length(s), RGUARD__HOLD_WATCHED));
}

/* Adds the slot @s to the counts of held slots, or with a @sign of -1 takes it out. */
static void count_held(rguard_arena *a, const struct rguard__slot *s, int sign)
{
    const size_t guard = a->pages[s->page].guarded ? rguard__page : 0;
    a->mitigated.held_len += (uint64_t)sign * s->len;
    a->mitigated.held_bytes += (uint64_t)sign * ((size_t)(s->end - s->base) + guard);
}

bool rguard__may_hold(const rguard_arena *a, const struct rguard__slot *s)
{
    return (s->flags & RGUARD__HOLD) != 0 &&
           a->mitigated.tail - a->mitigated.head < RGUARD__HOLD_QUEUE;
}

void rguard__slot_hold(rguard_arena *a, struct rguard__slot *s)
{
    RGUARD_ASSERT(rguard__may_hold(a, s) && (s->flags & RGUARD__IS_HELD) == 0);
    set_flags(a, s, s->flags | RGUARD__IS_HELD);
    *queued(a, a->mitigated.tail++) = (struct rguard__held_slot){s->obj, checksum(s)};
    rguard__padding_charge(a, s, -1);
    count_held(a, s, 1);
}

bool rguard__slot_unhold(rguard_arena *a, struct rguard__slot *s)
{
    struct rguard__mitigated *m = &a->mitigated;
    if (m->tail == m->head || queued(a, m->tail - 1)->obj != s->obj) {
        return false;
    }
    m->tail--;
    m->checked = m->checked < m->tail ? m->checked : m->tail;
    rguard__padding_charge(a, s, 1);
    count_held(a, s, -1);
    set_flags(a, s, s->flags & ~(unsigned)RGUARD__IS_HELD);
    return true;
}

/* Finds the held slot at @position of the queue, and counts a write to it since the last look.
 * Returns false if the slot is damaged. */
static bool inspect(rguard_arena *a, uint64_t position, struct rguard__slot *s)
{
    struct rguard__held_slot *held = queued(a, position);
    if (!rguard__slot_find(a, (uintptr_t)held->obj, s) || !s->header_ok ||
        !rguard__slot_intact(a, s, false)) {
        return false;
    }
    const uint32_t crc = checksum(s);
    a->hits[RGUARD__USE_AFTER_FREE] += crc != held->crc;
    held->crc = crc;
    return true;
}

static bool holds_too_much(const rguard_arena *a)
{
    const struct rguard__mitigated *m = &a->mitigated;
    const size_t most = rguard__min(RGUARD__HOLD_BYTES, rguard__body_bytes(a) / HELD_SHARE);
    return m->tail - m->head > RGUARD__HOLD_BLOCKS ||
           (m->tail - m->head > 1 && m->held_bytes > most);
}

const uint8_t *rguard__held_oldest(rguard_arena *a)
{
    return a->mitigated.head < a->mitigated.checked ? queued(a, a->mitigated.head)->obj : NULL;
}

/* A damaged slot leaves the queue without being freed, and stays for a check to find. */
void rguard__held_free_oldest(rguard_arena *a)
{
    struct rguard__slot s;
    RGUARD_ASSERT(a->mitigated.head < a->mitigated.checked);
    if (inspect(a, a->mitigated.head++, &s)) {
        count_held(a, &s, -1);
        set_flags(a, &s, s.flags & ~(unsigned)RGUARD__IS_HELD);
        a->frees++;
        a->live_bytes -= s.len;
        rguard__slot_release(a, &s, true);
    }
}

void rguard__held_review(rguard_arena *a)
{
    struct rguard__mitigated *m = &a->mitigated;
    struct rguard__slot s;
    if (m->tail == m->head) {
        return;
    }
    uint64_t from = m->checked > m->head + NEWEST ? m->checked - NEWEST : m->head;
    for (; from < m->tail; from++) {
        (void)inspect(a, from, &s);
    }
    m->checked = m->tail;
    (void)inspect(a, m->head + m->turn++ % (m->tail - m->head), &s);
    while (holds_too_much(a)) {
        rguard__held_free_oldest(a);
    }
}

/* ---- bytes that may change without rguard_touch() -------------------------------------------- */

/* Zeroes the part of @copy, which stands for the @len bytes at @at, that lies in [from, to). Returns
 * true if there is such a part. */
static bool blank(uint8_t *copy, const uint8_t *at, size_t len, const uint8_t *from,
                  const uint8_t *to)
{
    from = from > at ? from : at;
    to = to < at + len ? to : at + len;
    if (from < to && copy != NULL) {
        memset(copy + (from - at), 0, (size_t)(to - from));
    }
    return from < to;
}

bool rguard__blank_tolerated(const rguard_arena *a, const uint8_t *at, size_t len, uint8_t *copy)
{
    struct rguard__slot s;
    bool any = false;
    if (a->excuses == NULL) {
        return false;
    }
    for (const uint8_t *p = at; p < at + len && rguard__slot_find(a, (uintptr_t)p, &s) && s.end > p;
         p = s.end) {
        if (s.header_ok && s.state != RGUARD__FREE) {
            const uint8_t *start = rguard__slot_start(&s);
            const size_t own = (s.flags & RGUARD__IS_HELD) != 0 ? 0 : rguard__slot_length(&s);
            any |= blank(copy, at, len, s.obj, start);
            any |= blank(copy, at, len, start + own, s.obj + s.len);
        }
    }
    return any;
}

uint32_t rguard__page_crc_of_state(const rguard_arena *a, uint32_t page)
{
    const uint8_t *at = rguard__page_at(a, page);
    uint8_t copy[4096];
    uint32_t crc = 0;
    if (!a->mitigates) {
        return rguard__page_crc(at);
    }
    for (size_t done = 0; done < rguard__page; done += sizeof copy) {
        rguard__raw_copy(copy, at + done, sizeof copy);
        (void)rguard__blank_tolerated(a, at + done, sizeof copy, copy);
        crc = rguard_crc32c(crc, copy, sizeof copy);
    }
    return crc;
}
