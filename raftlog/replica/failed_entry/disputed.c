/* SPDX-License-Identifier: Apache-2.0 */
/* A blocked member may need a state that cannot leave its member as it is. That member then rebuilds it first:
 *
 *     the state                         is rebuilt
 *     has a result that was given up    without that entry
 *     is disputed                       after a pause, and in turns with the blocked member's own
 *
 * Invariant: a file records each rebuild before it begins, so that restarts cannot loop. */
#include "raftlog/apply/durable.h"
#include "raftlog/replica/replica.h"

#include <sys/param.h>

static const struct rguard_recomputation none = {.count = 0};

/* Takes a tolerated result that was given up out of the state. The entry stays given up. */
static void undo_result(rguard_replica *rep)
{
    struct rguard_apply *ap = &rep->apply;
    const uint64_t index = rep->blocked.index, term = rguard__log_term(rep->raft, index);
    rguard__poison_give_up_result(ap, term, index);
    /* Without the record, a start during the rebuild would apply the entry again. */
    if (rep->full.now || !rguard__poison_store(ap)) {
        return;
    }
    rguard__rebuild(rep, index - 1, RGUARD_END_RESULT_GIVEN_UP);
    rguard__poison_limit(ap, RGUARD_GIVEN_UP_FOR_PROCESS);
}

bool rguard__has_differed_after(const rguard_replica *rep, uint64_t index)
{
    const struct rguard_recomputation last = rguard__last_recomputation(rep);
    return rep->node.divergence.index >= index || (last.count > 1 && last.index > index);
}

/* Returns true if no block keeps the state from being recomputed. Any other block than a failed entry's has
 * its own way to end (blocked.h). */
static bool block_allows_recomputation(const struct rguard_blocked *b)
{
    return b->why == RGUARD_BLOCK_NONE || b->why == RGUARD_BLOCK_FAILED;
}

/* Returns the recomputation that is due, if any, because the state is disputed and the entry @index
 * blocks a member. The pause before it is @delay. */
static struct rguard_recomputation next_recomputation(const rguard_replica *rep, uint64_t index,
                                                      enum rguard_delay delay)
{
    const struct rguard_blocked *b = &rep->blocked;
    if (b->undisputed_ms == 0 || !rguard__state_is_disputed(&rep->peers) ||
        !block_allows_recomputation(b)) {
        return none;
    }
    /* The wait begins anew when the peer that disputes the state restarts, so the two do not restart together. */
    const uint64_t waited_ms = rguard__now(&rep->node) - MAX(b->undisputed_ms, b->since_ms);
    return rguard__recomputation_due(rep, index, delay, waited_ms);
}

void rguard__recompute(rguard_replica *rep, enum rguard_end cause)
{
    /* A reload would repeat a wrong tolerated result. Only a start has the peers judge it again. */
    if (rguard__last_recomputation(rep).count > 1 && rguard__mitigation_count(rep) > 0 &&
        rguard__host_allows(&rep->node, RGUARD_RESTARTS_TO_REBUILD_AGAIN)) {
        (void)rguard__durable_invalidate(&rep->apply);
        rguard__node_end(&rep->node, cause);
    }
    rguard__rebuild(rep, rguard__engine_index(&rep->node, rep->raft), cause);
    rguard__comparisons_abandon(&rep->peers);
    rguard__agreement_hurry(&rep->peers);
}

/* Computes a disputed state anew, which removes an error that does not repeat. */
static void rebuild_disputed(rguard_replica *rep, struct rguard_recomputation r)
{
    rep->blocked.undisputed_ms = rguard__now(&rep->node);
    if (!rguard__recomputation_record(rep, r)) {
        return;
    }
    rguard__say(&rep->node, RGUARD_LOG_WARN, "this replica reloads: %s",
                rguard__end_rule(RGUARD_END_DISPUTED)->words);
    /* Snapshots that nobody has confirmed, or that are of a diverged state, may hold the same error. */
    if (rguard__first_withheld(&rep->storage) != 0 || rep->node.divergence.index != 0) {
        rguard__doubt_newer_snapshots(rep);
    }
    rguard__recompute(rep, RGUARD_END_DISPUTED);
}

bool rguard__rebuilds_for_blocked(rguard_replica *rep, uint64_t index)
{
    const bool has_result =
        rep->blocked.why == RGUARD_BLOCK_FAILED && rguard__state_is_provisional(rep);
    const struct rguard_recomputation due =
        next_recomputation(rep, index, RGUARD_DELAY_REBUILD_IF_DISPUTED);
    /* The peer asks again at its next tick. */
    if (rguard__stores_snapshot(rep->raft)) {
        return has_result || due.count != 0;
    }
    if (has_result) {
        undo_result(rep);
    } else if (due.count != 0) {
        rebuild_disputed(rep, due);
    }
    return has_result || due.count != 0;
}

void rguard__fetch_dispute_tick(rguard_replica *rep)
{
    const struct rguard_blocked *b = &rep->blocked;
    const uint64_t source = b->why == RGUARD_BLOCK_FAILED ? rguard__first_source(rep) : 0;
    /* A member whose state is disputed sends no unconfirmed snapshot, and this replica may be the wrong one. */
    if (source == 0 || !rguard__entry_report_of(&rep->peers, source, b->needs)->is_tied) {
        return;
    }
    if (!rguard__may(&rep->node, RGUARD_MAY_TALK | RGUARD_MAY_BEGIN) ||
        !rguard__may(&rep->node, RGUARD_MAY_CHANGE)) {
        return;
    }
    /* A rebuild waits for a snapshot that is arriving, or on its way to the disk. */
    if (rep->transfers.receiver != NULL || rguard__stores_snapshot(rep->raft)) {
        return;
    }
    /* The reply tells whether the member's dispute is with this replica. */
    rguard__digest_query(&rep->peers, source, b->index - 1);
    const struct rguard_recomputation due =
        next_recomputation(rep, b->index, RGUARD_DELAY_REBUILD_IF_BLOCKED);
    if (due.count != 0) {
        rebuild_disputed(rep, due);
    }
}
