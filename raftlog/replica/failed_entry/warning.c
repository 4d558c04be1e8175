/* SPDX-License-Identifier: Apache-2.0 */
/* This file sends warnings, and acts on those of the peers (warning.h).
 *
 * For example, entry 17 follows a null pointer, in the mode `reject`. Leader 1 warns the others, and
 * restarts. Node 2 takes over, fails too, and says that it is the second. Node 3 gives 17 up without
 * a try, and tells the other two when they are back. They give it up while their states still load,
 * so node 3 rejects it, and goes on serving. */
#include "raftlog/replica/replica.h"

#include "guard/support/testing.h"
#include "guard/violation/restart.h"
#include "guard/window/window.h"
#include "raftlog/apply/damage.h"
#include "wal/disk/data_dir.h"

#include <raftguard/crc32c.h>

#include <inttypes.h>

/* An entry that has failed on two members is tried after this many election timeouts, unless it is
 * rejected by then. */
#define UNTRIED_TIMEOUTS 10u
/* A command or a query is refused for this many election timeouts. */
#define REFUSAL_TIMEOUTS 60u

/* ---- sending --------------------------------------------------------------------------------- */

/* Adds the memory error behind @v to @w, if there is one. */
static void describe(const struct rguard_violation *v, struct rguard_warning *w)
{
    if (v->class_ == RGUARD_CLASS_FATAL) {
        w->diagnosis = rguard__fatal_diagnosis();
    } else {
        rguard__diagnose(v, &w->diagnosis);
    }
    if (w->diagnosis.error == RGUARD__NO_DIAGNOSIS) {
        return;
    }
    w->site = rguard__locate_by_path(w->diagnosis.site);
    w->diagnosis.site = 0;
    memcpy(w->arena, v->arena, sizeof w->arena - 1);
    for (uint32_t i = 0; i < v->n_alloc_frames && i < RGUARD_SLOT_FRAMES; i++) {
        w->allocated[i] = rguard__locate_by_path(v->alloc_frames[i]);
    }
    for (uint32_t i = 0;
         i < v->n_frames && i < RGUARD_WARNING_FRAMES && !rguard__was_found_later(v); i++) {
        w->frames[i] = rguard__locate_by_path(v->frames[i]);
    }
}

/* Returns true if the others would lose more than a rewind by meeting @v too. A slow entry is no
 * cause for a warning, because its retry gets more time. */
static bool is_costly(const rguard_replica *rep, const struct rguard_violation *v)
{
    return v == NULL ||
           (v->kind != RGUARD_V_TIMEOUT && v->kind != RGUARD_V_UNDECLARED_WRITE &&
            (v->class_ != RGUARD_CLASS_PRECISE || rep->node.opt.policy != RGUARD_POLICY_REWIND));
}

/* Fills in @w for a fault on this thread, or leaves its kind 0. */
static void compose(rguard_replica *rep, const struct rguard_violation *v, struct rguard_warning *w)
{
    struct rguard_warnings *all = &rep->warnings;
    const struct rguard__thread *t = rguard__self();
    const struct rguard_apply *ap = &rep->apply;
    const bool in_entry =
        v == NULL || t->applying == &ap->guard.entry || (!ap->guard.is_open && ap->applying);
    if (t->no_fault || !is_costly(rep, v)) {
        return;
    }
    if (v != NULL) {
        describe(v, w);
    }
    if (in_entry && rguard__tolerates(rep)) {
        const bool is_second = all->failed_elsewhere == ap->command.index && !all->is_tolerable &&
                               w->diagnosis.error == RGUARD__NO_DIAGNOSIS;
        w->kind = is_second ? RGUARD_WARNING_FAILED_TWICE : RGUARD_WARNING_FAILED;
        w->term = ap->command.term;
        w->index = all->failed = ap->command.index;
    } else if (!in_entry && t->reading && t->query != 0) {
        w->kind = RGUARD_WARNING_QUERY;
        w->fingerprint = t->query;
    } else if (rguard__tolerates(rep) && rguard__hits_older_block(&w->diagnosis) &&
               !RGUARD_TEST_OFF("warn_of_damage")) {
        w->kind = RGUARD_WARNING_DAMAGE;
    }
}

