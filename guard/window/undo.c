/* SPDX-License-Identifier: Apache-2.0 */
/* The undo log of a window: what it declared, allocated and freed, to take it back or to keep it.
 *
 *     [record][record] ...>                                      <... [offset 1][offset 0]
 *     record = check | address | len | kind, into | data, padded to 8
 *
 * It has a control mapping of its own: an overrun of it meets a guard, not an arena.
 *
 * Invariant: a record is applied only after its check word, its bounds and the arena its address
 * lies in were verified; walking back over all of them restores every declared byte, every slot
 * that was freed and the free lists in their old order. Freed slots keep their contents until
 * commit, and are handed back only after every slot that the log names was found whole. */
#include "guard/memory/packed.h"

#include <errno.h>

struct record
{
    uint64_t check;
    uint64_t address;
    uint64_t what; /* see below */
};

/* len, at most 2^24 | kind << 32 | how far address is from the start of its object << 40 */
static inline size_t len_of(const struct record *r)
{
    return (uint32_t)r->what;
}
static inline enum rguard__log_kind kind_of(const struct record *r)
{
    return (uint8_t)(r->what >> 32);
}
static inline uintptr_t object_of(const struct record *r)
{
    return r->address - (r->what >> 40);
}

static size_t padded(size_t len)
{
    return (len + 7) & ~(size_t)7;
}

/* Rotate and add: a change of any one word changes the sum. */
static inline uint64_t mix(uint64_t sum, uint64_t word)
{
    return (sum << 13 | sum >> 51) + word;
}

/* Over @r and its data, in four sums, because none has to wait for another. Whole words are read at @data,
 * in the log or where they were copied from; one that is not whole only in the log, filled up with zeros. */
static inline uint64_t record_check(const struct record *r, const uint8_t *data)
{
    uint64_t a = rguard__secret() ^ (uintptr_t)r, b = r->address, c = r->what, d = 0;
    size_t words = len_of(r) / 8;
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
    if (len_of(r) % 8 != 0) {
        d = mix(d, ((const uint64_t *)(const void *)(r + 1))[words]);
    }
    return mix(mix(a, b) * RGUARD__MIX, mix(c * RGUARD__MIX, d));
}

static inline uint32_t *record_offset(const rguard_window *w, uint32_t nth)
{
    return (uint32_t *)(void *)(w->log + w->log_cap) - 1 - nth;
}

/* ---- while the body runs --------------------------------------------------------------------- */

/* False when the log is full. */
static inline bool append(rguard_window *w, uint32_t kind, const void *p, size_t len, size_t into)
{
    size_t data = padded(len);
    size_t need = sizeof(struct record) + data + (size_t)(w->n_records + 1) * sizeof(uint32_t);
    if (need > w->log_cap - w->log_used) {
        return false;
    }
    struct record *r = (struct record *)(void *)(w->log + w->log_used);
    r->address = (uintptr_t)p;
    r->what = len | (uint64_t)kind << 32 | (uint64_t)into << 40;
    if (len > 0) {
        uint64_t *copy = (uint64_t *)(void *)(r + 1);
        copy[data / 8 - 1] = 0;
        rguard__raw_copy(copy, p, len);
    }
    r->check = record_check(r, p);
    *record_offset(w, w->n_records++) = (uint32_t)w->log_used;
    w->log_used += sizeof *r + data;
    return true;
}

bool rguard__log(rguard_window *w, uint32_t kind, const void *obj)
{
    bool logged = append(w, kind, obj, 0, 0);
    w->n_frees += logged && kind == RGUARD__LOG_FREE;
    w->broken |= !logged;
    return logged;
}

static uint32_t tracked; /* in all arenas */

void rguard__tracking(rguard_arena *a, int change)
{
    a->tracked += (uint32_t)change;
    __atomic_add_fetch(&tracked, (uint32_t)change, __ATOMIC_RELAXED);
}

/* No window: nothing to undo, but scrub and images want to know. */
static void stamp_outside(const void *p, size_t len)
{
    if (__atomic_load_n(&tracked, __ATOMIC_RELAXED) == 0) {
        return;
    }
    uintptr_t from = (uintptr_t)p;
    rguard_arena *a = rguard__arena_at(from, RGUARD__PUBLIC);
    if (a != NULL && from >= (uintptr_t)a->body && from < (uintptr_t)a->body_end &&
        len <= (uintptr_t)a->body_end - from) {
        rguard__stamp(a, p, (const uint8_t *)p + len);
    }
}

/* Does [p, p + len) lie in one live object? Then @into is its distance from the start of that. */
static inline bool find_object(const rguard_arena *a, const uint8_t *p, size_t len, size_t *into)
{
    struct rguard__slot s;
    const uint8_t *slot = (const uint8_t *)((uintptr_t)p - RGUARD__HEADER);
    if (rguard__packed_at(a, slot) && len <= rguard__packed_live(a, slot)) {
        *into = 0;
        return true;
    }
    if (!rguard__slot_find(a, (uintptr_t)p, &s) || !s.sane || s.state != RGUARD__LIVE ||
        p < s.obj || p >= s.obj + s.len || len > (size_t)(s.obj + s.len - p)) {
        return false;
    }
    *into = (size_t)(p - s.obj);
    return true;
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
    rguard__enter();
    size_t into;
    rguard_arena *a = rguard__window_arena(w, (uintptr_t)p);
    bool good = a != NULL && !w->reading && find_object(a, p, len, &into);
    if (good) {
        rguard__stamp(a, p, (uint8_t *)p + len);
    }
    bool logged = good && append(w, RGUARD__LOG_BYTES, p, len, into);
    if (!logged && !w->broken) {
        w->broken = true;
        w->broken_at = (uintptr_t)p;
        w->broken_pc = (uintptr_t)__builtin_return_address(0);
    }
    rguard__leave();
    return good ? 0 : -EFAULT;
}

