/* SPDX-License-Identifier: Apache-2.0 */
/* A replica heals its directory: healing.c takes the steps, resync.c the last of them. */
#ifndef RGUARD_RAFTLOG_REPAIR_H
#define RGUARD_RAFTLOG_REPAIR_H

#include "raftlog/protocol/repair.h"
#include "raftlog/storage/repair.h"

struct rguard_healing
{
    struct rguard_notes notes;
    struct rguard_fetch fetch;
    struct rguard_resync_grant permit;
    struct rguard_scrub scrub;

    uint64_t since_ms;          /* it has been waiting to start, or running */
    uint64_t forgiven_ms;       /* a recent re-sync was, for the last time */
    uint64_t said_ms;           /* that it still waits */
    uint64_t tried_ms, rest_ms; /* the last repair, and the pause if it failed */
    size_t uncovered;           /* records that were missing when the snapshot did not help */
    bool diverged;              /* a running replica asks for a re-sync */
    uint64_t resyncs, refused;
};

/* ---- healing.c ------------------------------------------------------------------------------- */

/* Instead of starting libraft. */
int rguard__healing_begin(rguard_replica *rep, char *errmsg, size_t cap);
/* These two return true when libraft is to be started now. */
bool rguard__healing_step(rguard_replica *rep, bool tick);
bool rguard__healing_frame(rguard_replica *rep, uint64_t peer, const uint8_t *body, size_t len);
/* Of a replica that runs. */
void rguard__healing_tick(rguard_replica *rep);

/* ---- resync.c -------------------------------------------------------------------------------- */

/* After storage and channel have been opened. */
void rguard__healing_open(rguard_replica *rep);
/* The state is wrong, and a reload has not helped. The replica goes on as it is, and asks the leader
 * at every tick; when that permits, the process ends, and the next one gives up log and snapshots
 * (no other file) and is a learner. May be called again. False: this replica does not re-sync. */
bool rguard__resync(rguard_replica *rep);
/* The state has turned out right after all. */
void rguard__resync_cancel(rguard_replica *rep);
/* One for a wrong state has been done, and no process has run for an hour since. */
bool rguard__was_resynced(const rguard_replica *rep);
/* How long this process waits before it asks. */
uint64_t rguard__resync_pause(const rguard_replica *rep);

#endif
