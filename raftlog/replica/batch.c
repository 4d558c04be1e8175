/* SPDX-License-Identifier: Apache-2.0 */
/* Proposals leave in batches, with one write to the disk and one message to each peer.
 *
 *     proposed   a b |  c   d    e   |          f |
 *     sent           a b             c d e        f
 *
 * The batch "a b" is sent in the next pass of the loop. "c d e" is sent when a peer and the
 * leader's own disk have "a b", or 2 ms after that was sent.
 *
 * A batch costs about the same whatever it carries. It never waits for more proposals, only for the
 * batch before it, and not for long, so that a slow network has many batches in flight.
 *
 * Invariant: a proposal has its index at once, so it keeps its order among whatever else the
 * program asks for. It is in libraft's log before the next event (libraft/proposals.c).
 *
 * Invariant: a batch that has waited is sent before the previous one is applied. A fault in that
 * apply ends this node's leadership, and it would refuse its vote to a successor that lacks
 * entries. */
#include "raftlog/replica/replica.h"

/* A proposal batch is held back until the previous one is about to commit, but at most until this
 * many ms after that was sent. */
#define BATCH_WAIT_MS 2u

void rguard__batch_add(rguard_replica *rep, uint64_t index)
{
    if (rep->batch.first == 0) {
        rep->batch.first = index;
        rguard__arm(&rep->node, RGUARD_TIMER_SOON, 0);
    }
}

static bool leads(const rguard_replica *rep)
{
    return rguard__leads(rep->raft) && rguard__may(&rep->node, RGUARD_MAY_TALK);
}

/* Returns true if the pending proposal batch is to wait: the previous one is recent and not about
 * to commit. */
static bool waits(const rguard_replica *rep)
{
    const struct rguard_proposal_batch *batch = &rep->batch;
    const raft_index committed = rguard__committed(rep->raft);
    if (!leads(rep) || batch->sent <= committed) {
        return false;
    }
    /* A commit is followed by an apply, and a fault in that must find the pending batch sent. */
    if (batch->acked > committed && rguard__stored(rep->raft) > committed) {
        return false;
    }
    /* A slow network needs many batches in flight. */
    return rguard__now(&rep->node) < batch->sent_ms + BATCH_WAIT_MS;
}

void rguard__batch_send_if_due(rguard_replica *rep)
{
    struct rguard_proposal_batch *batch = &rep->batch;
    if (batch->first == 0 || !rguard__staged_append(&rep->libraft)) {
        return;
    }
    batch->waits = waits(rep);
    batch->first = batch->waits ? batch->first : 0;
    rguard_wal_hold(rep->node.wal, batch->first);
    if (batch->first == 0 && leads(rep)) {
        batch->sent = rguard__log_last(rep->raft);
        batch->sent_ms = rguard__now(&rep->node);
        rguard__libraft_send_all(&rep->libraft);
    }
}

void rguard__batch_on_message(rguard_replica *rep, const struct raft_message *m)
{
    const struct raft_append_entries_result *a = &m->append_entries_result;
    if (m->type == RAFT_IO_APPEND_ENTRIES_RESULT && a->rejected == 0 &&
        a->last_log_index > rguard__committed(rep->raft)) {
        rep->batch.acked = a->last_log_index;
        rguard__batch_send_if_due(rep);
    }
}

void rguard__batch_on_stored(rguard_replica *rep)
{
    if (rep->batch.waits && rep->batch.acked > rguard__committed(rep->raft)) {
        rep->batch.sent = 0;
        rguard__batch_send_if_due(rep);
    }
}

bool rguard__batch_holds(const rguard_replica *rep, const struct raft_message *m)
{
    return m->type == RAFT_IO_APPEND_ENTRIES &&
           m->append_entries.prev_log_index + 1 == rep->batch.first;
}

void rguard__batch_send_now(rguard_replica *rep)
{
    rep->batch.sent = 0;
    rguard__batch_send_if_due(rep);
}
