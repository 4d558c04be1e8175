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
    /* These bits of enum rguard_ground speak for a re-sync. Without evidence the node waits for one only for a
     * while, and then tries to start again. */
    unsigned grounds;
    /* These facts about earlier re-syncs are stored in the data directory. */
    struct rguard_notes notes;
    /* This struct tracks the requests to the peers for missing records. */
    struct rguard_fetch fetch;
    /* A leader tracks here which member it allows to discard its log and be sent everything again
     * (a re-sync). */
    struct rguard_resync_grant grant;
    /* This is the progress of the background scrub of the data directory. */
    struct rguard_scrub scrub;

    /* The pause before a re-sync is counted from this time (ms), at which the replica was opened,
     * began to repair, or last failed to begin a re-sync. */
    uint64_t since_ms;
    /* At this time (ms) notes.resyncs, the count of recent re-syncs, last changed. It drops by one
     * after every 100 election timeouts without a re-sync. */
    uint64_t count_changed_ms;
    /* At this time (ms) the replica last logged that it is still waiting to be repaired. */
    uint64_t reminded_ms;
    /* After fetched records could not be written into the damaged log, the next attempt waits while this runs. */
    struct rguard_timeout pause;
    unsigned failures; /* So many repairs in a row have failed. */
    /* The log lacked this many records when the repair began, or when it last looked for a snapshot
     * that makes them unnecessary. It looks again only when the number has changed. */
    size_t uncovered;
    /* These count the re-syncs of this process, and the repair frames that it has refused. */
    uint64_t resyncs, refused;
};

/* Acts on what earlier processes have noted about re-syncs. Call it once storage and channel are
 * open. */
void rguard__disk_repair_open(rguard_replica *rep);
/* Begins to repair a damaged directory from the peers. Call it instead of starting libraft. */
int rguard__disk_repair_begin(rguard_replica *rep, char *errmsg, size_t cap);
/* Begins the repair for a start that has found no snapshot from which its log continues. */
int rguard__disk_repair_snapshot(rguard_replica *rep, char *errmsg, size_t cap);
/* Advances the repair that precedes the start; @tick is true if the timer is the cause. Returns
 * true when the repair is over and libraft is to be started now. */
bool rguard__disk_repair_step(rguard_replica *rep, bool tick);
/* Handles a repair frame from @peer. Returns true if that has completed the repair or re-sync, so
 * that the caller must start libraft now. */
bool rguard__disk_repair_frame(rguard_replica *rep, uint64_t peer, const uint8_t *body, size_t len);
/* Scrubs the directory of a running replica and repairs what is found. Call it at every tick. */
void rguard__disk_repair_tick(rguard_replica *rep);
/* Has a new snapshot taken, because a file that an earlier one links is corrupt. */
static inline void rguard__linked_file_is_lost(struct rguard_disk_repair *r)
{
    r->scrub.needs_snapshot = true;
}

/* Asks for a re-sync, because the state has diverged and a reload has not helped. The replica goes
 * on as it is, and asks the leader at every tick. When the leader grants it, the process ends; the
 * next one discards log and snapshots (no other file) and is a recovering member. The function may
 * be called again. It returns false if this replica is not set up to repair itself, or is a
 * group on a host. */
bool rguard__resync(rguard_replica *rep);
/* Removes the note that makes the next process re-sync, because the state is right after all. */
void rguard__resync_cancel(rguard_replica *rep);
/* Returns true if this node has discarded log and snapshots to cure a diverged state (a re-sync).
 * That is forgotten once a process has run for an hour. To diverge again before then shows that the
 * engine is not deterministic. */
bool rguard__was_resynced(const rguard_replica *rep);
/* Returns how many milliseconds this process waits before it asks for a re-sync, or repeats a load that has
 * failed: 0 without a recent attempt, and otherwise an election timeout, doubled for each further one. */
uint64_t rguard__remedy_pause(const rguard_replica *rep);
/* Ends the process of a replica whose snapshots are damaged, so that the next one asks for a re-sync. It
 * returns if none can be had. */
void rguard__resync_at_next_start(rguard_replica *rep, bool expects_grant);
/* Doubles rguard__remedy_pause(), also for the next process, as a re-sync does. */
void rguard__remedy_count(rguard_replica *rep);

#endif
