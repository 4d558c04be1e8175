/* SPDX-License-Identifier: Apache-2.0 */
/* Derives the figures of one run, and sums runs up in rows. */
#include <math.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "converge.h"

/* Returns the time of the handover message that led to a new leader, or 0 if none did. It is the
 * time of receipt if the sender left no record. */
static uint64_t notice_at(const struct cv_times *m)
{
    bool recorded = m->notice_sent != 0 && m->notice_sent < m->notice_recv;
    return !m->by_notice ? 0 : recorded ? m->notice_sent : m->notice_recv;
}

/* Divides a recovery into phases. A phase without a start event of its own begins where the
 * previous one ended. A crash or a stall counts as detected when the handover message is sent. A
 * restarted process's verification is timed from the end of the old one. */
static struct cv_phases phases_of(const struct cv_trial *t, const struct cv_times *m)
{
    const double none = (double)NAN;
    /* A baseline has only the election, whatever else its trace may record. */
    if (!t->guarded) {
        double election = t->leader_fault ? cv_ms(m->fault, m->leader) : none;
        return (struct cv_phases){none, none, none, none, none, election};
    }
    uint64_t begin = m->restarted == 0                                  ? m->contained
                     : t->lifted_ns != 0 && t->lifted_ns < m->restarted ? t->lifted_ns
                                                                        : m->down;
    uint64_t found = m->detected != 0 ? m->detected : notice_at(m);
    bool contained = m->detected != 0 && m->contained != 0;
    uint64_t stopped = contained ? m->contained : found != 0 ? found : m->fault;
    double led = t->leader_fault ? cv_ms(stopped, m->leader) : none;
    return (struct cv_phases){
        .detect = cv_ms(m->fault, found),
        .contain = cv_ms(m->detected, m->contained),
        .verify = cv_ms(begin, m->wal_verified),
        .rollback = cv_ms(m->wal_verified != 0 ? m->wal_verified : begin, m->rolled_back),
        .handover = m->by_notice ? led : none,
        .election = m->by_notice ? none : led,
    };
}

static int ascending(const void *a, const void *b)
{
    uint64_t x = *(const uint64_t *)a, y = *(const uint64_t *)b;
    return (x > y) - (x < y);
}

/* Returns the longest time without an acknowledged write that begins between the fault and @until.
 * The first write alone can mislead, since a follower that comes back may cause an election later. */
static double longest_gap(const struct cv_trial *t, uint64_t fault, uint64_t until)
{
    uint64_t *at = NULL;
    size_t n = 0, cap = 0;
    for (size_t i = 0; i < t->ops.n; i++) {
        const struct cv_op *op = &t->ops.v[i];
        if (op->kind != CV_GET_REGISTER && op->outcome == CV_OK && op->reply > fault) {
            at = cv_reserve(at, n, &cap, sizeof *at);
            at[n++] = op->reply;
        }
    }
    if (n > 1) {
        qsort(at, n, sizeof *at, ascending);
    }
    uint64_t longest = 0, last = fault;
    for (size_t i = 0; i < n && last <= until; last = at[i++]) {
        longest = at[i] - last > longest ? at[i] - last : longest;
    }
    free(at);
    return n != 0 ? (double)longest / 1e6 : (double)NAN;
}

static uint64_t end_of_load(const struct cv_trial *t)
{
    return t->ops.n != 0 ? t->ops.v[t->ops.n - 1].invoke : 0;
}

/* Returns by how many percent the acknowledgements between @from and @to fall short of the writes
 * offered to the leader, or with @to_all to any node. Returns NaN for fewer than 20 writes, since
 * those in flight at either end would distort it. */
static double fall_percent(const struct cv_trial *t, bool to_all, uint64_t from, uint64_t to)
{
    unsigned offered = 0, acked = 0;
    for (size_t i = 0; i < t->ops.n; i++) {
        const struct cv_op *op = &t->ops.v[i];
        if (op->kind != CV_GET_REGISTER) {
            offered += (to_all || op->node == t->read_at) && op->invoke >= from && op->invoke < to;
            acked += op->outcome == CV_OK && op->reply >= from && op->reply < to;
        }
    }
    return offered >= 20 && !t->untraced ? fmax(0, 100 - 100.0 * acked / offered) : (double)NAN;
}

