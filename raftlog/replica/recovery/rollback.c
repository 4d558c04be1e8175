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
 *     anything else, or the policy is another    the process ends, or restarts in place
 *
 * A reload that takes longer than a tenth of the election timeout goes on in slices, in the recovery
 * state LOG_VERIFIED. The replica votes and stores entries between them. To the other modules that is a
 * load under way, of the state at the entry that the engine had reached. */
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
/* A read that has caused a reload in slices is expected again within this many election timeouts. */
#define REREAD_TIMEOUTS 20u

/* Between two slices of a reload, the state is neither used nor replaced, as during any load. */
static void set_paused(rguard_replica *rep, bool is_paused)
{
    rep->apply.loading.what.reason = is_paused ? RGUARD_LOAD_REPAIR : 0;
    rguard__set_engine_state(&rep->node, is_paused ? RGUARD_ENGINE_LOADING : RGUARD_ENGINE_CURRENT);
}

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
    return !rguard__may(&rep->node, RGUARD_MAY_CHANGE) && !rguard__is_reloading(rep) &&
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
    if (rguard__is_reloading(rep)) {
        rep->recovery.reload = (struct rguard_reload){.next = 0};
        set_paused(rep, false);
    }
    rguard__hand_over(rep, RGUARD_HANDOVER_FAULT, 0);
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

/* Checks the state that a reload has made, and ends the rollback. It does nothing before the end of
 * that reload. */
static void accept_reload(rguard_replica *rep)
{
    struct rguard_violation v;
    while (!rguard__is_reloading(rep) && !rguard__stop_if_undeclared(rep)) {
        if (rguard__arenas_intact(&rep->apply, &v)) {
            rguard__begin_probation(rep);
            if (rep->recovery.reload.purpose == RGUARD_RELOAD_ANEW &&
                rep->node.state.recovery == RGUARD_LADDER_PROBATION) {
                rguard__set_recovery_state(rep, RGUARD_LADDER_SERVING);
            }
            rep->recovery.reload.purpose = RGUARD_RELOAD_FOR_DAMAGE;
            return;
        }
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
    }
}

void rguard__reload_if_suspect(rguard_replica *rep)
{
    if (!rep->recovery.suspect) {
        return;
    }
    rep->recovery.suspect = false;
    rguard__step_down(&rep->libraft);
    /* A read may have begun the reload already, or even finished it. */
    if (rep->node.state.recovery == RGUARD_LADDER_CONTAINED && rguard__is_reloading(rep)) {
        rguard__set_recovery_state(rep, RGUARD_LADDER_LOG_VERIFIED);
    } else if (rep->node.state.recovery == RGUARD_LADDER_CONTAINED) {
        rguard__reload(rep, rguard__engine_index(&rep->node, rep->raft));
    }
    accept_reload(rep);
}

/* This begins no probation, and nor does a start. A leader steps down before its followers may have
 * learned of the last commit. They could not confirm its digest, and may need it to lead again. */
void rguard__rebuild(rguard_replica *rep, uint64_t to, enum rguard_end cause)
{
    struct rguard_node *node = &rep->node;
    if (node->state.recovery == RGUARD_LADDER_SERVING ||
        (node->state.recovery == RGUARD_LADDER_BLOCKED && node->divergence.index == 0)) {
        rep->recovery.reload.purpose = RGUARD_RELOAD_ANEW;
    }
    rguard__frozen_thaw(&rep->apply);
    rguard__hand_over(rep, RGUARD_HANDOVER_REBUILD, 0);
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
}

/* ---- reload ---------------------------------------------------------------------------------- */

