/* SPDX-License-Identifier: Apache-2.0 */
/* The files that rguard-converge writes, made from hand-made runs. */
#include "converge_report.h"
#include "unit.h"

TEST_WITH(the_first_line_gives_the_result, make_report, free_report)
{
    struct cv_text t = {0};
    cv_report_text(&report, &t);
    has(&t, "replay: rguard-converge --seed 0x5eed");
    assert_string_equal(strtok(t.data, "\n"),
                        "The leader of 3 nodes was hit by an out-of-bounds write. With raftguard, "
                        "clients could write again after 2.6 ms (median); without it, "
                        "after 414 ms. In all, 36/36 raftguard runs correct, 0 acked writes lost.");
    cv_text_free(&t);
    report.rows = &rows[4];
    report.n_rows = 1;
    rows[4].role = CV_FOLLOWER;
    cv_report_headline(&report, &t);
    assert_string_equal(t.data,
                        "A follower in a cluster of 3 nodes was hit by kill -9. With raftguard, "
                        "writes paused for at most 688 ms. In all, 12/12 raftguard "
                        "runs correct, 0 acked writes lost.");
    cv_report_svg(&report, &t);
    has(&t, "longest pause 688 ms");
    rows[4].write_recovery.n = 5;
    cv_report_headline(&report, &t);
    has(&t, "(median of the 5 of 12 runs that recovered)");
    cv_text_free(&t);
}

/* A flipped bit waits for the scrubber; clients do not. */
TEST_WITH(time_until_detection_is_no_outage, make_report, free_report)
{
    struct cv_text t = {0};
    for (size_t i = 0; i < 12; i++) {
        rows[0].detect.v[i] = 200;
        rows[0].write_recovery.v[i] += 200;
    }
    cv_report_svg(&report, &t);
    has(&t, "it was found after 200 ms and writes paused for at most 4.4 ms");
    has(&t, ">found after 200 ms<");
    cv_text_free(&t);
}

TEST_WITH(load_is_explained_and_published_figures_are_a_footnote, make_report, free_report)
{
    for (int html = 0; html < 2; html++) {
        struct cv_text t = {0};
        (html ? cv_report_html : cv_report_text)(&report, &t);
        has(&t, "no measure of speed. Load is offered at a fixed rate, 1000 writes/s");
        has(&t, "127 ms for etcd");
        has(&t, "89 ms for TiKV");
        const char *machine_line = strstr(t.data, "4 KiB durable write");
        assert_true(strstr(t.data, "etcd") > machine_line && strstr(t.data, "TiKV") > machine_line);
        cv_text_free(&t);
    }
}

TEST_WITH(an_interrupted_report_is_marked_partial, make_report, free_report)
{
    struct cv_text t = {0};
    cv_report_json(&report, &t);
    has(&t, "\"partial\": false");
    report.planned = 100;
    cv_report_json(&report, &t);
    has(&t, "\"partial\": true");
    cv_text_free(&t);
    cv_report_text(&report, &t);
    assert_memory_equal(t.data, "PARTIAL, 72 of 100 runs: ", 25);
    cv_report_svg(&report, &t);
    has(&t, ">PARTIAL. ");
    cv_report_screen(&report, &t);
    has(&t, "\nPARTIAL. ");
    cv_report_junit(&report, &t);
    has(&t, "tests=\"4\" failures=\"0\" errors=\"1\"");
    cv_text_free(&t);
}

/* Where the n-th '|' of the line at @line stands. */
static long bar(const char *line, int n)
{
    const char *p = line - 1;
    for (int i = 0; i < n; i++) {
        p = strchr(p + 1, '|');
    }
    return p - line;
}

