/* SPDX-License-Identifier: Apache-2.0 */
/* This file decides whether a leader may hand over, and does so. handover.h has the reasons.
 *
 * Tests: tests/unit/test_handover_reasons.c, and tests/sim/schedules/handovers_starve.sched. */
#include "guard/support/testing.h"
#include "raftlog/replica/replica.h"

#include <sys/param.h>

/* A member is no longer waited for when it has made no progress for so many election timeouts, and
 * for twice the time of a load. */
#define PATIENCE_TIMEOUTS 3u

enum manner {
    /* The process may be damaged, so it sends only the prepared datagram. */
    DATAGRAM_ONLY = 1 << 0,
    /* The pending proposals are sent first, so that the successor has every entry. */
    SENDS_BATCH = 1 << 1,
    /* The leader steps down at once. Otherwise that is left to the caller or to the successor. */
    STEPS_DOWN = 1 << 2,
    /* The leader may stay, and can then hand over again in this term. */
    MAY_STAY = 1 << 3,
    /* The leader is not failing, so the followers do not hold the handover against it. */
    WILLING = 1 << 4
};

#define READY        RGUARD_SUCCESSOR_IS_READY
#define BY_CHOICE    (READY | RGUARD_SUCCESSOR_HEARS_ALL | RGUARD_NOBODY_CATCHES_UP)
#define REASON(name) RGUARD_HANDOVER_##name

/* clang-format off */
static const struct row
{
    unsigned waits_for, manner;
    const char *why; /* The history gets these words. */
} rows[RGUARD_HANDOVER_REASONS] = {
    [REASON(OPERATOR)]      = {0,         MAY_STAY | WILLING, "it drains, or was asked to"},
    [REASON(CLOSE)]         = {0,         WILLING, "it shuts down"},
    [REASON(FAULT)]         = {0,         DATAGRAM_ONLY, "it has had a fault"},
    [REASON(REBUILD)]       = {0,         0, "it rebuilds its state"},
    [REASON(DIVERGED)]      = {0,         STEPS_DOWN, "it has diverged"},
    [REASON(BLOCKED)]       = {0,         MAY_STAY, "an entry blocks it"},
    [REASON(NO_STATE)]      = {0,         STEPS_DOWN, "it has no state"},
    [REASON(IN_DOUBT)]      = {0,         STEPS_DOWN, "its state is in doubt"},
    [REASON(DISK_FULL)]     = {0,         SENDS_BATCH | STEPS_DOWN, "its disk is full"},
    [REASON(DISK_STALL)]    = {0,         STEPS_DOWN, "its disk stalls"},
    [REASON(NETWORK_STALL)] = {0,         MAY_STAY, "no majority answers"},
    [REASON(STEPPED_DOWN)]  = {0,         0, "it has stepped down"},
    [REASON(FAILPOINT)]     = {0,         STEPS_DOWN, "a failpoint has fired"},
    [REASON(REPLAYING)]     = {READY,     STEPS_DOWN, "it replays its log"},
    [REASON(SLOW_SNAPSHOT)] = {BY_CHOICE, SENDS_BATCH | STEPS_DOWN | WILLING, "a snapshot is due"},
    [REASON(CUT_OFF)]       = {BY_CHOICE, MAY_STAY, "a member is cut off"},
    [REASON(SLOW_ENGINE)]   = {BY_CHOICE, MAY_STAY, "its engine is slow"},
    [REASON(PRIORITY)]      = {BY_CHOICE, MAY_STAY | WILLING, "its priority is lower"},
};
/* clang-format on */

static bool is_given_state(const rguard_replica *rep, const struct rguard_peer_state *c);

bool rguard__handover_allowed(enum rguard_handover_reason reason, unsigned met)
{
    RGUARD_ASSERT(reason < RGUARD_HANDOVER_REASONS);
    return (rows[reason].waits_for & ~met) == 0;
}

