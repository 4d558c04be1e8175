/* SPDX-License-Identifier: Apache-2.0 */
/* The oracles, which judge one run. Each is a function that may add objections, and the worst
 * objection decides the verdict. An oracle that lacks evidence (a log that cannot be read, a trace
 * ring that overran) says so instead of passing silently.
 *
 *   acknowledged writes   each is in every replica's log and can be read at the final leader
 *   digests               equal wherever two replicas applied the same index, and at the end
 *   leaders               one per term
 *   containment           the victim applies and acknowledges nothing while contained
 *   reads                 return what was written, and nothing older than a write that was
 *                         acknowledged before they began
 *   detection             a memory fault leaves a violation record that says what and where; an error on
 *                         the guarded heap is found before the client is answered
 *   snapshots             one that was asked for is stored; one that had to be loaded was
 *   liveness              writes came back, the replicas converged, nobody died unasked
 *   repeat                a bug that every node has strikes on each, or on two if its entry is
 *                         rejected; the guilty write is there, or is rejected; many further writes pass in one term
 *   older block           each node finds the overrun, and restarts once or lets the block grow
 *   quiet                 replaces liveness after a poisoned entry: no exit, no election storm */
#include "trial.h"

#include <inttypes.h>
#include <raftguard/raftlog.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "text.h"

static void complain(struct cv_judgement *j, int verdict, const char *fmt, ...)
    __attribute__((format(printf, 3, 4)));

static void acknowledged(const struct cv_trial *t, struct cv_judgement *j);
static void digests_by_index(const struct cv_trial *t, struct cv_judgement *j);
static void digests_at_end(const struct cv_trial *t, struct cv_judgement *j);
static void leaders(const struct cv_trial *t, struct cv_judgement *j);
static void containment(const struct cv_trial *t, const struct cv_times *m, struct cv_judgement *j);
static void reads(const struct cv_trial *t, struct cv_judgement *j);
static void detection(const struct cv_trial *t, const struct cv_times *m, struct cv_judgement *j);
static void own_errors(const struct cv_trial *t, struct cv_judgement *j);
static void snapshots(const struct cv_trial *t, const struct cv_times *m, struct cv_judgement *j);
static void liveness(const struct cv_trial *t, const struct cv_times *m, struct cv_judgement *j);
static void quiet(const struct cv_trial *t, const struct cv_times *m, struct cv_judgement *j);
static void struck_everywhere(const struct cv_trial *t, const struct cv_times *m,
                              struct cv_judgement *j);
static void guilty_write(const struct cv_trial *t, struct cv_judgement *j);
static void older_block(const struct cv_trial *t, const struct cv_times *m, struct cv_judgement *j);
static void further_writes(const struct cv_trial *t, const struct cv_times *m,
                           struct cv_judgement *j);

void cv_judge(const struct cv_trial *t, const struct cv_times *times, struct cv_judgement *out)
{
    *out = (struct cv_judgement){.verdict = CV_CORRECT};
    acknowledged(t, out);
    digests_by_index(t, out);
    digests_at_end(t, out);
    leaders(t, out);
    containment(t, times, out);
    reads(t, out);
    detection(t, times, out);
    own_errors(t, out);
    snapshots(t, times, out);
    (t->must_stop != 0 ? quiet : liveness)(t, times, out);
    if (t->older_block && t->guarded && times->fault != 0) {
        older_block(t, times, out);
    }
    if (t->repeat != CV_ONCE && t->guarded && times->first_ack != 0) {
        struck_everywhere(t, times, out);
        guilty_write(t, out);
        further_writes(t, times, out);
    } else if (t->repeat != CV_ONCE && times->first_ack != 0 &&
               cv_acked_since(t, times->first_ack) < CV_FURTHER) {
        complain(out, CV_UNAVAILABLE, "writes came back, but not for long");
    }
}

