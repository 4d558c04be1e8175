/* SPDX-License-Identifier: Apache-2.0 */
/* Times and oracles over hand-made runs: one that is right, and for every oracle one lie planted in
 * it that must be found. */
#include "converge_run.h"
#include "unit.h"

#include <errno.h>

/* ---- times ----------------------------------------------------------------------------------- */

TEST_WITH(the_good_run_is_correct, good_run, end_run)
{
    expect(CV_CORRECT, NULL);
    assert_int_equal(j.n_reasons, 0);
    assert_true(j.acked == 4 && j.lost == 0);
    near(cv_ms(m.fault, m.detected), 0.02);
    near(cv_ms(m.fault, m.first_ack), 3.5);
    near(cv_ms(m.fault, m.leader), 2);
    near(cv_ms(m.last_ack_before, m.first_ack), 6);
    near(cv_ms(m.fault, m.converged), 5.09);
    assert_true(m.winner == 2 && m.by_notice && m.term == 3);
    assert_true(isnan(cv_ms(0, m.first_ack)));
}

TEST_WITH(an_ack_of_the_old_term_is_no_recovery, good_run, end_run)
{
    op(1, 0.01, 0.02, CV_SET, CV_OK, -1); /* sent after the fault, answered by the old leader */
    op(3, 0.5, 1.0, CV_SET, CV_OK, -1);   /* by a node that never led */
    judge();
    near(cv_ms(m.fault, m.first_ack), 3.5);
}

TEST_WITH(a_write_sent_before_the_fault_is_no_recovery, good_run, end_run)
{
    op(2, -0.1, 2.5, CV_SET, CV_OK, -1);
    judge();
    near(cv_ms(m.fault, m.first_ack), 3.5);
}

TEST_WITH(any_ack_counts_when_a_follower_was_hit, good_run, end_run)
{
    t.leader_fault = false;
    op(1, 0.01, 0.3, CV_SET, CV_OK, -1);
    cv_measure(&t, &m);
    near(cv_ms(m.fault, m.first_ack), 0.3);
    assert_int_equal(m.winner, 0);
}

TEST_WITH(a_timeout_is_not_a_handover, good_run, end_run)
{
    for (size_t i = 0; i < t.ev[1].n; i++) {
        if (t.ev[1].v[i].event == RGUARD_TRACE_CANDIDATE) {
            t.ev[1].v[i].a = 0;
        }
    }
    judge();
    assert_false(m.by_notice);
    for (size_t i = 0; i < t.ev[1].n; i++) {
        struct rguard_trace_record *r = &t.ev[1].v[i];
        r->a = r->event == RGUARD_TRACE_CANDIDATE ? 1 : r->a;
        r->ns += r->event == RGUARD_TRACE_NOTICE_RECV ? MS : 0; /* after the candidacy */
    }
    judge();
    assert_false(m.by_notice);
}

TEST_WITH(no_convergence_without_rollback, good_run, end_run)
{
    for (size_t i = 0; i < t.ev[0].n; i++) {
        if (t.ev[0].v[i].event == RGUARD_TRACE_ROLLED_BACK) {
            t.ev[0].v[i].event = RGUARD_TRACE_LADDER;
        }
    }
    expect(CV_UNAVAILABLE, "did not come back");
    assert_true(m.converged == 0);
}

TEST_WITH(no_convergence_while_one_lags, good_run, end_run)
{
    for (size_t i = 0; i < t.ev[2].n; i++) {
        if (t.ev[2].v[i].event == RGUARD_TRACE_APPLIED && t.ev[2].v[i].index >= 1000) {
            t.ev[2].v[i].event = RGUARD_TRACE_LADDER;
        }
    }
    expect(CV_UNAVAILABLE, "one digest at one index");
}

TEST_WITH(a_killed_leader_converges_from_its_new_start, good_run, end_run)
{
    t.fault_class = CV_FAULT_PROCESS;
    t.inject_ns = T0;
    t.violation[0] = '\0';
    for (size_t i = 0; i < t.ev[0].n; i++) {
        struct rguard_trace_record *r = &t.ev[0].v[i];
        if (r->ns > T0 && r->event != RGUARD_TRACE_APPLIED) {
            r->event = RGUARD_TRACE_LADDER;
        }
        r->ns += r->ns > T0 ? 50 * MS : 0;
    }
    event(1, 40, RGUARD_TRACE_START, 2, 0, 1);
    expect(CV_CORRECT, NULL);
    near(cv_ms(m.fault, m.restarted), 40);
    near(cv_ms(m.fault, m.converged), 55.09);
    assert_true(isnan(cv_ms(m.fault, m.detected)));
}