/* Returns true if the node with the events @e has restarted or reloaded at @ns or later. A rewind by
 * the undo log is neither. */
static bool has_reloaded(const struct cv_events *e, uint64_t ns)
{
    for (size_t i = 0; i < e->n; i++) {
        const struct rguard_trace_record *r = &e->v[i];
        if (r->ns >= ns && (r->event == RGUARD_TRACE_DIED || r->event == RGUARD_TRACE_START ||
                            (r->event == RGUARD_TRACE_ROLLED_BACK && r->b >= 2))) {
            return true;
        }
    }
    return false;
}

/* Counts the elections, the nodes that never reloaded, and what has followed a bug that every node has. */
static void count_aftermath(struct cv_run *run, const struct cv_trial *t)
{
    const struct cv_times *m = &run->times;
    const uint64_t back = m->unnoticed ? m->fault : m->first_ack;
    run->further = t->repeat != CV_ONCE && back != 0 ? cv_acked_since(t, back) : 0;
    run->tolerated = UINT64_MAX;
    run->elections = 0;
    run->never_reloaded = t->untraced ? -1 : 0;
    for (unsigned n = 0; n < t->nodes; n++) {
        run->never_reloaded += !t->untraced && !has_reloaded(&t->ev[n], m->fault);
        run->tolerated = MIN(run->tolerated, t->final[n].tolerated);
        run->elections += (unsigned)(cv_events_since(&t->ev[n], RGUARD_TRACE_LEADER, m->fault) -
                                     cv_events_since(&t->ev[n], RGUARD_TRACE_LEADER,
                                                     MAX(m->fault, end_of_load(t))));
    }
}

struct cv_node_options cv_node_options(const struct cv_events *e)
{
    struct cv_node_options said = {""};
    size_t len = 0;
    for (size_t i = 0, starts = 0; i < e->n && starts < 2; i++) {
        const struct rguard_trace_record *r = &e->v[i];
        const uint64_t piece[] = {r->index, r->a, r->b};
        starts += r->event == RGUARD_TRACE_START;
        for (size_t k = 0; k < sizeof piece && r->event == RGUARD_TRACE_OPTIONS; k++) {
            /* What is kept needs no escaping in any report. */
            const char c = ((const char *)piece)[k];
            if (c >= ' ' && c <= 'z' && strchr("<>&\"'`", c) == NULL &&
                len + 1 < sizeof said.text) {
                said.text[len++] = c;
            }
        }
    }
    return said;
}

bool cv_lacks_digest(const struct cv_node_options *said)
{
    return strstr(said->text, " engine.digest=NULL") != NULL;
}

