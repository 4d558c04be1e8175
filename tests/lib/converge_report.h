/* SPDX-License-Identifier: Apache-2.0 */
/* This is a report of rguard-converge that is made from invented runs, for the tests of its files. */
#ifndef TESTS_CONVERGE_REPORT_H
#define TESTS_CONVERGE_REPORT_H

#include <math.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include "charts.h"
#include "converge.h"

#define T0 1000000000ull

static struct cv_options options;
static struct cv_machine machine;
static struct cv_report report;
static struct cv_row rows[6];

static void event(struct cv_trial *t, unsigned node, double ms, uint32_t what, uint64_t a)
{
    struct rguard_trace_record r = {.ns = (uint64_t)((double)T0 + ms * 1e6), .event = what, .a = a};
    cv_events_add(&t->ev[node - 1], &r);
}

/* Adds an invented run to @row, in which clients could write again @ms milliseconds after the fault. */
static void add_run(struct cv_row *row, unsigned number, double ms, int verdict)
{
    bool memory = row->fault->fault_class == CV_FAULT_MEMORY && row->system == CV_RAFTGUARD;
    struct cv_trial t = {.nodes = 3,
                         .victim = 1,
                         .leader0 = 1,
                         .leader_fault = true,
                         .guarded = row->system == CV_RAFTGUARD};
    struct cv_run run = {.number = number, .fired = true, .victim = 1};
    struct cv_times *m = &run.times;
    *m = (struct cv_times){.fault = T0,
                           .leader = T0 + (uint64_t)(ms * 0.7e6),
                           .first_ack = T0 + (uint64_t)(ms * 1e6),
                           .converged = T0 + (uint64_t)(ms * 1.4e6),
                           .winner = 2,
                           .by_notice = memory};
    if (memory) {
        m->detected = T0 + 20000;
        m->contained = T0 + 35000;
        m->rolled_back = T0 + 900000;
        event(&t, 1, 0, RGUARD_TRACE_FAULT, 0);
        event(&t, 1, 0.02, RGUARD_TRACE_DETECTED, 1);
        event(&t, 1, 0.035, RGUARD_TRACE_CONTAINED, 0);
        event(&t, 1, 0.06, RGUARD_TRACE_NOTICE_SENT, 2);
        event(&t, 1, 0.8, RGUARD_TRACE_WAL_VERIFIED, 0);
        event(&t, 1, 0.9, RGUARD_TRACE_ROLLED_BACK, 0);
        event(&t, 2, 0.3, RGUARD_TRACE_NOTICE_RECV, 1);
        event(&t, 3, 0.31, RGUARD_TRACE_NOTICE_RECV, 1);
    } else {
        m->restarted = T0 + (uint64_t)(ms * 0.1e6);
        event(&t, 1, ms * 0.1, RGUARD_TRACE_START, 1);
    }
    event(&t, 2, ms * 0.4, RGUARD_TRACE_CANDIDATE, memory);
    event(&t, 2, ms * 0.7, RGUARD_TRACE_LEADER, 0);
    event(&t, 1, ms * 1.2, RGUARD_TRACE_FOLLOWER, 2);
    event(&t, 1, ms * 1.2, RGUARD_TRACE_FOLLOWER, 2);
    event(&t, 1, ms * 1.21, RGUARD_TRACE_SERVING, 0);
    for (int i = -30; i < 3000; i++) {
        if (i < 0 || i > 20) {
            t.ops.v = cv_reserve(t.ops.v, t.ops.n, &t.ops.cap, sizeof *t.ops.v);
            uint64_t ns = (uint64_t)((double)T0 + (i < 0 ? i * 0.1 : ms + (i - 20) * 0.05) * 1e6);
            t.ops.v[t.ops.n] = (struct cv_op){
                .invoke = ns, .reply = ns, .seq = (uint32_t)t.ops.n, .outcome = CV_OK};
            t.ops.n++;
        }
    }
    run.judgement = (struct cv_judgement){.verdict = verdict, .acked = 900};
    if (verdict != CV_CORRECT) {
        run.judgement.n_reasons = 1;
        run.judgement.lost = 2;
        snprintf(run.judgement.reasons[0], sizeof run.judgement.reasons[0], "planted <reason>");
    }
    cv_run_derive(&run, &t, &options);
    cv_row_add(row, &run, &t);
    cv_trial_free(&t);
}

static int make_report(void **state)
{
    (void)state;
    options = (struct cv_options){.roles = {true, false},
                                  .runs = 12,
                                  .nodes = 3,
                                  .rate = 1000,
                                  .election_ms = 150,
                                  .heartbeat_ms = 15,
                                  .seed = 0x5eed,
                                  .baseline_libraft = true,
                                  .engine = "arena",
                                  .out = "x",
                                  .command = "rguard-converge --seed 0x5eed"};
    machine = (struct cv_machine){.cpu = "A <cpu>", .kernel = "6.1", .fs = "ext4", .cpus = 2};
    memset(rows, 0, sizeof rows);
    for (size_t f = 0; f < 3 && cv_faults[f].name != NULL; f++) {
        options.faults[options.n_faults++] = &cv_faults[f];
        for (int system = 0; system < 2; system++) {
            struct cv_row *row = &rows[2 * f + (size_t)system];
            *row = (struct cv_row){.system = system, .fault = &cv_faults[f]};
            for (unsigned i = 0; i < 12; i++) {
                bool quick = system == CV_RAFTGUARD && cv_faults[f].failpoint != NULL;
                double spread = (double)(i * i % 12) * 0.09;
                add_run(row, i, (quick ? 2.4 + (double)f * 0.3 : 380) * (1 + spread), CV_CORRECT);
            }
        }
    }
    report = (struct cv_report){
        .options = &options, .machine = &machine, .commit = "0123abc", .rows = rows, .n_rows = 6};
    cv_samples_add(&machine.fsync_us, 300);
    cv_samples_add(&machine.rtt_us, 20);
    return 0;
}

static int free_report(void **state)
{
    (void)state;
    for (size_t i = 0; i < 6; i++) {
        cv_row_free(&rows[i]);
    }
    cv_samples_free(&machine.fsync_us);
    cv_samples_free(&machine.rtt_us);
    return 0;
}

static void has(const struct cv_text *t, const char *words)
{
    if (strstr(t->data, words) == NULL) {
        fail_msg("'%s' is missing", words);
    }
}

static size_t count(const char *text, const char *words)
{
    size_t n = 0;
    for (const char *p = text; (p = strstr(p, words)) != NULL; p++) {
        n++;
    }
    return n;
}

#endif
