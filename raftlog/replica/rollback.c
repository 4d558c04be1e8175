/* SPDX-License-Identifier: Apache-2.0 */
/* What follows when the engine's state is damaged. Always in this order: a leader sends its notice,
 * the replica falls mute and steps down, the state is rolled back, and it is on probation until the
 * peers confirm it.
 *
 * For example, entry 17 overruns a buffer on the leader. The notice leaves from the signal handler.
 * The window undoes its writes, the digest is that of entry 16 again, and entry 17 is applied once
 * more.
 *
 *     found                                      what follows
 *     in an apply, PRECISE                       rewind, if it passes apply/declared.c; else reload
 *     in an apply, IMPRECISE; or between two     reload, from an image or the newest snapshot
 *     a majority has another digest              reload, from the oldest snapshot (content.c)
 *     again on that entry, or after a reload     POISONED: the engine errs, and would on every replica
 *     anything else, or the policy is to abort   the process ends */
#include "raftlog/replica/replica.h"

#include <raftguard/failpoint.h>
#include <raftguard/testing.h>
#include <raftguard/trace.h>

static void blame_entries(rguard_replica *rep, const struct rguard_violation *v);
static bool stop_if_undeclared(rguard_replica *rep);

#define RELOAD_ATTEMPTS 3u

/* ---- the notice ------------------------------------------------------------------------------ */

/* Called by guard's trap. Async-signal-safe: reads two pages, send(2). */
static void on_violation(void *user, const struct rguard_violation *v)
{
    rguard_replica *rep = user;
    if (v->kind == RGUARD_V_SELFTEST || (v->class_ != RGUARD_CLASS_FATAL && !rep->apply.applying)) {
        return;
    }
    rguard__handover_send(&rep->peers);
}

int rguard__hook_violations(rguard_replica *rep)
{
    int rv = rguard__handover_open(&rep->peers);
    if (rv != 0 || rep->node.opt.host != NULL) { /* there ladder.c sends it */
        return rv;
    }
    rv = rguard_guard_hook_add(on_violation, rep);
    if (rv != 0) {
        rguard__handover_close(&rep->peers);
    }
    return rv;
}

void rguard__unhook_violations(rguard_replica *rep)
{
    rguard_guard_hook_remove(on_violation, rep);
    rguard__handover_close(&rep->peers);
}

/* ---- in an apply ----------------------------------------------------------------------------- */

/* The entry failed for the second time: an engine bug that every replica shares must end as quiet
 * unavailability, with the log intact, not as a cascade of elections. */
static void poison(rguard_replica *rep, uint64_t term, uint64_t index)
{
    rguard__poison_store(&rep->apply, term);
    rguard__set_recovery_state(rep, RGUARD_LADDER_CONTAINED);
    rguard__step_down(&rep->libraft);
    rguard__set_recovery_state(rep, RGUARD_LADDER_POISONED);
    rguard__say(
        &rep->node, RGUARD_LOG_ERROR,
        "poisoned: entry %llu of term %llu failed %u times; nothing is applied any more, the "
        "log is intact; mend the engine, then restart",
        (unsigned long long)index, (unsigned long long)term, rep->apply.poison.count);
}

/* The engine itself says that it cannot: the first time a new process may do better. */
static void refused_entry(rguard_replica *rep, int rv, uint64_t term, uint64_t index)
{
    rguard__say(&rep->node, RGUARD_LOG_ERROR, "engine cannot apply entry %llu: %s (%d)",
                (unsigned long long)index, rguard_strerror(rv), rv);
    rguard__poison_count(&rep->apply, index);
    rguard__set_recovery_state(rep, RGUARD_LADDER_VIOLATED);
    if (rep->apply.poison.count > 1) {
        poison(rep, term, index);
        return;
    }
    rguard__poison_store(&rep->apply, term);
    rguard__node_die(&rep->node, "a replica that skips an entry has diverged");
}

