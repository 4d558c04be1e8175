/* SPDX-License-Identifier: Apache-2.0 */
/* The last bad loads of checked code. Each may have hidden a store (checked.c), and the report of that
 * damage is to name the code that has done it.
 *
 * Invariant: the list is only a hint, which threads write without a lock. It never decides whether
 * there is damage. */
#include "guard/heap/sample.h"
#include "guard/violation/report.h"

static struct load
{
    /* The load has read the `len` bytes at `p`, of which this keeps the first. */
    const uint8_t *p;
    size_t len;
    uint8_t bytes[RGUARD__VECTOR_BYTES];
    /* The block had this tag then. */
    uint64_t tag;
    uint64_t frames[RGUARD_SLOT_FRAMES];
} loads[RGUARD__LOADS];
static unsigned n_loads;
/* This is the calling thread's last bad load, or NULL. */
static RGUARD__PER_THREAD const struct load *last;
/* True until the call that follows that load has been spared its report. */
static RGUARD__PER_THREAD bool may_precede_call;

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
    return rguard__min(rguard__min(len, RGUARD__VECTOR_BYTES),
                       rguard__page - (uintptr_t)p % rguard__page);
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

void rguard__loads_add(const uint8_t *p, size_t len, uintptr_t caller)
{
    struct load *l = &loads[__atomic_fetch_add(&n_loads, 1, __ATOMIC_RELAXED) % RGUARD__LOADS];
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

const uint8_t *rguard__loads_address(unsigned i)
{
    const uint8_t *const p = RGUARD__LOAD(loads[i].p);
    return place_of(p).start != NULL ? p : NULL;
}

/* The pages of a guarded block may have been protected since the load, so only a slab's are compared.
 * A live guarded block is always suspect, because the load has opened its guard page, and further
 * updates would run on through that into the next block. */
const uint8_t *rguard__loads_last_suspect(void)
{
    may_precede_call = false;
    const uint8_t *const p = last != NULL ? RGUARD__LOAD(last->p) : NULL;
    if (rguard__region_has(&rguard__slab_region, p)) {
        return first_change(last);
    }
    const uint64_t *const tag = place_of(p).tag;
    return tag != NULL && (RGUARD__LOAD(*tag) & RGUARD__TAG_LIVE) != 0 ? p : NULL;
}

bool rguard__loads_blame(struct rguard_violation *v)
{
    const uint8_t *const damage = (const uint8_t *)(uintptr_t)v->address;
    const uint8_t *const start =
        v->what[0] == '\0' && v->signo == 0 ? place_of(damage).start : NULL;
    for (unsigned i = 0, n = RGUARD__LOAD(n_loads); start != NULL && i < RGUARD__LOADS; i++) {
        const struct load *l = &loads[(n - 1 - i) % RGUARD__LOADS];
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
bool rguard__loads_has_reported(const void *p, size_t len)
{
    const bool has = may_precede_call && last->p == p && last->len == len;
    may_precede_call = false;
    return has;
}