TEST_WITH(columns_stand_below_each_other, make_report, free_report)
{
    struct cv_text t = {0};
    rows[2].fault = cv_fault_find("undeclared_write", 16); /* the longest name */
    cv_report_text(&report, &t);
    const char *head = strstr(t.data, "\nsystem ") + 1, *line = head;
    for (size_t i = 0; i < report.n_rows; i++) {
        line = strchr(line, '\n') + 1;
        for (int n = 1; n <= 4; n++) {
            assert_int_equal(bar(line, n), bar(head, n));
        }
    }
    const char *phases = strstr(line, "\nsystem ") + 1;
    size_t width = strcspn(phases, "\n");
    line = phases;
    for (size_t i = 0; i < report.n_rows; i++) {
        line = strchr(line, '\n') + 1;
        assert_int_equal(strcspn(line, "\n"), width);
    }
    cv_text_free(&t);
}

/* No colour has to be looked up. */
TEST_WITH(every_curve_is_named, make_report, free_report)
{
    struct cv_text t = {0};
    cv_report_html(&report, &t);
    assert_int_equal(count(t.data, "class='curve raftguard'"), 3);
    assert_int_equal(count(t.data, "class='curve libraft'"), 3);
    for (size_t f = 0; f < 3; f++) {
        char name[64];
        snprintf(name, sizeof name, ">%s</code>", cv_faults[f].name);
        assert_int_equal(count(t.data, name), 1);
    }
    has(&t, ">rguard-kv with raftguard: median 2.6 ms<");
    cv_text_free(&t);
}

TEST_WITH(the_pictures_of_a_fault_have_one_scale, make_report, free_report)
{
    struct cv_text t = {0};
    cv_report_html(&report, &t);
    /* Three distributions and six timelines; any other axis says what it is. */
    assert_int_equal(count(t.data, "'end'>1000</text>"), 9);
    assert_int_equal(count(t.data, "'end'>all runs<"), 3);
    assert_int_equal(count(t.data, "'end'>"), 9 + 3 + count(t.data, "magnified"));
    has(&t, "The first 8 ms, magnified 125 times");
    has(&t, "<rect class='raftguard' width='0.18%'"); /* a handover of 1.8 ms */
    has(&t, "<rect class='libraft' width='28.99%'");  /* an election of 290 ms */
    cv_text_free(&t);
}

/* Letters shrink with a picture that has a viewBox, and a wide table hides its end. */
TEST_WITH(the_page_fits_a_phone, make_report, free_report)
{
    struct cv_text t = {0};
    cv_report_html(&report, &t);
    assert_int_equal(count(t.data, "viewBox"), count(t.data, "'none'><path"));
    assert_int_equal(count(t.data, "<tr><th></th><th>median</th>"), 1);
    for (char *line = strtok(t.data, "\n"); line != NULL; line = strtok(NULL, "\n")) {
        assert_in_range(count(line, "<td"), 0, 6);
    }
    cv_text_free(&t);
}

/* A run lasts until it has recovered, so the slower system acknowledges more writes. */
TEST_WITH(counts_of_writes_are_not_shown_side_by_side, make_report, free_report)
{
    struct cv_text t = {0};
    cv_report_html(&report, &t);
    has(&t, "acknowledged 64800 writes");
    assert_null(strstr(t.data, "10800"));
    cv_text_free(&t);
}

TEST_WITH(a_column_without_figures_is_left_out, make_report, free_report)
{
    struct cv_text t = {0};
    cv_report_html(&report, &t);
    assert_null(strstr(t.data, "<th>p99"));
    assert_null(strstr(t.data, "<th>fall"));
    cv_samples_add(&rows[0].fall, 5);
    cv_report_html(&report, &t);
    has(&t, "<th>fall");
    cv_text_free(&t);
}

