/* SPDX-License-Identifier: Apache-2.0 */
/* The undo log of a window records what it declared, allocated and freed, so that the window can be
 * rewound or committed.
 *
 *     [change][change] ...>                                      <... [offset 1][offset 0]
 *     change = check | address | len | kind, into | old bytes, padded to 8
 *
 * It has a control mapping of its own: an overrun of it meets a guard, not an arena.
 *
 * Invariant: a change is taken back only after its check word, its bounds and the arena its address
 * lies in were verified; walking back over all of them restores every declared byte, every slot
 * that was freed and the free lists in their old order. Freed slots keep their contents until
 * commit, and are handed back only after every slot that the undo log names was found intact. */
#include "guard/arena/memory/slots_packed.h"
#include "guard/arena/window/window.h"

#include <errno.h>

/* A change is one record of the undo log. For RGUARD__UNDO_BYTES, the old bytes follow it. */
struct change
{
    uint64_t check;
    uint64_t address;
    /* This packs the length (at most 2^24), the kind << 32, and the address's offset in its object
     * << 40. */
    uint64_t what;
};

/* These three unpack a change's length, its kind, and the start of its object. */
static inline size_t len_of(const struct change *ch)
{
    return (uint32_t)ch->what;
}
static inline enum rguard__undo_kind kind_of(const struct change *ch)
{
    return (uint8_t)(ch->what >> 32);
}
static inline uintptr_t object_of(const struct change *ch)
{
    return ch->address - (ch->what >> 40);
}

static size_t padded(size_t len)
{
    return (len + 7) & ~(size_t)7;
}

/* Adds @word to @sum by rotate-and-add, so that a change of any single word changes the sum. */
static inline uint64_t mix(uint64_t sum, uint64_t word)
{
    return (sum << 13 | sum >> 51) + word;
}

/* Returns the check word over @ch and its old bytes. It keeps four independent sums, which the
 * processor computes in parallel. Whole words are read from @data, which is the undo log's copy or
 * the original. A partial last word is given as @tail, padded with zeros. */
static inline uint64_t change_check(const struct change *ch, const uint8_t *data, uint64_t tail)
{
    uint64_t a = rguard__secret() ^ (uintptr_t)ch, b = ch->address, c = ch->what, d = 0;
    size_t words = len_of(ch) / 8;
    const uint8_t *end = data + 8 * words;
    for (; end - data >= 32; data += 32) {
        a = mix(a, rguard__word(data));
        b = mix(b, rguard__word(data + 8));
        c = mix(c, rguard__word(data + 16));
        d = mix(d, rguard__word(data + 24));
    }
    for (; data < end; data += 8) {
        a = mix(a, rguard__word(data));
    }
    d = mix(d, tail);
    return mix(mix(a, b) * RGUARD__GOLDEN, mix(c * RGUARD__GOLDEN, d));
}

/* Returns the last @len % 8 of the @len bytes at @p, as a little-endian word. */
RGUARD__RAW static inline uint64_t tail_of(const uint8_t *p, size_t len)
{
    uint64_t tail = 0;
    for (; len % 8 != 0; len--) {
        tail = tail << 8 | p[len - 1];
    }
    return tail;
}

/* Returns where the offset of change number @nth is stored. Offsets grow down from the undo log's
 * end. */
static inline uint32_t *change_offset(const rguard_window *w, uint32_t nth)
{
    return (uint32_t *)(void *)(w->log + w->log_cap) - 1 - nth;
}

/* ---- while the body runs --------------------------------------------------------------------- */

/* Appends a change with the @len old bytes at @p, which lies @into bytes inside its object. Returns
 * false if the undo log is full. */
static inline __attribute__((always_inline)) bool append(rguard_window *w, uint32_t kind,
                                                         const void *p, size_t len, size_t into)
{
    size_t data = padded(len);
    size_t need = sizeof(struct change) + data + (size_t)(w->n_changes + 1) * sizeof(uint32_t);
    if (need > w->log_cap - w->log_used) {
        w->overflowed = true;
        return false;
    }
    struct change *ch = (struct change *)(void *)(w->log + w->log_used);
    ch->address = (uintptr_t)p;
    ch->what = len | (uint64_t)kind << 32 | (uint64_t)into << 40;
    /* The tail is read from the original. A load from the fresh copy would span several stores, and
     * so wait for every earlier store that has missed the cache. */
    const uint64_t tail = tail_of(p, len);
    if (len > 0) {
        uint64_t *copy = (uint64_t *)(void *)(ch + 1);
        copy[data / 8 - 1] = tail;
        rguard__raw_copy(copy, p, len - len % 8);
    }
    ch->check = change_check(ch, p, tail);
    *change_offset(w, w->n_changes++) = (uint32_t)w->log_used;
    w->log_used += sizeof *ch + data;
    RGUARD_TEST_ASSERT(w->log_used + w->n_changes * sizeof(uint32_t) <= w->log_cap);
    return true;
}