void cv_run_derive(struct cv_run *run, const struct cv_trial *t, const struct cv_options *o)
{
    const struct cv_times *m = &run->times;
    run->write_recovery_ms = t->takes_snapshot && m->snapshot != 0
                                 ? longest_gap(t, m->fault, m->snapshot)
                                 : cv_ms(m->fault, m->first_ack);
    /* An unsafe run has not converged, even if all replicas had one digest at one index. */
    bool safe = run->judgement.verdict != CV_UNSAFE;
    run->convergence_ms = safe ? cv_ms(m->fault, m->converged) : (double)NAN;
    run->longest_gap_ms = m->fault != 0 ? longest_gap(t, m->fault, UINT64_MAX) : (double)NAN;
    run->write_recovery_ms = t->older_block ? run->longest_gap_ms : run->write_recovery_ms;
    run->caught_up_ms = safe && !m->unnoticed ? cv_ms(m->fault, m->caught_up) : (double)NAN;
    uint64_t over = t->lifted_ns != 0 ? t->lifted_ns : m->fault;
    run->level_ms = safe ? cv_ms(over, m->converged) : (double)NAN;
    run->fall_percent =
        t->lifted_ns != 0 ? fall_percent(t, o->followers_forward, over, m->converged) : (double)NAN;
    run->after_notice_ms = cv_ms(notice_at(m), m->first_ack);
    run->load_s = t->ops.n != 0 ? cv_ms(t->ops.v[0].invoke, end_of_load(t)) / 1e3 : 0;
    run->phases = phases_of(t, m);
    count_aftermath(run, t);
    if (!t->guarded && (t->kept_crashing || (t->repeat != CV_ONCE && run->further < CV_FURTHER))) {
        /* A baseline that takes a few writes between two crashes has not recovered. */
        run->write_recovery_ms = run->convergence_ms = run->level_ms = (double)NAN;
        run->caught_up_ms = (double)NAN;
    }
    bool may_crash = !t->guarded && t->fault_class == CV_FAULT_MEMORY;
    run->crash_ms = may_crash ? cv_ms(m->fault, t->victim_down_ns) : (double)NAN;
    double limit = (double)o->election_ms - 2.0 * (double)o->heartbeat_ms;
    run->fast = t->leader_fault && m->by_notice && run->write_recovery_ms < limit;
}

static void add(struct cv_samples *s, double ms)
{
    if (isfinite(ms)) {
        cv_samples_add(s, ms);
    }
}

/* Copies the events that a timeline shows, and drops the thousands of single applies. A killed
 * process records nothing, so its death is inserted at the time when the supervisor saw it. */
static void keep_events(struct cv_timeline *k, const struct cv_trial *t, unsigned n)
{
    const struct rguard_trace_record death = {.ns = t->victim_down_ns, .event = RGUARD_TRACE_DIED};
    bool untold = n + 1 == t->victim && death.ns != 0;
    for (size_t i = 0; i < t->ev[n].n; i++) {
        const struct rguard_trace_record *r = &t->ev[n].v[i];
        if (r->ns < k->times.fault || r->ns > k->end_ns || r->event == RGUARD_TRACE_APPLIED ||
            r->event == RGUARD_TRACE_ACK || r->event == RGUARD_TRACE_OPTIONS ||
            (r->event == RGUARD_TRACE_DETECTED && !t->guarded)) {
            continue;
        }
        if (r->event == RGUARD_TRACE_FAULT && r->ns > k->times.fault && t->lifted_ns != 0) {
            /* A lasting fault fires again and again, and only the first time is shown. */
            continue;
        }
        if (r->event == RGUARD_TRACE_FAULT && r->ns > k->times.fault && t->repeat != CV_ONCE &&
            i + 1 < t->ev[n].n && r[1].event == RGUARD_TRACE_APPLIED) {
            /* A bug that repeats is shown only where it keeps an entry from being applied. */
            continue;
        }
        if (untold && r->ns > death.ns) {
            cv_events_add(&k->ev[n], &death);
        }
        untold = untold && r->ns <= death.ns && r->event != RGUARD_TRACE_DIED;
        cv_events_add(&k->ev[n], r);
    }
    if (untold) {
        cv_events_add(&k->ev[n], &death);
    }
}

static void free_timeline(struct cv_timeline *k)
{
    for (unsigned n = 0; n < CV_MAX_NODES; n++) {
        cv_events_free(&k->ev[n]);
    }
    free(k->acks.v);
    *k = (struct cv_timeline){0};
}

static void keep_timeline(struct cv_timeline *k, const struct cv_run *run, const struct cv_trial *t)
{
    *k = (struct cv_timeline){.nodes = t->nodes,
                              .victim = t->victim,
                              .leader0 = t->leader0,
                              .number = run->number,
                              .all_hit = t->repeat != CV_ONCE || t->older_block,
                              .end_ns = end_of_load(t),
                              .times = run->times};
    for (unsigned n = 0; n < t->nodes; n++) {
        keep_events(k, t, n);
    }
    for (size_t i = 0; i < t->ops.n; i++) {
        const struct cv_op *op = &t->ops.v[i];
        if (op->kind != CV_GET_REGISTER && op->outcome == CV_OK && op->reply >= run->times.fault) {
            k->acks.v = cv_reserve(k->acks.v, k->acks.n, &k->acks.cap, sizeof *k->acks.v);
            k->acks.v[k->acks.n++] = *op;
        }
    }
}

