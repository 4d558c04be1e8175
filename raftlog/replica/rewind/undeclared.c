/* SPDX-License-Identifier: Apache-2.0 */
/* An engine that writes without rguard_touch() keeps raising violations. Every replica runs that
 * engine, so no reload, restart or other leader helps: the replica stops, with its log intact, and
 * tells its peers once. It does so when
 *
 *     an entry that was blamed does it again while it is examined (apply/arenas.c)
 *     the scrubber keeps finding more than a flipped bit, and no entry is to blame
 *     two peers have stopped: this one would be the next, or campaign for ever */
#include "raftlog/replica/replica.h"

/* The replica stops when the memory scrubber has found undeclared changes so many times, each
 * within so many ms of the last. */
#define MOST_FINDINGS 4u
#define IN_A_ROW_MS   60000u

static void stop(rguard_replica *rep, const char *why)
{
    rguard__poison_replica(rep, why, "add the missing rguard_touch()");
}

bool rguard__blame_entries(rguard_replica *rep, const struct rguard_violation *v)
{
    struct rguard_rewind *r = &rep->rewind;
    if (v->kind != RGUARD_V_PAGE_DIGEST && v->kind != RGUARD_V_UNDECLARED_WRITE) {
        return false;
    }
    /* Many entries are suspected only if the scrubber has found what looks like an earlier store.
     * An audit or a trapped store names its entry, and one flipped bit is seldom an engine's
     * doing. */
    const bool old_store = v->kind == RGUARD_V_PAGE_DIGEST && v->access == RGUARD_ACCESS_WRITE;
    rguard__suspect_entries(&rep->apply, v->index, !old_store);
    if (old_store) {
        r->findings =
            rguard__timeout_runs(&r->in_a_row, rguard__now(&rep->node)) ? r->findings + 1 : 1;
        rguard__timeout_start(&r->in_a_row, rguard__now(&rep->node), IN_A_ROW_MS);
    }
    /* A reload applies the entries again in this process image, so nothing has to be passed on. */
    if (rep->node.opt.policy == RGUARD_POLICY_REWIND) {
        return false;
    }
    rguard__poison_pass_on_suspects(&rep->apply, v->term, v->index);
    return true;
}

bool rguard__stop_if_undeclared(rguard_replica *rep)
{
    if (rep->apply.undeclared.proven) {
        stop(rep, "the engine writes what it has not declared");
    } else if (rep->rewind.findings >= MOST_FINDINGS) {
        stop(rep, "memory keeps changing undeclared, by the program unless the hardware fails");
    } else {
        return false;
    }
    rguard__announce_stopped(&rep->peers);
    return true;
}

void rguard__examine_retry(rguard_replica *rep, bool is_retried)
{
    const struct rguard_undeclared *d = &rep->apply.undeclared;
    rguard__expect_retry(&rep->apply,
                         !rguard__stop_if_undeclared(rep) && is_retried && !d->caught_in_retry);
}

void rguard__stop_with_peers(rguard_replica *rep)
{
    if (!rguard__may(&rep->node, RGUARD_MAY_SERVE) ||
        rguard__count_stopped_voters(&rep->peers) < 2) {
        return;
    }
    rguard__frozen_thaw(&rep->apply);
    stop(rep, "two peers have stopped for undeclared writes, and their logs name the slot");
}
