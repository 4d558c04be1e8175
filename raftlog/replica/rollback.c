/* SPDX-License-Identifier: Apache-2.0 */
/* This file decides what follows when the engine's state is damaged. The order is always the same:
 * a leader sends its handover message, the replica is muted (it exchanges no Raft messages) and
 * steps down, the state is rolled back, and the replica is on probation until the peers confirm its
 * digest.
 *
 * A rollback is either a rewind, in which the window's undo log takes one entry back, or a reload,
 * which rebuilds the state from an image or a snapshot, and the log.
 *
 * For example, entry 17 overruns a buffer on the leader. The handover message leaves from the
 * signal handler. The window undoes its writes, the digest is that of entry 16 again, and entry 17
 * is applied once more.
 *
 *     found                                      what follows
 *     in an apply, PRECISE                       rewind, if that can be trusted; else reload
 *     in an apply, IMPRECISE; or between two     reload, from an image or the newest snapshot
 *     a majority has another digest              reload, from the oldest snapshot (digest.c)
 *     again on that entry, or after a reload     a bug that every replica would meet: the same,
 *                                                under a mitigation (tolerate.c), while one helps;
 *                                                then BLOCKED (blocked.h), or POISONED
 *     anything else, or the policy is another    the process ends, or restarts in place */
#include "raftlog/replica/bundle.h"
#include "raftlog/replica/replica.h"

#include <raftguard/failpoint.h>
#include <raftguard/testing.h>
#include <raftguard/trace.h>

#include <unistd.h>

static void blame_entries(rguard_replica *rep, const struct rguard_violation *v);
static bool stop_if_undeclared(rguard_replica *rep);

/* A reload from a snapshot is tried at most this many times if new memory faults occur while it
 * replays the log. */
#define RELOAD_ATTEMPTS 3u

/* ---- the handover message -------------------------------------------------------------------- */

/* Sends the handover message from the guard's signal handler, if the violation is fatal or arose in
 * an apply. It is async-signal-safe: it reads two pages and calls send(2). */
static void on_violation(void *user, const struct rguard_violation *v)
{
    rguard_replica *rep = user;
    if (v->kind == RGUARD_V_SELFTEST || (v->class_ != RGUARD_CLASS_FATAL && !rep->apply.applying)) {
        return;
    }
    if (rep->recovery.pid == getpid() || rep->recovery.pid == 0) {
        rguard__handover_send(&rep->peers);
    }
}