bool cv_row_add(struct cv_row *row, const struct cv_run *run, const struct cv_trial *trial)
{
    if (!run->fired) {
        row->spoilt += run->stall.to != 0;
        row->redone += run->stall.to == 0;
        return false;
    }
    const struct cv_times *m = &run->times;
    row->runs = cv_reserve(row->runs, row->n_runs, &row->cap_runs, sizeof *row->runs);
    row->runs[row->n_runs++] = *run;
    row->correct += run->judgement.verdict == CV_CORRECT;
    row->unavailable += run->judgement.verdict == CV_UNAVAILABLE;
    row->unsafe += run->judgement.verdict == CV_UNSAFE;
    row->fast += run->fast;
    row->died += run->died;
    row->unnoticed += m->unnoticed;
    row->survived += m->survived;
    row->diverged += run->judgement.diverged;
    row->unread += run->judgement.unread;
    row->quiet += run->judgement.quiet;
    row->load_s += run->load_s;
    row->acked += run->judgement.acked;
    row->lost += run->judgement.lost;
    row->further = row->n_runs == 1 ? run->further : MIN(row->further, run->further);
    row->tolerated = row->n_runs == 1 ? run->tolerated : MIN(row->tolerated, run->tolerated);
    row->never_reloaded =
        row->n_runs == 1 ? run->never_reloaded : MIN(row->never_reloaded, run->never_reloaded);
    add(&row->write_recovery, run->write_recovery_ms);
    add(&row->convergence, run->convergence_ms);
    add(&row->caught_up, run->caught_up_ms);
    add(&row->longest_gap, run->longest_gap_ms);
    add(&row->after_notice, run->after_notice_ms);
    add(&row->level, run->level_ms);
    add(&row->fall, run->fall_percent);
    add(&row->crash, run->crash_ms);
    add(&row->snapshot, cv_ms(m->fault, m->snapshot_error == 0 ? m->snapshot : 0));
    add(&row->detect, run->phases.detect);
    add(&row->contain, run->phases.contain);
    add(&row->verify, run->phases.verify);
    add(&row->rollback, run->phases.rollback);
    add(&row->handover, run->phases.handover);
    add(&row->election, run->phases.election);
    add(&row->first_ack, cv_ms(m->leader, m->first_ack));
    add(&row->rejoin, cv_ms(m->rolled_back, m->caught_up));
    double rank = isfinite(run->write_recovery_ms) ? run->write_recovery_ms : 1e6;
    rank += 1e7 * run->judgement.verdict;
    if (row->n_runs > 1 && rank <= row->worst_rank) {
        return false;
    }
    row->worst_rank = rank;
    free_timeline(&row->worst);
    if (trial != NULL) {
        keep_timeline(&row->worst, run, trial);
    }
    return true;
}

bool cv_as_required(const struct cv_run *run)
{
    return run->judgement.verdict == CV_CORRECT || run->judgement.quiet;
}

size_t cv_failed_runs(const struct cv_row *row)
{
    return row->n_runs - row->correct - row->quiet;
}

bool cv_row_failed(const struct cv_row *row)
{
    return row->system == CV_RAFTGUARD && cv_failed_runs(row) != 0;
}

/* Returns true if most of the row's recovery time passed before @event, while writes went on. */
static bool came_late(const struct cv_row *row, const struct cv_samples *event)
{
    double ms = cv_summarise(event).p50;
    return ms > cv_summarise(&row->write_recovery).p50 / 2 &&
           ms > cv_summarise(&row->longest_gap).p50;
}

bool cv_row_found_late(const struct cv_row *row)
{
    return came_late(row, &row->detect);
}

bool cv_row_crashed_late(const struct cv_row *row)
{
    return came_late(row, &row->crash);
}

