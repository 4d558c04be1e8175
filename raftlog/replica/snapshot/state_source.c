/* SPDX-License-Identifier: Apache-2.0 */
/* This file is the side of the member that is asked for its state. It gathers the facts for
 * rguard__source_answer() (protocol/state_request.h), and carries out the answer.
 *
 * Invariant: a request is no evidence against this member's state. The load() of the peer may be wrong, or that
 * of all members, and a rebuild would then destroy the last right state.
 *
 * Tests: tests/integration/test_donor.py and test_failing_snapshots.py. */
#include "guard/support/testing.h"
#include "raftlog/replica/replica.h"

#include <sys/param.h>

/* A replica that has reloaded after a divergence sends its state when it has been blocked for this many
 * election timeouts. */
#define DOUBT_TIMEOUTS 10u

/* Returns true if this replica has diverged, and must send no state. Probation would end without a
 * confirmation if the leader waited for that state for long, but a blocked replica has none. */
static bool is_in_doubt(const rguard_replica *rep)
{
    const uint64_t now = rguard__now(&rep->node);
    /* The state may be that of a regression, which must not spread. */
    if (rep->node.divergence.other_build != 0) {
        return true;
    }
    if (rep->node.divergence.index == 0) {
        return false;
    }
    /* Only a blocked replica that has reloaded since it diverged may send its state unconfirmed. */
    if (rep->blocked.why != RGUARD_BLOCK_FAILED ||
        rep->node.divergence.step != RGUARD_DIVERGENCE_RELOAD) {
        return true;
    }
    /* It does so when it has been blocked for long, and the leader waits for that state. */
    return !rguard__timeout_runs(&rep->peers.probation.leader_waits, now) ||
           now - rep->blocked.since_ms < (uint64_t)DOUBT_TIMEOUTS * rep->node.opt.election_ms;
}

static bool is_same(const struct rguard_state_request *a, const struct rguard_state_request *b)
{
    return a->least == b->least && a->wanted == b->wanted &&
           a->takes_unconfirmed == b->takes_unconfirmed;
}

/* Notes the request @r in @open. What was tried counts only while the peer goes on repeating the same. */
static void renew(rguard_replica *rep, uint64_t peer, struct rguard_open_request *open,
                  const struct rguard_state_request *r)
{
    const uint64_t now = rguard__now(&rep->node);
    const uint64_t since_ms = MAX(open->asked_ms, rep->saving.returned_ms);
    if (!is_same(&open->request, r) || now - since_ms > rep->node.opt.election_ms) {
        /* The transfer for the last request may be of the snapshot that has just failed. */
        if (r->wanted != open->request.wanted && r->wanted > r->least) {
            rguard__sender_cancel(rep, peer);
        }
        *open = (struct rguard_open_request){};
    }
    open->request = *r;
    open->asked_ms = now;
}

static bool has_wanted(const rguard_replica *rep, const struct rguard_open_request *open)
{
    const struct rguard_state_request *r = &open->request;
    const uint64_t newest = rguard__snapshot_index(rep->raft);
    if (newest < r->least || open->has_found_none ||
        !rguard__snap_may(&rep->storage.snaps, newest, RGUARD_USE_SEND)) {
        return false;
    }
    /* An idle member saves at the same entry again, which may cure a snapshot that was written wrongly. */
    return newest >= r->wanted || open->attempt == RGUARD_ATTEMPT_STORED;
}

static bool can_save(const rguard_replica *rep, const struct rguard_state_request *r)
{
    if (r->wanted == 0 || rguard__engine_index(&rep->node, rep->raft) < r->least) {
        return false;
    }
    /* A database in doubt is not saved, so its member has only its older snapshots. */
    if (rguard__durable_is_in_doubt(&rep->apply)) {
        return false;
    }
    /* The pause after a snapshot that nobody has confirmed is over within the peer's turn. Others may be long. */
    return !rguard__compaction_pauses(&rep->storage) ||
           rguard__backoff_left_ms(&rep->storage) <= rep->node.opt.election_ms;
}

static struct rguard_source_facts facts(rguard_replica *rep, const struct rguard_open_request *open)
{
    const struct rguard_state_request *r = &open->request;
    /* Without digests, the snapshots of a suspect are no better than its state. */
    const bool distrusts_stored = rguard__suspects_snapshots(rep, r->blocked_at);
    return (struct rguard_source_facts){
        .is_unfit = is_in_doubt(rep) || rguard__lacks_state(&rep->node) ||
                    rguard__installing(rep->raft) || rguard__suspect_replays(rep),
        .has_wanted = has_wanted(rep, open) && !distrusts_stored,
        .may_have_older = rguard__snapshot_index(rep->raft) >= r->least && !open->has_found_none &&
                          !distrusts_stored,
        .is_contradicted = rguard__is_contradicted(&rep->peers),
        .can_save = can_save(rep, r),
        .has_tried = open->attempt != RGUARD_ATTEMPT_NONE,
        .is_ready_to_replay = rguard__suspect_is_ready(rep, r->blocked_at)};
}

/* Tells whether @peer is sent the entries that it lacks from the disk, so that it needs no snapshot. */
static bool gets_log(rguard_replica *rep, uint64_t peer, const struct rguard_state_request *r)
{
    if (!r->lacks_log || !rguard__send_log_anyway(&rep->libraft, peer)) {
        return false;
    }
    rguard__sender_cancel(rep, peer);
    return true;
}

void rguard__state_request_frame(rguard_replica *rep, uint64_t peer, const uint8_t *body,
                                 size_t len)
{
    const struct rguard_state_request r = rguard__state_request_get(body, len);
    struct rguard_peer_state *c = rguard__peer_state(&rep->peers, peer);
    if (r.least == 0 || c == NULL) {
        return;
    }
    struct rguard_open_request *open = &c->boot.asks;
    renew(rep, peer, open, &r);
    if (rguard__sender_renew(rep, peer, r.least) || gets_log(rep, peer, &r)) {
        return;
    }
    if (r.blocked_at != 0 &&
        !rguard__prepare_for_blocked(rep, peer, r.blocked_at,
                                     has_wanted(rep, open) && !is_in_doubt(rep))) {
        return;
    }
    switch (rguard__source_answer(facts(rep, open), r.takes_unconfirmed)) {
        case RGUARD_SOURCE_GIVES_NOTHING:
            break;
        case RGUARD_SOURCE_SENDS_NEWEST:
            rguard__sender_give_state(rep, peer, &r, UINT64_MAX);
            break;
        case RGUARD_SOURCE_SAVES:
            if (r.takes_unconfirmed) {
                rguard__unconfirmed_is_asked_for(&rep->unconfirmed, rguard__now(&rep->node));
            }
            rguard__snapshot_want(&rep->schedule, &rep->node, RGUARD_SNAPSHOT_PEER_WAITS);
            break;
        case RGUARD_SOURCE_REPLAYS:
            rguard__suspect_replay(rep);
            break;
        case RGUARD_SOURCE_SENDS_OLDER:
            rguard__sender_give_state(rep, peer, &r,
                                      r.wanted > r.least ? r.wanted - 1 : UINT64_MAX);
            break;
    }
}
