/* SPDX-License-Identifier: Apache-2.0 */
/* Answers a compiled-in check that has failed. A store is refused like a bad memcpy(), and a load is a
 * bad read.
 *
 * But a load may hide a store. For `x->n--` the compiler checks only the load, because it expects a
 * check that fails not to return. That store changes the pattern or a freed block, which the heap's
 * other checks find. So a block that a bad load has touched is verified soon: at the end of the
 * apply, at the thread's next bad load, and at exit. The last bad loads are remembered, so that the
 * report of such damage names the code that has done it.
 *
 * Invariant: the list of those loads is only a hint, which threads write without a lock. It never
 * decides whether there is damage. */
#include "guard/heap/sample.h"
#include "guard/violation/report.h"

#include <errno.h>

#define LOADS 16u
/* A vector register has at most this many bytes. */
#define VECTOR_BYTES 64u

static struct load
{
    /* The load has read the `len` bytes at `p`, of which this keeps the first. */
    const uint8_t *p;
    size_t len;
    uint8_t bytes[VECTOR_BYTES];
    /* The block had this tag then. */
    uint64_t tag;
    uint64_t frames[RGUARD_SLOT_FRAMES];
} loads[LOADS];
static unsigned n_loads;
/* This is the calling thread's last bad load, or NULL. */
static RGUARD__PER_THREAD const struct load *last;
/* True until the call that follows that load has been spared its report. */
static RGUARD__PER_THREAD bool may_precede_call;

static void on_access(const void *address, size_t len, bool stores, uintptr_t caller);

const struct rguard__heap_checks *rguard_heap_checks(void)
{
    static const struct rguard__heap_checks checks = {rguard__shadow_begin, on_access};
    return &checks;
}

/* Vectorised code reads whole aligned words, which cannot cross into another page, and ignores the
 * bytes that it does not need. Returns true for such a load if it has any byte of a live block. If the
 * end of a wide load fails, clang names its last byte. */
static bool is_wide_load(const uint8_t *p, size_t len)
{
    const size_t offset = (uintptr_t)p & (len - 1);
    if (len < 8 || len > VECTOR_BYTES || (len & (len - 1)) != 0 ||
        (offset != 0 && (offset != len - 1 || len <= RGUARD__ALIGN))) {
        return false;
    }
    for (size_t i = 0; i < len; i += RGUARD__ALIGN) {
        if (rguard__room_at(p - offset + i) > 0) {
            return true;
        }
    }
    return false;
}

/* Returns the start and the tag of the slot or the guarded block at @p. Both are NULL if there is none. */
static struct rguard__heap_slot place_of(const uint8_t *p)
{
    struct rguard__heap_slot slot;
    if (rguard__region_has(&rguard__slab_region, p) && rguard__slot_at(p, &slot) != 0) {
        return slot;
    }
    struct rguard__span *s =
        rguard__region_has(&rguard__guarded_region, p) ? rguard__span_at(p) : NULL;
    return s != NULL ? (struct rguard__heap_slot){s->start, &s->tag}
                     : (struct rguard__heap_slot){NULL, NULL};
}

/* Returns how many of the @len bytes at @p a load keeps. The next page may be a guard. */
static size_t kept_bytes(const uint8_t *p, size_t len)
{
    return rguard__min(rguard__min(len, VECTOR_BYTES), rguard__page - (uintptr_t)p % rguard__page);
}

/* Returns the first forbidden byte that has changed since the load @l, or NULL. A block that has been
 * freed or reused meanwhile has none. */
static const uint8_t *first_change(const struct load *l)
{
    const uint8_t *const p = RGUARD__LOAD(l->p);
    const uint64_t *const tag = place_of(p).tag;
    const size_t n = tag != NULL && RGUARD__LOAD(*tag) == l->tag ? kept_bytes(p, l->len) : 0;
    for (size_t i = rguard__room_at(p); i < n; i++) {
        if (p[i] != l->bytes[i]) {
            return p + i;
        }
    }
    return NULL;
}