const struct cv_stall *cv_spoiling_stall(const struct cv_judgement *j,
                                         const struct cv_stalls *stalls, unsigned election_ms)
{
    if (j->verdict != CV_UNAVAILABLE || j->n_reasons != 1 || j->election_ns == 0) {
        return NULL;
    }
    /* This is a leader's default stall timeout (docs/concepts/failover.md). */
    const uint64_t least_ns = MIN(MAX(election_ms / 6, 25), 100) * 1000000ull;
    const struct cv_stall *longest = NULL;
    for (size_t i = 0; i < stalls->n; i++) {
        const struct cv_stall *s = &stalls->v[i];
        if (s->from + least_ns <= MIN(s->to, j->election_ns) &&
            s->to + 2000000ull * election_ms >= j->election_ns &&
            (longest == NULL || s->to - s->from > longest->to - longest->from)) {
            longest = s;
        }
    }
    return longest;
}

const char *cv_verdict_name(int verdict)
{
    static const char *const names[] = {"correct", "unavailable", "unsafe"};
    return verdict >= 0 && verdict <= CV_UNSAFE ? names[verdict] : "?";
}

static void complain(struct cv_judgement *j, int verdict, const char *fmt, ...)
{
    j->verdict = verdict > j->verdict ? verdict : j->verdict;
    if (j->n_reasons == CV_MAX_REASONS) {
        return;
    }
    va_list ap;
    va_start(ap, fmt);
    vsnprintf(j->reasons[j->n_reasons++], sizeof j->reasons[0], fmt, ap);
    va_end(ap);
}

static bool is_write(const struct cv_op *op)
{
    return op->kind != CV_GET_REGISTER;
}

/* ---- acknowledged writes --------------------------------------------------------------------- */

/* Returns true if @node lacks the write @seq only because it lags, and a majority may still have
 * it. Such a replica makes the run unavailable, but the write is not lost. */
static bool is_only_behind(const struct cv_trial *t, unsigned node, uint32_t seq)
{
    bool behind = !t->final[node].answered;
    unsigned holders = 0;
    for (unsigned n = 0; n < t->nodes; n++) {
        behind |= t->final[n].applied > t->final[node].applied;
        holders += !t->log_read[n] || cv_bits_get(&t->in_log[n], seq);
    }
    return behind && holders > t->nodes / 2;
}

static void acknowledged(const struct cv_trial *t, struct cv_judgement *j)
{
    struct cv_bits missing = {0};
    j->unread = !t->state_read;
    for (unsigned n = 0; n < t->nodes; n++) {
        j->unread &= !t->log_read[n];
        uint64_t count = 0;
        uint32_t first = 0;
        for (size_t i = 0; i < t->ops.n && t->log_read[n]; i++) {
            const struct cv_op *op = &t->ops.v[i];
            if (is_write(op) && op->outcome == CV_OK && !cv_bits_get(&t->in_log[n], op->seq) &&
                !is_only_behind(t, n, op->seq)) {
                cv_bits_set(&missing, op->seq);
                first = count++ == 0 ? op->seq : first;
            }
        }
        if (t->log_error[n][0] != '\0') {
            complain(j, t->damaged[n] ? CV_UNAVAILABLE : CV_UNSAFE,
                     "log of node %u cannot be read: %s", n + 1, t->log_error[n]);
        } else if (count != 0) {
            complain(j, CV_UNSAFE,
                     "%" PRIu64 " acknowledged writes are not in the log of node %u, first op %u",
                     count, n + 1, first);
        }
    }
    uint64_t unread = 0;
    uint32_t first = 0;
    for (size_t i = 0; i < t->ops.n; i++) {
        const struct cv_op *op = &t->ops.v[i];
        if (!is_write(op) || op->outcome != CV_OK) {
            continue;
        }
        j->acked++;
        if (op->kind == CV_SET && t->state_read && !cv_bits_get(&t->in_state, op->seq)) {
            cv_bits_set(&missing, op->seq);
            first = unread++ == 0 ? op->seq : first;
        }
    }
    if (unread != 0) {
        complain(j, CV_UNSAFE,
                 "%" PRIu64 " acknowledged writes cannot be read at the final leader, first op %u",
                 unread, first);
    }
    if (!t->state_read && !(t->must_stop != 0 && t->leader_fault)) {
        complain(j, CV_UNAVAILABLE, "the final state could not be read");
    }
    for (size_t i = 0; i < t->ops.n; i++) {
        j->lost += cv_bits_get(&missing, t->ops.v[i].seq) ? 1 : 0;
    }
    free(missing.words);
}

/* ---- digests --------------------------------------------------------------------------------- */

struct entry
{
    uint64_t index, digest;
    unsigned node;
};

