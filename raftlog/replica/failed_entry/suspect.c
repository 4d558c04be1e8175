/* SPDX-License-Identifier: Apache-2.0 */
/* This file tells who is suspect, and keeps the record of a replay (suspect_replay.c). suspect.h has the rules.
 *
 * Blocked members restart at each try, and a replay is a restart too. So markers hold the entry, the index of the saved
 * state, and the results there. Their number has the first result in its low half, and any second one above, which may
 * be the same.
 *
 * Tests: tests/integration/test_donor.py, tests/unit/test_suspect.c, tests/unit/test_snapshot_trust.c and
 * tests/sim/schedules/donor_*.sched. */
#include "guard/support/hash.h"
#include "guard/support/testing.h"
#include "raftlog/replica/replica.h"
#include "wal/disk/data_dir.h"

#include <inttypes.h>
#include <sys/param.h>

/* ---- who is suspect -------------------------------------------------------------------------- */

void rguard__suspect_hear(rguard_replica *rep, uint64_t peer,
                          const struct rguard_entry_report *report)
{
    struct rguard_peer_state *c = rguard__peer_state(&rep->peers, peer);
    if (c != NULL && report->state == RGUARD_ENTRY_FAILED) {
        c->blocked_at = report->index;
    }
}

/* Returns the last entry that this replica has applied although it has blocked two peers, or 0. */
static uint64_t entry_that_blocks_two(const rguard_replica *rep)
{
    uint64_t entry = 0;
    FOR_EACH_PEER (a, &rep->peers) {
        FOR_EACH_PEER (b, &rep->peers) {
            const bool is_pair = a != b && a->blocked_at == b->blocked_at;
            if (is_pair && a->blocked_at > entry && rguard__has_applied(rep, a->blocked_at)) {
                entry = a->blocked_at;
            }
        }
    }
    return entry;
}

/* Tells whether the suspicion for @entry is over for good. */
static bool is_cleared(const rguard_replica *rep, uint64_t entry)
{
    if (!rguard__compares_digests(&rep->peers)) {
        return rguard__last_recomputation(rep).index >= entry;
    }
    return rep->peers.agreement.shared_at >= entry || (rguard__snapshot_index(rep->raft) >= entry &&
                                                       rguard__first_withheld(&rep->storage) == 0);
}

/* Returns the entry whose suspicion must outlast this process, or 0. */
static uint64_t open_entry(const rguard_replica *rep)
{
    const uint64_t entry =
        MAX(rguard__marker(&rep->node, RGUARD_MARKER_SUSPECT), entry_that_blocks_two(rep));
    return entry != 0 && !is_cleared(rep, entry) ? entry : 0;
}

uint64_t rguard__suspect_entry(const rguard_replica *rep)
{
    const uint64_t entry = open_entry(rep);
    if (entry <= rep->suspect.checked || RGUARD_TEST_OFF("suspect")) {
        return 0;
    }
    return rguard__has_applied(rep, entry) ? entry : 0;
}

bool rguard__suspects_snapshots(const rguard_replica *rep, uint64_t blocked_at)
{
    return !rguard__compares_digests(&rep->peers) && blocked_at != 0 &&
           blocked_at == rguard__suspect_entry(rep);
}

void rguard__suspect_review(rguard_replica *rep)
{
    const uint64_t marked = rguard__marker(&rep->node, RGUARD_MARKER_SUSPECT);
    FOR_EACH_PEER (c, &rep->peers) {
        c->blocked_at = rguard__is_rejected(&rep->apply, c->blocked_at) ? 0 : c->blocked_at;
    }
    const uint64_t entry = open_entry(rep);
    if (entry > marked) {
        (void)rguard__marker_make(&rep->node, RGUARD_MARKER_SUSPECT, entry);
    } else if (entry == 0 && marked != 0) {
        rguard__marker_drop(&rep->node, RGUARD_MARKER_SUSPECT);
    }
}

void rguard__suspect_end(rguard_replica *rep)
{
    rguard__suspect_replay_drop(rep);
    FOR_EACH_PEER (c, &rep->peers) {
        c->blocked_at = 0;
    }
    if (rguard__marker(&rep->node, RGUARD_MARKER_SUSPECT) != 0) {
        rguard__marker_drop(&rep->node, RGUARD_MARKER_SUSPECT);
    }
}

/* ---- before the replay ----------------------------------------------------------------------- */

/* Without digests the first snapshot with the entry is the saved state. */
static bool is_saved_state(const rguard_replica *rep, uint64_t entry, uint64_t index)
{
    return rguard__compares_digests(&rep->peers) ? index == rep->suspect.saved
                                                 : rguard__snapshot_index(rep->raft) < entry;
}

