/* SPDX-License-Identifier: Apache-2.0 */
/* A snapshot in slices, from a state that the engine keeps frozen while entries go on being
 * applied.
 *
 *     loop     freeze, slice | entries ... | slice | entries ... | slice, thaw |
 *     worker                 | write       |       | write       |             | write, sync, rename
 *
 * Then the arenas are checked, in parts as well. Not before: what hit a slot after its check would
 * be in the file. A view (view.c) has no slices, but the same check.
 *
 * Invariant: a file gets its name only when every byte was read and every slot checked with no
 * violation in between. Any violation thaws the state before it is healed, and the snapshot comes
 * to nothing. */
#include "raftlog/apply/apply.h"

#include <raftguard/testing.h>

#include <errno.h>
#include <stdlib.h>

#define SLICE_BYTES (1u << 20) /* at most */
#define PACE        8u         /* times the bytes that are applied */
#define CHECK_BYTES (2u << 20)

static size_t slice_bytes(const struct rguard_apply *ap)
{
    return ap->node->seams.slice_bytes != 0 ? ap->node->seams.slice_bytes : SLICE_BYTES;
}

static int freeze(struct rguard_apply *ap, size_t *len)
{
    if (ap->engine.view_open != NULL) {
        int refused = rguard__view_open(ap);
        ap->frozen = (struct rguard_frozen){.held = refused == 0};
        return refused;
    }
    void *room = malloc(slice_bytes(ap));
    int rv = room != NULL ? ap->engine.freeze(ap->engine.user, len) : -ENOMEM;
    if (rv != 0) {
        free(room);
        return rv;
    }
    ap->frozen = (struct rguard_frozen){
        .slice.base = room, .left = *len, .bytes_then = ap->applied_bytes, .held = true};
    return 0;
}

bool rguard__in_one_piece(const struct rguard_apply *ap)
{
    return ap->engine.freeze == NULL && ap->engine.view_open == NULL;
}

int rguard__serialise(struct rguard_apply *ap, struct raft_buffer *out)
{
    struct raft_buffer state = {.base = NULL};
    int rv = rguard__in_one_piece(ap)
                 ? ap->engine.snapshot(ap->engine.user, &state.base, &state.len)
                 : freeze(ap, &state.len);
    if (rv == 0) {
        *out = state;
    }
    return rv;
}

/* An arena is checked as far as it was in use when its turn came: it may grow faster than this
 * goes. */
static bool check_part(struct rguard_apply *ap, struct rguard_violation *v)
{
    struct rguard_frozen *f = &ap->frozen;
    for (size_t budget = CHECK_BYTES; budget > 0 && f->arena < ap->engine.n_arenas;) {
        const rguard_arena *a = ap->engine.arenas[f->arena];
        if (f->unchecked == 0) {
            struct rguard_arena_stats stats = {.size = sizeof stats};
            (void)rguard_arena_stats(a, &stats);
            f->unchecked = stats.used_bytes > 0 ? stats.used_bytes : 1; /* it has magic words */
        }
        size_t len = f->unchecked < budget ? f->unchecked : budget;
        f->unchecked -= len;
        f->arena += f->unchecked == 0;
        budget -= len;
        if (!RGUARD_TEST_OFF("frozen_check") && rguard_check_range(a, f->unchecked, len, v) != 0) {
            return false;
        }
    }
    return true;
}

/* Short while the loop is at ease, so that no write waits long. Longer the more was applied since
 * the last one: the log grows in memory until the snapshot is done. */
static size_t next_bytes(const struct rguard_apply *ap)
{
    const struct rguard_frozen *f = &ap->frozen;
    uint64_t bytes = slice_bytes(ap) / 8 + (ap->applied_bytes - f->bytes_then) * PACE;
    bytes = bytes < slice_bytes(ap) ? bytes : slice_bytes(ap);
    return bytes < f->left ? bytes : f->left;
}

int rguard__frozen_next(struct rguard_apply *ap, bool *last, struct rguard_violation *v)
{
    struct rguard_frozen *f = &ap->frozen;
    if (!f->held || ap->node->muted || ap->node->ended) {
        return RGUARD_ECANCELED;
    }
    f->slice.len = next_bytes(ap);
    f->bytes_then = ap->applied_bytes;
    f->left -= f->slice.len;
    int rv =
        f->slice.len > 0 ? ap->engine.read_frozen(ap->engine.user, f->slice.base, f->slice.len) : 0;
    if (rv != 0) {
        return rguard__no_snapshot(ap, rv, v) ? RGUARD_EVIOLATION : RGUARD_ECANCELED;
    }
    if (f->left == 0 && !check_part(ap, v)) {
        return RGUARD_EVIOLATION;
    }
    *last = f->left == 0 && f->arena == ap->engine.n_arenas;
    if (*last) {
        rguard__frozen_thaw(ap);
    }
    return 0;
}

void rguard__frozen_thaw(struct rguard_apply *ap)
{
    if (!ap->frozen.held) {
        return;
    }
    ap->frozen.held = false;
    if (ap->engine.view_open == NULL) {
        ap->engine.thaw(ap->engine.user);
    } else if (ap->engine.n_arenas > 0) {
        rguard__view_close(ap); /* an image may be about to overwrite what it reads */
    } else {
        atomic_store(&ap->view.canceled, true);
    }
}

void rguard__frozen_end(struct rguard_apply *ap)
{
    rguard__frozen_thaw(ap);
    rguard__view_close(ap);
    free(ap->frozen.slice.base);
    ap->frozen.slice.base = NULL;
}
