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

/* The counters of fetching missing records. The requests to a peer are in its record (peer.h). */
struct rguard_fetch
{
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
void rguard__fetch_restart_sweeps(struct rguard_peers *ps);
/* Offers the damaged log a few of its missing records from libraft's entries in memory. Returns
 * true if it accepted any. */
bool rguard__fetch_from_memory(struct rguard_peers *ps);
/* Tells whether fetching has failed: at least one peer was asked, and none has any
 * missing record. */
bool rguard__fetch_has_failed(struct rguard_peers *ps);

/* ---- repair.c: the re-sync grant ------------------------------------------------------------- */

/* A leader's state for letting one member at a time discard its log and re-sync. */
struct rguard_resync_grant
{
    /* The leader has been handling the re-sync request `echo` of member `peer`. Other members wait
     * while its turn runs. */
    uint64_t peer, echo;
    struct rguard_timeout turn;
    /* After the request, the leader appended a barrier at index `proof` in `term`. It grants the
     * re-sync once a majority without the asker has stored that entry. */
    uint64_t term, proof;
    /* `recovering` is a fingerprint of the voters that are still recovering from a loss of data,
     * or 0 if none is. They hold up a grant while `wait` runs, which starts at each change. */
    uint64_t recovering;
    struct rguard_timeout wait;
    struct raft_barrier barrier;
    uint64_t said; /* The last grant that was logged had this proof. */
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
