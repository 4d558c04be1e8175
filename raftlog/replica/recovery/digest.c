/* SPDX-License-Identifier: Apache-2.0 */
/* A replica has diverged if a majority has another digest at the same index (the API calls that
 * "outvoted"). Each time that is found, the replica takes the next of these steps:
 *
 *     reload, from the oldest snapshot  ->  re-sync, from the leader  ->  stop: not deterministic
 *
 * While it gets no re-sync, it tries the reload again, more and more rarely.
 * If only other builds contradict it, it takes no step beyond the reload (other_build.h).
 *
 * Invariant: from the first step until a quorum agrees, the replica is on probation, also after a
 * restart. */
#include "guard/support/testing.h"
#include "raftlog/replica/recovery/other_build.h"
#include "raftlog/replica/replica.h"
#include "wal/disk/data_dir.h"

#include <inttypes.h>
#include <sys/param.h>

/* A diverged replica tries for this many election timeouts to pass its log on, and then pauses for as
 * long. */
#define PASS_ON 8u

/* The digest before the entry that blocks a peer is the last one that the peer can dispute. So it is
 * remembered however far the replay goes on. */
static void pin_digest(rguard_replica *rep, struct rguard_recomputation r)
{
    rep->apply.digests.pin = r.index != 0 ? r.index - 1 : 0;
}

void rguard__divergence_load(rguard_replica *rep)
{
    rep->node.divergence.recorded_index = rguard__marker(&rep->node, RGUARD_MARKER_OUTVOTED);
    rep->apply.digests.diverged_at = rep->node.divergence.recorded_index;
    rguard__other_build_load(&rep->node);
    rguard__tie_load(rep);
    pin_digest(rep, rguard__last_recomputation(rep));
    rguard__bad_snapshot_load(rep);
}

/* ---- a diverged state ------------------------------------------------------------------------ */

void rguard__divergence_resume(rguard_replica *rep)
{
    if (rep->node.divergence.recorded_index == 0 || RGUARD_TEST_OFF("outvoted")) {
        return;
    }
    rguard__say(&rep->node, RGUARD_LOG_WARN,
                "diverged at index %" PRIu64 " in an earlier run: on probation",
                rep->node.divergence.recorded_index);
    rep->node.divergence.index = rep->node.divergence.recorded_index;
    /* The restart has served as the rollback. Without a state, probation would end in a re-sync. */
    if (rguard__is_trusted(&rep->node) && !rguard__lacks_state(&rep->node)) {
        rguard__set_recovery_state(rep, RGUARD_LADDER_VIOLATED);
        rguard__set_recovery_state(rep, RGUARD_LADDER_CONTAINED);
        rguard__set_recovery_state(rep, RGUARD_LADDER_ROLLED_BACK);
        rguard__set_recovery_state(rep, RGUARD_LADDER_PROBATION);
        rguard__probation_begin(&rep->peers);
    }
}

/* Records the divergence in a marker file, unless that is done. After an error each tick tries
 * again. */
static int note(rguard_replica *rep)
{
    const uint64_t index = rep->node.divergence.index;
    if (index <= rep->node.divergence.recorded_index) {
        return 0;
    }
    int rv = rguard__marker_make(&rep->node, RGUARD_MARKER_OUTVOTED, index);
    rep->node.divergence.recorded_index = rv == 0 ? index : 0;
    return rv;
}

static void announce(const rguard_replica *rep, const char *step)
{
    rguard__event(&rep->node, "outvoted", "\"index\":%" PRIu64 ",\"step\":\"%s\"",
                  rep->node.divergence.index, step);
    rguard__incident(&rep->node, "outvoted",
                     "its state differs from the majority's at entry %" PRIu64
                     "; its next step: %s",
                     rep->node.divergence.index, step);
}

void rguard__divergence_found(rguard_replica *rep)
{
    int rv = note(rep);
    if (rv != 0) {
        rguard__say(&rep->node, RGUARD_LOG_ERROR, "cannot note that yet: %s", rguard_strerror(rv));
    }
    rguard__tie_forget(rep);
    struct rguard_digests *d = &rep->apply.digests;
    /* The comparison that has just ended has the first result. Later ones come from the rebuilds. */
    if (d->diverged_at != rep->node.divergence.index) {
        d->diverged_at = rep->node.divergence.index;
        rguard__digests_note_diverged(d, rep->peers.agreement.digest);
    }
    if (rep->node.divergence.other_build != 0) {
        (void)rguard__own_result_add(&rep->node, d->repeated);
    }
    announce(rep, "reload");
}

