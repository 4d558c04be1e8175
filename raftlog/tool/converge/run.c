/* SPDX-License-Identifier: Apache-2.0 */
/* A series of runs on one cluster.
 *
 *     start -> all serve -> load -> fault -> watch -> stop load -> drained -> read back -> judge
 *                  ^                                                                         |
 *                  `------------------------------ if correct -------------------------------'
 *           -> read all runs back once more -> SIGTERM -> read the logs -> judge all runs again
 *
 * Watching ends when a write was acknowledged after the fault and all replicas hold one digest at
 * one index, and the victim has caught up, or at the limit. Only the second verdict counts: it also
 * knows what a later fault has done to the writes of an earlier run. */
#include <stdio.h>
#include <string.h>

#include "evidence.h"
#include "guard/support/testing.h"
#include "reply.h"
#include "supervisor.h"

/* This many writes are acknowledged before a cluster's first fault. */
#define COLD_ACKS 100u
/* This many writes are acknowledged before each later fault, and after a recovery. */
#define WARM_ACKS 20u
/* After the convergence, the victim gets this many ms to catch up with the load. */
#define CATCH_UP_MS 2000u
/* The load goes on for this long after a cluster's last recovery, to expose late effects. */
#define AFTER_MS 200u
#define DRAIN_MS 1000u
#define END_MS   5000u

/* ---- one run --------------------------------------------------------------------------------- */

static unsigned choose_victim(const struct cv_trial *t, int role, uint64_t *rng)
{
    if (role == CV_LEADER) {
        return t->leader0;
    }
    unsigned k = (unsigned)(cv_random(rng) % (t->nodes - 1)) + 1;
    return k < t->leader0 ? k : k + 1;
}

/* Starts the load and waits until writes are acknowledged. It then waits a random time, so that the
 * fault can come at any moment between two writes or two heartbeats. */
static void warm_up(struct cv_supervisor *s, bool first, uint64_t *rng)
{
    const struct cv_cluster *c = s->cluster;
    unsigned ports[CV_MAX_NODES] = {0};
    for (unsigned i = 0; i < c->n; i++) {
        ports[i] = c->nodes[i].port;
    }
    s->load = cv_load_open(c->options, ports, c->system == CV_ETCD, s->number, cv_random(rng),
                           &s->t->ops);
    cv_load_use_register(s->load, s->t->repeat == CV_ONCE);
    for (unsigned id = 1; id <= c->n && c->options->soak_s != 0; id++) {
        cv_load_probe(s->load, id);
    }
    s->missed = !cv_await_acks(s, first ? COLD_ACKS : WARM_ACKS);
    if (s->missed && s->error == 0 && s->t->guarded) {
        fprintf(stderr, "rguard-converge: load: only %llu writes were acknowledged in %u ms\n",
                (unsigned long long)cv_load_acked(s->load), cv_recovery_timeout_ms(s));
        s->error = -1;
    }
    for (uint64_t until = cv_now() + cv_random(rng) % 15000000u; cv_step(s, until);) {
    }
}

static bool has_recovered(const struct cv_supervisor *s)
{
    return s->times.first_ack != 0 && s->times.converged != 0;
}

static bool is_hopeless(const struct cv_supervisor *s)
{
    const struct cv_times *m = &s->times;
    return s->t->must_stop != 0 || s->timed_out || (!s->t->guarded && cv_keeps_crashing(s)) ||
           (s->given_up && m->first_ack != 0) ||
           (m->unnoticed && cv_now() - m->fault > CV_SILENT_MS * 1000000ull);
}

static void watch(struct cv_supervisor *s, bool last)
{
    CV_AWAIT_NODES(s, has_recovered(s) || is_hopeless(s) || (s->missed && s->times.fault == 0),
                   cv_recovery_timeout_ms(s));
    if (has_recovered(s)) {
        CV_AWAIT_NODES(s, s->times.caught_up != 0 || is_hopeless(s),
                       CATCH_UP_MS + cv_extra_ms(s->cluster));
    }
    if (has_recovered(s) && (s->t->guarded || !cv_keeps_crashing(s))) {
        cv_await_acks(s, WARM_ACKS);
        CV_AWAIT(s, !last, AFTER_MS);
    }
    cv_load_stop(s->load);
    /* After an unnoticed fault, the answer to the last write shows whether the leader serves on. */
    const bool drains = !s->t->untraced && (s->times.unnoticed || !is_hopeless(s));
    CV_AWAIT(s, cv_load_pending(s->load) == 0 || !drains,
             DRAIN_MS + cv_pace_extra_ms(s->cluster->options, WARM_ACKS));
}

/* Returns true if a node has won a term after t->term0, before the time @before_ns. */
static bool leader_changed(const struct cv_trial *t, uint64_t before_ns)
{
    for (unsigned n = 0; n < t->nodes; n++) {
        for (size_t i = 0; i < t->ev[n].n; i++) {
            const struct rguard_trace_record *r = &t->ev[n].v[i];
            if (r->event == RGUARD_TRACE_LEADER && r->term > t->term0 && r->ns < before_ns) {
                return true;
            }
        }
    }
    for (size_t i = 0; i < t->ops.n; i++) {
        if (t->ops.v[i].term > t->term0 && t->ops.v[i].reply < before_ns) {
            return true;
        }
    }
    return false;
}

