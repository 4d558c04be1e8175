/* SPDX-License-Identifier: Apache-2.0 */
/* Runs the callbacks of requests for libraft 0.22. Its legacy layer has two rings of requests,
 * linked by {next, previous}: those that wait for their entry, in log order, and those that are
 * finished. All kinds of request begin with the same fields. */
#include "raftlog/libraft/0.22/adapter.h"

static struct raft_barrier *first(void **ring)
{
    return ring[0] != ring ? RGUARD_OWNER(ring[0], struct raft_barrier, queue) : NULL;
}

static void answer(struct raft_barrier *req, int status, void *result)
{
    struct raft_apply *apply = (void *)req;
    struct raft_change *change = (void *)req;
    struct raft_transfer *transfer = (void *)req;
    void **next = req->queue[0], **previous = req->queue[1];
    previous[0] = next;
    next[1] = previous;
    if (req->type == RAFT_COMMAND && apply->cb != NULL) {
        apply->cb(apply, status, result);
    } else if (req->type == RAFT_BARRIER && req->cb != NULL) {
        req->cb(req, status);
    } else if (req->type == RAFT_CHANGE) {
        change->cb(change, status);
    } else if (req->type > RAFT_CHANGE) {
        transfer->cb(transfer);
    }
}

/* libraft does this only from raft_uv, through a function that it does not export (D31). */
void rguard__answer_requests(struct raft *r)
{
    for (struct raft_barrier *req; (req = first(r->legacy.requests)) != NULL;) {
        answer(req, req->status, req->result);
    }
}

void rguard__answer_applied(struct raft *r, void *result)
{
    struct raft_barrier *req = first(r->legacy.pending);
    if (req != NULL && req->index == r->last_applied) {
        answer(req, 0, result);
    }
}

void rguard__fail_requests(struct raft *r)
{
    for (struct raft_barrier *req; (req = first(r->legacy.pending)) != NULL;) {
        answer(req, RAFT_LEADERSHIPLOST, NULL);
    }
}
