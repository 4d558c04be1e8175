/* SPDX-License-Identifier: Apache-2.0 */
/* What a reader of report.html sees before unfolding anything. The runs are made by hand. */
#include "converge_report.h"
#include "unit.h"

static struct cv_row lines[2 * CV_MAX_FAULTS];
/* These are the page, and its visible words with one blank between them. */
static struct cv_text page, seen;

static int begin(void **state)
{
    make_report(state);
    report.rows = lines;
    report.n_rows = 0;
    return 0;
}

static int end(void **state)
{
    for (size_t i = 0; i < report.n_rows; i++) {
        cv_row_free(&lines[i]);
    }
    cv_text_free(&page);
    cv_text_free(&seen);
    return free_report(state);
}

/* Adds a row with one run, which has a pause of @ms. */
static struct cv_row *add(int system, int engine, const char *fault, double ms, int verdict)
{
    struct cv_row *row = &lines[report.n_rows++];
    *row = (struct cv_row){
        .system = system, .engine = engine, .fault = cv_fault_find(fault, strlen(fault))};
    add_run(row, (unsigned)report.n_rows, ms, verdict);
    return row;
}

static struct cv_row *ours(const char *fault, double ms, int verdict)
{
    return add(CV_RAFTGUARD, CV_ARENA, fault, ms, verdict);
}

static bool starts(const char *text, const char *with)
{
    return strncmp(text, with, strlen(with)) == 0;
}

/* Writes the page, and reads it as a browser shows it: of a fold, only the summary. */
static void look(void)
{
    cv_text_free(&page);
    cv_text_free(&seen);
    cv_report_html(&report, &page);
    int folded = 0;
    bool blank = false;
    for (const char *p = strstr(page.data, "<body>"); *p != '\0'; p++) {
        if (*p == '<') {
            assert_false(starts(p, "<details") && memmem(p, strcspn(p, ">"), "open", 4) != NULL);
            folded += starts(p, "</summary>") - starts(p, "</details>");
            p = strchr(p, '>');
            blank = true;
        } else if (*p == ' ' || *p == '\n') {
            blank = true;
        } else if (folded == 0) {
            cv_text_add(&seen, "%s%c", blank && seen.len != 0 ? " " : "", *p);
            blank = false;
        }
    }
    assert_int_equal(folded, 0);
}

static void shows(const char *words)
{
    look();
    if (strstr(seen.data, words) == NULL) {
        fail_msg("'%s' is not in: %s", words, seen.data);
    }
}

static void begins_with(const char *words)
{
    shows(words);
    assert_true(starts(seen.data, words));
}

TEST_WITH(one_fault_takes_a_few_lines, begin, end)
{
    ours("kill", 115, CV_CORRECT);
    look();
    assert_string_equal(
        seen.data,
        "PASSED rguard-kv 1 of 1 run passed, on 3 nodes. The election timeout is 150 ms. "
        "Writes lost 0 Median pause 115 ms Worst pause 115 ms "
        "How long writes paused A pause is a run's longest time without an acknowledged write. "
        "Open a fault for its timeline. Leader hit by kill -9 115 ms "
        "All figures Machine and settings");
    has(&page, "<title>PASSED: rguard-kv</title>");
}

TEST_WITH(the_pauses_are_those_of_all_runs, begin, end)
{
    ours("oob_write", 115, CV_CORRECT);
    struct cv_row *row = ours("partition", 200, CV_CORRECT);
    add_run(row, 7, 7894, CV_CORRECT);
    add_run(row, 8, 300, CV_CORRECT);
    ours("kill", 400, CV_CORRECT);
    shows("Median pause 300 ms Worst pause 7894 ms Leader hit by a partition How long");
    shows(
        "median worst Leader hit by a partition 300 ms 7894 ms Leader hit by kill -9 400 ms "
        "400 ms Leader hit by an out-of-bounds write 115 ms 115 ms");
    has(&page, "<i class='pale' style='width:100.0%'></i><i style='width:3.8%'></i>");
    assert_ptr_equal(report.rows[1].fault, row->fault); /* The other files keep their order. */
}