TEST_WITH(failures_of_a_baseline_are_listed_apart, make_report, free_report)
{
    add_run(&rows[1], 77, 400, CV_UNSAFE);
    for (int ours = 0; ours < 2; ours++) {
        for (int html = 0; html < 2; html++) {
            struct cv_text t = {0};
            (html ? cv_report_html : cv_report_text)(&report, &t);
            has(&t, "Without raftguard: baseline runs that failed");
            const char *baseline = strstr(t.data, "Without raftguard: ");
            assert_non_null(strstr(baseline, "run 77"));
            assert_int_equal(count(t.data, "With raftguard: runs that FAILED"), ours);
            assert_true(!ours || strstr(t.data, "run 88") < baseline);
            cv_text_free(&t);
        }
        add_run(&rows[4], 88, 3, CV_UNSAFE);
    }
}

TEST_WITH(only_raftguard_gets_a_verdict, make_report, free_report)
{
    struct cv_text t = {0};
    add_run(&rows[1], 77, 400, CV_UNSAFE);
    cv_report_junit(&report, &t);
    has(&t, "tests=\"3\" failures=\"0\" errors=\"0\"");
    for (const struct cv_fault *f = cv_faults + 2; f->name != NULL; f++) {
        rows[4].fault = rows[5].fault = f;
        rows[4].role = rows[5].role = f->leader_only ? CV_LEADER : CV_FOLLOWER;
        cv_report_screen(&report, &t);
    }
    assert_int_equal(count(t.data, "FAILED") + count(t.data, "unsafe"), 0);
    add_run(&rows[0], 88, 3, CV_UNSAFE);
    cv_report_screen(&report, &t);
    has(&t, "\nFAILED. ");
    for (char *line = strtok(t.data, "\n"); line != NULL; line = strtok(NULL, "\n")) {
        assert_in_range(strlen(line), 1, 100);
    }
    cv_text_free(&t);
}

TEST_WITH(the_summary_stands_alone, make_report, free_report)
{
    struct cv_text t = {0};
    add_run(&rows[4], 12, 400, CV_UNSAFE);
    cv_report_svg(&report, &t);
    has(&t, "<svg xmlns='http://www.w3.org/2000/svg'");
    has(&t, ">Leader hit by a double free<");
    has(&t, ">2.6 ms<");
    has(&t, ">Shorter is better.<");
    assert_int_equal(count(t.data, "<rect"),
                     3 + report.n_rows); /* The background and the legend. */
    has(&t, "'end'>800</text>");         /* no timeline stretches it */
    has(&t, ">unsafe in 1/13 runs<");
    has(&t, "election timeout 150 ms");
    assert_int_equal(count(t.data, ">without raftguard<"), 3);
    assert_int_equal(count(t.data, "<svg"), count(t.data, "</svg>"));
    assert_int_equal(count(t.data, "var(") + count(t.data, "href") + count(t.data, "&"), 0);
    cv_text_free(&t);
}

TEST_WITH(each_report_has_both_times_and_names_an_option, make_report, free_report)
{
    void (*const writers[])(const struct cv_report *, struct cv_text *) = {
        cv_report_screen, cv_report_svg, cv_report_html, cv_report_text};
    rows[4].fault = rows[5].fault = cv_fault_find("partition", 9);
    cv_samples_add(&rows[0].caught_up, 777);
    for (size_t i = 0; i < 2 * 4; i++) {
        struct cv_text t = {0};
        options.defaults = i % 2 != 0;
        writers[i / 2](&report, &t);
        has(&t, "777");
        assert_int_equal(count(t.data, "with the option bind") != 0, options.defaults);
        assert_int_equal(count(t.data, "rguard_main(), election_ms") != 0, options.defaults);
        cv_text_free(&t);
    }
}

