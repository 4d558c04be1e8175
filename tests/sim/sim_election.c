/* SPDX-License-Identifier: Apache-2.0 */
/* This file has two checks of elections: that no message overtakes the term and vote of its sender
 * except as raftlog/protocol/election.h allows, and how soon a new leader acknowledges a write. It also
 * has the steps for early elections and priorities. */
#include "raftlog/protocol/election.h"
#include "raftlog/replica/replica.h"
#include "sim.h"

/* ---- messages and the disk ------------------------------------------------------------------- */

/* Tells whether @n has the boot nonce of @peer, which ties a vote to the process that has asked for it. */
static bool knows_nonce_of(struct node *n, uint64_t peer)
{
    return net_wire(n->w, peer, n->id)->nonce != 0;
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
                       : has_voted(disk, v->term, n->id) || knows_nonce_of(n, to);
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

void oracle_message(struct node *n, uint64_t to, uint16_t type, const struct iovec *iov, int parts)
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
               names_the_asker(n, to, iov, parts) != knows_nonce_of(n, to)) {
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

/* ---- early elections and priorities ---------------------------------------------------------- */

bool oracle_has_witnesses(const struct node *n, uint64_t term)
{
    const struct model *m = &n->w->model;
    const struct raft_configuration *members = &n->raft->configuration;
    unsigned witnesses = 0;
    for (unsigned i = 0; i < members->n && term < m->n_leaders; i++) {
        const struct raft_server *s = &members->servers[i];
        witnesses += s->role == RAFT_VOTER && (m->witnesses[term] >> s->id & 1) != 0;
    }
    return rguard__is_majority(members, witnesses);
}

static void reset(struct world *w, const struct node *a, const struct node *b, uint64_t ms)
{
    if (a != NULL && b != NULL && a != b) {
        net_wire(w, a->id, b->id)->rejects_until = w->now + ms * MS;
        net_wire(w, b->id, a->id)->rejects_until = w->now + ms * MS;
        net_reset(w, a->id, b->id);
        net_reset(w, b->id, a->id);
    }
}

static void set_priority(struct node *n, int priority)
{
    rguard_replica *rep = node_up(n) && n->raft != NULL ? n->raft->data : NULL;
    n->priority = priority;
    if (rep != NULL && !rep->node.opt.no_notice) {
        rep->node.opt.priority = priority;
    }
}

bool election_step(struct world *w, struct node *n, const struct step *s)
{
    switch (s->kind) {
        case STEP_REFUSALS:
            w->refusals = true;
            return true;
        case STEP_RESET:
            reset(w, n, s->arg[1] != 0 ? world_node(w, s->arg[1]) : world_leader(w), s->arg[2]);
            return true;
        case STEP_PRIORITY:
            set_priority(n, (int)s->arg[1] - RGUARD_MAX_PRIORITY);
            return true;
        case STEP_LEADS:
            if (world_leader(w) != n) {
                world_fail(w, RUN_LIVENESS, "node %u does not lead", (unsigned)n->id);
            }
            return true;
        default:
            return false;
    }
}

/* Three seeds in four have early elections, and one in three has priorities. Resets come in bursts
 * and mostly hit the leader, so that sometimes a majority takes a healthy leader for dead. */
void schedule_elections(struct schedule *s)
{
    uint64_t random = sim_fork(s->seed, 160);
    if (sim_below(&random, 4) != 0) {
        schedule_add(s, &(struct step){.kind = STEP_REFUSALS});
    }
    for (uint64_t id = sim_below(&random, 3) == 0 ? s->nodes : 0; id > 0; id--) {
        const uint64_t priority = RGUARD_MAX_PRIORITY - 1 + sim_below(&random, 4);
        schedule_add(s, &(struct step){0, STEP_PRIORITY, {id, priority}});
    }
    for (uint64_t bursts = sim_below(&random, 4); bursts > 0; bursts--) {
        const vtime at = sim_below(&random, s->end - 20 * MS);
        for (uint64_t left = 1 + sim_below(&random, s->nodes); left > 0; left--) {
            struct step x = {at + sim_below(&random, 20 * MS), STEP_RESET, {0}};
            x.arg[0] = sim_below(&random, 3) == 0 ? 1 + sim_below(&random, s->nodes) : 0;
            x.arg[1] = 1 + sim_below(&random, s->nodes);
            x.arg[2] = sim_below(&random, 2) == 0 ? sim_below(&random, 300) : 0;
            schedule_add(s, &x);
        }
    }
}
