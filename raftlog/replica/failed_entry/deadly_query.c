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
 * Invariant: no hold lasts longer than HOLD_TIMEOUTS after the last end that has hit another member than the one
 * before. */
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

/* Holds the queries back, and awaits the return of @victim. Unless it @renews the hold, that ends no later than the
 * last one would have. */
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
    /* The replies so far may be older than the end of the victim. */
    rguard__quorum_check_withdraw(rep);
    q->round = rep->quorum_check.round + 1;
}

/* Returns true if the query in @msg has ended a known member, and the last query has not ended that one alone. */
static bool has_other_victim(const struct rguard_deadly_queries *q,
                             const struct rguard_fault_message *msg)
{
    return msg->victim != 0 && msg->victim != q->last_victim;
}

/* Returns true if the query in @msg, which is not refused yet, shows that refusals do not protect the cluster. */
static bool makes_wary(const struct rguard_deadly_queries *q,
                       const struct rguard_fault_message *msg, uint64_t now)
{
    /* Queries that end only one member say nothing about the others. */
    if (!has_other_victim(q, msg)) {
        return false;
    }
    /* A refusal is enough against a query that comes again with the same text. */
    if (msg->fingerprint == q->last) {
        return false;
    }
    return rguard__timeout_runs(&q->is_recent, now);
}

void rguard__query_has_struck(rguard_replica *rep, const struct rguard_fault_message *msg,
                              bool relays)
{
    struct rguard_deadly_queries *q = &rep->fault_messages.deadly;
    const uint64_t now = rguard__now(&rep->node), bytes = (msg->fingerprint >> 32) - 1;
    const bool is_new = !rguard__refuses(&rep->node, &q->refused, msg->fingerprint);
    const bool was_wary = rguard__timeout_runs(&q->wary, now);
    if (msg->fingerprint == 0) {
        return;
    }
    const bool is_of_another = has_other_victim(q, msg);
    if (is_new && makes_wary(q, msg, now)) {
        rguard__timeout_start(&q->wary, now, WARY_MS);
    } else if (!was_wary && msg->wary_ms != 0) {
        /* The sender is wary. This member may have missed the first query, or forgotten it in a restart. */
        rguard__timeout_start(&q->wary, now, MIN(msg->wary_ms, WARY_MS));
    }
    /* A report at first hand is of a new end, even if the query is refused here already. One that was passed on may
     * only repeat what this member has acted on. */
    const bool is_news = relays || is_new || !was_wary;
    if (rguard__timeout_runs(&q->wary, now) && is_news) {
        /* A single member that keeps ending must not keep the others' queries back for ever. */
        begin_hold(rep, msg->victim, is_of_another || !was_wary);
    }
    if (!is_new) {
        /* The query has now ended several members, so any next victim counts as another. */
        if (relays && is_of_another) {
            q->last_victim = 0;
        }
        return;
    }
    q->last = msg->fingerprint;
    q->last_victim = msg->victim;
    rguard__timeout_start(&q->is_recent, now, WARY_MS);
    rguard__refusal_add(&rep->node, &q->refused, msg->fingerprint);
    rguard__say(&rep->node, RGUARD_LOG_WARN,
                "a query of %" PRIu64
                " bytes has ended a member's process, and is refused for %" PRIu64
                " ms; fix the engine",
                bytes, q->refused.any.until_ms - now);
    rguard__event(&rep->node, "refused_query", "\"bytes\":%" PRIu64, bytes);
    if (relays) {
        q->relayed = msg->fingerprint;
        rguard__fault_messages_relay(rep, 0);
    }
}

/* Returns how many times in a row this member's process has ended in a query. */
static unsigned own_ends(const rguard_replica *rep)
{
    const struct rguard__end *end = &rep->recovery.last_end;
    return end->callback == RGUARD__CALLBACK_QUERY ? end->count : 0;
}

/* One kill or exit() blames no query, since it may have had another cause. */
void rguard__queries_start(rguard_replica *rep)
{
    const unsigned ends = own_ends(rep);
    const struct rguard_fault_message msg = {
        .victim = rep->node.opt.id,
        .fingerprint = ends > 1 ? rep->recovery.last_end.subject : rguard__history()->query};
    /* If the engine keeps reporting a corrupt file, the cause may lie in this member's files alone. So the peers are
     * not told to refuse the query. */
    rguard__query_has_struck(
        rep, &msg, rguard__marker(&rep->node, RGUARD_MARKER_DAMAGED) != RGUARD_REPORTS_WANT_PEER);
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
    /* With either of these two errors, the query may not have run at all. */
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

/* Returns the member that the peers are to await, or else the last that a query has ended, or 0. */
static uint64_t victim_to_name(rguard_replica *rep)
{
    const struct rguard_deadly_queries *q = &rep->fault_messages.deadly;
    /* A member that has not served since its start is not back yet itself. */
    const bool is_awaited = q->n_victims > 0 && !rep->quorum_check.has_served;
    const uint64_t victim = is_awaited ? rep->node.opt.id : awaited_victim(rep);
    return victim != 0 ? victim : q->last_victim;
}

bool rguard__query_fault_message(rguard_replica *rep, struct rguard_fault_message *out)
{
    const struct rguard_deadly_queries *q = &rep->fault_messages.deadly;
    const uint64_t now = rguard__now(&rep->node);
    const uint64_t victim = victim_to_name(rep);
    *out = (struct rguard_fault_message){
        .kind = RGUARD_FAULT_MESSAGE_QUERY,
        .victim = victim,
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