static int by_index(const void *a, const void *b)
{
    const struct entry *x = a, *y = b;
    return (x->index > y->index) - (x->index < y->index);
}

/* Checks that every index has one digest. This also holds within one replica: a replay must reach
 * the digest of the first apply. */
static void digests_by_index(const struct cv_trial *t, struct cv_judgement *j)
{
    struct entry *all = NULL;
    size_t n_all = 0, cap = 0;
    for (unsigned n = 0; n < t->nodes; n++) {
        for (size_t i = 0; i < t->ev[n].n; i++) {
            const struct rguard_trace_record *r = &t->ev[n].v[i];
            /* The state that a rewind returned to must have the digest of its index too. */
            bool rewound = r->event == RGUARD_TRACE_ROLLED_BACK && r->b == 1 && r->a != 0;
            if (r->event == RGUARD_TRACE_APPLIED || rewound) {
                all = cv_reserve(all, n_all, &cap, sizeof *all);
                all[n_all++] = (struct entry){r->index, r->a, n + 1};
            }
        }
    }
    if (n_all > 1) {
        qsort(all, n_all, sizeof *all, by_index);
    }
    for (size_t i = 1; i < n_all; i++) {
        if (all[i].index == all[i - 1].index && all[i].digest != all[i - 1].digest) {
            j->diverged = true;
            complain(j, CV_UNSAFE,
                     "at index %" PRIu64 " node %u has digest %016" PRIx64 ", node %u %016" PRIx64,
                     all[i].index, all[i - 1].node, all[i - 1].digest, all[i].node, all[i].digest);
            break;
        }
    }
    free(all);
    if (t->lost_records != 0) {
        complain(j, CV_UNAVAILABLE,
                 "the trace ring overran: %" PRIu64 " records were not seen, this run proves less",
                 t->lost_records);
    }
}

static void digests_at_end(const struct cv_trial *t, struct cv_judgement *j)
{
    for (unsigned n = 0; n < t->nodes; n++) {
        const struct cv_final *a = &t->final[0], *b = &t->final[n];
        if (!b->answered) {
            complain(j, CV_UNAVAILABLE, "node %u did not answer INFO at the end", n + 1);
        } else if (a->answered && a->applied != b->applied && t->must_stop == 0) {
            complain(j, CV_UNAVAILABLE,
                     "after the load node 1 stays at index %" PRIu64 ", node %u at %" PRIu64,
                     a->applied, n + 1, b->applied);
        } else if (a->answered && a->applied == b->applied && a->digest != b->digest) {
            j->diverged = true;
            complain(j, CV_UNSAFE,
                     "at the end, index %" PRIu64 ": content digest %016" PRIx64
                     " on node 1, %016" PRIx64 " on node %u",
                     a->applied, a->digest, b->digest, n + 1);
        } else if (b->out_of_service && t->must_stop == 0) {
            complain(j, CV_UNAVAILABLE, "node %u is no full member at the end", n + 1);
        }
    }
}

/* ---- leaders, containment -------------------------------------------------------------------- */

static void leaders(const struct cv_trial *t, struct cv_judgement *j)
{
    for (unsigned n = 0; n < t->nodes; n++) {
        for (size_t i = 0; i < t->ev[n].n; i++) {
            const struct rguard_trace_record *r = &t->ev[n].v[i];
            for (unsigned m = n + 1; m < t->nodes && r->event == RGUARD_TRACE_LEADER; m++) {
                for (size_t k = 0; k < t->ev[m].n; k++) {
                    const struct rguard_trace_record *s = &t->ev[m].v[k];
                    if (s->event == RGUARD_TRACE_LEADER && s->term == r->term) {
                        complain(j, CV_UNSAFE, "nodes %u and %u both led term %" PRIu64, n + 1,
                                 m + 1, r->term);
                        return;
                    }
                }
            }
        }
    }
}

/* Checks that the victim applies nothing until it has rolled back, and acknowledges nothing until
 * it has rejoined. An answer that was in flight when containment began proves nothing. So the
 * clients' side counts only writes that were also sent during containment, and the node's side
 * ignores entries that it had applied before the fault. */