/* The window has undone everything. False: what is there now may not be what was there before. */
static bool rewound(rguard_replica *rep, uint64_t term, uint64_t index)
{
    uint64_t digest = rguard__engine_digest(&rep->apply);
    const char *doubt = rguard__rewind_doubt(&rep->apply);
    if (doubt != NULL) {
        rguard__say(&rep->node, RGUARD_LOG_ERROR, "the rewind is not trusted: %s", doubt);
        return false;
    }
    rguard__set_recovery_state(rep, RGUARD_LADDER_ROLLED_BACK);
    rep->recovery.rewinds++;
    rguard_trace(RGUARD_TRACE_ROLLED_BACK, term, index - 1, digest, 1);
    return true;
}

static void roll_back(rguard_replica *rep, struct rguard_command *c, struct rguard_violation *v,
                      void **copy)
{
    const uint64_t term = c->term, index = c->index;
    rep->recovery.violations++;
    rguard__frozen_thaw(&rep->apply);
    /* Then it is the rollback that has failed, and not the entry once more. */
    const bool incomplete = rep->apply.undeclared.retried && v->kind == RGUARD_V_UNDECLARED_WRITE;
    v->repeat = incomplete ? 1 : rguard__poison_count(&rep->apply, index) - 1;
    rguard__say_violation(&rep->node, v);
    rguard__set_recovery_state(rep, RGUARD_LADDER_VIOLATED);
    if (stop_if_undeclared(rep)) {
        return;
    }
    if (rep->apply.poison.count > 1) {
        poison(rep, term, index);
        return;
    }
    if (!incomplete) {
        blame_entries(rep, v);
    }
    bool undone = v->class_ == RGUARD_CLASS_PRECISE || RGUARD_TEST_OFF("rewind_check");
    if (rep->node.opt.policy != RGUARD_POLICY_REWIND || !(undone || rguard__reload_helps(v))) {
        rguard__poison_store(&rep->apply, term);
        rguard__node_die(&rep->node, rep->node.opt.policy != RGUARD_POLICY_REWIND
                                         ? "policy is abort"
                                         : "what else was hit is not known");
    }
    rguard__set_recovery_state(rep, RGUARD_LADDER_CONTAINED);
    rguard__step_down(&rep->libraft);
    int rv = rguard__verify_command(&rep->apply, c, copy);
    rguard_trace(RGUARD_TRACE_WAL_VERIFIED, term, index, 0, index);
    if (rv != 0) {
        rguard__node_die(&rep->node,
                         "the entry is damaged in memory and cannot be read from the log");
    }
    if (!undone || !rewound(rep, term, index)) {
        rguard__poison_store(&rep->apply, term); /* a replay may end the process */
        if (v->kind == RGUARD_V_VALUE) {
            rguard__images_invalidate(&rep->apply); /* copies of the memory that it was found in */
        }
        rguard__reload(rep, rguard__applied(rep->raft));
    }
    rep->apply.undeclared.retries = !stop_if_undeclared(rep) && !rep->apply.undeclared.forgets;
}

bool rguard__recover_entry(rguard_replica *rep, struct rguard_command *c, int rv,
                           struct rguard_violation *v, void **copy)
{
    if (rv == RGUARD_EVIOLATION) {
        roll_back(rep, c, v, copy);
    } else {
        refused_entry(rep, rv, c->term, c->index);
    }
    return rep->node.recovery_state != RGUARD_LADDER_POISONED;
}

/* ---- between two applies --------------------------------------------------------------------- */

/* An image is a copy of memory. Who found a content that was never stored found it there, too. */
static bool may_be_in_images(const struct rguard_violation *v)
{
    return (v->kind == RGUARD_V_VALUE || v->kind == RGUARD_V_DIGEST) &&
           !RGUARD_TEST_OFF("image_value");
}

/* While a leader's snapshot is being installed, no reload can begin and none is needed. */
static bool is_about_to_be_replaced(const rguard_replica *rep, const struct rguard_violation *v)
{
    return rep->apply.loading.what.reason != 0 && rep->node.opt.policy == RGUARD_POLICY_REWIND &&
           rguard__reload_helps(v) && !RGUARD_TEST_OFF("damage_replaced");
}

