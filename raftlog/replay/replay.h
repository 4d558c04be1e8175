/* SPDX-License-Identifier: Apache-2.0 */
/* A replay applies a bundle to the engine (docs/testing/replay.md). It needs neither Raft nor a log. */
#ifndef RGUARD_RAFTLOG_REPLAY_H
#define RGUARD_RAFTLOG_REPLAY_H

#include "raftlog/apply/apply.h"

/* Changes the options and the environment of a replica that is being opened for a replay, so that it has no
 * network and a scratch directory. It ends the process if the replay would be unsafe. */
void rguard__replay_prepare(struct rguard_node *node, const struct rguard_engine *e);
/* Takes the place of the start. It applies the bundle and ends the process, or returns if the
 * bundle is of another group of the host. It also returns in a try that is to be queried. */
void rguard__replay_run(struct rguard_apply *ap);
/* Tells whether this process is such a try, and has applied its entries. */
bool rguard__replay_serves(void);
/* Runs the @body of a query in that try, and returns its result. */
int rguard__replay_answer(struct rguard_apply *ap, int (*body)(void *user), void *user);

/* Has the engine save its state after the entry @index, as for a snapshot that is then thrown away (save.c).
 * Returns 0 or the engine's error. */
int rguard__replay_save(struct rguard_apply *ap, uint64_t index);

#endif