TEST_WITH(a_restart_in_place_is_timed_from_the_last_record, good_run, end_run)
{
    struct cv_run run = {0};
    event(1, 0.1, RGUARD_TRACE_DIED, 2, 0, 0);
    event(1, 4, RGUARD_TRACE_START, 2, 0, 1);
    expect(CV_CORRECT, NULL);
    run.times = m;
    cv_run_derive(&run, &t, &(struct cv_options){0});
    near(cv_ms(m.fault, m.restarted), 4);
    near(run.phases.verify, 0.8);
    assert_true(isnan(run.crash_ms));
}

/* Writes are acknowledged at 3.5, 4.5, 12 and 40 ms. The last pause begins after the snapshot. */
TEST_WITH(a_snapshot_costs_its_longest_pause_and_must_be_stored, good_run, end_run)
{
    struct cv_run run = {0};
    t.takes_snapshot = true;
    expect(CV_UNAVAILABLE, "node 1 has not stored the snapshot");
    event(1, 10, RGUARD_TRACE_SNAPSHOT, 3, 1000, 0);
    op(2, 5, 12, CV_SET, CV_OK, -1);
    op(2, 13, 40, CV_SET, CV_OK, -1);
    expect(CV_CORRECT, NULL);
    run.times = m;
    cv_run_derive(&run, &t, &(struct cv_options){0});
    near(run.write_recovery_ms, 7.5);
    near(run.longest_gap_ms, 28);
    event(1, 9, RGUARD_TRACE_SNAPSHOT, 3, 0, ENOSPC);
    expect(CV_UNAVAILABLE, "No space left");
}

/* ---- planted lies ---------------------------------------------------------------------------- */

TEST_WITH(lost_in_a_log, good_run, end_run)
{
    forget_bit(&t.in_log[2], new_write);
    expect(CV_UNSAFE, "not in the log of node 3");
    assert_true(j.lost == 1);
}

TEST_WITH(lost_in_the_state, good_run, end_run)
{
    uint32_t seq = op(2, 6, 6.5, CV_SET, CV_OK, -1);
    forget_bit(&t.in_state, seq);
    expect(CV_UNSAFE, "cannot be read at the final leader");
    assert_true(j.lost == 1);
}

TEST_WITH(a_log_that_cannot_be_read, good_run, end_run)
{
    t.log_read[1] = false;
    snprintf(t.log_error[1], sizeof t.log_error[1], "segment 1: checksum");
    expect(CV_UNSAFE, "log of node 2 cannot be read: segment 1");
}

TEST_WITH(digests_differ_at_an_index, good_run, end_run)
{
    for (size_t i = 0; i < t.ev[0].n; i++) {
        if (t.ev[0].v[i].event == RGUARD_TRACE_APPLIED && t.ev[0].v[i].index == 1007) {
            t.ev[0].v[i].a ^= 1;
        }
    }
    expect(CV_UNSAFE, "at index 1007");
}

TEST_WITH(digests_differ_at_the_end, good_run, end_run)
{
    t.final[2].digest ^= 1;
    expect(CV_UNSAFE, "at the end, index 1020");
}

TEST_WITH(a_node_does_not_answer, good_run, end_run)
{
    t.final[1].answered = false;
    expect(CV_UNAVAILABLE, "node 2 did not answer");
}

TEST_WITH(a_node_stays_behind, good_run, end_run)
{
    t.final[1].applied--;
    expect(CV_UNAVAILABLE, "node 2 at 1019");
}

TEST_WITH(two_leaders_in_one_term, good_run, end_run)
{
    event(3, 2.2, RGUARD_TRACE_LEADER, 3, 0, 0);
    expect(CV_UNSAFE, "nodes 2 and 3 both led term 3");
}

TEST_WITH(applied_while_contained, good_run, end_run)
{
    event(1, 0.5, RGUARD_TRACE_APPLIED, 2, 1001, digest_at(1001));
    expect(CV_UNSAFE, "recorded 'applied' while it was contained");
}

TEST_WITH(acknowledged_before_it_has_rejoined, good_run, end_run)
{
    event(1, 4.4, RGUARD_TRACE_ACK, 2, 1000, 6); /* was on its way before the fault */
    expect(CV_CORRECT, NULL);
    event(1, 4.5, RGUARD_TRACE_ACK, 2, 1001, 7); /* after the rollback, still muted */
    expect(CV_UNSAFE, "recorded 'ack' while it was contained");
}

