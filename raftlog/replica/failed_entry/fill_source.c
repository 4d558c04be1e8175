/* SPDX-License-Identifier: Apache-2.0 */
/* This file is the side of the member that a blocked replica asks for its state (fill.c). Nobody
 * may be given a state that has a result which was given up, or that a peer disputes. So the member
 * rebuilds such a state first. If the dispute outlasts that, the blocked replica rebuilds its own.
 *
 * Invariant: a file records each rebuild before it begins, so that restarts cannot loop. */
#include "raftlog/replica/replica.h"

#include <raftguard/data_dir.h>

#include <sys/param.h>

/* A state is recomputed when it has been disputed for this many election timeouts. The count begins
 * anew when the peer that disputes it restarts, so the two do not restart together. The pause
 * doubles each time, also across restarts. */
#define DISPUTE_TIMEOUTS 5u
/* The blocked replica waits for this many, so that its turn comes between the member's first two. */
#define BLOCKED_TIMEOUTS 8u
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

/* Returns true if @marker is not the first of its dispute, so that the error is one that repeats. */
static bool is_repeated(uint64_t marker)
{
    return marker % 100 > 1;
}

bool rguard__has_differed_after(const rguard_replica *rep, uint64_t index)
{
    uint64_t marker;
    return rep->node.divergence.index >= index ||
           (rguard__marker_find(&rep->node, RGUARD_MARKER_RECOMPUTED, &marker) == 0 &&
            is_repeated(marker) && marker / 100 > index);
}

/* Returns the number for the next marker if it is time to recompute a disputed state for a member
 * that the entry @index blocks, and otherwise 0. The first pause is @timeouts election timeouts. */
static uint64_t next_recomputation(const rguard_replica *rep, uint64_t index, unsigned timeouts)
{
    const struct rguard_blocked *b = &rep->blocked;
    if (b->undisputed_ms == 0 || !rguard__state_is_disputed(&rep->peers) ||
        (b->why != RGUARD_BLOCK_NONE && b->why != RGUARD_BLOCK_FAILED)) {
        return 0;
    }
    const uint64_t waited_ms = rguard__now(&rep->node) - MAX(b->undisputed_ms, b->since_ms);
    return rguard__recomputation_due(rep, index, waited_ms / timeouts / rep->node.opt.election_ms);
}

/* Computes the state anew, which removes an error that does not repeat. The blocked member cannot
 * decide the dispute, because it never reaches the disputed entry. */
static void recompute(rguard_replica *rep, uint64_t marker)
{
    static const char why[] = "its state is disputed, and a blocked member needs it";
    rep->blocked.undisputed_ms = rguard__now(&rep->node);
    if (!rguard__recomputation_record(rep, marker)) {
        return;
    }
    rguard__say(&rep->node, RGUARD_LOG_WARN, "this replica reloads: %s", why);
    if (rep->unconfirmed.withheld != 0 || rep->node.divergence.index != 0) {
        rguard__snapshot_distrust(&rep->storage);
    }
    /* A reload would repeat a wrong tolerated result. Only a start has the peers judge it again. */
    if (is_repeated(marker) && rguard__mitigation_count(rep) > 0 && rep->node.opt.host == NULL) {
        rguard__node_restart(&rep->node, why);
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
    const uint64_t marker = next_recomputation(rep, index, DISPUTE_TIMEOUTS);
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

void rguard__fill_dispute_tick(rguard_replica *rep)
{
    const struct rguard_blocked *b = &rep->blocked;
    const uint64_t source = b->why == RGUARD_BLOCK_FAILED ? rguard__fill_source(rep, 0) : 0;
    if (source == 0 || !rguard__entry_report_of(&rep->peers, source, b->needs)->is_tied ||
        !rguard__may(&rep->node, RGUARD_MAY_TALK | RGUARD_MAY_BEGIN) ||
        rep->transfers.receiver != NULL || rep->apply.loading.what.reason != 0 ||
        rguard__stores_snapshot(rep->raft)) {
        return;
    }
    /* The reply tells whether the member's dispute is with this replica. */
    rguard__digest_query(&rep->peers, source, b->index - 1);
    const uint64_t marker = next_recomputation(rep, b->index, BLOCKED_TIMEOUTS);
    if (marker != 0) {
        recompute(rep, marker);
    }
}