static void collect(struct cv_supervisor *s)
{
    struct cv_trial *t = s->t;
    /* A victim that had lost its leadership before the fault may show no recovery, but is sound. */
    bool hope = (!is_hopeless(s) && (t->guarded || has_recovered(s))) ||
                (t->guarded && leader_changed(t, s->times.fault));
    unsigned ms = hope ? cv_recovery_timeout_ms(s) : s->cluster->election_ms;
    for (unsigned tries = 0; tries < 3 && !t->state_read; tries++) {
        unsigned leader = cv_evidence_final(s->cluster, ms, t);
        if (leader == 0) {
            break;
        }
        cv_evidence_state(s->cluster, leader, s->number, t);
    }
    cv_reap(s);
    cv_cluster_trace(s->cluster, t->ev);
    cv_cluster_said(s->cluster, t->victim, "violation=", false, t->violation, sizeof t->violation);
    cv_cluster_said(s->cluster, t->victim, "violation=", true, t->engine_error,
                    sizeof t->engine_error);
    if (s->fault->loads_snapshot && t->inject_ns != 0) {
        cv_evidence_loads(s);
    }
    for (unsigned i = 0; i < t->nodes; i++) {
        t->lost_records += s->cluster->nodes[i].ring.lost;
    }
}

static bool is_stuck(const struct cv_trial *t)
{
    bool stuck = !t->state_read;
    for (const struct cv_final *f = t->final; f < t->final + t->nodes; f++) {
        stuck |= f->out_of_service || f->applied != t->final->applied;
    }
    return stuck && t->must_stop == 0;
}

/* Computes the verdict and the figures of a run. A run whose fault missed is repeated, unless that
 * would hide a lost write, a crash or a stuck cluster. So is a run that a stall has spoilt. */
static void judge(struct cv_cluster *c, struct cv_strike *k)
{
    const struct cv_trial *t = &k->trial;
    struct cv_run *out = &k->run;
    cv_measure(t, &out->times);
    cv_judge(t, &out->times, &out->judgement);
    out->died = t->died_wrongly != 0;
    out->fired = (!k->missed && out->times.fault != 0 && !leader_changed(t, out->times.fault)) ||
                 (t->guarded && (out->died || is_stuck(t) || out->judgement.verdict == CV_UNSAFE));
    cv_stalls_read(&c->stalls);
    const struct cv_stall *stall = cv_spoiling_stall(&out->judgement, &c->stalls, c->election_ms);
    out->stall = stall != NULL ? *stall : (struct cv_stall){0};
    out->fired &= stall == NULL || !k->repeats_if_spoilt;
    out->victim = t->victim;
    out->node_options = c->node_options;
    out->trace_lost = t->lost_records;
    out->logs_checked = 0;
    for (unsigned i = 0; i < t->nodes; i++) {
        out->logs_checked += t->log_read[i];
    }
    snprintf(out->violation, sizeof out->violation, "%s",
             out->times.survived ? t->bad_read : t->violation);
    cv_run_derive(out, t, c->options);
}

/* Performs one run. @before is the previous run on this cluster, or NULL. */
static int run_once(struct cv_cluster *c, struct cv_strike *k, const struct cv_trial *before,
                    bool last)
{
    const struct cv_fault *fault = k->row->fault;
    const bool on_guarded_heap = k->row->on_heap && fault->heap;
    struct cv_trial *t = &k->trial;
    struct cv_supervisor s = {.cluster = c,
                              .fault = fault,
                              .t = t,
                              .number = k->run.number,
                              .earlier_runs = k->earlier_runs};
    *t = (struct cv_trial){
        .nodes = c->n,
        .leader_fault = k->row->role == CV_LEADER && !fault->leader_may_stay,
        .guarded = c->system == CV_RAFTGUARD,
        .untraced = c->system == CV_ETCD,
        .before_answer = on_guarded_heap && !fault->older_block,
        .older_block = fault->older_block,
        .fault_class = fault->fault_class,
        .takes_snapshot = fault->takes_snapshot,
        .repeat = fault->repeat,
        .guilty_index = fault->repeat != CV_ONCE ? c->filled_index + CV_GUILTY_INDEX : 0,
        .index0 = c->filled_index};
    if (before != NULL) {
        t->index0 = before->final[0].applied;
        memcpy(t->damaged, before->damaged, sizeof t->damaged);
    }
    int rv = cv_cluster_ready(c, &t->leader0, &t->term0);
    if (rv != 0) {
        return rv;
    }
    cv_cluster_next_run(c);
    /* A bug that every node has is armed from the start, and strikes when its entry comes. */
    t->inject_ns = cv_hits_all(fault) ? cv_now() : 0;
    for (unsigned i = 0; i < c->n && t->repeat != CV_ONCE; i++) {
        s.may_die[i] = fault->dies && !on_guarded_heap ? CV_TRIES : 0;
    }
    t->victim = choose_victim(t, k->row->role, &k->seed);
    warm_up(&s, before == NULL, &k->seed);
    /* A bug that every node has may have struck already, and has then changed the leader. */
    const uint64_t struck = cv_event_after(&t->ev[t->victim - 1], RGUARD_TRACE_FAULT, t->inject_ns);
    s.missed |= leader_changed(t, struck != 0 ? struck : UINT64_MAX);
    if (!s.missed && s.error == 0) {
        s.may_die[t->victim - 1] += t->repeat == CV_ONCE && fault->dies && !on_guarded_heap;
        fault->script(&s);
    }
    watch(&s, last);
    cv_load_close(s.load);
    t->kept_crashing = cv_keeps_crashing(&s);
    k->cannot_save = s.cannot_save;
    if (s.error == 0) {
        k->missed = s.missed;
        collect(&s);
        c->node_options = before == NULL ? cv_node_options(&t->ev[0]) : c->node_options;
        judge(c, k);
        if (t->guarded && s.passed_ms != 0 && k->run.judgement.verdict == CV_UNAVAILABLE) {
            fprintf(
                stderr,
                "rguard-converge: %s: a time limit of %u ms has passed, besides %u ms of loads\n",
                fault->name, s.passed_ms, s.passed_load_ms);
        }
    }
    return s.error;
}