/* libraft may be half way through something: the rest waits until it has returned, or applies the
 * next entry. */
void rguard__contain_damage(rguard_replica *rep, struct rguard_violation *v)
{
    v->term = rguard__term(rep->raft);
    v->index = rguard__applied(rep->raft);
    rguard__say_violation(&rep->node, v);
    rep->recovery.violations++;
    rguard__frozen_thaw(&rep->apply);
    if (rep->node.muted) {
        return; /* poisoned, or about to end */
    }
    if (is_about_to_be_replaced(rep, v)) {
        rep->apply.loading.replaces_damage = true;
        return;
    }
    rguard__handover_send(&rep->peers);
    rguard__set_recovery_state(rep, RGUARD_LADDER_VIOLATED);
    blame_entries(rep, v);
    if (rep->node.opt.policy != RGUARD_POLICY_REWIND) {
        if (rep->recovery.diverged) {
            rguard__snapshot_distrust(&rep->storage);
        }
        rguard__node_die(&rep->node, "policy is abort");
    }
    rguard__set_recovery_state(rep, RGUARD_LADDER_CONTAINED);
    if (may_be_in_images(v)) {
        rguard__images_invalidate(&rep->apply);
    }
    rep->recovery.suspect = true;
}

/* The engine errs, and every replica has the same damage: to reload after each entry, or to hand
 * over to the next one that does, would never end. */
static void errs_by_itself(rguard_replica *rep, const struct rguard_violation *v)
{
    rguard__say_violation(&rep->node, v);
    rguard__set_recovery_state(rep, RGUARD_LADDER_POISONED);
    rguard__say(&rep->node, RGUARD_LOG_ERROR,
                "poisoned: a state that was just made anew is damaged: the engine errs, not the "
                "memory; nothing is applied any more, the log is intact; mend the engine, then "
                "restart");
}

void rguard__reload_if_suspect(rguard_replica *rep)
{
    struct rguard_violation v;
    if (!rep->recovery.suspect) {
        return;
    }
    rep->recovery.suspect = false;
    rguard__step_down(&rep->libraft);
    if (rep->node.recovery_state == RGUARD_LADDER_CONTAINED) { /* no read has done it */
        rguard__reload(rep, rguard__applied(rep->raft));
    }
    if (stop_if_undeclared(rep)) {
        return;
    }
    if (!rguard__arenas_intact(&rep->apply, &v)) {
        errs_by_itself(rep, &v);
        return;
    }
    rguard__begin_probation(rep);
}

/* ---- reload ---------------------------------------------------------------------------------- */

static int from_snapshot(rguard_replica *rep, uint64_t to, uint64_t *base)
{
    struct raft_snapshot *s = NULL;
    if (!rguard__can_load(&rep->apply)) {
        return RGUARD_ENOTSUP;
    }
    int rv = rep->recovery.diverged ? rguard__snapshot_load_oldest(&rep->storage, &s)
                                    : rguard__snapshot_load(&rep->storage, &s);
    if (rv != 0) {
        return rv;
    }
    *base = s != NULL ? s->index : 0;
    rv = *base <= to ? rguard__load_now(rep, RGUARD_LOAD_REPAIR, *base, s != NULL ? s->term : 0)
                     : RGUARD_ESTATE;
    rguard__snapshot_free(s);
    if (rv != 0) {
        return rv;
    }
    rv = rguard__replay(&rep->apply, *base, to);
    if (rv == 0 && rep->recovery.diverged) {
        rguard__snapshot_drop_after(&rep->storage, *base);
        rep->recovery.diverged = false;
    }
    return rv;
}

/* Every replayed entry has been applied before, so a violation in a replay is a new fault and the
 * reload starts over. One that strikes in every attempt is the engine's own. */
