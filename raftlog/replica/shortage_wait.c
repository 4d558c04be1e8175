/* SPDX-License-Identifier: Apache-2.0 */
/* While its engine waits in a shortage, a replica answers its proposers, makes way for another leader, and
 * lets an operator reject the entry. shortage.h has the rules.
 *
 * Tests: tests/integration/test_shortages.py. */
#include "raftlog/replica/replica.h"

/* Proposers wait for this many election timeouts, and are then told that the outcome is unknown. */
#define PROPOSER_TIMEOUTS 5u
/* An entry that was given up for an operator is tried again after this many election timeouts. */
#define GIVEN_UP_TIMEOUTS 10u
/* A leader tries at most once in this many election timeouts to hand over. */
#define HANDOVER_TIMEOUTS 3u

static void make_way(rguard_replica *rep);

void rguard__shortage_give_up(rguard_replica *rep, uint64_t index)
{
    if (rguard__shortage_waits(rep) && index == rep->shortage.index) {
        rep->shortage.is_given_up = true;
        rguard__block(rep, RGUARD_BLOCK_FAILED, index, index);
    }
}

/* The leader may have refused the operator's request, and the entry is not to blame for that. */
static void resume_unless_rejected(rguard_replica *rep)
{
    const uint64_t blocked_ms = rguard__now(&rep->node) - rep->blocked.since_ms;
    if (rguard__rejection_of(&rep->node.rejections, rep->shortage.index) == NULL &&
        blocked_ms > (uint64_t)GIVEN_UP_TIMEOUTS * rep->node.opt.election_ms) {
        rguard__proposers_fail(rep, RGUARD_ELOST);
        rguard__unblock(rep);
    }
}

void rguard__shortage_tick(rguard_replica *rep)
{
    struct rguard_shortage *s = &rep->shortage;
    const uint64_t now = rguard__now(&rep->node);
    if (s->index == 0) {
        /* A later shortage begins with the shortest delays. */
        s->ends = rguard__timeout_runs(&s->row, now) ? s->ends : 0;
        return;
    }
    /* If a database has kept the entry after all, the pause goes on for the next one. */
    if (rguard__engine_index(&rep->node, rep->raft) >= s->index &&
        !rguard__timeout_runs(&s->pause, now)) {
        s->index = 0;
        s->is_given_up = false;
    }
    if (rguard__shortage_is_given_up(rep)) {
        resume_unless_rejected(rep);
    }
    if (!rguard__shortage_lasts(rep)) {
        return;
    }
    rguard__timeout_start(&s->row, now, RGUARD__SHORTAGE_ROW_MS);
    if (now - s->since_ms > (uint64_t)PROPOSER_TIMEOUTS * rep->node.opt.election_ms) {
        rguard__proposers_fail(rep, RGUARD_ELOST);
    }
    make_way(rep);
}

/* A member that has not applied the entry may have the same shortage, and would only hand the lead back. */
static void make_way(rguard_replica *rep)
{
    struct rguard_shortage *s = &rep->shortage;
    const uint64_t now = rguard__now(&rep->node), successor = rguard__ready_successor(&rep->peers);
    if (successor == 0 || rguard__fitness_of(&rep->peers, successor)->applied < s->index) {
        return;
    }
    if (!rguard__timeout_runs(&s->handover, now) &&
        rguard__transfer_lead(rep, RGUARD_HANDOVER_BLOCKED, successor)) {
        rguard__timeout_start(&s->handover, now,
                              (uint64_t)HANDOVER_TIMEOUTS * rep->node.opt.election_ms);
    }
}
