/* SPDX-License-Identifier: Apache-2.0 */
/* Workarounds for these symptoms: nobody leads, two lead, or no leader stays.
 *
 * For example, a member is cut off, loses an election, and from then on raises its term without
 * asking first. When the network heals it deposes a healthy leader. Here each new attempt begins
 * with a pre-vote (D28).
 *
 * storage/log.c enforces one vote for each term (D5, D14).
 *
 * Tests: tests/unit/test_workarounds.c, and the schedules of the same numbers in
 * tests/sim/schedules. */
#include "guard/support/testing.h"
#include "raftlog/libraft/workarounds.h"

#include <stdlib.h>

/* ---- D8: a dead leader is replaced late ------------------------------------------------------ */

/* libraft refuses a vote for as long as it remembers an old leader. Once that leader has been
 * silent for a full election timeout, a follower marks the request as allowed to disrupt it. A
 * leader never does. */

static bool leader_is_silent(const struct rguard_libraft *lr)
{
    return rguard__now(lr->node) - lr->leader_heard_ms >= lr->node->opt.election_ms;
}

void rguard__allow_disruption(const struct rguard_libraft *lr, struct raft_request_vote *v)
{
    if (lr->raft->state == RAFT_FOLLOWER && leader_is_silent(lr) && !RGUARD_TEST_OFF("d8")) {
        v->disrupt_leader = true;
    }
}

/* ---- D16: one term has two histories --------------------------------------------------------- */

/* A cluster's only voter takes the lead without an election, in its current term, which may have
 * had another leader. After a restart it leads that term again, although non-voters may hold
 * entries of it that the voter no longer has. So it is given a new term and its own vote first. */

static bool lone_voter(const struct raft *r)
{
    return rguard__conf_lone(&r->configuration, r->id);
}

/* A tick that comes too early is skipped, because libraft reads the clock later and might find
 * that the timeout has passed. */
bool rguard__lone_tick(struct rguard_libraft *lr)
{
    const struct raft *r = lr->raft;
    if (r->state != RAFT_FOLLOWER || !lone_voter(r) || RGUARD_TEST_OFF("d16")) {
        return true;
    }
    if (rguard__now(lr->node) - r->election_timer_start <
        r->follower_state.randomized_election_timeout) {
        return false;
    }
    rguard__lone_candidate(lr);
    return true;
}

/* A handover calls this too, through rguard__campaign(). */
void rguard__lone_candidate(struct rguard_libraft *lr)
{
    struct raft *r = lr->raft;
    if (r->state != RAFT_FOLLOWER || !lone_voter(r) || RGUARD_TEST_OFF("d16")) {
        return;
    }
    if (lr->io.set_term(&lr->io, r->current_term + 1) == 0 &&
        lr->io.set_vote(&lr->io, r->id) == 0) {
        r->current_term++;
        r->voted_for = r->id;
    }
}

/* ---- D17: nobody leads after a removal that was cut short ------------------------------------ */

/* A server stands for election only if its newest configuration makes it a voter. If it alone
 * has the entry that removes it, the others need its vote, its log is the longest, and nobody
 * ever leads. So it goes on standing until it knows that entry to be committed, without counting
 * its own vote (Ongaro 4.2.2). */

/* Tells whether a configuration that may never be committed has taken this server's vote away. */
static bool is_left_out(const struct rguard_libraft *lr)
{
    const struct raft *r = lr->raft;
    struct raft_configuration before;
    raft_index last = rguard__log_configuration(r, r->commit_index + 1, rguard__log_last(r));
    if (last == 0 || rguard__conf_votes(&r->configuration, r->id) ||
        rguard__conf_voters(&r->configuration) == 0) {
        return false;
    }
    last = rguard__log_configuration(r, 1, last - 1);
    if (last == 0) {
        return rguard__conf_votes(&lr->base_conf, r->id);
    }
    if (rguard__conf_of_entry(&rguard__log_entry(r, last)->buf, &before) != 0) {
        return false;
    }
    bool voted = rguard__conf_votes(&before, r->id);
    raft_configuration_close(&before);
    return voted;
}

/* Gives libraft a copy of the configuration in which this server is a voter, until
 * rguard__end_pose(). Returns false if memory is short. */
static bool pose_as_voter(struct raft *r)
{
    const struct raft_configuration own = r->configuration;
    struct raft_server *servers = calloc(own.n + 1u, sizeof *servers);
    unsigned self = own.n;
    if (servers == NULL) {
        return false;
    }
    for (unsigned i = 0; i < own.n; i++) {
        servers[i] = own.servers[i];
        self = servers[i].id == r->id ? i : self;
    }
    servers[self] = (struct raft_server){.id = r->id, .address = r->address, .role = RAFT_VOTER};
    r->configuration = (struct raft_configuration){servers, own.n + (self == own.n)};
    return true;
}

