/* SPDX-License-Identifier: Apache-2.0 */
/* A snapshot in slices, from a state that the engine keeps frozen while entries go on being applied.
 *
 *     loop     freeze, slice | entries ... | slice | entries ... | slice, thaw |
 *     worker                 | write       |       | write       |             | write, sync, rename
 *
 * Then the arenas are checked, in parts as well. Not before: what hit a slot after its check would be in the file.
 *
 * Invariant: a file gets its name only when every byte was read and every slot checked with no violation in
 * between. Any violation thaws the state before it is healed, and the snapshot comes to nothing. */
#include "raftlog/raftlog_internal.h"

#include <errno.h>
#include <stdlib.h>

#include <raftguard/testing.h>

#define SLICE_BYTES (1u << 20) /* at most */
#define PER_ENTRY   1024u
#define CHECK_BYTES (2u << 20)

static size_t slice_bytes(const rguard_replica *rep)
{
    return rep->seams.slice_bytes != 0 ? rep->seams.slice_bytes : SLICE_BYTES;
}

int rguard__frozen_begin(rguard_replica *rep, size_t *len)
{
    void *room = malloc(slice_bytes(rep));
    int rv = room != NULL ? rep->engine.freeze(rep->engine.user, len) : -ENOMEM;
    if (rv != 0) {
        free(room);
        return rv;
    }
    rep->frozen = (struct rguard_frozen){
        .slice.base = room, .left = *len, .read_at = rep->raft->last_applied, .held = true};
    return 0;
}

/* An arena is checked as far as it was in use when its turn came: it may grow faster than this goes. */
static bool check_part(rguard_replica *rep, struct rguard_violation *v)
{
    struct rguard_frozen *f = &rep->frozen;
    for (size_t budget = CHECK_BYTES; budget > 0 && f->arena < rep->engine.n_arenas;) {
        const rguard_arena *a = rep->engine.arenas[f->arena];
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

/* Short while the loop is at ease, so that no write waits long. Longer the more was applied since the last one: the log
 * grows in memory until the snapshot is done. */
static size_t next_bytes(const rguard_replica *rep)
{
    const struct rguard_frozen *f = &rep->frozen;
    uint64_t bytes = slice_bytes(rep) / 8 + (rep->raft->last_applied - f->read_at) * PER_ENTRY;
    bytes = bytes < slice_bytes(rep) ? bytes : slice_bytes(rep);
    return bytes < f->left ? bytes : f->left;
}

int rguard__frozen_next(rguard_replica *rep, bool *last)
{
    struct rguard_frozen *f = &rep->frozen;
    struct rguard_violation v;
    if (!f->held || rep->muted || rep->ended) {
        return RGUARD_ECANCELED;
    }
    f->slice.len = next_bytes(rep);
    f->read_at = rep->raft->last_applied;
    f->left -= f->slice.len;
    int rv = f->slice.len > 0
                 ? rep->engine.read_frozen(rep->engine.user, f->slice.base, f->slice.len)
                 : 0;
    if (rv != 0) {
        rguard__no_snapshot(rep, rv);
        return RGUARD_ECANCELED;
    }
    if (f->left == 0 && !check_part(rep, &v)) {
        rguard__suspect(rep, &v);
        return RGUARD_ECANCELED;
    }
    *last = f->left == 0 && f->arena == rep->engine.n_arenas;
    if (*last) {
        rguard__frozen_thaw(rep);
    }
    return 0;
}

void rguard__frozen_thaw(rguard_replica *rep)
{
    if (rep->frozen.held) {
        rep->frozen.held = false;
        rep->engine.thaw(rep->engine.user);
    }
}

void rguard__frozen_end(rguard_replica *rep)
{
    rguard__frozen_thaw(rep);
    free(rep->frozen.slice.base);
    rep->frozen.slice.base = NULL;
}