TEST_WITH(rolled_back_to_another_state, good_run, end_run)
{
    for (size_t i = 0; i < t.ev[0].n; i++) {
        if (t.ev[0].v[i].event == RGUARD_TRACE_ROLLED_BACK) {
            t.ev[0].v[i].a ^= 1;
            t.ev[0].v[i].b = 1;
        }
    }
    expect(CV_UNSAFE, "at index 1000");
}

TEST_WITH(acknowledged_while_contained, good_run, end_run)
{
    op(1, 0.1, 0.6, CV_SET, CV_OK, -1);
    expect(CV_UNSAFE, "while it was contained");
}

TEST_WITH(an_answer_in_flight_does_not_break_containment, good_run, end_run)
{
    op(1, -0.2, 0.6, CV_SET, CV_OK, -1); /* sent before the containment */
    expect(CV_CORRECT, NULL);
}

TEST_WITH(stale_read, good_run, end_run)
{
    op(1, 4, 4.2, CV_GET_REGISTER, CV_OK, old_write);
    expect(CV_UNSAFE, "stale read at node 1");
}

TEST_WITH(nil_after_a_write_is_stale, good_run, end_run)
{
    op(1, 4, 4.2, CV_GET_REGISTER, CV_OK, -1);
    expect(CV_UNSAFE, "returned write -1");
}

TEST_WITH(concurrent_read_may_be_old, good_run, end_run)
{
    op(1, 3.4, 4.2, CV_GET_REGISTER, CV_OK, old_write); /* began before the ack at 3.5 */
    op(2, 4, 4.2, CV_GET_REGISTER, CV_OK, new_write);
    expect(CV_CORRECT, NULL);
}

TEST_WITH(old_final_register, good_run, end_run)
{
    t.final_register = old_write;
    expect(CV_UNSAFE, "final register");
}

TEST_WITH(a_value_that_nobody_wrote, good_run, end_run)
{
    const int64_t values[] = {CV_GARBAGE, 1000, op(2, 3.6, 3.7, CV_SET, CV_OK, -1),
                              op(1, 3.6, 3.7, CV_SET_REGISTER, CV_MOVED, -1),
                              op(1, 3.6, 3.6, CV_SET_REGISTER, CV_DOWN, -1)};
    const uint32_t read = op(2, 4, 4.2, CV_GET_REGISTER, CV_OK, new_write);
    for (size_t i = 0; i < sizeof values / sizeof values[0]; i++) {
        t.ops.v[read].value = values[i];
        t.final_register = new_write;
        expect(CV_UNSAFE, "at node 2 that nobody wrote");
        t.ops.v[read].value = new_write;
        t.final_register = values[i];
        expect(CV_UNSAFE, "holds a value that nobody wrote");
    }
}

TEST_WITH(a_write_of_unknown_outcome_may_be_read, good_run, end_run)
{
    const uint32_t doubtful = op(2, 5, 6, CV_SET_REGISTER, CV_LOST, -1);
    op(2, 4, 5.5, CV_GET_REGISTER, CV_OK, doubtful);
    expect(CV_CORRECT, NULL);
    op(2, 4, 4.5, CV_GET_REGISTER, CV_OK, doubtful);
    expect(CV_UNSAFE, "nobody wrote");
}

TEST_WITH(a_reply_with_one_wrong_byte_is_garbage, good_run, end_run)
{
    char value[128];
    const size_t len = (size_t)cv_load_value(value, sizeof value, 9, 17);
    assert_int_equal(cv_load_read(value, len, 9), 17);
    assert_int_equal(cv_load_read(value, len, 8), CV_GARBAGE);
    assert_int_equal(cv_load_read(value, len - 1, 9), CV_GARBAGE);
    value[len - 1] ^= 1;
    assert_int_equal(cv_load_read(value, len, 9), CV_GARBAGE);
}

TEST_WITH(an_undetected_fault_is_unsafe, good_run, end_run)
{
    t.violation[0] = '\0';
    for (size_t i = 0; i < t.ev[0].n; i++) {
        if (t.ev[0].v[i].event == RGUARD_TRACE_DETECTED) {
            t.ev[0].v[i].event = RGUARD_TRACE_LADDER;
        }
    }
    expect(CV_UNSAFE, "nothing noticed it");
}

TEST_WITH(a_baseline_that_serves_on_is_not_unavailable, good_run, end_run)
{
    t.guarded = false;
    t.term0 = 3; /* nobody leads a newer one */
    for (size_t i = 0; i < t.ev[0].n; i++) {
        if (t.ev[0].v[i].event == RGUARD_TRACE_CONTAINED) {
            t.ev[0].v[i].event = RGUARD_TRACE_LADDER;
        }
    }
    op(1, 6, 6.5, CV_SET, CV_OK, -1);
    expect(CV_CORRECT, NULL);
    assert_true(m.unnoticed && m.detected == 0);
    op(1, 7, 7.5, CV_SET, CV_ERROR, -1);
    expect(CV_UNAVAILABLE, "no write was acknowledged");
}

