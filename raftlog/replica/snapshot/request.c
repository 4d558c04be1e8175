/* SPDX-License-Identifier: Apache-2.0 */
/* The program asks for a snapshot. The request is met by any snapshot that contains what the engine
 * had applied at the call, whoever has begun it.
 *
 * Before a snapshot that is requested or due, a worker lets the engine prepare its view. */
#include "guard/support/testing.h"
#include "guard/violation/exit.h"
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

static bool is_preparing(const rguard_replica *rep)
{
    const enum rguard_preparation p = rep->apply.view.preparation;
    return p == RGUARD_PREPARING || p == RGUARD_OVERTAKEN;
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
        rep->storage.compaction.pause = (struct rguard_timeout){0};
    }
    wait_anew(rep);
    return 0;
}

void rguard__snapshot_request_process(rguard_replica *rep)
{
    const struct rguard_snapshot_request *q = &rep->snapshot_request;
    if (q->until_ms == 0 || rguard__stores_snapshot(rep->raft) || is_preparing(rep) ||
        !rguard__may(&rep->node, RGUARD_MAY_BEGIN)) {
        return;
    }
    if (rguard__snapshot_index(rep->raft) >= q->index) {
        rguard__snapshot_request_end(rep, 0);
    } else if (q->status != 0) {
        rguard__snapshot_request_end(rep, q->status);
    } else if (rguard__turn_is_awaited(rep)) {
        extend(rep);
    } else if (rguard__now(&rep->node) >= q->until_ms) {
        rguard__snapshot_request_end(rep,
                                     rep->saving.refusal != 0 ? rep->saving.refusal : RGUARD_EBUSY);
    } else if (rguard__snapshot_prepare(rep)) {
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

/* ---- preparing a view ------------------------------------------------------------------------ */

static void prepare_work(void *user)
{
    rguard_replica *rep = user;
    rguard__stop_if_restarting();
    if (!rguard__engine_is_dying()) {
        rguard__view_prepare(&rep->apply);
    }
}

/* The snapshot begins at once, because each further entry leaves more to view_open(). If it cannot,
 * the preparation still counts for the next attempt. So the engine prepares once for each view. */
static void prepare_done(void *user)
{
    rguard_replica *rep = user;
    RGUARD_ASSERT(is_preparing(rep));
    const bool counts = rep->apply.view.preparation == RGUARD_PREPARING;
    rep->apply.view.preparation = counts ? RGUARD_PREPARED : RGUARD_UNPREPARED;
    rguard__loop_step_begin(rep);
    if (rguard__may(&rep->node, RGUARD_MAY_BEGIN)) {
        if (rep->snapshot_request.until_ms != 0) {
            wait_anew(rep);
        }
        if (counts) {
            rguard__snapshot_now(&rep->libraft);
        }
    }
    rguard__loop_step_end(rep);
}

/* If no worker can be had, the view is opened unprepared. */
bool rguard__snapshot_prepare(rguard_replica *rep)
{
    struct rguard_apply *ap = &rep->apply;
    if (ap->engine.view_prepare == NULL || ap->view.preparation == RGUARD_PREPARED) {
        return true;
    }
    if (is_preparing(rep) || !rguard__may(&rep->node, RGUARD_MAY_BEGIN | RGUARD_MAY_SAVE)) {
        return false;
    }
    RGUARD_TEST_ASSERT(!ap->view.open && ap->loading.what.reason == 0);
    ap->view.preparation = RGUARD_PREPARING;
    if (rep->node.net->work(rep->node.channel, prepare_work, prepare_done, rep) != 0) {
        ap->view.preparation = RGUARD_PREPARED;
    }
    return ap->view.preparation == RGUARD_PREPARED;
}
