/* SPDX-License-Identifier: Apache-2.0 */
/* These tests judge runs with a bug that every node has, and the stalls of the machine that spoil
 * such runs. */
#include "converge_run.h"
#include "unit.h"

#include <signal.h>
#include <unistd.h>

static uint32_t guilty;

/* Turns the good run into one in which every node has met the bug at index 1001. */
static void make_it_repeat(int repeat)
{
    t.repeat = repeat;
    t.guilty_index = 1001;
    t.guilty_found = true;
    t.guilty = guilty = op(1, -0.2, 0.2, CV_SET, CV_LOST, -1);
    if (repeat == CV_TOLERATED) {
        cv_bits_set(&t.in_state, guilty);
    }
    for (unsigned n = 1; n <= 3; n++) {
        t.final[n - 1].counts = true;
        t.final[n - 1].tolerated = repeat == CV_TOLERATED ? CV_FURTHER : 0;
        t.final[n - 1].rejected = repeat == CV_REJECTED;
        for (unsigned i = 0; i < (repeat == CV_TOLERATED ? CV_FURTHER : 1); i++) {
            event(n, 30 + i * 0.001, RGUARD_TRACE_FAULT, 0, 0, 0);
        }
    }
    /* The good run has one write after its recovery already. */
    for (unsigned i = 1; i < CV_FURTHER; i++) {
        op(2, 30 + i * 0.001, 31 + i * 0.001, CV_SET, CV_OK, -1);
    }
    expect(CV_CORRECT, NULL);
}

TEST_WITH(a_tolerated_bug_strikes_on_every_node_every_time, good_run, end_run)
{
    make_it_repeat(CV_TOLERATED);
    t.ev[2].n--;
    expect(CV_UNAVAILABLE, "struck only 9999 times on node 3");
}

TEST_WITH(a_rejected_entry_has_failed_on_two_nodes, good_run, end_run)
{
    make_it_repeat(CV_REJECTED);
    t.ev[2].n--;
    expect(CV_CORRECT, NULL);
    t.final[2].rejected = 0;
    expect(CV_UNAVAILABLE, "node 3 counts 0 rejected");
    t.final[2].rejected = 1;
    t.ev[1].n--;
    expect(CV_UNAVAILABLE, "tried on only 1 of the nodes");
}

TEST_WITH(every_node_counts_what_it_tolerates, good_run, end_run)
{
    make_it_repeat(CV_TOLERATED);
    t.final[1].tolerated = 1;
    expect(CV_UNAVAILABLE, "node 2 counts only 1 tolerated");
    t.final[1].counts = false;
    expect(CV_CORRECT, NULL);
    t.final[2].rejected = 1;
    expect(CV_UNAVAILABLE, "node 3 counts 1 rejected");
}

TEST_WITH(every_node_counts_one_rejection, good_run, end_run)
{
    make_it_repeat(CV_REJECTED);
    t.final[0].rejected = 0;
    expect(CV_UNAVAILABLE, "node 1 counts 0 rejected");
    t.final[0].rejected = 2;
    expect(CV_UNAVAILABLE, "node 1 counts 2 rejected");
}

TEST_WITH(a_tolerated_write_is_there, good_run, end_run)
{
    make_it_repeat(CV_TOLERATED);
    forget_bit(&t.in_state, guilty);
    expect(CV_UNSAFE, "the tolerated write");
    t.guilty_found = false;
    expect(CV_UNAVAILABLE, "no log has a write at index 1001");
}

TEST_WITH(a_rejected_write_is_neither_there_nor_acknowledged, good_run, end_run)
{
    make_it_repeat(CV_REJECTED);
    t.ops.v[guilty].outcome = CV_OK;
    expect(CV_UNSAFE, "was acknowledged");
    t.ops.v[guilty].outcome = CV_ERROR;
    cv_bits_set(&t.in_state, guilty);
    expect(CV_UNSAFE, "can be read");
}

