/* SPDX-License-Identifier: Apache-2.0 */
/* A replica has diverged if a majority has another digest at the same index (the API calls that
 * "outvoted"). Each time that is found, the replica takes the next of these steps:
 *
 *     reload, from the oldest snapshot  ->  re-sync, from the leader  ->  stop: not deterministic
 *
 * If it has differed since it loaded a member's snapshot, the re-sync takes another's
 * (snapshot/blame.c). While it gets no re-sync, it tries the reload again, more and more rarely.
 *
 * Invariant: from the first step until a quorum agrees, the replica is on probation, also after a
 * restart.
 *
 * Invariant: a snapshot is sent only if a peer has confirmed its digest (protocol/digest.c). This
 * is what becomes of one that nobody confirms:
 *
 *     as a rule                                        it is given up, and the log stays
 *     the log may not grow any more                    it is stored, but withheld from followers
 *     it replaces a damaged one, and nobody disputes   it is stored: the follower that waits
 *                                                      for it may be the only peer that is up */
#include "raftlog/replica/replica.h"

#include <raftguard/data_dir.h>
#include <raftguard/testing.h>

#include <inttypes.h>
#include <sys/param.h>

/* A diverged replica first repeats the reload of its state after this many election timeouts. The
 * pause doubles each time. */
#define RETRY 20u

