/* SPDX-License-Identifier: Apache-2.0 */
/* A replay applies a bundle to the engine (docs/testing/replay.md). It needs neither Raft nor a log. */
#ifndef RGUARD_RAFTLOG_REPLAY_H
#define RGUARD_RAFTLOG_REPLAY_H

#include "raftlog/apply/apply.h"

/* Changes the options and the environment of a replica that is being opened for a replay, so that it has no
 * network and a scratch directory. It ends the process if the replay would be unsafe. */
void rguard__replay_prepare(struct rguard_node *node, const struct rguard_engine *e);
/* A replay ends with this line if it would destroy data. */
#define RGUARD_REPLAY_KEEPS_STATE \
    "the engine has a state that no replay has made, and keeps it: give the engine an empty one"

/* Returns 0 if the engine's state, which has no applied position, may be replaced. Otherwise it leaves that state as it was,
 * and explains its error in @errmsg. It sets *@has_copy if it leaves a copy of the state in the node's directory. */
typedef int (*rguard_vacancy_check)(void *user, bool *has_copy, char *errmsg, size_t cap);

/* Takes the place of the start. It applies the bundle and ends the process, or returns if the
 * bundle is of another group of the host. It also returns in a try that is to be queried. */
void rguard__replay_run(struct rguard_apply *ap, rguard_vacancy_check check, void *user);
/* Tells whether this process is such a try, and has applied its entries. */
bool rguard__replay_serves(void);
/* Runs the @body of a query in that try, and returns its result. */
int rguard__replay_answer(struct rguard_apply *ap, int (*body)(void *user), void *user);

/* Has the engine save its state after the entry @index, as for a snapshot that is then thrown away (save.c).
 * Returns 0 or the engine's error. */
int rguard__replay_save(struct rguard_apply *ap, uint64_t index);

#endif
