/* SPDX-License-Identifier: Apache-2.0 */
/* The cures, for doors.c, orders.c and the adapters. Each is explained where it is defined.
 *
 * @source Ongaro 2014, sections 3.6.2, 4.2.3; Ongaro 2015, bug in single-server membership changes;
 * canonical/raft 0.15.0 recv_append_entries.c, recv_request_vote.c, recv_request_vote_result.c,
 * replication.c, progress.c, convert.c. */
#ifndef RGUARD_RAFTLOG_WORKAROUNDS_H
#define RGUARD_RAFTLOG_WORKAROUNDS_H

#include "raftlog/libraft/libraft.h"

#define RGUARD_INSTALL_MS 2000u /* libraft waits for the answer to a snapshot */

#define RGUARD_OWNER(p, type, field) ((type *)(void *)((char *)(p)-offsetof(type, field)))

/* Its own or the leader's: libraft ignores others meanwhile. */
static inline bool rguard__has_snapshot_to_store(const struct raft *r)
{
    return RGUARD_RAFT_PUT(r).data != NULL || RGUARD_RAFT_PENDING(r).term != 0;
}

/* adapter.c: raft_init() */
int rguard__adapter_init(struct rguard_libraft *lr, struct raft_fsm *fsm);

/* progress.c. NULL: no member, or this is no leader. */
struct raft_progress *rguard__peer(const struct raft *r, raft_id peer);

/* commit.c */
void rguard__hold_success(struct rguard_libraft *lr, struct raft_message *m);
void rguard__release_successes(struct rguard_libraft *lr);
void rguard__leader_spoke(struct rguard_libraft *lr, const struct raft_message *m);
void rguard__clamp_success(const struct rguard_libraft *lr, struct raft_append_entries_result *a);
void rguard__clamp_commit(struct rguard_libraft *lr, struct raft_append_entries *a);
void rguard__commit_acknowledged(struct raft *r, const struct raft_message *m);

/* elections.c */
void rguard__allow_disruption(const struct rguard_libraft *lr, struct raft_request_vote *v);
bool rguard__lone_tick(struct rguard_libraft *lr);
void rguard__lone_candidate(struct rguard_libraft *lr);
void rguard__left_out_tick(struct rguard_libraft *lr);
void rguard__candidate_step(struct rguard_libraft *lr, struct raft_message *m);
void rguard__tell_own_term(const struct raft *r, struct raft_request_vote_result *v);
void rguard__set_own_role(struct raft *r, int role);
void rguard__end_pose(struct raft *r, struct raft_configuration own);
bool rguard__lend_vote(struct raft *r, const struct raft_message *m);
void rguard__begin_with_pre_vote(struct rguard_libraft *lr);

/* members.c */
struct rguard_restart rguard__spare_rollback(const struct raft *r,
                                             const struct raft_append_entries *a);
void rguard__hold_changes(struct rguard_libraft *lr, raft_index index);
void rguard__allow_changes(struct rguard_libraft *lr);
void rguard__not_caught_up(struct rguard_libraft *lr, struct raft_append_entries_result *a,
                           uint64_t peer);
void rguard__forget_applied_change(struct raft *r);

/* snapshots.c */
void rguard__begin_at_snapshot(const struct raft *r, struct raft_append_entries *a);
struct rguard_restart rguard__drop_leftovers(const struct raft *r,
                                             const struct raft_install_snapshot *s);
void rguard__spare_install(struct rguard_libraft *lr, struct raft_message *m);
/* Of what is applied. @s has the members, and is used up. */
void rguard__snapshot_take(struct rguard_libraft *lr, struct raft_snapshot s);

/* log.c */
bool rguard__log_matches(const struct raft *r, raft_index index, raft_term term);
void rguard__log_unbatch(struct raft *r);
bool rguard__comes_back(const struct raft *r, const struct raft_append_entries *a);

#endif