static void verify(const uint8_t *p)
{
    if (rguard__region_has(&rguard__slab_region, p)) {
        rguard__slab_verify_by_chance(p, p + 1, 0);
    } else if (place_of(p).start != NULL) {
        (void)rguard__guarded_verify(p, p + 1);
    }
}

static void remember(const uint8_t *p, size_t len, uintptr_t caller)
{
    struct load *l = &loads[__atomic_fetch_add(&n_loads, 1, __ATOMIC_RELAXED) % LOADS];
    const struct rguard__heap_slot place = place_of(p);
    RGUARD__STORE(l->p, p);
    l->tag = place.tag != NULL ? RGUARD__LOAD(*place.tag) : 0;
    l->len = len;
    rguard__libc_move(l->bytes, p, kept_bytes(p, len), SIZE_MAX);
    (void)rguard__heap_unwind(l->frames, RGUARD_SLOT_FRAMES, caller, true);
    last = l;
    may_precede_call = true;
    if (place.start != NULL && !rguard__apply_has_handled(place.start)) {
        rguard__cache_note(rguard__cache, (struct rguard__heap_slot){.start = place.start});
    }
}

/* The shadow is read without a lock, so the heap's own books have the last word. The pages of a guarded
 * block may have been protected since the last load, so only a slab's are compared. */
static void on_access(const void *address, size_t len, bool stores, uintptr_t caller)
{
    const uint8_t *const p = address;
    if (len <= rguard__room_at(p) || RGUARD__HEAP_OFF(checks) ||
        (!stores && is_wide_load(p, len))) {
        return;
    }
    if (stores) {
        rguard__heap_bad_write(p, len, RGUARD_V_BOUNDS, "store", caller);
        return;
    }
    const int saved_errno = errno;
    if (last != NULL && rguard__region_has(&rguard__slab_region, last->p) &&
        first_change(last) != NULL) {
        verify(last->p);
    }
    may_precede_call = false;
    (void)rguard__heap_bad_read(p, len, "load", caller);
    if (!RGUARD__HEAP_OFF(updates)) {
        remember(p, len, caller);
    }
    errno = saved_errno;
}

void rguard__checked_verify(void)
{
    for (const struct load *l = loads; l < loads + LOADS; l++) {
        verify(l->p);
    }
}

bool rguard__checked_blame(struct rguard_violation *v)
{
    const uint8_t *const damage = (const uint8_t *)(uintptr_t)v->address;
    const uint8_t *const start =
        v->what[0] == '\0' && v->signo == 0 ? place_of(damage).start : NULL;
    for (unsigned i = 0, n = RGUARD__LOAD(n_loads); start != NULL && i < LOADS; i++) {
        const struct load *l = &loads[(n - 1 - i) % LOADS];
        const uint8_t *const changed = place_of(l->p).start == start ? first_change(l) : NULL;
        if (changed == NULL) {
            continue;
        }
        if (v->kind == RGUARD_V_USE_AFTER_FREE) { /* A checksum has named no byte. */
            v->address = (uintptr_t)changed;
            v->offset += changed - damage;
            v->slot_offset += changed - damage;
        }
        rguard__libc_move(v->what, RGUARD__UPDATE, sizeof RGUARD__UPDATE, SIZE_MAX);
        v->pc = l->frames[0];
        for (v->n_frames = 0; v->n_frames < RGUARD_SLOT_FRAMES && l->frames[v->n_frames] != 0;
             v->n_frames++) {
            v->frames[v->n_frames] = l->frames[v->n_frames];
        }
        return true;
    }
    return false;
}

/* gcc checks the arguments of memcpy() and the like, and then calls it. */
bool rguard__checked_has_reported(const void *p, size_t len)
{
    const bool has = may_precede_call && last->p == p && last->len == len;
    may_precede_call = false;
    return has;
}
