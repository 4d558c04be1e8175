/* SPDX-License-Identifier: Apache-2.0 */
/* A replica whose content is not the others'. Each time that a majority differs, it goes a step on:
 *
 *     reload, from the oldest snapshot  ->  re-sync, from the leader  ->  stop: not deterministic
 *
 * If it has differed since it loaded a member's snapshot, the re-sync takes another's (blame.c).
 * While it gets no re-sync, it tries the reload again, more and more rarely.
 *
 * Invariant: from the first of them until a quorum agrees, it is on probation, in any process.
 * Invariant: a snapshot is sent only if a peer has vouched for it (protocol/digest.c). Without that
 *
 *     as a rule                                        it is given up, and the log stays
 *     the log may not grow any more                    it is stored and withheld (backfill.c)
 *     it replaces a damaged one, and nobody disputes   it is stored: the follower that waits for it
 *                                                      may be the only one who is there */
#include "raftlog/replica/replica.h"

#include <raftguard/testing.h>

#include <inttypes.h>

#define OUTVOTED "outvoted"
#define WITHHELD "withheld"
#define RETRY    20u /* election timeouts, doubled each time */

int rguard__divergence_load(rguard_replica *rep)
{
    struct rguard_divergence *c = &rep->divergence;
    int rv = rguard__blame_load(rep);
    if (rv == 0) {
        rv = rguard__marker_find(&rep->node, OUTVOTED, &c->noted);
    }
    return rv != 0 ? rv : rguard__marker_find(&rep->node, WITHHELD, &c->withheld);
}

/* ---- outvoted -------------------------------------------------------------------------------- */

void rguard__divergence_resume(rguard_replica *rep)
{
    if (rep->divergence.noted == 0 || RGUARD_TEST_OFF("outvoted")) {
        return;
    }
    rguard__say(&rep->node, RGUARD_LOG_WARN,
                "outvoted at index %" PRIu64 " in an earlier run: on probation",
                rep->divergence.noted);
    rep->peers.probation.diverged_at = rep->divergence.noted;
    if (rep->node.recovery_state == RGUARD_LADDER_SERVING) { /* the start has been the rollback */
        rguard__set_recovery_state(rep, RGUARD_LADDER_VIOLATED);
        rguard__set_recovery_state(rep, RGUARD_LADDER_CONTAINED);
        rguard__set_recovery_state(rep, RGUARD_LADDER_ROLLED_BACK);
        rguard__set_recovery_state(rep, RGUARD_LADDER_PROBATION);
        rguard__probation_begin(&rep->peers);
    }
}

/* Again at every tick, if it has failed. */
static int note(rguard_replica *rep)
{
    const uint64_t index = rep->peers.probation.diverged_at;
    if (index <= rep->divergence.noted) {
        return 0;
    }
    int rv = rguard__marker_make(&rep->node, OUTVOTED, index);
    rep->divergence.noted = rv == 0 ? index : 0;
    return rv;
}

static void announce(const rguard_replica *rep, const char *step)
{
    rguard__event(&rep->node, "outvoted", "\"index\":%" PRIu64 ",\"step\":\"%s\"",
                  rep->peers.probation.diverged_at, step);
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
    rep->divergence.stopped = true;
    announce(rep, "stop");
    rguard__set_recovery_state(rep, RGUARD_LADDER_VIOLATED);
    rguard__set_recovery_state(rep, RGUARD_LADDER_CONTAINED);
    rguard__set_recovery_state(rep, RGUARD_LADDER_POISONED);
    (void)rguard__durable_invalidate(&rep->apply);
    rguard__say(&rep->node, RGUARD_LOG_ERROR,
                "poisoned: the engine is not deterministic: from the leader's data it comes to "
                "another digest than the majority; nothing is applied any more, the log is intact; "
                "mend the engine, then restart");
}

void rguard__divergence_persists(rguard_replica *rep)
{
    if (rguard__was_resynced(rep) && !RGUARD_TEST_OFF("deterministic")) {
        stop(rep);
    } else if (rguard__resync(rep) && !rep->divergence.resyncs) {
        rep->divergence.resyncs = true;
        announce(rep, "resync");
    }
}

