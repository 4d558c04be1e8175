/* SPDX-License-Identifier: Apache-2.0 */
/* rguard-converge as its user runs it, on real clusters: green with the detectors on, red with each
 * of them off (a switch that only the testing build of rguard-kv has), and nothing left behind. */
#include <dirent.h>
#include <fcntl.h>
#include <limits.h>
#include <signal.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include "sh.h"
#include "unit.h"

static char dir[64];  /* of this test */
static char out[96];  /* --out */
static pid_t running; /* the tool while it runs: a failing test must not leave it behind */
static pid_t newest;  /* the last node that processes() has seen */

static void pause_ms(long ms)
{
    nanosleep(&(struct timespec){ms / 1000, ms % 1000 * 1000000}, NULL);
}

static int make_dir(void **state)
{
    (void)state;
    sh_make_dir(dir, sizeof dir);
    snprintf(out, sizeof out, "%s/out", dir);
    return 0;
}

static int remove_dir(void **state)
{
    (void)state;
    if (running > 0) {
        kill(running, SIGKILL);
        waitpid(running, NULL, 0);
        running = 0;
    }
    return sh_remove_dir(dir);
}

/* Starts the tool with the words of @args (split at blanks); @off goes into RGUARD_TEST_OFF. */
static pid_t start(const char *off, const char *args)
{
    char words[512], tool[PATH_MAX], kv[PATH_MAX], log[96];
    char *argv[32] = {tool};
    size_t n = 1;
    const char *bin = getenv("RGUARD_BIN"), *testing = getenv("RGUARD_TESTING_BIN");
    assert_non_null(bin);
    assert_non_null(testing);
    snprintf(tool, sizeof tool, "%s/rguard-converge", bin);
    snprintf(kv, sizeof kv, "%s/rguard-kv", testing);
    snprintf(words, sizeof words, "%s", args);
    snprintf(log, sizeof log, "%s/log", dir);
    for (char *w = strtok(words, " "); w != NULL && n < 31; w = strtok(NULL, " ")) {
        argv[n++] = w;
    }
    pid_t pid = fork();
    assert_true(pid >= 0);
    if (pid == 0) {
        int fd = open(log, O_WRONLY | O_CREAT | O_TRUNC, 0600);
        dup2(fd, 1);
        dup2(fd, 2);
        setenv("RGUARD_TEST_OFF", off, 1);
        if (getenv("CV_TEST_NO_KV") == NULL) {
            setenv("RGUARD_KV", kv, 1);
        }
        execv(tool, argv);
        _exit(127);
    }
    running = pid;
    newest = 0;
    return pid;
}

static int finish(pid_t pid)
{
    int status;
    assert_int_equal(waitpid(pid, &status, 0), pid);
    running = 0;
    sh_read(dir, "log");
    return WIFEXITED(status) ? WEXITSTATUS(status) : -WTERMSIG(status);
}

static int run(const char *off, const char *fmt, ...) __attribute__((format(printf, 2, 3)));
static int run(const char *off, const char *fmt, ...)
{
    char args[512];
    va_list ap;
    va_start(ap, fmt);
    vsnprintf(args, sizeof args, fmt, ap);
    va_end(ap);
    return finish(start(off, args));
}

/* And not a node's watcher, which shares its working directory for a moment. */
static bool is_node(const char *pid)
{
    char path[300];
    int parent = 0;
    snprintf(path, sizeof path, "/proc/%s/stat", pid);
    FILE *f = fopen(path, "re");
    if (f == NULL) {
        return false;
    }
    bool known = fscanf(f, "%*d %*s %*c %d", &parent) == 1;
    fclose(f);
    return known && parent == running;
}

