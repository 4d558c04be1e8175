/* SPDX-License-Identifier: Apache-2.0 */
/* This file answers a supervisor's question whether this node may be stopped now. As a rule it may if the
 * cluster can spare it (recovery/spared.c). */
#include "raftlog/replica/report/report.h"

/* Returns true if an entry that keeps failing has blocked this replica, and the leader too if there
 * is one. A blocked replica still votes, so a member that has applied the entry may need it. */
static bool is_cluster_blocked(rguard_replica *rep)
{
    const struct raft_configuration *members = rguard__members(rep->raft);
    if (rep->blocked.why != RGUARD_BLOCK_FAILED) {
        return false;
    }
    for (unsigned i = 0; i < members->n; i++) {
        const struct rguard_member m = rguard__member(rep, &members->servers[i]);
        const struct rguard_entry_report *report =
            rguard__entry_report_of(&rep->peers, m.id, rep->blocked.needs);
        const enum rguard_entry_state state = report != NULL ? report->state : RGUARD_ENTRY_PENDING;
        const bool is_stuck = state == RGUARD_ENTRY_FAILED || state == RGUARD_ENTRY_BEHIND;
        const bool has_passed = state == RGUARD_ENTRY_APPLIED || state == RGUARD_ENTRY_REJECTED;
        if (m.id != rep->node.opt.id && (m.leads ? !is_stuck : has_passed)) {
            return false;
        }
    }
    return true;
}

/* A member without a state is cured by a restart with a fixed engine, and the others may all need the
 * same. So it does not wait until they are ready, but only until they can commit without it. */
static bool completes_majority(rguard_replica *rep)
{
    const struct raft_configuration *members = rguard__members(rep->raft);
    const uint64_t own = rep->node.opt.id, leader = rguard__known_leader(rep);
    unsigned others = 0;
    for (unsigned i = 0; i < members->n; i++) {
        const struct rguard_member m = rguard__member(rep, &members->servers[i]);
        others += m.id != own && m.votes && m.alive && !m.learns;
    }
    return leader != 0 && leader != own && rguard__conf_votes(members, own) &&
           rguard__conf_voters(members) > 2 && !rguard__is_majority(members, others);
}

const char *rguard_replica_needed(rguard_replica *rep, uint64_t *round)
{
    const struct rguard_node *node = &rep->node;
    if (rguard__is_closing(node) || node->state.recovery == RGUARD_LADDER_POISONED ||
        rguard__is_repairing(node) || rguard__is_asking(&rep->node) || rep->peers.query.removed) {
        return NULL; /* This node counts for no majority as it is. */
    }
    if (rguard__is_muted(node) || !rguard__has_started(node)) {
        return rguard__is_muted(node) ? rguard_ladder_state_name(node->state.recovery)
                                      : "not started";
    }
    if (is_cluster_blocked(rep)) {
        return NULL; /* Nobody is served here, and the remedy is to restart the members. */
    }
    if (rguard__awaits_state(rep)) {
        return completes_majority(rep) ? "the leader has no majority without this node" : NULL;
    }
    return rguard__is_spared_since(rep, round) ? NULL : "no majority is ready without this node";
}

bool rguard__is_ready(rguard_replica *rep)
{
    return rguard_replica_not_ready(rep) == NULL && !rep->full.now;
}