void rguard__end_pose(struct raft *r, struct raft_configuration own)
{
    RGUARD_ASSERT(r->configuration.servers != own.servers);
    free(r->configuration.servers);
    r->configuration = own;
}

/* The server poses as a voter for just this tick, in which libraft makes it a candidate. */
void rguard__left_out_tick(struct rguard_libraft *lr)
{
    struct raft *r = lr->raft;
    const struct raft_configuration own = r->configuration;
    if (r->state != RAFT_FOLLOWER || RGUARD_TEST_OFF("d17") ||
        rguard__now(lr->node) - r->election_timer_start <
            r->follower_state.randomized_election_timeout ||
        !is_left_out(lr)) {
        return;
    }
    if (!pose_as_voter(r)) {
        return;
    }
    lr->tick_cb(&lr->io);
    rguard__end_pose(r, own);
}

/* A candidate that is no voter is shown to libraft as one more voter. This sets its own vote so
 * that it wins with exactly a majority of the real @voters. If they are odd in number, the extra
 * voter has raised the majority by one, and its own vote makes up for that. */
static void even_out_own_vote(struct raft *r, unsigned voters)
{
    RGUARD_TEST_ASSERT(rguard__conf_votes(&r->configuration, r->id));
    unsigned self = 0;
    for (const struct raft_server *s = r->configuration.servers; s->id != r->id; s++) {
        self += s->role == RAFT_VOTER;
    }
    RGUARD_RAFT_VOTE(r, self) = voters % 2 == 1 || RGUARD_TEST_OFF("removed_vote");
}

/* libraft cannot handle a candidate that is no voter, so such a candidate poses as one. */
void rguard__candidate_step(struct rguard_libraft *lr, struct raft_message *m)
{
    RGUARD_ASSERT(m == NULL || m->type == RAFT_IO_REQUEST_VOTE_RESULT);
    struct raft *r = lr->raft;
    const struct raft_configuration own = r->configuration;
    const bool left_out = !rguard__conf_votes(&own, r->id);
    if (left_out) {
        if (!pose_as_voter(r)) {
            return;
        }
        even_out_own_vote(r, rguard__conf_voters(&own));
    }
    if (m != NULL) {
        lr->recv_cb(&lr->io, m);
    } else {
        lr->tick_cb(&lr->io);
    }
    if (left_out) {
        rguard__end_pose(r, own);
    }
}

/* ---- D18: nobody leads, because the longest log has an old term ------------------------------ */

/* libraft refuses a pre-vote with the term of the request. A node with the longest log and an
 * old term never hears of the new term, is refused because of it, and refuses everybody else, so
 * nobody ever leads. The workaround puts the refuser's own term into the refusal if that is
 * higher. */

void rguard__tell_own_term(const struct raft *r, struct raft_request_vote_result *v)
{
    if (!v->vote_granted && v->term < r->current_term && !RGUARD_TEST_OFF("d18")) {
        v->term = r->current_term;
    }
}

/* ---- D22: nobody leads after a promotion that was cut short ---------------------------------- */

/* A server votes only if its own configuration makes it a voter. One that was promoted by an
 * entry which it has not received yet is needed for a majority, but refuses. It is for the
 * candidate to decide whose vote counts (Ongaro 4.1.1), so the server poses as a voter while it
 * handles the request. */

void rguard__set_own_role(struct raft *r, int role)
{
    for (unsigned i = 0; i < r->configuration.n; i++) {
        if (r->configuration.servers[i].id == r->id) {
            r->configuration.servers[i].role = role;
        }
    }
}

/* This also covers a server that is no member at all, after a removal that only its own log has. */
bool rguard__lend_vote(struct raft *r, const struct raft_message *m)
{
    return m->type == RAFT_IO_REQUEST_VOTE && !rguard__conf_votes(&r->configuration, r->id) &&
           !RGUARD_TEST_OFF("d22") && pose_as_voter(r);
}

/* ---- D28: one member deposes every leader ---------------------------------------------------- */

/* libraft repeats a failed election without a pre-vote and, after a handover, with the right to
 * disrupt a leader. A candidate that is cut off, or removed without knowing, would then depose every
 * leader. This workaround makes each new attempt begin with a pre-vote. */

void rguard__begin_with_pre_vote(struct rguard_libraft *lr)
{
    struct raft *r = lr->raft;
    if (r->state == RAFT_CANDIDATE && !RGUARD_TEST_OFF("d28") &&
        rguard__now(lr->node) - r->election_timer_start >=
            r->candidate_state.randomized_election_timeout) {
        r->candidate_state.disrupt_leader = false;
        r->candidate_state.in_pre_vote = r->pre_vote;
    }
}
