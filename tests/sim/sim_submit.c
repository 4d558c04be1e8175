/* SPDX-License-Identifier: Apache-2.0 */
/* After a `submit` step the clients use the requests of a service (raftlog/replica/service/), on any
 * node. The usual oracles then show that no write is applied twice, or after a refusal. This file
 * adds that the result comes from the command's own entry, in the right state, and that no command
 * passes an earlier one of its node, in the log or with the report of its success.
 *
 * If the setup says `concurrent`, the body of a query takes time beside the loop. It meets its faults when it begins,
 * and reads its value then, when it ends, or in the middle of a commit. */
#include "sim_guarded_internal.h"

#include <errno.h>
#include <raftguard/crc32c.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "raftlog/replica/replica.h"

struct submitted
{
    struct rguard_request request;
    struct op *op;
    uint64_t index, digest; /* The result was taken at this entry, and with this digest. */
    /* A body that runs is in its node's list, has returned @status so far, and ends at the time @ends. */
    struct submitted *next;
    uint64_t run;
    int status;
    bool is_stale; /* True if its node has not been serving at some time since it began. */
    vtime ends;
    char cmd[];
};

static void answer_query(struct submitted *s)
{
    if (s->is_stale) {
        world_fail(s->op->node->w, RUN_SAFETY,
                   "op %llu is answered by a body that has outlasted a recovery",
                   (unsigned long long)s->op->id);
    }
    s->op->has_value = true;
    op_done(s->op, s->status, s->index);
}

/* ---- bodies on their callers' threads -------------------------------------------------------- */

/* One body in four is long enough to meet a load, unless calls are being timed. */
static int let_read(struct rguard_request *r, void *unused)
{
    struct submitted *s = (struct submitted *)r;
    struct node *n = s->op->node;
    struct world *w = n->w;
    (void)unused;
    s->run = sim_fork(s->run + s->op->id, w->schedule->seed);
    const vtime begins = w->now + n->busy + 20 * US;
    const vtime left = w->liveness_phase ? 0 : w->schedule->end - MIN(w->schedule->end, begins);
    const vtime length = s->run % 4 == 0 ? MIN(left, 32 * w->election >> (s->run >> 8) % 8) : 0;
    s->ends = begins + length + (s->run >> 16) % (2 * MS) + 1;
    s->status = 0;
    s->is_stale = false;
    s->next = n->bodies;
    n->bodies = s;
    world_at(w, begins, EV_BODY, n)->b = s->run;
    return 0;
}

static void read_value(struct submitted *s, uint64_t index)
{
    s->index = index;
    s->op->value = oracle_value(s->op);
}

/* A service that closes sets no timer. */
static void wake(void *node)
{
    if (!guarded_is_closing(node)) {
        rguard__arm(&replica_of(node)->node, RGUARD_TIMER_SOON, 0);
    }
}

/* Returns true if the body has released its answer. A service's timer has the loop look at that soon. */
static bool end_body(struct submitted *s)
{
    struct node *n = s->op->node;
    struct submitted **at = &n->bodies;
    while (*at != s) {
        at = &(*at)->next;
    }
    *at = s->next;
    const bool is_released = rguard__body_end(replica_of(n), &s->request, s->status, wake, n);
    if (is_released) {
        answer_query(s);
    }
    return is_released;
}

static void begin_in_node(struct node *n, void *submitted)
{
    struct submitted *s = submitted;
    s->status = rguard__body_run(replica_of(n), &s->request, guarded_body, s->op);
    read_value(s, guarded_applied(n));
    struct event *e = world_at(n->w, s->ends, EV_BODY, n);
    e->a = 1;
    e->b = s->run;
}

/* An engine that is damaged by now would have noticed that. */
static void end_in_node(struct node *n, void *submitted)
{
    struct submitted *s = submitted;
    if (s->run >> 32 & 1 && !engine_is_damaged(n->engine, s->op->key)) {
        read_value(s, guarded_applied(n));
    }
    if (end_body(s)) {
        rguard__submits_expire(replica_of(n));
    }
}

void on_body(struct world *w, struct event *e)
{
    struct submitted *s = e->node->bodies;
    (void)w;
    while (s != NULL && s->run != e->b) {
        s = s->next;
    }
    if (s != NULL) {
        node_enter(e->node, e->a == 0 ? begin_in_node : end_in_node, s);
    }
}

