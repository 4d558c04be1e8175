/* SPDX-License-Identifier: Apache-2.0 */
/* A snapshot outlives the entries that could prove it wrong, and others may be made from it. So before
 * one is stored, a peer vouches for it: it has the same digest at the same entry. That is asked now,
 * while a majority has just committed the entry, and not when a follower needs the snapshot and may
 * be the only one left to ask.
 *
 * Where the peers have forgotten that entry, a later one will do: whoever replays the log from this
 * snapshot comes to the state that they have vouched for. */
#include "raftlog/protocol/peers.h"

#include <raftguard/testing.h>

#include <limits.h>

#define PATIENCE 2u /* election timeouts */

bool rguard__needs_vouching(const struct rguard_peers *ps)
{
    const uint64_t every = ps->digests->every;
    return every != 0 && every != UINT_MAX && ps->node->opt.engine->digest != NULL &&
           !rguard__conf_lone(rguard__members(ps->raft), ps->node->opt.id) &&
           !RGUARD_TEST_OFF("vouch");
}

void rguard__vouch_begin(struct rguard_peers *ps, struct rguard_digest_at own)
{
    ps->vouch = (struct rguard_vouch){.open = true, .own = own, .began_ms = rguard__now(ps->node)};
    rguard__witness_ask_once(ps, own.index);
}

/* A leader knows that, when each peer is gone or waits for a snapshot itself. */
static bool nobody_can(const struct rguard_peers *ps)
{
    const struct raft *r = ps->raft;
    bool nobody = rguard__leads(r);
    for (unsigned i = 0; nobody && i < rguard__members(r)->n; i++) {
        const uint64_t id = rguard__members(r)->servers[i].id;
        const struct rguard_progress p = rguard__progress(r, id);
        nobody = id == ps->node->opt.id || ps->node->net->nonce(ps->node->channel, id) == 0 ||
                 p.next <= rguard__log_offset(r);
    }
    return nobody;
}

void rguard__vouch_tick(struct rguard_peers *ps)
{
    struct rguard_vouch *v = &ps->vouch;
    const uint64_t applied = rguard__applied(ps->raft);
    v->open = v->open && !ps->node->muted && !nobody_can(ps) &&
              rguard__now(ps->node) - v->began_ms < (uint64_t)PATIENCE * ps->node->opt.election_ms;
    if (!v->open) {
        return;
    }
    rguard__witness_ask_once(ps, v->own.index);
    if (v->forgotten && applied > v->own.index) {
        rguard__witness_ask_once(ps, applied);
    }
}

bool rguard__vouch_hear(struct rguard_peers *ps, struct rguard_digest_heard heard)
{
    struct rguard_vouch *v = &ps->vouch;
    if (!v->open || heard.index < v->own.index) {
        return false;
    }
    const bool exact = heard.index == v->own.index;
    const struct rguard_digest_at *own =
        exact ? &v->own : rguard__digest_at(ps->digests, heard.index);
    v->forgotten = v->forgotten || (exact && !heard.known);
    if (!heard.known || own == NULL) {
        return false;
    }
    if (heard.digest != own->digest) {
        v->disputed = true;
        if (own->index >= ps->agreement.last) { /* else a later entry has been compared */
            rguard__agreement_open(ps, *own);
        }
        return false;
    }
    v->given = exact || (v->forgotten && !v->disputed);
    v->open = !v->given;
    return v->given;
}