/* Processes whose working directory lies below ours; while the tool runs, only its nodes. */
static unsigned processes(void)
{
    unsigned n = 0;
    DIR *d = opendir("/proc");
    assert_non_null(d);
    for (struct dirent *e; (e = readdir(d)) != NULL;) {
        char link[300], cwd[PATH_MAX];
        snprintf(link, sizeof link, "/proc/%s/cwd", e->d_name);
        ssize_t len = readlink(link, cwd, sizeof cwd - 1);
        cwd[len > 0 ? len : 0] = '\0';
        if (strncmp(cwd, dir, strlen(dir)) == 0 && (running == 0 || is_node(e->d_name))) {
            pid_t pid = (pid_t)strtol(e->d_name, NULL, 10);
            /* Process ids wrap around, so they are counted from that of the tool. */
            if (newest == 0 || (unsigned)(pid - running) > (unsigned)(newest - running)) {
                newest = pid;
            }
            n++;
        }
    }
    closedir(d);
    return n;
}

/* ---- usage ----------------------------------------------------------------------------------- */

TEST_WITH(bad_usage_exits_with_64, make_dir, remove_dir)
{
    sh_exited(run("", "--fault nonsense"), 64);
    sh_printed("rguard-converge: --fault: 'nonsense' is no fault; known:");
    sh_printed("oob_write");
    sh_exited(run("", "--fault oob_write,ctrl --role follower"), 64);
    sh_printed("'ctrl' strikes only a leader");
    sh_exited(run("", "--fault kill,kill"), 64);
    sh_exited(run("", "--baseline etcd --heartbeat 40"), 64);
    sh_printed("etcd needs ");
    sh_exited(run("", "--engine sqlite,"), 64);
    sh_exited(run("", "--soak 30"), 64);
    sh_exited(run("", "--soak 1m --fault kill,repeated_overrun"), 64);
    sh_printed("'repeated_overrun' needs a new cluster");
    sh_exited(run("", "--soak 1m --resume"), 64);
    static const char *const sizes[] = {"64", "MB", "0MB", "-1MB", "1.5GB", "1TB", "99999999999GB"};
    for (size_t i = 0; i < sizeof sizes / sizeof *sizes; i++) {
        sh_exited(run("", "--engine sqlite --state %s", sizes[i]), 64);
        sh_printed("is no size such as 1GB");
    }
    sh_exited(run("", "--engine sqlite --state 1GiB"), 64);
    sh_printed("'1GiB' is more than 1000MiB");
    sh_exited(run("", "--engine sqlite,lmdb --state 1MB"), 64);
    sh_printed("only --engine sqlite and --node can be filled, and not lmdb");
    sh_exited(run("", "--node x --state 1MB --baseline libraft"), 64);
    sh_exited(run("", "--rate 0"), 64);
    sh_exited(run("", "--engine sqlite --state 1MB --baseline all"), 64);
    sh_printed("etcd cannot be filled");
    sh_exited(run("", "--defaults"), 64);
    sh_printed("--defaults: only --engine sqlite takes them, and not arena");
    sh_exited(run("", "--defaults --engine sqlite --soak 1s"), 64);
    static const char *const bad[] = {
        "--wrong",      "--runs",         "--runs 0",      "--runs -1",         "--runs 3x",
        "--nodes 2",    "--nodes 8",      "--role none",   "--node=",           "--handover maybe",
        "--baseline x", "--election 0",   "stray",         "--seed zz",         "--fault ",
        "-x",           "--heartbeat 99", "--engine none", "--fault oob_write,"};
    for (size_t i = 0; i < sizeof bad / sizeof *bad; i++) {
        sh_exited(run("", "%s", bad[i]), 64);
        sh_printed("rguard-converge: ");
    }
    sh_exited(run("", "--keep -xh"), 64);
    sh_printed("rguard-converge: -x: no such option (see rguard-converge --help)");
    assert_int_equal(access(out, F_OK), -1);
}

TEST_WITH(information_needs_no_cluster, make_dir, remove_dir)
{
    sh_exited(run("", "--list"), 0);
    sh_printed("oob_write");
    sh_printed("double_free");
    sh_printed("leader, follower");
    sh_exited(run("", "--list --json"), 0);
    sh_printed("\"faults\": [\n");
    sh_printed("\"name\": \"double_free\"");
    sh_printed("\"roles\": [\n        \"leader\",\n        \"follower\"\n");
    sh_exited(run("", "--version"), 0);
    sh_exited(run("", "--help"), 0);
    sh_printed("--baseline");
    sh_exited(run("", "-h"), 0);
    sh_printed("--baseline");
}

