/* SPDX-License-Identifier: Apache-2.0 */
/* One apply may take longer than an election timeout. Another leader would be just as slow, unless
 * this one hangs, and only the followers' own applies can tell which it is. So after a third of the
 * election timeout, the thread that times applies sends keepalives (protocol/keepalive.h).
 *
 *     a keepalive from   makes its receiver
 *     a follower         count that follower as heard, if it leads
 *     the leader         apply the same entry now, and count the leader as heard for as long as that
 *                        has taken at most twice the receiver's own time
 *
 * A large entry may also take that long to cross a slow link, while heartbeats and their answers wait
 * behind it. So a peer counts as heard while more of its frame arrives, and a follower answers.
 *
 * Invariant: a keepalive is sent only during the first try of a committed entry, so never while the
 * replica is contained. */
#ifndef RGUARD_RAFTLOG_REPLICA_SLOW_ENTRY_H
#define RGUARD_RAFTLOG_REPLICA_SLOW_ENTRY_H

#include "raftlog/protocol/keepalive.h"

/* An apply that takes this many ms is reported as slow. */
#define RGUARD_SLOW_ENTRY_MS 100u

/* At the time @at_ms, this member had spent @ms in the entry at @index. */
struct rguard_entry_time
{
    uint64_t member, index, ms, at_ms;
};

struct rguard_slow_entry
{
    /* The loop is applying the entry at this index, or none if it is 0. The other two values are
     * those of a keepalive, and change only while it is 0. */
    _Atomic uint64_t index, term, commits;
    /* The thread that times applies has seen the entry at this index for so many ms. */
    uint64_t seen, seen_ms;
    struct rguard_keepalive_sender sender;

    /* These are the times of this member's last apply, of its last slow apply, and of the apply in the
     * last keepalive from a peer. */
    struct rguard_entry_time last, last_slow, of_peer;
    uint64_t count; /* This many applies have been slow. */

    /* At the last tick, this many bytes of a frame had arrived from each member. */
    size_t arrived[RGUARD_MAX_MEMBERS];
};

/* Notes that the first try of the entry @index begins. */
void rguard__slow_entry_begin(rguard_replica *rep, uint64_t index);
/* Notes that this try has ended, and how long it has taken. */
void rguard__slow_entry_end(rguard_replica *rep);
/* Notes that a run of entries, which is timed as a whole, is in the entry @index, or between two for 0. */
static inline void rguard__slow_entry_run_at(struct rguard_slow_entry *s, uint64_t index)
{
    atomic_store_explicit(&s->index, index, memory_order_release);
}
/* Notes that the first try of an entry is cut short, so that no keepalive follows. It is signal-safe. */
static inline void rguard__keepalives_end(struct rguard_slow_entry *s)
{
    s->index = 0;
}
/* Sends a keepalive if one is due. The thread that times applies calls it, @ms after its last
 * call. */
void rguard__slow_entry_watch(void *replica, uint64_t ms);
/* Adds the @line about an overdue call to the history. The same thread calls it, since the call may hold the loop. */
void rguard__record_overdue(void *replica, const char *line);
/* Acts on a peer's keepalive. Returns the index up to which this follower may now commit, or 0. Call
 * it inside a loop step, outside libraft. */
uint64_t rguard__slow_entry_hear(rguard_replica *rep, const struct rguard_keepalive *k);
/* Counts the peers as heard whose frames are arriving slowly. Call it at every tick. */
void rguard__slow_frames_tick(rguard_replica *rep);

#endif
