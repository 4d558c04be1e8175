/* SPDX-License-Identifier: Apache-2.0 */
/* The adapter for libraft 0.15 only forwards: the other versions are made to behave like this
 * one. */
#include "raftlog/libraft/workarounds.h"

int rguard__adapter_init(struct rguard_libraft *lr, struct raft_fsm *fsm)
{
    return raft_init(lr->raft, &lr->io, fsm, lr->node->opt.id, lr->node->opt.address);
}

int rguard__adapter_apply(struct rguard_libraft *lr, struct raft_apply *req,
                          const struct raft_buffer *bufs, unsigned n)
{
    return raft_apply(lr->raft, req, bufs, n, req->cb);
}

int rguard__libraft_start(struct rguard_libraft *lr)
{
    return raft_start(lr->raft);
}

void rguard__libraft_close(struct rguard_libraft *lr, raft_close_cb cb)
{
    raft_close(lr->raft, cb);
}