/* The allocator under the baseline's engine records the second free, and nobody listens. */
/* On glibc an error may end the process long after it. Until then writes go on. */
TEST_WITH(a_late_crash_of_plain_sqlite_is_no_outage, make_report, free_report)
{
    struct cv_text t = {0};
    rows[0].engine = rows[1].engine = CV_SQLITE;
    for (size_t i = 0; i < rows[1].n_runs; i++) {
        cv_samples_add(&rows[1].crash, 300);
        rows[1].longest_gap.v[i] = 150;
    }
    cv_say_story(&report, &t);
    has(&t,
        "With raftguard, clients could write again after 2.6 ms (median); without "
        "it, the process crashed 300 ms later and writes paused for at most 150 ms.");
    cv_report_svg(&report, &t);
    has(&t, ">crashed after 300 ms<");
    assert_int_equal(count(strstr(t.data, "Engine: SQLite"), " raftguard</text>"), 6);
    assert_int_equal(count(strstr(t.data, "Engine: rguard-kv"), " raftguard</text>"), 4);
    cv_text_free(&t);
}

TEST_WITH(what_libraft_never_noticed_is_not_detected, make_report, free_report)
{
    struct cv_text out = {0};
    struct cv_op write = {.invoke = 2 * T0, .reply = 2 * T0, .node = 1, .outcome = CV_OK};
    struct cv_trial t = {.nodes = 3,
                         .victim = 1,
                         .leader0 = 1,
                         .leader_fault = true,
                         .inject_ns = T0,
                         .ops = {&write, 1, 1},
                         .final = {{.answered = true, .applied = 9, .digest = 1},
                                   {.answered = true, .applied = 9, .digest = 2},
                                   {.answered = true, .applied = 9, .digest = 2}}};
    struct cv_run run = {.fired = true};
    event(&t, 1, 0, RGUARD_TRACE_FAULT, 0);
    event(&t, 1, 0.02, RGUARD_TRACE_DETECTED, 0);
    cv_measure(&t, &run.times);
    cv_judge(&t, &run.times, &run.judgement);
    cv_run_derive(&run, &t, &options);
    cv_row_free(&rows[3]);
    rows[3] = (struct cv_row){.system = CV_LIBRAFT, .fault = &cv_faults[1]};
    cv_row_add(&rows[3], &run, &t);
    cv_events_free(&t.ev[0]);
    report.rows = &rows[3];
    report.n_rows = 1;
    cv_report_html(&report, &out);
    cv_say_story(&report, &out);
    has(&out, ", nothing noticed it and the replicas came to differ.");
    has(&out, ">not noticed; replicas differ<");
    has(&out, "<td>?</td>");
    assert_null(strstr(out.data, "detect"));
    assert_null(strstr(out.data, "no write was acknowledged"));
    cv_report_json(&report, &out);
    has(&out, "\"detected\": null");
    has(&out, "\"unnoticed\": 1");
    cv_text_free(&out);
}

/* Without a handover message, the phase until a new leader is called an election. */
TEST_WITH(a_timeout_is_an_election, make_report, free_report)
{
    struct cv_text t = {0};
    cv_svg_phases(&report, &rows[0], &t);
    has(&t, "hand over 1.8");
    assert_null(strstr(t.data, "election"));
    cv_text_free(&t);
    for (size_t i = 1; i < 6; i += 3) { /* libraft, oob_write; raftguard, kill */
        cv_svg_phases(&report, &rows[i], &t);
        has(&t, "election 2");
        assert_null(strstr(t.data, "hand over"));
        cv_text_free(&t);
    }
}

