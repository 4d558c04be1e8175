/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_LOG_COMMIT_MARK_H
#define RGUARD_WAL_LOG_COMMIT_MARK_H

/* A cluster member notes in its log which record it knows to be committed. The log only keeps that
 * note, also over a re-sync; raftlog/replica/commit_mark.h says what follows from it. The header is not
 * installed. */
#include <raftguard/wal.h>

/* A raised commit mark is written within this time. */
#define RGUARD_COMMIT_MARK_MS 100u

/* The commit mark, as it is stored. All fields are 0 while nothing is known. */
struct rguard_commit_mark
{
    /* The record with this index and term is committed. */
    uint64_t index, term;
    /* This is the id of the leader of that term, or 0 if it is not known. */
    uint64_t leader;
    /* The leader of this term had another record there, or this is 0. */
    uint64_t contradicted_in;
};

/* Returns the commit mark of @w, from memory. */
struct rguard_commit_mark rguard__wal_commit_mark(const rguard_wal *w);
/* Raises the commit mark. It reaches the disk with the next high-water mark, term or vote. */
void rguard__wal_commit_mark_raise(rguard_wal *w, uint64_t index, uint64_t term, uint64_t leader);
/* Stores @mark, which may also be lower, as rguard_wal_meta_set() stores a vote. */
int rguard__wal_commit_mark_store(rguard_wal *w, struct rguard_commit_mark mark);
/* Tells whether the commit mark is kept only in memory. That of a group log is, until its shared log
 * has been upgraded. */
bool rguard__wal_commit_mark_is_volatile(const rguard_wal *w);
/* Lets the groups of @shared_log store their commit marks. Release 0.9 then refuses that log. */
int rguard__wal_upgrade_shared_log(rguard_wal *shared_log);
/* Upgrades the shared log that holds the group log @w, so that it stores commit marks. */
int rguard__wal_commit_mark_persist(rguard_wal *w);

#endif
