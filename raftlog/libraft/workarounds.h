/* SPDX-License-Identifier: Apache-2.0 */
/* The workarounds, for hooks.c, control.c and the adapters. The defect that each mends is explained
 * where the function is defined.
 *
 * @source Ongaro 2014, sections 3.6.2, 4.2.3; Ongaro 2015, bug in single-server membership
 * changes; canonical/raft 0.15.0 recv_append_entries.c, recv_request_vote.c,
 * recv_request_vote_result.c, replication.c, progress.c, convert.c. */
#ifndef RGUARD_RAFTLOG_WORKAROUNDS_H
#define RGUARD_RAFTLOG_WORKAROUNDS_H

#include "raftlog/libraft/libraft.h"

#define RGUARD_INSTALL_MS 2000u /* libraft waits this long for the answer to a snapshot. */

/* Returns the @type whose member @field is at @p, like the kernel's container_of(). */
#define RGUARD_OWNER(p, type, field) ((type *)(void *)((char *)(p) - offsetof(type, field)))

/* Tells whether libraft is taking or installing a snapshot. It ignores others meanwhile. */
static inline bool rguard__has_snapshot_to_store(const struct raft *r)
{
    return RGUARD_RAFT_PUT(r).data != NULL || RGUARD_RAFT_PENDING(r).term != 0;
}

/* Calls raft_init() as this version needs it. The version's adapter.c defines it. */
int rguard__adapter_init(struct rguard_libraft *lr, struct raft_fsm *fsm);
/* Appends @n commands as raft_apply() of 0.15 does, and takes over their data if it returns 0. The
 * request @req is that of the first. Unless @n is 1, rguard__stage() must have accepted them. */
int rguard__adapter_apply(struct rguard_libraft *lr, struct raft_apply *req,
                          const struct raft_buffer *bufs, unsigned n);

/* Returns the bucket in which the log @l counts the references to entries with @index. The size of
 * that table is a power of two. */
static inline struct raft_entry_ref *rguard__log_bucket(const struct raft_log *l, raft_index index)
{
    return &l->refs[(index - 1) & (l->refs_size - 1)];
}

/* Returns the leader's progress for @peer, or NULL if that is no member or this is no leader. */
struct raft_progress *rguard__peer(const struct raft *r, raft_id peer);

/* ---- commit.c -------------------------------------------------------------------------------- */

/* Saves a copy of the successful AppendEntries result @m while the leader's no-op entry is not
 * durable, and changes @m to acknowledge nothing. Otherwise libraft would commit entries of older
 * terms by counting replicas (libraft defect D11). */
void rguard__hold_success(struct rguard_libraft *lr, struct raft_message *m);
/* Gives libraft the AppendEntries results that rguard__hold_success() has saved, once the leader's
 * no-op entry is durable (libraft defect D11). The rest are dropped if a commit has been put off. */
void rguard__release_successes(struct rguard_libraft *lr);
/* Notes when the leader was heard, and how far its message @m proves that the logs match (libraft
 * defect D13). */
void rguard__note_leader_message(struct rguard_libraft *lr, const struct raft_message *m);
/* Lowers this follower's AppendEntries result @a to the index that is known to match the leader's
 * log (libraft defect D13). */
void rguard__clamp_success(const struct rguard_libraft *lr, struct raft_append_entries_result *a);
/* Lowers leaderCommit in @a to the index of the message's last entry (libraft defect D40). */
void rguard__clamp_commit(struct rguard_libraft *lr, struct raft_append_entries *a);
/* Advances the commit index if the AppendEntries result @m completes a majority for an entry before
 * the last stored one (libraft defect D30). */
void rguard__commit_acknowledged(struct rguard_libraft *lr, const struct raft_message *m);

/* ---- replication.c --------------------------------------------------------------------------- */

/* Gives a leader a tick, and sends the heartbeats that are due. */
void rguard__replication_tick(struct rguard_libraft *lr);
/* Notes what the AppendEntries result @m acknowledges, before other workarounds lower that. */
void rguard__replication_note(struct rguard_libraft *lr, const struct raft_message *m);
/* Passes the AppendEntries result @m to libraft, and sends what it makes due (libraft defects D29,
 * D43 and D44). */
void rguard__replication_receive(struct rguard_libraft *lr, struct raft_message *m);
/* Keeps libraft from sending the entries that a leader has just appended, from @first on. */
void rguard__replication_proposed(const struct raft *r, raft_index first);

/* ---- elections.c ----------------------------------------------------------------------------- */

/* Marks vote request @v so that this follower may grant it although it knows a leader, if that
 * leader has been silent for an election timeout (libraft defect D8). */
void rguard__allow_disruption(const struct rguard_libraft *lr, struct raft_request_vote *v);
/* Gives the only voter a new term if this tick will make it leader (libraft defect D16). Returns
 * false if the tick must be skipped. */
