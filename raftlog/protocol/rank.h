/* SPDX-License-Identifier: Apache-2.0 */
/* One order says which follower is to lead next. A handover message, the watchdog's copy of it, an
 * early election and a leader that gives way (replica/succession.c) all use it:
 *
 *  1. the members that are ready to lead, which excludes one that still replays its log;
 *  2. among those, the ones that hear every member that the leader hears, if a leader does the ranking;
 *  3. the higher options.priority;
 *  4. the longer log.
 *
 * A *score* is that order as one number, the highest first. A follower adds what its leader needs
 * for the score to each AppendEntries result:
 *
 *     result = AppendEntriesResult, {applied u64, priority i32, flags, unheard, engine_ms u32}
 *     flags  = 1 if it keeps up, 2 if it may lead, 4 if its engine waits, backlog_bits from bit 8 on,
 *              and own_heartbeats in the upper 16 bits
 *
 * Invariant: a score only orders campaigns. No vote depends on it, so the member that alone has the
 * newest log is elected whatever its score. */
#ifndef RGUARD_RAFTLOG_PROTOCOL_RANK_H
#define RGUARD_RAFTLOG_PROTOCOL_RANK_H

#include "raftlog/protocol/protocol.h"

/* The fitness at the end of an AppendEntries result has this many bytes. */
#define RGUARD_FITNESS_BYTES 24u

/* Returns the score of a member with the fitness @f, whose log ends at @index. It is below 2^62. */
uint64_t rguard__score(const struct rguard_fitness *f, uint64_t index);
/* Returns true if the member with the score @a is ready, and its log is at least as long as that of an
 * unready one with the score @b. That one gains nothing by leading, since it would give way. */
bool rguard__score_dominates(uint64_t a, uint64_t b);
/* Returns the score that this leader gives the follower @peer, which has acknowledged @index. */
uint64_t rguard__score_of(const struct rguard_peers *ps, uint64_t peer, uint64_t index);
/* Returns what the present process of @peer has last said of itself, or NULL if it has said nothing. */
const struct rguard_fitness *rguard__fitness_of(const struct rguard_peers *ps, uint64_t peer);
/* Tells whether the follower @peer answers this leader, and has said that it is ready to lead. */
bool rguard__is_ready_to_lead(const struct rguard_peers *ps, uint64_t peer);
/* Returns the voter with the highest score among those that are ready to lead, or 0 if there is none
 * or this node does not lead. */
uint64_t rguard__ready_successor(const struct rguard_peers *ps);
/* Tells whether the follower @peer and each member that this leader hears can hear each other. */
bool rguard__hears_all(const struct rguard_peers *ps, uint64_t peer);
/* Returns false if @peer has said that it does not hear @member. */
bool rguard__hears(const struct rguard_peers *ps, uint64_t peer, uint64_t member);
/* Tells whether the follower @peer has said that it hears a member that this leader does not. */
bool rguard__hears_more(const struct rguard_peers *ps, uint64_t peer);
/* Notes that this node's connection to @peer has come @up, or has ended. */
void rguard__hearing_on_connection(struct rguard_peers *ps, uint64_t peer, bool up);
/* Notes which members this node does not hear, and on a leader compares that with what its followers
 * have said. Call it at every tick. */
void rguard__hearing_tick(struct rguard_peers *ps);
/* Tells whether the engine of the follower @peer has a state. */
bool rguard__peer_has_state(const struct rguard_peers *ps, uint64_t peer);
/* Returns the fitness of the follower @peer if it answers and its engine applies entries, or NULL. */
const struct rguard_fitness *rguard__applying_peer(const struct rguard_peers *ps, uint64_t peer);

/* Writes to @bytes what is to follow the AppendEntries result for @leader in its frame, and returns
 * how many bytes that is. */
size_t rguard__fitness_put(const struct rguard_peers *ps, uint64_t leader,
                           uint8_t bytes[RGUARD_FITNESS_BYTES]);
/* Takes the fitness, if there is one, off the *@len bytes of a message of @type from @peer. */
void rguard__fitness_take(struct rguard_peers *ps, uint64_t peer, uint16_t type,
                          const uint8_t *body, size_t *len);

#endif