static void stop(rguard_replica *rep)
{
    rep->node.divergence.step = RGUARD_DIVERGENCE_STOPPED;
    announce(rep, "stop");
    rguard__set_recovery_state(rep, RGUARD_LADDER_VIOLATED);
    rguard__set_recovery_state(rep, RGUARD_LADDER_CONTAINED);
    rguard__set_recovery_state(rep, RGUARD_LADDER_POISONED);
    (void)rguard__durable_invalidate(&rep->apply);
    rguard__say(&rep->node, RGUARD_LOG_ERROR,
                "poisoned: the engine is not deterministic%s: from the leader's data it comes to "
                "another digest than the majority; nothing is applied any more, the log is intact; "
                "fix the engine, then restart",
                rep->tolerance.ignored_build != 0 ? RGUARD_BUILDS_DIFFER : "");
}

static void wait_for_majority(rguard_replica *rep)
{
    rguard__resync_cancel(rep);
    rep->node.divergence.step = RGUARD_DIVERGENCE_WAITS;
    announce(rep, "wait");
}

/* Deals with a result that only other builds contradict. Returns false if that result is wrong all the same. */
static bool outlasts_other_build(rguard_replica *rep)
{
    switch (rguard__own_result_add(&rep->node, rep->apply.digests.repeated)) {
        case RGUARD_RESULT_STANDS:
            wait_for_majority(rep);
            return true;
        case RGUARD_RESULT_IS_NEW:
            rguard__follow_verdict(rep, RGUARD_VERDICT_DIVERGED);
            return true;
        case RGUARD_RESULT_VARIES:
            break;
    }
    return false;
}

void rguard__divergence_persists(rguard_replica *rep)
{
    if (rep->node.divergence.other_build != 0 && outlasts_other_build(rep)) {
        return;
    }
    /* After a re-sync all data have come from the leader, so only the engine is left to explain the difference. */
    if (rguard__was_resynced(rep) && !RGUARD_TEST_OFF("deterministic")) {
        stop(rep);
    } else if (rguard__resync(rep) && rep->node.divergence.step == RGUARD_DIVERGENCE_RESYNC) {
        rep->node.divergence.step = RGUARD_DIVERGENCE_RESYNC_REPORTED;
        announce(rep, "resync");
    }
}

void rguard__divergence_cleared(rguard_replica *rep)
{
    rguard__resync_cancel(rep);
    rguard__other_build_forget(&rep->node);
    rep->apply.digests.diverged_at = 0;
    if (rep->node.divergence.recorded_index != 0) {
        rguard__marker_drop(&rep->node, RGUARD_MARKER_OUTVOTED);
    }
    rep->node.divergence = (struct rguard_divergence){.index = 0};
}

struct rguard_recomputation rguard__recomputation_due(const rguard_replica *rep, uint64_t index,
                                                      enum rguard_delay delay, uint64_t waited_ms)
{
    struct rguard_recomputation r = rguard__last_recomputation(rep);
    if (r.index < index) {
        r = (struct rguard_recomputation){.index = index};
    }
    r.count = waited_ms >= rguard__delay_ms(&rep->node, delay, r.count) ? r.count + 1 : 0;
    return r;
}

bool rguard__recomputation_record(rguard_replica *rep, struct rguard_recomputation r)
{
    if (r.count == 0) {
        return false;
    }
    pin_digest(rep, r);
    rguard__marker_drop(&rep->node, RGUARD_MARKER_RECOMPUTED);
    return rguard__marker_make(&rep->node, RGUARD_MARKER_RECOMPUTED, 100 * r.index + r.count) == 0;
}

/* Repeats the reload of a diverged replica when its pause is over. The cause may have been a
 * passing fault, which hit the last reload too. A replica that cannot reload in place restarts. */
