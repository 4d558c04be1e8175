/* SPDX-License-Identifier: Apache-2.0 */
/* This file is the side of the member that a blocked replica asks for its state (fill.c). Nobody
 * may be given a state that has a result which was given up, or that a peer disputes. So the member
 * rebuilds such a state first.
 *
 * Invariant: a file records each rebuild before it begins, so that restarts cannot loop. */
#include "raftlog/replica/replica.h"

#include <raftguard/data_dir.h>

#include <sys/param.h>

/* A state is recomputed when it has been disputed for this many election timeouts. The count begins
 * anew when the peer that disputes it restarts, so the two do not restart together. The pause
 * doubles each time, also across restarts. */
#define DISPUTE_TIMEOUTS 5u
/* A replica that has reloaded after a divergence sends its state when it has been blocked for this many. */
#define DOUBT_TIMEOUTS 10u

/* Takes a tolerated result that was given up out of the state. The entry stays given up. */
static void undo_result(rguard_replica *rep)
{
    struct rguard_apply *ap = &rep->apply;
    const uint64_t index = rep->blocked.index, term = rguard__log_term(rep->raft, index);
    rguard__poison_count(ap, term, index, rguard__never_applied(ap, term, index));
    ap->poison.given_up = RGUARD_GIVEN_UP_FOR_NEXT_START;
    if (rep->full.now || !rguard__poison_store(ap)) {
        return;
    }
    rguard__rebuild(rep, index - 1, "a member needs its state without a result that was given up");
    rguard__poison_limit(ap, RGUARD_GIVEN_UP_FOR_PROCESS);
}

/* Returns the number for the next marker if it is time to recompute a disputed state for a member
 * that the entry @index blocks, and otherwise 0. */
static uint64_t next_recomputation(const rguard_replica *rep, uint64_t index)
{
    const uint64_t pauses = (rguard__now(&rep->node) - rep->blocked.undisputed_ms) /
                            DISPUTE_TIMEOUTS / rep->node.opt.election_ms;
    uint64_t last;
    if (pauses == 0 || rep->blocked.undisputed_ms == 0 || !rguard__state_is_disputed(&rep->peers) ||
        (rep->blocked.why != RGUARD_BLOCK_NONE && rep->blocked.why != RGUARD_BLOCK_FAILED) ||
        rguard__marker_find(&rep->node, RGUARD_MARKER_RECOMPUTED, &last) != 0) {
        return 0;
    }
    last = MAX(last, 100 * index);
    return pauses >> MIN(last % 100, 63) != 0 ? last + 1 : 0;
}

/* Computes the state anew, which removes an error that does not repeat. The blocked member cannot
 * decide the dispute, because it never reaches the disputed entry. */
static void recompute(rguard_replica *rep, uint64_t marker)
{
    static const char why[] = "its state is disputed, and a blocked member needs it";
    rep->blocked.undisputed_ms = rguard__now(&rep->node);
    rguard__marker_drop(&rep->node, RGUARD_MARKER_RECOMPUTED);
    if (rguard__marker_make(&rep->node, RGUARD_MARKER_RECOMPUTED, marker) != 0) {
        return;
    }
    rguard__say(&rep->node, RGUARD_LOG_WARN, "this replica reloads: %s", why);
    if (rep->unconfirmed.withheld != 0 || rep->node.divergence.index != 0) {
        rguard__snapshot_distrust(&rep->storage);
    }
    rguard__rebuild(rep, rguard__engine_index(&rep->node, rep->raft), why);
    rguard__comparisons_abandon(&rep->peers);
    rguard__agreement_hurry(&rep->peers);
}

/* Returns true if no stored snapshot may do for a member that the entry @index blocks. */
static bool needs_snapshot(const rguard_replica *rep, uint64_t index)
{
    return rguard__snapshot_index(rep->raft) < index || rep->unconfirmed.withheld != 0 ||
           rep->transfers.fill_awaited;
}

/* Returns true if this replica has diverged, and must send no state. Probation would end without a
 * confirmation if the leader waited for that state for long, but a blocked replica has none. */
static bool is_in_doubt(const rguard_replica *rep)
{
    const uint64_t now = rguard__now(&rep->node);
    const bool is_needed =
        rep->blocked.why == RGUARD_BLOCK_FAILED &&
        rep->node.divergence.step == RGUARD_DIVERGENCE_RELOAD &&
        rguard__timeout_runs(&rep->peers.probation.leader_waits, now) &&
        now - rep->blocked.since_ms >= (uint64_t)DOUBT_TIMEOUTS * rep->node.opt.election_ms;
    return rep->node.divergence.index != 0 && !is_needed;
}

void rguard__fill_peer(rguard_replica *rep, uint64_t peer, uint64_t index)
{
    const bool has_result =
        rep->blocked.why == RGUARD_BLOCK_FAILED && rguard__state_is_provisional(rep);
    const uint64_t marker = next_recomputation(rep, index);
    rguard__probation_awaited(&rep->peers, peer);
    if (!is_in_doubt(rep) && (!needs_snapshot(rep, index) || (!has_result && marker == 0))) {
        /* If the two states differed before the entry, this one may be the wrong one. */
        rguard__digest_query(&rep->peers, peer, index - 1);
        rguard__sender_fill(rep, peer, index);
    } else if (rguard__stores_snapshot(rep->raft)) {
        return; /* The peer asks again at its next tick. */
    } else if (has_result) {
        undo_result(rep);
    } else if (marker != 0) {
        recompute(rep, marker);
    }
}
