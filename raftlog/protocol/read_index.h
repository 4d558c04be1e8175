/* SPDX-License-Identifier: Apache-2.0 */
/* ReadIndex finds the log index that a state must have reached before a linearizable read, without
 * a write to any disk. read_index.c has the messages, and replica/read.c the reads themselves. */
#ifndef RGUARD_RAFTLOG_PROTOCOL_READ_INDEX_H
#define RGUARD_RAFTLOG_PROTOCOL_READ_INDEX_H

#include "raftlog/libraft/libraft.h"

struct rguard_peers;

/* This is what a leader knows about one peer's part in ReadIndex. */
struct rguard_read_peer
{
    /* These are the last round that the peer was sent, and the last that it has acknowledged. */
    uint64_t asked, acked;
    /* True if the peer was among the first to acknowledge the last round. */
    bool is_fast;
    /* The peer waits for a read index. Its query came in this term, which is 0 if there is none,
     * and is answered once this round is confirmed. The answer repeats @boot and @number. */
    struct
    {
        uint64_t term, round, boot, number;
    } query;
};

/* This is the state of ReadIndex on one node. Rounds and queries are numbered from 1, and the
 * numbers go on from one term to the next. */
struct rguard_read_index
{
    /* The latest round has this number. It began in this term, when the log ended at @last. */
    uint64_t round, term, last;
    /* A majority has confirmed the round @confirmed, and somebody waits for the round @wanted. */
    uint64_t confirmed, wanted;
    /* True if the voters that were asked first have not confirmed the latest round in time. */
    bool is_overdue;
    /* As a follower, this node has asked its leader for a read index this many times. */
    uint64_t queries;
    /* This is the request of this node's own reads. */
    struct
    {
        uint64_t term, leader; /* It was made in this term, to this leader, who may be this node. */
        uint64_t round;        /* On the leader, it waits for this round. */
        uint64_t answer; /* On a follower, this is the leader's read index once it has come. */
    } own;
};

/* Asks for a read index for the reads that have arrived until now, in place of any earlier request.
 * This node must lead, or follow a leader that has RGUARD_CAN_READ_INDEX. It may be called inside
 * libraft. */
void rguard__read_index_request(struct rguard_peers *ps);
/* Gives the @index that was requested. Returns RGUARD_EBUSY while that is not known, and
 * RGUARD_ENOTLEADER if the term or the leader has changed first. */
int rguard__read_index_result(const struct rguard_peers *ps, uint64_t *index);
/* Lets a leader close a confirmed round, answer its followers' queries, and begin the next round if
 * one is wanted. Call it in each loop step. */
void rguard__read_index_process(struct rguard_peers *ps);
/* Tells whether this node leads, and has a round that is not confirmed yet. */
bool rguard__read_index_is_open(const struct rguard_peers *ps);
/* Tells whether the open round needs a log entry, because a voter's release has no ReadIndex and
 * the others have not answered. */
bool rguard__read_index_needs_entry(struct rguard_peers *ps);
/* Sends the open round to the voters that it has left out. Call it when RGUARD_TIMER_READ fires. */
void rguard__read_index_overdue(struct rguard_peers *ps);
/* Repeats the open round or, if @own_waits, this follower's query. Call it at every tick. */
void rguard__read_index_tick(struct rguard_peers *ps, bool own_waits);

/* Begins a ReadIndex round that goes to every peer, voter or not, and returns its number. */
uint64_t rguard__read_index_begin(struct rguard_peers *ps);
/* Sends the latest ReadIndex round to every peer that has not acknowledged it. */
void rguard__read_index_ask(struct rguard_peers *ps);

/* Handles a frame of the type RGUARD_FRAME_READ_ROUND, RGUARD_FRAME_READ_QUERY or
 * RGUARD_FRAME_READ_ANSWER. Returns true if it has brought news that a loop step must act on. */
bool rguard__read_index_frame(struct rguard_peers *ps, uint64_t peer, uint16_t type,
                              const uint8_t *body);

#endif