TEST_WITH(an_error_on_the_heap_is_found_before_the_answer, good_run, end_run)
{
    t.before_answer = true;
    event(1, 0.005, RGUARD_TRACE_ACK, 2, 1000, 0);
    expect(CV_CORRECT, NULL);
    event(1, 0.01, RGUARD_TRACE_ACK, 2, 1001, 0);
    expect(CV_UNSAFE, "acknowledged entry 1001 before it found the fault");
}

TEST_WITH(record_without_the_address, good_run, end_run)
{
    memcpy(strstr(t.violation, "pc="), "xx=", 3);
    expect(CV_UNAVAILABLE, "'pc='");
}

TEST_WITH(the_fault_did_not_happen, good_run, end_run)
{
    for (size_t i = 0; i < t.ev[0].n; i++) {
        if (t.ev[0].v[i].event == RGUARD_TRACE_FAULT) {
            t.ev[0].v[i].event = RGUARD_TRACE_LADDER;
        }
    }
    expect(CV_UNAVAILABLE, "never carried out");
}

TEST_WITH(an_unexpected_exit_is_unavailable, good_run, end_run)
{
    t.died_wrongly = 1;
    snprintf(t.death, sizeof t.death, "node 3 died unasked: signal 13");
    expect(CV_UNAVAILABLE, "signal 13");
    t.guarded = false; /* a baseline may */
    expect(CV_CORRECT, NULL);
}

TEST_WITH(overrun_ring_is_not_silent, good_run, end_run)
{
    t.lost_records = 3;
    expect(CV_UNAVAILABLE, "3 records were not seen");
}

TEST_WITH(no_convergence_while_the_fault_lasts, good_run, end_run)
{
    t.lifted_ns = T0 + 12 * MS;
    expect(CV_CORRECT, NULL);
    near(cv_ms(m.fault, m.converged), 12.99);
    t.final[0].out_of_service = true;
    expect(CV_UNAVAILABLE, "no full member");
}

TEST_WITH(a_node_that_is_down_may_lack_what_a_majority_has, good_run, end_run)
{
    t.final[0].answered = t.final[2].answered = false;
    forget_bit(&t.in_log[0], new_write);
    expect(CV_UNAVAILABLE, "did not answer");
    forget_bit(&t.in_log[2], new_write);
    expect(CV_UNSAFE, "not in the log");
}

TEST_WITH(only_damage_that_was_planted_is_not_unsafe, good_run, end_run)
{
    t.damaged[0] = true;
    t.log_error[0][0] = '?';
    expect(CV_UNAVAILABLE, "cannot be read");
    t.log_error[1][0] = '?';
    expect(CV_UNSAFE, "cannot be read");
}

TEST_WITH(a_poisoned_entry_has_to_end_quietly, good_run, end_run)
{
    t.must_stop = 1;
    expect(CV_UNAVAILABLE, "only 0 replicas gave up");
    event(1, 30, RGUARD_TRACE_LADDER, 3, 0, 0);
    t.ev[0].v[t.ev[0].n - 1].b = RGUARD_LADDER_POISONED;
    expect(CV_UNAVAILABLE, "as required");
    assert_true(j.quiet);
    event(2, 31, RGUARD_TRACE_CANDIDATE, 9, 0, 0);
    expect(CV_UNAVAILABLE, "cascade");
    assert_false(j.quiet);
    event(1, 32, RGUARD_TRACE_APPLIED, 3, 1021, 1);
    expect(CV_UNSAFE, "after it was poisoned");
}

TEST_WITH(the_history_has_unknown_writes_that_were_read, good_run, end_run)
{
    struct cv_text text = {0};
    t.ops.n = 0;
    op(1, 1, 2, CV_SET_REGISTER, CV_LOST, -1);
    t.final_register = op(1, 3, 4, CV_SET_REGISTER, CV_LOST, -1);
    cv_history_text(&t, 9, &text);
    assert_string_equal(text.data,
                        "{:process 1, :type :invoke, :f :put, :key \"reg:9\", :value \"1\"}\n"
                        "{:process 2, :type :invoke, :f :get, :key \"reg:9\", :value nil}\n"
                        "{:process 2, :type :ok, :f :get, :key \"reg:9\", :value \"1\"}\n"
                        "{:process 1, :type :ok, :f :put, :key \"reg:9\", :value \"1\"}\n");
    cv_text_free(&text);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
