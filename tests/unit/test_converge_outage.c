/* SPDX-License-Identifier: Apache-2.0 */
/* This tests the short chart that rguard-converge draws of how long clients cannot write. */
#include "converge_report.h"
#include "unit.h"

TEST_WITH(the_outage_picture_has_two_bars_for_each_fault, make_report, free_report)
{
    struct cv_text t = {0};
    cv_report_outage(&report, &t);
    has(&t, ">How long clients cannot write after a fault in the leader</text>");
    has(&t, ">Engine: rguard-kv, 3 nodes on one machine, election timeout 150 ms<");
    has(&t, ">2.6 ms<");
    has(&t, "<rect class='libraft' width='82.84%'"); /* This is 414 ms on an axis of 500. */
    has(&t, "'end'>500</text>");
    has(&t, "median of 12 runs");
    assert_int_equal(count(t.data, "<rect"), 1 + report.n_rows);
    assert_int_equal(count(t.data, "<svg"), count(t.data, "</svg>"));
    cv_text_free(&t);
}

TEST_WITH(the_outage_picture_takes_the_first_four_faults_in_the_leader, make_report, free_report)
{
    static const char *const names[] = {"old_overrun", "abort", "stop",
                                        "kill",        "hang",  "oob_write"};
    struct cv_row pairs[2 * 6];
    struct cv_text t = {0};
    for (size_t i = 0; i < 2 * 6; i++) {
        pairs[i] = rows[i < 10 ? 4 + i % 2 : i % 2]; /* The last fault has the best result. */
        pairs[i].fault = cv_fault_find(names[i / 2], strlen(names[i / 2]));
    }
    report.rows = pairs;
    report.n_rows = 2 * 6;
    cv_report_outage(&report, &t);
    assert_int_equal(count(t.data, ">Leader hit by "), 4);
    assert_int_equal(count(t.data, "All nodes") + count(t.data, "out-of-bounds"), 0);
    has(&t, "The full report has all 6 faults.");
    assert_in_range(strtol(strstr(t.data, "width='860' height='") + 20, NULL, 10), 300, 420);
    cv_text_free(&t);
    /* This report has no baseline, and no fault in the leader alone. */
    report.n_rows = 1;
    options.baseline_libraft = false;
    cv_report_outage(&report, &t);
    has(&t, "after a fault</text>");
    has(&t, ">All nodes overrun");
    assert_int_equal(count(t.data, "ithout raftguard"), 0);
    cv_text_free(&t);
}

TEST_WITH(the_outage_picture_says_in_words_what_has_no_time, make_report, free_report)
{
    struct cv_text t = {0};
    rows[1].unnoticed = rows[3].unnoticed = rows[3].unsafe = rows[3].diverged = 12;
    rows[3].correct = 0;
    add_run(&rows[4], 12, 400, CV_UNSAFE);
    cv_report_outage(&report, &t);
    has(&t, ">the fault is not noticed, and the node keeps running<");
    has(&t, ">not noticed in 12/12 runs; replicas differ in 12/12 runs<");
    has(&t, ">unsafe in 1/13 runs<");
    assert_int_equal(count(t.data, "class='alarm'"), 1);
    assert_int_equal(count(t.data, "<rect class='libraft'"), 1);
    cv_text_free(&t);
}

TEST_WITH(the_outage_picture_draws_only_the_pause_of_a_late_crash, make_report, free_report)
{
    struct cv_text t = {0};
    for (size_t i = 0; i < rows[1].n_runs; i++) {
        cv_samples_add(&rows[1].crash, 300);
        rows[1].longest_gap.v[i] = 123;
    }
    cv_report_outage(&report, &t);
    has(&t, ">123 ms<");
    cv_text_free(&t);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