/* ---- the series ------------------------------------------------------------------------------ */

static bool is_usable_again(const struct cv_strike *k)
{
    return !k->missed && k->run.judgement.verdict == CV_CORRECT && !k->run.times.unnoticed;
}

static void collect_at_end(struct cv_cluster *c, struct cv_strike *strikes, size_t n)
{
    struct cv_trial *last = &strikes[n - 1].trial;
    for (size_t i = 0; i + 1 < n && last->state_read; i++) {
        cv_evidence_state(c, last->read_at, strikes[i].run.number, &strikes[i].trial);
    }
    if (!last->guarded) {
        return;
    }
    char complaint[120];
    unsigned bad = cv_cluster_end(c, END_MS + cv_extra_ms(c), complaint, sizeof complaint);
    if (bad != 0 && last->died_wrongly == 0) {
        snprintf(last->death, sizeof last->death, "%s", complaint);
    }
    last->died_wrongly += bad;
    cv_cluster_trace(c, last->ev);
    for (unsigned id = 1; id <= c->n; id++) {
        cv_evidence_log(c, id, strikes, n);
    }
}

/* Saves the history and the events of a run in the cluster's directory. The file names carry the
 * run's number, except for the cluster's last run. */
static void keep_files(const struct cv_cluster *c, struct cv_strike *k, bool last)
{
    char path[600], number[16] = "";
    snprintf(number, last ? 0 : sizeof number, "-%u", k->run.number);
    snprintf(k->run.kept, sizeof k->run.kept, "%s", c->dir);
    snprintf(path, sizeof path, "%s/history%s.jsonl", c->dir, number);
    cv_evidence_history(&k->trial, path);
    snprintf(path, sizeof path, "%s/events%s.jsonl", c->dir, number);
    cv_evidence_events(&k->trial, path);
}

int cv_run_series(const struct cv_options *o, struct cv_strike *strikes, size_t *n, uint64_t until)
{
    RGUARD_ASSERT(*n > 0);
    struct cv_cluster c;
    unsigned needs = 0;
    size_t done = 0;
    for (size_t i = 0; i < *n; i++) {
        needs |= strikes[i].row->fault->needs;
    }
    int rv = cv_cluster_open(&c, o, strikes->row->system, strikes->row->engine, needs,
                             strikes->row->fault);
    for (bool last = false; rv == 0 && !last; done++) {
        last = done + 1 == *n || cv_now() >= until;
        rv = run_once(&c, &strikes[done], done != 0 ? &strikes[done - 1].trial : NULL, last);
        last |= !is_usable_again(&strikes[done]);
    }
    if (rv == 0 && !cv_interrupted) {
        collect_at_end(&c, strikes, done);
    }
    /* After an interruption the evidence is incomplete, so no run gets a verdict. */
    rv = cv_interrupted ? CV_INTERRUPTED : rv;
    *n = rv == 0 ? done : 0;
    bool keep = rv < 0 && done > (o->keep ? 0 : 1);
    if (keep) {
        keep_files(&c, &strikes[done - 1], true);
        fprintf(stderr, "rguard-converge: that was after %s; kept: %s\n",
                done > 1 ? strikes[done - 2].row->fault->name : "the start", c.dir);
    }
    for (struct cv_strike *k = strikes; k < strikes + *n; k++) {
        judge(&c, k);
        if (o->keep || (k->run.fired && k->trial.guarded && !cv_as_required(&k->run))) {
            keep_files(&c, k, k + 1 == strikes + *n);
            keep = true;
        }
    }
    cv_cluster_close(&c, keep);
    return rv;
}
