/* SPDX-License-Identifier: Apache-2.0 */
/* Help for a member whose directory is damaged. It fetches the missing records from its peers, asks
 * the leader for permission to discard its log and re-sync if they cannot be had, and asks where
 * the others' logs end to lower its vote floor. net/repair.h has the format of the messages. */
#ifndef RGUARD_RAFTLOG_PROTOCOL_REPAIR_H
#define RGUARD_RAFTLOG_PROTOCOL_REPAIR_H

#include "raftlog/net/repair.h"
#include "raftlog/protocol/protocol.h"

/* ---- repair.c: with whom messages are exchanged ---------------------------------------------- */

/* Tells whether repair messages may be exchanged with the peer @c: it is connected, supports them,
 * and is not known to belong to another cluster. @c may be NULL. */
bool rguard__can_repair_with(struct rguard_peers *ps, const struct rguard_peer_state *c);
/* Tells whether the repair message @a comes from this node's cluster, judging by the cluster id or
 * the proposed one. */
bool rguard__repair_msg_is_ours(const struct rguard_peers *ps, const struct rguard_repair_msg *a);
/* Sends @a to @peer, or to all peers if @peer is 0, as far as they can take part in a repair. */
void rguard__repair_msg_send(struct rguard_peers *ps, uint64_t peer, struct rguard_repair_msg a);

/* ---- repair.c: fetching records -------------------------------------------------------------- */

/* The state of fetching missing records. A sweep asks one peer for all of them, in order. */
struct rguard_fetch
{
    struct rguard_source
    {
        /* The peer's reply to the open request for records must repeat this value; 0 if no request
         * is open. */
        uint64_t echo;
        /* The last request was for records with the indexes first to last (inclusive), and was sent
         * at asked_ms. */
        uint64_t first, last, asked_ms;
        /* The next request to this peer asks for the missing records from this index on. */
        uint64_t next;
        /* This many passes over all the missing records have ended or timed out with this peer,
         * since the last record was repaired. */
        unsigned sweeps;
    } sources[RGUARD_CHANNEL_MAX_PEERS]; /* Source i is the peer rguard_peers.states[i]. */
    /* These count the requests sent, the records taken from peers, and those given to peers. */
    uint64_t questions, fetched, served;
};

/* Requests missing records from every peer that has no request open, or whose request has timed
 * out. */
void rguard__fetch_ask(struct rguard_peers *ps, struct rguard_fetch *f);
/* Answers a peer's request @a with intact copies of the records that this node's log has. */
void rguard__fetch_serve(struct rguard_peers *ps, struct rguard_fetch *f, uint64_t peer,
                         struct rguard_repair_msg a);
/* Offers the records in a peer's reply to the log. Returns false if the reply matches no open
 * request, or if a record is not one that was missing. @peer must have passed
 * rguard__can_repair_with(). */
bool rguard__fetch_on_reply(struct rguard_peers *ps, struct rguard_fetch *f, uint64_t peer,
                            struct rguard_repair_msg a);
/* Forgets how often each peer has been asked in vain for the missing records. Call it when fewer
 * records are missing, because every peer is then worth asking again. */
void rguard__fetch_restart_sweeps(struct rguard_fetch *f);
/* Offers the damaged log a few of its missing records from libraft's entries in memory. Returns
 * true if it accepted any. */
bool rguard__fetch_from_memory(struct rguard_peers *ps);
/* Tells whether fetching has failed: at least one peer was asked, and none has any
 * missing record. */
bool rguard__fetch_has_failed(struct rguard_peers *ps, const struct rguard_fetch *f);

/* ---- repair.c: the re-sync grant ------------------------------------------------------------- */

/* A leader's state for letting one member at a time discard its log and re-sync. */
struct rguard_resync_grant
{
    /* The leader has been handling the re-sync request `echo` of member `peer`. Other members wait
     * until a few election timeouts after since_ms. */
    uint64_t peer, echo, since_ms;
    /* After the request, the leader appended a barrier at index `proof` in `term`. It grants the
     * re-sync once a majority without the asker has stored that entry. */
    uint64_t term, proof;
    /* `recovering` is a fingerprint of the voters that are still recovering from a loss of data,
     * and so hold up a grant; 0 if none is. It has not changed since recovering_ms. */
    uint64_t recovering, recovering_ms;
    struct rguard_barrier barrier;
    /* True once the present request has been granted. */
    bool granted;
};

/* Handles a member's request to discard its log and re-sync, and sends the grant once that is safe.
 * The member repeats its request until then. Call it inside a loop step, because it may append an
 * entry. */
void rguard__resync_grant_consider(struct rguard_peers *ps, struct rguard_resync_grant *p,
                                   uint64_t peer, uint64_t echo);

/* ---- vote_floor.c ---------------------------------------------------------------------------- */

/* Asks all peers where their logs end. */
void rguard__log_ends_ask(struct rguard_peers *ps);
/* Tells @peer where this node's log ends, or that this node has lost entries and cannot say. */
void rguard__log_ends_answer(struct rguard_peers *ps, uint64_t peer,
                             const struct rguard_repair_msg *a);
/* Notes where the log of @peer ends. Returns false if the reply is not meant for this process, or
 * comes from another cluster. */
bool rguard__log_ends_on_reply(struct rguard_peers *ps, uint64_t peer,
                               const struct rguard_repair_msg *a);

#endif