bool rguard__undo_note(rguard_window *w, uint32_t kind, const void *obj)
{
    RGUARD_TEST_ASSERT(kind == RGUARD__UNDO_ALLOC || kind == RGUARD__UNDO_FREE);
    bool logged = append(w, kind, obj, 0, 0);
    w->n_frees += logged && kind == RGUARD__UNDO_FREE;
    w->broken |= !logged;
    return logged;
}

void rguard__undo_note_hold(rguard_window *w, const struct rguard__slot *s)
{
    const size_t len = rguard__min(rguard__slot_length(s), RGUARD__HOLD_WATCHED);
    w->broken |= !append(w, RGUARD__UNDO_BYTES, rguard__slot_start(s), len,
                         rguard__padding_before(s->flags)) ||
                 !append(w, RGUARD__UNDO_HOLD, s->obj, 0, 0);
}

/* Handles rguard_touch() outside a window: nothing is logged, but the pages are stamped for the
 * scrub and for images. */
static void stamp_outside(const void *p, size_t len)
{
    if (__atomic_load_n(&rguard__tracked, __ATOMIC_RELAXED) == 0) {
        return;
    }
    uintptr_t from = (uintptr_t)p;
    rguard_arena *a = rguard__arena_at(from, RGUARD__PUBLIC);
    if (a != NULL && rguard__in_body(a, from) && len <= (uintptr_t)a->body_end - from) {
        rguard__stamp(a, p, (const uint8_t *)p + len);
    }
}

/* Returns true if [p, p + len) lies in one live object, and stores @p's offset in it in *into. */
static inline bool find_object(const rguard_arena *a, const uint8_t *p, size_t len, size_t *into)
{
    struct rguard__slot s;
    const uint8_t *slot = (const uint8_t *)((uintptr_t)p - RGUARD__HEADER);
    if (len <=
        (rguard__packed_at(a, slot) ? rguard__packed_live(a, slot) : rguard__guarded_live(a, p))) {
        *into = 0;
        return true;
    }
    if (!rguard__slot_find(a, (uintptr_t)p, &s) || !s.header_ok || s.state != RGUARD__LIVE ||
        p < s.obj || p >= s.obj + s.len || len > (size_t)(s.obj + s.len - p)) {
        return false;
    }
    *into = (size_t)(p - s.obj);
    return true;
}

/* Extends a declared range that reaches either end of a padded object over the padding there, so
 * that a rewind takes a tolerated overrun back too. The range begins *@into bytes into the slot's
 * object. */
static void include_padding(const rguard_arena *a, void **p, size_t *len, size_t *into)
{
    struct rguard__slot s;
    if (!rguard__slot_find(a, (uintptr_t)*p, &s)) {
        return;
    }
    const size_t end =
        *into + *len >= s.len - rguard__padding_behind(s.flags) ? s.len : *into + *len;
    *into = *into <= rguard__padding_before(s.flags) ? 0 : *into;
    *p = s.obj + *into;
    *len = end - *into;
}

int rguard_touch(void *p, size_t len)
{
    rguard_window *w = rguard__thread.window;
    if (len == 0) {
        return 0;
    }
    if (w == NULL) {
        stamp_outside(p, len);
        return 0;
    }
    rguard__review(w);
    w->touched = true;
    rguard__enter();
    size_t into;
    rguard_arena *a = rguard__window_arena(w, (uintptr_t)p);
    bool good = a != NULL && !w->reading && find_object(a, p, len, &into);
    if (good) {
        if (__builtin_expect(a->mitigates, 0)) {
            include_padding(a, &p, &len, &into);
        }
        rguard__stamp(a, p, (uint8_t *)p + len);
    }
    bool logged = good && append(w, RGUARD__UNDO_BYTES, p, len, into);
    if (!logged && !w->broken) {
        w->broken = true;
        w->broken_at = (uintptr_t)p;
        w->broken_pc = (uintptr_t)__builtin_return_address(0);
    }
    rguard__leave();
    return good ? 0 : -EFAULT;
}