TEST_WITH(failure_to_run_exits_with_1, make_dir, remove_dir)
{
    sh_exited(run("", "--out /proc/nowhere"), 1);
    sh_printed("rguard-converge: /proc/nowhere: ");
    setenv("RGUARD_KV", "/nowhere/rguard-kv", 1);
    setenv("CV_TEST_NO_KV", "1", 1);
    int rc = run("", "--out %s", out);
    unsetenv("CV_TEST_NO_KV");
    unsetenv("RGUARD_KV");
    sh_exited(rc, 1);
    sh_printed("/nowhere/rguard-kv: No such file");
}

/* ---- runs ------------------------------------------------------------------------------------ */

TEST_WITH(detectors_on_is_green, make_dir, remove_dir)
{
    char path[128];
    sh_exited(run("", "--fault oob_write,double_free --runs 1 --seed 0x5eed --out %s", out), 0);
    sh_printed("2/2 raftguard runs correct, 0 acked writes lost");
    sh_printed("published");
    snprintf(path, sizeof path, "report: %s/report.html\n", out);
    sh_printed(path);
    sh_read(out, "run.json");
    sh_printed("\"schema\": \"raftguard.converge/1\"");
    sh_printed("\"by_notice\": true");
    sh_printed("\"logs_checked\": 3");
    sh_printed("violation=slot_guard");
    sh_printed("violation=double_free");
    sh_read(out, "report.html");
    sh_printed(">PASSED</span> rguard-kv</h1>");
    sh_printed("2 of 2 runs passed");
    assert_int_equal(sh_count_names(out, "run-"), 0);
    assert_int_equal(processes(), 0);
}

TEST_WITH(without_guard_pages_it_is_unsafe, make_dir, remove_dir)
{
    sh_exited(run("guard_pages", "--fault oob_write --runs 1 --out %s", out), 5);
    sh_printed("nothing noticed it");
    assert_int_equal(sh_count_names(out, "run-"), 1); /* evidence stays */
    sh_read(out, "report.html");
    sh_printed(">FAILED</span> rguard-kv</h1>");
}

TEST_WITH(without_the_trap_the_process_dies, make_dir, remove_dir)
{
    sh_exited(run("trap", "--fault oob_write --runs 1 --out %s", out), 3);
    sh_printed("died unasked: signal 11");
}

TEST_WITH(without_the_refused_free_replicas_differ, make_dir, remove_dir)
{
    sh_exited(run("double_free,expect", "--fault double_free --runs 1 --out %s", out), 5);
    sh_printed("digest");
}

TEST_WITH(a_killed_follower_and_the_baseline, make_dir, remove_dir)
{
    sh_exited(
        run("", "--fault kill --role follower --runs 1 --baseline libraft --json --out %s", out),
        0);
    sh_printed("\"system\": \"libraft\"");
    sh_printed("\"role\": \"follower\"");
}

TEST_WITH(libraft_does_not_notice_a_double_free, make_dir, remove_dir)
{
    sh_exited(run("", "--fault double_free --runs 1 --baseline libraft --json --out %s", out), 0);
    sh_printed("rguard-kv without raftguard, double_free (leader): not noticed");
    sh_printed("\"detected\": null");
    sh_read(out, "summary.svg");
    sh_printed(">not noticed<");
}

/* Whatever glibc makes of the double free, that row does not decide the exit code. */
TEST_WITH(sqlite_restarts_in_place_beside_its_baseline, make_dir, remove_dir)
{
    sh_exited(
        run("", "--fault double_free,bit_flip --engine sqlite --runs 1 --baseline libraft --out %s",
            out),
        0);
    sh_printed("no bit_flip in SQLite");
    sh_printed("; without it, ");
    sh_printed("1/1 raftguard runs correct");
    sh_read(out, "table.md");
    sh_printed("| fault | at | sqlite | plain sqlite |\n");
    assert_int_equal(processes(), 0);
}

