/* SPDX-License-Identifier: Apache-2.0 */
/* This file answers a supervisor's two questions: is this node ready, and may it be stopped now?
 *
 * A node may be stopped if a majority of the voters is ready without it. Only each voter itself
 * knows whether it is, so they are asked. Both messages are two u64:
 *
 *     {ASK, round}    Are you ready?
 *     {READY, round}  I am, and my disk has space. A voter that is not ready does not reply.
 *
 * Invariant: a reply counts only for a question that was put no later than its round. */
#include "raftlog/replica/replica.h"

#include <raftguard/testing.h>

enum { ASK, READY, BODY_BYTES = 16 };

/* ---- ready ----------------------------------------------------------------------------------- */

/* Under load a follower is always a few entries behind, so it is held to a commit index that is one
 * to two election timeouts old. After a start or a silence it is held to the first that it hears. */
void rguard__readiness_process(rguard_replica *rep)
{
    struct rguard_readiness *p = &rep->monitor.readiness;
    const uint64_t heard_ms = rep->libraft.leader_heard_ms, period = rep->node.opt.election_ms;
    const bool first = p->noted_ms == 0 || heard_ms - p->noted_ms >= 2 * period;
    if (first || heard_ms - p->noted_ms >= period) {
        p->due = first ? rep->libraft.committed : p->noted;
        p->noted = rep->libraft.committed;
        p->noted_ms = heard_ms;
    }
}

/* A new leader's commit index may be far too low until an entry of its term is committed. A lone
 * voter with a full disk appends no such entry, and needs none. */
static bool has_caught_up(const rguard_replica *rep)
{
    const struct raft *r = rep->raft;
    const bool has_all = rguard__leads_alone(&rep->libraft) &&
                         rguard__applied(r) >= rguard__stored(r) && !RGUARD_TEST_OFF("ready_alone");
    return rguard__applied(r) >= rep->monitor.readiness.due &&
           (rguard__log_term(r, rguard__applied(r)) == rguard__term(r) || has_all) &&
           rep->transfers.receiver == NULL && !rguard__installing(r) &&
           !rguard__state_is_loading(&rep->apply);
}

const char *rguard_replica_not_ready(rguard_replica *rep)
{
    struct rguard_replica_info info = {.size = sizeof info};
    if (rep->node.closing) {
        return "closing";
    }
    (void)rguard_replica_info(rep, &info);
    if (info.ladder != RGUARD_LADDER_SERVING) {
        return rguard_ladder_state_name(info.ladder);
    }
    if (info.standing != RGUARD_STANDING_MEMBER) {
        return rguard_standing_name(info.standing);
    }
    if (info.leader_id == 0) {
        return "no leader";
    }
    return has_caught_up(rep) || RGUARD_TEST_OFF("ready_caught_up") ? NULL : "catching up";
}

/* ---- may be stopped -------------------------------------------------------------------------- */

static void tell(rguard_replica *rep, uint64_t peer, uint64_t kind, uint64_t round)
{
    const struct rguard_peer_state *c = rguard__peer_state(&rep->peers, peer);
    uint8_t body[BODY_BYTES];
    if (c != NULL && (c->handshake.can & RGUARD_CAN_READY) != 0) {
        rguard__put64(rguard__put64(body, kind), round);
        rguard__tell(&rep->node, peer, RGUARD_FRAME_READY, body, sizeof body);
    }
}

/* Of a member whose release cannot be asked, only the connection and the standing are known. */
static bool is_ready(rguard_replica *rep, unsigned i, uint64_t round)
{
    const struct rguard_readiness *p = &rep->monitor.readiness;
    const struct rguard_member m = rguard__member(rep, &rguard__members(rep->raft)->servers[i]);
    if (rguard__peer_lacks_capability(&rep->peers, m.id, RGUARD_CAN_READY) ||
        RGUARD_TEST_OFF("stoppable_asks")) {
        return m.alive && !m.learns;
    }
    return p->ready[i].id == m.id && p->ready[i].round >= round;
}

/* Returns true if an entry that keeps failing has blocked this replica, and the leader too if there
 * is one. A blocked replica still votes, so a member that has applied the entry may need it. */
static bool is_cluster_blocked(rguard_replica *rep)
{
    const struct raft_configuration *members = rguard__members(rep->raft);
    if (rep->blocked.why != RGUARD_BLOCK_FAILED || RGUARD_TEST_OFF("stoppable_blocked")) {
        return false;
    }
    for (unsigned i = 0; i < members->n && !RGUARD_TEST_OFF("stoppable_vote"); i++) {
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

const char *rguard_replica_needed(rguard_replica *rep, uint64_t *round)
{
    const struct rguard_node *node = &rep->node;
    if (node->closing || node->recovery_state == RGUARD_LADDER_POISONED ||
        rguard__is_repairing(node) || rep->peers.founding.asking || rep->peers.query.removed) {
        return NULL; /* This node counts for no majority as it is. */
    }
    if (node->muted || !node->started) {
        return node->muted ? rguard_ladder_state_name(node->recovery_state) : "not started";
    }
    if (is_cluster_blocked(rep)) {
        return NULL; /* Nobody is served, and the remedy is to restart the members. */
    }
    const struct raft_configuration *members = rguard__members(rep->raft);
    const bool asks = *round == 0;
    unsigned others = 0;
    *round = asks ? ++rep->monitor.readiness.round : *round;
    for (unsigned i = 0; i < members->n && i < RGUARD_MAX_MEMBERS; i++) {
        const struct raft_server *s = &members->servers[i];
        if (s->id != node->opt.id && s->role == RAFT_VOTER) {
            if (asks) {
                tell(rep, s->id, ASK, *round);
            }
            others += is_ready(rep, i, *round);
        }
    }
    return others > rguard__conf_voters(members) / 2 || !rguard__conf_votes(members, node->opt.id)
               ? NULL
               : "no majority is ready without this node";
}

void rguard__readiness_frame(rguard_replica *rep, uint64_t peer, const uint8_t *body, size_t len)
{
    const struct raft_configuration *members = rguard__members(rep->raft);
    struct rguard_readiness *p = &rep->monitor.readiness;
    if (len < BODY_BYTES) {
        return;
    }
    const uint64_t kind = rguard__get64(body), round = rguard__get64(body + 8);
    if (kind == ASK && rguard_replica_not_ready(rep) == NULL && !rep->full.now) {
        tell(rep, peer, READY, round);
    }
    for (unsigned i = 0; i < members->n && i < RGUARD_MAX_MEMBERS; i++) {
        if (kind == READY && members->servers[i].id == peer && round <= p->round) {
            p->ready[i].id = peer;
            p->ready[i].round = round;
        }
    }
}
