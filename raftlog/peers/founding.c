/* SPDX-License-Identifier: Apache-2.0 */
/* What a node does whose directory is empty: it asks the others before it writes anything.
 *
 *     a leader calls                       join: a learner, until that leader has made it whole (identity.c)
 *     all are as empty, or a majority is
 *     and the rest has been silent for
 *     two election timeouts                found a cluster, each with the same first entry
 *     else                                 ask on
 *
 * Nobody is silent for a node that has heard of a history, in this boot or, where it was one with data, in any; or
 * while one of them takes connections and closes them: it does not know this node, which is to be added there.
 *
 * Founders propose an id that follows from each other's boots. So one that comes back with its first entry alone
 * knows the others again.
 *
 * Invariant: a node that has lost its directory never counts as one that has promised nothing, unless a majority
 * has lost theirs. Then there is a new cluster, and who comes back later with the old one's data is refused.
 *
 * Members of the first release have written their first entry by themselves and cannot be asked: they count as
 * silent until one of them leads. The only voter there is has nobody to ask. */
#include "raftlog/raftlog_internal.h"

#include <raftguard/testing.h>

#define PATIENCE 2u /* election timeouts */

bool rguard__is_fresh(const rguard_replica *rep)
{
    const struct rguard_wal_member *m = &rep->identity.member;
    uint64_t term, vote;
    rguard_wal_meta_get(rep->wal, &term, &vote);
    uint64_t last = rguard_wal_last_index(rep->wal);
    return term <= 1 && vote == 0 && m->cluster == 0 &&
           (m->returning == 0 ? last <= 1 : last == 0 && !rep->started);
}

bool rguard__must_ask(const rguard_replica *rep)
{
    return rguard_wal_last_index(rep->wal) == 0 && rguard__is_fresh(rep) && rep->opt.n_peers != 1 &&
           !RGUARD_TEST_OFF("ask_first");
}

/* The same for all who found together, and for nobody else: they know each other's boots. */
static uint64_t founding_id(const rguard_replica *rep)
{
    uint64_t id = 0;
    for (size_t i = 0; i < rep->opt.n_peers; i++) {
        uint64_t peer = rep->opt.peers[i].id;
        uint64_t h = peer == rep->opt.id ? rep->nonce : rep->net->nonce(rep->channel, peer);
        h = (h ^ peer) * 0xbf58476d1ce4e5b9u;
        id += h ^ h >> 29; /* in any order */
    }
    return id | 1;
}

static void decide(rguard_replica *rep, bool found)
{
    rep->asking = false;
    if (found) {
        rguard__identity_whole(rep);
        rguard__identity_propose(rep, founding_id(rep));
        rep->founder = true;
    } else {
        rguard__identity_lose(rep); /* it may be one that has lost everything */
    }
    rguard__replica_take_part(rep, found);
}

void rguard__founding_begin(rguard_replica *rep)
{
    rep->asking = true;
    rep->asking_since_ms = rep->net->now_ms(rep->channel);
    rep->net->arm(rep->channel, RGUARD_TIMER_TICK, rep->opt.heartbeat_ms);
}

/* Somebody has said something, or time has passed. */
void rguard__founding_poll(rguard_replica *rep)
{
    size_t fresh = 1, silent = 0;
    if (!rep->asking || rep->closing) {
        return;
    }
    for (size_t i = 0; i < rep->opt.n_peers; i++) {
        const struct rguard_contact *c = rguard__contact(rep, rep->opt.peers[i].id);
        if (rep->opt.peers[i].id == rep->opt.id) {
            continue;
        }
        if (c != NULL && !c->about.fresh) {
            if (!rep->history) {
                rguard__replica_log(
                    rep, RGUARD_LOG_INFO,
                    "peer %llu has a cluster already: this node joins it as soon as "
                    "somebody leads it",
                    (unsigned long long)c->peer);
            }
            rep->history = true;
            if (c->about.last > 1 || c->about.cluster != 0) {
                rguard__identity_remember_others(rep); /* they may be silent after the next start */
            }
            return;
        }
        fresh += c != NULL && (c->about.last == 0 || c->about.founder);
        silent += c == NULL;
    }
    uint64_t since =
        rep->shut_out_ms > rep->asking_since_ms ? rep->shut_out_ms : rep->asking_since_ms;
    bool patient =
        rep->history || rep->identity.member.company != 0 ||
        rep->net->now_ms(rep->channel) - since < (uint64_t)PATIENCE * rep->opt.election_ms;
    if (silent > 0 && fresh > rep->opt.n_peers / 2 && !patient) {
        rguard__replica_log(
            rep, RGUARD_LOG_WARN,
            "founds a new, empty cluster, though %zu of %zu peers did not answer: if "
            "there was data before, stop this node and start those first",
            silent, rep->opt.n_peers - 1);
    }
    if (silent == 0 || (fresh > rep->opt.n_peers / 2 && !patient)) {
        decide(rep, true);
    }
}

void rguard__founding_tick(rguard_replica *rep)
{
    rep->net->arm(rep->channel, RGUARD_TIMER_TICK, rep->opt.heartbeat_ms);
    rguard__contact_introduce(rep, 0, true); /* the first one may have been lost */
    rguard__founding_poll(rep);
}

/* Somebody knows this node whom it does not know: a cluster that has grown since the options were written. */
void rguard__founding_stranger(void *user, uint64_t id)
{
    rguard_replica *rep = user;
    (void)id;
    rep->history = rep->history || rep->asking;
}

/* Whoever ends a connection without having introduced itself. */
void rguard__founding_shut_out(rguard_replica *rep, uint64_t peer)
{
    if (!rep->asking || rep->closing || rep->net->nonce(rep->channel, peer) != 0 ||
        RGUARD_TEST_OFF("shut_out")) {
        return;
    }
    if (rep->shut_out_ms == 0) {
        rguard__replica_log(
            rep, RGUARD_LOG_INFO,
            "peer %llu closes connections: it does not know this node, which waits to be "
            "added, or it is another program",
            (unsigned long long)peer);
    }
    rep->shut_out_ms = rep->net->now_ms(rep->channel);
}

/* A leader of the first release has a history, though it cannot say so. */
void rguard__founding_frame(rguard_replica *rep, uint64_t peer, uint16_t type)
{
    if (rep->asking && (type == RAFT_IO_APPEND_ENTRIES || type == RAFT_IO_INSTALL_SNAPSHOT) &&
        (rguard__contact_kin(rep, peer) == RGUARD_KIN_FIRST_RELEASE ||
         rguard__contact_kin(rep, peer) == RGUARD_KIN_SAME)) {
        decide(rep, false);
    }
}
