/* SPDX-License-Identifier: Apache-2.0 */
/* Writes run.json. Every figure in it was measured by this program, except the two under
 * "published_ms". Its keys are a public interface. */
#include <inttypes.h>
#include <raftguard/version.h>
#include <stdio.h>
#include <stdlib.h>
#include "converge.h"

static json_object *json_samples(const struct cv_samples *s)
{
    struct cv_summary m = cv_summarise(s);
    json_object *samples = json_array();
    for (size_t i = 0; i < s->n; i++) {
        json_append(samples, json_number(s->v[i], 3));
    }
    return JSON_OBJECT({"min", json_number(m.min, 3)}, {"p50", json_number(m.p50, 3)},
                       {"p95", json_number(m.p95, 3)}, {"p99", json_number(m.p99, 3)},
                       {"max", json_number(m.max, 3)}, {"samples", samples});
}

static json_object *json_run(const struct cv_run *k)
{
    const struct cv_times *m = &k->times;
    json_object *reasons = json_array();
    for (unsigned i = 0; i < k->judgement.n_reasons; i++) {
        json_append(reasons, json_text(k->judgement.reasons[i]));
    }
    return JSON_OBJECT(
        {"run", json_uint(k->number)},
        {"verdict", json_text(cv_verdict_name(k->judgement.verdict))},
        {"victim", json_uint(k->victim)}, {"winner", json_uint(m->winner)},
        {"by_notice", json_flag(m->by_notice)}, {"fast", json_flag(k->fast)},
        {"died_unasked", json_flag(k->died)},
        {"write_recovery_ms", json_number(k->write_recovery_ms, 3)},
        {"longest_gap_ms", json_number(k->longest_gap_ms, 3)},
        {"outage_ms", json_number(cv_ms(m->last_ack_before, m->first_ack), 3)},
        {"convergence_ms", json_number(k->convergence_ms, 3)},
        {"caught_up_ms", json_number(k->caught_up_ms, 3)},
        {"converged_index", json_uint(m->converged_index)},
        {"events_ms",
         JSON_OBJECT({"detected", json_number(cv_ms(m->fault, m->detected), 3)},
                     {"contained", json_number(cv_ms(m->fault, m->contained), 3)},
                     {"notice_sent", json_number(cv_ms(m->fault, m->notice_sent), 3)},
                     {"notice_received", json_number(cv_ms(m->fault, m->notice_recv), 3)},
                     {"wal_verified", json_number(cv_ms(m->fault, m->wal_verified), 3)},
                     {"rolled_back", json_number(cv_ms(m->fault, m->rolled_back), 3)},
                     {"candidate", json_number(cv_ms(m->fault, m->candidate), 3)},
                     {"leader", json_number(cv_ms(m->fault, m->leader), 3)},
                     {"first_ack", json_number(cv_ms(m->fault, m->first_ack), 3)},
                     {"restarted", json_number(cv_ms(m->fault, m->restarted), 3)},
                     {"serving", json_number(cv_ms(m->fault, m->serving), 3)},
                     {"snapshot", json_number(cv_ms(m->fault, m->snapshot), 3)},
                     {"converged", json_number(cv_ms(m->fault, m->converged), 3)})},
        {"acked", json_uint(k->judgement.acked)}, {"lost", json_uint(k->judgement.lost)},
        {"elections", json_uint(k->elections)},
        {"never_reloaded", k->never_reloaded >= 0 ? json_int(k->never_reloaded) : json_text(NULL)},
        {"stall_ms", json_number(cv_ms(k->stall.from, k->stall.to), 3)},
        {"further_writes", json_uint(k->further)}, {"tolerated", json_uint(k->tolerated)},
        {"logs_checked", json_uint(k->logs_checked)},
        {"trace_records_lost", json_uint(k->trace_lost)},
        {"violation", json_text(k->violation[0] != '\0' ? k->violation : NULL)},
        {"reasons", reasons}, {"kept", json_text(k->kept[0] != '\0' ? k->kept : NULL)});
}

