/* SPDX-License-Identifier: Apache-2.0 */
/* A replica repairs its damaged data directory with records from its peers. If that fails it
 * re-syncs: it discards its log and has the leader send everything again. repair.c does both. */
#ifndef RGUARD_RAFTLOG_REPLICA_REPAIR_H
#define RGUARD_RAFTLOG_REPLICA_REPAIR_H

#include "raftlog/protocol/repair.h"
#include "raftlog/storage/repair.h"

/* This is the state of disk repair, both of this node and of the peers that it helps. */
struct rguard_disk_repair
{
    /* These facts about earlier re-syncs are stored in the data directory. */
    struct rguard_notes notes;
    /* This tracks the requests to the peers for missing records. */
    struct rguard_fetch fetch;
    /* A leader tracks here which member it grants a re-sync. */
    struct rguard_resync_grant grant;
    /* This is the progress of the background scrub of the data directory. */
    struct rguard_scrub scrub;

    /* At this time the replica was opened, began to repair, or last failed to begin a re-sync. */
    uint64_t since_ms;
    /* At this time the count of recent re-syncs last changed. A quiet period lowers the count. */
    uint64_t forgiven_ms;
    /* At this time the replica last logged that it is still waiting to be repaired. */
    uint64_t said_ms;
    /* The last repair was tried at this time. If it failed, the next one waits for backoff_ms. */
    uint64_t tried_ms, backoff_ms;
    /* This many records were missing when a snapshot was last tried as a substitute for them. */
    size_t uncovered;
    /* True while a running replica asks for a re-sync, because its state has diverged. */
    bool diverged;
    /* These count the re-syncs of this process, and the repair frames that it has refused. */
    uint64_t resyncs, refused;
};

/* Loads what earlier processes have noted about re-syncs. Call it once storage and channel are
 * open. */
void rguard__disk_repair_open(rguard_replica *rep);
/* Begins to repair a damaged directory from the peers. Call it instead of starting libraft. */
int rguard__disk_repair_begin(rguard_replica *rep, char *errmsg, size_t cap);
/* Advances the repair that precedes the start; @tick is true if the timer is the cause. Returns
 * true when the repair is over and libraft is to be started now. */
bool rguard__disk_repair_step(rguard_replica *rep, bool tick);
/* Handles a repair frame from @peer. Returns true when libraft is to be started now. */
bool rguard__disk_repair_frame(rguard_replica *rep, uint64_t peer, const uint8_t *body, size_t len);
/* Scrubs the directory of a running replica and repairs what is found. Call it at every tick. */
void rguard__disk_repair_tick(rguard_replica *rep);

/* Asks for a re-sync, because the state has diverged and a reload has not helped. The replica goes
 * on as it is, and asks the leader at every tick. When the leader grants it, the process ends; the
 * next one discards log and snapshots (no other file) and is a recovering member. The function may
 * be called again. It returns false if this replica is not set up to repair itself. */
bool rguard__resync(rguard_replica *rep);
/* Withdraws the request for a re-sync, because the state has turned out to be right after all. */
void rguard__resync_cancel(rguard_replica *rep);
/* Returns true if a diverged state has been re-synced, and no process has run for an hour since. */
bool rguard__was_resynced(const rguard_replica *rep);
/* Returns how many milliseconds this process waits before it asks for a re-sync. */
uint64_t rguard__resync_pause(const rguard_replica *rep);

#endif
