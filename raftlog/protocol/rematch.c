/* SPDX-License-Identifier: Apache-2.0 */
/* Two heirs have stood in one term: the first needed longer than a step to store its vote, or to
 * get a processor. The vote is split, and libraft would wait for an election timeout.
 *
 * Each sees the other's request. The one with the better log, or else the lower id, stands again.
 * It waits first, by the pace that this election has shown, and begins with a pre-vote: either of
 * them may still win with a third node's vote. */
#include "raftlog/protocol/peers.h"

#include <raftguard/testing.h>

#define NEVER UINT64_MAX

static bool stands_in(const struct rguard_peers *ps, uint64_t term)
{
    return ps->handover.campaigning && rguard__role(ps->raft) == RAFT_CANDIDATE &&
           rguard__term(ps->raft) == term;
}

static bool goes_before(const struct rguard_peers *ps, const struct raft_request_vote *rival)
{
    const uint64_t last = rguard__log_last(ps->raft), term = rguard__log_term(ps->raft, last);
    if (term != rival->last_log_term) {
        return term > rival->last_log_term;
    }
    return last != rival->last_log_index ? last > rival->last_log_index
                                         : ps->node->opt.id < rival->candidate_id;
}

void rguard__rematch_hear(struct rguard_peers *ps, const struct raft_request_vote *rival)
{
    struct rguard_handover_state *h = &ps->handover;
    if (rival->pre_vote || !stands_in(ps, rival->term) || RGUARD_TEST_OFF("rematch")) {
        return;
    }
    const uint64_t now = rguard__now(ps->node);
    if (!goes_before(ps, rival)) {
        h->rematch_ms = NEVER;
    } else if (h->split_term != rival->term) {
        h->rematch_ms = now + rguard__handover_step_ms(ps->node) + (now - h->stood_ms);
    }
    h->split_term = rival->term;
}

bool rguard__rematch_is_due(struct rguard_peers *ps, bool may_campaign)
{
    struct rguard_handover_state *h = &ps->handover;
    if (!stands_in(ps, h->split_term) || h->rematch_ms == NEVER || !may_campaign) {
        return false;
    }
    const uint64_t now = rguard__now(ps->node);
    if (now < h->rematch_ms) {
        rguard__arm(ps->node, RGUARD_TIMER_HANDOVER, h->rematch_ms - now);
        return false;
    }
    h->rematch_ms = NEVER;
    return true;
}