int rguard__divergence_load(rguard_replica *rep)
{
    int rv = rguard__blame_load(rep);
    if (rv == 0) {
        rv = rguard__marker_find(&rep->node, RGUARD_MARKER_OUTVOTED,
                                 &rep->node.divergence.recorded_index);
    }
    return rv != 0 ? rv
                   : rguard__marker_find(&rep->node, RGUARD_MARKER_WITHHELD,
                                         &rep->unconfirmed.withheld);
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
    /* The restart has served as the rollback. */
    if (rguard__is_trusted(&rep->node)) {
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
}

void rguard__divergence_found(rguard_replica *rep)
{
    int rv = note(rep);
    if (rv != 0) {
        rguard__say(&rep->node, RGUARD_LOG_ERROR, "cannot note that yet: %s", rguard_strerror(rv));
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

void rguard__divergence_persists(rguard_replica *rep)
{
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
    rguard__blame_cleared(rep);
    if (rep->node.divergence.recorded_index != 0) {
        rguard__marker_drop(&rep->node, RGUARD_MARKER_OUTVOTED);
    }
    rep->node.divergence = (struct rguard_divergence){.index = 0};
}

uint64_t rguard__recomputation_due(const rguard_replica *rep, uint64_t index, uint64_t pauses)
{
    uint64_t last;
    if (pauses == 0 || rguard__marker_find(&rep->node, RGUARD_MARKER_RECOMPUTED, &last) != 0) {
        return 0;
    }
    last = MAX(last, 100 * index);
    return pauses >> MIN(last % 100, 63) != 0 ? last + 1 : 0;
}

bool rguard__recomputation_record(const rguard_replica *rep, uint64_t marker)
{
    if (marker == 0) {
        return false;
    }
    rguard__marker_drop(&rep->node, RGUARD_MARKER_RECOMPUTED);
    return rguard__marker_make(&rep->node, RGUARD_MARKER_RECOMPUTED, marker) == 0;
}

/* Repeats the reload of a diverged replica when its pause is over. The cause may have been a
 * passing fault, which hit the last reload too. A replica that cannot reload in place restarts,
 * unless that would cost a host all its groups. */
static void reload_again(rguard_replica *rep)
{
    const struct rguard_probation *p = &rep->peers.probation;
    const uint64_t index = rep->node.divergence.index;
    const uint64_t pauses =
        (rguard__now(&rep->node) - p->began_ms) / RETRY / rep->node.opt.election_ms;
    if (index == 0 || !p->told || !rguard__can_load(&rep->apply) ||
        pauses >> rep->node.divergence.retries == 0) {
        return;
    }
    if (rep->node.opt.policy != RGUARD_POLICY_REWIND &&
        (rep->node.opt.host != NULL ||
         !rguard__recomputation_record(rep, rguard__recomputation_due(rep, index, pauses)))) {
        return;
    }
    rep->node.divergence.retries++;
    rguard__follow_verdict(rep, RGUARD_VERDICT_DIVERGED);
}

/* ---- unconfirmed snapshots ------------------------------------------------------------------- */

/* Returns true if the log must be compacted even without a confirmed snapshot. A replica with a
 * full disk cannot advance to an entry whose digest the peers still remember. A full disk is no
 * reason while digests are disputed, because the log is what decides the dispute. */
static bool log_must_go(const rguard_replica *rep)
{
    const struct rguard_confirmation *v = &rep->peers.confirmation;
    return rguard__compaction_overdue(&rep->storage) ||
           (rep->full.now && v->replies.unknown > 0 && v->replies.other == 0);
}

enum rguard_snapshot_decision rguard__snapshot_decide(rguard_replica *rep)
{
    struct rguard_unconfirmed *c = &rep->unconfirmed;
    const struct rguard_confirmation *v = &rep->peers.confirmation;
    if (v->state == RGUARD_CONFIRMATION_GIVEN) {
        return RGUARD_SNAPSHOT_TRUST;
    }
    rguard__say(&rep->node, RGUARD_LOG_WARN, "no peer confirms the snapshot at %" PRIu64 ": %s",
                v->own.index,
                v->replies.other > 0 ? "a peer has another digest" : "no peer has the entry");
    const bool awaited =
        (rep->transfers.awaited && rguard__leads(rep->raft) && rep->peers.agreement.tie == 0) ||
        (rep->transfers.fill_awaited && !rguard__state_is_disputed(&rep->peers));
    /* A blocked peer never reaches this snapshot's entry, but may have cleared a withheld one. */
    const bool is_cleared = rep->transfers.fill_awaited &&
                            !rguard__state_is_disputed(&rep->peers) &&
                            rep->peers.agreement.shared_at >= c->withheld;
    if (awaited && v->replies.other == 0 && (c->withheld == 0 || is_cleared)) {
        return RGUARD_SNAPSHOT_TRUST;
    }
    /* Snapshots before the first withheld index count as confirmed, so an unconfirmed one must not
     * be stored there. */
    if (!log_must_go(rep) || v->own.index < c->withheld ||
        (c->withheld == 0 &&
         rguard__marker_make(&rep->node, RGUARD_MARKER_WITHHELD, v->own.index) != 0)) {
        return RGUARD_SNAPSHOT_DISCARD;
    }
    c->withheld = c->withheld != 0 ? c->withheld : v->own.index;
    c->agreed = rep->peers.agreement.agreed;
    rguard__say(&rep->node, RGUARD_LOG_ERROR,
                "it is stored for the log's sake, and sent to nobody");
    return RGUARD_SNAPSHOT_WITHHOLD;
}

void rguard__withheld_clear(rguard_replica *rep)
{
    rguard__marker_drop(&rep->node, RGUARD_MARKER_WITHHELD);
    rep->unconfirmed.withheld = 0;
}

/* Takes a snapshot to replace a withheld one, as soon as a majority has agreed with this replica
 * again and so could confirm it. Later, the follower that needs it may be the only peer that is
 * up. */
static void renew_withheld(rguard_replica *rep)
{
    struct rguard_unconfirmed *c = &rep->unconfirmed;
    if (c->withheld == 0 || c->agreed == rep->peers.agreement.agreed ||
        rguard__compaction_pauses(&rep->storage)) {
        return;
    }
    c->agreed = rep->peers.agreement.agreed;
    rguard__snapshot_now(&rep->libraft);
}

/* ---- the tick -------------------------------------------------------------------------------- */

void rguard__divergence_tick(rguard_replica *rep)
{
    (void)note(rep);
    rguard__confirmation_tick(&rep->peers);
    rguard__blame_tick(rep);
    if (!rguard__may(&rep->node, RGUARD_MAY_BEGIN) || rguard__stores_snapshot(rep->raft)) {
        return;
    }
    if (rguard__is_trusted(&rep->node)) {
        renew_withheld(rep);
    } else if (rep->node.state.recovery == RGUARD_LADDER_PROBATION) {
        reload_again(rep);
    }
}
