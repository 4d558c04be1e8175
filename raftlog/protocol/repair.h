/* SPDX-License-Identifier: Apache-2.0 */
/* Help for a member whose directory is damaged. It fetches the missing records from its peers, asks
 * the leader for a re-sync grant if they cannot be had, and asks where the others' logs end to
 * lower its vote floor. net/repair.h has the format of the messages. */
#ifndef RGUARD_RAFTLOG_PROTOCOL_REPAIR_H
#define RGUARD_RAFTLOG_PROTOCOL_REPAIR_H

#include "raftlog/net/repair.h"
#include "raftlog/protocol/protocol.h"

/* ---- repair.c: with whom messages are exchanged ---------------------------------------------- */

/* Tells whether repair messages may be exchanged with the peer @c: it is connected, supports them,
 * and is not known to belong to another cluster. @c may be NULL. */
bool rguard__can_repair_with(struct rguard_peers *ps, const struct rguard_peer_state *c);
/* Tells whether @a comes from this node's cluster, judging by the cluster id or the
 * proposed one. */
bool rguard__repair_msg_is_ours(const struct rguard_peers *ps, const struct rguard_repair_msg *a);
/* Sends @a to @peer, or to all peers if @peer is 0, as far as they can take part in a repair. */
void rguard__repair_msg_send(struct rguard_peers *ps, uint64_t peer, struct rguard_repair_msg a);

/* ---- repair.c: fetching records -------------------------------------------------------------- */

/* The state of fetching missing records. A sweep asks one peer for all of them, in order. */
struct rguard_fetch
{
    struct rguard_source
    {
        /* This value identifies the open request to the peer; 0 if none is open. */
        uint64_t echo;
        /* The last request was for records from first to last, and was sent at asked_ms. */
        uint64_t first, last, asked_ms;
        uint64_t next; /* The sweep goes on at this index. */
        /* This many sweeps have ended or timed out since any peer last supplied a record. */
        unsigned sweeps;
    } sources[RGUARD_CHANNEL_MAX_PEERS]; /* The order is that of rguard_peers.states. */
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
/* Restarts the count of sweeps. Call it when fewer records are missing, because every peer is then
 * worth asking again. */
void rguard__fetch_restart_sweeps(struct rguard_fetch *f);
/* Repairs a few records of the log from libraft's entries in memory. Returns true if it could. */
bool rguard__fetch_from_memory(struct rguard_peers *ps);
/* Tells whether fetching has failed: at least one peer was asked, and none has any
 * missing record. */
bool rguard__fetch_has_failed(struct rguard_peers *ps, const struct rguard_fetch *f);

/* ---- repair.c: the re-sync grant ------------------------------------------------------------- */

/* A leader's state for letting one member at a time discard its log and re-sync. */
struct rguard_resync_grant
{
    /* This member's request, identified by echo, has had its turn since since_ms. */
    uint64_t peer, echo, since_ms;
    /* The leader appended the entry at index proof in this term, and a majority must store it. */
    uint64_t term, proof;
    /* This sum identifies the recovering voters that hold up a grant, and since when they do. */
    uint64_t recovering, recovering_ms;
    struct rguard_barrier barrier;
    /* True once the present request has been granted. */
    bool granted;
};

/* Handles a member's request to re-sync, and sends the grant once that is safe. The member repeats
 * its request until then. Call it inside a loop step, because it may append an entry. */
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