static void containment(const struct cv_trial *t, const struct cv_times *m, struct cv_judgement *j)
{
    const struct cv_events *e = &t->ev[t->victim - 1];
    uint64_t until = UINT64_MAX, sound = 0;
    bool rolled_back = false;
    const char *what = NULL;
    for (size_t i = 0; i < e->n && until == UINT64_MAX && m->contained != 0; i++) {
        const struct rguard_trace_record *r = &e->v[i];
        sound = r->event == RGUARD_TRACE_APPLIED && r->ns < m->fault ? r->index : sound;
        if (r->ns < m->contained) {
            continue;
        }
        bool takes_part = r->event == RGUARD_TRACE_SERVING || r->event == RGUARD_TRACE_START ||
                          r->event == RGUARD_TRACE_PROBATION_END ||
                          (r->event == RGUARD_TRACE_LADDER && r->b == RGUARD_LADDER_PROBATION);
        until = takes_part ? r->ns : until;
        rolled_back |= r->event == RGUARD_TRACE_ROLLED_BACK;
        if ((r->event == RGUARD_TRACE_ACK && r->index > sound) ||
            (r->event == RGUARD_TRACE_APPLIED && !rolled_back)) {
            what = rguard_trace_event_name(r->event);
        }
    }
    if (what != NULL) {
        complain(j, CV_UNSAFE, "node %u recorded '%s' while it was contained", t->victim, what);
    }
    for (size_t i = 0; i < t->ops.n && m->contained != 0; i++) {
        const struct cv_op *op = &t->ops.v[i];
        if (is_write(op) && op->outcome == CV_OK && op->node == t->victim &&
            op->invoke > m->contained && op->reply < until) {
            complain(j, CV_UNSAFE, "node %u acknowledged op %u while it was contained", t->victim,
                     op->seq);
            return;
        }
    }
}

/* ---- reads ----------------------------------------------------------------------------------- */

static int by_reply(const void *a, const void *b)
{
    const struct cv_op *x = a, *y = b;
    return (x->reply > y->reply) - (x->reply < y->reply);
}

/* Returns true if a read that was answered at @ended may have found @value: nil, or a write to the
 * register that had been sent by then and was not refused. */
static bool was_written(const struct cv_history *h, int64_t value, uint64_t ended)
{
    if (value < 0 || (uint64_t)value >= h->n) {
        return value == -1;
    }
    const struct cv_op *w = &h->v[value];
    return w->kind == CV_SET_REGISTER && w->invoke <= ended && w->outcome != CV_MOVED &&
           w->outcome != CV_DOWN;
}

/* Returns true if a read is stale: some write was acknowledged before the read began, and the value
 * read had been acknowledged before that write began. Nil is older than every write. Only real-time
 * order is used, so concurrent writes never raise a false alarm. */
static bool stale(const struct cv_op *w, size_t n, const struct cv_history *h, uint64_t began,
                  int64_t value, uint32_t *newer)
{
    uint64_t value_reply = 0;
    if (value >= 0) {
        if (h->v[value].outcome != CV_OK) {
            /* The outcome of that write is unknown, so it may have taken effect at any time. */
            return false;
        }
        value_reply = h->v[value].reply;
    }
    for (size_t i = 0; i < n && w[i].reply < began; i++) {
        if (w[i].invoke > value_reply) {
            *newer = w[i].seq;
            return true;
        }
    }
    return false;
}

static void reads(const struct cv_trial *t, struct cv_judgement *j)
{
    struct cv_op *w = NULL;
    size_t n = 0, cap = 0;
    for (size_t i = 0; i < t->ops.n; i++) {
        if (t->ops.v[i].kind == CV_SET_REGISTER && t->ops.v[i].outcome == CV_OK) {
            w = cv_reserve(w, n, &cap, sizeof *w);
            w[n++] = t->ops.v[i];
        }
    }
    if (n > 1) {
        qsort(w, n, sizeof *w, by_reply);
    }
    uint32_t newer = 0;
    for (size_t i = 0; i < t->ops.n; i++) {
        const struct cv_op *r = &t->ops.v[i];
        if (r->kind != CV_GET_REGISTER || r->outcome != CV_OK) {
            continue;
        }
        if (!was_written(&t->ops, r->value, r->reply)) {
            complain(j, CV_UNSAFE, "op %u read a value at node %u that nobody wrote (%lld)", r->seq,
                     r->node, (long long)r->value);
            break;
        }
        if (stale(w, n, &t->ops, r->invoke, r->value, &newer)) {
            complain(j, CV_UNSAFE,
                     "stale read at node %u: op %u returned write %lld after write %u had been "
                     "acknowledged",
                     r->node, r->seq, (long long)r->value, newer);
            break;
        }
    }
    if (t->state_read && !was_written(&t->ops, t->final_register, UINT64_MAX)) {
        complain(j, CV_UNSAFE, "the final register holds a value that nobody wrote (%lld)",
                 (long long)t->final_register);
    } else if (t->state_read && stale(w, n, &t->ops, t->final_read_ns, t->final_register, &newer)) {
        complain(j, CV_UNSAFE, "the final register holds write %lld, but %u was acknowledged later",
                 (long long)t->final_register, newer);
    }
    free(w);
}