TEST_WITH(all_faults_are_shown_once_and_sorted, begin, end)
{
    for (size_t i = 0; cv_faults[i].name != NULL; i++) {
        ours(cv_faults[i].name, 100 + (double)(i * 37 % 101), CV_CORRECT);
    }
    look();
    const char *chart = strstr(seen.data, "timeline."), *at[101] = {NULL};
    for (size_t i = 0; i < report.n_rows; i++) {
        struct cv_text line = {0};
        cv_say_case(&lines[i], &line);
        cv_text_add(&line, " %zu ms ", 100 + i * 37 % 101);
        assert_int_equal(count(chart, line.data), 1);
        at[i * 37 % 101] = strstr(chart, line.data);
        cv_text_free(&line);
    }
    for (size_t ms = 101; ms-- > 0;) {
        assert_true(at[ms] == NULL || at[ms] > chart);
        chart = at[ms] != NULL ? at[ms] : chart;
    }
    assert_null(strchr(seen.data, '_'));
    assert_in_range(count(seen.data, " "), 1, 60 + 11 * report.n_rows);
}

TEST_WITH(failures_come_first_and_the_worst_gives_its_reasons, begin, end)
{
    ours("partition", 900, CV_CORRECT);
    ours("kill", 500, CV_UNAVAILABLE);
    strcpy(ours("double_free", 100, CV_UNSAFE)->runs->kept, "out/run-x");
    begins_with("FAILED rguard-kv 2 of 3 runs failed");
    shows("Writes lost 4 ");
    shows("leader/double_free: unsafe planted &lt;reason&gt; kept: out/run-x How long");
    shows(
        "timeline. Leader hit by a double free 100 ms unsafe; writes lost: 2 Leader hit by kill "
        "-9 500 ms unavailable; writes lost: 2 Leader hit by a partition 900 ms All failed runs");
    assert_int_equal(count(page.data, "class='bar bad'"), 2);
}

/* A few writes that were under way are acknowledged even after a fault that ends all service. */
TEST_WITH(an_outage_without_an_end_is_the_worst_pause, begin, end)
{
    ours("partition", 900, CV_CORRECT);
    ours("kill", 1, CV_UNAVAILABLE)->runs->write_recovery_ms = NAN;
    shows("Median pause 900 ms Worst pause no end Leader hit by kill -9");
    shows("timeline. Leader hit by kill -9 no end ");
    assert_int_equal(count(page.data, "inf") + count(page.data, "nan"), 0);
}

TEST_WITH(a_required_stop_is_no_pause, begin, end)
{
    struct cv_row *row = ours("poison_entry", 1, CV_UNAVAILABLE);
    row->runs->write_recovery_ms = NAN;
    row->runs->judgement.quiet = true;
    row->quiet = 1;
    row->lost = 0;
    begins_with("PASSED rguard-kv 1 of 1 run passed");
    shows("Median pause - Worst pause - ");
    ours("kill", 120, CV_CORRECT);
    shows("Worst pause 120 ms");
    shows("kill -9 120 ms Leader hit by a poisoned entry - stopped as required");
}

TEST_WITH(the_time_until_a_fault_is_found_is_no_pause, begin, end)
{
    ours("bit_flip", 120, CV_CORRECT)->runs->write_recovery_ms = 5000;
    shows("Worst pause 120 ms");
}

TEST_WITH(a_fault_that_nothing_noticed_has_its_pause_too, begin, end)
{
    ours("kill", 120, CV_CORRECT);
    struct cv_run *run = ours("oob_write", 1895, CV_UNSAFE)->runs;
    run->times.unnoticed = true;
    run->write_recovery_ms = NAN;
    shows("Worst pause 1895 ms");
}

TEST_WITH(writes_that_were_not_read_back_are_not_called_safe, begin, end)
{
    struct cv_row *row = ours("kill", 120, CV_UNAVAILABLE);
    row->lost = 0;
    row->unread = 1;
    shows("Writes lost unknown ");
}

