/* SPDX-License-Identifier: Apache-2.0 */
/* libraft 0.22 is a core without I/O, raft_step(), under a legacy layer that calls raft_io and
 * raft_fsm. That layer stays, because raft_barrier(), raft_add() and the like go through it. But
 * it applies entries before they are stored, answers requests only if its raft_io is raft_uv,
 * and handles no errors. So it is only left to keep the log and to send:
 *
 *     replica/ ---> adapter.c --> legacy layer <--> raft_step()
 *         ^            |               |
 *         |            v               v
 *         +-------- apply.c          io.c --> the raft_io of replica/
 *
 * After each step the layer is made to believe that nothing new is committed. When it has
 * returned, apply.c applies entries, answers requests and takes snapshots. */
#ifndef RGUARD_RAFTLOG_ADAPTER_H
#define RGUARD_RAFTLOG_ADAPTER_H

#include "raftlog/libraft/workarounds.h"

/* Returns the owner of @io, the raft_io that libraft was given. */
static inline struct rguard_libraft *rguard__adapted(struct raft_io *io)
{
    return RGUARD_OWNER(io, struct rguard_libraft, adapter.io);
}

/* Builds lr->adapter.io, the raft_io that libraft is given, in front of lr->io. */
void rguard__adapt_io(struct rguard_libraft *lr);

/* Puts the commands of rguard__adapter_apply() in place of the empty one that libraft asks to store
 * by @req, and updates its *@entries and *@n. Outside that function it does nothing. */
void rguard__substitute_commands(struct rguard_libraft *lr, struct raft_io_append *req,
                                 const struct raft_entry **entries, unsigned *n);

/* Makes libraft 0.22 leave committed entries unapplied, until rguard__legacy_leave() applies them.
 * Call it before any call into libraft that may commit. */
void rguard__legacy_enter(struct rguard_libraft *lr);
/* Hides a new commit index from libraft's legacy layer, which would apply entries before they are
 * stored. libraft calls it after each raft_step(). */
void rguard__legacy_stepped(struct raft *r);
/* Ends what rguard__legacy_enter() began: restores libraft's commit index, and applies what is
 * committed and stored. Returns the error of raft_fsm.apply. */
int rguard__legacy_leave(struct rguard_libraft *lr);
/* Makes a leader a follower in its own term. */
void rguard__resign(struct raft *r);

/* Passes @result to the request for the entry that was just applied, if there is one. */
void rguard__answer_applied(struct raft *r, void *result);
/* Fails all pending requests with RAFT_LEADERSHIPLOST. */
void rguard__fail_requests(struct raft *r);

#endif