/* ---- detection, liveness --------------------------------------------------------------------- */

/* Returns the index of an entry that the victim applied with the fault or after it, and
 * acknowledged before it detected the fault. Returns 0 if there is none. */
static uint64_t answered_undetected(const struct cv_trial *t, const struct cv_times *m)
{
    const struct cv_events *e = &t->ev[t->victim - 1];
    uint64_t sound = 0;
    for (const struct rguard_trace_record *r = e->v; r < e->v + e->n && r->ns < m->detected; r++) {
        sound = r->event == RGUARD_TRACE_APPLIED && r->ns < m->fault ? r->index : sound;
        if (r->event == RGUARD_TRACE_ACK && r->ns > m->fault && r->index > sound) {
            return r->index;
        }
    }
    return 0;
}

/* Returns true if another node had become leader, and had detected a tolerated bug, before that bug
 * struck the victim. The victim then has that node's mitigation, and nothing to detect. Such a run is
 * never counted as correct: run.c repeats it, because leadership has moved before the fault. */
static bool peer_found_it_first(const struct cv_trial *t, const struct cv_times *m)
{
    for (unsigned n = 0; n < t->nodes && t->repeat == CV_TOLERATED && m->detected == 0; n++) {
        bool leads = false;
        for (size_t i = 0; i < t->ev[n].n && t->ev[n].v[i].ns < m->fault; i++) {
            const struct rguard_trace_record *r = &t->ev[n].v[i];
            leads |= r->event == RGUARD_TRACE_LEADER && r->term > t->term0;
            if (leads && r->event == RGUARD_TRACE_DETECTED && r->ns >= t->inject_ns) {
                return true;
            }
        }
    }
    return false;
}

static void detection(const struct cv_trial *t, const struct cv_times *m, struct cv_judgement *j)
{
    if (t->fault_class != CV_FAULT_MEMORY || !t->guarded || m->fault == 0 || m->survived ||
        peer_found_it_first(t, m)) {
        return;
    }
    if (m->detected == 0 && t->violation[0] == '\0' && m->restarted == 0) {
        complain(j, CV_UNSAFE, "the fault was carried out on node %u and nothing noticed it",
                 t->victim);
        return;
    }
    if (t->before_answer && answered_undetected(t, m) != 0) {
        complain(j, CV_UNSAFE, "node %u acknowledged entry %" PRIu64 " before it found the fault",
                 t->victim, answered_undetected(t, m));
    }
    static const char *const fields[] = {
        "violation=", "class=", "arena=", "offset=", "pc=", "index="};
    for (size_t i = 0; i < sizeof fields / sizeof *fields; i++) {
        if (strstr(t->violation, fields[i]) == NULL) {
            complain(j, CV_UNAVAILABLE, "no violation record with '%s' in the log of node %u",
                     fields[i], t->victim);
            return;
        }
    }
}

/* Checks that the engine has neither made a memory error nor diverged by itself. A node recovers
 * from both, so no other check would show the bug. */
static void own_errors(const struct cv_trial *t, struct cv_judgement *j)
{
    if (t->engine_error[0] != '\0' && t->fault_class != CV_FAULT_MEMORY &&
        t->fault_class != CV_FAULT_COMBINED) {
        complain(j, CV_UNSAFE, "node %u had an error that was not injected: %s", t->victim,
                 t->engine_error);
    }
}

