/* SPDX-License-Identifier: Apache-2.0 */
/* This file lets a replica without a right state pass its log on: it campaigns when the others have
 * failed to elect a leader, and gives way afterwards. stateless.h has the rules.
 *
 * Tests: tests/unit/test_unusable_state.c, and tests/sim/schedules/bad_block_bars_election.sched. */
#include "guard/support/testing.h"
#include "raftlog/replica/report/report.h"

#include <inttypes.h>
#include <sys/param.h>

/* A replica without a right state campaigns after this many election timeouts without a leader. The
 * second number will do once it has refused a candidate, since each other voter has had a try by then. */
#define LAST_RESORT_TIMEOUTS 10u
#define REFUSED_TIMEOUTS     3u

bool rguard__others_are_a_majority(const rguard_replica *rep)
{
    const struct raft_configuration *members = rguard__members(rep->raft);
    unsigned n = 0;
    FOR_EACH_PEER (c, &rep->peers) {
        n +=
            rguard__conf_votes(members, c->peer) && rguard__peer_is_connected(&rep->peers, c->peer);
    }
    return rguard__is_majority(members, n);
}

/* Tells whether this node has refused a candidate for its shorter log at the time @ms, or later. */
static bool has_refused_since(const rguard_replica *rep, uint64_t ms)
{
    return rep->stateless.refused_ms != 0 && rep->stateless.refused_ms >= ms;
}

/* Tells whether the other voters have failed to elect a leader, of which there has been none since @led_ms. */
static bool others_have_failed(const rguard_replica *rep, uint64_t led_ms)
{
    const uint64_t timeouts = (rguard__now(&rep->node) - led_ms) / rep->node.opt.election_ms;
    if (timeouts >= LAST_RESORT_TIMEOUTS) {
        return true;
    }
    /* Only a refusal shows that this node's longer log stands in the way of an election. */
    if (!has_refused_since(rep, led_ms)) {
        return false;
    }
    /* The others may elect the candidate without this node's vote, but only if they are a majority. */
    return timeouts >= REFUSED_TIMEOUTS || !rguard__others_are_a_majority(rep);
}

bool rguard__is_last_resort(const rguard_replica *rep, uint64_t since_ms)
{
    const uint64_t led_ms = MAX(since_ms, MAX(rep->stateless.led_ms, rep->libraft.leader_heard_ms));
    return others_have_failed(rep, led_ms) && !RGUARD_TEST_OFF("last_resort");
}

/* All members may have loaded their state at once, so the wait is short. */
bool rguard__is_needed_to_lead(const rguard_replica *rep, uint64_t since_ms)
{
    const uint64_t led_ms = MAX(since_ms, rep->libraft.leader_heard_ms);
    return rguard__leads(rep->raft) || has_refused_since(rep, led_ms) ||
           rguard__now(&rep->node) - led_ms >=
               (uint64_t)REFUSED_TIMEOUTS * rep->node.opt.election_ms;
}

void rguard__last_resort_observe(rguard_replica *rep, const struct raft_request_vote *v)
{
    const uint64_t last = rguard__log_last(rep->raft);
    const struct rguard_log_end own = {rguard__log_term(rep->raft, last), last};
    if (rguard__log_reaches((struct rguard_log_end){v->last_log_term, v->last_log_index}, own)) {
        return;
    }
    rep->stateless.refused_ms = rguard__now(&rep->node);
    /* The refusal may have made this node the last resort, and nobody is served while it waits for its timeout. */
    if (rguard__lacks_state(&rep->node) && rguard__known_leader(rep) == 0 &&
        rguard__may_campaign(rep)) {
        rguard__campaign_after(&rep->libraft, 0);
    }
}

/* Returns the best voter that has a state and this leader's whole log, or 0. */
static uint64_t successor(const rguard_replica *rep)
{
    const struct raft *r = rep->raft;
    uint64_t best = 0, highest = 0;
    FOR_EACH_PEER (c, &rep->peers) {
        const uint64_t has = rguard__progress(r, c->peer).has;
        const uint64_t score = rguard__score_of(&rep->peers, c->peer, has);
        /* Only a voter with the whole log can win the election. */
        if (!rguard__conf_votes(rguard__members(r), c->peer) || has != rguard__log_last(r)) {
            continue;
        }
        /* A successor without a state would serve nobody either. */
        if (rguard__peer_has_state(&rep->peers, c->peer) && score > highest) {
            best = c->peer;
            highest = score;
        }
    }
    return best;
}

void rguard__stateless_process(rguard_replica *rep)
{
    if (!rguard__lacks_state(&rep->node) || !rguard__takes_proposals(rep->raft)) {
        return;
    }
    /* A handover takes messages, and the loop must first have acted on the election that libraft has won. */
    if (!rguard__may(&rep->node, RGUARD_MAY_TALK) || rep->loop.role != RAFT_LEADER) {
        return;
    }
    const uint64_t next = successor(rep);
    rep->stateless.led_ms = rguard__now(&rep->node);
    rep->stateless.refused_ms = 0;
    if (next != 0 && !RGUARD_TEST_OFF("stateless_gives_way")) {
        rguard__say(&rep->node, RGUARD_LOG_INFO,
                    "this node has no state, and has passed its log on: handing over to member "
                    "%" PRIu64,
                    next);
        rguard__hand_over(rep, RGUARD_HANDOVER_NO_STATE, next);
    }
}
