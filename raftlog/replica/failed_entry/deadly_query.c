/* SPDX-License-Identifier: Apache-2.0 */
/* This file keeps queries that end processes from ending all of them (fault_message.h). Such a query is refused for a
 * while, on all members. That does not help if each has another text. So once two different ones have ended
 * two members within a minute, the members are wary, and take turns:
 *
 *     a query ends a member --> every member holds its queries back --> the cluster can spare it --> it runs them
 *
 * Members that hold queries ask for that as for a remedy (quorum_check.c), so no two of them go ahead together.
 *
 * A member that queries keep ending, while none succeeds, pauses its own queries after each start.
 *
 * Invariant: no hold lasts longer than HOLD_TIMEOUTS after the last end that has hit another member than the one before. */
#include "raftlog/replica/replica.h"

#include "guard/support/testing.h"
#include "guard/violation/restart.h"
#include "raftlog/apply/damage.h"
#include "wal/disk/data_dir.h"

#include <inttypes.h>
#include <sys/param.h>

/* Two queries make the members wary if they strike within this many ms, and that lasts as long. */
#define WARY_MS 60000u
/* A member holds its queries back for at most this many election timeouts, since the other may never return. */
#define HOLD_TIMEOUTS 60u

/* Returns a voter that a query has ended, and that has not said since that it is ready, or else 0. */
static uint64_t awaited_victim(rguard_replica *rep)
{
    const struct rguard_deadly_queries *q = &rep->fault_messages.deadly;
    for (unsigned i = 0; i < q->n_victims; i++) {
        const uint64_t id = q->victims[i];
        if (id != rep->node.opt.id && rguard__conf_votes(rguard__newest_members(&rep->peers), id) &&
            !rguard__has_replied(rep, id, q->round)) {
            return id;
        }
    }
    return 0;
}

static void begin_hold(rguard_replica *rep, uint64_t victim, bool renews)
{
    struct rguard_deadly_queries *q = &rep->fault_messages.deadly;
    if (RGUARD_TEST_OFF("holds_queries")) {
        return;
    }
    const uint64_t now = rguard__now(&rep->node);
    unsigned i = 0;
    while (i < q->n_victims && q->victims[i] != victim) {
        i++;
    }
    if (i == q->n_victims && i < RGUARD_MAX_MEMBERS) {
        q->victims[q->n_victims++] = victim;
    }
    if (renews) {
        rguard__timeout_start(&q->awaited, now,
                              (uint64_t)HOLD_TIMEOUTS * rep->node.opt.election_ms);
    }
    q->hold = q->awaited;
    rguard__quorum_check_withdraw(rep);
    q->round = rep->quorum_check.round + 1;
}

void rguard__query_has_struck(rguard_replica *rep, const struct rguard_fault_message *w,
                              bool relays)
{
    struct rguard_deadly_queries *q = &rep->fault_messages.deadly;
    const uint64_t now = rguard__now(&rep->node), bytes = (w->fingerprint >> 32) - 1;
    const bool is_new = !rguard__refuses(&rep->node, &q->refused, w->fingerprint);
    const bool was_wary = rguard__timeout_runs(&q->wary, now);
    if (w->fingerprint == 0) {
        return;
    }
    const bool is_of_another = w->victim != 0 && w->victim != q->last_victim;
    if (is_new && is_of_another && w->fingerprint != q->last &&
        rguard__timeout_runs(&q->is_recent, now)) {
        rguard__timeout_start(&q->wary, now, WARY_MS);
    } else if (!was_wary && w->wary_ms != 0) {
        rguard__timeout_start(&q->wary, now, MIN(w->wary_ms, WARY_MS));
    }
    if (rguard__timeout_runs(&q->wary, now) && (relays || is_new || !was_wary)) {
        begin_hold(rep, w->victim, is_of_another || !was_wary);
    }
    if (!is_new) {
        q->last_victim = relays && is_of_another ? 0 : q->last_victim;
        return;
    }
    q->last = w->fingerprint;
    q->last_victim = w->victim;
    rguard__timeout_start(&q->is_recent, now, WARY_MS);
    rguard__refusal_add(&rep->node, &q->refused, w->fingerprint);
    rguard__say(&rep->node, RGUARD_LOG_WARN,
                "a query of %" PRIu64
                " bytes has ended a member's process, and is refused for %" PRIu64
                " ms; fix the engine",
                bytes, q->refused.any.until_ms - now);
    rguard__event(&rep->node, "refused_query", "\"bytes\":%" PRIu64, bytes);
    if (relays) {
        q->relayed = w->fingerprint;
        rguard__fault_messages_relay(rep, 0);
    }
}