TEST_WITH(json_has_the_contract, make_report, free_report)
{
    static const char *const keys[] = {"\"schema\": \"raftguard.converge/1\"",
                                       "\"version\"",
                                       "\"commit\"",
                                       "\"seed\": \"0x5eed\"",
                                       "\"command\"",
                                       "\"machine\"",
                                       "\"cpu\": \"A <cpu>\"",
                                       "\"kernel\"",
                                       "\"fs\"",
                                       "\"load1\"",
                                       "\"calibration\"",
                                       "\"fsync_us\"",
                                       "\"rtt_us\"",
                                       "\"config\"",
                                       "\"nodes\": 3",
                                       "\"engine\"",
                                       "\"election_ms\": 150",
                                       "\"heartbeat_ms\": 15",
                                       "\"handover\": \"gasp\"",
                                       "\"rows\"",
                                       "\"system\": \"raftguard\"",
                                       "\"system\": \"libraft\"",
                                       "\"fault\": \"kill\"",
                                       "\"role\": \"leader\"",
                                       "\"runs\": 12",
                                       "\"correct\": 12",
                                       "\"unavailable\": 0",
                                       "\"unsafe\": 0",
                                       "\"acked\": 10800",
                                       "\"lost\": 0",
                                       "\"write_recovery_ms\"",
                                       "\"convergence_ms\"",
                                       "\"p99\": null",
                                       "\"samples\": [",
                                       "\"redone\": 0",
                                       "\"phases_ms\"",
                                       "\"detect\": 0.020",
                                       "\"contain\"",
                                       "\"verify\"",
                                       "\"rollback\"",
                                       "\"handover\""};
    struct cv_text t = {0};
    cv_report_json(&report, &t);
    for (size_t i = 0; i < sizeof keys / sizeof *keys; i++) {
        has(&t, keys[i]);
    }
    assert_null(strstr(t.data, "nan"));
    assert_null(strstr(t.data, "inf"));
    long depth = 0;
    for (const char *p = t.data; *p != '\0'; p++) {
        depth += *p == '{' || *p == '[' ? 1 : *p == '}' || *p == ']' ? -1 : 0;
        assert_true(depth >= 0);
    }
    assert_int_equal(depth, 0);
    cv_text_free(&t);
}

TEST_WITH(html_is_self_contained_and_escaped, make_report, free_report)
{
    add_run(&rows[0], 12, 3, CV_UNSAFE);
    struct cv_text t = {0};
    cv_report_html(&report, &t);
    has(&t, "planted &lt;reason&gt;");
    has(&t, "A &lt;cpu&gt;");
    has(&t, "election timeout: 150 ms");
    has(&t, "notice recv 0.30");
    assert_null(strstr(t.data, "nan"));
    assert_null(strstr(t.data, "inf "));
    assert_null(strstr(t.data, "<script"));
    assert_null(strstr(t.data, "http"));
    cv_text_free(&t);
}

/* A replica can say twice in an instant that it follows. */
TEST_WITH(an_event_is_named_once, make_report, free_report)
{
    struct cv_text t = {0};
    cv_svg_timeline(&report, &rows[0], &t);
    assert_int_equal(count(t.data, "follower 5.2"), 1);
    cv_text_free(&t);
}

/* A row in which nothing ever worked must still be drawn. */
TEST_WITH(html_of_failures_only, make_report, free_report)
{
    cv_row_free(&rows[0]);
    rows[0] = (struct cv_row){.fault = &cv_faults[0]};
    struct cv_trial t = {.nodes = 3, .victim = 1, .leader0 = 1, .leader_fault = true};
    struct cv_run run = {.fired = true, .victim = 1, .times = {.fault = T0}};
    run.judgement.verdict = CV_UNAVAILABLE;
    cv_run_derive(&run, &t, &options);
    cv_row_add(&rows[0], &run, &t);
    report.n_rows = 1;
    struct cv_text out = {0};
    cv_report_html(&report, &out);
    cv_report_svg(&report, &out);
    cv_report_text(&report, &out);
    cv_report_json(&report, &out);
    has(&out, "With raftguard, writes never came back");
    assert_null(strstr(out.data, "nan"));
    cv_text_free(&out);
}

TEST_WITH(exit_codes, make_report, free_report)
{
    assert_int_equal(cv_exit_code(&report), 0);
    add_run(&rows[1], 12, 3, CV_UNSAFE); /* a baseline row never counts */
    assert_int_equal(cv_exit_code(&report), 0);
    add_run(&rows[0], 12, 3, CV_UNAVAILABLE);
    assert_int_equal(cv_exit_code(&report), 4);
    rows[2].died = 1;
    assert_int_equal(cv_exit_code(&report), 3);
    add_run(&rows[4], 12, 3, CV_UNSAFE);
    assert_int_equal(cv_exit_code(&report), 5);
}

