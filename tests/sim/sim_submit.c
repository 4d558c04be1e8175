/* SPDX-License-Identifier: Apache-2.0 */
/* After a `submit` step the clients use the requests of a service (raftlog/replica/service/), on any
 * node. The usual oracles then show that no write is applied twice, or after a refusal. This file
 * adds that the result comes from the command's own entry, in the right state, and that no command
 * passes an earlier one of its node. */
#include "sim.h"

#include <raftguard/crc32c.h>
#include <stdlib.h>
#include <string.h>

#include "raftlog/replica/replica.h"

struct submitted
{
    struct rguard_request request;
    struct op *op;
    uint64_t index, digest; /* The result was taken at this entry, and with this digest. */
    char cmd[];
};

static int run(struct rguard_request *r, void *result)
{
    struct submitted *s = (struct submitted *)r;
    struct node *n = s->op->node;
    const rguard_replica *rep = n->raft->data;
    (void)result;
    if (r->is_query) {
        const int rv = guarded_query(n, s->op);
        if (rv == 0) {
            op_done(s->op, 0, guarded_applied(n));
        }
        return rv;
    }
    if (s->index != 0) {
        world_fail(n->w, RUN_SAFETY, "op %llu gets two results", (unsigned long long)s->op->id);
    }
    for (const struct rguard_request *other = TAILQ_FIRST(&rep->submits.open); other != NULL;
         other = TAILQ_NEXT(other, link)) {
        if (other->place < r->place) {
            world_fail(n->w, RUN_SAFETY, "op %llu passes an earlier one",
                       (unsigned long long)s->op->id);
        }
    }
    s->index = rep->apply.command.index;
    s->digest = engine_digest(n->engine);
    return 0;
}

/* A result is wrong only while the node's state is, and the node does not know that yet. */
static void check_result(const struct submitted *s)
{
    struct node *n = s->op->node;
    const struct model_entry *x = model_at(n->w, s->index);
    const bool may_err = n->w->schedule->setup.is_drawn
                             ? n->victim.is_chosen || n->w->damage.has_spread
                             : n->w->errs;
    if (x != NULL && x->digest != s->digest && rejection_unknown_to(n, s->index) == NULL &&
        !(n->unjudged_result && excused(n->w, EXCUSE_UNJUDGED_RESULT)) &&
        !(may_err && excused(n->w, EXCUSE_WRONG_READ))) {
        world_fail(n->w, RUN_SAFETY, "op %llu gets the result of a wrong state at entry %llu",
                   (unsigned long long)s->op->id, (unsigned long long)s->index);
    }
}

static void done(struct rguard_request *r, int status)
{
    struct submitted *s = (struct submitted *)r;
    if (status != 0) {
        /* Here RGUARD_ECANCELED is a refusal too, which op_done() would take for a doubt. */
        op_done(s->op, status == RGUARD_ECANCELED ? RGUARD_ESTATE : status, r->index);
    } else if (!r->is_query) {
        op_done(s->op, 0, s->index);
        check_result(s);
    }
    free(s);
}

int submit_op(struct node *n, struct op *op, const void *cmd, size_t len)
{
    rguard_replica *rep = n->raft->data;
    /* Before libraft runs, only the timer of a real service would watch the deadline. */
    if (!rguard__may(&rep->node, RGUARD_MAY_STEP | RGUARD_MAY_BEGIN)) {
        return RGUARD_ESTATE;
    }
    struct submitted *s = world_calloc(1, sizeof *s + len);
    s->op = op;
    s->request = (struct rguard_request){.is_query = op->kind == OP_GET,
                                         .data = memcpy(s->cmd, cmd, len),
                                         .len = len,
                                         .crc = rguard_crc32c(0, cmd, len),
                                         .version = op->id % 4 == 0 && !n->w->liveness_phase
                                                        ? (uint16_t)n->w->schedule->setup.version
                                                        : 0,
                                         .run = run,
                                         .done = done};
    const vtime timeout = op->client >= FIRST_CALLER
                              ? CALLER_TIMEOUTS * n->w->election
                              : (2048u >> sim_fork(op->id, 0) % 10) * n->w->election / ELECTION_MS;
    rguard__submit(rep, &s->request, (uint32_t)(timeout / MS));
    return 0;
}
