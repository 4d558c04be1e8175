/* SPDX-License-Identifier: Apache-2.0 */
/* A member asks the other voters whether the cluster can spare it, before it applies a remedy (remedy.h). */
#ifndef RGUARD_RAFTLOG_REPLICA_QUORUM_CHECK_H
#define RGUARD_RAFTLOG_REPLICA_QUORUM_CHECK_H

#include "raftlog/replica/recovery/remedy.h"

/* This is the state of the quorum check, which finds out whether the cluster can spare this replica. */
struct rguard_quorum_check
{
    /* This replica has asked its peers this many times whether they are ready. */
    uint64_t round;
    /* It last asked for a remedy at this time (ms), and the replies count from this round on. */
    uint64_t asked_ms, counts_from;
    /* True if it was itself ready to serve at the last tick, and at any tick so far. */
    bool is_ready, has_served;
    /* True once this process has answered a command or a query, even if it has never caught up with its leader. */
    bool has_answered;
    /* The voter @ahead has said at this time (ms) that it rebuilds its state before this replica. Its turn
     * lasts while @turn runs. */
    uint64_t ahead, ahead_ms;
    struct rguard_timeout turn;
};

struct rguard_turn_wait
{
    uint64_t since_ms; /* The wait has begun at this time; 0 if there is none. */
    bool has_turn;     /* True if the peers were told at the last tick that the rebuild begins. */
};

/* Returns the place of this replica, if the configuration has these @members. */
enum rguard_place rguard__place(const rguard_replica *rep,
                                const struct raft_configuration *members);
/* Returns true if this replica may apply @remedy now, on these @grounds. It asks the other voters if their
 * answer would do. Call it at every tick for as long as the remedy is wanted, and just before acting. */
bool rguard__may_remedy(rguard_replica *rep, enum rguard_remedy remedy, unsigned grounds);
/* Ends the quorum check for a remedy, so that no reply counts which this replica has got so far. */
void rguard__quorum_check_withdraw(rguard_replica *rep);
/* Asks the member @id alone whether it is ready, in a new round. */
void rguard__ask_member(rguard_replica *rep, uint64_t id);
/* A replica asks its peers in numbered rounds whether they are ready to serve clients. Returns true if the member @id
 * has said so in the round @round or a later one. */
bool rguard__has_replied(rguard_replica *rep, uint64_t id, uint64_t round);
/* Returns true if a majority of the voters has been ready, and able to do without this replica, since the
 * round *@round. If that is 0, a quorum check begins first. */
bool rguard__is_spared_since(rguard_replica *rep, uint64_t *round);
/* Returns true if @leader has reached a majority of the voters without this replica since the round *@round.
 * If that is 0, the leader is asked first. Those voters need not be ready for clients. */
bool rguard__leader_does_without(rguard_replica *rep, uint64_t leader, uint64_t *round);
/* Asks the other voters, and returns true if one of them has lately said that it is ready. Call it at every tick. */
bool rguard__some_peer_is_ready(rguard_replica *rep);
/* Tells the other voters that this replica waits for its turn to rebuild a state in doubt. Returns true if the rebuild
 * is to begin now, which needs @is_ready. With @hurries it may be spared the wait for those that come first.
 * Call it at every tick, and zero @w when the wait is given up. */
bool rguard__await_turn(rguard_replica *rep, struct rguard_turn_wait *w, bool is_ready, bool hurries);
/* Tells them that this replica takes its turn. Call it at every tick until the new state is loaded. */
void rguard__rebuild_announce(rguard_replica *rep);
/* Tells whether the @body of a frame of the type RGUARD_FRAME_READY is a reply, and no request. */
bool rguard__is_ready_reply(const uint8_t *body);
/* Records the reply of @peer in such a frame, or answers its quorum check. This replica @is_ready or not. */
void rguard__quorum_check_frame(rguard_replica *rep, uint64_t peer, const uint8_t *body,
                                bool is_ready);

/* Notes that this process has answered a command or a query. */
static inline void rguard__caller_answered(struct rguard_quorum_check *q)
{
    q->has_answered = true;
}

/* Notes whether this replica @is_ready to serve at the present tick. */
static inline void rguard__readiness_found(struct rguard_quorum_check *q, bool is_ready)
{
    q->is_ready = is_ready;
    q->has_served |= is_ready;
}

#endif