bool rguard__may_hand_over(const rguard_replica *rep, enum rguard_handover_reason reason,
                           uint64_t successor)
{
    const struct rguard_peers *ps = &rep->peers;
    unsigned met = RGUARD_NOBODY_CATCHES_UP;
    FOR_EACH_PEER (c, ps) {
        met = is_given_state(rep, c) && !RGUARD_TEST_OFF("waits_for_fill") ? 0 : met;
    }
    /* A blocked leader serves nobody, and the member that it does not hear may be the one that ends the block. */
    const bool is_no_worse = reason == REASON(CUT_OFF) && rep->blocked.why == RGUARD_BLOCK_FAILED &&
                             rguard__peer_is_present(ps, rguard__peer_state(ps, successor));
    /* Without handover messages no successor can be told to campaign. */
    if (!rep->node.opt.no_notice && (is_no_worse || rguard__is_ready_to_lead(ps, successor))) {
        met |= READY;
    }
    if (rguard__hears_all(ps, successor)) {
        met |= RGUARD_SUCCESSOR_HEARS_ALL;
    }
    return rguard__handover_allowed(reason, met);
}

unsigned rguard__hand_over(rguard_replica *rep, enum rguard_handover_reason reason,
                           uint64_t successor)
{
    RGUARD_ASSERT(reason < RGUARD_HANDOVER_REASONS);
    const unsigned manner = rows[reason].manner;
    if ((manner & DATAGRAM_ONLY) != 0) {
        return rguard__handover_send(&rep->peers);
    }
    if ((manner & SENDS_BATCH) != 0) {
        rguard__batch_send_now(rep);
    }
    const unsigned reached =
        rguard__handover_planned(&rep->peers, successor, (manner & WILLING) != 0);
    if (reached > 0) {
        rguard__incident(&rep->node, "handover", "it hands the lead over, because %s",
                         rows[reason].why);
    }
    if ((manner & MAY_STAY) != 0) {
        rguard__handover_rearm(&rep->peers);
    }
    if ((manner & STEPS_DOWN) != 0) {
        rguard__step_down(&rep->libraft);
    }
    return reached;
}

/* ---- members that are given a state ---------------------------------------------------------- */

/* A new leader would begin the transfer anew, or may have dropped the entries that follow it. Neither
 * the transfer nor the lag moves while the member loads, so that time is allowed for. */
static bool is_given_state(const rguard_replica *rep, const struct rguard_peer_state *c)
{
    const uint64_t patience_ms = (uint64_t)PATIENCE_TIMEOUTS * rep->node.opt.election_ms +
                                 2 * MAX(rep->loads.last_ms, rep->saving.last_ms);
    return c->boot.catch_up.term == rguard__term(rep->raft) &&
           rguard__now(&rep->node) - c->boot.catch_up.moved_ms < patience_ms;
}

void rguard__follower_catch_up_progressed(rguard_replica *rep, uint64_t peer)
{
    struct rguard_peer_state *c = rguard__peer_state(&rep->peers, peer);
    if (c != NULL) {
        c->boot.catch_up = (struct rguard_follower_catch_up){.term = rguard__term(rep->raft),
                                                             .moved_ms = rguard__now(&rep->node),
                                                             .least_lag = UINT64_MAX};
    }
}

void rguard__follower_catch_up_tick(rguard_replica *rep)
{
    const uint64_t committed = rguard__committed(rep->raft);
    FOR_EACH_PEER (c, &rep->peers) {
        struct rguard_follower_catch_up *f = &c->boot.catch_up;
        if (f->term != rguard__term(rep->raft) || !rguard__leads(rep->raft)) {
            continue;
        }
        const uint64_t has = rguard__progress(rep->raft, c->peer).has;
        const uint64_t lag = committed - MIN(committed, has);
        /* Until the member has acknowledged the snapshot, only the transfer shows its progress. */
        if (has < c->sent_snapshot) {
            continue;
        }
        /* A member that has caught up is no longer waited for. Any other makes progress only while its lag shrinks. */
        if (has >= rep->changes.committed_before) {
            f->term = 0;
        } else if (lag < f->least_lag) {
            f->least_lag = lag;
            f->moved_ms = rguard__now(&rep->node);
        }
    }
}
