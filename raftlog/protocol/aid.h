/* SPDX-License-Identifier: Apache-2.0 */
/* Help for a member whose directory is damaged: records (fetch.c), the leader's permit to give up
 * what cannot be mended (permit.c), and where the others' logs end (vote_floor.c). */
#ifndef RGUARD_RAFTLOG_PEERS_AID_H
#define RGUARD_RAFTLOG_PEERS_AID_H

#include "raftlog/net/aid.h"
#include "raftlog/protocol/peers.h"

/* ---- aid.c ----------------------------------------------------------------------------------- */

/* It is there, takes these frames, and is not known to be of another cluster. */
bool rguard__may_aid(struct rguard_peers *ps, const struct rguard_contact *c);
/* Does @a come from this node's cluster, by its id or the one that is proposed? */
bool rguard__aid_is_ours(const struct rguard_peers *ps, const struct rguard_aid *a);
/* @peer 0: to all who may aid. */
void rguard__aid_send(struct rguard_peers *ps, uint64_t peer, struct rguard_aid a);

/* ---- fetch.c --------------------------------------------------------------------------------- */

struct rguard_fetch
{
    struct rguard_source
    {
        uint64_t echo;                   /* of the open question; 0: none */
        uint64_t first, last, asked_ms;  /* its records */
        uint64_t next;                   /* where its sweep goes on */
        unsigned sweeps;                 /* since anybody has brought a record */
    } sources[RGUARD_CHANNEL_MAX_PEERS]; /* as the contacts are numbered */
    uint64_t questions, fetched, served;
};

/* Asks every peer that has no question open. */
void rguard__fetch_ask(struct rguard_peers *ps, struct rguard_fetch *f);
void rguard__fetch_serve(struct rguard_peers *ps, struct rguard_fetch *f, uint64_t peer,
                         struct rguard_aid a);
/* Offers the copies to the log. False: this is no answer, or a copy was not what is missing. */
bool rguard__fetch_hear(struct rguard_peers *ps, struct rguard_fetch *f, uint64_t peer,
                        struct rguard_aid a);
/* Fewer records are missing: everybody is worth asking again. */
void rguard__fetch_gained(struct rguard_fetch *f);
/* Offers the log some of what libraft has in memory. False: nothing. */
bool rguard__fetch_from_memory(struct rguard_peers *ps);
/* Somebody is there, and nobody has any of the rest. */
bool rguard__fetch_is_vain(struct rguard_peers *ps, const struct rguard_fetch *f);

/* ---- permit.c -------------------------------------------------------------------------------- */

struct rguard_permit
{
    uint64_t peer, echo, since_ms;  /* whose turn it is */
    uint64_t term, proof;           /* entry that the others must have */
    uint64_t learners, learners_ms; /* who is in the way, and since when */
    struct rguard_barrier barrier;
    bool given;
};

/* Inside a turn. */
void rguard__permit_consider(struct rguard_peers *ps, struct rguard_permit *p, uint64_t peer,
                             uint64_t echo);

/* ---- vote_floor.c ---------------------------------------------------------------------------- */

/* Asks all peers where their logs end. */
void rguard__ends_ask(struct rguard_peers *ps);
void rguard__ends_answer(struct rguard_peers *ps, uint64_t peer, const struct rguard_aid *a);
/* Notes an answer. Returns false if it is not one to this process, from this cluster. */
bool rguard__ends_hear(struct rguard_peers *ps, uint64_t peer, const struct rguard_aid *a);

#endif
