/* SPDX-License-Identifier: Apache-2.0 */
/* This file finds a tie among the replies to a comparison of digests. tie.h has the rules.
 *
 * Tests: tests/unit/test_agreement.c. */
#include "guard/support/testing.h"
#include "raftlog/protocol/protocol.h"

#include <inttypes.h>
#include <sys/param.h>

static bool votes(const struct rguard_peers *ps, const struct rguard_peer_state *c)
{
    return rguard__conf_votes(rguard__members(ps->raft), c->peer);
}

/* A node of another cluster may have a voter's id and address, but never gives a digest. */
static bool is_connected(const struct rguard_peers *ps, const struct rguard_peer_state *c)
{
    return rguard__peer_is_connected(ps, c->peer) &&
           rguard__peer_status(ps, c->peer) != RGUARD_PEER_REFUSED;
}

static bool is_rival(const struct rguard_peers *ps, const struct rguard_peer_state *c)
{
    const struct rguard_digest_reply *r = &c->replies[RGUARD_FOR_AGREEMENT];
    return r->known && r->digest != ps->agreement.digest && !c->handshake.diverged;
}

void rguard__tie_hear(struct rguard_peers *ps, struct rguard_digest_reply heard)
{
    struct rguard_peer_state *c = rguard__peer_state(ps, heard.peer);
    if (c != NULL && heard.known) {
        c->side.given_ms = rguard__now(ps->node);
        c->side.differs = is_rival(ps, c);
    }
}

/* Logs the tie, and emits it as an event. */
static void report(const struct rguard_peers *ps)
{
    const struct rguard_agreement *a = &ps->agreement;
    char list[48 * (RGUARD_CHANNEL_MAX_PEERS + 1)];
    struct rguard_text text = {list, sizeof list, 0};
    rguard__text_add(&text, "\"%" PRIu64 "\":\"%016" PRIx64 "\"", ps->node->opt.id, a->digest);
    FOR_EACH_PEER (c, ps) {
        const struct rguard_digest_reply *h = &c->replies[RGUARD_FOR_AGREEMENT];
        if (h->known) {
            rguard__text_add(&text, ",\"%" PRIu64 "\":\"%016" PRIx64 "\"", h->peer, h->digest);
        }
    }
    rguard__event(ps->node, "tie", "\"index\":%" PRIu64 ",\"digests\":{%s}", a->index, list);
    rguard__say(ps->node, RGUARD_LOG_ERROR,
                "a tie: no digest at index %" PRIu64
                " has a majority: the replicas differ, or the "
                "engine's digest depends on more than the content; by node: %s",
                a->index, list);
}

static void begin(struct rguard_peers *ps, uint64_t rival)
{
    struct rguard_agreement *a = &ps->agreement;
    a->tie = a->index;
    a->ties++;
    report(ps);
    rguard__difference_seek(ps, rival, a->index);
    /* A replica that has diverged is on probation, and has remedies of its own. */
    if (ps->tie.index == 0 && ps->node->divergence.index == 0 && !RGUARD_TEST_OFF("tie_refuses")) {
        ps->tie.index = a->index;
        ps->tie.began_ms = rguard__now(ps->node);
    }
}

void rguard__tie_review(struct rguard_peers *ps)
{
    RGUARD_ASSERT(ps->agreement.index != 0);
    const uint64_t now = rguard__now(ps->node);
    uint64_t rival = 0;
    bool may_be_decided = false;
    FOR_EACH_PEER (c, ps) {
        rival = is_rival(ps, c) ? c->peer : rival;
        may_be_decided |=
            votes(ps, c) && is_connected(ps, c) && !c->replies[RGUARD_FOR_AGREEMENT].known;
    }
    /* A state is reported once, until it is rebuilt or a majority has decided. */
    if (rival == 0 || ps->agreement.tie != 0) {
        return;
    }
    ps->tie.differed_ms = ps->tie.differed_ms != 0 ? ps->tie.differed_ms : now;
    /* That voter may be a moment behind, or may have just loaded a snapshot. */
    if (!may_be_decided || now - ps->tie.differed_ms >= ps->node->opt.election_ms / 2) {
        begin(ps, rival);
    }
}

void rguard__tie_decide(struct rguard_peers *ps, uint64_t index)
{
    ps->agreement.tie = ps->tie.differed_ms = 0;
    /* The error may have come after an earlier entry. */
    if (index >= ps->tie.index) {
        ps->tie.index = 0;
    }
}

void rguard__tie_resume(struct rguard_peers *ps, uint64_t index, bool is_rebuilt)
{
    ps->tie = (struct rguard_tie){.index = index};
    ps->agreement.tie = is_rebuilt ? 0 : index;
}

bool rguard__is_unsettled(const struct rguard_peers *ps)
{
    return ps->tie.index != 0 || ps->tie.differed_ms != 0;
}

bool rguard__some_voter_is_away(const struct rguard_peers *ps)
{
    const struct raft_configuration *members = rguard__members(ps->raft);
    unsigned present = rguard__conf_votes(members, ps->node->opt.id);
    FOR_EACH_PEER (c, ps) {
        present += votes(ps, c) && is_connected(ps, c);
    }
    return present < rguard__conf_voters(members);
}

struct rguard_sides rguard__tie_sides(const struct rguard_peers *ps)
{
    const uint64_t now = rguard__now(ps->node);
    struct rguard_sides all = {};
    FOR_EACH_PEER (c, ps) {
        const struct rguard_side *s = &c->side;
        const bool has_given = s->given_ms != 0 && now - s->given_ms <= ps->node->opt.election_ms;
        const bool is_expected = is_connected(ps, c) || s->rebuilt_ms > ps->tie.began_ms;
        if (votes(ps, c)) {
            all.some_differs |= has_given && s->differs;
            all.some_is_missing |= is_expected && !has_given;
            all.some_has_other_build |= has_given && c->handshake.build != ps->node->build;
        }
    }
    return all;
}
