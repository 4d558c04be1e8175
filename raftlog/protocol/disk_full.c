/* SPDX-License-Identifier: Apache-2.0 */
/* The messages that keep a cluster working when disks are full. Each is three u64:
 *
 *     {FREE_SPACE, bytes, 0}          A follower tells the leader how much its log can take. The
 *                                     leader forgets that unless it is repeated.
 *     {READ_INDEX, term, round}       A leader asks whether it still leads. It does so when it has
 *                                     no space for a read's barrier entry, or changes the voters.
 *     {READ_INDEX_ACK, term, round}   A peer replies that it is still in that term.
 *
 * Invariant: when a majority has acknowledged a round, no other leader had been elected when the
 * round began (@source Ongaro's thesis, 6.4). A term has one leader and one boot of it, so no round
 * number is used twice in a term. */
#include "raftlog/protocol/protocol.h"

#include <raftguard/testing.h>

enum { FREE_SPACE, READ_INDEX, READ_INDEX_ACK, BODY_BYTES = 24 };

/* Sends one message, unless this node is muted or @peer does not support it. */
static void tell(struct rguard_peers *ps, uint64_t peer, uint64_t kind, uint64_t a, uint64_t b)
{
    const struct rguard_peer_state *c = rguard__peer_state(ps, peer);
    uint8_t body[BODY_BYTES];
    if (c != NULL && (c->handshake.can & RGUARD_CAN_DISK_FULL) != 0 && !ps->node->muted) {
        rguard__put64(rguard__put64(rguard__put64(body, kind), a), b);
        rguard__tell(ps->node, peer, RGUARD_FRAME_DISK_FULL, body, sizeof body);
    }
}

void rguard__free_space_report(struct rguard_peers *ps, uint64_t peer, uint64_t bytes)
{
    tell(ps, peer, FREE_SPACE, bytes, 0);
}

uint64_t rguard__free_space_of(struct rguard_peers *ps, uint64_t peer)
{
    for (unsigned i = 0; i < ps->n_states; i++) {
        struct rguard_peer_state *c = &ps->states[i];
        if (c->peer == peer && c->free_space_until_ms != 0) {
            c->free_space_until_ms =
                rguard__now(ps->node) < c->free_space_until_ms ? c->free_space_until_ms : 0;
            return c->free_space_until_ms != 0 ? c->free_space : UINT64_MAX;
        }
    }
    return UINT64_MAX;
}

void rguard__read_index_begin(struct rguard_peers *ps)
{
    ps->read_index_round++;
    rguard__read_index_ask(ps);
}

void rguard__read_index_ask(struct rguard_peers *ps)
{
    for (unsigned i = 0; i < ps->n_states; i++) {
        tell(ps, ps->states[i].peer, READ_INDEX, rguard__term(ps->raft), ps->read_index_round);
    }
}

bool rguard__read_index_confirmed(struct rguard_peers *ps)
{
    const struct raft_configuration *members = rguard__members(ps->raft);
    unsigned here = rguard__conf_votes(members, ps->node->opt.id);
    for (unsigned i = 0; i < ps->n_states; i++) {
        const struct rguard_peer_state *c = &ps->states[i];
        here += c->read_index_acked == ps->read_index_round &&
                (rguard__conf_votes(members, c->peer) || RGUARD_TEST_OFF("read_voters"));
    }
    return here > rguard__conf_voters(members) / 2 || RGUARD_TEST_OFF("roll_call");
}

void rguard__disk_full_frame(struct rguard_peers *ps, uint64_t peer, const uint8_t *body,
                             size_t len)
{
    struct rguard_peer_state *c = rguard__peer_state(ps, peer);
    if (c == NULL || len < BODY_BYTES) {
        return;
    }
    const uint64_t kind = rguard__get64(body), a = rguard__get64(body + 8),
                   b = rguard__get64(body + 16);
    const bool same_term = a == rguard__term(ps->raft);
    if (kind == FREE_SPACE) {
        c->free_space = a;
        c->free_space_until_ms = rguard__now(ps->node) + ps->node->opt.election_ms;
    } else if (kind == READ_INDEX && same_term && !rguard__is_recovering(ps->node)) {
        /* A recovering member does not reply, because it may have forgotten a later term. */
        tell(ps, peer, READ_INDEX_ACK, a, b);
    } else if (kind == READ_INDEX_ACK && same_term && b <= ps->read_index_round &&
               b > c->read_index_acked) {
        c->read_index_acked = b;
    }
}
