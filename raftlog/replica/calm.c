/* SPDX-License-Identifier: Apache-2.0 */
/* Whether a replica could do without ticks: its host lets it rest then (multiraft/rest.c). */
#include "raftlog/replica/replica.h"

static bool is_in_good_standing(const rguard_replica *rep)
{
    const struct rguard_node *node = &rep->node;
    return node->started && !node->closing && node->ladder == RGUARD_LADDER_SERVING &&
           node->member.cluster != 0 && rguard__standing(rep) == RGUARD_STANDING_MEMBER;
}

static bool has_business(const rguard_replica *rep)
{
    const struct raft *r = rep->raft;
    const struct rguard_peers *ps = &rep->peers;
    return rguard__applied(r) != rguard__log_last(r) || rguard__stores_snapshot(r) ||
           rep->changes.step != RGUARD_CHANGE_NONE || ps->handover.wanted || ps->enquiry.joining ||
           rep->full.now || rguard__is_moving(ps) || rguard__agreement_is_due(ps) ||
           rep->requests.reads_running != NULL || rep->transfers.feeds != NULL ||
           rep->transfers.intake != NULL;
}

static bool all_are_level(const rguard_replica *rep)
{
    const struct raft *r = rep->raft;
    for (unsigned i = 0; i < rguard__members(r)->n; i++) {
        const uint64_t id = rguard__members(r)->servers[i].id;
        if (id != rep->node.opt.id && rguard__progress(r, id).has != rguard__log_last(r)) {
            return false;
        }
    }
    return true;
}

uint64_t rguard__calm(void *user)
{
    const rguard_replica *rep = user;
    if (!is_in_good_standing(rep) || has_business(rep)) {
        return 0;
    }
    return rguard__leads(rep->raft) && all_are_level(rep) ? rep->node.opt.id
                                                          : rguard__followed(rep->raft);
}
