/* SPDX-License-Identifier: Apache-2.0 */
/* This file has two checks of elections: that no message overtakes the term and vote of its sender
 * except as raftlog/protocol/election.h allows, and how soon a new leader acknowledges a write. */
#include "raftlog/protocol/election.h"
#include "sim.h"

/* ---- messages and the disk ------------------------------------------------------------------- */

/* Tells whether the process of @peer that is connected to @n puts boot nonces into its votes and
 * expects them. That of release 0.1 does not, and has an odd nonce. */
static bool uses_vote_nonces(struct node *n, uint64_t peer)
{
    const uint64_t nonce = net_wire(n->w, peer, n->id)->nonce;
    return nonce != 0 && nonce % 2 == 0;
}

/* Tells whether the disk keeps its node from voting in @term for anybody but @candidate. */
static bool has_voted(const struct promise *disk, uint64_t term, uint64_t candidate)
{
    return disk->term > term || (disk->term == term && disk->vote == candidate);
}

static bool may_ask(struct node *n, uint64_t to, const struct promise *disk,
                    const struct raft_request_vote *v)
{
    return v->pre_vote ? disk->term + 1 >= v->term
                       : has_voted(disk, v->term, n->id) || uses_vote_nonces(n, to);
}

/* The answer to a pre-vote repeats the term of the request, and promises nothing. */
static bool may_answer(uint64_t to, const struct promise *disk,
                       const struct raft_request_vote_result *v)
{
    return rguard__vote_kind(v) == 1 ||
           (v->vote_granted ? has_voted(disk, v->term, to) : disk->term >= v->term);
}

static bool names_the_asker(struct node *n, uint64_t to, const struct iovec *iov, int parts)
{
    return parts == 2 && iov[1].iov_len == RGUARD_VOTE_NONCE_BYTES &&
           rguard__get64(iov[1].iov_base) == net_wire(n->w, to, n->id)->nonce;
}

void oracle_message(struct node *n, bool old, uint64_t to, uint16_t type, const struct iovec *iov,
                    int parts)
{
    struct promise disk = {0};
    struct raft_message m;
    if (type > RAFT_IO_TIMEOUT_NOW || n->raft == NULL) {
        return;
    }
    guarded_promised(n, &disk);
    const uint64_t term = rguard__get64(iov->iov_base); /* Each message begins with its term. */
    const bool of_votes = (type == RAFT_IO_REQUEST_VOTE || type == RAFT_IO_REQUEST_VOTE_RESULT) &&
                          rguard__rpc_decode(type, iov->iov_base, iov->iov_len, &m) == 0;
    const bool allowed = !of_votes ? disk.term >= term
                         : type == RAFT_IO_REQUEST_VOTE
                             ? may_ask(n, to, &disk, &m.request_vote)
                             : may_answer(to, &disk, &m.request_vote_result);
    if (!allowed) {
        world_fail(n->w, RUN_SAFETY,
                   "node %u sends a message of type %u and term %llu; its disk has term %llu and "
                   "vote %llu",
                   (unsigned)n->id, type, (unsigned long long)term, (unsigned long long)disk.term,
                   (unsigned long long)disk.vote);
    } else if (type == RAFT_IO_REQUEST_VOTE_RESULT &&
               names_the_asker(n, to, iov, parts) != (!old && uses_vote_nonces(n, to))) {
        world_fail(n->w, RUN_SAFETY, "node %u answers node %u with a wrong or missing boot nonce",
                   (unsigned)n->id, (unsigned)to);
    }
}

/* ---- the step `written` ---------------------------------------------------------------------- */

void election_expect_write(struct world *w, uint64_t ms)
{
    const struct node *leader = world_leader(w);
    struct event *e = world_at(w, w->now + ms * MS, EV_WRITTEN, NULL);
    e->a = ms;
    e->b = leader != NULL ? leader->raft->current_term : 0;
}

void on_written(struct world *w, struct event *e)
{
    for (size_t i = 0; i < w->n_history; i++) {
        const struct op *op = w->history[i];
        const struct model_entry *x = model_at(w, op->index);
        if (op->kind == OP_SET && op->state == OP_OK && op->ended <= w->now && x != NULL &&
            x->term > e->b) {
            return;
        }
    }
    world_fail(w, RUN_LIVENESS, "no new leader has acknowledged a write after %u ms",
               (unsigned)e->a);
}