void bodies_see_state(struct node *n)
{
    for (struct submitted *s = n->bodies; s != NULL; s = s->next) {
        s->is_stale = s->is_stale || strcmp(guarded_state(n), "serving") != 0;
    }
}

void bodies_see_commit(struct node *n)
{
    const uint64_t index = replica_of(n)->apply.command.index;
    for (struct submitted *s = n->bodies, *next; s != NULL; s = next) {
        next = s->next;
        if (s->run % 4 == 1 && s->status == 0 && !engine_is_damaged(n->engine, s->op->key)) {
            read_value(s, index);
            if (end_body(s)) {
                world_fail(n->w, RUN_SAFETY, "op %llu is answered before entry %llu is checked",
                           (unsigned long long)s->op->id, (unsigned long long)index);
            }
        }
    }
}

/* Only a rollback, a reload within the process and the close may keep the loop waiting. The bodies' answers
 * do not count then, so they fail. */
void bodies_end(void *node)
{
    struct node *n = node;
    const struct setup *setup = &n->w->schedule->setup;
    if (n->bodies != NULL && !guarded_is_closing(n) && !setup->rolls_back &&
        setup->policy != POLICY_REWIND) {
        world_fail(n->w, RUN_LIVENESS, "the loop of node %u waits for a body", (unsigned)n->id);
    }
    while (n->bodies != NULL) {
        n->bodies->status = -EINTR;
        (void)end_body(n->bodies);
    }
}

void bodies_judge(struct node *n, const char *what)
{
    if (n != NULL && n->bodies != NULL) {
        world_fail(n->w, RUN_SAFETY, "node %u %s beside the body of op %llu", (unsigned)n->id, what,
                   (unsigned long long)n->bodies->op->id);
    }
}

/* ---- requests on the loop -------------------------------------------------------------------- */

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

static void check_none_is_passed(const struct submitted *s, const struct rguard_request_list *list)
{
    for (const struct rguard_request *r = TAILQ_FIRST(list); r != NULL; r = TAILQ_NEXT(r, link)) {
        if (!r->is_query && r->status == 0 && r->place < s->request.place) {
            world_fail(s->op->node->w, RUN_SAFETY, "op %llu is reported before an earlier success",
                       (unsigned long long)s->op->id);
        }
    }
}

static void done(struct rguard_request *r, int status)
{
    struct submitted *s = (struct submitted *)r;
    if (status == RGUARD_EREFUSED && r->is_concurrent) {
        damage_judge_refusal(s->op->node, s->op->key);
    }
    if (status != 0) {
        /* Here RGUARD_ECANCELED is a refusal too, which op_done() would take for a doubt. */
        op_done(s->op, status == RGUARD_ECANCELED ? RGUARD_ESTATE : status, r->index);
    } else if (!r->is_query) {
        const rguard_replica *rep = s->op->node->raft->data;
        check_none_is_passed(s, &rep->submits.applied);
        check_none_is_passed(s, &rep->submits.over);
        op_done(s->op, 0, s->index);
        check_result(s);
    } else if (r->body == RGUARD_BODY_HELD) {
        answer_query(s);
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
    const bool is_concurrent = op->kind == OP_GET && engine_is_concurrent(n->engine);
    cmd = is_concurrent ? &op->key : cmd;
    len = is_concurrent ? sizeof op->key : len;
    struct submitted *s = world_calloc(1, sizeof *s + len);
    s->op = op;
    s->request = (struct rguard_request){.is_query = op->kind == OP_GET,
                                         .is_concurrent = is_concurrent,
                                         .data = memcpy(s->cmd, cmd, len),
                                         .len = len,
                                         .crc = rguard_crc32c(0, cmd, len),
                                         .version = op->id % 4 == 0 && !n->w->liveness_phase
                                                        ? (uint16_t)n->w->schedule->setup.version
                                                        : 0,
                                         .run = is_concurrent ? let_read : run,
                                         .done = done};
    const vtime timeout = op->client >= FIRST_CALLER
                              ? CALLER_TIMEOUTS * n->w->election
                              : (2048u >> sim_fork(op->id, 0) % 10) * n->w->election / ELECTION_MS;
    rguard__submit(rep, &s->request, (uint32_t)(timeout / MS));
    return 0;
}
