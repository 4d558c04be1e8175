/* SPDX-License-Identifier: Apache-2.0 */
/* Computes the times of a recovery from the traces. A notice is the handover message.
 *
 *   T0 fault -> T1 detected -> T2 contained -> T3 notice sent            victim
 *                                 |               `-> T3' received -> T6 candidate -> T7 leader
 *                                 |                                                    |
 *                                 |                          T8 first acknowledged write
 *                                 `-> T4 log verified -> T5 rolled back -> T9 serving
 *                                                                             |
 *                               T11 all replicas hold one digest at one index
 *                                                                             |
 *                               caught up: the victim keeps pace with new entries
 *
 * Nothing here guesses: a time that has no record is 0 and its phase is null in the report. */
#include "trial.h"

#include <math.h>
#include <raftguard/raftlog.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "guard/support/testing.h"
#include "text.h"

static const struct rguard_trace_record *first_after(const struct cv_events *e, uint32_t event,
                                                     uint64_t ns)
{
    for (size_t i = 0; i < e->n; i++) {
        if (e->v[i].event == event && e->v[i].ns >= ns) {
            return &e->v[i];
        }
    }
    return NULL;
}

uint64_t cv_event_after(const struct cv_events *e, uint32_t event, uint64_t ns)
{
    const struct rguard_trace_record *r = ns != 0 ? first_after(e, event, ns) : NULL;
    return r != NULL ? r->ns : 0;
}

/* The failpoint that has allocated the block has fired first. */
uint64_t cv_overran_at(const struct cv_events *e, uint64_t ns)
{
    const uint64_t allocated = cv_event_after(e, RGUARD_TRACE_FAULT, ns);
    return allocated != 0 ? cv_event_after(e, RGUARD_TRACE_FAULT, allocated + 1) : 0;
}

uint64_t cv_poisoned_at(const struct cv_events *e)
{
    for (size_t i = 0; i < e->n; i++) {
        if (e->v[i].event == RGUARD_TRACE_LADDER && e->v[i].b == RGUARD_LADDER_POISONED) {
            return e->v[i].ns;
        }
    }
    return 0;
}

bool cv_lacks_snapshots(const struct cv_events *e)
{
    const struct rguard_trace_record *start = first_after(e, RGUARD_TRACE_START, 0);
    return start != NULL && start->b == RGUARD_TRACE_SAVES_NO;
}

uint64_t cv_events_since(const struct cv_events *e, uint32_t event, uint64_t ns)
{
    uint64_t n = 0;
    for (size_t i = 0; i < e->n; i++) {
        n += e->v[i].event == event && e->v[i].ns >= ns;
    }
    return n;
}

uint64_t cv_acked_since(const struct cv_trial *t, uint64_t ns)
{
    uint64_t n = 0;
    for (size_t i = 0; i < t->ops.n; i++) {
        const struct cv_op *op = &t->ops.v[i];
        n += op->kind != CV_GET_REGISTER && op->outcome == CV_OK && op->invoke > ns;
    }
    return n;
}

uint64_t cv_applied_by(const struct cv_trial *t, uint64_t ns)
{
    uint64_t top = 0;
    for (unsigned n = 0; n < t->nodes; n++) {
        for (size_t i = 0; i < t->ev[n].n; i++) {
            const struct rguard_trace_record *r = &t->ev[n].v[i];
            top =
                r->event == RGUARD_TRACE_APPLIED && r->ns <= ns && r->index > top ? r->index : top;
        }
    }
    return top;
}

/* Returns the latest record of @event between the times @from and @to, inclusive, or NULL. */
static const struct rguard_trace_record *last_between(const struct cv_events *e, uint32_t event,
                                                      uint64_t from, uint64_t to)
{
    for (size_t i = e->n; i-- > 0;) {
        if (e->v[i].event == event && e->v[i].ns >= from && e->v[i].ns <= to) {
            return &e->v[i];
        }
    }
    return NULL;
}

