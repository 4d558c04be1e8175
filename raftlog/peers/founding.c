/* SPDX-License-Identifier: Apache-2.0 */
/* What a node does whose directory is empty: it asks the others before it writes anything.
 *
 *     a leader calls                       join: a learner, until that leader has made it whole (naming.c)
 *     all are as empty, or a majority is
 *     and the rest has been silent for
 *     two election timeouts                found a cluster, each with the same first entry
 *     else                                 ask on
 *
 * Nobody is silent for a node that has heard of a history, in this boot or, where it was one with
 * data, in any; or while one of them takes connections and closes them: it does not know this node,
 * which is to be added there.
 *
 * Founders propose an id that follows from each other's boots. So one that comes back with its
 * first entry alone knows the others again.
 *
 * Invariant: a node that has lost its directory never counts as one that has promised nothing,
 * unless a majority has lost theirs. Then there is a new cluster, and who comes back later with the
 * old one's data is refused.
 *
 * Members of the first release have written their first entry by themselves and cannot be asked:
 * they count as silent until one of them leads. The only voter there is has nobody to ask. */
#include "raftlog/peers/peers.h"

#include <raftguard/testing.h>

#define PATIENCE 2u /* election timeouts */

bool rguard__must_ask(const struct rguard_peers *ps)
{
    return rguard_wal_last_index(ps->node->wal) == 0 && rguard__is_fresh(ps) &&
           ps->node->opt.n_peers != 1 && !RGUARD_TEST_OFF("ask_first");
}

/* The same for all who found together, and for nobody else: they know each other's boots. */
static uint64_t founding_id(const struct rguard_peers *ps)
{
    uint64_t id = 0;
    for (size_t i = 0; i < ps->node->opt.n_peers; i++) {
        uint64_t peer = ps->node->opt.peers[i].id;
        uint64_t h = peer == ps->node->opt.id ? ps->node->nonce
                                              : ps->node->net->nonce(ps->node->channel, peer);
        h = (h ^ peer) * 0xbf58476d1ce4e5b9u;
        id += h ^ h >> 29; /* in any order */
    }
    return id | 1;
}

static enum rguard_beginning decide(struct rguard_peers *ps, bool found)
{
    ps->founding.asking = false;
    if (found) {
        rguard__identity_whole(ps);
        rguard__identity_propose(ps, founding_id(ps));
        ps->founding.founder = true;
    } else {
        rguard__identity_lose(ps); /* it may be one that has lost everything */
    }
    return found ? RGUARD_BEGIN_FOUND : RGUARD_BEGIN_JOIN;
}

void rguard__founding_begin(struct rguard_peers *ps)
{
    ps->founding.asking = true;
    ps->founding.since_ms = rguard__now(ps->node);
    rguard__arm(ps->node, RGUARD_TIMER_TICK, ps->node->opt.heartbeat_ms);
}

/* Somebody has said something, or time has passed. */
enum rguard_beginning rguard__founding_poll(struct rguard_peers *ps)
{
    size_t fresh = 1, silent = 0;
    if (!ps->founding.asking || ps->node->closing) {
        return RGUARD_BEGIN_NOT_YET;
    }
    for (size_t i = 0; i < ps->node->opt.n_peers; i++) {
        const struct rguard_contact *c = rguard__contact(ps, ps->node->opt.peers[i].id);
        if (ps->node->opt.peers[i].id == ps->node->opt.id) {
            continue;
        }
        if (c != NULL && !c->about.fresh) {
            if (!ps->founding.history) {
                rguard__say(ps->node, RGUARD_LOG_INFO,
                            "peer %llu has a cluster already: this node joins it as soon as "
                            "somebody leads it",
                            (unsigned long long)c->peer);
            }
            ps->founding.history = true;
            if (c->about.last > 1 || c->about.cluster != 0) {
                rguard__identity_remember_others(ps); /* they may be silent after the next start */
            }
            return RGUARD_BEGIN_NOT_YET;
        }
        fresh += c != NULL && (c->about.last == 0 || c->about.founder);
        silent += c == NULL;
    }
    uint64_t since = ps->founding.shut_out_ms > ps->founding.since_ms ? ps->founding.shut_out_ms
                                                                      : ps->founding.since_ms;
    bool patient = ps->founding.history || ps->node->member.company != 0 ||
                   rguard__now(ps->node) - since < (uint64_t)PATIENCE * ps->node->opt.election_ms;
    if (silent > 0 && fresh > ps->node->opt.n_peers / 2 && !patient) {
        rguard__say(ps->node, RGUARD_LOG_WARN,
                    "founds a new, empty cluster, though %zu of %zu peers did not answer: if "
                    "there was data before, stop this node and start those first",
                    silent, ps->node->opt.n_peers - 1);
    }
    if (silent == 0 || (fresh > ps->node->opt.n_peers / 2 && !patient)) {
        return decide(ps, true);
    }
    return RGUARD_BEGIN_NOT_YET;
}

enum rguard_beginning rguard__founding_tick(struct rguard_peers *ps)
{
    rguard__arm(ps->node, RGUARD_TIMER_TICK, ps->node->opt.heartbeat_ms);
    rguard__contact_introduce(ps, 0, true); /* the first one may have been lost */
    rguard__enquiry_tick(ps);               /* the leader may be none of those that it was given */
    return rguard__founding_poll(ps);
}

/* Somebody knows this node whom it does not know: a cluster that has grown since the options were
 * written. */
void rguard__founding_stranger(struct rguard_peers *ps)
{
    ps->founding.history = ps->founding.history || ps->founding.asking;
}

/* Whoever ends a connection without having introduced itself. */
void rguard__founding_shut_out(struct rguard_peers *ps, uint64_t peer)
{
    if (!ps->founding.asking || ps->node->closing ||
        ps->node->net->nonce(ps->node->channel, peer) != 0 || RGUARD_TEST_OFF("shut_out")) {
        return;
    }
    if (ps->founding.shut_out_ms == 0) {
        rguard__say(ps->node, RGUARD_LOG_INFO,
                    "peer %llu closes connections: it does not know this node, which waits to be "
                    "added, or it is another program",
                    (unsigned long long)peer);
    }
    ps->founding.shut_out_ms = rguard__now(ps->node);
}

/* A leader of the first release has a history, though it cannot say so. */
enum rguard_beginning rguard__founding_frame(struct rguard_peers *ps, uint64_t peer, uint16_t type)
{
    if (ps->founding.asking &&
        (type == RAFT_IO_APPEND_ENTRIES || type == RAFT_IO_INSTALL_SNAPSHOT) &&
        (rguard__contact_kin(ps, peer) == RGUARD_KIN_FIRST_RELEASE ||
         rguard__contact_kin(ps, peer) == RGUARD_KIN_SAME)) {
        return decide(ps, false);
    }
    return RGUARD_BEGIN_NOT_YET;
}
