/* SPDX-License-Identifier: Apache-2.0 */
/* This file answers a supervisor's question whether this node may be stopped now.
 *
 * A node may be stopped if a majority of the voters is ready without it. Only each voter itself
 * knows whether it is, so they are asked. Both messages are two u64:
 *
 *     {ASK, round}    Are you ready?
 *     {READY, round}  I am, and my disk has space. A voter that is not ready does not reply.
 *
 * Invariant: a reply counts only for a question that was put no later than its round. */
#include "raftlog/replica/report/report.h"

enum { ASK, READY, BODY_BYTES = 16 };

static void tell(rguard_replica *rep, uint64_t peer, uint64_t kind, uint64_t round)
{
    uint8_t body[BODY_BYTES];
    if (rguard__peer_can(&rep->peers, peer, RGUARD_CAN_READY)) {
        rguard__put64(rguard__put64(body, kind), round);
        rguard__tell(&rep->node, peer, RGUARD_FRAME_READY, body, sizeof body);
    }
}

/* Of a member whose release cannot be asked, only the connection and the standing are known. */
static bool is_ready(rguard_replica *rep, const struct raft_server *s, uint64_t round)
{
    const struct rguard_peer_state *c = rguard__peer_find(&rep->peers, s->id);
    const struct rguard_member m = rguard__member(rep, s);
    if (rguard__peer_lacks_capability(&rep->peers, m.id, RGUARD_CAN_READY)) {
        return m.alive && !m.learns;
    }
    return c != NULL && c->boot.ready_round >= round;
}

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
    const struct raft_configuration *members = rguard__members(rep->raft);
    const bool asks = *round == 0;
    unsigned others = 0;
    *round = asks ? ++rep->monitor.readiness.round : *round;
    for (unsigned i = 0; i < members->n; i++) {
        const struct raft_server *s = &members->servers[i];
        if (s->id != node->opt.id && s->role == RAFT_VOTER) {
            if (asks) {
                tell(rep, s->id, ASK, *round);
            }
            others += is_ready(rep, s, *round);
        }
    }
    return rguard__is_majority(members, others) || !rguard__conf_votes(members, node->opt.id)
               ? NULL
               : "no majority is ready without this node";
}

void rguard__readiness_frame(rguard_replica *rep, uint64_t peer, const uint8_t *body)
{
    struct rguard_peer_state *c = rguard__peer_state(&rep->peers, peer);
    if (c == NULL) {
        return;
    }
    const uint64_t kind = rguard__get64(body), round = rguard__get64(body + 8);
    if (kind == ASK && rguard_replica_not_ready(rep) == NULL && !rep->full.now) {
        tell(rep, peer, READY, round);
    }
    if (kind == READY && round <= rep->monitor.readiness.round) {
        c->boot.ready_round = round;
    }
}
