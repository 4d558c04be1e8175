/* SPDX-License-Identifier: Apache-2.0 */
/* This file has a suspect check its own state. suspect.h has the rules.
 *
 * Blocked members restart at each try, and a replay is a restart too. So markers hold the entry, the index of the saved
 * state, and the results there. Their number has the first result in its low half, and any second one above.
 *
 * Tests: tests/integration/test_donor.py, tests/unit/test_snapshot_trust.c and tests/sim/schedules/donor_*.sched. */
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

/* Tells whether this directory has a snapshot from before @entry that its log continues, or the whole log. */
static bool has_base(const rguard_replica *rep, uint64_t entry)
{
    struct raft_snapshot *s = rguard__snapshot_below(&rep->storage, entry);
    const bool has = s != NULL || rguard__log_begins(&rep->node) <= 1;
    rguard__snapshot_free(s);
    return has;
}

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
    struct raft_snapshot *s = rguard__snapshot_below(&rep->storage, entry);
    const uint64_t base = s != NULL ? s->index : 0;
    rguard__snapshot_free(s);
    put->retained = put->retained != 0 && put->retained <= base ? put->retained : base + 1;
    put->retains_if_tight = true;
}

static bool has_saved(const rguard_replica *rep, uint64_t entry)
{
    const uint64_t newest = rguard__snapshot_index(rep->raft);
    /* Without digests any snapshot with the entry will do, and another would push out the one before that. */
    if (!rguard__compares_digests(&rep->peers)) {
        return newest >= entry;
    }
    return rep->suspect.saved >= entry && newest >= rep->suspect.saved;
}

bool rguard__suspect_is_ready(const rguard_replica *rep, uint64_t blocked_at)
{
    const uint64_t entry = rguard__suspect_entry(rep);
    if (entry == 0) {
        return false;
    }
    /* Without digests nothing ends a suspicion but the replay, so it may be long out of date. */
    if (!rguard__compares_digests(&rep->peers) && blocked_at != entry) {
        return false;
    }
    return has_saved(rep, entry) || rguard__snapshot_waits(rep->storage.backoff.crashes);
}

/* Returns the number that stands for the @digest at @index. It is never 0. */
static uint32_t result_of(uint64_t index, uint64_t digest)
{
    return (uint32_t)rguard__mix64(rguard__mix64(index) ^ digest) | 1;
}

/* Returns the index and digest of the saved state, or of the present one if there is none. */
static struct rguard_digest_at first_result(rguard_replica *rep, uint64_t entry)
{
    struct raft_snapshot *s =
        has_saved(rep, entry) ? rguard__snapshot_below(&rep->storage, UINT64_MAX) : NULL;
    struct rguard_snapshot_reader r = {.file = NULL};
    struct rguard_digest_at first = {rguard__engine_index(&rep->node, rep->raft),
                                     rep->apply.digests.present};
    if (s != NULL && s->index >= entry &&
        rguard__reader_open(&r, rep->node.disk, s->index, s->term) == 0) {
        first = (struct rguard_digest_at){s->index, r.head.recorded.digest};
    }
    rguard__reader_close(&r);
    rguard__snapshot_free(s);
    return first;
}

static bool may_rebuild(const rguard_replica *rep)
{
    /* Any other block than a failed entry's has its own way to end (blocked.h). */
    if (rep->blocked.why != RGUARD_BLOCK_NONE && rep->blocked.why != RGUARD_BLOCK_FAILED) {
        return false;
    }
    return rguard__may(&rep->node, RGUARD_MAY_BEGIN | RGUARD_MAY_TALK | RGUARD_MAY_CHANGE) &&
           !rguard__stores_snapshot(rep->raft);
}

/* Records a replay for @entry, unless the pause after the last one still runs. The first is due at once. */
static bool count_replay(rguard_replica *rep, uint64_t entry)
{
    const enum rguard_delay delay = RGUARD_DELAY_REBUILD_TO_CONFIRM;
    const uint64_t waited_ms = rguard__now(&rep->node) - rep->suspect.since_ms;
    return rguard__recomputation_record(
        rep, rguard__recomputation_due(rep, entry, delay,
                                       rguard__delay_ms(&rep->node, delay, 0) + waited_ms));
}

/* Gives up the state, to compute it anew from before @entry. Its digest is then compared at @index. */
static void replay(rguard_replica *rep, uint64_t entry, uint64_t index)
{
    if (!rguard__mark_doubted(&rep->storage, entry)) {
        rguard__suspect_replay_drop(rep);
        return;
    }
    rguard__say(&rep->node, RGUARD_LOG_WARN, "this replica reloads: %s",
                rguard__end_rule(RGUARD_END_UNCONFIRMED)->words);
    rep->suspect.compares_at = index;
    rep->suspect.outcome = RGUARD_REPLAY_IS_OPEN;
    rguard__recompute(rep, RGUARD_END_UNCONFIRMED);
}

void rguard__suspect_replay(rguard_replica *rep)
{
    struct rguard_node *node = &rep->node;
    const uint64_t entry = rguard__suspect_entry(rep);
    RGUARD_ASSERT(entry != 0 && !rguard__suspect_replays(rep));
    if (!may_rebuild(rep)) {
        return;
    }
    /* No replay can pass the entry, so none can contradict the state. */
    if (!has_base(rep, entry)) {
        rep->suspect.checked = entry;
        return;
    }
    const struct rguard_digest_at first = first_result(rep, entry);
    if (!count_replay(rep, entry)) {
        return;
    }
    rguard__suspect_replay_drop(rep);
    if (rguard__marker_make(node, RGUARD_MARKER_EXPECTED, result_of(first.index, first.digest)) ==
            0 &&
        rguard__marker_make(node, RGUARD_MARKER_REPLAY, first.index) == 0) {
        replay(rep, entry, first.index);
    } else {
        rguard__suspect_replay_drop(rep);
    }
}