/* A diverged replica starts at its oldest snapshot. */
static int load_snapshot(rguard_replica *rep)
{
    struct rguard_reload *r = &rep->recovery.reload;
    struct raft_snapshot *s = NULL;
    if (!rguard__can_load(&rep->apply)) {
        return RGUARD_ENOTSUP;
    }
    rep->storage.unread = rep->recovery.from_oldest ? 0 : rguard__links_defer(rep, 1, r->to);
    int rv = rep->recovery.from_oldest ? rguard__snapshot_load_oldest(&rep->storage, &s)
                                       : rguard__snapshot_load(&rep->storage, &s);
    rep->storage.unread = 0;
    if (rv != 0) {
        return rv;
    }
    r->base = s != NULL ? s->index : 0;
    rv = r->base <= r->to
             ? rguard__load_now(rep, RGUARD_LOAD_REPAIR, r->base, s != NULL ? s->term : 0)
             : RGUARD_ESTATE;
    rguard__snapshot_free(s);
    return rv;
}

static int load_source(rguard_replica *rep)
{
    struct rguard_apply *ap = &rep->apply;
    struct rguard_reload *r = &rep->recovery.reload;
    ap->replay_may_repeat = false;
    const int rv =
        r->source == RGUARD_FROM_IMAGE ? rguard__images_restore(ap, &r->base) : load_snapshot(rep);
    if (rv == 0) {
        rguard__digests_forget(&ap->digests);
        rguard__digest_remember(ap, r->base);
        r->next = r->base + 1;
    }
    return rv;
}

/* Tells whether the reload starts over after the error @rv, and chooses its source. Every replayed entry
 * has been applied before, so a violation in a replay is a new fault. One that strikes in every attempt
 * is the engine's own. */
static bool starts_over(rguard_replica *rep, int rv)
{
    struct rguard_reload *r = &rep->recovery.reload;
    if (r->source == RGUARD_FROM_IMAGE) {
        r->source = RGUARD_FROM_SNAPSHOT;
        return true;
    }
    if (rv != RGUARD_EVIOLATION && rguard__padding_gives_way(rep)) {
        return true;
    }
    if (rv == RGUARD_EVIOLATION && rep->apply.replay_may_repeat && !rep->apply.undeclared.proven &&
        ++r->faults < RELOAD_ATTEMPTS) {
        rep->recovery.violations++;
        return true;
    }
    const bool has_older = r->source == RGUARD_FROM_SNAPSHOT && r->base != 0 &&
                           r->base == rep->storage.unloadable && !rep->recovery.from_oldest;
    r->source = RGUARD_FROM_OLDER_SNAPSHOT;
    r->faults = 0;
    return has_older;
}

/* A read fails during a reload in slices, where a program with older defaults expects it to wait. */
static bool may_pause(const rguard_replica *rep)
{
    return rep->node.opt.defaults >= RGUARD_DEFAULTS_0_6 &&
           rguard__may(&rep->node, RGUARD_MAY_BEGIN | RGUARD_MAY_STEP);
}

/* Goes on with the reload for @ms, if it may pause then, and otherwise to its end. Returns 0, or the
 * error that has ended its last attempt. */
static int advance(rguard_replica *rep, uint64_t ms)
{
    struct rguard_reload *r = &rep->recovery.reload;
    const uint64_t began_ms = rguard__now(&rep->node);
    int rv;
    do {
        rv = r->next == 0 ? load_source(rep) : 0;
        while (rv == 0 && r->next <= r->to) {
            if (may_pause(rep) && rguard__now(&rep->node) - began_ms > ms) {
                return 0;
            }
            rguard__watchdog_pulse_coarse(&rep->node);
            rv = rguard__replay_entry(&rep->apply, r->next++);
        }
        r->next = 0;
    } while (rv != 0 && starts_over(rep, rv));
    return rv;
}