TEST_WITH(a_run_that_did_not_fire_is_redone, make_report, free_report)
{
    struct cv_run run = {.fired = false};
    struct cv_trial t = {.nodes = 3};
    cv_row_add(&rows[0], &run, &t);
    assert_true(rows[0].redone == 1 && rows[0].n_runs == 12 && rows[0].correct == 12);
    run.stall = (struct cv_stall){T0, T0 + 80000000, CV_STALL_DISK};
    cv_row_add(&rows[0], &run, &t);
    assert_true(rows[0].redone == 1 && rows[0].spoilt == 1 && rows[0].n_runs == 12);
    struct cv_text out = {0};
    cv_report_text(&report, &out);
    cv_report_json(&report, &out);
    has(&out, "Runs repeated because the machine stalled: 1.");
    has(&out, "\"spoilt\": 1");
    cv_text_free(&out);
}

TEST_WITH(fast_means_a_handover_before_the_timeout, make_report, free_report)
{
    struct cv_trial t = {.nodes = 3, .victim = 1, .leader_fault = true};
    struct cv_run run = {.times = {.fault = T0, .first_ack = T0 + 119000000, .by_notice = true}};
    cv_run_derive(&run, &t, &options);
    assert_true(run.fast);
    run.times.first_ack = T0 + 120000000; /* 150 - 2 * 15 */
    cv_run_derive(&run, &t, &options);
    assert_false(run.fast);
    run.times = (struct cv_times){.fault = T0, .first_ack = T0 + 3000000};
    cv_run_derive(&run, &t, &options);
    assert_false(run.fast);
}

/* Only an axis has labels side by side. */
TEST(labels_never_overlap)
{
    for (double ms = 0.1; ms < 1e6; ms *= 1.07) {
        struct cv_scale s = cv_scale_for(ms);
        assert_true(s.end >= ms && s.end < 2 * ms);
        assert_in_range(lround(s.end / s.step), 1, 6);
    }
}

TEST(faults_and_names)
{
    assert_non_null(cv_fault_find("oob_write,kill", 9));
    assert_null(cv_fault_find("oob_writ", 8));
}

TEST(the_load_and_the_timeouts_follow_the_engine)
{
    static const unsigned cases[][4] = {/* write_us, read_us, rate, election_ms */
                                        {0, 0, 1000, 150},       {300, 3000, 1000, 150},
                                        {301, 0, 500, 150},      {6500, 3000, 50, 300},
                                        {29000, 3000, 10, 1000}, {9000000, 0, 1, 1000}};
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        struct cv_options o = {
            .rate = 1000, .election_ms = 150, .write_us = cases[i][0], .read_us = cases[i][1]};
        struct cv_options given = o;
        given.is_rate_given = true;
        given.timeouts = CV_TIMEOUTS_GIVEN;
        cv_pace_choose(&o);
        cv_pace_choose(&given);
        assert_int_equal(o.rate, cases[i][2]);
        assert_int_equal(o.election_ms, cases[i][3]);
        assert_int_equal(cv_pace_extra_ms(&o, 300) == 0, o.rate == 1000);
        assert_true(given.rate == 1000 && given.election_ms == 150);
    }
    struct cv_options service = {
        .nodes = 3, .followers_forward = true, .write_us = 500, .election_ms = 150};
    cv_pace_choose(&service);
    assert_int_equal(service.rate, 200);
}

TEST_WITH(rows_with_other_options_are_named, make_report, free_report)
{
    struct cv_text said = {0};
    strcpy(rows[0].runs->node_options.text, "watch=1");
    cv_say_node_options(&report, CV_ENGINES, &said);
    assert_string_equal(said.data,
                        "Options of rguard-kv for oob_write: watch=1\n"
                        "Options of rguard-kv for double_free, kill: unknown\n");
    cv_text_free(&said);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
