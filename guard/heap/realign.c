/* SPDX-License-Identifier: Apache-2.0 */
/* This file has the realloc() with an alignment that jemalloc's rallocx() needs.
 *
 * Invariant: the block always moves. Whether its address happens to be aligned differs between
 * members, so that must decide nothing. */
#include "guard/heap/jemalloc/allocx.h"
#include "guard/heap/sample.h"

void *rguard_heap_realign(void *p, size_t len, size_t align)
{
    const uintptr_t caller = RGUARD__CALLER;
    const bool mitigates = RGUARD__LOAD(rguard__heap_mitigates);
    size_t old_len = 0;
    if (p != NULL && !(mitigates && rguard__mitigated_len(p, &old_len) != 0) &&
        (old_len = rguard__room_at(p)) == SIZE_MAX) {
        rguard__heap_bad_free(p, "realloc", caller);
    }
    void *moved = mitigates && rguard__may_mitigate(len, caller)
                      ? rguard__mitigated_alloc(len, align, false, RGUARD__CALLERS_FRAME, caller)
                      : rguard__block_alloc(len, align, false, RGUARD__CALLERS_FRAME, caller);
    if (p != NULL && moved != NULL) {
        rguard__copy_onto_zeros(moved, p, rguard__min(len, old_len));
        /* No room would keep the block in place, so it counts as having outgrown any. */
        if (!mitigates ||
            !rguard__mitigated_free(p, SIZE_MAX, "realloc", caller | RGUARD__BY_MOVE)) {
            rguard__block_free(p, "realloc", caller | RGUARD__BY_MOVE);
        }
    }
    return moved;
}