static void reload_again(rguard_replica *rep)
{
    const struct rguard_probation *p = &rep->peers.probation;
    const uint64_t index = rep->node.divergence.index;
    const enum rguard_delay delay = RGUARD_DELAY_REBUILD_IF_DIVERGED;
    const uint64_t waited_ms = rguard__now(&rep->node) - p->began_ms;
    /* The result has come twice, so it is no passing fault. */
    if (rep->node.divergence.step == RGUARD_DIVERGENCE_WAITS) {
        return;
    }
    /* A probation also follows other faults. And until a peer contradicts it, the last reload may have helped. */
    if (index == 0 || !p->told) {
        return;
    }
    if (!rguard__can_load(&rep->apply) ||
        waited_ms < rguard__delay_ms(&rep->node, delay, rep->node.divergence.retries)) {
        return;
    }
    /* A restart forgets the count of retries, so the pauses grow only if a marker has it. */
    if (rep->node.opt.policy != RGUARD_POLICY_REWIND &&
        (!rguard__host_allows(&rep->node, RGUARD_RESTARTS_TO_REBUILD_AGAIN) ||
         !rguard__recomputation_record(rep,
                                       rguard__recomputation_due(rep, index, delay, waited_ms)))) {
        return;
    }
    rep->node.divergence.retries++;
    rguard__follow_verdict(rep, RGUARD_VERDICT_DIVERGED);
}

/* ---- the longest log on a diverged replica --------------------------------------------------- */

/* No other voter can be elected if this one has entries that they lack, and its vote is needed. Its
 * log is right although its state is not. A blocked replica leads without serving anybody, and hands
 * over to a voter that has caught up. So this one blocks itself for a while. */
static void pass_log_on(rguard_replica *rep)
{
    const uint64_t next = rguard__engine_index(&rep->node, rep->raft) + 1;
    const uint64_t passed_ms = rguard__now(&rep->node) - rep->blocked.since_ms;
    if (!rguard__probation_holds_up_election(&rep->peers)) {
        return;
    }
    if (rep->node.engine_waits_at != 0 || !rguard__may(&rep->node, RGUARD_MAY_APPLY)) {
        return;
    }
    /* The time counts from the beginning of the last try, so it covers that try and the pause after it. */
    if (passed_ms < 2 * (uint64_t)PASS_ON * rep->node.opt.election_ms) {
        return;
    }
    rguard__say(&rep->node, RGUARD_LOG_WARN,
                "nobody leads: this replica campaigns to pass its log on, and serves nobody");
    rguard__block(rep, RGUARD_BLOCK_DIVERGED, next, next);
}

/* The probation goes on where it was, so that its pauses and the peers' objections still count. */
static void resume_probation(rguard_replica *rep)
{
    const struct rguard_probation before = rep->peers.probation;
    const uint64_t leader = rguard__followed(rep->raft);
    /* The try ends when another member leads, which was its purpose, or when its time is over. */
    if ((leader != 0 && leader != rep->node.opt.id) ||
        rguard__now(&rep->node) - rep->blocked.since_ms >=
            (uint64_t)PASS_ON * rep->node.opt.election_ms) {
        rguard__unblock(rep);
        rguard__probation_resume(&rep->peers, &before);
    }
}

/* ---- the tick -------------------------------------------------------------------------------- */

void rguard__divergence_tick(rguard_replica *rep)
{
    (void)note(rep);
    rguard__confirmation_tick(&rep->peers);
    rguard__bad_snapshot_tick(rep);
    rguard__dispute_pause_review(rep);
    rguard__copies_review(rep);
    if (!rguard__may(&rep->node, RGUARD_MAY_BEGIN) || rguard__stores_snapshot(rep->raft)) {
        return;
    }
    if (rguard__is_trusted(&rep->node)) {
        rguard__withheld_renew(rep);
    } else if (rep->node.state.recovery == RGUARD_LADDER_PROBATION) {
        reload_again(rep);
    }
    if (rep->blocked.why == RGUARD_BLOCK_DIVERGED) {
        resume_probation(rep);
    } else if (rep->node.state.recovery == RGUARD_LADDER_PROBATION) {
        pass_log_on(rep);
    }
}
