/* SPDX-License-Identifier: Apache-2.0 */
/* This file begins the replay of a suspect, and acts on its outcome. suspect.h has the rules.
 *
 * Tests: tests/integration/test_donor.py, tests/unit/test_suspect.c and tests/sim/schedules/donor_*.sched. */
#include "guard/support/testing.h"
#include "raftlog/replica/replica.h"
#include "wal/disk/data_dir.h"

/* A blocked member asks again within this many election timeouts, as a rule. */
#define WANT_TIMEOUTS 10u

/* ---- the replay begins ----------------------------------------------------------------------- */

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

/* Returns the next replay for @entry. Its count is 0 during the pause after the last one. The first is due at once. */
static struct rguard_recomputation next_replay(const rguard_replica *rep, uint64_t entry)
{
    const enum rguard_delay delay = RGUARD_DELAY_REBUILD_TO_CONFIRM;
    const uint64_t waited_ms = rguard__now(&rep->node) - rep->suspect.since_ms;
    return rguard__recomputation_due(rep, entry, delay,
                                     rguard__delay_ms(&rep->node, delay, 0) + waited_ms);
}

/* Gives up the state, to compute it anew from before @entry. Its digest is then compared at @index. */
static void replay(rguard_replica *rep, uint64_t entry, uint64_t index)
{
    /* The record comes last, since it ends a suspicion where there are no digests. */
    if (!rguard__mark_doubted(&rep->storage, entry) ||
        !rguard__recomputation_record(rep, next_replay(rep, entry))) {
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
    if (rguard__stores_snapshot(rep->raft) && next_replay(rep, entry).count != 0) {
        rguard__timeout_start(&rep->suspect.wants_replay, rguard__now(node),
                              (uint64_t)WANT_TIMEOUTS * node->opt.election_ms);
    }
    if (!may_rebuild(rep)) {
        return;
    }
    /* No replay can pass the entry, so none can contradict the state. */
    if (!rguard__has_base(&rep->storage, entry)) {
        rep->suspect.checked = entry;
        return;
    }
    if (next_replay(rep, entry).count == 0) {
        return;
    }
    const struct rguard_digest_at first = first_result(rep, entry);
    rguard__suspect_replay_drop(rep);
    if (rguard__marker_make(node, RGUARD_MARKER_EXPECTED,
                            rguard__suspect_result(first.index, first.digest)) == 0 &&
        rguard__marker_make(node, RGUARD_MARKER_REPLAY, first.index) == 0) {
        replay(rep, entry, first.index);
    } else {
        rguard__suspect_replay_drop(rep);
    }
}

/* ---- its outcome ----------------------------------------------------------------------------- */

/* Tells whether the replay has stopped before the saved state: at an entry that fails, or for want of a base. */
static bool has_failed(const rguard_replica *rep)
{
    return rguard__awaits_state(rep) || (rep->blocked.why == RGUARD_BLOCK_FAILED &&
                                         rep->blocked.index <= rguard__suspect_saved_at(rep));
}

/* The next process loads the saved state, before any peer's older one could replace it. */
static void return_to_saved_state(rguard_replica *rep)
{
    const bool has_saved_state =
        rguard__snapshot_in_log(&rep->storage) >= rguard__suspect_saved_at(rep);
    if (has_saved_state) {
        rguard__withheld_clear(&rep->storage);
    }
    rguard__suspect_replay_drop(rep);
    if (has_saved_state) {
        rguard__node_end(&rep->node, RGUARD_END_REPLAY_FAILED);
    }
}

static void judge_replay(rguard_replica *rep)
{
    const struct rguard_suspect *s = &rep->suspect;
    const uint64_t entry = rguard__marker(&rep->node, RGUARD_MARKER_DOUBTED);
    const uint64_t saved = rguard__suspect_saved_at(rep);
    /* A saved state that is contradicted stays withheld, and the replica goes on trying the entry. */
    if (has_failed(rep) && !rguard__suspect_is_contradicted(rep)) {
        return_to_saved_state(rep);
    } else if (entry == 0) {
        /* Another load has lifted the doubt, so this state is no second computation. */
        rguard__suspect_replay_drop(rep);
    } else if (!may_rebuild(rep) || rguard__lacks_state(&rep->node)) {
        return;
    } else if (rguard__is_rejected(&rep->apply, entry) || rguard__is_rejected(&rep->apply, saved)) {
        /* The saved state has an entry that no replay may apply. */
        rguard__suspect_accept_replay(rep);
    } else if (!rguard__has_applied(rep, saved)) {
        return;
    } else if (s->compares_at != 0) {
        rguard__suspect_compare(rep);
    } else if (s->outcome == RGUARD_REPLAY_IS_OPEN || rep->peers.agreement.shared_at >= saved) {
        /* A restart has voided the comparison, or a peer has confirmed the second result. */
        rguard__suspect_accept_replay(rep);
    } else if (s->outcome == RGUARD_REPLAYS_DIFFER) {
        rguard__suspect_replay_drop(rep);
        rguard__hand_over(rep, RGUARD_HANDOVER_FAULT, 0);
        rguard__poison_replica(rep, "three computations of its state have given three digests",
                               "fix the engine");
    } else if (next_replay(rep, entry).count != 0) {
        replay(rep, entry, saved);
    }
}

void rguard__suspect_tick(rguard_replica *rep)
{
    if (!rguard__may(&rep->node, RGUARD_MAY_BEGIN | RGUARD_MAY_STORE)) {
        return;
    }
    if (rguard__suspect_replays(rep)) {
        judge_replay(rep);
    } else {
        rguard__suspect_review(rep);
    }
}
