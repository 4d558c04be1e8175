/* SPDX-License-Identifier: Apache-2.0 */
/* The storage's share of disk repair: finding damage early, remembering a repair across
 * restarts, and discarding what cannot be repaired. replica/repair.c drives it. */
#ifndef RGUARD_RAFTLOG_STORAGE_REPAIR_H
#define RGUARD_RAFTLOG_STORAGE_REPAIR_H

#include "raftlog/storage/storage.h"
#include "wal/repair/member.h"

/* ---- what a repair remembers ----------------------------------------------------------------- */

/* These are the bits of rguard_notes.flags. */
enum {
    RGUARD_NOTE_DIVERGED = 2, /* The state has diverged, so the next start asks for a re-sync. */
    RGUARD_NOTE_RESYNCED = 4  /* The node was re-synced because its state had diverged. */
};

/* The notes are what one process tells the next about repairs, in the file "healing". */
struct rguard_notes
{
    uint32_t flags;
    uint32_t resyncs; /* This counts recent re-syncs. Each doubles the pause before the next. */
    /* These are the members, which an emptied log no longer names. */
    struct raft_configuration members;
};

/* Reads the notes. They are empty if the file is missing or damaged. The caller closes
 * notes->members. */
void rguard__notes_load(const struct rguard_node *node, struct rguard_notes *notes);
/* Replaces the notes durably. A failure is logged and returned. */
int rguard__notes_store(const struct rguard_node *node, const struct rguard_notes *notes);

/* ---- salvaging a damaged directory ----------------------------------------------------------- */

/* Returns the options with which @node opens its log. */
struct rguard_wal_options rguard__log_options(const struct rguard_node *node);
/* Sets @members to the last configuration that can be read from @wal, else from a snapshot, else
 * from the notes. The caller closes it. Returns the cluster id in the snapshot, or 0. */
uint64_t rguard__last_members(const struct rguard_node *node, rguard_wal *wal,
                              struct raft_configuration *members);
/* Tells whether the node knows of a peer that could help with a repair. If @wal is NULL, only
 * the options are consulted. */
bool rguard__knows_a_peer(const struct rguard_node *node, rguard_wal *wal);
/* Drops the damaged part of the log, if the newest snapshot covers every lost record. Otherwise
 * it returns RGUARD_ECORRUPT. */
int rguard__cover_by_snapshot(const struct rguard_node *node, rguard_wal *wal);
/* Closes the log, and discards it from its first damage on. If that does not help, or *@all is
 * set, it discards the whole log and the snapshots, and sets *@all. @term is the term of the
 * leader that granted the re-sync. */
int rguard__discard_log(struct rguard_node *node, uint64_t term, bool *all);

/* ---- scrubbing ------------------------------------------------------------------------------- */

/* This is the position and the findings of the background scrub. */
struct rguard_scrub
{
    /* The next step is due at next_ms; rounds counts the completed passes. */
    uint64_t next_ms, rounds;
    /* This reader is open while the snapshot is being scrubbed. */
    struct rguard_snapshot_reader snapshot;
    uint64_t bad_snapshot; /* The snapshot last found damaged has this index. */
    uint64_t gone;         /* This is the last log segment that was found deleted. */
    /* These count the snapshots and metadata files that were found damaged. */
    uint64_t snapshots, metas;
};

/* Scrubs the next piece of the directory, if one is due. Damage in the log is added to the log's
 * list of faults. Returns false if the segment being written has been deleted. */
bool rguard__scrub_tick(struct rguard_storage *st, struct rguard_scrub *s);

#endif