void rguard__warn(rguard_replica *rep, const struct rguard_violation *v)
{
    struct rguard_warning w = {.build = rep->tolerance.build};
    rep->slow.index =
        0; /* While the report is written, no keepalive may have the peers try the entry. */
    compose(rep, v, &w);
    const bool warns = w.kind != 0 && !RGUARD_TEST_OFF("warn");
    if (rguard__does(&rep->node, RGUARD_HANDS_OVER_IN_HANDLER)) {
        rguard__handover_warn(&rep->peers, warns ? &w : NULL);
    }
    if (warns) {
        rguard__warning_send(&rep->warnings.sender, &rep->node, &w);
    }
}

void rguard__warn_for_group(void *replica, const struct rguard_violation *v)
{
    rguard_replica *rep = replica;
    if (v->class_ == RGUARD_CLASS_FATAL || rep->apply.applying) {
        rguard__warn(rep, v);
    }
}

/* Sends @w as a frame to @peer, or to all peers if that is 0. */
static void tell(rguard_replica *rep, uint64_t peer, struct rguard_warning w)
{
    w.build = rguard__own_build(rep);
    FOR_EACH_PEER (c, &rep->peers) {
        if ((peer == 0 || c->peer == peer) && c->boot.status == RGUARD_PEER_SAME_CLUSTER &&
            rguard__peer_can(&rep->peers, c->peer, RGUARD_CAN_WARN) &&
            rguard__may(&rep->node, RGUARD_MAY_TALK | RGUARD_MAY_BEGIN)) {
            rguard__tell(&rep->node, c->peer, RGUARD_FRAME_WARNING, &w, sizeof w);
        }
    }
}

void rguard__warnings_relay(rguard_replica *rep, uint64_t peer)
{
    const struct rguard_warnings *all = &rep->warnings;
    if (all->relays && rguard__timeout_runs(&all->untried, rguard__now(&rep->node))) {
        tell(rep, peer, all->twice);
    }
    if (all->passed != 0) {
        tell(rep, peer,
             (struct rguard_warning){.kind = RGUARD_WARNING_PASSED, .index = all->passed});
    }
    if (rguard__refuses(&rep->node, &all->queries, all->query)) {
        tell(rep, peer,
             (struct rguard_warning){.kind = RGUARD_WARNING_QUERY, .fingerprint = all->query});
    }
}

void rguard__warnings_step(rguard_replica *rep)
{
    struct rguard_warnings *all = &rep->warnings;
    if (all->failed != 0 && all->failed <= rep->apply.history.shown &&
        rguard__may(&rep->node, RGUARD_MAY_TALK)) {
        all->passed = all->failed;
        all->failed = 0;
        rguard__warnings_relay(rep, 0);
        if (all->trial.peer == rep->node.opt.id && all->trial.warning.index != 0) {
            all->trial.lasts = (struct rguard_timeout){0};
        }
    }
}

/* ---- receiving ------------------------------------------------------------------------------- */

static void give_up_untried(rguard_replica *rep, const struct rguard_warning *w, bool is_first_hand)
{
    struct rguard_warnings *all = &rep->warnings;
    if (rep->node.opt.on_repeat != RGUARD_REPEAT_REJECT || w->index <= all->twice.index ||
        rep->blocked.why != RGUARD_BLOCK_NONE ||
        !rguard__never_applied(&rep->apply, w->term, w->index)) {
        return;
    }
    all->twice = *w;
    all->relays = is_first_hand;
    rguard__timeout_start(&all->untried, rguard__now(&rep->node),
                          (uint64_t)UNTRIED_TIMEOUTS * rep->node.opt.election_ms);
    rguard__say(&rep->node, RGUARD_LOG_WARN,
                "entry %" PRIu64 " has failed on two members, so this replica does not try it",
                w->index);
    rguard__event(&rep->node, "untried", "\"index\":%" PRIu64, w->index);
    rguard__warnings_relay(rep, 0);
}

