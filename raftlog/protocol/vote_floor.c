/* SPDX-License-Identifier: Apache-2.0 */
/* How a replica gets rid of its vote floor: rules 3 to 5 of node/vote_floor.h.
 *
 * RULE 4. The node asks its peers where their logs end. An entry that was committed with its help
 * is in the log of every leader of its term or a later one, and in the longest log among all other
 * voters. Only answers to this process count, because it has lost nothing since it started.
 *
 * A voter that has lost entries cannot tell where its log ended. A node whose floor stems only from
 * a crash with no sign of a loss goes on without that voter's answer. Otherwise one damaged disk
 * would stop a cluster after a power failure. A voter that lacks only the cluster's first state has lost
 * nothing that it helped to commit, so it answers like any other.
 *
 * RULE 5. A leader that hears of a recovering member appends an entry that announces its return.
 * The member acknowledges only what is committed, so a majority of the others commits that entry.
 * From then on every leader has it. A candidate that holds a forgotten vote lacks it, and needs a
 * vote from that majority, so it cannot win any more (tests/model/five_voters.pml). Of two voters,
 * the one that has not forgotten has everything, so the entry counts as soon as it is stored. */
#include "raftlog/protocol/repair.h"

#include "guard/support/testing.h"

/* ---- rule 4: where the others' logs end ------------------------------------------------------ */

void rguard__log_ends_ask(struct rguard_peers *ps)
{
    struct rguard_repair_msg ask = {.kind = RGUARD_REPAIR_MSG_ENDS_ASK, .echo = ps->node->nonce};
    uint64_t vote;
    rguard_wal_meta_get(ps->node->wal, &ask.term, &vote);
    rguard__repair_msg_send(ps, 0, ask);
}

/* Term 1 has no leader. So a node whose noted floor lies in it lacks only its cluster's first state. */
static bool lacks_only_first_state(const struct rguard_node *node)
{
    return !rguard__floor_is_unknown(node) && node->floor.noted.term == 1;
}

void rguard__log_ends_answer(struct rguard_peers *ps, uint64_t peer,
                             const struct rguard_repair_msg *a)
{
    const struct raft *r = ps->raft;
    struct rguard_repair_msg answer = {.kind = RGUARD_REPAIR_MSG_LOST, .echo = a->echo};
    if (rguard__has_started(ps->node) &&
        (!rguard__is_recovering(ps->node) || lacks_only_first_state(ps->node) ||
         RGUARD_TEST_OFF("floor_silent"))) {
        const bool leads =
            rguard__leads(r) && (rguard__term(r) >= a->term || RGUARD_TEST_OFF("floor_old_leader"));
        answer.kind = leads ? RGUARD_REPAIR_MSG_LEADS : RGUARD_REPAIR_MSG_ENDS;
        answer.index = rguard__log_last(r);
        answer.term = rguard__log_term(r, answer.index);
    }
    rguard__repair_msg_send(ps, peer, answer);
}

/* Keeps the shorter of two log ends. Any answer since this process started is a safe floor, and the
 * shortest is reached soonest. */
static void keep_shortest(struct rguard_peer_end *known, struct rguard_log_end heard)
{
    if (!known->is_known || rguard__log_reaches(known->end, heard)) {
        *known = (struct rguard_peer_end){heard, true};
    }
}

bool rguard__log_ends_on_reply(struct rguard_peers *ps, uint64_t peer,
                               const struct rguard_repair_msg *a)
{
    struct rguard_peer_state *c = rguard__peer_find(ps, peer);
    const struct rguard_log_end heard = {a->term, a->index};
    /* A peer that has lost entries may have lost the cluster id too, so its id is not checked. */
    const bool lost = a->kind == RGUARD_REPAIR_MSG_LOST;
    if (c == NULL || a->echo != ps->node->nonce ||
        (!lost && rguard__peer_status(ps, peer) != RGUARD_PEER_SAME_CLUSTER &&
         !rguard__repair_msg_is_ours(ps, a))) {
        return false;
    }
    if (lost && !ps->node->floor.is_precaution) {
        return true;
    }
    if (a->kind == RGUARD_REPAIR_MSG_LEADS) {
        keep_shortest(&ps->leader_end, heard);
    }
    keep_shortest(&c->log_end, heard);
    return true;
}

/* Tells whether there is an @answer, and a log that ends at @end reaches it. */
static bool reaches(struct rguard_log_end end, struct rguard_peer_end answer)
{
    return answer.is_known && rguard__log_reaches(end, answer.end);
}

/* Tells whether every other voter has answered, and a log that ends at @end reaches all
 * of theirs. */
static bool reaches_all_other_voters(const struct rguard_peers *ps, struct rguard_log_end end)
{
    const struct raft_configuration *members = rguard__members(ps->raft);
    for (unsigned k = 0; k < members->n; k++) {
        const struct raft_server *s = &members->servers[k];
        const struct rguard_peer_state *c = rguard__peer_find(ps, s->id);
        if (s->role == RAFT_VOTER && s->id != ps->node->opt.id &&
            (c == NULL || !reaches(end, c->log_end))) {
            return false;
        }
    }
    return members->n > 0;
}

/* Tells whether a log that ends at @end reaches the vote floor as rule 4 lowers it. A node that has
 * given up entries may no longer know who the voters are, so only a leader's answer counts
 * for it, unless it has given up nothing but the first state. */
static bool reaches_lowered_floor(const struct rguard_peers *ps, struct rguard_log_end end)
{
    if (rguard__floor_is_unknown(ps->node)) {
        return false;
    }
    const bool knows_voters =
        !rguard__is_recovering(ps->node) ||
        (lacks_only_first_state(ps->node) && rguard__log_reaches(end, ps->node->floor.noted));
    return reaches(end, ps->leader_end) || (knows_voters && reaches_all_other_voters(ps, end));
}