static void snapshots(const struct cv_trial *t, const struct cv_times *m, struct cv_judgement *j)
{
    if (t->takes_snapshot && m->fault != 0 && (m->snapshot == 0 || m->snapshot_error != 0)) {
        complain(j, CV_UNAVAILABLE, "node %u has not stored the snapshot: %s", t->victim,
                 m->snapshot != 0 ? rguard_strerror(m->snapshot_error) : "it was not done in time");
    }
    if (t->load_error[0] != '\0') {
        complain(j, CV_UNAVAILABLE, "%s", t->load_error);
    }
}

/* Returns true if the leader never noticed the fault and still acknowledges writes. Those need no
 * newer term. */
static bool served_on(const struct cv_trial *t, const struct cv_times *m)
{
    for (size_t i = t->ops.n; m->unnoticed && i-- > 0;) {
        const struct cv_op *op = &t->ops.v[i];
        if (is_write(op) && op->node == t->leader0) {
            return op->outcome == CV_OK && op->invoke > m->fault;
        }
    }
    return false;
}

static void liveness(const struct cv_trial *t, const struct cv_times *m, struct cv_judgement *j)
{
    if (m->fault == 0) {
        complain(j, CV_UNAVAILABLE, "the fault was never carried out");
        return;
    }
    if (t->died_wrongly != 0 && t->guarded) {
        complain(j, CV_UNAVAILABLE, "%s", t->death);
    }
    if (t->kept_crashing) {
        complain(j, CV_UNAVAILABLE, "the nodes kept crashing");
    }
    if (m->first_ack == 0 && !served_on(t, m)) {
        complain(j, CV_UNAVAILABLE, "no write was acknowledged after the fault%s",
                 t->leader_fault ? " in a newer term" : "");
    }
    if (m->converged == 0) {
        complain(j, CV_UNAVAILABLE,
                 "the replicas did not reach one digest at one index (victim %s)",
                 m->unnoticed                               ? "noticed nothing"
                 : m->rolled_back != 0 || m->restarted != 0 ? "came back"
                                                            : "did not come back");
    }
}

static void quiet(const struct cv_trial *t, const struct cv_times *m, struct cv_judgement *j)
{
    unsigned stopped = 0;
    uint64_t term = t->term0;
    for (unsigned n = 0; n < t->nodes; n++) {
        uint64_t at = cv_poisoned_at(&t->ev[n]);
        stopped += at != 0;
        if (cv_event_after(&t->ev[n], RGUARD_TRACE_APPLIED, at) != 0) {
            complain(j, CV_UNSAFE, "node %u applied an entry after it was poisoned", n + 1);
        }
        for (size_t i = 0; i < t->ev[n].n; i++) {
            term = t->ev[n].v[i].term > term ? t->ev[n].v[i].term : term;
        }
    }
    if (stopped < t->must_stop) {
        complain(j, CV_UNAVAILABLE, "only %u replicas gave up on the entry", stopped);
    }
    if (term > t->term0 + t->nodes) {
        complain(j, CV_UNAVAILABLE, "a cascade of %" PRIu64 " elections", term - t->term0);
    }
    if (t->died_wrongly != 0) {
        complain(j, CV_UNAVAILABLE, "%s", t->death);
    }
    if (!t->leader_fault && m->first_ack == 0) {
        complain(j, CV_UNAVAILABLE, "the other replicas did not go on");
    }
    j->quiet = j->verdict == CV_CORRECT;
    if (j->quiet) {
        complain(j, CV_UNAVAILABLE, "as required: stopped quietly, with the logs intact");
    }
}

/* ---- a bug that every node has --------------------------------------------------------------- */

/* Checks that the bug has struck, and that each node's own count says so. A tolerated bug must have
 * gone on striking on each node after the recovery. A rejected entry must have failed on two nodes,
 * since one failure may be that node's own fault. The others may give the entry up untried. */
