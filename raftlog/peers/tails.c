/* SPDX-License-Identifier: Apache-2.0 */
/* The voting rule RGUARD_TORN_WAIT. A batch that was dropped as torn may have been acknowledged. If
 * it counted for a commit, then it is in the log of any leader of this node's term or a later one,
 * and in the most up-to-date log of all other voters. The node asks where those end, and votes as
 * if its own log ended there. */
#include "raftlog/peers/aid.h"

#include <raftguard/testing.h>

void rguard__tails_ask(struct rguard_peers *ps)
{
    rguard__aid_send(
        ps, 0,
        (struct rguard_aid){
            .kind = RGUARD_AID_ENDS_ASK, .echo = ps->node->nonce, .term = rguard__term(ps->raft)});
}

void rguard__tails_answer(struct rguard_peers *ps, uint64_t peer, const struct rguard_aid *a)
{
    const struct raft *r = ps->raft;
    const bool leads = rguard__leads(r) && rguard__term(r) >= a->term;
    if (ps->node->started && !rguard__is_learner(ps->node)) {
        rguard__aid_send(ps, peer,
                         (struct rguard_aid){.kind = leads ? RGUARD_AID_LEADS : RGUARD_AID_ENDS,
                                             .echo = a->echo,
                                             .term = rguard__log_term(r, rguard__log_last(r)),
                                             .index = rguard__log_last(r)});
    }
}

static unsigned place_of(const struct rguard_tails *t, uint64_t peer)
{
    unsigned i = 0;
    while (i < t->n && t->each[i].peer != peer) {
        i++;
    }
    return i;
}

static bool reaches(struct rguard_tail tail, uint64_t term, uint64_t index)
{
    return term != tail.term ? term > tail.term : index >= tail.index;
}

/* Any answer since the start is good enough, so the shortest counts. */
static void shorten(struct rguard_tail *known, struct rguard_tail heard)
{
    if (known->peer == 0 || reaches(heard, known->term, known->index)) {
        *known = heard;
    }
}

void rguard__tails_hear(struct rguard_tails *t, uint64_t peer, const struct rguard_aid *a)
{
    const struct rguard_tail heard = {peer, a->term, a->index};
    const unsigned i = place_of(t, peer);
    if (a->kind == RGUARD_AID_LEADS) {
        shorten(&t->leader, heard);
    }
    if (i < RGUARD_CHANNEL_MAX_PEERS) {
        shorten(&t->each[i], heard);
        t->n += i == t->n;
    }
}

bool rguard__tails_within(const struct rguard_peers *ps, const struct rguard_tails *t,
                          uint64_t term, uint64_t index)
{
    const struct raft_configuration *members = rguard__members(ps->raft);
    if ((t->leader.peer != 0 && reaches(t->leader, term, index)) || RGUARD_TEST_OFF("torn_wait")) {
        return true;
    }
    for (unsigned k = 0; k < members->n; k++) {
        const struct raft_server *s = &members->servers[k];
        const unsigned i = place_of(t, s->id);
        if (s->role == RAFT_VOTER && s->id != ps->node->opt.id &&
            (i == t->n || !reaches(t->each[i], term, index))) {
            return false;
        }
    }
    return true;
}
