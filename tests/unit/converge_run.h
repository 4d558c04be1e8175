/* SPDX-License-Identifier: Apache-2.0 */
/* This is a hand-made run of rguard-converge that is correct. Tests change it, and have it judged. */
#ifndef RGUARD_TESTS_CONVERGE_RUN_H
#define RGUARD_TESTS_CONVERGE_RUN_H

#include <math.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include <raftguard/raftlog.h>
#include "text.h"

#include "converge.h"
#include "load.h"

#define MS 1000000ull
#define T0 (1000 * MS)

/* Three nodes, node 1 leads term 2 and is hit at T0; node 2 leads term 3 from +2 ms. One index per
 * millisecond from 1 on, applied by everybody; index 1000 + k at T0 + k ms. */
static struct cv_trial t;
static struct cv_times m;
static struct cv_judgement j;

static inline void event(unsigned node, double ms, uint32_t what, uint64_t term, uint64_t index,
                         uint64_t a)
{
    struct rguard_trace_record r = {.ns = (uint64_t)((double)T0 + ms * 1e6),
                                    .event = what,
                                    .term = term,
                                    .index = index,
                                    .a = a};
    /* Kept in time order, as a ring is. */
    struct cv_events *e = &t.ev[node - 1];
    cv_events_add(e, &r);
    for (size_t i = e->n - 1; i > 0 && e->v[i - 1].ns > e->v[i].ns; i--) {
        struct rguard_trace_record swap = e->v[i];
        e->v[i] = e->v[i - 1];
        e->v[i - 1] = swap;
    }
}

static inline uint64_t digest_at(uint64_t index)
{
    return index * 0x9e3779b97f4a7c15u;
}

static inline uint32_t op(unsigned node, double invoke, double reply, int kind, int outcome,
                          int64_t value)
{
    t.ops.v = cv_reserve(t.ops.v, t.ops.n, &t.ops.cap, sizeof *t.ops.v);
    uint32_t seq = (uint32_t)t.ops.n;
    t.ops.v[t.ops.n++] = (struct cv_op){.invoke = (uint64_t)((double)T0 + invoke * 1e6),
                                        .reply = (uint64_t)((double)T0 + reply * 1e6),
                                        .seq = seq,
                                        .kind = (uint8_t)kind,
                                        .node = (uint8_t)node,
                                        .outcome = (uint8_t)outcome,
                                        .value = value};
    if (kind != CV_GET_REGISTER && outcome == CV_OK) {
        for (unsigned n = 0; n < 3; n++) {
            cv_bits_set(&t.in_log[n], seq);
        }
        cv_bits_set(&t.in_state, seq);
    }
    return seq;
}

static inline void forget_bit(struct cv_bits *b, uint32_t seq)
{
    b->words[seq / 64] &= ~(1ull << (seq % 64));
}

static uint32_t old_write, new_write; /* register writes, acknowledged at -4.5 and +3.5 ms */

static inline int good_run(void **state)
{
    (void)state;
    t = (struct cv_trial){.nodes = 3,
                          .victim = 1,
                          .leader_fault = true,
                          .guarded = true,
                          .fault_class = CV_FAULT_MEMORY,
                          .inject_ns = T0 - MS / 2,
                          .term0 = 2,
                          .leader0 = 1,
                          .state_read = true,
                          .final_read_ns = T0 + 100 * MS};
    event(1, -900, RGUARD_TRACE_LEADER, 2, 0, 0);
    for (unsigned n = 1; n <= 3; n++) {
        t.log_read[n - 1] = true;
        t.final[n - 1] =
            (struct cv_final){.answered = true, .applied = 1020, .digest = digest_at(1020)};
        for (int k = -10; k <= 20; k++) {
            uint64_t index = (uint64_t)(1000 + k);
            /* Nothing is applied anywhere while nobody leads; the victim comes back at 5 ms. */
            double at = k > 0 && k < 3 ? 3.1 : k;
            if (n == 1 && k > 0 && k < 6) {
                at = 5.1;
            }
            event(n, at - 0.01, RGUARD_TRACE_APPLIED, k < 3 ? 2 : 3, index, digest_at(index));
        }
    }
    event(1, 0, RGUARD_TRACE_FAULT, 2, 0, 0);
    event(1, 0.02, RGUARD_TRACE_DETECTED, 2, 1001, 0);
    event(1, 0.03, RGUARD_TRACE_CONTAINED, 2, 0, 0);
    event(1, 0.05, RGUARD_TRACE_NOTICE_SENT, 2, 0, 2);
    event(2, 0.4, RGUARD_TRACE_NOTICE_RECV, 2, 0, 1);
    event(2, 0.5, RGUARD_TRACE_CANDIDATE, 3, 0, 1);
    event(2, 2, RGUARD_TRACE_LEADER, 3, 0, 0);
    event(1, 0.9, RGUARD_TRACE_WAL_VERIFIED, 2, 0, 0);
    event(1, 1.0, RGUARD_TRACE_ROLLED_BACK, 2, 1000, digest_at(1000));
    event(1, 5.05, RGUARD_TRACE_SERVING, 3, 0, 0);
    old_write = op(1, -5, -4.5, CV_SET_REGISTER, CV_OK, -1);
    op(1, -3, -2.5, CV_SET, CV_OK, -1);
    op(1, -0.1, 0.2, CV_SET, CV_LOST, -1);
    op(2, 1, 1.1, CV_SET, CV_MOVED, -1);
    new_write = op(2, 2.1, 3.5, CV_SET_REGISTER, CV_OK, -1);
    op(2, 4, 4.5, CV_SET, CV_OK, -1);
    op(1, 4, 4.4, CV_GET_REGISTER, CV_MOVED, -1);
    t.final_register = new_write;
    snprintf(t.violation, sizeof t.violation, "%s",
             "violation=slot_guard class=precise arena=kv.values offset=8192 past_end=0 "
             "access=write address=0x7f pc=0x55 term=2 index=1001 tid=9");
    return 0;
}

static inline int end_run(void **state)
{
    (void)state;
    cv_trial_free(&t);
    return 0;
}

static inline void judge(void)
{
    cv_measure(&t, &m);
    cv_judge(&t, &m, &j);
}

static inline void expect(int verdict, const char *words)
{
    judge();
    if (j.verdict != verdict || (words != NULL && j.n_reasons == 0)) {
        fail_msg("verdict %s, %u reasons, first: %s", cv_verdict_name(j.verdict), j.n_reasons,
                 j.n_reasons > 0 ? j.reasons[0] : "-");
    }
    for (unsigned i = 0; words != NULL && i < j.n_reasons; i++) {
        if (strstr(j.reasons[i], words) != NULL) {
            return;
        }
    }
    if (words != NULL) {
        fail_msg("no reason says '%s'; the first is '%s'", words, j.reasons[0]);
    }
}

static inline void near(double a, double b)
{
    if (!(fabs(a - b) < 0.001)) {
        fail_msg("%f is not %f", a, b);
    }
}

#endif