static int from_snapshot_with_retries(rguard_replica *rep, uint64_t to, uint64_t *base)
{
    for (unsigned attempt = 1;; attempt++) {
        rep->apply.replay_may_repeat = false;
        const int rv = from_snapshot(rep, to, base);
        if (rv != RGUARD_EVIOLATION || !rep->apply.replay_may_repeat ||
            rep->apply.undeclared.convicted || attempt == RELOAD_ATTEMPTS ||
            RGUARD_TEST_OFF("reload_retry")) {
            return rv;
        }
        rep->recovery.violations++;
    }
}

void rguard__reload(rguard_replica *rep, uint64_t to)
{
    const struct raft *r = rep->raft;
    uint64_t began_ms = rguard__now(&rep->node);
    uint64_t digest = rep->apply.digests.present, base = 0;
    RGUARD_FP_POINT("raftlog/reload", "before the state is made anew from snapshot and log");
    /* A replica that differs has images of the same kind. */
    bool image = !rep->recovery.diverged && rguard__reload_from_image(&rep->apply, to, &base) == 0;
    int rv = image ? 0 : from_snapshot_with_retries(rep, to, &base);
    if (rv != 0 && base != 0 && base == rep->storage.unloadable && !rep->recovery.diverged) {
        rv = from_snapshot_with_retries(rep, to, &base); /* the older one */
    }
    if (rep->apply.undeclared.convicted) {
        return;
    }
    if (rv != 0) {
        rguard__say(
            &rep->node, RGUARD_LOG_ERROR, "the state cannot be made anew: %s",
            !rguard__can_load(&rep->apply) ? "the engine has no restore()" : rguard_strerror(rv));
        if (rep->recovery.diverged) {
            rguard__snapshot_distrust(&rep->storage);
        }
        rguard__node_die(&rep->node, "the state can no longer be trusted");
    }
    rguard_trace(RGUARD_TRACE_WAL_VERIFIED, rguard__term(r), to, 0, to);
    rguard__set_recovery_state(rep, RGUARD_LADDER_LOG_VERIFIED);
    rguard__set_recovery_state(rep, RGUARD_LADDER_ROLLED_BACK);
    rep->recovery.reloads++;
    rep->recovery.misreads = false; /* that was of the state before */
    rguard_trace(RGUARD_TRACE_ROLLED_BACK, rguard__term(r), to, rep->apply.digests.present, 2);
    rguard__say(&rep->node, RGUARD_LOG_WARN,
                "state made anew in %llu ms from the %s at %llu and the log up to %llu%s",
                (unsigned long long)(rguard__now(&rep->node) - began_ms),
                image ? "image" : "snapshot", (unsigned long long)base, (unsigned long long)to,
                digest != rep->apply.digests.present ? "; it had another digest before" : "");
}

/* ---- what the peers say ---------------------------------------------------------------------- */

void rguard__begin_probation(rguard_replica *rep)
{
    rguard__set_recovery_state(rep, RGUARD_LADDER_PROBATION);
    rep->divergence.doubted = true;
    rguard__probation_begin(&rep->peers);
}

void rguard__probe_digests(rguard_replica *rep)
{
    rguard__agreement_ask(&rep->peers);
    rguard__follow_verdict(rep, rguard__probation_ask(&rep->peers));
}

void rguard__follow_verdict(rguard_replica *rep, enum rguard_verdict verdict)
{
    struct rguard_violation v = {.kind = RGUARD_V_DIGEST, .class_ = RGUARD_CLASS_DIVERGED};
    switch (verdict) {
        case RGUARD_VERDICT_NONE:
            break;
        case RGUARD_VERDICT_CLEARED:
            rguard__divergence_cleared(rep);
            rguard__set_recovery_state(rep, RGUARD_LADDER_SERVING);
            rguard__campaign_if_alone(rep->raft);
            break;
        case RGUARD_VERDICT_DOUBTED:
            rep->divergence.doubted = true;
            rguard__frozen_thaw(&rep->apply); /* that snapshot may hold the error */
            break;
        case RGUARD_VERDICT_STILL_DIVERGED:
            rguard__divergence_persists(rep);
            break;
        case RGUARD_VERDICT_DIVERGED:
            rguard__divergence_found(rep);
            rep->recovery.diverged = true;
            rguard__contain_damage(rep, &v);
            break;
        case RGUARD_VERDICT_DIFFERS:
            rguard__snapshot_distrust(&rep->storage);
            rguard__node_die(&rep->node, "content digest differs from a peer's after a rollback");
    }
}

