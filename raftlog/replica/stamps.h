/* SPDX-License-Identifier: Apache-2.0 */
/* A leader gives each command its time, for RGUARD_ENGINE_TIME (stamps.c). */
#ifndef RGUARD_RAFTLOG_REPLICA_STAMPS_H
#define RGUARD_RAFTLOG_REPLICA_STAMPS_H

#include "raftlog/apply/stamp.h"
#include "raftlog/node/timeout.h"

/* This struct is what a leader remembers about the time of commands. */
struct rguard_stamps
{
    /* The log has been searched for engine.stamp_version in this term. @have_begun is true if an entry
     * needs that version. */
    uint64_t term;
    bool have_begun;
    /* The last entry with a time is recent while this runs. */
    struct rguard_timeout recent;
    /* The known clocks have disagreed since this time (ms), while another was yet to be measured. It is 0 otherwise. */
    uint64_t doubted_ms;
    /* The last entry that had only a time and was rejected has this index, or 0. */
    uint64_t rejected;
};

/* The voters' clocks have reached a time between these two, in ms since 1970. */
struct rguard_clock_range
{
    int64_t least, most;
};

/* Finds the latest time that a majority of @voters clocks have reached, of which the @n @clocks are known. It sorts
 * those. Returns false if they are too few. */
bool rguard__majority_clock(int64_t *clocks, unsigned n, unsigned voters,
                            struct rguard_clock_range *out);
/* Gives @c, which this leader is about to propose, its time and the version that goes with that, if the engine wants
 * one. Returns RGUARD_EBUSY while too few clocks are known. */
int rguard__give_time(rguard_replica *rep, struct rguard_content *c);
/* Notes that this leader has proposed @c, which has a time. */
void rguard__stamp_proposed(rguard_replica *rep, const struct rguard_content *c);
/* Notes that the entry @index, which has only a time, is rejected. */
void rguard__time_rejected(rguard_replica *rep, uint64_t index);
/* Tells whether this replica leads, and appends entries with only a time while it is idle. */
bool rguard__advances_time(const rguard_replica *rep);
/* Tells whether it is time for the next such entry. */
bool rguard__time_is_due(const rguard_replica *rep);

#endif