bool cv_begins_case(const struct cv_report *r, size_t row)
{
    return row == 0 || r->rows[row].fault != r->rows[row - 1].fault ||
           r->rows[row].role != r->rows[row - 1].role;
}

size_t cv_case_rows(const struct cv_report *r, size_t first)
{
    size_t n = 1;
    while (first + n < r->n_rows && !cv_begins_case(r, first + n)) {
        n++;
    }
    return n;
}

const struct cv_row *cv_row_find(const struct cv_row *rows, size_t n, int system, int engine)
{
    for (const struct cv_row *row = rows; row < rows + n; row++) {
        if (row->system == system && row->engine == engine) {
            return row;
        }
    }
    return NULL;
}

bool cv_begins_engine(const struct cv_row *rows, const struct cv_row *row)
{
    while (rows->engine != row->engine) {
        rows++;
    }
    return rows == row;
}

bool cv_compares(const struct cv_report *r)
{
    for (const struct cv_row *row = r->rows; row < r->rows + r->n_rows; row++) {
        if (row->system != CV_RAFTGUARD || row->engine != r->rows->engine) {
            return true;
        }
    }
    return false;
}

void cv_row_free(struct cv_row *row)
{
    struct cv_samples *all[] = {
        &row->write_recovery, &row->convergence,  &row->longest_gap, &row->detect,   &row->contain,
        &row->verify,         &row->rollback,     &row->handover,    &row->election, &row->rejoin,
        &row->first_ack,      &row->after_notice, &row->level,       &row->fall,     &row->crash,
        &row->snapshot,       &row->caught_up};
    for (size_t i = 0; i < sizeof all / sizeof *all; i++) {
        cv_samples_free(all[i]);
    }
    free_timeline(&row->worst);
    free(row->runs);
}

size_t cv_runs_done(const struct cv_report *r)
{
    size_t done = 0;
    for (size_t i = 0; i < r->n_rows; i++) {
        done += r->rows[i].n_runs;
    }
    return done;
}

struct cv_totals cv_totals(const struct cv_report *r)
{
    struct cv_totals t = {0};
    for (const struct cv_row *row = r->rows; row < r->rows + r->n_rows; row++) {
        if (row->system == CV_RAFTGUARD) {
            t.runs += row->n_runs;
            t.correct += row->correct;
            t.quiet += row->quiet;
            t.unsafe += row->unsafe;
            t.spoilt += row->spoilt;
            t.unread += row->unread;
            t.lost += row->lost;
            t.lacks_digest |= cv_lacks_digest(&row->runs->node_options);
        }
    }
    return t;
}

int cv_exit_code(const struct cv_report *r)
{
    bool died = false, late = false;
    for (size_t i = 0; i < r->n_rows; i++) {
        const struct cv_row *row = &r->rows[i];
        if (row->system != CV_RAFTGUARD) {
            continue;
        }
        if (row->unsafe != 0) {
            return 5;
        }
        died |= row->died != 0;
        late |= row->unavailable != row->quiet;
    }
    /* A report that is PARTIAL says already that not everything has run. */
    const bool unchecked = r->snapshots == CV_CHECK_CANNOT_SAVE ||
                           (r->snapshots == CV_CHECK_NOT_RUN && cv_runs_done(r) >= r->planned);
    return died ? 3 : late ? 4 : unchecked ? 1 : 0;
}

const char *cv_report_verdict(const struct cv_report *r)
{
    if (cv_exit_code(r) != 0) {
        return "FAILED";
    }
    return cv_runs_done(r) < r->planned ? "PARTIAL" : "PASSED";
}

const char *cv_system_name(int system)
{
    static const char *const names[] = {"raftguard", "libraft", "etcd"};
    return names[system];
}

const char *cv_role_name(int role)
{
    return role == CV_LEADER ? "leader" : "follower";
}

const char *cv_engine_name(int engine)
{
    static const char *const names[] = {"arena", "lmdb", "own", "sqlite", "-"};
    return names[engine];
}