/* A diverged replica removes the snapshots after the one that it has started at. */
static void finish(rguard_replica *rep)
{
    const struct rguard_reload *r = &rep->recovery.reload;
    const uint64_t term = rguard__term(rep->raft), digest = rep->apply.digests.present;
    if (rep->recovery.from_oldest) {
        rguard__snapshot_drop_after(&rep->storage, r->base);
        rep->recovery.from_oldest = false;
    }
    rguard_trace(RGUARD_TRACE_WAL_VERIFIED, term, r->to, 0, r->to);
    if (rep->node.state.recovery == RGUARD_LADDER_CONTAINED) {
        rguard__set_recovery_state(rep, RGUARD_LADDER_LOG_VERIFIED);
    }
    rguard__set_recovery_state(rep, RGUARD_LADDER_ROLLED_BACK);
    rguard__engine_review(rep);
    rep->recovery.reloads++;
    rep->peers.agreement.shared_at = 0;
    rep->recovery.read_bug = false; /* The failed read was one of the state before this reload. */
    rguard__timeout_start(
        &rep->recovery.reread, rguard__now(&rep->node),
        r->purpose == RGUARD_RELOAD_FOR_READ ? REREAD_TIMEOUTS * rep->node.opt.election_ms : 0);
    rguard_trace(RGUARD_TRACE_ROLLED_BACK, term, r->to, digest, 2);
    rguard__say(&rep->node, RGUARD_LOG_WARN,
                "state rebuilt in %llu ms from the %s at %llu and the log up to %llu%s",
                (unsigned long long)(rguard__now(&rep->node) - r->began_ms),
                r->source == RGUARD_FROM_IMAGE ? "image" : "snapshot", (unsigned long long)r->base,
                (unsigned long long)r->to,
                digest != r->digest ? "; it had another digest before" : "");
}

/* Runs a slice of @ms, and then pauses, finishes the reload, or ends the process. */
static void run_slice(rguard_replica *rep, uint64_t ms)
{
    const int rv = advance(rep, ms);
    if (rep->apply.undeclared.proven) {
        rep->recovery.reload.next = 0;
    } else if (rv != 0) {
        rguard__say(
            &rep->node, RGUARD_LOG_ERROR, "the state cannot be rebuilt: %s",
            !rguard__can_load(&rep->apply) ? "the engine has no restore()" : rguard_strerror(rv));
        if (rep->recovery.from_oldest) {
            rguard__snapshot_distrust(&rep->storage);
        }
        rguard__node_end(&rep->node, RGUARD_END_NOT_LOADED);
    } else if (rguard__is_reloading(rep)) {
        rep->node.engine_waits_at = rep->recovery.reload.to + 1;
        rep->unconfirmed.discard_waiting = true;
        set_paused(rep, true);
    } else {
        finish(rep);
    }
}

void rguard__reload(rguard_replica *rep, uint64_t to)
{
    struct rguard_reload *r = &rep->recovery.reload;
    RGUARD_TEST_ASSERT(rguard__is_muted(&rep->node));
    RGUARD_FP_POINT("raftlog/reload", "before the state is rebuilt from snapshot and log");
    /* The images of a diverged replica have diverged too. */
    *r = (struct rguard_reload){
        .source = rep->recovery.from_oldest ? RGUARD_FROM_SNAPSHOT : RGUARD_FROM_IMAGE,
        .to = to,
        .began_ms = rguard__now(&rep->node),
        .digest = rep->apply.digests.present,
        .purpose = r->purpose};
    run_slice(rep, rep->node.opt.election_ms / 10);
    /* While the state is suspect, a leader has yet to step down, and so stays muted. */
    if (rguard__is_reloading(rep) && !rep->recovery.suspect) {
        rguard__set_recovery_state(rep, RGUARD_LADDER_LOG_VERIFIED);
    }
}

/* Each round trip of the log waits for a slice, so the later ones are short. The retry of an entry that
 * has caused the reload comes only after the last. */
void rguard__reload_resume(rguard_replica *rep)
{
    RGUARD_ASSERT(rep->node.state.recovery == RGUARD_LADDER_LOG_VERIFIED);
    const bool retries = rep->apply.undeclared.retries;
    rep->apply.undeclared.retries = false;
    set_paused(rep, false);
    run_slice(rep, rep->node.opt.election_ms / 100);
    accept_reload(rep);
    rep->apply.undeclared.retries = retries;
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