bool rguard__lone_tick(struct rguard_libraft *lr);
/* Gives a follower that is the only voter a new term and its own vote (libraft defect D16). */
void rguard__lone_candidate(struct rguard_libraft *lr);
/* Lets this server stand for election although its newest configuration takes its vote away, as
 * long as that configuration may be uncommitted (libraft defect D17). */
void rguard__left_out_tick(struct rguard_libraft *lr);
/* Passes vote result @m, or a tick if @m is NULL, to libraft. If this node is a candidate but no
 * voter in its own configuration, libraft is shown one in which it votes (libraft defect D17). */
void rguard__candidate_step(struct rguard_libraft *lr, struct raft_message *m);
/* Puts this node's term into the refused vote @v, if it is higher than the term there (libraft
 * defect D18). */
void rguard__tell_own_term(const struct raft *r, struct raft_request_vote_result *v);
/* Changes this server's role in libraft's configuration in memory, without an entry. */
void rguard__set_own_role(struct raft *r, int role);
/* Restores the real configuration @own, after libraft was briefly shown a copy in which this server
 * is a voter. */
void rguard__end_pose(struct raft *r, struct raft_configuration own);
/* If @m is a vote request and this server is no voter, shows libraft a configuration in which it is
 * one, so that it answers (libraft defect D22). If it returns true, call rguard__end_pose() once @m
 * is handled. */
bool rguard__lend_vote(struct raft *r, const struct raft_message *m);
/* Makes a candidate whose election has timed out begin the next with a pre-vote (libraft defect
 * D28). */
void rguard__begin_with_pre_vote(struct rguard_libraft *lr);

/* ---- membership.c ---------------------------------------------------------------------------- */

/* Asks for a restart of the process if the AppendEntries @a would truncate a configuration that
 * libraft cannot roll back (libraft defect D15). */
struct rguard_restart rguard__check_truncation(const struct raft *r,
                                               const struct raft_append_entries *a);
/* Makes libraft refuse membership changes until @index is committed (libraft defect D20). */
void rguard__hold_changes(struct rguard_libraft *lr, raft_index index);
/* Undoes rguard__hold_changes(). */
void rguard__allow_changes(struct rguard_libraft *lr);
/* If @peer, which has lost data and is still recovering it, is no voter, lowers its AppendEntries
 * result @a so that libraft does not promote it yet. */
void rguard__not_caught_up(struct rguard_libraft *lr, struct raft_append_entries_result *a,
                           uint64_t peer);
/* Clears libraft's index of an uncommitted configuration, if that is stale (libraft defect D25). */
void rguard__forget_applied_change(struct raft *r);

/* ---- snapshot.c ------------------------------------------------------------------------------ */

/* Cuts off the first entries of the AppendEntries @a, those that this follower's snapshot covers
 * and its log has dropped (libraft defect D19). */
void rguard__begin_at_snapshot(const struct raft *r, struct raft_append_entries *a);
/* Asks for a truncation and a restart if this follower has an uncommitted entry of a newer term at
 * the last index of the leader's snapshot @s. libraft would never install @s then (libraft defect
 * D26). */
struct rguard_restart rguard__drop_leftovers(const struct raft *r,
                                             const struct raft_install_snapshot *s);
/* Stops tracking a snapshot to the sender of the AppendEntries result @m, if that answers it. */
void rguard__install_answered(struct rguard_libraft *lr, const struct raft_message *m);
/* Takes a snapshot at the applied index. @s supplies the configuration, which this call takes
 * over. */
void rguard__snapshot_take(struct rguard_libraft *lr, struct raft_snapshot s);

/* ---- access.c -------------------------------------------------------------------------------- */

/* Tells whether the log has an entry of @term at @index. Index 0 always matches. */
bool rguard__log_matches(const struct raft *r, raft_index index, raft_term term);
/* Makes each loaded entry own its memory, so that dropping it needs no search. */
void rguard__log_unbatch(struct raft *r);
/* Tells whether the AppendEntries @a brings back a truncated entry whose old copy is still in use
 * (libraft defect D27). */
bool rguard__revives_entry_in_use(const struct raft *r, const struct raft_append_entries *a);

/* ---- disk_entries.c -------------------------------------------------------------------------- */

/* Sets *@entries to the next entries of the flow @f, and returns their number. If they have not been
 * read yet it returns 0, and begins to read a piece that costs at most @limit bytes. */
unsigned rguard__disk_entries(struct rguard_libraft *lr, const struct rguard_flow *f, size_t limit,
                              const struct raft_entry **entries);
/* Frees the piece that was read for the flow @f, unless it has the next entry. */
void rguard__disk_entries_sent(struct rguard_libraft *lr, const struct rguard_flow *f);
/* Tells whether the next entry of the flow @f could not be read lately. */
bool rguard__disk_entries_failed(struct rguard_libraft *lr, const struct rguard_flow *f);

#endif