TEST_WITH(the_further_writes_are_all_acknowledged, good_run, end_run)
{
    make_it_repeat(CV_TOLERATED);
    t.ops.v[t.ops.n - 1].outcome = CV_ERROR;
    expect(CV_UNAVAILABLE, "only 9999 writes followed");
    t.guarded = false;
    t.victim_down_ns = T0 + MS;
    expect(CV_UNAVAILABLE, "not for long");
    struct cv_run run = {.times = m, .judgement = j};
    cv_run_derive(&run, &t, &(struct cv_options){.election_ms = 150});
    assert_true(isnan(run.write_recovery_ms) && run.further == 9999 && run.elections == 1);
}

static int never_reloaded(void)
{
    judge();
    struct cv_run run = {.times = m, .judgement = j};
    cv_run_derive(&run, &t, &(struct cv_options){.election_ms = 150});
    return run.never_reloaded;
}

TEST_WITH(a_restart_or_a_reload_is_counted_and_a_rewind_is_not, good_run, end_run)
{
    event(2, -5, RGUARD_TRACE_START, 0, 0, 2);
    assert_int_equal(never_reloaded(), 3);
    event(2, 80, RGUARD_TRACE_START, 0, 0, 2);
    assert_int_equal(never_reloaded(), 2);
    event(3, 80, RGUARD_TRACE_ROLLED_BACK, 3, 0, 0);
    t.ev[2].v[t.ev[2].n - 1].b = 1;
    assert_int_equal(never_reloaded(), 2);
    t.ev[2].v[t.ev[2].n - 1].b = 2;
    assert_int_equal(never_reloaded(), 1);
}

TEST_WITH(the_further_writes_need_no_election, good_run, end_run)
{
    make_it_repeat(CV_TOLERATED);
    event(3, 35, RGUARD_TRACE_CANDIDATE, 3, 0, 0); /* A pre-vote changes no term. */
    event(3, 90, RGUARD_TRACE_CANDIDATE, 4, 0, 1); /* The leader is closed after the load. */
    expect(CV_CORRECT, NULL);
    event(3, 36, RGUARD_TRACE_CANDIDATE, 4, 0, 0);
    expect(CV_UNAVAILABLE, "node 3 began term 4");
}

TEST_WITH(a_bug_that_a_peer_found_first_is_not_unnoticed, good_run, end_run)
{
    make_it_repeat(CV_TOLERATED);
    for (struct rguard_trace_record *r = t.ev[0].v; r < t.ev[0].v + t.ev[0].n; r++) {
        r->event = r->event == RGUARD_TRACE_DETECTED ? RGUARD_TRACE_STOP : r->event;
    }
    t.violation[0] = '\0';
    expect(CV_UNSAFE, "nothing noticed it");
    event(2, -0.2, RGUARD_TRACE_DETECTED, 2, 1001, 0);
    expect(CV_UNSAFE, "nothing noticed it");
    event(2, -0.3, RGUARD_TRACE_LEADER, 3, 0, 0);
    judge();
    assert_int_not_equal(j.verdict, CV_UNSAFE);
}

/* Returns true if a stall from @from_ms to @to_ms spoils the run, at an election timeout of 150. */
static bool is_spoilt_by(int64_t from_ms, int64_t to_ms)
{
    struct cv_stall stall = {(uint64_t)(1000 + from_ms) * MS, (uint64_t)(1000 + to_ms) * MS,
                             CV_STALL_DISK};
    judge();
    return cv_spoiling_stall(&j, &(struct cv_stalls){.v = &stall, .n = 1}, 150) != NULL;
}

TEST_WITH(only_a_long_stall_just_before_an_election_spoils_a_run, good_run, end_run)
{
    make_it_repeat(CV_TOLERATED);
    assert_false(is_spoilt_by(0, 35));
    event(1, 37, RGUARD_TRACE_FOLLOWER, 4, 0, 0);
    event(3, 36, RGUARD_TRACE_CANDIDATE, 4, 0, 0);
    assert_true(is_spoilt_by(0, 25) && is_spoilt_by(-300, -264) && is_spoilt_by(11, 500));
    assert_false(is_spoilt_by(0, 24) || is_spoilt_by(-300, -265) || is_spoilt_by(12, 500));
    assert_null(cv_spoiling_stall(&j, &(struct cv_stalls){0}, 150));
}