static void measure_victim(const struct cv_trial *t, struct cv_times *m)
{
    const struct cv_events *e = &t->ev[t->victim - 1];
    m->fault = t->older_block ? cv_overran_at(e, t->inject_ns)
               : t->fault_class != CV_FAULT_MEMORY && !t->by_failpoint
                   ? t->inject_ns
                   : cv_event_after(e, RGUARD_TRACE_FAULT, t->inject_ns);
    if (m->fault == 0) {
        return;
    }
    const struct rguard_trace_record *snapshot = first_after(e, RGUARD_TRACE_SNAPSHOT, m->fault);
    if (snapshot != NULL) {
        m->snapshot = snapshot->ns;
        m->snapshot_error = -(int)snapshot->a;
    }
    /* The baseline's engine lives in arenas too, and their allocator leaves a record of what it
     * refuses. Neither libraft nor the engine hears of that: it is no detection. */
    m->detected = t->guarded ? cv_event_after(e, RGUARD_TRACE_DETECTED, m->fault) : 0;
    m->contained = cv_event_after(e, RGUARD_TRACE_CONTAINED, m->fault);
    m->notice_sent = cv_event_after(e, RGUARD_TRACE_NOTICE_SENT, m->fault);
    m->restarted = cv_event_after(e, RGUARD_TRACE_START, m->fault);
    m->unnoticed = t->fault_class == CV_FAULT_MEMORY && m->detected == 0 && m->restarted == 0 &&
                   t->victim_down_ns == 0;
    m->survived = m->unnoticed && t->bad_read[0] != '\0';
    m->unnoticed &= !m->survived;
    /* A restarted process verifies its log before it records START, so the search begins at the
     * end of the old one. If it restarts in place there is no exit, but only its last record. */
    const uint64_t died = cv_event_after(e, RGUARD_TRACE_DIED, m->fault);
    m->down = t->victim_down_ns != 0 ? t->victim_down_ns : died != 0 ? died : m->restarted;
    uint64_t from = m->restarted != 0 ? m->down : m->contained;
    m->wal_verified = cv_event_after(e, RGUARD_TRACE_WAL_VERIFIED, from);
    m->rolled_back = cv_event_after(e, RGUARD_TRACE_ROLLED_BACK, from);
    m->serving = cv_event_after(e, RGUARD_TRACE_SERVING, from);
}

/* Finds the first acknowledged write after the fault (T8), and the election before it. If the
 * leader had to go, only a write counts whose node had won a later term by then. Otherwise any
 * write counts. */
static void measure_recovery(const struct cv_trial *t, struct cv_times *m)
{
    for (size_t i = 0; i < t->ops.n; i++) {
        const struct cv_op *op = &t->ops.v[i];
        if (op->kind == CV_GET_REGISTER || op->outcome != CV_OK) {
            continue;
        }
        if (op->reply <= m->fault && op->reply > m->last_ack_before) {
            m->last_ack_before = op->reply;
        }
        if (op->invoke <= m->fault || (m->first_ack != 0 && op->reply >= m->first_ack)) {
            continue;
        }
        if (t->leader_fault && t->untraced && op->term <= t->term0) {
            continue;
        }
        if (t->leader_fault && !t->untraced) {
            const struct rguard_trace_record *r =
                last_between(&t->ev[op->node - 1], RGUARD_TRACE_LEADER, m->fault, op->reply);
            if (r == NULL || r->term <= t->term0) {
                continue;
            }
            m->winner = op->node;
            m->leader = r->ns;
            m->term = r->term;
        }
        m->first_ack = op->reply;
    }
    if (m->winner == 0) {
        return;
    }
    const struct cv_events *e = &t->ev[m->winner - 1];
    const struct rguard_trace_record *candidate =
        last_between(e, RGUARD_TRACE_CANDIDATE, m->fault, m->leader);
    if (candidate != NULL) {
        const struct rguard_trace_record *notice =
            last_between(e, RGUARD_TRACE_NOTICE_RECV, m->fault, candidate->ns);
        m->candidate = candidate->ns;
        m->notice_recv = notice != NULL ? notice->ns : 0;
        m->by_notice = notice != NULL && candidate->a == 1;
    }
}

