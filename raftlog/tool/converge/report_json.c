/* SPDX-License-Identifier: Apache-2.0 */
/* Writes run.json. Every figure in it was measured by this program, except the two under
 * "published_ms". Its keys are a public interface. */
#include <inttypes.h>
#include <raftguard/version.h>
#include <stdio.h>
#include <stdlib.h>
#include "converge.h"
#include "load.h"

static void json_samples(struct cv_json *j, const char *key, const struct cv_samples *s)
{
    struct cv_summary m = cv_summarise(s);
    cv_json_open(j, key, '{');
    cv_json_number(j, "min", m.min, 3);
    cv_json_number(j, "p50", m.p50, 3);
    cv_json_number(j, "p95", m.p95, 3);
    cv_json_number(j, "p99", m.p99, 3);
    cv_json_number(j, "max", m.max, 3);
    cv_json_open(j, "samples", '[');
    for (size_t i = 0; i < s->n; i++) {
        cv_json_number(j, NULL, s->v[i], 3);
    }
    cv_json_close(j, ']');
    cv_json_close(j, '}');
}

static void json_run(struct cv_json *j, const struct cv_run *k)
{
    const struct cv_times *m = &k->times;
    cv_json_open(j, NULL, '{');
    cv_json_uint(j, "run", k->number);
    cv_json_string(j, "verdict", cv_verdict_name(k->judgement.verdict));
    cv_json_uint(j, "victim", k->victim);
    cv_json_uint(j, "winner", m->winner);
    cv_json_bool(j, "by_notice", m->by_notice);
    cv_json_bool(j, "fast", k->fast);
    cv_json_bool(j, "died_unasked", k->died);
    cv_json_number(j, "write_recovery_ms", k->write_recovery_ms, 3);
    cv_json_number(j, "longest_gap_ms", k->longest_gap_ms, 3);
    cv_json_number(j, "outage_ms", cv_ms(m->last_ack_before, m->first_ack), 3);
    cv_json_number(j, "convergence_ms", k->convergence_ms, 3);
    cv_json_uint(j, "converged_index", m->converged_index);
    cv_json_open(j, "events_ms", '{');
    cv_json_number(j, "detected", cv_ms(m->fault, m->detected), 3);
    cv_json_number(j, "contained", cv_ms(m->fault, m->contained), 3);
    cv_json_number(j, "notice_sent", cv_ms(m->fault, m->notice_sent), 3);
    cv_json_number(j, "notice_received", cv_ms(m->fault, m->notice_recv), 3);
    cv_json_number(j, "wal_verified", cv_ms(m->fault, m->wal_verified), 3);
    cv_json_number(j, "rolled_back", cv_ms(m->fault, m->rolled_back), 3);
    cv_json_number(j, "candidate", cv_ms(m->fault, m->candidate), 3);
    cv_json_number(j, "leader", cv_ms(m->fault, m->leader), 3);
    cv_json_number(j, "first_ack", cv_ms(m->fault, m->first_ack), 3);
    cv_json_number(j, "restarted", cv_ms(m->fault, m->restarted), 3);
    cv_json_number(j, "serving", cv_ms(m->fault, m->serving), 3);
    cv_json_number(j, "converged", cv_ms(m->fault, m->converged), 3);
    cv_json_close(j, '}');
    cv_json_uint(j, "acked", k->judgement.acked);
    cv_json_uint(j, "lost", k->judgement.lost);
    cv_json_uint(j, "elections", k->elections);
    cv_json_uint(j, "further_writes", k->further);
    cv_json_uint(j, "tolerated", k->tolerated);
    cv_json_uint(j, "logs_checked", k->logs_checked);
    cv_json_uint(j, "trace_records_lost", k->trace_lost);
    cv_json_string(j, "violation", k->violation[0] != '\0' ? k->violation : NULL);
    cv_json_open(j, "reasons", '[');
    for (unsigned i = 0; i < k->judgement.n_reasons; i++) {
        cv_json_string(j, NULL, k->judgement.reasons[i]);
    }
    cv_json_close(j, ']');
    cv_json_string(j, "kept", k->kept[0] != '\0' ? k->kept : NULL);
    cv_json_close(j, '}');
}