static void struck_everywhere(const struct cv_trial *t, const struct cv_times *m,
                              struct cv_judgement *j)
{
    const bool tolerated = t->repeat == CV_TOLERATED;
    unsigned struck = 0;
    for (unsigned n = 0; n < t->nodes; n++) {
        const struct cv_final *f = &t->final[n];
        const uint64_t strikes =
            cv_events_since(&t->ev[n], RGUARD_TRACE_FAULT, tolerated ? m->first_ack : m->fault);
        struck += strikes != 0;
        if (tolerated && strikes < CV_FURTHER) {
            complain(j, CV_UNAVAILABLE, "the bug struck only %" PRIu64 " times on node %u", strikes,
                     n + 1);
        } else if (f->counts && tolerated && f->tolerated < CV_FURTHER) {
            complain(j, CV_UNAVAILABLE, "node %u counts only %" PRIu64 " tolerated errors", n + 1,
                     f->tolerated);
        } else if (f->counts && f->rejected != (tolerated ? 0 : 1)) {
            complain(j, CV_UNAVAILABLE, "node %u counts %" PRIu64 " rejected entries", n + 1,
                     f->rejected);
        }
    }
    if (!tolerated && struck < 2) {
        complain(j, CV_UNAVAILABLE, "the rejected entry was tried on only %u of the nodes", struck);
    }
}

/* Checks that no node keeps the damage of an older block: it has restarted, or counts the overrun
 * as tolerated. The overrun is found late, so answers before that are no offence if they are right. */
static void older_block(const struct cv_trial *t, const struct cv_times *m, struct cv_judgement *j)
{
    for (unsigned n = 0; n < t->nodes; n++) {
        const uint64_t overran = cv_overran_at(&t->ev[n], t->inject_ns);
        const uint64_t restarts = cv_events_since(&t->ev[n], RGUARD_TRACE_START, overran);
        if (overran == 0) {
            complain(j, CV_UNAVAILABLE, "the bug has not struck on node %u", n + 1);
        } else if (restarts == 0 && t->final[n].counts && t->final[n].tolerated == 0) {
            complain(j, CV_UNSAFE, "node %u has not found the overrun", n + 1);
        } else if (restarts > 1) {
            complain(j, CV_UNAVAILABLE, "node %u has restarted %" PRIu64 " times for one overrun",
                     n + 1, restarts);
        }
    }
    if (m->converged != 0 && m->caught_up == 0) {
        complain(j, CV_UNAVAILABLE, "not all nodes have caught up after the last restart");
    }
}

/* Checks that the guilty write has taken effect if its bug is tolerated, and otherwise that it has
 * none and was not acknowledged. The digests show that all replicas have the leader's state. */
static void guilty_write(const struct cv_trial *t, struct cv_judgement *j)
{
    if (!t->guilty_found || t->guilty >= t->ops.n) {
        complain(j, CV_UNAVAILABLE, "no log has a write at index %" PRIu64, t->guilty_index);
        return;
    }
    const bool is_there = cv_bits_get(&t->in_state, t->guilty);
    if (t->repeat == CV_TOLERATED && t->state_read && !is_there) {
        complain(j, CV_UNSAFE, "the tolerated write, op %u, cannot be read", t->guilty);
    } else if (t->repeat == CV_REJECTED && (is_there || t->ops.v[t->guilty].outcome == CV_OK)) {
        complain(j, CV_UNSAFE, "the rejected write, op %u, %s", t->guilty,
                 is_there ? "can be read" : "was acknowledged");
    }
}

/* Checks that CV_FURTHER writes have followed the recovery, and that no node has seen a newer term
 * from the recovery until the last of them. */
static void further_writes(const struct cv_trial *t, const struct cv_times *m,
                           struct cv_judgement *j)
{
    const uint64_t acked = cv_acked_since(t, m->first_ack), end = t->ops.v[t->ops.n - 1].invoke;
    if (acked < CV_FURTHER) {
        complain(j, CV_UNAVAILABLE, "only %" PRIu64 " writes followed the recovery", acked);
    }
    const struct rguard_trace_record *first = NULL;
    unsigned node = 0;
    for (unsigned n = 0; n < t->nodes; n++) {
        for (size_t i = 0; i < t->ev[n].n; i++) {
            const struct rguard_trace_record *r = &t->ev[n].v[i];
            if (r->term > m->term && r->ns <= end && (first == NULL || r->ns < first->ns)) {
                first = r;
                node = n + 1;
            }
        }
    }
    if (first != NULL) {
        j->election_ns = first->ns;
        complain(j, CV_UNAVAILABLE,
                 "node %u began term %" PRIu64 ", %.0f ms after the recovery in term %" PRIu64,
                 node, first->term, cv_ms(m->first_ack, first->ns), m->term);
    }
}