static unsigned own_ends(const rguard_replica *rep)
{
    const struct rguard__end *end = &rep->recovery.last_end;
    return end->callback == RGUARD__CALLBACK_QUERY ? end->count : 0;
}

/* One kill or exit() blames no query, since it may have had another cause. */
void rguard__queries_start(rguard_replica *rep)
{
    const unsigned ends = own_ends(rep);
    const struct rguard_fault_message w = {
        .victim = rep->node.opt.id,
        .fingerprint = ends > 1 ? rep->recovery.last_end.subject : rguard__history()->query};
    rguard__query_has_struck(
        rep, &w, rguard__marker(&rep->node, RGUARD_MARKER_DAMAGED) != RGUARD_REPORTS_WANT_PEER);
    if (ends > 2) {
        const uint64_t ms =
            rguard__delay_ms(&rep->node, RGUARD_DELAY_QUERIES_AFTER_CRASHES, ends - 3);
        rguard__timeout_start(&rep->fault_messages.deadly.pause, rguard__now(&rep->node), ms);
        rguard__say(&rep->node, RGUARD_LOG_WARN,
                    "a query has ended this member %u times in a row, so it runs none for %" PRIu64
                    " ms",
                    ends, ms);
    }
}

void rguard__query_has_returned(rguard_replica *rep, int status)
{
    if (own_ends(rep) > 1 && status != RGUARD_ESTATE && status != RGUARD_EREFUSED) {
        rguard__ends_forget(&rep->apply.guard, RGUARD__TASK_QUERY);
    }
}

/* The last deadly query is refused beyond the pause, or its retry could come first and begin the next. */
bool rguard__pauses_queries(rguard_replica *rep)
{
    struct rguard_deadly_queries *q = &rep->fault_messages.deadly;
    if (q->pause.until_ms != 0 && !rguard__timeout_runs(&q->pause, rguard__now(&rep->node))) {
        q->pause = (struct rguard_timeout){0};
        rguard__refusal_add(&rep->node, &q->refused, rep->recovery.last_end.subject);
    }
    return q->pause.until_ms != 0;
}

bool rguard__query_fault_message(rguard_replica *rep, struct rguard_fault_message *out)
{
    const struct rguard_deadly_queries *q = &rep->fault_messages.deadly;
    const uint64_t now = rguard__now(&rep->node);
    const uint64_t victim =
        q->n_victims > 0 && !rep->quorum_check.has_served ? rep->node.opt.id : awaited_victim(rep);
    *out = (struct rguard_fault_message){
        .kind = RGUARD_FAULT_MESSAGE_QUERY,
        .victim = victim != 0 ? victim : q->last_victim,
        .wary_ms = rguard__timeout_runs(&q->wary, now) ? q->wary.until_ms - now : 0,
        .fingerprint = q->relayed};
    return rguard__refuses(&rep->node, &q->refused, q->relayed);
}

/* Once the victims are back, a member that cannot be spared waits only for its turn. A voter that is down
 * for another reason holds nothing up beyond that. */
void rguard__victims_tick(rguard_replica *rep)
{
    struct rguard_deadly_queries *q = &rep->fault_messages.deadly;
    const uint64_t now = rguard__now(&rep->node);
    if (q->n_victims == 0 || !rep->quorum_check.is_ready) {
        return;
    }
    const uint64_t victim = awaited_victim(rep);
    if (victim != 0 && rguard__timeout_runs(&q->awaited, now)) {
        rguard__ask_member(rep, victim);
    } else {
        q->n_victims = 0;
        q->hold.until_ms = MIN(q->hold.until_ms, now + rep->node.opt.election_ms);
    }
}

bool rguard__holds_queries(rguard_replica *rep)
{
    struct rguard_deadly_queries *q = &rep->fault_messages.deadly;
    if (q->hold.until_ms == 0) {
        return false;
    }
    const uint64_t now = rguard__now(&rep->node);
    if (!rguard__timeout_runs(&q->hold, now) ||
        rguard__may_remedy(rep, RGUARD_REMEDY_RISK_CRASH, 0)) {
        q->hold = (struct rguard_timeout){0};
        rguard__quorum_check_withdraw(rep);
        return false;
    }
    if (rguard__timeout_runs(&q->is_logged, now)) {
        return true;
    }
    rguard__timeout_start(&q->is_logged, now, WARY_MS);
    rguard__say(
        &rep->node, RGUARD_LOG_WARN,
        "different queries have ended members' processes, so this replica holds its queries back "
        "while the cluster cannot spare it; fix the engine");
    return true;
}
