/* SPDX-License-Identifier: Apache-2.0 */
/* libraft 0.22 is a core without I/O, raft_step(), under a legacy layer that calls raft_io and
 * raft_fsm. That layer stays, because raft_barrier(), raft_add() and the like go through it. But it
 * applies entries before they are stored, answers requests only if its raft_io is raft_uv, and
 * takes no error from anybody. So it is left to keep the log and to send:
 *
 *     conductor --> adapter.c --> legacy layer <--> raft_step()
 *         ^            |               |
 *         |            v               v
 *         +-------- apply.c          io.c --> the conductor's raft_io
 *
 * After each step it is made to believe that nothing new is committed. When it has returned,
 * apply.c applies, answers and takes snapshots. */
#ifndef RGUARD_RAFTLOG_ADAPTER_H
#define RGUARD_RAFTLOG_ADAPTER_H

#include "raftlog/libraft/workarounds.h"

/* Of the raft_io that libraft was given. */
static inline struct rguard_libraft *rguard__adapted(struct raft_io *io)
{
    return RGUARD_OWNER(io, struct rguard_libraft, adapter.io);
}

/* io.c */
void rguard__adapt_io(struct rguard_libraft *lr);

/* apply.c. Whatever may commit stands between enter() and leave(), which returns the error of
 * raft_fsm.apply. */
void rguard__legacy_enter(struct rguard_libraft *lr);
void rguard__legacy_stepped(struct raft *r);
int rguard__legacy_leave(struct rguard_libraft *lr);
/* A leader becomes a follower in its own term. */
void rguard__resign(struct raft *r);

/* requests.c */
void rguard__answer_applied(struct raft *r, void *result);
void rguard__fail_requests(struct raft *r);

#endif