TEST_WITH(a_read_after_free_is_survived_on_the_heap_and_trapped_in_an_arena, make_dir, remove_dir)
{
    sh_exited(
        run("", "--fault read_after_free --engine sqlite,arena --runs 1 --json --out %s", out), 0);
    sh_printed("\"survived\": 1");
    sh_printed("violation=use_after_free");
}

/* A fault that needs the scrubber cannot be injected into stock libraft, so that gets no row. */
TEST_WITH(a_fault_without_a_baseline, make_dir, remove_dir)
{
    sh_exited(run("", "--fault bit_flip --runs 1 --baseline libraft --out %s", out), 0);
    sh_printed("1/1 raftguard runs correct");
}

TEST_WITH(each_kind_of_script_ends_as_required, make_dir, remove_dir)
{
    sh_exited(
        run("", "--fault old_leader,hang,wal_bit_flip,poison_entry --engine lmdb --runs 1 --out %s",
            out),
        0);
    sh_printed("3/4 raftguard runs correct, 1 stopped quietly as required, 0 acked writes lost");
    sh_read(out, "table.md");
    sh_printed("| fault | at | lmdb |\n|---|---|---|\n| `old_leader` | leader | ");
    sh_printed("| `poison_entry` | leader | stops quietly |");
    assert_int_equal(processes(), 0);
}

TEST_WITH(a_snapshot_is_an_event, make_dir, remove_dir)
{
    sh_exited(run("", "--fault snapshot --runs 1 --election 1000 --heartbeat 20 --out %s", out), 0);
    sh_printed("The leader of 3 nodes took a snapshot. With raftguard, writes paused for ");
    sh_printed("(longest pause; stored after ");
    sh_read(out, "run.json");
    sh_printed("\"fault\": \"snapshot\"");
    sh_read(out, "summary.svg");
    sh_printed(">Leader takes a snapshot<");
    sh_read(out, "report.html");
    sh_printed("<th>snapshot stored</th>");
    sh_printed("</span>saving</span>");
}

TEST_WITH(a_bug_on_every_node_is_tolerated_or_rejected, make_dir, remove_dir)
{
    sh_exited(run("",
                  "--fault repeated_overrun,rejected_entry --runs 1 --election 1000 --heartbeat "
                  "200 --out %s",
                  out),
              0);
    sh_printed("Each of 3 nodes was hit by the same overrun.");
    sh_printed("2/2 raftguard runs correct, 0 acked writes lost");
    sh_printed(" errors tolerated)");
    sh_read(out, "run.json");
    sh_printed("\"every_node\": true");
    sh_printed("\"further_writes\": 1");
    sh_read(out, "table.md");
    sh_printed("| `rejected_entry` | all | ");
    sh_read(out, "report.html");
    sh_printed(">All nodes hit by the same wild pointer<");
    sh_printed("<th>further writes</th><th>errors tolerated</th>");
    sh_printed("</span>blocked</span>");
    assert_int_equal(processes(), 0);
}

TEST_WITH(a_filled_cluster_starts_from_its_snapshots, make_dir, remove_dir)
{
    sh_exited(run("",
                  "--engine sqlite --state 3MiB --fault rejected_entry --runs 1 --election 1000 "
                  "--heartbeat 200 --keep --out %s",
                  out),
              0);
    sh_printed(" --state 3MiB ");
    sh_printed("Each of 3 nodes with 3MiB of state was hit by the same wild pointer.");
    sh_printed("(nodes that never reloaded: ");
    sh_read(out, "run.json");
    sh_printed("\"state_bytes\": 3145728");
    sh_printed("\"logs_checked\": 3");
    sh_read(out, "report.html");
    sh_printed("with 3MiB of state");
    sh_exited(sh_run("cd %s/run-*; for n in n1 n2 n3; do find $n -name 'snapshot-*' -size +3072k | "
                     "grep . && grep 'snapshot at [1-9]' $n.log || exit 1; done",
                     out),
              0);
    assert_int_equal(processes(), 0);
}

