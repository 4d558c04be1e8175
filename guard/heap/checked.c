/* SPDX-License-Identifier: Apache-2.0 */
/* Answers a compiled-in check that has failed. A store is refused like a bad memcpy(), and a load is a
 * bad read.
 *
 * But a load may hide a store. For `x->n--` the compiler checks only the load, because it expects a
 * check that fails not to return. That store changes the pattern or a freed block, which the heap's
 * other checks find. So a block that a bad load has touched is verified soon: at the end of the
 * apply, at the thread's next bad load, and at exit. */
#include "guard/heap/heap.h"

#include <errno.h>

static void on_access(const void *address, size_t len, bool stores, uintptr_t caller);

/* The locks keep both regions from growing meanwhile. */
static bool begin(void)
{
    const struct rguard__region *slabs = &rguard__slab_region, *spans = &rguard__guarded_region;
    rguard__guarded_lock_all(true);
    rguard__slabs_lock_all(true);
    const bool opened = rguard__shadow_make_writable(slabs->base, slabs->mapped) &&
                        rguard__shadow_make_writable(spans->base, spans->mapped);
    RGUARD__STORE(rguard__has_shadow, opened);
    rguard__slabs_lock_all(false);
    rguard__guarded_lock_all(false);
    return opened;
}

const struct rguard__heap_checks *rguard_heap_checks(void)
{
    static const struct rguard__heap_checks checks = {begin, on_access};
    return &checks;
}

/* Vectorised code reads whole aligned words, which cannot cross into another page, and ignores the
 * bytes that it does not need. Returns true for such a load if it has any byte of a live block. If the
 * end of a wide load fails, clang names its last byte. */
static bool is_wide_load(const uint8_t *p, size_t len)
{
    const size_t offset = (uintptr_t)p & (len - 1);
    if (len < 8 || len > RGUARD__VECTOR_BYTES || (len & (len - 1)) != 0 ||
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

static void verify(const uint8_t *p)
{
    if (rguard__region_has(&rguard__slab_region, p)) {
        rguard__slab_verify_by_chance(p, p + 1, 0);
    } else if (p != NULL) {
        (void)rguard__guarded_verify(p, p + 1);
    }
}

/* The shadow is read without a lock, so the heap's own books have the last word. */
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
    verify(rguard__loads_last_suspect());
    (void)rguard__heap_bad_read(p, len, "load", caller);
    if (!RGUARD__HEAP_OFF(updates)) {
        rguard__loads_add(p, len, caller);
    }
    errno = saved_errno;
}

void rguard__checked_verify(void)
{
    for (unsigned i = 0; i < RGUARD__LOADS; i++) {
        verify(rguard__loads_address(i));
    }
}