void rguard__suspect_retain(const rguard_replica *rep, struct rguard_put *put)
{
    const uint64_t entry = rguard__suspect_entry(rep);
    if (entry == 0 || put->installs || !is_saved_state(rep, entry, put->snapshot->index)) {
        return;
    }
    rguard__put_retains_base(put, rguard__base_before(&rep->storage, entry));
}

uint32_t rguard__suspect_result(uint64_t index, uint64_t digest)
{
    return (uint32_t)rguard__mix64(rguard__mix64(index) ^ digest) | 1;
}

/* ---- the record of the replay ---------------------------------------------------------------- */

uint64_t rguard__suspect_saved_at(const rguard_replica *rep)
{
    return rguard__marker(&rep->node, RGUARD_MARKER_REPLAY);
}

bool rguard__suspect_replays(const rguard_replica *rep)
{
    return rguard__suspect_saved_at(rep) != 0;
}

void rguard__suspect_replay_drop(rguard_replica *rep)
{
    rep->suspect.compares_at = rep->suspect.saved = 0;
    rep->suspect.outcome = RGUARD_REPLAY_IS_OPEN;
    rep->suspect.wants_replay = (struct rguard_timeout){0};
    if (rguard__suspect_saved_at(rep) != 0 ||
        rguard__marker(&rep->node, RGUARD_MARKER_EXPECTED) != 0) {
        rguard__doubt_clear(&rep->storage);
        rguard__marker_drop(&rep->node, RGUARD_MARKER_REPLAY);
        rguard__marker_drop(&rep->node, RGUARD_MARKER_EXPECTED);
    }
}

void rguard__suspect_resume(rguard_replica *rep)
{
    const uint64_t doubted = rguard__marker(&rep->node, RGUARD_MARKER_DOUBTED);
    rep->suspect.since_ms = rguard__now(&rep->node);
    /* The last process has ended before it gave up its state. */
    if (doubted == 0) {
        rguard__suspect_replay_drop(rep);
    }
    const uint64_t results = rguard__marker(&rep->node, RGUARD_MARKER_EXPECTED);
    /* A database that has outlived the last process with that entry is no second computation of it. */
    if (rep->apply.durable.kept < doubted && rguard__snapshot_index(rep->raft) < doubted) {
        rep->suspect.compares_at = rguard__suspect_saved_at(rep);
    } else if (results != 0 && results >> 32 == (uint32_t)results) {
        /* The last process has computed it, and found the saved digest. */
        rep->suspect.checked = rguard__suspect_saved_at(rep);
    }
}

void rguard__suspect_accept_replay(rguard_replica *rep)
{
    rguard__drop_doubted_snapshots(&rep->storage, rguard__snapshot_index(rep->raft));
    rguard__suspect_replay_drop(rep);
}

bool rguard__suspect_is_contradicted(const rguard_replica *rep)
{
    const uint64_t results = rguard__marker(&rep->node, RGUARD_MARKER_EXPECTED);
    return results >> 32 != 0 && results >> 32 != (uint32_t)results;
}

void rguard__suspect_compare(rguard_replica *rep)
{
    struct rguard_suspect *s = &rep->suspect;
    const uint64_t index = s->compares_at;
    const uint64_t earlier = rguard__marker(&rep->node, RGUARD_MARKER_EXPECTED);
    const uint32_t result = rguard__suspect_result(index, rep->apply.digests.present);
    const bool has_differed = rguard__suspect_is_contradicted(rep);
    s->compares_at = 0;
    s->since_ms = rguard__now(&rep->node);
    /* The record stays until the next tick. A later entry may end the process, whose successor must not begin anew. */
    if (result == (uint32_t)earlier && !has_differed) {
        s->checked = index;
        (void)rguard__marker_make(&rep->node, RGUARD_MARKER_EXPECTED,
                                  (uint64_t)result << 32 | result);
        return;
    }
    if (result == (uint32_t)earlier || result == earlier >> 32 ||
        !rguard__compares_digests(&rep->peers) || RGUARD_TEST_OFF("replay_digest")) {
        s->checked = index;
        rguard__suspect_accept_replay(rep);
        return;
    }
    rguard__say(&rep->node, RGUARD_LOG_ERROR,
                "the state at entry %" PRIu64
                " has another digest than before it was computed anew: one of the two was wrong",
                index);
    s->outcome = has_differed ? RGUARD_REPLAYS_DIFFER : RGUARD_REPLAY_DIFFERS;
    /* If the disk refuses this, the next replay has to repeat the first result. */
    (void)rguard__marker_make(&rep->node, RGUARD_MARKER_EXPECTED,
                              (uint64_t)result << 32 | (uint32_t)earlier);
}

void rguard__suspect_before_command(rguard_replica *rep, uint64_t index)
{
    if (rep->suspect.compares_at != 0 && index > rep->suspect.compares_at) {
        rguard__suspect_compare(rep);
    }
}