static void refuse_query(rguard_replica *rep, uint64_t fingerprint, bool relays)
{
    struct rguard_warnings *all = &rep->warnings;
    if (fingerprint == 0 || rguard__refuses(&rep->node, &all->queries, fingerprint)) {
        return;
    }
    rguard__refusal_add(&rep->node, &all->queries, fingerprint);
    rguard__say(&rep->node, RGUARD_LOG_WARN,
                "a query of %" PRIu64
                " bytes has ended a member's process, and is refused for %" PRIu64
                " ms; fix the engine",
                (fingerprint >> 32) - 1, (uint64_t)REFUSAL_TIMEOUTS * rep->node.opt.election_ms);
    rguard__event(&rep->node, "refused_query", "\"bytes\":%" PRIu64, (fingerprint >> 32) - 1);
    if (relays) {
        all->query = fingerprint;
        rguard__warnings_relay(rep, 0);
    }
}

void rguard__warning_hear(rguard_replica *rep, uint64_t peer, const struct rguard_warning *w,
                          bool is_first_hand)
{
    struct rguard_warnings *all = &rep->warnings;
    if (w->build != rguard__own_build(rep) || !rguard__may(&rep->node, RGUARD_MAY_SERVE)) {
        return;
    }
    const bool is_ahead = w->index > rguard__state_index(&rep->apply) && rguard__tolerates(rep);
    if (w->kind == RGUARD_WARNING_QUERY) {
        refuse_query(rep, w->fingerprint, is_first_hand);
    } else if (w->kind == RGUARD_WARNING_PASSED && peer == all->trial.peer &&
               all->trial.warning.index != 0 && w->index >= all->trial.warning.index) {
        all->trial.lasts = (struct rguard_timeout){0};
        rguard__trial_expire(rep);
    } else if (is_ahead &&
               (w->kind == RGUARD_WARNING_FAILED || w->kind == RGUARD_WARNING_FAILED_TWICE)) {
        if (is_first_hand) {
            all->failed_elsewhere = w->index;
            all->is_tolerable = w->diagnosis.error != RGUARD__NO_DIAGNOSIS;
        }
        if (w->kind == RGUARD_WARNING_FAILED_TWICE) {
            give_up_untried(rep, w, is_first_hand);
        }
        rguard__trial_begin(rep, peer, w);
    } else if ((w->kind == RGUARD_WARNING_FAILED || w->kind == RGUARD_WARNING_DAMAGE) &&
               rguard__tolerates(rep) && rguard__hits_older_block(&w->diagnosis)) {
        rguard__trial_begin(rep, peer, w); /* The damage may be done here too, and not yet found. */
    }
}

void rguard__warnings_start(rguard_replica *rep)
{
    rep->warnings.failed = rep->apply.poison.count > 0 ? rep->apply.poison.index : 0;
    const bool follows_report =
        rguard__marker(&rep->node, RGUARD_MARKER_DAMAGED) == RGUARD_REPORTS_WANT_PEER;
    refuse_query(rep, rguard__history()->query, !follows_report);
    if (rep->warnings.trial.peer != 0) {
        rguard__trial_start_clock(rep);
    }
}

/* ---- refusals -------------------------------------------------------------------------------- */

uint64_t rguard__fingerprint(const void *bytes, size_t len)
{
    return ((uint64_t)len % UINT32_MAX + 1) << 32 | rguard_crc32c(0, bytes, len);
}

void rguard__refusal_add(const struct rguard_node *node, struct rguard_refusals *r,
                         uint64_t fingerprint)
{
    struct rguard_refusal *place = r->each;
    for (struct rguard_refusal *x = r->each; x < r->each + RGUARD_REFUSALS; x++) {
        const bool is_better =
            x->fingerprint == fingerprint || x->lasts.until_ms < place->lasts.until_ms;
        place = is_better && place->fingerprint != fingerprint ? x : place;
    }
    rguard__timeout_start(&r->any, rguard__now(node),
                          (uint64_t)REFUSAL_TIMEOUTS * node->opt.election_ms);
    *place = (struct rguard_refusal){fingerprint, r->any};
}

bool rguard__refuses(const struct rguard_node *node, const struct rguard_refusals *r,
                     uint64_t fingerprint)
{
    for (const struct rguard_refusal *x = r->each; x < r->each + RGUARD_REFUSALS; x++) {
        if (x->fingerprint == fingerprint && fingerprint != 0) {
            return rguard__timeout_runs(&x->lasts, rguard__now(node));
        }
    }
    return false;
}