/* ---- reading it ------------------------------------------------------------------------------ */

/* Where record @nth is, or NULL when its offset is damaged. What it says is not verified. */
static inline const struct record *record_place(const rguard_window *w, uint32_t nth)
{
    size_t offset = *record_offset(w, nth);
    return offset % 8 != 0 || offset + sizeof(struct record) > w->log_used
               ? NULL
               : (const struct record *)(void *)(w->log + offset);
}

/* Record @nth, or NULL when it is not what was written. */
static const struct record *record_at(const rguard_window *w, uint32_t nth)
{
    const struct record *r = record_place(w, nth);
    if (r == NULL ||
        padded(len_of(r)) > (size_t)(w->log + w->log_used - (const uint8_t *)(r + 1)) ||
        r->check != record_check(r, (const uint8_t *)(r + 1))) {
        return NULL;
    }
    return r;
}

/* Takes one record back. False: it, or the slot it speaks of, is damaged. */
static bool undo_record(const rguard_window *w, const struct record *r)
{
    rguard_arena *a = rguard__window_arena(w, r->address);
    struct rguard__slot s;
    if (a == NULL || !rguard__slot_find(a, r->address, &s) || !s.sane) {
        return false;
    }
    if (kind_of(r) == RGUARD__LOG_BYTES) {
        uintptr_t end = r->address + len_of(r);
        if (r->address < (uintptr_t)s.obj || end > (uintptr_t)s.obj + s.len) {
            return false;
        }
        memcpy((uint8_t *)(uintptr_t)r->address + a->alias, r + 1, len_of(r));
        rguard__stamp(a, (uint8_t *)(uintptr_t)r->address, (uint8_t *)end);
        return true;
    }
    bool intact = rguard__slot_intact(a, &s, true);
    if (kind_of(r) == RGUARD__LOG_FREE) {
        rguard__count(a, s.len, true, &a->frees, true);
        intact = rguard__slot_mark(a, &s, RGUARD__LIVE) && intact;
    } else {
        rguard__count(a, s.len, false, &a->allocs, true);
        rguard__slot_release(a, &s, false);
    }
    return intact;
}

void rguard__log_undo(rguard_window *w)
{
    if (RGUARD__IS_OFF(w->off, RGUARD__OFF_UNDO)) {
        return;
    }
    rguard__enter();
    for (uint32_t i = w->n_records; i-- > 0;) {
        const struct record *r = record_at(w, i);
        w->broken |= r == NULL || !undo_record(w, r);
        if (r == NULL) {
            break;
        }
    }
    rguard__leave();
}

/* ---- when the window closes ------------------------------------------------------------------ */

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
    bool whole = rguard__packed_at(a, slot) && rguard__packed_pair(a, slot);
    return whole ? 0 : rguard__slot_damage(a, (const uint8_t *)obj);
}

/* Of a record only the place is verified, unless something is to be freed by it. */
static uintptr_t find_damage(const rguard_window *w)
{
    uintptr_t seen = 0;
    uint32_t frees = 0;
    for (uint32_t i = 0; i < w->n_records; i++) {
        const struct record *r = record_place(w, i);
        if (r == NULL || (kind_of(r) == RGUARD__LOG_FREE && record_at(w, i) == NULL)) {
            return (uintptr_t)w->log;
        }
        frees += kind_of(r) == RGUARD__LOG_FREE;
        uintptr_t obj = object_of(r);
        uintptr_t bad = obj == seen ? 0 : object_damage(w, obj);
        if (__builtin_expect(bad != 0, 0)) {
            return record_at(w, i) == NULL ? (uintptr_t)w->log : bad;
        }
        seen = obj;
    }
    return frees == w->n_frees ? 0 : (uintptr_t)w->log;
}

uintptr_t rguard__log_damage(const rguard_window *w)
{
    rguard__enter();
    uintptr_t bad = find_damage(w);
    rguard__leave();
    return bad;
}

void rguard__log_keep(rguard_window *w)
{
    rguard__enter();
    for (uint32_t i = 0; i < w->n_records && w->n_frees > 0; i++) {
        const struct record *r = record_place(w, i);
        rguard_arena *a = rguard__window_arena(w, r->address);
        struct rguard__slot s;
        if (kind_of(r) == RGUARD__LOG_FREE && rguard__slot_find(a, r->address, &s) && s.sane) {
            rguard__slot_release(a, &s, true);
            w->n_frees--;
        }
    }
    rguard__leave();
}

/* ---- after a violation ----------------------------------------------------------------------- */

bool rguard__log_surroundings(const rguard_window *w)
{
    for (uint32_t i = 0; i < w->n_records; i++) {
        const struct record *r = record_at(w, i);
        const rguard_arena *a = r == NULL ? NULL : rguard__window_arena(w, r->address);
        if (a == NULL || !rguard__slots_near(a, r->address, len_of(r), 0)) {
            return false;
        }
    }
    return true;
}

bool rguard__log_reaches_end(const rguard_window *w, const struct rguard__slot *s)
{
    for (uint32_t i = 0; i < w->n_records; i++) {
        const struct record *r = record_at(w, i);
        if (r != NULL &&
            (kind_of(r) == RGUARD__LOG_BYTES ? r->address + len_of(r) == (uintptr_t)s->end
                                             : r->address == (uintptr_t)s->obj)) {
            return true;
        }
    }
    return false;
}