/* ---- reading it ------------------------------------------------------------------------------ */

/* Returns change number @nth without verifying its contents, or NULL if its offset is damaged. */
static inline const struct change *change_unverified(const rguard_window *w, uint32_t nth)
{
    size_t offset = *change_offset(w, nth);
    return offset % 8 != 0 || offset + sizeof(struct change) > w->log_used
               ? NULL
               : (const struct change *)(void *)(w->log + offset);
}

/* Returns change number @nth, or NULL if it fails its bounds or its check word. */
static const struct change *change_at(const rguard_window *w, uint32_t nth)
{
    const struct change *ch = change_unverified(w, nth);
    if (ch == NULL ||
        padded(len_of(ch)) > (size_t)(w->log + w->log_used - (const uint8_t *)(ch + 1))) {
        return NULL;
    }
    const uint8_t *data = (const uint8_t *)(ch + 1);
    const uint64_t tail = len_of(ch) % 8 != 0 ? rguard__word(data + padded(len_of(ch)) - 8) : 0;
    return ch->check == change_check(ch, data, tail) ? ch : NULL;
}

size_t rguard__undo_covers(const rguard_window *w, const struct rguard__slot *s, const uint8_t *p)
{
    for (uint32_t i = w->n_changes; i-- > 0;) {
        const struct change *ch = change_unverified(w, i);
        if (ch == NULL || object_of(ch) != (uintptr_t)s->obj) {
            continue;
        }
        size_t len = kind_of(ch) == RGUARD__UNDO_ALLOC ? s->len : len_of(ch);
        if ((uintptr_t)p - ch->address < len) {
            return ch->address + len - (uintptr_t)p;
        }
    }
    return 0;
}

bool rguard__undo_names(const rguard_window *w, const uint8_t *obj)
{
    for (uint32_t i = 0; i < w->n_changes; i++) {
        const struct change *ch = change_unverified(w, i);
        if (ch != NULL && object_of(ch) == (uintptr_t)obj) {
            return true;
        }
    }
    return false;
}

/* Undoes one change. Returns false if the change, or the slot that it refers to, is damaged. */
static bool undo_change(const rguard_window *w, const struct change *ch)
{
    rguard_arena *a = rguard__window_arena(w, ch->address);
    struct rguard__slot s;
    if (a == NULL || !rguard__slot_find(a, ch->address, &s) || !s.header_ok) {
        return false;
    }
    if (kind_of(ch) == RGUARD__UNDO_BYTES) {
        uintptr_t end = ch->address + len_of(ch);
        if (ch->address < (uintptr_t)s.obj || end > (uintptr_t)s.obj + s.len) {
            return false;
        }
        memcpy((uint8_t *)(uintptr_t)ch->address + a->alias, ch + 1, len_of(ch));
        rguard__stamp(a, (uint8_t *)(uintptr_t)ch->address, (uint8_t *)end);
        return true;
    }
    bool intact = rguard__slot_intact(a, &s, true);
    if (kind_of(ch) == RGUARD__UNDO_HOLD) {
        return intact && rguard__slot_unhold(a, &s);
    }
    if (kind_of(ch) == RGUARD__UNDO_FREE) {
        a->frees--;
        rguard__padding_charge(a, &s, 1);
        rguard__count_live(a, s.len);
        intact = rguard__slot_mark(a, &s, RGUARD__LIVE) && intact;
    } else {
        a->allocs--;
        rguard__padding_charge(a, &s, -1);
        a->live_bytes -= s.len;
        rguard__slot_release(a, &s, false);
    }
    return intact;
}

void rguard__undo_rewind(rguard_window *w)
{
    RGUARD_TEST_ASSERT(w->mode != RGUARD__RUNNING);
    if (RGUARD__IS_OFF(w->off, RGUARD__OFF_UNDO)) {
        return;
    }
    rguard__enter();
    for (uint32_t i = w->n_changes; i-- > 0;) {
        const struct change *ch = change_at(w, i);
        w->broken |= ch == NULL || !undo_change(w, ch);
        if (ch == NULL) {
            break;
        }
    }
    rguard__leave();
}

/* ---- when the window closes ------------------------------------------------------------------ */