/* One fill serves both clusters. The timeouts are the library's own. */
TEST_WITH(the_default_path_has_two_times_and_names_its_options, make_dir, remove_dir)
{
    sh_exited(
        run("",
            "--engine sqlite --defaults --state 1MiB --fault old_off_by_one,slow_disk --runs 1 "
            "--keep --out %s",
            out),
        0);
    sh_printed(" --defaults --election 1000 --heartbeat 100 ");
    sh_printed("Options: those of rguard_main()\n");
    sh_printed("\n  (with the option wal_backend = thread, not the default)\n");
    sh_printed(" of 3 nodes restarted)\n");
    sh_read(out, "run.json");
    sh_printed("\"option\": \"wal_backend = thread\"");
    sh_printed("\"option\": null");
    sh_printed("violation=");
    sh_exited(sh_run("grep -c '>caught up <' %s/summary.svg | grep -x 2", out), 0);
    sh_read(out, "outage.svg");
    sh_printed(">Engine: SQLite with 1MiB of state, 3 nodes ");
    sh_printed(">with the option wal_backend = thread, not the default<");
    sh_exited(sh_run("ls -d %s/*-filled", out), 2);
    assert_int_equal(processes(), 0);
}

TEST_WITH(etcd_is_a_baseline, make_dir, remove_dir)
{
    if (access("/usr/bin/etcd", X_OK) != 0) {
        sh_exited(run("", "--baseline etcd"), 64);
        sh_printed("etcd needs the package etcd-server");
        return;
    }
    sh_exited(run("", "--fault kill --runs 1 --baseline etcd --out %s", out), 0);
    sh_printed("\netcd       -      kill");
    assert_null(strstr(sh_read(out, "run.json"), "\"verdict\": \"unsafe\""));
    assert_int_equal(processes(), 0);
}

TEST_WITH(a_campaign_resumes_where_it_stopped, make_dir, remove_dir)
{
    const char *args = "--fault oob_write --strikes 5 --resume --out";
    sh_exited(run("", "--runs 2 %s %s", args, out), 0);
    sh_exited(run("", "--runs 5 %s %s", args, out), 0);
    sh_printed(", 3 to do");
    sh_exited(sh_run("cp %s/report.html %s", out, dir), 0);
    sh_exited(run("", "--runs 5 %s %s", args, out), 0);
    sh_printed("5/5 raftguard runs correct");
    sh_exited(sh_run("cd %s; sed -i '/Machine and settings/,$d' report.html out/report.html; cmp "
                     "report.html out/report.html",
                     dir),
              0);
    sh_exited(run("", "--election 200 %s %s", args, out), 1);
    sh_printed("another build or other settings");
}

TEST_WITH(a_soak_leaves_a_history, make_dir, remove_dir)
{
    sh_exited(run("", "--soak 1s --fault kill,delay,duplicate --role both --seed 7 --out %s", out),
              0);
    sh_printed("replay: rguard-converge --fault kill,delay,duplicate --role both --soak 1s ");
    sh_read(out, "history.edn");
    sh_printed(":type :ok, :f :get, :key \"reg:1\", :value \"");
}

/* ---- an author's program --------------------------------------------------------------------- */

static int run_node(const char *node, const char *args)
{
    return sh_run("\"$RGUARD_BIN\"/rguard-converge --node \"%s\" --runs 1 --out %s %s", node, out,
                  args);
}

TEST_WITH(the_users_node_has_its_row, make_dir, remove_dir)
{
    sh_exited(run_node("$RGUARD_BIN/example-node", "--fault oob_write"), 0);
    sh_printed("raftguard  own    oob_write");
    sh_printed("A restart from snapshots was correct.");
    sh_read(out, "run.json");
    sh_printed("\"engine\": \"own\"");
    sh_printed("\"logs_checked\": 3");
    sh_read(out, "report.html");
    sh_printed(">PASSED</span> example-node</h1>");
}