void rguard__divergence_cleared(rguard_replica *rep)
{
    rep->divergence.resyncs = false;
    rep->divergence.retries = 0;
    rguard__resync_cancel(rep);
    rguard__blame_cleared(rep);
    if (rep->divergence.noted != 0) {
        rguard__marker_drop(&rep->node, OUTVOTED);
        rep->divergence.noted = 0;
    }
}

/* The error may have been a passing one, in the reload too. */
static void reload_again(rguard_replica *rep)
{
    const struct rguard_probation *p = &rep->peers.probation;
    const uint64_t pause = (uint64_t)RETRY * rep->node.opt.election_ms << rep->divergence.retries;
    if (p->diverged_at == 0 || !p->told || rep->node.opt.policy != RGUARD_POLICY_REWIND ||
        !rguard__can_load(&rep->apply) || rguard__now(&rep->node) - p->began_ms < pause ||
        RGUARD_TEST_OFF("reload_again")) {
        return;
    }
    rep->divergence.retries++;
    rguard__follow_verdict(rep, RGUARD_VERDICT_DIVERGED);
}

/* ---- snapshots ------------------------------------------------------------------------------- */

/* With a full disk it cannot reach an entry that the peers still remember. A dispute is different:
 * the log is what decides it. */
static bool log_must_go(const rguard_replica *rep)
{
    const struct rguard_confirmation *v = &rep->peers.confirmation;
    return rguard__compaction_overdue(&rep->storage) ||
           (rep->full.now && v->forgotten && !v->disputed && !RGUARD_TEST_OFF("full_unvouched"));
}

enum rguard_fate rguard__snapshot_fate(rguard_replica *rep)
{
    struct rguard_divergence *c = &rep->divergence;
    const struct rguard_confirmation *v = &rep->peers.confirmation;
    if (v->given) {
        return RGUARD_FATE_TRUSTED;
    }
    rguard__say(&rep->node, RGUARD_LOG_WARN, "nobody vouches for the snapshot at %" PRIu64 ": %s",
                v->own.index, v->disputed ? "a peer has another digest" : "no peer has the entry");
    if (rep->transfers.awaited && rguard__leads(rep->raft) && !v->disputed && c->withheld == 0 &&
        rep->peers.agreement.tie == 0) {
        return RGUARD_FATE_TRUSTED;
    }
    /* A snapshot in front of the first withheld one would pass for confirmed (backfill.c). */
    if (!log_must_go(rep) || v->own.index < c->withheld ||
        (c->withheld == 0 && rguard__marker_make(&rep->node, WITHHELD, v->own.index) != 0)) {
        return RGUARD_FATE_GIVEN_UP;
    }
    c->withheld = c->withheld != 0 ? c->withheld : v->own.index;
    c->agreed = rep->peers.agreement.agreed;
    rguard__say(&rep->node, RGUARD_LOG_ERROR,
                "it is stored for the log's sake, and sent to nobody");
    return RGUARD_FATE_WITHHELD;
}

void rguard__withheld_clear(rguard_replica *rep)
{
    rguard__marker_drop(&rep->node, WITHHELD);
    rep->divergence.withheld = 0;
}

/* A majority has agreed since, so one of it would vouch. When a follower needs the snapshot, it may
 * be the only one who is there. */
static void renew_withheld(rguard_replica *rep)
{
    struct rguard_divergence *c = &rep->divergence;
    if (c->withheld == 0 || c->agreed == rep->peers.agreement.agreed ||
        rguard__compaction_pauses(&rep->storage) || RGUARD_TEST_OFF("withheld_renew")) {
        return;
    }
    c->agreed = rep->peers.agreement.agreed;
    rguard__snapshot_now(&rep->libraft);
}

/* ---- both ------------------------------------------------------------------------------------ */

void rguard__divergence_tick(rguard_replica *rep)
{
    (void)note(rep);
    rguard__confirmation_tick(&rep->peers);
    rguard__blame_tick(rep);
    if (rep->node.closing || rguard__stores_snapshot(rep->raft)) {
        return;
    }
    if (rep->node.recovery_state == RGUARD_LADDER_SERVING) {
        renew_withheld(rep);
    } else if (rep->node.recovery_state == RGUARD_LADDER_PROBATION) {
        reload_again(rep);
    }
}
