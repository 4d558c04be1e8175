/* SPDX-License-Identifier: Apache-2.0 */
/* This file applies the entries that libraft has passed without the engine, in slices with the pauses
 * of catch_up.c between them. It runs after a block, a load, or the end of a term with a backlog. */
#include "raftlog/replica/replica.h"

/* A follower pauses when it has applied entries for this many milliseconds. */
#define PAUSE_AFTER_MS 2u

static bool has_callers(const rguard_replica *rep)
{
    return !TAILQ_EMPTY(&rep->requests.pending) || rep->requests.waiting != NULL ||
           rep->submits.n > 0 || rep->reads.n_running > 0;
}

/* Each pause of a leader holds up its clients, so a leader works for longer than a follower. */
static bool slice_is_over(const rguard_replica *rep)
{
    return rguard__must_yield(rep) ||
           (!rguard__leads(rep->raft) && rep->catch_up.applying_ms >= PAUSE_AFTER_MS);
}

/* Tells whether the engine has to let the loop poll before its next command. */
static bool must_pause(rguard_replica *rep)
{
    struct rguard_catch_up *c = &rep->catch_up;
    /* A replica that closes has no later step, so it goes on while a caller waits for a result. */
    if (rguard__is_closing(&rep->node)) {
        return rguard__close_is_overdue(rep) || !has_callers(rep);
    }
    if (!c->pauses && slice_is_over(rep)) {
        rguard__catch_up_pause(rep);
    }
    c->is_long = c->is_long || c->pauses;
    return c->pauses || rguard__awaits_election(rep);
}

static void attach_engine(rguard_replica *rep)
{
    rep->node.engine_waits_at = 0;
    rep->catch_up.is_long = false;
    /* A leader without a quorum takes no proposals, so the program is not told yet that it leads. */
    if (!rguard__lacks_quorum(rep)) {
        rguard__libraft_tell_elected(&rep->libraft);
    }
}

/* Tells whether the engine is behind libraft, and can be given the entry at which it waits. */
static bool engine_may_go_on(const rguard_replica *rep)
{
    if (rep->node.engine_waits_at == 0) {
        return false;
    }
    /* A blocked engine is given no entry before the block ends (failed_entry/blocked.h). */
    if (rep->blocked.why != RGUARD_BLOCK_NONE) {
        return false;
    }
    if (!rguard__may(&rep->node, RGUARD_MAY_FINISH | RGUARD_MAY_CHANGE)) {
        return false;
    }
    /* After a shortage the engine gets its entry again only when the next try is due. */
    return !rguard__shortage_pauses(rep);
}

void rguard__catch_up_passed(rguard_replica *rep)
{
    struct rguard_node *node = &rep->node;
    while (engine_may_go_on(rep)) {
        const uint64_t index = node->engine_waits_at;
        const struct raft_entry *e =
            index <= rguard__applied(rep->raft) ? rguard__log_entry(rep->raft, index) : NULL;
        const bool is_command = e != NULL && e->type == RAFT_COMMAND;
        /* Only a command takes time, but an entry that is no longer in memory may be one. */
        if ((is_command || index <= rguard__log_offset(rep->raft)) && must_pause(rep)) {
            return;
        }
        if (is_command) {
            rguard__suspect_before_command(rep, index);
            rguard__snapshot_before_command(rep, index);
        }
        rguard__reload_if_suspect(rep);
        rguard__rejections_check(rep);
        /* The calls above may have muted or blocked the replica, or begun to replace its state. */
        if (!rguard__may(node, RGUARD_MAY_TALK | RGUARD_MAY_CHANGE) ||
            rep->blocked.why != RGUARD_BLOCK_NONE) {
            return;
        }
        if (index > rguard__applied(rep->raft)) {
            attach_engine(rep);
            return;
        }
        const struct raft_entry c = rguard__catch_up_read(rep, index);
        if (c.type != RAFT_COMMAND) {
            node->engine_waits_at++;
        } else if (rguard__apply_next(rep, &(struct rguard_command){c.term, index, c.buf})) {
            node->engine_waits_at++;
            /* A retry after a rollback has no majority's confirmation yet. */
            rguard__proposers_answer(rep, index, rguard__is_trusted(node));
            rguard__catch_up_applied(rep, index);
        }
    }
}

/* The first slice was part of the call that began the reload. No pause follows the last, so that the
 * entry that has failed is retried at once, and the probation covers it. */
void rguard__catch_up_reload(rguard_replica *rep)
{
    const struct rguard_catch_up *c = &rep->catch_up;
    if (rep->node.state.recovery != RGUARD_LADDER_LOG_VERIFIED || c->pauses ||
        rguard__is_closing(&rep->node)) {
        return;
    }
    rguard__reload_resume(rep, c->paused_ms);
    if (rguard__is_reloading(rep)) {
        rguard__catch_up_pause(rep);
    }
}