static json_object *json_row(const struct cv_options *o, const struct cv_row *row)
{
    const struct cv_node_options *said = &row->runs->node_options;
    json_object *details = json_array();
    for (size_t i = 0; i < row->n_runs; i++) {
        json_append(details, json_run(&row->runs[i]));
    }
    return JSON_OBJECT(
        {"system", json_text(cv_system_name(row->system))},
        {"engine", json_text(cv_engine_name(row->engine))}, {"fault", json_text(row->fault->name)},
        {"role", json_text(cv_role_name(row->role))},
        {"every_node", json_flag(cv_hits_all(row->fault))},
        {"option", json_text(cv_row_option(o, row))},
        {"node_options", json_text(said->text[0] != '\0' ? said->text : NULL)},
        {"compared_by", json_text(cv_lacks_digest(said) ? "check" : "digest")},
        {"runs", json_uint(row->n_runs)}, {"correct", json_uint(row->correct)},
        {"unavailable", json_uint(row->unavailable)}, {"unsafe", json_uint(row->unsafe)},
        {"acked", json_uint(row->acked)}, {"lost", json_uint(row->lost)},
        {"write_recovery_ms", json_samples(&row->write_recovery)},
        {"convergence_ms", json_samples(&row->convergence)},
        {"caught_up_ms", json_samples(&row->caught_up)},
        {"longest_gap_ms", json_samples(&row->longest_gap)},
        {"after_notice_ms", json_samples(&row->after_notice)},
        {"level_ms", json_samples(&row->level)},
        {"throughput_fall_percent", json_samples(&row->fall)},
        {"crash_ms", json_samples(&row->crash)}, {"snapshot_ms", json_samples(&row->snapshot)},
        {"as_required", json_uint(row->correct + row->quiet)},
        {"unnoticed", json_uint(row->unnoticed)}, {"survived", json_uint(row->survived)},
        {"load_s", json_number(row->load_s, 3)}, {"redone", json_uint(row->redone)},
        {"spoilt", json_uint(row->spoilt)}, {"fast", json_uint(row->fast)},
        {"died_unasked", json_uint(row->died)},
        {"phases_ms", JSON_OBJECT({"detect", json_number(cv_summarise(&row->detect).p50, 3)},
                                  {"contain", json_number(cv_summarise(&row->contain).p50, 3)},
                                  {"verify", json_number(cv_summarise(&row->verify).p50, 3)},
                                  {"rollback", json_number(cv_summarise(&row->rollback).p50, 3)},
                                  {"handover", json_number(cv_summarise(&row->handover).p50, 3)},
                                  {"election", json_number(cv_summarise(&row->election).p50, 3)})},
        {"details", details});
}

static json_object *json_quantiles(const struct cv_samples *s)
{
    double *v = cv_sorted(s);
    json_object *object =
        JSON_OBJECT({"p50", json_number(cv_quantile(v, s->n, 0.50), 1)},
                    {"p99", json_number(cv_quantile(v, s->n, 0.99), 1)}, {"n", json_uint(s->n)});
    free(v);
    return object;
}

void cv_report_json(const struct cv_report *r, struct cv_text *out)
{
    const struct cv_options *o = r->options;
    char seed[24];
    snprintf(seed, sizeof seed, "0x%" PRIx64, o->seed);
    json_object *rows = json_array();
    for (size_t i = 0; i < r->n_rows; i++) {
        json_append(rows, json_row(o, &r->rows[i]));
    }
    json_object *object = JSON_OBJECT(
        {"schema", json_text("raftguard.converge/1")}, {"version", json_text(rguard_version())},
        {"commit", json_text(r->commit)}, {"seed", json_text(seed)},
        {"command", json_text(o->command)}, {"partial", json_flag(cv_runs_done(r) < r->planned)},
        {"snapshots", json_text(cv_checks[r->snapshots].name)},
        {"machine",
         JSON_OBJECT({"cpu", json_text(r->machine->cpu)}, {"cpus", json_uint(r->machine->cpus)},
                     {"kernel", json_text(r->machine->kernel)}, {"fs", json_text(r->machine->fs)},
                     {"load1", json_number(r->machine->load1, 2)})},
        {"calibration", JSON_OBJECT({"fsync_us", json_quantiles(&r->machine->fsync_us)},
                                    {"rtt_us", json_quantiles(&r->machine->rtt_us)})},
        {"config",
         JSON_OBJECT({"nodes", json_uint(o->nodes)}, {"engine", json_text(o->engine)},
                     {"node", json_text(o->node)}, {"strikes", json_uint(o->strikes)},
                     {"state_bytes", json_uint(o->state_bytes)},
                     {"defaults", json_flag(o->defaults)},
                     {"election_ms", json_uint(o->election_ms)},
                     {"heartbeat_ms", json_uint(o->heartbeat_ms)},
                     {"offered_per_node_per_s", json_uint(o->rate)},
                     {"write_us", o->node != NULL ? json_uint(o->write_us) : json_text(NULL)},
                     {"read_us", o->node != NULL ? json_uint(o->read_us) : json_text(NULL)},
                     {"handover", json_text(o->timeout_handover ? "timeout" : "gasp")})},
        {"published_ms", JSON_OBJECT({"etcd_out_of_bounds", json_number(CV_PUBLISHED_ETCD_MS, 0)},
                                     {"tikv_double_free", json_number(CV_PUBLISHED_TIKV_MS, 0)})},
        {"rows", rows});
    cv_text_json(out, object, JSON_INDENTED);
}
