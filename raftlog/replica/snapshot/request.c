/* SPDX-License-Identifier: Apache-2.0 */
/* The program asks for a snapshot. The request is met by any regular snapshot that contains what the engine
 * had applied at the call, whoever has begun it. An interim one that contains it is made a regular one. */
#include "raftlog/replica/replica.h"

/* A request fails if no snapshot could be begun for this many election timeouts. */
#define BEGIN_TIMEOUTS 3u

static void extend(rguard_replica *rep)
{
    rep->snapshot_request.until_ms =
        rguard__now(&rep->node) + (uint64_t)BEGIN_TIMEOUTS * rep->node.opt.election_ms;
}

static void wait_anew(rguard_replica *rep)
{
    extend(rep);
    rguard__arm(&rep->node, RGUARD_TIMER_SOON, 0);
}

int rguard_replica_snapshot(rguard_replica *rep, rguard_snapshot_cb cb, void *user)
{
    if (rep->apply.engine.snapshot == NULL && rep->apply.engine.view_open == NULL) {
        return RGUARD_ENOTSUP;
    }
    if (!rguard__may(&rep->node, RGUARD_MAY_SERVE | RGUARD_MAY_APPLY) ||
        rguard__lacks_state(&rep->node)) {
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
    /* The engine may work again, or else its error is the answer. */
    if (rep->saving.refusal != 0) {
        rguard__snapshot_want(&rep->schedule, &rep->node, RGUARD_SNAPSHOT_RETRY);
    }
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
    if (rguard__last_regular(&rep->storage) < q->index &&
        rguard__snapshot_index(rep->raft) >= q->index) {
        rguard__snapshot_promote(rep);
    }
    if (rguard__last_regular(&rep->storage) >= q->index) {
        rguard__snapshot_request_end(rep, 0);
    } else if (q->status != 0) {
        rguard__snapshot_request_end(rep, q->status);
    } else if (rguard__snapshot_is_queued(rep)) {
        extend(rep);
        rguard__snapshot_want(&rep->schedule, &rep->node, RGUARD_SNAPSHOT_REQUEST);
    } else if (rguard__now(&rep->node) >= q->until_ms) {
        rguard__snapshot_request_end(rep,
                                     rep->saving.refusal != 0 ? rep->saving.refusal : RGUARD_EBUSY);
    } else {
        rguard__snapshot_want(&rep->schedule, &rep->node, RGUARD_SNAPSHOT_REQUEST);
    }
}

void rguard__snapshot_request_stored(rguard_replica *rep, int status)
{
    if (rep->snapshot_request.until_ms != 0 && rguard__may(&rep->node, RGUARD_MAY_BEGIN)) {
        /* A snapshot ends as canceled if it is discarded, as when no peer confirms it. */
        rep->snapshot_request.status = status == RGUARD_ECANCELED ? RGUARD_EREFUSED : status;
        wait_anew(rep);
    }
}

void rguard__snapshot_request_end(rguard_replica *rep, int status)
{
    const struct rguard_snapshot_request q = rep->snapshot_request;
    rep->snapshot_request = (struct rguard_snapshot_request){.cb = NULL};
    rguard__snapshot_withdraw(&rep->schedule, RGUARD_SNAPSHOT_REQUEST);
    rguard__snapshot_withdraw(&rep->schedule, RGUARD_SNAPSHOT_RETRY);
    if (q.cb != NULL) {
        q.cb(q.user, status, status == 0 ? rguard__snapshot_index(rep->raft) : 0);
    }
}