TEST_WITH(a_wrong_node_is_told_what_is_wrong, make_dir, remove_dir)
{
    static const char *const cases[][2] = {
        {"./nowhere", "ended with status 127 before the run began"},
        {"$RGUARD_BIN/example-node", "no failpoint kv/rest that takes 1*bitflip"},
        {"python3 tests/integration/wrong_node.py info", "answers INFO without a line digest:HEX"},
        {"python3 tests/integration/wrong_node.py set", "SET k v with ':1\\r\\n' instead of '+OK"},
        {"python3 tests/integration/wrong_node.py trace", "its trace is empty"}};
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        sh_exited(run_node(cases[i][0], "--fault bit_flip"), 1);
        sh_printed(cases[i][1]);
    }
    assert_int_equal(sh_count_names(out, "run"), 0);
}

/* ---- interruption ---------------------------------------------------------------------------- */

/* Waits until all three nodes of a run are there. */
static void wait_for_nodes(void)
{
    for (int i = 0; i < 500 && processes() < 3; i++) {
        pause_ms(10);
    }
    assert_int_equal(processes(), 3);
}

TEST_WITH(ctrl_c_leaves_nothing, make_dir, remove_dir)
{
    char args[160];
    snprintf(args, sizeof args, "--fault kill --runs 5 --out %s", out);
    pid_t pid = start("", args);
    wait_for_nodes();
    kill(pid, SIGINT);
    sh_exited(finish(pid), 130);
    sh_printed("rguard-converge: interrupted: 0 of 5 runs were complete");
    assert_int_equal(processes(), 0);
    assert_int_equal(sh_count_names(out, "run-"), 0);
}

/* The load is over and the tool waits for a node that says nothing: what it knows by then is no
 * verdict, neither printed nor kept as a failed run. */
TEST_WITH(ctrl_c_reports_what_is_complete, make_dir, remove_dir)
{
    char args[160];
    snprintf(args, sizeof args, "--fault oob_write,kill --runs 50 --out %s", out);
    pid_t pid = start("", args);
    for (int i = 0; i < 3000 && strstr(sh_read(dir, "log"), "[1/100] ") == NULL; i++) {
        pause_ms(10);
    }
    kill(pid, SIGINT);
    sh_exited(finish(pid), 130);
    sh_printed("of 100 runs were complete");
    sh_printed("\nPARTIAL, ");
    sh_printed("report: ");
    sh_read(out, "report.html");
    sh_printed(">PARTIAL</span> rguard-kv</h1>");
    assert_int_equal(processes(), 0);
}

TEST_WITH(ctrl_c_before_the_evidence_is_in, make_dir, remove_dir)
{
    char args[160];
    snprintf(args, sizeof args, "--fault kill --role follower --runs 1 --out %s", out);
    pid_t pid = start("", args);
    wait_for_nodes();
    pid_t last = newest;
    for (int i = 0; i < 2000 && newest == last; i++) {
        pause_ms(5);
        (void)processes();
    }
    assert_int_not_equal(newest, last); /* the victim is back */
    pause_ms(100);                      /* and has caught up; the load goes on for 200 ms */
    assert_int_equal(kill(newest, SIGSTOP), 0);
    pause_ms(1500);
    kill(pid, SIGINT);
    sh_exited(finish(pid), 130);
    sh_printed("interrupted: 0 of 1 runs were complete");
    assert_int_equal(processes(), 0);
    assert_int_equal(sh_count_names(out, "run-"), 0);
}

TEST_WITH(nodes_die_with_a_killed_supervisor, make_dir, remove_dir)
{
    char args[160];
    snprintf(args, sizeof args, "--fault kill --runs 5 --out %s", out);
    pid_t pid = start("", args);
    wait_for_nodes();
    kill(pid, SIGKILL);
    assert_int_equal(finish(pid), -SIGKILL);
    for (int i = 0; i < 200 && processes() > 0; i++) {
        pause_ms(10);
    }
    assert_int_equal(processes(), 0);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