/* ---- convergence ----------------------------------------------------------------------------- */

/* Returns the time from which the victim's state can be trusted again, or 0 if it cannot yet. That
 * is the end of a lasting fault, the restart, or the end of containment after a rollback. A
 * baseline never rolls back, nor does a node that survives a bad read, so there it is the restart
 * or the fault itself. */
static uint64_t recovered_at(const struct cv_trial *t, const struct cv_times *m)
{
    if (t->lifted_ns != 0) {
        return t->lifted_ns;
    }
    if (!t->guarded || m->survived) {
        return m->restarted != 0 ? m->restarted : t->fault_class == CV_FAULT_MEMORY ? m->fault : 0;
    }
    uint64_t at = m->restarted != 0 ? m->restarted : m->rolled_back;
    if (at == 0) {
        return 0;
    }
    if (m->contained != 0 && m->contained < at && m->restarted == 0) {
        /* The same process went on: it must have left containment as well. */
        uint64_t probation = 0;
        const struct cv_events *e = &t->ev[t->victim - 1];
        for (size_t i = 0; i < e->n && probation == 0; i++) {
            if (e->v[i].ns >= at && (e->v[i].event == RGUARD_TRACE_SERVING ||
                                     e->v[i].event == RGUARD_TRACE_PROBATION_END)) {
                probation = e->v[i].ns;
            }
        }
        return probation;
    }
    return at;
}

struct applied
{
    /* The entry was applied at @ns, with this digest. @ns is 0 if it was not applied. */
    uint64_t ns, digest;
};

/* Returns a table, one row for each node, with the first apply of each of the @span indexes from
 * @first_index on. The caller frees it. */
static struct applied *applied_table(const struct cv_trial *t, uint64_t first_index, size_t span,
                                     const struct cv_times *m)
{
    struct applied *table = cv_grow(NULL, span * t->nodes * sizeof *table);
    memset(table, 0, span * t->nodes * sizeof *table);
    uint64_t victim_from = m->restarted != 0 ? m->restarted : m->rolled_back;
    for (unsigned n = 0; n < t->nodes; n++) {
        uint64_t from = n + 1 == t->victim ? victim_from : 0;
        for (size_t i = 0; i < t->ev[n].n; i++) {
            const struct rguard_trace_record *r = &t->ev[n].v[i];
            if (r->event != RGUARD_TRACE_APPLIED || r->ns < from || r->index < first_index ||
                r->index - first_index >= span) {
                continue;
            }
            struct applied *a = &table[n * span + (r->index - first_index)];
            if (a->ns == 0) {
                *a = (struct applied){r->ns, r->a};
            }
        }
    }
    return table;
}

static void measure_convergence(const struct cv_trial *t, struct cv_times *m)
{
    uint64_t past = recovered_at(t, m);
    if (past == 0) {
        return;
    }
    uint64_t first_index = cv_applied_by(t, t->lifted_ns != 0 ? t->lifted_ns : m->fault);
    uint64_t top = cv_applied_by(t, UINT64_MAX);
    if (first_index == 0 || t->lifted_ns != 0 || m->survived ||
        (!t->guarded && m->restarted == 0)) {
        /* Nothing was rolled back, so entries applied before the fault say nothing about the state
         * now. */
        first_index++;
    }
    if (t->repeat != CV_ONCE) {
        /* Replicas that agree on the entry before the guilty one have not got past the bug. */
        first_index = t->guilty_index;
    }
    if (top < first_index) {
        return;
    }
    size_t span = (size_t)(top - first_index) + 1;
    struct applied *table = applied_table(t, first_index, span, m);
    for (size_t i = 0; i < span; i++) {
        uint64_t at = past;
        bool equal = true;
        for (unsigned n = 0; n < t->nodes && equal; n++) {
            const struct applied *a = &table[n * span + i];
            equal = a->ns != 0 && a->digest == table[i].digest;
            at = a->ns > at ? a->ns : at;
        }
        if (equal && (m->converged == 0 || at < m->converged)) {
            m->converged = at;
            m->converged_index = first_index + i;
        }
    }
    free(table);
}