/* Verifies the slot of @obj and its right neighbour. Returns as rguard__undo_damage() does. */
static inline uintptr_t object_damage(const rguard_window *w, uintptr_t obj)
{
    if (RGUARD__IS_OFF(w->off, RGUARD__OFF_COMMIT)) {
        return 0;
    }
    const rguard_arena *a = rguard__window_arena(w, obj);
    if (a == NULL) {
        return (uintptr_t)w->log;
    }
    const uint8_t *slot = (const uint8_t *)(obj - RGUARD__HEADER);
    const bool is_packed = rguard__packed_at(a, slot);
    const size_t len = is_packed ? 0 : rguard__guarded_live(a, (const uint8_t *)obj);
    const bool intact = is_packed ? rguard__packed_pair(a, slot)
                                  : len != 0 && rguard__near_intact((const uint8_t *)obj, len);
    return intact ? 0 : rguard__slot_damage(a, (const uint8_t *)obj);
}

/* Implements rguard__undo_damage(). For speed it verifies a change's check word only if the change
 * frees a slot, or if its object seems damaged. */
static uintptr_t find_damage(const rguard_window *w)
{
    uintptr_t seen = 0;
    uint32_t frees = 0;
    for (uint32_t i = 0; i < w->n_changes; i++) {
        const struct change *ch = change_unverified(w, i);
        if (ch == NULL || (kind_of(ch) == RGUARD__UNDO_FREE && change_at(w, i) == NULL)) {
            return (uintptr_t)w->log;
        }
        frees += kind_of(ch) == RGUARD__UNDO_FREE;
        uintptr_t obj = object_of(ch);
        uintptr_t bad = obj == seen ? 0 : object_damage(w, obj);
        if (__builtin_expect(bad != 0, 0)) {
            return change_at(w, i) == NULL ? (uintptr_t)w->log : bad;
        }
        seen = obj;
    }
    return frees == w->n_frees ? 0 : (uintptr_t)w->log;
}

uintptr_t rguard__undo_damage(const rguard_window *w)
{
    rguard__enter();
    uintptr_t bad = find_damage(w);
    rguard__leave();
    return bad;
}

void rguard__undo_commit(rguard_window *w)
{
    rguard__enter();
    for (uint32_t i = 0; i < w->n_changes && w->n_frees > 0; i++) {
        const struct change *ch = change_unverified(w, i);
        rguard_arena *a = rguard__window_arena(w, ch->address);
        struct rguard__slot s;
        if (kind_of(ch) == RGUARD__UNDO_FREE && rguard__slot_find(a, ch->address, &s) &&
            s.header_ok) {
            rguard__slot_release(a, &s, true);
            w->n_frees--;
        }
    }
    rguard__leave();
}

void rguard__undo_review_mitigated(const rguard_window *w)
{
    rguard__enter();
    for (uint32_t i = 0; i < w->n_changes; i++) {
        const struct change *ch = change_unverified(w, i);
        rguard_arena *a = rguard__window_arena(w, ch->address);
        struct rguard__slot s;
        if (a != NULL && a->mitigates && rguard__slot_find(a, ch->address, &s) && s.header_ok &&
            s.state == RGUARD__LIVE && s.flags != 0 && rguard__slot_intact(a, &s, false)) {
            rguard__padding_count(a, &s);
        }
    }
    for (uint32_t i = 0; i < w->n_arenas; i++) {
        rguard__held_review(w->arenas[i]);
    }
    rguard__leave();
}

/* ---- after a violation ----------------------------------------------------------------------- */

bool rguard__undo_surroundings(const rguard_window *w)
{
    for (uint32_t i = 0; i < w->n_changes; i++) {
        const struct change *ch = change_at(w, i);
        const rguard_arena *a = ch == NULL ? NULL : rguard__window_arena(w, ch->address);
        if (a == NULL || !rguard__slots_near(a, ch->address, len_of(ch), 0)) {
            return false;
        }
    }
    return true;
}

bool rguard__undo_reaches_end(const rguard_window *w, const struct rguard__slot *s)
{
    for (uint32_t i = 0; i < w->n_changes; i++) {
        const struct change *ch = change_at(w, i);
        if (ch != NULL &&
            (kind_of(ch) == RGUARD__UNDO_BYTES ? ch->address + len_of(ch) == (uintptr_t)s->end
                                               : ch->address == (uintptr_t)s->obj)) {
            return true;
        }
    }
    return false;
}