TEST_WITH(a_stall_excuses_no_other_failure, good_run, end_run)
{
    make_it_repeat(CV_TOLERATED);
    t.died_wrongly = 1;
    assert_false(is_spoilt_by(0, 35));
    event(3, 36, RGUARD_TRACE_CANDIDATE, 4, 0, 0);
    assert_false(is_spoilt_by(0, 35));
    t.died_wrongly = 0;
    assert_true(is_spoilt_by(0, 35));
    forget_bit(&t.in_log[0], new_write);
    assert_false(is_spoilt_by(0, 35));
    assert_int_equal(j.verdict, CV_UNSAFE);
}

TEST_WITH(the_probes_measure_a_real_stall, good_run, end_run)
{
    struct cv_stalls s = {0};
    assert_int_equal(cv_stalls_start(&s, "/tmp"), 0);
    const pid_t probe = s.probes[CV_STALL_SCHEDULER];
    bool found = false;
    for (unsigned tries = 0; tries < 100 && !found; tries++) {
        kill(probe, SIGSTOP);
        usleep(80000);
        kill(probe, SIGCONT);
        usleep(20000);
        cv_stalls_read(&s);
        for (size_t i = 0; i < s.n; i++) {
            found |= s.v[i].kind == CV_STALL_SCHEDULER && s.v[i].to - s.v[i].from >= 50 * MS;
        }
    }
    cv_stalls_stop(&s);
    assert_true(found);
    assert_int_equal(kill(probe, 0), -1);
}

TEST_WITH(agreement_before_the_guilty_entry_is_no_convergence, good_run, end_run)
{
    make_it_repeat(CV_TOLERATED);
    t.guilty_index = 1010;
    judge();
    near(cv_ms(m.fault, m.converged), 9.99);
}

/* Turns the good run into one in which every node has overrun an older block. Node 1 has found that
 * and restarted, and the others have let the block grow. */
static void make_it_an_older_block(void)
{
    t.older_block = true;
    t.leader_fault = false;
    for (unsigned n = 1; n <= 3; n++) {
        event(n, -0.3, RGUARD_TRACE_FAULT, 0, 0, 0);
        t.final[n - 1].counts = true;
        t.final[n - 1].tolerated = n != 1;
    }
    event(2, 0.1, RGUARD_TRACE_FAULT, 0, 0, 0);
    event(3, 0.1, RGUARD_TRACE_FAULT, 0, 0, 0);
    event(1, 0.95, RGUARD_TRACE_START, 0, 0, 0);
    expect(CV_CORRECT, NULL);
    assert_int_equal(m.fault, T0);
}

TEST_WITH(each_node_finds_an_older_blocks_overrun_and_restarts_at_most_once, good_run, end_run)
{
    make_it_an_older_block();
    t.final[2].tolerated = 0;
    expect(CV_UNSAFE, "node 3 has not found the overrun");
    event(3, 10.5, RGUARD_TRACE_START, 0, 0, 0);
    expect(CV_CORRECT, NULL);
    near(cv_ms(m.fault, m.caught_up), 10.99);
    event(3, 30, RGUARD_TRACE_START, 0, 0, 0);
    expect(CV_UNAVAILABLE, "node 3 has restarted 2 times");
    expect(CV_UNAVAILABLE, "not all nodes have caught up");
}

TEST_WITH(a_node_that_lags_has_converged_but_not_caught_up, good_run, end_run)
{
    judge();
    assert_true(m.converged != 0 && m.caught_up > m.converged);
    for (struct rguard_trace_record *r = t.ev[0].v; r < t.ev[0].v + t.ev[0].n; r++) {
        r->ns += r->event == RGUARD_TRACE_APPLIED && r->index > 1005 ? (CV_LAG_MS + 1) * MS : 0;
    }
    judge();
    assert_true(m.converged != 0 && m.caught_up == 0);
    for (unsigned n = 1; n <= 3; n++) {
        event(n, 200 - n, RGUARD_TRACE_APPLIED, 3, 1021, digest_at(1021));
    }
    judge();
    near(cv_ms(m.fault, m.caught_up), 199);
    t.last_exit_ns = T0 + 300 * MS;
    judge();
    assert_int_equal(m.caught_up, 0);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
