/* SPDX-License-Identifier: Apache-2.0 */
/* This file decides what follows when the engine's state is damaged. The order is always the same:
 * a leader sends its handover message, the replica is muted (it exchanges no Raft messages) and
 * steps down, the state is rolled back, and the replica is on probation until the peers confirm its
 * digest.
 *
 * A rollback is either a rewind, in which the window's undo log takes one entry back, or a reload,
 * which rebuilds the state from an image or a snapshot, and the log.
 *
 *     found                                      what follows
 *     in an apply                                see failed_entry/failed_entry.h
 *     between two applies                        reload, from an image or the newest snapshot
 *     a majority has another digest              reload, from the oldest snapshot (digest.c)
 *     again after a reload                       a bug that every replica would meet: the same,
 *                                                under a mitigation, while one helps; then POISONED
 *     anything else, or the policy is another    the process ends, or restarts in place */
#include "guard/support/testing.h"
#include "raftlog/replica/recovery/bundle.h"
#include "raftlog/replica/replica.h"

#include <raftguard/failpoint.h>
#include <raftguard/trace.h>

#include <sys/param.h>
#include <unistd.h>

/* A reload from a snapshot is tried at most this many times if new memory faults occur while it
 * replays the log. */
#define RELOAD_ATTEMPTS 3u

/* ---- the handover message -------------------------------------------------------------------- */

/* Tells whether the calling thread is in an apply of @rep. It may be the thread of another replica. */
static bool is_applying(const rguard_replica *rep)
{
    const struct rguard__apply_guard *g = &rep->apply.guard;
    return (rguard__self()->applying == &g->entry || !g->is_open) && rep->apply.applying;
}

/* Sends the handover message from the guard's signal handler, if the violation is fatal or arose in
 * an apply. It is async-signal-safe. */
static void on_violation(void *user, const struct rguard_violation *v)
{
    rguard_replica *rep = user;
    if (v->kind == RGUARD_V_SELFTEST || (v->class_ != RGUARD_CLASS_FATAL && !is_applying(rep))) {
        return;
    }
    if (rep->recovery.pid == getpid() || rep->recovery.pid == 0) {
        rguard__warn(rep, v);
    }
}

