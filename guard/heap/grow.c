/* SPDX-License-Identifier: Apache-2.0 */
/* A mitigation pads only the blocks that are allocated after it, and most blocks of a store are older.
 * Such a block has a gap of pattern behind it, though. If its site is known to be overrun, the block
 * grows into that gap, as far as it is overrun:
 *
 *     [the block's bytes][grown][pattern][the next block]
 *     <------------- a slot ------------>
 *
 * The grown bytes are to the program what padding is. They keep what is written to them, and realloc()
 * copies them. They do not count in malloc_usable_size(), whose result must not depend on whether a
 * replica has padded the block, or on when its sweep has come by.
 *
 * The block keeps its length, and its tag says by how much it has grown. So every quick check fails on
 * it as on any damage, and only the slow one that follows asks this file.
 *
 * Invariant: a block grows only over bytes that the least padding would have covered, and never over
 * the last byte of its slot. So an overrun that runs on into the next block is always found. */
#include "guard/heap/grow.h"

#include "guard/heap/guarded.h"
#include "guard/heap/slabs.h"

/* This describes a live block, and the gap behind it. */
struct gap
{
    uint64_t *tag_at;
    uint64_t tag;
    uintptr_t caller;
    /* The block lies from `start` up to `end`, and has grown by `grown` bytes beyond that. */
    uint8_t *start, *end;
    size_t grown;
    /* It may grow by `room` bytes in all. The first `readable` bytes behind it are accessible. */
    size_t room, readable;
};

bool rguard__heap_mitigates;
struct rguard__rules rguard__heap_rules;
struct rguard__scope rguard__heap_scopes[RGUARD__RULES];
pthread_mutex_t rguard__mitigations_lock;
uint64_t rguard__n_grown[RGUARD__RULES];
/* This many blocks have grown in all. */
static uint64_t n_all;

static bool gap_at(const void *p, struct gap *g);
static bool grow(struct gap *g, size_t by);

bool rguard__block_grows(const void *p, size_t len)
{
    const uint8_t *const from = p;
    struct gap g;
    if (!gap_at(p, &g) || from > g.end + g.room || len > (size_t)(g.end + g.room - from)) {
        return false;
    }
    return from + len <= g.end + g.grown || grow(&g, (size_t)(from + len - g.end));
}

size_t rguard__grown_room(const void *p)
{
    const uint8_t *const from = p;
    struct gap g;
    if (!gap_at(p, &g)) {
        return 0;
    }
    size_t damaged = rguard__site_is_padded(g.caller & RGUARD__ADDRESS)
                         ? rguard__min(g.room + 1, g.readable)
                         : 0;
    while (damaged > g.grown && g.end[damaged - 1] == RGUARD__PATTERN) {
        damaged--;
    }
    if (damaged > g.grown && damaged <= g.room) {
        (void)grow(&g, damaged);
    }
    return g.grown > 0 && from < g.end + g.grown ? (size_t)(g.end + g.grown - from) : 0;
}

const uint8_t *rguard__gap_damage(const uint8_t *from, const uint8_t *to)
{
    const uint8_t *const p = rguard__pattern_damage(from, to);
    struct gap g;
    if (p == NULL || !gap_at(p, &g) || p < g.end || p >= g.end + g.grown) {
        return p;
    }
    return g.end + g.grown < to ? rguard__pattern_damage(g.end + g.grown, to) : NULL;
}

/* The pattern is back before the tag says so, because another thread may be verifying the slot. */
void rguard__block_shrink(uint8_t *start)
{
    struct gap g;
    if (gap_at(start, &g) && g.grown > 0) {
        rguard__pattern_fill(g.end, g.end + g.grown);
        RGUARD__STORE(*g.tag_at, g.tag & ~RGUARD__TAG_GROWN);
    }
}

bool rguard__site_is_padded(uintptr_t site)
{
    return (rguard__rules_own(&rguard__heap_rules, site) & RGUARD__PAD_BEHIND) != 0;
}

uint64_t rguard__heap_grown(uintptr_t site)
{
    const uint32_t rule = rguard__rule_of(&rguard__heap_rules, site);
    return site == 0              ? RGUARD__LOAD(n_all)
           : rule < RGUARD__RULES ? RGUARD__LOAD(rguard__n_grown[rule])
                                  : 0;
}

static size_t grown_in(uint64_t tag)
{
    return (tag & RGUARD__TAG_GROWN) >> RGUARD__TAG_GROWN_SHIFT;
}

/* Finds the live block whose slot or span contains @p. Returns false if there is none, or @p lies
 * before it. A guard page that is opened holds more of the pattern than a block may take. */
static bool gap_at(const void *p, struct gap *g)
{
    const size_t most = rguard__padding_bytes(1);
    struct rguard__heap_slot slot = {NULL, NULL};
    struct rguard__span *s =
        rguard__region_has(&rguard__guarded_region, p) ? rguard__span_at(p) : NULL;
    const uint32_t class_ =
        rguard__region_has(&rguard__slab_region, p) ? rguard__slot_at(p, &slot) : 0;
    g->tag_at = s != NULL ? &s->tag : slot.tag;
    g->tag = s != NULL || class_ != 0 ? RGUARD__LOAD(*g->tag_at) : 0;
    if ((g->tag & RGUARD__TAG_LIVE) == 0) {
        return false;
    }
    g->grown = grown_in(g->tag);
    if (s != NULL) {
        g->caller = s->allocated[0];
        g->start = s->start;
        g->end = s->start + s->len;
        g->readable = (size_t)(s->end - g->end) + (s->guard == RGUARD__SPAN_OPEN ? most + 1 : 0);
        g->room = most;
    } else {
        g->caller = rguard__tag_caller(g->tag, RGUARD__TAG_SITE_SHIFT);
        g->start = slot.start;
        g->end = slot.start + rguard__tag_len(g->tag, class_);
        g->readable = g->tag & RGUARD__TAG_SLACK;
        g->room = rguard__min(most, g->readable - 1);
    }
    return (const uint8_t *)p >= g->start;
}

/* Makes the block of @g at least @by bytes longer than it was allocated, if it may grow. One that has
 * padding has been overrun beyond that, and needs more. One that is held has been freed. */
static bool grow(struct gap *g, size_t by)
{
    const uintptr_t site = g->caller & RGUARD__ADDRESS;
    const uint32_t rule = rguard__rule_of(&rguard__heap_rules, site);
    const uint64_t same = g->tag & ~RGUARD__TAG_GROWN;
    RGUARD_ASSERT(by > g->grown && by <= g->room);
    if (rule == RGUARD__RULES || !rguard__site_is_padded(site) ||
        rguard__padding_behind(rguard__flags_of(g->caller)) != 0 ||
        (g->tag & RGUARD__TAG_FREED) != 0 || RGUARD__HEAP_OFF(grows)) {
        return false;
    }
    /* The sweep and the block's owner may both be at it. */
    while (!__atomic_compare_exchange_n(g->tag_at, &g->tag,
                                        same | (uint64_t)by << RGUARD__TAG_GROWN_SHIFT, false,
                                        __ATOMIC_ACQ_REL, __ATOMIC_ACQUIRE)) {
        if ((g->tag & ~RGUARD__TAG_GROWN) != same) {
            return false;
        }
        if ((g->grown = grown_in(g->tag)) >= by) {
            return true;
        }
    }
    __atomic_add_fetch(&rguard__n_grown[rule], g->grown == 0, __ATOMIC_RELEASE);
    __atomic_add_fetch(&n_all, g->grown == 0, __ATOMIC_RELEASE);
    g->grown = by;
    return true;
}
