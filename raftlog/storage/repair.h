/* SPDX-License-Identifier: Apache-2.0 */
/* A directory with damage: finding it in time, what is remembered of it, and giving it up. */
#ifndef RGUARD_RAFTLOG_STORAGE_REPAIR_H
#define RGUARD_RAFTLOG_STORAGE_REPAIR_H

#include "raftlog/storage/storage.h"
#include "wal/repair/member.h"

/* ---- notes.c --------------------------------------------------------------------------------- */

enum {
    RGUARD_NOTE_DIVERGED = 2, /* the state is wrong: the next start asks for a re-sync */
    RGUARD_NOTE_RESYNCED = 4  /* and has got it */
};

struct rguard_notes
{
    uint32_t flags;
    uint32_t resyncs;                  /* recent ones */
    struct raft_configuration members; /* whom an emptied log does not know any more */
};

/* Empty ones if there are none, or they are damaged. The caller closes their members. */
void rguard__notes_load(const struct rguard_node *node, struct rguard_notes *notes);
int rguard__notes_store(const struct rguard_node *node, const struct rguard_notes *notes);

/* ---- remains.c ------------------------------------------------------------------------------- */

struct rguard_wal_options rguard__log_options(const struct rguard_node *node);
/* The last members that can be read in @wal, a snapshot or the notes; to be closed. Returns the
 * cluster that a snapshot names, or 0. */
uint64_t rguard__last_members(const struct rguard_node *node, rguard_wal *wal,
                              struct raft_configuration *members);
/* By the options alone, if @wal is NULL. */
bool rguard__has_somebody_to_ask(const struct rguard_node *node, rguard_wal *wal);
/* The log begins behind the newest snapshot, if that has all the records which it has lost. */
int rguard__cover(const struct rguard_node *node, rguard_wal *wal);
/* Closes the log and gives it up from its first damage on; with the snapshots if that does not
 * help, or if *@all is set, as it is then. @term: of the leader that permits it. */
int rguard__give_up(struct rguard_node *node, uint64_t term, bool *all);

/* ---- scrub.c --------------------------------------------------------------------------------- */

struct rguard_scrub
{
    uint64_t next_ms, rounds;
    struct rguard_snapshot_reader snapshot; /* open: it is its turn */
    uint64_t bad_snapshot;                  /* its index */
    uint64_t gone;                          /* the last segment that was found deleted */
    uint64_t snapshots, metas;              /* that were found damaged */
};

/* What it finds in the log is listed there. False: the file that the log writes to has been deleted. */
bool rguard__scrub_tick(struct rguard_storage *st, struct rguard_scrub *s);

#endif