static void json_row(struct cv_json *j, const struct cv_row *row)
{
    cv_json_open(j, NULL, '{');
    cv_json_string(j, "system", cv_system_name(row->system));
    cv_json_string(j, "engine", cv_engine_name(row->engine));
    cv_json_string(j, "fault", row->fault->name);
    cv_json_string(j, "role", cv_role_name(row->role));
    cv_json_bool(j, "every_node", row->fault->repeat != CV_ONCE);
    cv_json_uint(j, "runs", row->n_runs);
    cv_json_uint(j, "correct", row->correct);
    cv_json_uint(j, "unavailable", row->unavailable);
    cv_json_uint(j, "unsafe", row->unsafe);
    cv_json_uint(j, "acked", row->acked);
    cv_json_uint(j, "lost", row->lost);
    json_samples(j, "write_recovery_ms", &row->write_recovery);
    json_samples(j, "convergence_ms", &row->convergence);
    json_samples(j, "longest_gap_ms", &row->longest_gap);
    json_samples(j, "after_notice_ms", &row->after_notice);
    json_samples(j, "level_ms", &row->catch_up);
    json_samples(j, "throughput_fall_percent", &row->fall);
    json_samples(j, "crash_ms", &row->crash);
    cv_json_uint(j, "as_required", row->correct + row->quiet);
    cv_json_uint(j, "unnoticed", row->unnoticed);
    cv_json_number(j, "load_s", row->load_s, 3);
    cv_json_uint(j, "redone", row->redone);
    cv_json_uint(j, "fast", row->fast);
    cv_json_uint(j, "died_unasked", row->died);
    cv_json_open(j, "phases_ms", '{');
    cv_json_number(j, "detect", cv_summarise(&row->detect).p50, 3);
    cv_json_number(j, "contain", cv_summarise(&row->contain).p50, 3);
    cv_json_number(j, "verify", cv_summarise(&row->verify).p50, 3);
    cv_json_number(j, "rollback", cv_summarise(&row->rollback).p50, 3);
    cv_json_number(j, "handover", cv_summarise(&row->handover).p50, 3);
    cv_json_number(j, "election", cv_summarise(&row->election).p50, 3);
    cv_json_close(j, '}');
    cv_json_open(j, "details", '[');
    for (size_t i = 0; i < row->n_runs; i++) {
        json_run(j, &row->runs[i]);
    }
    cv_json_close(j, ']');
    cv_json_close(j, '}');
}

static void json_quantiles(struct cv_json *j, const char *key, const struct cv_samples *s)
{
    double *v = cv_sorted(s);
    cv_json_open(j, key, '{');
    cv_json_number(j, "p50", cv_quantile(v, s->n, 0.50), 1);
    cv_json_number(j, "p99", cv_quantile(v, s->n, 0.99), 1);
    cv_json_uint(j, "n", s->n);
    cv_json_close(j, '}');
    free(v);
}

void cv_report_json(const struct cv_report *r, struct cv_text *out)
{
    const struct cv_options *o = r->options;
    char seed[24];
    snprintf(seed, sizeof seed, "0x%" PRIx64, o->seed);
    struct cv_json j = {.out = out};
    cv_json_open(&j, NULL, '{');
    cv_json_string(&j, "schema", "raftguard.converge/1");
    cv_json_string(&j, "version", rguard_version());
    cv_json_string(&j, "commit", r->commit);
    cv_json_string(&j, "seed", seed);
    cv_json_string(&j, "command", o->command);
    cv_json_bool(&j, "partial", cv_runs_done(r) < r->planned);
    cv_json_open(&j, "machine", '{');
    cv_json_string(&j, "cpu", r->machine->cpu);
    cv_json_uint(&j, "cpus", r->machine->cpus);
    cv_json_string(&j, "kernel", r->machine->kernel);
    cv_json_string(&j, "fs", r->machine->fs);
    cv_json_number(&j, "load1", r->machine->load1, 2);
    cv_json_close(&j, '}');
    cv_json_open(&j, "calibration", '{');
    json_quantiles(&j, "fsync_us", &r->machine->fsync_us);
    json_quantiles(&j, "rtt_us", &r->machine->rtt_us);
    cv_json_close(&j, '}');
    cv_json_open(&j, "config", '{');
    cv_json_uint(&j, "nodes", o->nodes);
    cv_json_string(&j, "engine", o->engine);
    cv_json_string(&j, "node", o->node);
    cv_json_uint(&j, "strikes", o->strikes);
    cv_json_uint(&j, "election_ms", o->election_ms);
    cv_json_uint(&j, "heartbeat_ms", o->heartbeat_ms);
    cv_json_uint(&j, "offered_per_node_per_s", CV_RATE_PER_NODE);
    cv_json_string(&j, "handover", o->timeout_handover ? "timeout" : "gasp");
    cv_json_close(&j, '}');
    cv_json_open(&j, "published_ms", '{');
    cv_json_number(&j, "etcd_out_of_bounds", CV_PUBLISHED_ETCD_MS, 0);
    cv_json_number(&j, "tikv_double_free", CV_PUBLISHED_TIKV_MS, 0);
    cv_json_close(&j, '}');
    cv_json_open(&j, "rows", '[');
    for (size_t i = 0; i < r->n_rows; i++) {
        json_row(&j, &r->rows[i]);
    }
    cv_json_close(&j, ']');
    cv_json_close(&j, '}');
}
