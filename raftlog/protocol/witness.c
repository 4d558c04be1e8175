/* SPDX-License-Identifier: Apache-2.0 */
/* Questions about digests, and their answers. Probation and agreement both ask this way.
 *
 *     question {index u64}
 *     answer   {index, digest, known u64}
 *
 * A peer that has not applied that far answers with the newest digest it has, and again when it has
 * come so far. One that no longer remembers says so. Questions may be lost: RGUARD_TIMER_PROBE has
 * them asked again. */
#include "raftlog/protocol/peers.h"

#include <sys/param.h>

void rguard__witness_ask_once(struct rguard_peers *ps, uint64_t index)
{
    const struct raft *r = ps->raft;
    uint8_t body[8];
    rguard__put64(body, index);
    for (unsigned i = 0; i < rguard__members(r)->n; i++) {
        if (rguard__members(r)->servers[i].id != ps->node->opt.id) {
            rguard__tell(ps->node, rguard__members(r)->servers[i].id, RGUARD_FRAME_DIGEST_ASK, body,
                         sizeof body);
        }
    }
}

void rguard__witness_ask(struct rguard_peers *ps, uint64_t index)
{
    rguard__witness_ask_once(ps, index);
    rguard__arm(ps->node, RGUARD_TIMER_PROBE, ps->node->opt.heartbeat_ms);
}

static void answer(struct rguard_peers *ps, uint64_t peer, uint64_t index)
{
    const struct rguard_digest_at *d = rguard__digest_at(ps->digests, index);
    uint8_t body[24];
    /* Replicas on probation testify too: two that agree are a quorum of three, and a cluster in
     * which everybody waited for somebody else's word would have no candidate. */
    bool known = d != NULL;
    if (ps->node->muted) {
        return;
    }
    uint8_t *p = rguard__put64(body, index);
    p = rguard__put64(p, known ? d->digest : 0);
    rguard__put64(p, known);
    rguard__tell(ps->node, peer, RGUARD_FRAME_DIGEST, body, sizeof body);
}

/* A question about an entry that is not applied here yet is answered when it is: the victim of a
 * leader fault has applied what its followers do not know to be committed. One question a peer. */
static void asked(struct rguard_peers *ps, uint64_t peer, uint64_t index)
{
    struct rguard_witness *w = &ps->witness;
    /* A durable state may be ahead of the replay, which goes nowhere while nobody leads. */
    const uint64_t reached = MAX(rguard__applied(ps->raft), ps->digests->index);
    const struct rguard_digest_at *d = rguard__digest_newest(ps->digests, reached);
    unsigned i = 0;
    if (index <= reached) {
        answer(ps, peer, index);
        return;
    }
    if (d != NULL) {
        answer(ps, peer, d->index);
    }
    while (i < w->n_asked && w->asked[i].peer != peer) {
        i++;
    }
    if (i < RGUARD_CHANNEL_MAX_PEERS) {
        w->asked[i] = (struct rguard_digest_asked){.peer = peer, .index = index};
        w->n_asked += i == w->n_asked;
    }
}

void rguard__witness_settle(struct rguard_peers *ps)
{
    struct rguard_witness *w = &ps->witness;
    for (unsigned i = 0; i < w->n_asked;) {
        struct rguard_digest_asked q = w->asked[i];
        if (q.index > rguard__applied(ps->raft)) {
            i++;
            continue;
        }
        w->asked[i] = w->asked[--w->n_asked];
        answer(ps, q.peer, q.index);
    }
}

bool rguard__witness_frame(struct rguard_peers *ps, uint64_t peer, uint16_t type,
                           const uint8_t *body, size_t len, struct rguard_digest_heard *heard)
{
    if (type == RGUARD_FRAME_DIGEST_ASK && len == 8) {
        asked(ps, peer, rguard__get64(body));
    }
    if (type != RGUARD_FRAME_DIGEST || len != 24 || rguard__get64(body + 16) > 1) {
        return false;
    }
    *heard = (struct rguard_digest_heard){.peer = peer,
                                          .index = rguard__get64(body),
                                          .digest = rguard__get64(body + 8),
                                          .known = rguard__get64(body + 16) == 1};
    return true;
}

void rguard__comparisons_void(struct rguard_peers *ps)
{
    ps->probation.index = ps->agreement.index = 0;
}
