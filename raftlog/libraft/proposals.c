/* SPDX-License-Identifier: Apache-2.0 */
/* Appends a leader's commands to libraft's log. A call of raft_apply() costs much more than one
 * further entry in it, so small commands are staged, and appended together.
 *
 *     log   ... 7 8 9 | staged  10 11 12
 *
 * Invariant: a staged command knows its index, and gets that one in the same term, or none. So
 * whatever appends another entry calls rguard__staged_append() first. */
#include "guard/support/testing.h"
#include "raftlog/libraft/workarounds.h"

#include <sys/param.h>

/* At most so many commands are staged, with so many bytes, which stay in the processor's cache. */
#define MOST_STAGED       256u
#define MOST_STAGED_BYTES (64u << 10)

static size_t room(const struct rguard_libraft *lr);
static int append(struct rguard_libraft *lr, struct raft_apply *req, const struct raft_buffer *bufs,
                  unsigned n);
static void enqueue_after(struct raft_apply *previous, struct raft_apply *req);

bool rguard__stage(struct rguard_libraft *lr, struct rguard_apply_req *req)
{
    struct rguard_staged *s = &lr->staged;
    if (s->n == 0) {
        *s = (struct rguard_staged){.term = lr->raft->current_term, .room = room(lr)};
    }
    const raft_index index = 1 + (s->n > 0 ? s->last->raft.index : rguard__log_last(lr->raft));
    /* An entry that has left the log keeps its bucket while it is being written or sent. libraft
     * would have to allocate memory for another in the same bucket. */
    if (s->n == s->room || s->bytes + req->buf.len > MOST_STAGED_BYTES ||
        rguard__log_bucket(RGUARD_RAFT_LOG(lr->raft), index)->count != 0) {
        return false;
    }
    req->raft.index = index;
    req->next = NULL;
    *(s->n++ > 0 ? &s->last->next : &s->first) = req;
    s->last = req;
    s->bytes += req->buf.len;
    return true;
}

int rguard__libraft_propose(struct rguard_libraft *lr, struct rguard_apply_req *req)
{
    return rguard__staged_append(lr) ? append(lr, &req->raft, &req->buf, 1) : RAFT_NOMEM;
}

raft_index rguard__last_proposed(const struct rguard_libraft *lr)
{
    return rguard__log_last(lr->raft) + lr->staged.n;
}

bool rguard__staged_append(struct rguard_libraft *lr)
{
    struct raft *r = lr->raft;
    const struct rguard_staged s = lr->staged;
    struct raft_buffer bufs[MOST_STAGED];
    unsigned n = 0;
    if (s.n == 0 || s.term != r->current_term || !rguard__takes_proposals(r)) {
        return s.n == 0;
    }
    const raft_index last = rguard__log_last(r);
    RGUARD_ASSERT(s.first->raft.index == last + 1);
    for (const struct rguard_apply_req *req = s.first; req != NULL; req = req->next) {
        bufs[n++] = req->buf;
    }
    lr->staged.n = 0;
    if (append(lr, &s.first->raft, bufs, n) != 0) {
        if (rguard__log_last(r) != last) {
            rguard__node_end(lr->node, RGUARD_END_NO_MEMORY);
        }
        lr->staged = s;
        return false;
    }
    for (struct rguard_apply_req *req = s.first; req->next != NULL; req = req->next) {
        enqueue_after(&req->raft, &req->next->raft);
    }
    return true;
}

void rguard__staged_fail(struct rguard_libraft *lr)
{
    struct rguard_apply_req *req = lr->staged.n > 0 ? lr->staged.first : NULL;
    lr->staged.n = 0;
    while (req != NULL) {
        struct rguard_apply_req *next = req->next;
        raft_free(req->buf.base);
        req->raft.cb(&req->raft, RAFT_LEADERSHIPLOST, NULL);
        req = next;
    }
}

/* Returns how many commands may be staged. A program that has libraft's struct may expect its
 * command there at once. And libraft's tables must not have to grow in the middle of a call, because
 * it would keep a part of the commands if that failed. */
static size_t room(const struct rguard_libraft *lr)
{
    const struct raft_log *l = RGUARD_RAFT_LOG(lr->raft);
    const size_t used = (size_t)(rguard__log_last(lr->raft) - l->offset) + 1;
    const size_t size = MIN(l->size, l->refs_size);
    const bool stages = lr->raft == &lr->own_raft || lr->node->env.always_stages;
    return stages && size > used ? MIN(size - used, MOST_STAGED) : 0;
}

/* raft_apply() would send an AppendEntries at once. So the peers, and any pending promotion, are
 * hidden during the call; rguard__libraft_send_all() later sends the entries together. */
static int append(struct rguard_libraft *lr, struct raft_apply *req, const struct raft_buffer *bufs,
                  unsigned n)
{
    struct raft *r = lr->raft;
    const unsigned members = r->configuration.n;
    struct raft_change *change = RGUARD_RAFT_CHANGE(r);
    RGUARD_RAFT_CHANGE(r) = NULL;
    r->configuration.n = 0;
    int rv = rguard__adapter_apply(lr, req, bufs, n);
    r->configuration.n = members;
    RGUARD_RAFT_CHANGE(r) = change;
    if (rv == 0 && rguard__takes_proposals(r)) {
        rguard__replication_proposed(r, req->index);
    }
    return rv;
}

/* libraft answers only the first command of a call. So the request of each further one is put into
 * its ring of requests, which is linked by {next, previous}. */
static void enqueue_after(struct raft_apply *previous, struct raft_apply *req)
{
    void **next = previous->queue[0];
    req->type = RAFT_COMMAND;
    req->queue[0] = next;
    req->queue[1] = previous->queue;
    previous->queue[0] = next[1] = req->queue;
}