/* ---- undeclared writes ----------------------------------------------------------------------- */

/* An engine whose undeclared writes keep raising the alarm. Every replica runs that engine, so no
 * reload, restart or other leader helps: the replica stops, with its log intact, and tells its
 * peers once. It does so when
 *
 *     an entry that was blamed does it again while it is examined (apply/declared.c)
 *     the scrubber keeps finding more than a flipped bit, and no entry is to blame
 *     two peers have stopped: this one would be the next, or stand for election for ever */

#define MOST_FINDINGS 4u
#define IN_A_ROW_MS   60000u

static void stop(rguard_replica *rep, const char *why)
{
    if (rguard__recovery_state_allows(rep->node.recovery_state, RGUARD_LADDER_VIOLATED)) {
        rguard__set_recovery_state(rep, RGUARD_LADDER_VIOLATED);
    }
    if (rep->node.recovery_state == RGUARD_LADDER_VIOLATED) {
        rguard__set_recovery_state(rep, RGUARD_LADDER_CONTAINED);
    }
    rguard__step_down(&rep->libraft);
    rguard__set_recovery_state(rep, RGUARD_LADDER_POISONED);
    rguard__say(&rep->node, RGUARD_LOG_ERROR,
                "poisoned: %s; nothing is applied any more, the log is intact; add the missing "
                "rguard_touch(), then restart",
                why);
}

/* If @v may come of that, the entries up to its own are examined when they are applied again. */
static void blame_entries(rguard_replica *rep, const struct rguard_violation *v)
{
    struct rguard_recovery *r = &rep->recovery;
    if (v->kind != RGUARD_V_PAGE_DIGEST && v->kind != RGUARD_V_UNDECLARED_WRITE) {
        return;
    }
    /* An audit knows the entry, and a single bit is seldom an engine's doing. */
    const bool old_store = v->kind == RGUARD_V_PAGE_DIGEST && v->access == RGUARD_ACCESS_WRITE;
    rep->apply.undeclared.few = !old_store;
    rep->apply.undeclared.last_suspect = v->index;
    if (rep->node.opt.policy != RGUARD_POLICY_REWIND) { /* the next process examines them */
        rep->apply.poison = (struct rguard_poison){.index = v->index};
        rguard__poison_store(&rep->apply, v->term);
    }
    if (!old_store) {
        return;
    }
    r->findings = rguard__now(&rep->node) - r->finding_ms < IN_A_ROW_MS ? r->findings + 1 : 1;
    r->finding_ms = rguard__now(&rep->node);
}

/* True: the replica is POISONED now. */
static bool stop_if_undeclared(rguard_replica *rep)
{
    if (rep->apply.undeclared.convicted) {
        stop(rep, "the engine writes what it has not declared");
    } else if (rep->recovery.findings >= MOST_FINDINGS && !RGUARD_TEST_OFF("findings")) {
        stop(rep, "memory keeps changing undeclared, by the program unless the hardware fails");
    } else {
        return false;
    }
    rguard__announce_stopped(&rep->peers);
    return true;
}

void rguard__stop_with_peers(rguard_replica *rep)
{
    if (!rep->node.started || rep->node.muted || rep->node.closing ||
        rguard__count_stopped_voters(&rep->peers) < 2 || RGUARD_TEST_OFF("stop_with_peers")) {
        return;
    }
    rguard__frozen_thaw(&rep->apply);
    stop(rep, "two peers have stopped for undeclared writes, and their logs name the slot");
}
