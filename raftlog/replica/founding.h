/* SPDX-License-Identifier: Apache-2.0 */
/* These functions of founding.c and vacancy.c are for an engine that may bring data of its own. */
#ifndef RGUARD_RAFTLOG_FOUNDING_H
#define RGUARD_RAFTLOG_FOUNDING_H

#include "raftlog/replica/replica.h"

/* Decides at the start whether a cluster is to be founded from the engine's state, and asks a
 * durable engine what it has. Returns RGUARD_EFOREIGN if going on would destroy data that is not of
 * this directory. */
int rguard__founding_check(rguard_replica *rep, char *errmsg, size_t cap);
/* Saves the state of the @replica's durable engine, and compares it with the empty one. This is a rguard_vacancy_check. It
 * returns RGUARD_EFOREIGN if the state has content, or cannot be saved. */
int rguard__refuse_unless_empty(void *replica, bool *has_copy, char *errmsg, size_t cap);
/* Makes the empty directory that of a new cluster with the members @conf, whose first state is the
 * engine's. It blocks until that state is on the disk. */
int rguard__found_from_state(rguard_replica *rep, const struct raft_configuration *conf,
                             char *errmsg, size_t cap);

/* Fails a start that has to save the state with -EAGAIN, during the pause after saves that have ended the
 * process (storage/backoff.h). */
int rguard__check_save_pause(const rguard_replica *rep, char *errmsg, size_t cap);
/* These two save the state before libraft runs. The first only writes it to @out. The second stores it as the snapshot @s, with
 * the checks that any snapshot gets. */
int rguard__write_now(struct rguard_apply *ap, uint64_t index, rguard_stream out);
int rguard__save_now(rguard_replica *rep, struct raft_snapshot s, uint64_t cluster);

#endif
