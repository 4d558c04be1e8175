/* SPDX-License-Identifier: Apache-2.0 */
/* The storage's share of disk repair: finding damage early, remembering a repair across
 * restarts, and discarding what cannot be repaired. replica/recovery/repair.c drives it. */
#ifndef RGUARD_RAFTLOG_STORAGE_REPAIR_H
#define RGUARD_RAFTLOG_STORAGE_REPAIR_H

#include "raftlog/storage/storage.h"
#include "wal/repair/member.h"

/* ---- what a repair remembers ----------------------------------------------------------------- */

/* These are the bits of rguard_notes.flags. */
enum {
    /* The node's state has diverged from its peers', so the next start asks the leader for a
     * re-sync: permission to discard the data and fetch it again. */
    RGUARD_NOTE_DIVERGED = 2,
    /* The node has discarded its data to fetch it again (a re-sync), because its state had
     * diverged. */
    RGUARD_NOTE_RESYNCED = 4,
    /* No member has sent a snapshot in place of the damaged ones, so the next start asks for a re-sync. */
    RGUARD_NOTE_NO_STATE = 8
};

/* The notes are what one process tells the next about repairs, in the file "healing". */
struct rguard_notes
{
    uint32_t flags;
    /* This counts how often the node has recently discarded its data to fetch it again (a re-sync).
     * Each time doubles the pause before the next. */
    uint32_t resyncs;
    /* These are the cluster's members, saved here because a log that a repair has emptied no longer
     * names them. */
    struct raft_configuration members;
};

/* Reads the repair notes from the file "healing". They are empty if the file is missing or damaged.
 * The caller closes notes->members. */
void rguard__notes_load(const struct rguard_node *node, struct rguard_notes *notes);
/* Replaces the repair notes in the file "healing" durably. A failure is logged and returned. */
int rguard__notes_store(const struct rguard_node *node, const struct rguard_notes *notes);

/* ---- salvaging a damaged directory ----------------------------------------------------------- */

/* Returns the options with which @node opens its log. */
struct rguard_wal_options rguard__log_options(const struct rguard_node *node);
/* Sets @members to the last configuration that can be read from @wal, else from a snapshot, else
 * from the file "healing". The caller closes it. Returns the cluster id in the snapshot, or 0. */
uint64_t rguard__last_members(const struct rguard_node *node, rguard_wal *wal,
                              struct raft_configuration *members);
/* Tells whether the node knows of a peer that could help with a repair. If @wal is NULL, only
 * the options are consulted. */
bool rguard__knows_a_peer(const struct rguard_node *node, rguard_wal *wal);
/* Drops the damaged part of the log, if the newest snapshot covers every lost record. Otherwise
 * it returns RGUARD_ECORRUPT. */
int rguard__cover_by_snapshot(const struct rguard_node *node, rguard_wal *wal);
/* Closes the log, and discards it from its first damage on. If that does not help, or *@all is set,
 * it discards the whole log and the snapshots, and sets *@all. @term is the term of the leader that
 * has allowed this, and will send the data again. */
int rguard__discard_log(struct rguard_node *node, uint64_t term, bool *all);

/* ---- scrubbing ------------------------------------------------------------------------------- */

/* This is the position and the findings of the scrub, which rereads the node's files in the
 * background to find damage early. */
struct rguard_scrub
{
    /* The scrub reads its next piece at @next_ms on the node's clock. @rounds counts its completed
     * passes over all files. */
    uint64_t next_ms, rounds;
    /* The last pass has ended at @ended_ms, if @rounds is not 0. The present one has begun at
     * @began_ms, and has taken @steps since, unless that is 0. */
    uint64_t ended_ms, began_ms, steps;
    uint64_t log_bytes; /* The log had this many bytes at the last step in it. */
    /* The log has ended with the record @last_index since the time @idle_since_ms. */
    uint64_t last_index, idle_since_ms;
    /* The rest after pass number @rested lasts while this runs, unless the log grows. */
    struct rguard_timeout rest;
    uint64_t rested;
    /* This reader is open while the snapshot is being scrubbed. */
    struct rguard_snapshot_reader snapshot;
    /* This was the name of the last linked file when the pass reached the snapshot. */
    char last_link[UINT8_MAX + 1];
    uint64_t bad_snapshot; /* The snapshot last found damaged has this index. */
    bool needs_snapshot;   /* True if damage was found that a new snapshot makes good. */
    /* This is the sequence number of the last log segment whose file was found deleted, or 0. */
    uint64_t deleted_segment;
    /* These count the snapshots and metadata files that were found damaged. */
    uint64_t snapshots, metas;
};

/* Rereads and verifies the next piece of the node's directory, if one is due. Damage in the log
 * is added to the log's list of faults. Returns false if the segment being written has been
 * deleted. */
bool rguard__scrub_tick(struct rguard_storage *st, struct rguard_scrub *s);

/* A multi-Raft host puts its scrub together from the parts below. */

#define RGUARD_SCRUB_STEP_BYTES (256u << 10) /* One step of the scrub reads this much. */
/* The watchdog lets one step block the loop for this many ms, as the disk may be busy. */
#define RGUARD_SCRUB_STEP_MS 500u

/* This is how a step in the log has ended. */
enum rguard_scrubbed {
    RGUARD_SCRUBBED_PART,    /* The pass goes on. */
    RGUARD_SCRUBBED_ALL,     /* The pass has reached the end, and has checked the metadata too. */
    RGUARD_SCRUBBED_DELETED, /* An older segment has been found deleted, for the first time. */
    RGUARD_SCRUBBED_UNLINKED /* The segment that is being written has been deleted. */
};

/* Returns how many steps a pass over @bytes has to take in this tick, to end within a day. It has
 * @taken so many in the @elapsed_ms since its start, and the ticks are @tick_ms apart. */
uint64_t rguard__scrub_steps_owed(uint64_t bytes, uint64_t taken, uint64_t elapsed_ms,
                                  uint64_t tick_ms);
/* Returns how many steps are to be taken in this tick, and counts them in s->steps, which the end of
 * a pass resets. Beside the log, a pass has @snapshot_bytes to read. */
uint64_t rguard__scrub_steps_due(const struct rguard_node *node, struct rguard_scrub *s,
                                 uint64_t snapshot_bytes);
/* Verifies the next piece of the node's log, and logs any damage. */
enum rguard_scrubbed rguard__scrub_log(const struct rguard_node *node, struct rguard_scrub *s);
/* Verifies the next piece of the newest snapshot, and takes its size off *@budget, down to 0.
 * Returns true if nothing of it is left to read. */
bool rguard__scrub_snapshot(struct rguard_storage *st, struct rguard_scrub *s, size_t *budget);

#endif