int rguard__hook_violations(rguard_replica *rep)
{
    int rv = rguard__handover_open(&rep->peers);
    rep->recovery.pid = RGUARD_TEST_OFF("child_fault") ? 0 : getpid();
    /* For a group on a host, rguard__set_recovery_state() sends the message. */
    if (rv != 0 || rep->node.opt.host != NULL) {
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

/* Returns true if an entry that keeps failing poisons this replica, instead of blocking it. */
static bool stops(const rguard_replica *rep)
{
    return rep->node.opt.on_repeat < RGUARD_REPEAT_TOLERATE;
}

static unsigned count_failure(rguard_replica *rep, uint64_t term, uint64_t index)
{
    return rguard__poison_count(&rep->apply, index,
                                rguard__never_applied(&rep->apply, term, index));
}

/* Stops the replica, because an entry has failed for the second time. An engine bug that every
 * replica shares must end as quiet unavailability with the log intact, and not as a cascade of
 * elections. */
static void poison(rguard_replica *rep, uint64_t term, uint64_t index)
{
    rguard__poison_store(&rep->apply, term);
    rguard__set_recovery_state(rep, RGUARD_LADDER_CONTAINED);
    rguard__step_down(&rep->libraft);
    rguard__set_recovery_state(rep, RGUARD_LADDER_POISONED);
    rguard__say(
        &rep->node, RGUARD_LOG_ERROR,
        "poisoned: entry %llu of term %llu failed %u times; nothing is applied any more, the "
        "log is intact; fix the engine, then restart",
        (unsigned long long)index, (unsigned long long)term, rep->apply.poison.count);
}

void rguard__give_up_entry(rguard_replica *rep, const struct rguard_command *c)
{
    if (!stops(rep)) {
        rep->recovery.given_up = c->index;
        rguard__block(rep, RGUARD_BLOCK_FAILED, c->index, c->index);
        return;
    }
    rguard__handover_send(&rep->peers);
    rguard__frozen_thaw(&rep->apply);
    rguard__set_recovery_state(rep, RGUARD_LADDER_VIOLATED);
    poison(rep, c->term, c->index);
}

/* Returns why a policy other than RGUARD_POLICY_REWIND ends the process image. */
static const char *policy_says(const rguard_replica *rep)
{
    return rep->node.opt.policy == RGUARD_POLICY_RESTART ? "policy is restart" : "policy is abort";
}

/* Accepts the state that the window's undo log has restored. Returns false if that may differ from
 * the state before the entry, so that a reload is needed. */
static bool rewound(rguard_replica *rep, uint64_t term, uint64_t index)
{
    uint64_t digest = rguard__engine_digest(&rep->apply);
    const char *doubt = rguard__rewind_doubt(&rep->apply, digest);
    if (doubt != NULL) {
        rguard__say(&rep->node, RGUARD_LOG_ERROR, "the rewind is not trusted: %s", doubt);
        return false;
    }
    rguard__set_recovery_state(rep, RGUARD_LADDER_ROLLED_BACK);
    rep->recovery.rewinds++;
    rguard_trace(RGUARD_TRACE_ROLLED_BACK, term, index - 1, digest, 1);
    return true;
}

/* Handles an error that engine.apply() has returned. The first time the process ends, because a new
 * one may do better. The second time the replica is poisoned, or gives the entry up. */
static void refused_entry(rguard_replica *rep, int rv, const struct rguard_command *c)
{
    struct rguard_apply *ap = &rep->apply;
    rguard__say(&rep->node, RGUARD_LOG_ERROR, "engine cannot apply entry %llu: %s (%d)",
                (unsigned long long)c->index, rguard_strerror(rv), rv);
    rguard__abandon(ap, NULL);
    const bool repeats = count_failure(rep, c->term, c->index) > 1;
    rguard__set_recovery_state(rep, RGUARD_LADDER_VIOLATED);
    if (!RGUARD_TEST_OFF("bundle_of_error")) {
        rguard__bundle_note_error(rep, c, rv);
    }
    if (ap->poison.never_applied) {
        rguard__padding_protects_log(rep);
    }
    if (repeats && stops(rep)) {
        poison(rep, c->term, c->index);
        return;
    }
    ap->poison.given_up = ap->poison.ends = repeats;
    rguard__poison_store(ap, c->term);
    rguard__node_restart(&rep->node, "a replica that skips an entry has diverged");
}

/* Brings the state back to the entry before @c, by a rewind or a reload, or ends the process where
 * neither can. With @anew the state is loaded from a snapshot in any case. */
static void restore_state(rguard_replica *rep, struct rguard_command *c,
                          const struct rguard_violation *v, bool anew, void **copy)
{
    struct rguard_apply *ap = &rep->apply;
    const uint64_t term = c->term, index = c->index;
    const bool undone =
        (v->class_ == RGUARD_CLASS_PRECISE || RGUARD_TEST_OFF("rewind_check")) && !anew;
    if (rep->node.opt.policy != RGUARD_POLICY_REWIND || !(undone || rguard__reload_helps(v))) {
        ap->poison.given_up = ap->poison.ends = rep->recovery.given_up == index;
        rguard__poison_store(ap, term);
        rguard__node_restart(&rep->node, rep->node.opt.policy != RGUARD_POLICY_REWIND
                                             ? policy_says(rep)
                                             : "what else was hit is not known");
    }
    rguard__set_recovery_state(rep, RGUARD_LADDER_CONTAINED);
    /* A reload may take long, and the proposer is better off with the next leader meanwhile. */
    rep->recovery.failing = undone && !stops(rep) ? index : 0;
    rguard__step_down(&rep->libraft);
    rep->recovery.failing = 0;
    int rv = rguard__verify_command(ap, c, copy);
    rguard_trace(RGUARD_TRACE_WAL_VERIFIED, term, index, 0, index);
    if (rv != 0) {
        rguard__node_restart(&rep->node,
                             "the entry is damaged in memory and cannot be read from the log");
    }
    if (!undone || !rewound(rep, term, index)) {
        /* The replay may end the process. */
        ap->poison.given_up = ap->poison.ends = rep->recovery.given_up == index;
        rguard__poison_store(ap, term);
        /* The images are copies of the memory in which a bad value was found. */
        if (anew || v->kind == RGUARD_V_VALUE) {
            rguard__images_invalidate(ap);
        }
        rguard__reload(rep, rguard__engine_index(&rep->node, rep->raft));
    }
}

/* Recovers from a violation in the apply of @c. If the entry has failed before, that takes a new
 * mitigation; without one the replica is poisoned, or gives the entry up. */
static void roll_back(rguard_replica *rep, struct rguard_command *c, struct rguard_violation *v,
                      void **copy)
{
    struct rguard_apply *ap = &rep->apply;
    rep->recovery.violations++;
    /* If the retry has made an undeclared write, the rollback has failed, and not the entry
     * again. */
    const bool incomplete = ap->undeclared.retried && v->kind == RGUARD_V_UNDECLARED_WRITE;
    v->repeat = incomplete ? 1 : count_failure(rep, c->term, c->index) - 1;
    /* The violation is logged before the engine is entered again, which may crash. */
    rguard__say_violation(&rep->node, v);
    rguard__set_recovery_state(rep, RGUARD_LADDER_VIOLATED);
    rguard__bundle_note(rep, v);
    rguard__abandon(ap, v);
    rguard__frozen_thaw(ap);
    if (stop_if_undeclared(rep)) {
        return;
    }
    if (ap->poison.count > 1 && stops(rep)) {
        poison(rep, c->term, c->index);
        return;
    }
    const bool repeats = !incomplete && ap->poison.count > 1;
    const bool tolerated = repeats && rguard__tolerate(rep, v, NULL);
    if (repeats && !tolerated) {
        rep->recovery.given_up = c->index;
    }
    if (!incomplete) {
        blame_entries(rep, v);
    }
    restore_state(rep, c, v, tolerated && rguard__tolerate_needs_reload(rep), copy);
    const bool stopped = stop_if_undeclared(rep);
    ap->undeclared.retries =
        !stopped && !ap->undeclared.caught_in_retry && !(repeats && !tolerated);
    if (!stopped && repeats && !tolerated) {
        ap->poison.given_up = true;
        ap->poison.ends = false;
        rguard__poison_store(ap, c->term);
        rguard__give_up_entry(rep, c);
    }
}

bool rguard__recover_entry(rguard_replica *rep, struct rguard_command *c, int rv,
                           struct rguard_violation *v, void **copy)
{
    RGUARD_ASSERT(rv != 0 && !rep->apply.applying);
    /* libraft 0.22 still applies entries in the call in which storage has failed. */
    if (rep->node.dead) {
        rguard__node_die(&rep->node, "its storage failed");
    }
    if (rv == RGUARD_EVIOLATION) {
        roll_back(rep, c, v, copy);
    } else {
        refused_entry(rep, rv, c);
    }
    const bool poisoned = rep->node.recovery_state == RGUARD_LADDER_POISONED;
    if (poisoned && !rguard__declares(&rep->apply)) {
        rep->apply.is_unusable = true; /* The state has a part of the entry. */
    }
    return !poisoned && rep->blocked.why == RGUARD_BLOCK_NONE;
}

/* ---- between two applies --------------------------------------------------------------------- */

/* Returns true if the images may share this damage. A wrong value or digest may have been in memory
 * before they were copied from it. */
static bool may_be_in_images(const struct rguard_violation *v)
{
    return (v->kind == RGUARD_V_VALUE || v->kind == RGUARD_V_DIGEST) &&
           !RGUARD_TEST_OFF("image_value");
}

/* Returns true if the leader's snapshot is being installed and will replace the damaged state. No
 * reload can begin then, and none is needed. */
static bool is_about_to_be_replaced(const rguard_replica *rep, const struct rguard_violation *v)
{
    return rep->apply.loading.what.reason != 0 && rep->node.opt.policy == RGUARD_POLICY_REWIND &&
           rguard__reload_helps(v) && !RGUARD_TEST_OFF("damage_replaced");
}

/* libraft may be in the middle of something, so the reload waits until libraft has returned or
 * applies the next entry. */
void rguard__contain_damage(rguard_replica *rep, struct rguard_violation *v)
{
    v->term = rguard__term(rep->raft);
    v->index = rguard__engine_index(&rep->node, rep->raft);
    rguard__say_violation(&rep->node, v);
    rep->recovery.violations++;
    rguard__frozen_thaw(&rep->apply);
    if (rep->node.muted) {
        return; /* The replica is poisoned, or the process is about to end. */
    }
    if (is_about_to_be_replaced(rep, v)) {
        rep->apply.loading.replaces_damage = true;
        return;
    }
    rguard__handover_send(&rep->peers);
    rguard__set_recovery_state(rep, RGUARD_LADDER_VIOLATED);
    rguard__bundle_note_between(rep, v);
    blame_entries(rep, v);
    if (rep->node.opt.policy != RGUARD_POLICY_REWIND) {
        if (rep->recovery.diverged) {
            rguard__snapshot_distrust(&rep->storage);
        }
        rguard__node_restart(&rep->node, policy_says(rep));
    }
    rguard__set_recovery_state(rep, RGUARD_LADDER_CONTAINED);
    if (may_be_in_images(v)) {
        rguard__images_invalidate(&rep->apply);
    }
    rep->recovery.suspect = true;
}

/* Poisons the replica, because a state that was just rebuilt is damaged again. That is a bug in the
 * engine, which every replica shares. To reload after each entry, or to hand over to another that
 * does, would never end. */
static void errs_by_itself(rguard_replica *rep)
{
    rguard__set_recovery_state(rep, RGUARD_LADDER_POISONED);
    rguard__say(&rep->node, RGUARD_LOG_ERROR,
                "poisoned: a state that was just rebuilt is damaged: this is a bug in the "
                "engine; nothing is applied any more, the log is intact; fix the engine, then "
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
    /* Otherwise a read has reloaded the state already. */
    if (rep->node.recovery_state == RGUARD_LADDER_CONTAINED) {
        rguard__reload(rep, rguard__engine_index(&rep->node, rep->raft));
    }
    if (stop_if_undeclared(rep)) {
        return;
    }
    while (!rguard__arenas_intact(&rep->apply, &v)) {
        v.term = rguard__term(rep->raft);
        v.index = rguard__engine_index(&rep->node, rep->raft);
        rguard__say_violation(&rep->node, &v);
        if (stops(rep) || !rguard__tolerate(rep, &v, NULL)) {
            errs_by_itself(rep);
            return;
        }
        rguard__set_recovery_state(rep, RGUARD_LADDER_VIOLATED);
        rguard__set_recovery_state(rep, RGUARD_LADDER_CONTAINED);
        rguard__images_invalidate(&rep->apply);
        rguard__reload(rep, v.index);
        if (stop_if_undeclared(rep)) {
            return;
        }
    }
    rguard__begin_probation(rep);
}

/* ---- reload ---------------------------------------------------------------------------------- */

/* Rebuilds the state as of entry @to from a snapshot, whose index goes to *@base, and the log. A
 * diverged replica starts at the oldest snapshot, and afterwards removes the newer ones. */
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
        int rv = from_snapshot(rep, to, base);
        while (rv != 0 && rv != RGUARD_EVIOLATION && rguard__padding_gives_way(rep)) {
            rv = from_snapshot(rep, to, base);
        }
        if (rv != RGUARD_EVIOLATION || !rep->apply.replay_may_repeat ||
            rep->apply.undeclared.proven || attempt == RELOAD_ATTEMPTS ||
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
    RGUARD_TEST_ASSERT(rep->node.muted);
    RGUARD_FP_POINT("raftlog/reload", "before the state is rebuilt from snapshot and log");
    /* The images of a diverged replica have diverged too. */
    bool image = !rep->recovery.diverged && rguard__reload_from_image(&rep->apply, to, &base) == 0;
    int rv = image ? 0 : from_snapshot_with_retries(rep, to, &base);
    if (rv != 0 && base != 0 && base == rep->storage.unloadable && !rep->recovery.diverged) {
        /* That snapshot did not load, so try the older one. */
        rv = from_snapshot_with_retries(rep, to, &base);
    }
    if (rep->apply.undeclared.proven) {
        return;
    }
    if (rv != 0) {
        rguard__say(
            &rep->node, RGUARD_LOG_ERROR, "the state cannot be rebuilt: %s",
            !rguard__can_load(&rep->apply) ? "the engine has no restore()" : rguard_strerror(rv));
        if (rep->recovery.diverged) {
            rguard__snapshot_distrust(&rep->storage);
        }
        rguard__node_restart(&rep->node, "the state can no longer be trusted");
    }
    rguard_trace(RGUARD_TRACE_WAL_VERIFIED, rguard__term(r), to, 0, to);
    rguard__set_recovery_state(rep, RGUARD_LADDER_LOG_VERIFIED);
    rguard__set_recovery_state(rep, RGUARD_LADDER_ROLLED_BACK);
    rep->recovery.reloads++;
    rep->recovery.read_bug = false; /* The failed read was one of the state before this reload. */
    rguard_trace(RGUARD_TRACE_ROLLED_BACK, rguard__term(r), to, rep->apply.digests.present, 2);
    rguard__say(&rep->node, RGUARD_LOG_WARN,
                "state rebuilt in %llu ms from the %s at %llu and the log up to %llu%s",
                (unsigned long long)(rguard__now(&rep->node) - began_ms),
                image ? "image" : "snapshot", (unsigned long long)base, (unsigned long long)to,
                digest != rep->apply.digests.present ? "; it had another digest before" : "");
}

/* ---- what the peers say ---------------------------------------------------------------------- */

void rguard__begin_probation(rguard_replica *rep)
{
    rep->divergence.discard_waiting = true;
    if (rep->blocked.why != RGUARD_BLOCK_NONE) {
        rguard__set_recovery_state(rep, RGUARD_LADDER_BLOCKED);
        return;
    }
    rguard__set_recovery_state(rep, RGUARD_LADDER_PROBATION);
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
        case RGUARD_VERDICT_DEFERRED:
            rep->divergence.discard_waiting = true;
            /* The snapshot that is being taken may hold the error. */
            rguard__frozen_thaw(&rep->apply);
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
            rguard__node_restart(&rep->node,
                                 "content digest differs from a peer's after a rollback");
    }
}

/* ---- undeclared writes ----------------------------------------------------------------------- */

/* An engine that writes without rguard_touch() keeps raising violations. Every replica runs that
 * engine, so no reload, restart or other leader helps: the replica stops, with its log intact, and
 * tells its peers once. It does so when
 *
 *     an entry that was blamed does it again while it is examined (apply/apply.c)
 *     the scrubber keeps finding more than a flipped bit, and no entry is to blame
 *     two peers have stopped: this one would be the next, or campaign for ever */

/* The replica stops when the memory scrubber has found undeclared changes so many times, each
 * within so many ms of the last. */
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

/* If @v may stem from an undeclared write, arranges that the last entries up to its index run with
 * every store trapped when they are applied again. */
static void blame_entries(rguard_replica *rep, const struct rguard_violation *v)
{
    struct rguard_recovery *r = &rep->recovery;
    if (v->kind != RGUARD_V_PAGE_DIGEST && v->kind != RGUARD_V_UNDECLARED_WRITE) {
        return;
    }
    /* Many entries are suspected only if the scrubber has found what looks like an earlier store.
     * An audit or a trapped store names its entry, and one flipped bit is seldom an engine's
     * doing. */
    const bool old_store = v->kind == RGUARD_V_PAGE_DIGEST && v->access == RGUARD_ACCESS_WRITE;
    rep->apply.undeclared.few = !old_store;
    rep->apply.undeclared.last_suspect = v->index;
    /* The next process will examine those entries. */
    if (rep->node.opt.policy != RGUARD_POLICY_REWIND) {
        rep->apply.poison = (struct rguard_poison){.index = v->index};
        rguard__poison_store(&rep->apply, v->term);
    }
    if (!old_store) {
        return;
    }
    r->findings = rguard__now(&rep->node) - r->finding_ms < IN_A_ROW_MS ? r->findings + 1 : 1;
    r->finding_ms = rguard__now(&rep->node);
}

/* Stops the replica if the evidence of undeclared writes is sufficient. Returns true if the replica
 * is POISONED now. */
static bool stop_if_undeclared(rguard_replica *rep)
{
    if (rep->apply.undeclared.proven) {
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
