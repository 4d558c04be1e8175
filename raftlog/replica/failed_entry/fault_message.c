/* SPDX-License-Identifier: Apache-2.0 */
/* This file sends warnings, and acts on those of the peers (fault_message.h).
 *
 * For example, entry 17 follows a null pointer, and such entries are rejected. Leader 1 warns the others, and
 * restarts. Node 2 takes over, fails too, and says that it is the second. Node 3 gives 17 up without
 * a try, and tells the other two when they are back. They give it up while their states still load,
 * so node 3 rejects it, and goes on serving. */
#include "raftlog/replica/replica.h"

#include "guard/arena/window/window.h"
#include "guard/support/testing.h"

#include <raftguard/crc32c.h>

#include <inttypes.h>

/* An entry that has failed on two members is tried after this many election timeouts, unless it is
 * rejected by then. They count from the return of those members, but the wait is no longer than the second number. */
#define UNTRIED_TIMEOUTS      10u
#define MOST_UNTRIED_TIMEOUTS 60u
/* A command or a query is refused for this many election timeouts. */
#define REFUSAL_TIMEOUTS 60u

/* ---- sending --------------------------------------------------------------------------------- */

/* Adds the memory error behind @v to @w, if there is one. */
static void describe(const struct rguard_violation *v, struct rguard_fault_message *w)
{
    if (v->class_ == RGUARD_CLASS_FATAL) {
        w->diagnosis = rguard__fatal_diagnosis();
    } else {
        rguard__diagnose(v, &w->diagnosis);
    }
    w->flags = RGUARD_FAULT_MESSAGE_IS_DEADLY;
    if (w->diagnosis.error == RGUARD__NO_DIAGNOSIS) {
        return;
    }
    if (rguard__proves_bug(v, &w->diagnosis)) {
        w->flags |= RGUARD_FAULT_MESSAGE_PROVES_BUG;
    }
    w->flags |= w->diagnosis.in_heap && rguard__self()->reading ? RGUARD_FAULT_MESSAGE_IN_QUERY : 0;
    /* A signal comes from a block with pages of its own, which has no neighbour. */
    if (w->diagnosis.in_heap && v->signo == 0 && v->access == RGUARD_ACCESS_WRITE &&
        !rguard__was_found_later(v) &&
        (v->slot_offset != 0 || w->diagnosis.error != RGUARD__OVERRUN)) {
        w->flags |= RGUARD_FAULT_MESSAGE_DOUBTS_BLOCK;
    }
    w->site = rguard__locate_by_path(w->diagnosis.site);
    w->diagnosis.site = 0;
    memcpy(w->arena, v->arena, sizeof w->arena);
    for (uint32_t i = 0; i < v->n_alloc_frames && i < RGUARD_SLOT_FRAMES; i++) {
        w->allocated[i] = rguard__locate_by_path(v->alloc_frames[i]);
    }
    for (uint32_t i = 0;
         i < v->n_frames && i < RGUARD_FAULT_MESSAGE_FRAMES && !rguard__was_found_later(v); i++) {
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

/* Returns true if the memory error in @w calls for a mitigation also on a member that has passed its entry.
 * Other entries will meet a bug that is proven, and an older block may be damaged there too. */
static bool matters_to_all(const struct rguard_fault_message *w)
{
    return (w->flags & RGUARD_FAULT_MESSAGE_PROVES_BUG) != 0 ||
           rguard__hits_older_block(&w->diagnosis);
}

/* Fills in @w for a fault on this thread, or leaves its kind 0. */
static void compose(rguard_replica *rep, const struct rguard_violation *v,
                    struct rguard_fault_message *w)
{
    struct rguard_fault_messages *all = &rep->fault_messages;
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
    if (in_entry && rguard__self()->callback == RGUARD__CALLBACK_PREFETCH &&
        !rguard__is_tolerable(&w->diagnosis)) {
        return; /* Two such warnings would have the cluster reject an entry that nobody has tried. */
    }
    if (in_entry && rguard__tolerates(rep)) {
        const bool is_second = all->failed_elsewhere == ap->command.index && !all->is_tolerable &&
                               !rguard__is_tolerable(&w->diagnosis);
        w->kind = is_second ? RGUARD_FAULT_MESSAGE_FAILED_TWICE : RGUARD_FAULT_MESSAGE_FAILED;
        w->flags &= (uint8_t)~(is_second && !all->was_deadly ? RGUARD_FAULT_MESSAGE_IS_DEADLY : 0);
        w->term = ap->command.term;
        w->index = all->failed = ap->command.index;
    } else if (!in_entry && t->reading && t->query != 0) {
        w->kind = RGUARD_FAULT_MESSAGE_QUERY;
        w->fingerprint = t->query;
    } else if (rguard__tolerates(rep) &&
               (matters_to_all(w) || (w->flags & RGUARD_FAULT_MESSAGE_IN_QUERY) != 0) &&
               !RGUARD_TEST_OFF("warn_of_damage")) {
        w->kind = RGUARD_FAULT_MESSAGE_DAMAGE;
    }
}

void rguard__report_fault(rguard_replica *rep, const struct rguard_violation *v)
{
    struct rguard_fault_message w = {.build = rep->node.build};
    /* While the report is written, no keepalive may have the peers try the entry. */
    rguard__keepalives_end(&rep->slow);
    compose(rep, v, &w);
    const bool warns = w.kind != 0 && !RGUARD_TEST_OFF("warn");
    if (rguard__host_allows(&rep->node, RGUARD_HANDS_OVER_IN_HANDLER)) {
        rguard__handover_with_fault(&rep->peers, warns ? &w : NULL);
    }
    if (warns) {
        rguard__fault_message_send(&rep->fault_messages.sender, &rep->node, &w);
    }
}

void rguard__report_fault_of_group(void *replica, const struct rguard_violation *v)
{
    rguard_replica *rep = replica;
    if (v->class_ == RGUARD_CLASS_FATAL || rep->apply.applying) {
        rguard__report_fault(rep, v);
    }
}

/* Sends @w as a frame to @peer, or to all peers if that is 0. */
static void tell(rguard_replica *rep, uint64_t peer, struct rguard_fault_message w)
{
    w.build = rep->node.build;
    FOR_EACH_PEER (c, &rep->peers) {
        if ((peer == 0 || c->peer == peer) && c->boot.status == RGUARD_PEER_SAME_CLUSTER &&
            rguard__peer_can(&rep->peers, c->peer, RGUARD_CAN_FAULT_MESSAGES) &&
            rguard__may(&rep->node, RGUARD_MAY_TALK | RGUARD_MAY_BEGIN)) {
            rguard__tell(&rep->node, c->peer, RGUARD_FRAME_FAULT_MESSAGE, &w, sizeof w);
        }
    }
}

void rguard__fault_messages_relay(rguard_replica *rep, uint64_t peer)
{
    const struct rguard_fault_messages *all = &rep->fault_messages;
    struct rguard_fault_message query;
    if (all->relays && rguard__timeout_runs(&all->untried, rguard__now(&rep->node))) {
        tell(rep, peer, all->twice);
    }
    if (all->crash.index != 0 && all->crash.index == all->failed) {
        tell(rep, peer, all->crash);
    }
    if (all->passed != 0) {
        tell(rep, peer,
             (struct rguard_fault_message){.kind = RGUARD_FAULT_MESSAGE_PASSED,
                                           .index = all->passed});
    }
    if (rguard__query_fault_message(rep, &query)) {
        tell(rep, peer, query);
    }
}

void rguard__fault_messages_step(rguard_replica *rep)
{
    struct rguard_fault_messages *all = &rep->fault_messages;
    if (all->failed != 0 && all->failed <= rep->apply.history.shown &&
        rguard__may(&rep->node, RGUARD_MAY_TALK)) {
        all->passed = all->failed;
        all->failed = 0;
        rguard__fault_messages_relay(rep, 0);
        if (all->trial.peer == rep->node.opt.id && all->trial.fault.index != 0) {
            all->trial.lasts = (struct rguard_timeout){0};
        }
    }
}

/* ---- receiving ------------------------------------------------------------------------------- */

/* An earlier entry that blocks this replica has been rejected, or applied by the member that has warned. */
static void give_up_untried(rguard_replica *rep, const struct rguard_fault_message *w,
                            bool is_first_hand)
{
    struct rguard_fault_messages *all = &rep->fault_messages;
    if (!rguard__rejects(rep, (w->flags & RGUARD_FAULT_MESSAGE_IS_DEADLY) != 0) ||
        w->index <= all->twice.index ||
        (rep->blocked.why != RGUARD_BLOCK_NONE && rep->blocked.index >= w->index) ||
        !rguard__never_applied_store(&rep->apply, w->term, w->index)) {
        return;
    }
    all->twice = *w;
    all->relays = is_first_hand;
    all->untried_ms = rguard__now(&rep->node);
    rguard__timeout_start(&all->untried, all->untried_ms,
                          (uint64_t)UNTRIED_TIMEOUTS * rep->node.opt.election_ms);
    rguard__say(&rep->node, RGUARD_LOG_WARN,
                "entry %" PRIu64 " has failed on two members, so this replica does not try it",
                w->index);
    rguard__event(&rep->node, "untried", "\"index\":%" PRIu64, w->index);
    rguard__fault_messages_relay(rep, 0);
}

/* Returns true if a member that has failed on the entry which was given up untried is not back yet. */
static bool awaits_restart(const rguard_replica *rep)
{
    const struct rguard_fault_messages *all = &rep->fault_messages;
    bool awaits = false;
    for (unsigned i = 0; i < 2 && all->failed_elsewhere == all->twice.index; i++) {
        const uint64_t peer = all->failed_peers[i];
        awaits |= peer != 0 && rguard__nonce_of(&rep->node, peer) == 0;
    }
    return awaits;
}

void rguard__untried_tick(rguard_replica *rep)
{
    struct rguard_fault_messages *all = &rep->fault_messages;
    const uint64_t now = rguard__now(&rep->node), election_ms = rep->node.opt.election_ms;
    if (!rguard__timeout_runs(&all->untried, now)) {
        all->untried = (struct rguard_timeout){0};
        return;
    }
    /* The rejection needs the answers of those members. A try would only cost one more restart. */
    if (awaits_restart(rep) &&
        now - all->untried_ms < (MOST_UNTRIED_TIMEOUTS - UNTRIED_TIMEOUTS) * election_ms) {
        rguard__timeout_start(&all->untried, now, UNTRIED_TIMEOUTS * election_ms);
    }
}

/* Members that fail at the same moment each take themselves for the first. So whoever learns of two counts
 * them. Only the member that has failed sends RGUARD_FAULT_MESSAGE_FAILED, in a datagram or after its restart. */
static void hear_of_failure(rguard_replica *rep, uint64_t peer,
                            const struct rguard_fault_message *w, bool is_first_hand)
{
    struct rguard_fault_messages *all = &rep->fault_messages;
    const bool is_own = is_first_hand || w->kind == RGUARD_FAULT_MESSAGE_FAILED;
    const bool is_tolerable = rguard__is_tolerable(&w->diagnosis);
    const bool has_failed_before =
        all->crash.index == w->index ||
        (all->failed_elsewhere == w->index && all->failed_peers[0] != peer && !all->is_tolerable);
    struct rguard_fault_message twice = *w;
    twice.kind = RGUARD_FAULT_MESSAGE_FAILED_TWICE;
    if (w->kind == RGUARD_FAULT_MESSAGE_FAILED && all->crash.index != w->index &&
        !all->was_deadly) {
        twice.flags &= (uint8_t)~RGUARD_FAULT_MESSAGE_IS_DEADLY;
    }
    if (is_own) {
        all->was_deadly = (w->flags & RGUARD_FAULT_MESSAGE_IS_DEADLY) != 0;
        if (all->failed_elsewhere != w->index) {
            all->failed_peers[1] = 0;
        } else if (all->failed_peers[0] != peer) {
            all->failed_peers[1] = all->failed_peers[0];
        }
        all->failed_elsewhere = w->index;
        all->failed_peers[0] = peer;
        all->is_tolerable = is_tolerable;
    }
    if (w->kind == RGUARD_FAULT_MESSAGE_FAILED_TWICE || (has_failed_before && !is_tolerable)) {
        give_up_untried(rep, &twice, is_own);
    }
}

void rguard__fault_message_hear(rguard_replica *rep, uint64_t peer,
                                const struct rguard_fault_message *w, bool is_first_hand)
{
    struct rguard_fault_messages *all = &rep->fault_messages;
    if (w->build != rep->node.build || !rguard__may(&rep->node, RGUARD_MAY_SERVE)) {
        return;
    }
    const bool is_ahead =
        (w->kind == RGUARD_FAULT_MESSAGE_FAILED || w->kind == RGUARD_FAULT_MESSAGE_FAILED_TWICE) &&
        w->index > rguard__state_index(&rep->apply) && rguard__tolerates(rep);
    if (w->kind == RGUARD_FAULT_MESSAGE_QUERY) {
        struct rguard_fault_message query = *w;
        query.victim = is_first_hand ? peer : w->victim;
        rguard__query_has_struck(rep, &query, is_first_hand);
    } else if (w->kind == RGUARD_FAULT_MESSAGE_PASSED && peer == all->trial.peer &&
               all->trial.fault.index != 0 && w->index >= all->trial.fault.index) {
        all->trial.lasts = (struct rguard_timeout){0};
        rguard__trial_expire(rep);
    } else if (is_ahead) {
        hear_of_failure(rep, peer, w, is_first_hand);
    }
    if (rguard__tolerates(rep) && (is_ahead || matters_to_all(w))) {
        rguard__trial_begin(rep, peer, w);
    }
    if (rguard__tolerates(rep) && (is_ahead || (w->flags & RGUARD_FAULT_MESSAGE_IN_QUERY) != 0)) {
        rguard__find_site(rep, w);
    }
}

void rguard__fault_messages_start(rguard_replica *rep)
{
    const struct rguard_poison *p = &rep->apply.poison;
    rep->fault_messages.failed = p->count > 0 && !p->is_untried ? p->index : 0;
    rguard__queries_start(rep);
    if (rep->fault_messages.trial.peer != 0) {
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
