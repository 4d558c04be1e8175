/* SPDX-License-Identifier: Apache-2.0 */
/* The fault that has ended this node's last process may have ended the others too, so that nobody leads. A node that
 * has restarted therefore campaigns once without waiting for its election timeout. It does so when a majority of the
 * voters is connected, and no other member can be the leader. That includes a non-voter, which may be demoting itself:
 *
 *     another member                                  may be the leader
 *     says in its handshake that it does not lead     no
 *     is connected, and does not say so               yes
 *     is a group whose host is connected              yes, until its own handshake denies it
 *     has refused a connection                        no
 *     is silent                                       for SILENT_BEATS heartbeat intervals from the first tick on
 *
 * The connected voters all learn that at about the same time. So they campaign in the order of their ids, a step
 * apart, as after a handover message. If they split the vote all the same, handover.c retries. No handshake has
 * options.priority, so that counts only once there is a leader (replica/succession.c).
 *
 * Invariant: this file starts no campaign while a leader is connected. The pre-vote alone would not protect a leader
 * whose followers have all restarted, because they grant it to each other until they hear that leader.
 *
 * Tests: elections_after_restarts_in_place in tests/integration/test_sim_schedules.c. */
#include "guard/support/testing.h"
#include "raftlog/protocol/protocol.h"

/* A leader that lives and can be reached has connected after this many heartbeat intervals. */
#define SILENT_BEATS 3u

static bool is_over(const struct rguard_peers *ps);
static bool nobody_leads(const struct rguard_peers *ps, unsigned *rank);

void rguard__restart_election_begin(struct rguard_peers *ps)
{
    ps->restart_election = (struct rguard_restart_election){
        .is_wanted = !RGUARD_TEST_OFF("restart_election"), .term = rguard__term(ps->raft)};
}

/* Silence is counted in ticks, because a node hears nobody while its loop does not run. */
void rguard__restart_election_tick(struct rguard_peers *ps)
{
    ps->restart_election.ticks += ps->restart_election.is_wanted;
}

bool rguard__restart_election_peer_is_gone(struct rguard_peers *ps, uint64_t peer)
{
    struct rguard_peer_state *c = rguard__peer_find(ps, peer);
    if (!ps->restart_election.is_wanted || c == NULL) {
        return false;
    }
    c->was_gone = true;
    return true;
}

bool rguard__restart_election_is_due(struct rguard_peers *ps, bool may_campaign)
{
    struct rguard_restart_election *e = &ps->restart_election;
    /* After a fault that repeats, nodes campaign at their first tick (replica/loop.c), and so may split the vote. */
    if (e->is_wanted && rguard__role(ps->raft) == RAFT_CANDIDATE) {
        rguard__ranked_campaign_begins(ps);
    }
    if (!e->is_wanted || is_over(ps)) {
        e->is_wanted = false;
        return false;
    }
    const uint64_t now = rguard__now(ps->node);
    /* This node has refused a candidate, which may yet win without it. */
    if (rguard__term(ps->raft) != e->term) {
        e->term = rguard__term(ps->raft);
        e->due_ms = 0;
        rguard__timeout_start(&e->pause, now, ps->node->opt.heartbeat_ms);
    }
    unsigned rank = 0;
    if (!may_campaign || rguard__timeout_runs(&e->pause, now) || !nobody_leads(ps, &rank)) {
        e->due_ms = 0;
        return false;
    }
    /* Even the first waits a step, because a candidate's RequestVote follows its handshake. */
    if (e->due_ms == 0) {
        e->due_ms = now + (rank + 1) * rguard__rank_step_ms(ps->node);
    }
    if (now < e->due_ms) {
        rguard__arm(ps->node, RGUARD_TIMER_HANDOVER, e->due_ms - now);
        return false;
    }
    e->is_wanted = false;
    rguard__ranked_campaign_begins(ps);
    return true;
}

/* Tells whether this node has found a leader, or has taken part in an election. */
static bool is_over(const struct rguard_peers *ps)
{
    const struct raft *r = ps->raft;
    if (rguard__role(r) != RAFT_FOLLOWER || rguard__followed(r) != 0) {
        return true;
    }
    return rguard__term(r) != ps->restart_election.term && rguard__voted_for(r) != 0;
}

static bool is_connected(const struct rguard_node *node, uint64_t id)
{
    return node->net->has_host != NULL ? node->net->has_host(node->channel, id)
                                       : rguard__nonce_of(node, id) != 0;
}

/* Follows the table at the top of this file. */
static bool may_lead(const struct rguard_peers *ps, uint64_t id)
{
    if (is_connected(ps->node, id)) {
        const struct rguard_peer_state *c = rguard__peer_state(ps, id);
        return c == NULL || !c->handshake.does_not_lead;
    }
    const struct rguard_peer_state *c = rguard__peer_find(ps, id);
    if (c != NULL && c->was_gone) {
        return false;
    }
    return ps->restart_election.ticks <= SILENT_BEATS;
}

/* Returns the place of the voter @id in the order of campaigns. That order rotates with the group's id, so
 * that hosts share the leadership of many groups. */
static unsigned turn_of(const struct rguard_peers *ps, uint64_t id)
{
    const struct raft_configuration *members = rguard__members(ps->raft);
    unsigned before = 0;
    for (unsigned i = 0; i < members->n; i++) {
        before += members->servers[i].id < id;
    }
    return (unsigned)((before + ps->node->opt.group) % members->n);
}

/* Tells whether an election is needed and can be won. *@rank gets the number of voters that campaign earlier. */
static bool nobody_leads(const struct rguard_peers *ps, unsigned *rank)
{
    const struct raft_configuration *members = rguard__members(ps->raft);
    const uint64_t self = ps->node->opt.id;
    unsigned connected = 1, ahead = 0;
    if (!rguard__conf_votes(members, self)) {
        return false;
    }
    for (unsigned i = 0; i < members->n; i++) {
        const uint64_t id = members->servers[i].id;
        if (id == self) {
            continue;
        }
        if (may_lead(ps, id) && !RGUARD_TEST_OFF("spares_leader")) {
            return false;
        }
        if (members->servers[i].role == RAFT_VOTER && rguard__peer_state(ps, id) != NULL) {
            connected++;
            ahead += turn_of(ps, id) < turn_of(ps, self);
        }
    }
    *rank = ahead;
    return rguard__is_majority(members, connected);
}