int rguard__hook_violations(rguard_replica *rep)
{
    int rv = rguard__handover_open(&rep->peers);
    rep->recovery.pid = getpid();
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

/* ---- when no rollback helps ------------------------------------------------------------------ */

enum rguard_end rguard__why_no_reload(const rguard_replica *rep)
{
    return rep->node.opt.policy == RGUARD_POLICY_REWIND    ? RGUARD_END_EXTENT_UNKNOWN
           : rep->node.opt.policy == RGUARD_POLICY_RESTART ? RGUARD_END_POLICY_RESTART
                                                           : RGUARD_END_POLICY_ABORT;
}

void rguard__poison_replica(rguard_replica *rep, const char *why, const char *remedy)
{
    if (rguard__recovery_state_allows(rep->node.state.recovery, RGUARD_LADDER_VIOLATED)) {
        rguard__set_recovery_state(rep, RGUARD_LADDER_VIOLATED);
    }
    if (rep->node.state.recovery == RGUARD_LADDER_VIOLATED) {
        rguard__set_recovery_state(rep, RGUARD_LADDER_CONTAINED);
    }
    rguard__step_down(&rep->libraft);
    rguard__set_recovery_state(rep, RGUARD_LADDER_POISONED);
    rguard__say(&rep->node, RGUARD_LOG_ERROR,
                "poisoned: %s; nothing is applied any more, the log is intact; %s, then restart",
                why, remedy);
}

/* ---- between two applies --------------------------------------------------------------------- */

/* Returns true if the images may share this damage. A wrong value or digest may have been in memory
 * before they were copied from it. */
static bool may_be_in_images(const struct rguard_violation *v)
{
    return v->kind == RGUARD_V_VALUE || v->kind == RGUARD_V_DIGEST;
}

/* Returns true if the leader's snapshot is being installed and will replace the damaged state. No
 * reload can begin then, and none is needed. */
static bool is_about_to_be_replaced(const rguard_replica *rep, const struct rguard_violation *v)
{
    return !rguard__may(&rep->node, RGUARD_MAY_CHANGE) &&
           rep->node.opt.policy == RGUARD_POLICY_REWIND && rguard__reload_helps(v);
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
    if (rguard__is_muted(&rep->node)) {
        return; /* The replica is poisoned, or the process is about to end. */
    }
    if (is_about_to_be_replaced(rep, v)) {
        if (rep->node.state.engine == RGUARD_ENGINE_BUFFERING) {
            rguard__set_engine_state(&rep->node, RGUARD_ENGINE_LOADING);
        }
        return;
    }
    rguard__handover_send(&rep->peers);
    rguard__set_recovery_state(rep, RGUARD_LADDER_VIOLATED);
    rguard__bundle_note_between(rep, v);
    if (rguard__blame_entries(rep, v)) {
        rguard__poison_store(&rep->apply);
    }
    if (rep->node.opt.policy != RGUARD_POLICY_REWIND) {
        if (rep->recovery.from_oldest) {
            rguard__snapshot_distrust(&rep->storage);
        }
        rguard__node_end(&rep->node, rguard__why_no_reload(rep));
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
    if (rep->node.state.recovery == RGUARD_LADDER_CONTAINED) {
        rguard__reload(rep, rguard__engine_index(&rep->node, rep->raft));
    }
    if (rguard__stop_if_undeclared(rep)) {
        return;
    }
    while (!rguard__arenas_intact(&rep->apply, &v)) {
        v.term = rguard__term(rep->raft);
        v.index = rguard__engine_index(&rep->node, rep->raft);
        rguard__say_violation(&rep->node, &v);
        struct rguard_failure f = {
            .kind = RGUARD_FAILURE_BAD_RELOAD, .tolerates = rguard__tolerates(rep), .count = 2};
        if (rguard__tolerate(rep, &f, &v, NULL) == RGUARD_NEXT_POISON) {
            errs_by_itself(rep);
            return;
        }
        rguard__set_recovery_state(rep, RGUARD_LADDER_VIOLATED);
        rguard__set_recovery_state(rep, RGUARD_LADDER_CONTAINED);
        rguard__images_invalidate(&rep->apply);
        rguard__reload(rep, v.index);
        if (rguard__stop_if_undeclared(rep)) {
            return;
        }
    }
    rguard__begin_probation(rep);
}

/* This begins no probation, and nor does a start. A leader steps down before its followers may have
 * learned of the last commit. They could not confirm its digest, and may need it to lead again. */
void rguard__rebuild(rguard_replica *rep, uint64_t to, enum rguard_end cause)
{
    struct rguard_node *node = &rep->node;
    const bool was_serving = node->state.recovery == RGUARD_LADDER_SERVING;
    rguard__frozen_thaw(&rep->apply);
    rguard__handover_planned(&rep->peers);
    rguard__set_recovery_state(rep, RGUARD_LADDER_VIOLATED);
    /* The engine catches up from libraft's log in memory, which may begin after the entry. */
    if (node->opt.policy != RGUARD_POLICY_REWIND || !rguard__can_load(&rep->apply) ||
        to < rguard__log_offset(rep->raft)) {
        rguard__node_end(node, cause);
    }
    rguard__set_recovery_state(rep, RGUARD_LADDER_CONTAINED);
    rguard__images_invalidate(&rep->apply);
    rguard__step_down(&rep->libraft);
    node->engine_waits_at = MIN(node->engine_waits_at, to + 1);
    rep->recovery.suspect = true;
    rguard__reload_if_suspect(rep);
    RGUARD_ASSERT(rguard__engine_index(node, rep->raft) <= to);
    if (was_serving && node->state.recovery == RGUARD_LADDER_PROBATION) {
        rguard__set_recovery_state(rep, RGUARD_LADDER_SERVING);
    }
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
    int rv = rep->recovery.from_oldest ? rguard__snapshot_load_oldest(&rep->storage, &s)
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
    if (rv == 0 && rep->recovery.from_oldest) {
        rguard__snapshot_drop_after(&rep->storage, *base);
        rep->recovery.from_oldest = false;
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
            rep->apply.undeclared.proven || attempt == RELOAD_ATTEMPTS) {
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
    RGUARD_TEST_ASSERT(rguard__is_muted(&rep->node));
    RGUARD_FP_POINT("raftlog/reload", "before the state is rebuilt from snapshot and log");
    /* The images of a diverged replica have diverged too. */
    bool image =
        !rep->recovery.from_oldest && rguard__reload_from_image(&rep->apply, to, &base) == 0;
    int rv = image ? 0 : from_snapshot_with_retries(rep, to, &base);
    if (rv != 0 && base != 0 && base == rep->storage.unloadable && !rep->recovery.from_oldest) {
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
        if (rep->recovery.from_oldest) {
            rguard__snapshot_distrust(&rep->storage);
        }
        rguard__node_end(&rep->node, RGUARD_END_NOT_LOADED);
    }
    rguard_trace(RGUARD_TRACE_WAL_VERIFIED, rguard__term(r), to, 0, to);
    rguard__set_recovery_state(rep, RGUARD_LADDER_LOG_VERIFIED);
    rguard__set_recovery_state(rep, RGUARD_LADDER_ROLLED_BACK);
    rguard__engine_review(rep);
    rep->recovery.reloads++;
    rep->peers.agreement.shared_at = 0;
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
    rep->unconfirmed.discard_waiting = true;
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
            rep->unconfirmed.discard_waiting = true;
            /* The snapshot that is being taken may hold the error. */
            rguard__frozen_thaw(&rep->apply);
            break;
        case RGUARD_VERDICT_STILL_DIVERGED:
            rguard__divergence_persists(rep);
            break;
        case RGUARD_VERDICT_DIVERGED:
            rguard__divergence_found(rep);
            rep->recovery.from_oldest = true;
            rguard__contain_damage(rep, &v);
            break;
        case RGUARD_VERDICT_DIFFERS:
            rguard__snapshot_distrust(&rep->storage);
            rguard__node_end(&rep->node, RGUARD_END_DIGEST_DIFFERS);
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
    rguard__poison_replica(rep, why, "add the missing rguard_touch()");
}

bool rguard__blame_entries(rguard_replica *rep, const struct rguard_violation *v)
{
    struct rguard_recovery *r = &rep->recovery;
    if (v->kind != RGUARD_V_PAGE_DIGEST && v->kind != RGUARD_V_UNDECLARED_WRITE) {
        return false;
    }
    /* Many entries are suspected only if the scrubber has found what looks like an earlier store.
     * An audit or a trapped store names its entry, and one flipped bit is seldom an engine's
     * doing. */
    const bool old_store = v->kind == RGUARD_V_PAGE_DIGEST && v->access == RGUARD_ACCESS_WRITE;
    rep->apply.undeclared.few = !old_store;
    rep->apply.undeclared.last_suspect = v->index;
    if (old_store) {
        r->findings =
            rguard__timeout_runs(&r->in_a_row, rguard__now(&rep->node)) ? r->findings + 1 : 1;
        rguard__timeout_start(&r->in_a_row, rguard__now(&rep->node), IN_A_ROW_MS);
    }
    if (rep->node.opt.policy == RGUARD_POLICY_REWIND) {
        return false;
    }
    rep->apply.poison = (struct rguard_poison){.index = v->index, .term = v->term};
    return true;
}

bool rguard__stop_if_undeclared(rguard_replica *rep)
{
    if (rep->apply.undeclared.proven) {
        stop(rep, "the engine writes what it has not declared");
    } else if (rep->recovery.findings >= MOST_FINDINGS) {
        stop(rep, "memory keeps changing undeclared, by the program unless the hardware fails");
    } else {
        return false;
    }
    rguard__announce_stopped(&rep->peers);
    return true;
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