bool rguard__floor_admits(const struct rguard_peers *ps, const struct raft_request_vote *v)
{
    const struct rguard_log_end end = {v->last_log_term, v->last_log_index};
    return rguard__may_vote_for(ps->node, end) || reaches_lowered_floor(ps, end);
}

/* ---- rule 5: a leader announces who has returned --------------------------------------------- */

/* Tells whether this node is one of exactly two voters. The configuration must be committed, or
 * there may still be a third voter. */
static bool is_one_of_two(const struct rguard_peers *ps)
{
    const struct raft *r = ps->raft;
    return rguard__conf_voters(rguard__members(r)) == 2 &&
           rguard__conf_votes(rguard__members(r), ps->node->opt.id) &&
           (rguard__log_configuration(r, rguard__committed(r) + 1, rguard__log_last(r)) == 0 ||
            RGUARD_TEST_OFF("floor_pair"));
}

/* Lets a leader append the control entry that announces a recovering member's return. It does so as
 * soon as the member has stored something, and again at a @tick if a snapshot has taken the member
 * past that entry. */
static void announce_returns(struct rguard_peers *ps, bool tick)
{
    const struct raft *r = ps->raft;
    if (!rguard__leads(r) || !rguard__may(ps->node, RGUARD_MAY_TALK)) {
        return;
    }
    FOR_EACH_PEER (c, ps) {
        if (rguard__barrier_is_busy(&ps->identity.barrier) || c->handshake.returning == 0 ||
            c->boot.status != RGUARD_PEER_SAME_CLUSTER || !rguard__peer_is_present(ps, c)) {
            continue;
        }
        uint64_t has = rguard__progress(r, c->peer).has;
        if (has > c->boot.announced_at ||
            (tick && c->boot.announced_at != 0 && has == c->boot.announced_at)) {
            bool pair = is_one_of_two(ps) && rguard__conf_votes(rguard__members(r), c->peer);
            c->boot.announced_at = rguard__control_entry_append(
                ps, pair ? RGUARD_CONTROL_RETURNED_OF_TWO : RGUARD_CONTROL_RETURNED, c->peer,
                c->handshake.returning);
        }
    }
}

/* A voter that was down when the cluster began may not recognise it, and then has no vote. A node
 * that has bootstrapped the cluster expects such a voter for this many election timeouts. */
#define LATE_VOTER_TIMEOUTS 30u

static bool has_shown_cluster_id(const struct rguard_peers *ps, uint64_t peer)
{
    const struct rguard_peer_state *c = rguard__peer_find(ps, peer);
    return c != NULL && c->handshake.cluster != 0;
}

bool rguard__any_voter_may_lack_vote(struct rguard_peers *ps)
{
    const struct raft_configuration *members = rguard__members(ps->raft);
    const struct rguard_node *node = ps->node;
    if (!rguard__leads(ps->raft)) {
        return false;
    }
    const bool is_young =
        ps->founding.founder && rguard__now(node) - ps->founding.since_ms <
                                    (uint64_t)LATE_VOTER_TIMEOUTS * node->opt.election_ms;
    /* The entry with the id may commit in the very step that would let a change through. */
    const bool has_id = node->member.cluster != 0 || ps->identity.assigned != 0;
    for (unsigned i = 0; i < members->n && has_id; i++) {
        const struct raft_server *s = &members->servers[i];
        if (s->role == RAFT_VOTER && s->id != node->opt.id && !has_shown_cluster_id(ps, s->id) &&
            (is_young || rguard__peer_status(ps, s->id) == RGUARD_PEER_UNPROVEN)) {
            return true;
        }
    }
    return rguard__any_voter_is_recovering(ps);
}

/* Tells whether the entry that announces this node's return has taken effect. */
static bool return_is_committed(const struct rguard_peers *ps)
{
    RGUARD_TEST_ASSERT(rguard__floor_is_unknown(ps->node));
    const struct rguard_identity *i = &ps->identity;
    const struct raft *r = ps->raft;
    if (rguard__applied(r) > 0 && rguard__applied(r) >= ps->libraft->committed &&
        RGUARD_TEST_OFF("whole")) {
        return true; /* A test plants this bug, which trusts any node that claims to lead. */
    }
    return i->return_at != 0 &&
           (i->return_counts_stored ? rguard__stored(r) : rguard__applied(r)) >= i->return_at;
}

/* ---- rule 3: the floor ends ------------------------------------------------------------------ */

void rguard__floor_check(struct rguard_peers *ps)
{
    if (!rguard__has_floor(ps->node)) {
        return;
    }
    const uint64_t stored = rguard__stored(ps->raft);
    const struct rguard_log_end end = {rguard__log_term(ps->raft, stored), stored};
    if (rguard__floor_is_unknown(ps->node)
            ? return_is_committed(ps)
            : rguard__floor_is_reached(ps->node, end) || reaches_lowered_floor(ps, end)) {
        rguard__identity_mark_intact(ps);
    }
}

void rguard__floor_process(struct rguard_peers *ps)
{
    rguard__floor_check(ps);
    if (rguard__leads(ps->raft) && rguard__is_recovering(ps->node)) {
        /* This node led a cluster whose bootstrap never took effect. */
        rguard__step_down(ps->libraft);
    }
    announce_returns(ps, false);
}

void rguard__floor_tick(struct rguard_peers *ps)
{
    if (rguard__has_floor(ps->node) && !rguard__floor_is_unknown(ps->node)) {
        rguard__log_ends_ask(ps);
    }
    announce_returns(ps, true);
}
