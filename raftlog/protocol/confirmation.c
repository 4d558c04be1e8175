/* SPDX-License-Identifier: Apache-2.0 */
/* A snapshot outlives the entries that could prove it wrong, and other replicas may be built from
 * it. So before one is stored, a peer confirms that it has the same digest at the same entry. The
 * peers are asked right away, while a majority has just committed the entry. Later, the follower
 * that needs the snapshot may be the only one left to ask.
 *
 * Invariant: only a digest at that very entry confirms a snapshot. Agreement at an earlier entry says
 * nothing about it, and by a later one the wrong data may have been overwritten. */
#include "guard/support/testing.h"
#include "raftlog/protocol/protocol.h"

#include <limits.h>

/* A snapshot waits for at most this many election timeouts for a peer to confirm its digest. */
#define CONFIRM_TIMEOUTS 2u

bool rguard__compares_digests(const struct rguard_peers *ps)
{
    const uint64_t every = ps->digests->every;
    return every != 0 && every != UINT_MAX && ps->node->opt.engine->digest != NULL;
}

bool rguard__needs_confirmation(const struct rguard_peers *ps)
{
    return rguard__compares_digests(ps) &&
           !rguard__conf_lone(rguard__members(ps->raft), ps->node->opt.id) &&
           !RGUARD_TEST_OFF("vouch");
}

void rguard__confirmation_begin(struct rguard_peers *ps, struct rguard_digest_at own)
{
    ps->confirmation = (struct rguard_confirmation){.state = RGUARD_CONFIRMATION_OPEN, .own = own};
    rguard__timeout_start(&ps->confirmation.wait, rguard__now(ps->node),
                          (uint64_t)CONFIRM_TIMEOUTS * ps->node->opt.election_ms);
    rguard__digest_query_all(ps, own.index);
}

/* Tells whether no peer can confirm a digest, because each is disconnected or needs a snapshot
 * itself. Only a leader can know that. */
static bool nobody_can(const struct rguard_peers *ps)
{
    const struct raft *r = ps->raft;
    bool nobody = rguard__leads(r);
    for (unsigned i = 0; nobody && i < rguard__members(r)->n; i++) {
        const uint64_t id = rguard__members(r)->servers[i].id;
        const struct rguard_progress p = rguard__progress(r, id);
        nobody = id == ps->node->opt.id || !rguard__peer_is_connected(ps, id) ||
                 p.next <= rguard__log_offset(r);
    }
    return nobody;
}

bool rguard__confirmation_is_too_late(const struct rguard_peers *ps)
{
    const struct rguard_confirmation *v = &ps->confirmation;
    return v->replies.unknown > 0 && v->replies.other == 0 &&
           rguard__last_milestone(ps->digests, v->own.index) != v->own.index &&
           rguard__last_milestone(ps->digests, rguard__applied(ps->raft)) > v->own.index;
}

void rguard__confirmation_tick(struct rguard_peers *ps)
{
    struct rguard_confirmation *v = &ps->confirmation;
    if (v->state != RGUARD_CONFIRMATION_OPEN) {
        return;
    }
    if (!rguard__may(ps->node, RGUARD_MAY_TALK) || nobody_can(ps) ||
        rguard__confirmation_is_too_late(ps) ||
        !rguard__timeout_runs(&v->wait, rguard__now(ps->node))) {
        v->state = RGUARD_CONFIRMATION_CLOSED;
        return;
    }
    rguard__digest_query_all(ps, v->own.index);
}

void rguard__confirmation_close(struct rguard_peers *ps)
{
    ps->confirmation.state = RGUARD_CONFIRMATION_CLOSED;
}

bool rguard__confirmation_on_reply(struct rguard_peers *ps, struct rguard_digest_reply heard)
{
    struct rguard_confirmation *v = &ps->confirmation;
    if (v->state != RGUARD_CONFIRMATION_OPEN || heard.index != v->own.index) {
        return false;
    }
    rguard__tally_add(&v->replies, heard, v->own.digest);
    if (v->replies.same > 0) {
        v->state = RGUARD_CONFIRMATION_GIVEN;
    } else if (heard.known) {
        rguard__agreement_dispute(ps, v->own);
    }
    return v->state == RGUARD_CONFIRMATION_GIVEN;
}
