/* SPDX-License-Identifier: Apache-2.0 */
/* The cluster's clock gives the time for what expires. It runs by the members' monotonic clocks (clock.c). */
#ifndef RGUARD_RAFTLOG_PROTOCOL_CLOCK_H
#define RGUARD_RAFTLOG_PROTOCOL_CLOCK_H

#include "raftlog/node/timeout.h"

struct rguard_peers;

/* The cluster's time counts as far from the wall clocks if it differs from them by more than this many ms. */
#define RGUARD_CLOCK_FAR_MS 1000
/* It steps forward to them after it has been far behind for this many ms. */
#define RGUARD_CLOCK_STEP_AFTER_MS 300000
/* Otherwise it gains or loses one ms in this many, until it agrees with them. */
#define RGUARD_CLOCK_SLEW 1000

/* This is one member's copy of the cluster's clock. Fields that end in _at are readings of rguard__steady_ms(). */
struct rguard_clock
{
    bool is_kept; /* Without this the member asks nobody for the time, and has none. */
    /* True if the floor comes from the engine's state. A leader then begins only when it has applied its log. */
    bool has_late_floor;
    /* With @is_set, the cluster's time is rguard__steady_ms() plus @offset_ms. */
    bool is_set;
    int64_t offset_ms;
    /* The leader that was asked last is not asked again while @asked runs. */
    uint64_t asked_leader;
    struct rguard_timeout asked;

    /* The other fields are a leader's, in this term. */
    uint64_t term;
    uint64_t inherited; /* Its log ended at this entry when it began to lead. */
    /* Had it known all wall clocks when it set this one, the offset might have been as high as this, unless that is 0. */
    int64_t most_offset_ms;
    int64_t led_at, slewed_at;
    int64_t behind_at; /* The time has been far behind since then, or is not if this is 0. */
    int64_t ahead_ms; /* It is so far ahead of the wall clocks. That is negative if it is behind. */
    int64_t last_ms;  /* It has last read this time. */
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
/* Lets this member keep the clock from now on. The field of the same name explains @has_late_floor. */
void rguard__clock_keep(struct rguard_peers *ps, bool has_late_floor);
/* Returns the cluster's time in ms since 1970, or 0 while this member does not know it. It is at least @floor_ms, which
 * is a time that the log has shown. On a leader it never goes back. */
int64_t rguard__clock_read(struct rguard_peers *ps, int64_t floor_ms);
/* Lets a leader steer the clock, and another member ask for it. Call it at every tick. */
void rguard__clock_tick(struct rguard_peers *ps);
/* Asks @peer for the time, if this member has none. Call it when the peer's handshake has come. */
void rguard__clock_on_handshake(struct rguard_peers *ps, uint64_t peer);
/* Handles the @body of a frame of the type RGUARD_FRAME_CLOCK. */
void rguard__clock_frame(struct rguard_peers *ps, uint64_t peer, const uint8_t *body);

#endif
