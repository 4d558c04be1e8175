/* SPDX-License-Identifier: Apache-2.0 */
/* What nodes say when disks are full. Three frames of three u64:
 *
 *     {LEFT, bytes, 0}       to the leader: my log can take so much. Forgotten unless it is repeated.
 *     {CALL, term, number}   from a leader that has no room for the barrier of a read, or changes the voters
 *     {HERE, term, number}   the answer of one that is still in that term
 *
 * When a majority has answered a roll call, nobody else had been elected when it began (ReadIndex;
 * @source Ongaro's thesis, 6.4). A term has one leader and one boot of it, so no number is used twice. */
#include "raftlog/protocol/peers.h"

#include <raftguard/testing.h>

enum { LEFT, CALL, HERE, BODY_BYTES = 24 };

static void tell(struct rguard_peers *ps, uint64_t peer, uint64_t kind, uint64_t a, uint64_t b)
{
    const struct rguard_contact *c = rguard__contact(ps, peer);
    uint8_t body[BODY_BYTES];
    if (c != NULL && (c->about.can & RGUARD_CAN_ROOM) != 0 && !ps->node->muted) {
        rguard__put64(rguard__put64(rguard__put64(body, kind), a), b);
        rguard__tell(ps->node, peer, RGUARD_FRAME_ROOM, body, sizeof body);
    }
}

void rguard__room_tell(struct rguard_peers *ps, uint64_t peer, uint64_t bytes)
{
    tell(ps, peer, LEFT, bytes, 0);
}

uint64_t rguard__room_of(struct rguard_peers *ps, uint64_t peer)
{
    for (unsigned i = 0; i < ps->n_contacts; i++) {
        struct rguard_contact *c = &ps->contacts[i];
        if (c->peer == peer && c->room_until_ms != 0) {
            c->room_until_ms = rguard__now(ps->node) < c->room_until_ms ? c->room_until_ms : 0;
            return c->room_until_ms != 0 ? c->room : UINT64_MAX;
        }
    }
    return UINT64_MAX;
}

void rguard__roll_call_begin(struct rguard_peers *ps)
{
    ps->roll_call++;
    rguard__roll_call_ask(ps);
}

void rguard__roll_call_ask(struct rguard_peers *ps)
{
    for (unsigned i = 0; i < ps->n_contacts; i++) {
        tell(ps, ps->contacts[i].peer, CALL, rguard__term(ps->raft), ps->roll_call);
    }
}

bool rguard__roll_call_passed(struct rguard_peers *ps)
{
    const struct raft_configuration *members = rguard__members(ps->raft);
    unsigned here = rguard__conf_votes(members, ps->node->opt.id);
    for (unsigned i = 0; i < ps->n_contacts; i++) {
        const struct rguard_contact *c = &ps->contacts[i];
        here += c->called == ps->roll_call &&
                (rguard__conf_votes(members, c->peer) || RGUARD_TEST_OFF("read_voters"));
    }
    return here > rguard__conf_voters(members) / 2 || RGUARD_TEST_OFF("roll_call");
}

void rguard__room_frame(struct rguard_peers *ps, uint64_t peer, const uint8_t *body, size_t len)
{
    struct rguard_contact *c = rguard__contact(ps, peer);
    if (c == NULL || len < BODY_BYTES) {
        return;
    }
    const uint64_t kind = rguard__get64(body), a = rguard__get64(body + 8),
                   b = rguard__get64(body + 16);
    const bool same_term = a == rguard__term(ps->raft);
    if (kind == LEFT) {
        c->room = a;
        c->room_until_ms = rguard__now(ps->node) + ps->node->opt.election_ms;
    } else if (kind == CALL && same_term && !rguard__is_learner(ps->node)) {
        tell(ps, peer, HERE, a, b); /* a learner may have forgotten a later term */
    } else if (kind == HERE && same_term && b <= ps->roll_call && b > c->called) {
        c->called = b;
    }
}
