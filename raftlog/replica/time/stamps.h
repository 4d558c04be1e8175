/* SPDX-License-Identifier: Apache-2.0 */
/* This folder gives commands a time, for RGUARD_ENGINE_TIME. protocol/clock.h says what time it is.
 *
 *     stamps.c    which entries get a time, and the entries that have nothing else
 *     reading.c   all members and all starts read the times in a log alike */
#ifndef RGUARD_RAFTLOG_REPLICA_TIME_STAMPS_H
#define RGUARD_RAFTLOG_REPLICA_TIME_STAMPS_H

#include "raftlog/node/reading.h"
#include "raftlog/node/stamp.h"
#include "raftlog/node/timeout.h"

/* This struct is what a leader remembers about the time of commands. */
struct rguard_stamps
{
    /* The log has been searched for its last command in this term. That has the time @floor_ms, or 0. */
    uint64_t term;
    int64_t floor_ms;
    uint64_t inherited; /* The log ended at this entry then. */
    /* The first is true if the cluster has had no command and no imported state, the second if none since a restore. */
    bool is_new, is_restored;
    /* This leader's last entry with a time has this index, or 0. It is recent while the timeout runs. */
    uint64_t last;
    struct rguard_timeout recent;
    /* The last entry that had only a time and was rejected has this index, or 0. */
    uint64_t rejected;
};

/* ---- stamps.c -------------------------------------------------------------------------------- */

/* Gives @c, which this leader is about to propose, its time and the version that goes with that, if the engine wants
 * one. Returns RGUARD_EBUSY while the time is not known, and RGUARD_EOLDMEMBER if a member might misread @c. */
int rguard__give_time(rguard_replica *rep, struct rguard_content *c);
/* Notes that this leader has proposed @c, with or without a time. */
void rguard__stamp_proposed(rguard_replica *rep, const struct rguard_content *c);
/* Notes that the entry @index, which has only a time, is rejected. */
void rguard__time_rejected(rguard_replica *rep, uint64_t index);
/* Tells whether this replica leads, and appends entries with only a time. */
bool rguard__advances_time(const rguard_replica *rep);
/* Returns why it cannot append one now: -ENOSPC, or RGUARD_EBLOCKED if the engine may fail on it. Otherwise returns 0. */
int rguard__time_obstacle(rguard_replica *rep);
/* Tells the read index whether reads need one. Call it in each pass of a loop step, before reads are answered. */
void rguard__stamps_process(rguard_replica *rep);
/* Tells whether to propose one now: for a read, or because the leader is idle. */
bool rguard__time_is_due(rguard_replica *rep);
/* Returns the member for whose settings the stamps of this leader wait, or 0. */
uint64_t rguard__stamps_await(const rguard_replica *rep);

/* ---- reading.c ------------------------------------------------------------------------------- */

/* Returns the directory's record. */
struct rguard_reading rguard__reading_of(const rguard_replica *rep);
/* Takes that record up. Returns RGUARD_EREFUSED, with a message, if the engine would read the log differently. */
int rguard__reading_start(rguard_replica *rep, char *errmsg, size_t errmsg_cap);
/* Records how these @n @entries, which go to the log, are read. */
void rguard__reading_note(rguard_replica *rep, const struct raft_entry *entries, unsigned n);
/* Records that the log has a command with a time. */
void rguard__reading_has_time(rguard_replica *rep);
/* Tells whether the peer @c, which may be NULL, would read one of the entries in @a differently than this leader. */
bool rguard__would_misread(const rguard_replica *rep, const struct rguard_peer_state *c,
                           const struct raft_append_entries *a);
/* Returns a member that is not known to read times as this one does, or 0 if stamps may begin. One that has never been
 * heard is such a member only with @counts_absent. */
uint64_t rguard__other_reader(const rguard_replica *rep, bool counts_absent);

#endif