TEST_WITH(the_verdict_follows_the_exit_code, begin, end)
{
    ours("kill", 120, CV_CORRECT);
    report.snapshots = CV_CHECK_CANNOT_SAVE;
    begins_with("FAILED ");
    shows("Saving a snapshot FAILED.");
    report.planned = 9;
    begins_with("FAILED ");
    report.snapshots = CV_CHECK_NOT_RUN;
    begins_with("PARTIAL ");
    shows("Only 1 of the 9 planned runs were made. Snapshots were NOT checked");
}

TEST_WITH(engines_share_the_chart_and_baselines_do_not_count, begin, end)
{
    add(CV_RAFTGUARD, CV_SQLITE, "oob_write", 100, CV_CORRECT);
    add(CV_LIBRAFT, CV_SQLITE, "oob_write", 9000, CV_UNSAFE);
    add(CV_RAFTGUARD, CV_SQLITE, "kill", 200, CV_CORRECT);
    add(CV_RAFTGUARD, CV_LMDB, "kill", 300, CV_CORRECT);
    add(CV_ETCD, CV_ENGINES, "kill", 800, CV_CORRECT);
    begins_with("PASSED SQLite, rguard-kv on LMDB 3 of 3 runs passed");
    shows(
        "Writes lost 0 Median pause 200 ms Worst pause 300 ms Leader hit by kill -9 (rguard-kv "
        "on LMDB)");
    shows(
        "timeline. Leader hit by kill -9 SQLite with raftguard 200 ms rguard-kv on LMDB with "
        "raftguard 300 ms etcd 800 ms Leader hit by an out-of-bounds write SQLite with raftguard "
        "100 ms SQLite without raftguard 9000 ms unsafe");
    has(&page, "keeps its state on disk");
    assert_null(strstr(page.data, "in arenas"));
}

TEST_WITH(an_interruption_may_leave_only_a_baseline, begin, end)
{
    add(CV_LIBRAFT, CV_ARENA, "kill", 400, CV_CORRECT);
    report.planned = 2;
    begins_with("PARTIAL only baselines have run");
    shows("Worst pause - ");
}

TEST_WITH(engines_that_did_not_run_are_not_named, begin, end)
{
    options.node = "./tally";
    options.engine = "own";
    for (size_t i = 0; i < 30; i++) {
        add(CV_RAFTGUARD, CV_OWN, cv_faults[i].name, 100, CV_CORRECT);
    }
    begins_with("PASSED tally 30 of 30");
    static const char *const absent[] = {"sqlite", "lmdb", "arena", "rguard-kv", "without raft"};
    for (size_t i = 0; i < sizeof absent / sizeof *absent; i++) {
        assert_null(strcasestr(page.data, absent[i]));
    }
}

TEST_WITH(the_users_program_is_named_and_escaped, begin, end)
{
    static const char *const cases[][2] = {
        {"/opt/db/bin/node --conf /etc/db", "PASSED node --conf /etc/db 1 of"},
        {"python3 src/node.py", "PASSED python3 src/node.py 1 of"},
        {"HOME=/tmp ./node", "PASSED HOME=/tmp ./node 1 of"},
        {"'/my db/node'", "PASSED '/my db/node' 1 of"},
        {"./node \"</title><u>\" 2>&1 %s",
         "PASSED node &quot;&lt;/title&gt;&lt;u&gt;&quot; "
         "2&gt;&amp;1 %s 1 of"}};
    struct cv_row *row = add(CV_RAFTGUARD, CV_OWN, "kill", 120, CV_CORRECT);
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        options.node = cases[i][0];
        begins_with(cases[i][1]);
    }
    add_run(row, 2, 120, CV_UNSAFE);
    strcpy(row->runs[1].kept, "<u>");
    strcpy(row->runs[1].judgement.reasons[0], "<u>");
    options.state = "<u>";
    cv_options_replay(&options);
    look();
    assert_int_equal(count(page.data, "<u>"), 0);
    assert_int_equal(count(page.data, "</title>"), 1);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