/* Finds when the cluster was whole again. Convergence does not say that: the victim may then still
 * lack all that the others have committed since the fault, and another node may restart later. */
static void measure_catching_up(const struct cv_trial *t, struct cv_times *m)
{
    uint64_t since = MAX(m->converged, t->last_exit_ns);
    for (unsigned n = 0; n < t->nodes; n++) {
        const struct rguard_trace_record *start =
            last_between(&t->ev[n], RGUARD_TRACE_START, since, UINT64_MAX);
        since = start != NULL ? start->ns : since;
    }
    const uint64_t old = cv_applied_by(t, since);
    const size_t span = (size_t)(cv_applied_by(t, UINT64_MAX) - old);
    struct applied *table = span != 0 ? applied_table(t, old + 1, span, m) : NULL;
    for (size_t i = 0; i < span && m->caught_up == 0; i++) {
        uint64_t first = UINT64_MAX, last = 0;
        bool equal = true;
        for (unsigned n = 0; n < t->nodes; n++) {
            const struct applied *a = &table[n * span + i];
            equal &= a->ns != 0 && a->digest == table[i].digest;
            first = MIN(first, a->ns);
            last = MAX(last, a->ns);
        }
        m->caught_up = equal && last - first <= CV_LAG_MS * 1000000ull ? last : 0;
    }
    free(table);
}

/* Finds etcd's convergence: the first write that the restarted victim acknowledges. An etcd node
 * does that only when it has applied the write, and so all earlier ones. */
static void measure_return(const struct cv_trial *t, struct cv_times *m)
{
    for (size_t i = 0; i < t->ops.n && t->victim_down_ns != 0; i++) {
        const struct cv_op *op = &t->ops.v[i];
        if (op->node == t->victim && op->outcome == CV_OK && op->invoke > t->victim_down_ns &&
            (m->converged == 0 || op->reply < m->converged)) {
            m->converged = m->caught_up = op->reply;
        }
    }
}

void cv_measure(const struct cv_trial *t, struct cv_times *out)
{
    *out = (struct cv_times){0};
    RGUARD_ASSERT(t->victim >= 1 && t->victim <= t->nodes && t->nodes <= CV_MAX_NODES);
    measure_victim(t, out);
    if (out->fault != 0) {
        measure_recovery(t, out);
        (t->untraced ? measure_return : measure_convergence)(t, out);
    }
    if (out->converged != 0 && !t->untraced) {
        measure_catching_up(t, out);
    }
}

double cv_ms(uint64_t from, uint64_t to)
{
    return from != 0 && to != 0 ? ((double)to - (double)from) / 1e6 : (double)NAN;
}

double cv_recovery_end_ms(const struct cv_times *m)
{
    const uint64_t steps[] = {m->first_ack, m->converged,   m->caught_up,
                              m->serving,   m->rolled_back, m->restarted};
    double end = 0;
    for (size_t i = 0; i < sizeof steps / sizeof *steps; i++) {
        end = fmax(end, cv_ms(m->fault, steps[i]));
    }
    return end;
}

/* ---- the trial itself ------------------------------------------------------------------------ */

void cv_bits_set(struct cv_bits *b, size_t i)
{
    if (i / 64 >= b->n) {
        size_t n = (i / 64 + 1) * 2;
        b->words = cv_grow(b->words, n * sizeof *b->words);
        memset(b->words + b->n, 0, (n - b->n) * sizeof *b->words);
        b->n = n;
    }
    b->words[i / 64] |= 1ull << (i % 64);
}

bool cv_bits_get(const struct cv_bits *b, size_t i)
{
    return i / 64 < b->n && (b->words[i / 64] >> (i % 64) & 1) != 0;
}

void cv_trial_free(struct cv_trial *t)
{
    for (unsigned n = 0; n < CV_MAX_NODES; n++) {
        cv_events_free(&t->ev[n]);
        free(t->in_log[n].words);
    }
    free(t->in_state.words);
    free(t->ops.v);
    *t = (struct cv_trial){0};
}
