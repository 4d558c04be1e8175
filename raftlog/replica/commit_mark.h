/* SPDX-License-Identifier: Apache-2.0 */
/* What is known to be committed is never discarded. Raft alone ensures that only while every disk keeps what it has
 * synced. A member that returns on an old copy of its directory can help to elect a leader that lacks committed entries.
 *
 * So a member keeps a commit mark: the index and term of the last entry that it has stored and knows to be committed.
 * The applied position of its database counts too, which matters if only the log's volume was put back.
 *
 *  1. It votes for no candidate that cannot have that entry, and stands only while its own log has it.
 *  2. If a leader's log contradicts the mark, or the mark's term has a second leader, it halts before libraft hears of
 *     that, and stays halted over restarts.
 *  3. A database that is ahead of the log stays until a leader has sent its last entry (apply/durable.c). A sole voter
 *     can get that from nobody, and refuses to start.
 *
 * Unlike the vote floor, the mark never sinks, and outlasts a re-sync. Only an operator takes it back.
 *
 * Invariant: a member's term on disk is at least that in which its mark was committed. An earlier leader may have
 * another entry there without any fault (Raft's figure 8), but is no longer heard. */
#ifndef RGUARD_RAFTLOG_REPLICA_COMMIT_MARK_H
#define RGUARD_RAFTLOG_REPLICA_COMMIT_MARK_H

#include "raftlog/libraft/libraft.h"
#include "wal/log/commit_mark.h"

/* Tells whether one log cannot have both the entry @a and the entry @b, because terms never fall in a log. */
bool rguard__entries_conflict(struct rguard_log_end a, struct rguard_log_end b);

/* Raises the mark to the database's position, or refuses the start of a sole voter whose log lacks either. Call it
 * before libraft starts. */
int rguard__commit_mark_start(rguard_replica *rep, char *errmsg, size_t cap);
/* Halts a replica whose mark a leader has contradicted in an earlier process. Call it once libraft has started. */
void rguard__commit_mark_resume(rguard_replica *rep);
/* Raises the mark to what libraft knows. Call it at the end of each loop step. */
void rguard__commit_mark_step(rguard_replica *rep);
/* Tells whether libraft may be given the message @m. Halts the replica if @m contradicts the mark. */
bool rguard__commit_mark_admits(rguard_replica *rep, const struct raft_message *m);
/* Lets a rejection in @m make the leader show its entry at the mark, while only the database has that entry. */
void rguard__commit_mark_outgoing(const rguard_replica *rep, struct raft_message *m);

/* Tells whether libraft's log or snapshot has the entry of the mark. */
static inline bool rguard__log_has_commit_mark(const struct rguard_libraft *lr)
{
    const struct rguard_commit_mark mark = rguard__wal_commit_mark(lr->node->wal);
    return mark.index <= rguard__snapshot_index(lr->raft) ||
           rguard__log_term(lr->raft, mark.index) == mark.term;
}

#endif
