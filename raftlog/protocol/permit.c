/* SPDX-License-Identifier: Apache-2.0 */
/* A leader permits a member to give up its log. It appends an entry after it has heard the
 * question, and waits until a majority of all voters has that, not counting the member or any
 * learner. This proves that it still leads, so that it has all that was ever committed, and that
 * the cluster works without the member.
 *
 * The member stays in the configuration and comes back with a vote floor. To remove it would
 * make the majority smaller just when a copy is missing.
 *
 * Invariant: one at a time. Nobody gets a turn while another has it, or while a voter learns,
 * unless that takes so long that it may never end. The majority is needed in any case. */
#include "raftlog/protocol/aid.h"

#include <raftguard/testing.h>

#define TURN  4u  /* election timeouts: for the proof, and then until it is known as a learner */
#define STUCK 50u /* election timeouts for which the same learners hold others up */

/* One number for the present returns of all voters; 0: none learns. */
static uint64_t learners(struct rguard_peers *ps)
{
    uint64_t all = 0;
    for (const struct rguard_contact *c = ps->contacts; c < ps->contacts + ps->n_contacts; c++) {
        if (rguard__contact_learns(ps, c->peer) &&
            rguard__conf_votes(rguard__members(ps->raft), c->peer)) {
            all += c->about.returning;
        }
    }
    return all;
}

static bool waits_for_learners(struct rguard_peers *ps, struct rguard_permit *p)
{
    const uint64_t now = rguard__now(ps->node), present = learners(ps);
    if (present != p->learners || RGUARD_TEST_OFF("resync_stuck")) {
        p->learners = present;
        p->learners_ms = now;
    }
    return present != 0 && now - p->learners_ms < (uint64_t)STUCK * ps->node->opt.election_ms;
}

static bool is_its_turn(struct rguard_peers *ps, struct rguard_permit *p, uint64_t peer)
{
    bool taken = p->peer != 0 && p->peer != peer &&
                 rguard__now(ps->node) - p->since_ms < (uint64_t)TURN * ps->node->opt.election_ms;
    return (!taken && (rguard__contact_learns(ps, peer) || !waits_for_learners(ps, p))) ||
           RGUARD_TEST_OFF("resync_turn");
}

static bool others_have(struct rguard_peers *ps, uint64_t peer, uint64_t index)
{
    const struct raft_configuration *members = rguard__members(ps->raft);
    unsigned have = 0;
    for (unsigned i = 0; i < members->n; i++) {
        const struct raft_server *s = &members->servers[i];
        const uint64_t has = s->id == ps->node->opt.id ? rguard__stored(ps->raft)
                                                       : rguard__progress(ps->raft, s->id).has;
        have += s->role == RAFT_VOTER && s->id != peer && has >= index &&
                !rguard__contact_learns(ps, s->id);
    }
    return (have > rguard__conf_voters(members) / 2 && rguard__committed(ps->raft) >= index) ||
           RGUARD_TEST_OFF("resync_majority");
}

void rguard__permit_consider(struct rguard_peers *ps, struct rguard_permit *p, uint64_t peer,
                             uint64_t echo)
{
    const uint64_t term = rguard__term(ps->raft);
    if (!rguard__takes_proposals(ps->raft) || !rguard__members_committed(ps->libraft) ||
        rguard__conf_find(rguard__members(ps->raft), peer) == NULL || !is_its_turn(ps, p, peer)) {
        return;
    }
    if (p->peer != peer || p->echo != echo || p->term != term) {
        if (p->barrier.busy || rguard__barrier(ps->raft, &p->barrier) != 0) {
            return;
        }
        p->peer = peer;
        p->echo = echo;
        p->term = term;
        p->proof = p->barrier.request.index;
        p->given = false;
        p->since_ms = rguard__now(ps->node);
    }
    if (!others_have(ps, peer, p->proof)) {
        return; /* its turn runs out: the one who is missed may be waiting for it */
    }
    p->since_ms = rguard__now(ps->node);
    if (!p->given) {
        p->given = true;
        rguard__say(ps->node, RGUARD_LOG_WARN, "member %llu may re-sync", (unsigned long long)peer);
    }
    rguard__aid_send(ps, peer,
                     (struct rguard_aid){.kind = RGUARD_AID_YOU_MAY, .echo = echo, .term = term});
}
