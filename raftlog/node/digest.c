/* SPDX-License-Identifier: Apache-2.0 */
/* Remembers the engine's digests after recent entries, for peers that ask.
 *
 *     ring[0 .. n)          one digest for each of the last n entries
 *     ring[n .. n + n/8)    one digest for each of the last milestones
 *
 * A proposal batch may be longer than the ring, and a follower lags by one batch. So the
 * milestones, the indexes at which replicas compare regularly, are kept apart and for longer. */
#include "guard/support/testing.h"
#include "raftlog/node/node.h"

#include <string.h>

static struct rguard_digest_at *milestone(const struct rguard_digests *d, uint64_t index)
{
    return &d->ring[d->n + index / d->every % (RGUARD_DIGEST_SLOTS(d->n) - d->n)];
}

static void keep(struct rguard_digests *d, uint64_t index)
{
    const struct rguard_digest_at at = {.index = index, .digest = d->present};
    d->ring[index & (d->n - 1)] = at;
    if (d->every != 0 && index % d->every == 0) {
        *milestone(d, index) = at;
    }
    if (index == d->pin) {
        d->pinned = at;
    }
    if (index == d->diverged_at) {
        d->repeated = at;
    }
}

/* In the history of digests, the entries skipped since the last call were not commands and left the
 * state unchanged. They get the previous digest, because a peer may have stopped at any of them. */
void rguard__digests_add(struct rguard_digests *d, uint64_t index, uint64_t digest)
{
    RGUARD_ASSERT(d->n != 0 && (d->n & (d->n - 1)) == 0);
    bool follows = d->index != 0 && d->index < index && index - d->index < d->n;
    for (uint64_t i = d->index + 1; follows && i < index; i++) {
        keep(d, i);
    }
    d->present = digest;
    d->index = index;
    keep(d, index);
}

void rguard__digests_note_diverged(struct rguard_digests *d, uint64_t digest)
{
    d->repeated = (struct rguard_digest_at){d->diverged_at, digest};
}

void rguard__digests_forget(struct rguard_digests *d)
{
    memset(d->ring, 0, RGUARD_DIGEST_SLOTS(d->n) * sizeof *d->ring);
    d->index = d->pinned.index = d->repeated.index = 0;
}

void rguard__digests_truncate(struct rguard_digests *d, uint64_t index)
{
    RGUARD_ASSERT(index != 0);
    if (d->index < index) {
        return;
    }
    for (size_t i = 0; i < RGUARD_DIGEST_SLOTS(d->n); i++) {
        d->ring[i].index = d->ring[i].index < index ? d->ring[i].index : 0;
    }
    d->pinned.index = d->pinned.index < index ? d->pinned.index : 0;
    d->index = index - 1;
}

const struct rguard_digest_at *rguard__digest_at(const struct rguard_digests *d, uint64_t index)
{
    const struct rguard_digest_at *at = &d->ring[index & (d->n - 1)];
    if (at->index != index && d->every != 0) {
        at = milestone(d, index);
    }
    if (at->index != index) {
        at = &d->pinned;
    }
    return index != 0 && at->index == index ? at : NULL;
}

const struct rguard_digest_at *rguard__digest_newest(const struct rguard_digests *d, uint64_t upto)
{
    uint64_t oldest = upto > d->n ? upto - d->n : 0;
    while (upto > oldest && rguard__digest_at(d, upto) == NULL) {
        upto--;
    }
    return rguard__digest_at(d, upto);
}

uint64_t rguard__last_milestone(const struct rguard_digests *d, uint64_t upto)
{
    return d->every != 0 ? upto - upto % d->every : 0;
}
