/* SPDX-License-Identifier: Apache-2.0 */
/* The program asks for a snapshot. The request is met by any snapshot that contains what the engine
 * had applied at the call, whoever has begun it. */
#include "raftlog/replica/replica.h"

/* A request fails if no snapshot could be begun for this many election timeouts. */
#define BEGIN_TIMEOUTS 3u

static void wait_anew(rguard_replica *rep)
{
    rep->snapshot_request.until_ms =
        rguard__now(&rep->node) + (uint64_t)BEGIN_TIMEOUTS * rep->node.opt.election_ms;
    rguard__arm(&rep->node, RGUARD_TIMER_SOON, 0);
}

int rguard_replica_snapshot(rguard_replica *rep, rguard_snapshot_cb cb, void *user)
{
    if (rep->apply.engine.snapshot == NULL && rep->apply.engine.view_open == NULL) {
        return RGUARD_ENOTSUP;
    }
    if (!rguard__may(&rep->node, RGUARD_MAY_SERVE | RGUARD_MAY_APPLY)) {
        return RGUARD_ESTATE;
    }
    if (rguard__is_stuck(rep)) {
        return RGUARD_EBLOCKED;
    }
    if (rep->snapshot_request.until_ms != 0) {
        return RGUARD_EBUSY;
    }
    rep->snapshot_request = (struct rguard_snapshot_request){
        .cb = cb, .user = user, .index = rguard__state_index(&rep->apply)};
    wait_anew(rep);
    return 0;
}

void rguard__snapshot_request_process(rguard_replica *rep)
{
    const struct rguard_snapshot_request *q = &rep->snapshot_request;
    if (q->until_ms == 0 || rguard__stores_snapshot(rep->raft) ||
        !rguard__may(&rep->node, RGUARD_MAY_BEGIN)) {
        return;
    }
    if (rguard__snapshot_index(rep->raft) >= q->index) {
        rguard__snapshot_request_end(rep, 0);
    } else if (q->status != 0 || rguard__now(&rep->node) >= q->until_ms) {
        rguard__snapshot_request_end(rep, q->status != 0 ? q->status : RGUARD_EBUSY);
    } else {
        rguard__snapshot_now(&rep->libraft);
    }
}

void rguard__snapshot_request_stored(rguard_replica *rep, int status)
{
    if (rep->snapshot_request.until_ms != 0 && rguard__may(&rep->node, RGUARD_MAY_BEGIN)) {
        rep->snapshot_request.status = status == RGUARD_ECANCELED ? RGUARD_EREFUSED : status;
        wait_anew(rep);
    }
}

void rguard__snapshot_request_end(rguard_replica *rep, int status)
{
    const struct rguard_snapshot_request q = rep->snapshot_request;
    rep->snapshot_request = (struct rguard_snapshot_request){.cb = NULL};
    if (q.cb != NULL) {
        q.cb(q.user, status, status == 0 ? rguard__snapshot_index(rep->raft) : 0);
    }
}