/* ---- the replay ------------------------------------------------------------------------------ */

static uint64_t saved_at(const rguard_replica *rep)
{
    return rguard__marker(&rep->node, RGUARD_MARKER_REPLAY);
}

bool rguard__suspect_replays(const rguard_replica *rep)
{
    return saved_at(rep) != 0;
}

void rguard__suspect_replay_drop(rguard_replica *rep)
{
    rep->suspect.compares_at = rep->suspect.saved = 0;
    rep->suspect.outcome = RGUARD_REPLAY_IS_OPEN;
    if (saved_at(rep) != 0 || rguard__marker(&rep->node, RGUARD_MARKER_EXPECTED) != 0) {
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
    /* A database that has outlived the last process with that entry is no second computation of it. */
    if (rep->apply.durable.kept < doubted && rguard__snapshot_index(rep->raft) < doubted) {
        rep->suspect.compares_at = saved_at(rep);
    }
}

/* Ends the replay, whose state now replaces the saved one. */
static void accept_replay(rguard_replica *rep)
{
    if (rguard__snapshot_in_log(&rep->storage) > rguard__snapshot_index(rep->raft)) {
        rguard__snapshot_drop_after(&rep->storage, rguard__snapshot_index(rep->raft));
    }
    rguard__suspect_replay_drop(rep);
}

static void compare(rguard_replica *rep)
{
    struct rguard_suspect *s = &rep->suspect;
    const uint64_t index = s->compares_at;
    const uint64_t earlier = rguard__marker(&rep->node, RGUARD_MARKER_EXPECTED);
    const uint32_t result = result_of(index, rep->apply.digests.present);
    s->compares_at = 0;
    s->since_ms = rguard__now(&rep->node);
    if (result == (uint32_t)earlier || result == earlier >> 32 ||
        !rguard__compares_digests(&rep->peers) || RGUARD_TEST_OFF("replay_digest")) {
        s->checked = index;
        accept_replay(rep);
        return;
    }
    rguard__say(&rep->node, RGUARD_LOG_ERROR,
                "the state at entry %" PRIu64
                " has another digest than before it was computed anew: one of the two was wrong",
                index);
    s->outcome = earlier >> 32 == 0 ? RGUARD_REPLAY_DIFFERS : RGUARD_REPLAYS_DIFFER;
    /* If the disk refuses this, the next replay has to repeat the first result. */
    (void)rguard__marker_make(&rep->node, RGUARD_MARKER_EXPECTED,
                              (uint64_t)result << 32 | (uint32_t)earlier);
}

void rguard__suspect_before_command(rguard_replica *rep, uint64_t index)
{
    if (rep->suspect.compares_at != 0 && index > rep->suspect.compares_at) {
        compare(rep);
    }
}

/* Tells whether the replay has stopped before the saved state: at an entry that fails, or for want of a base. */
static bool has_failed(const rguard_replica *rep)
{
    return rguard__awaits_state(rep) ||
           (rep->blocked.why == RGUARD_BLOCK_FAILED && rep->blocked.index <= saved_at(rep));
}

/* A replica that awaits a state tries all its snapshots again by itself. A blocked one needs a new process. */
static void return_to_saved_state(rguard_replica *rep)
{
    const bool has_saved_state = rguard__snapshot_in_log(&rep->storage) >= saved_at(rep);
    if (has_saved_state) {
        rguard__withheld_clear(&rep->storage);
    }
    rguard__suspect_replay_drop(rep);
    if (has_saved_state && !rguard__lacks_state(&rep->node)) {
        rguard__node_end(&rep->node, RGUARD_END_REPLAY_FAILED);
    }
}

static void judge_replay(rguard_replica *rep)
{
    const struct rguard_suspect *s = &rep->suspect;
    const uint64_t entry = rguard__marker(&rep->node, RGUARD_MARKER_DOUBTED);
    if (s->outcome == RGUARD_REPLAY_IS_OPEN && has_failed(rep)) {
        return_to_saved_state(rep);
    } else if (!may_rebuild(rep) || !rguard__has_applied(rep, saved_at(rep))) {
        return;
    } else if (s->compares_at != 0) {
        compare(rep);
    } else if (s->outcome == RGUARD_REPLAY_IS_OPEN ||
               rep->peers.agreement.shared_at >= saved_at(rep)) {
        /* A restart has voided the comparison, or a peer has confirmed the second result. */
        accept_replay(rep);
    } else if (s->outcome == RGUARD_REPLAYS_DIFFER) {
        rguard__suspect_replay_drop(rep);
        rguard__hand_over(rep, RGUARD_HANDOVER_FAULT, 0);
        rguard__poison_replica(rep, "three computations of its state have given three digests",
                               "fix the engine");
    } else if (count_replay(rep, entry)) {
        replay(rep, entry, saved_at(rep));
    }
}

void rguard__suspect_tick(rguard_replica *rep)
{
    const uint64_t marked = rguard__marker(&rep->node, RGUARD_MARKER_SUSPECT);
    if (!rguard__may(&rep->node, RGUARD_MAY_BEGIN | RGUARD_MAY_STORE)) {
        return;
    }
    if (rguard__suspect_replays(rep)) {
        judge_replay(rep);
        return;
    }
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
